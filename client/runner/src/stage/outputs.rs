//! Publishes all that a job has written as its outputs and beside them, or nothing.

use super::{blocking, cannot, patience};
use crate::outage::{may_go_on_blocking, while_confirmed};
use crate::process::account::Umask;
use moso_client::Job;
use moso_data::overwrite::{self, Writer};
use moso_data::storage::{self, Attempt, Upload};
use moso_data::{Error, Input, Location, Result, links, outputs};
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum number of files beside a job's outputs, and of bytes in their paths. The job's result lists them.
const BESIDE_MAX: usize = 500;
const PATHS_BYTES_MAX: usize = 150_000;

#[derive(Clone)]
pub struct Output {
    /// That of an extra output.
    pub label: Option<String>,
    /// Where the job writes.
    pub written: PathBuf,
    /// The destination.
    pub folder: Location,
    pub name: String,
    pub writer: Writer,
    /// The job has written it unasked, beside the output with this label.
    pub is_beside: bool,
    /// The names of the files that the job has written beside it.
    pub beside: Vec<String>,
}

impl Output {
    fn file(&self) -> Location {
        self.folder.join(&self.name)
    }

    /// Its destination, unless that is at a server.
    pub fn path(&self) -> Option<PathBuf> {
        if let Location::Path(path) = self.file() { Some(path) } else { None }
    }

    fn reported(&self, mut published: outputs::Output) -> outputs::Output {
        published.label = self.label.clone().or(self.is_beside.then(String::new));
        published.is_beside = self.is_beside;
        published
    }
}

/// Refuses destinations that have one of the job's inputs, or anything else that it may not replace.
pub async fn check_before(outputs: &[Output], inputs: &[Input]) -> Result<()> {
    for output in outputs {
        overwrite::check_object(&output.file(), output.writer).await?;
    }
    if outputs.iter().all(|output| output.path().is_none()) {
        return Ok(());
    }
    let (outputs, inputs) = (outputs.to_vec(), inputs.to_vec());
    blocking(move || check_paths(&outputs, &inputs)).await
}

fn check_paths(outputs: &[Output], inputs: &[Input]) -> Result<()> {
    let mut local = outputs.iter().filter_map(|output| Some((output.path()?, output.writer)));
    local.try_for_each(|(path, writer)| overwrite::check_paths(&[path], inputs, writer))
}

/// `Err`: which output the job has not written.
pub fn check_written(outputs: &[Output]) -> std::result::Result<(), String> {
    let is_there = |output: &&Output| output.written.is_file() || output.written.is_dir();
    let Some(Output { label, written, .. }) = outputs.iter().find(|output| !is_there(output)) else { return Ok(()) };
    let label = label.as_ref().map(|label| format!(".{label}")).unwrap_or_default();
    let others = fs::read_dir(written.parent().unwrap_or(written)).into_iter().flatten().flatten();
    let others = others.filter(|entry| outputs.iter().all(|output| entry.file_name() != *output.name));
    let instead = match written.symlink_metadata() {
        Ok(_) => Some("it is a pipe, a socket, a device or a broken symlink".into()),
        Err(_) => super::note("it wrote", others.map(|entry| entry.file_name().into())),
    };
    let instead = instead.map(|instead| format!("; {instead}")).unwrap_or_default();
    Err(format!("the command succeeded, but did not write {{output{label}}} ({}){instead}", written.display()))
}

/// Returns what was published, and the names of what was not. `own`: the folders that are deleted with the job.
pub async fn publish(
    outputs: &[Output],
    inputs: &[Input],
    own: &[PathBuf],
    job: &Job,
    site: Option<&str>,
    umask: Umask,
) -> Result<(Vec<outputs::Output>, Vec<PathBuf>)> {
    if outputs.is_empty() {
        return Ok(Default::default());
    }
    let (asked, inputs, own) = (outputs.to_vec(), inputs.to_vec(), own.to_owned());
    let (all, dropped) = blocking(move || {
        let (all, dropped) = with_those_beside(asked, &inputs, &own)?;
        all.iter().try_for_each(seal)?;
        check_paths(&all, &inputs).map(|()| (all, dropped))
    })
    .await?;
    let (local, remote): (Vec<Output>, Vec<Output>) = all.into_iter().partition(|output| output.path().is_some());
    for output in remote.iter().filter(|output| output.is_beside) {
        overwrite::check_object(&output.file(), output.writer).await?;
    }
    let upload = |output: &Output| {
        let mut upload = Upload::new(output.written.clone(), output.folder.clone(), output.name.clone(), output.writer);
        upload.beside.clone_from(&output.beside);
        upload
    };
    let mut attempt = Attempt::default();
    (attempt.task, attempt.job, attempt.number, attempt.site) =
        (job.task, job.id, job.attempt, site.map(str::to_owned));
    // The work is done, so no outage is too long.
    let (uploads, patience) = (remote.iter().map(upload).collect::<Vec<_>>(), patience(job, Duration::MAX));
    let stored = while_confirmed(job, || Box::pin(storage::put(&uploads, &attempt, &patience))).await?;
    let mut published: Vec<_> = remote.iter().zip(stored).map(|(output, stored)| output.reported(stored)).collect();
    let job = job.clone();
    // The first output appears last, so that whoever sees it finds the others too.
    published.extend(
        blocking(move || {
            local.iter().rev().map(|output| umask.around(|| move_out(output, &job))).collect::<Result<Vec<_>>>()
        })
        .await?,
    );
    published.sort_by_key(|output| (output.is_beside, output.label.clone()));
    Ok((published, dropped))
}

/// Adds what else the job has written in the folders of its outputs. Also returns the names that are not kept.
fn with_those_beside(asked: Vec<Output>, inputs: &[Input], own: &[PathBuf]) -> Result<(Vec<Output>, Vec<PathBuf>)> {
    let real =
        |output: &Output| output.written.parent().and_then(|folder| folder.canonicalize().ok()).unwrap_or_default();
    let (mut all, mut dropped, mut seen) = (asked.clone(), Vec::new(), BTreeSet::new());
    for (at, output) in asked.iter().enumerate().filter(|(_, output)| seen.insert(real(output))) {
        let (folder, has_inputs) = (real(output), LazyCell::new(|| has_inputs(output, inputs)));
        let failed = |error| cannot("publish the contents of", &folder, error);
        if output.path().is_some() {
            links::make_movable(&folder, own).map_err(failed)?;
        }
        for entry in fs::read_dir(&folder).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)? {
            let name = super::text(entry.file_name().as_ref())?;
            let has_content = entry.file_type().is_ok_and(|kind| kind.is_file() || kind.is_dir() || kind.is_symlink());
            // A link among the outputs may lead to a hidden file.
            let is_needed = || {
                asked.iter().any(|output| output.written.canonicalize().is_ok_and(|to| to.starts_with(entry.path())))
            };
            if asked.iter().any(|other| other.name == name && real(other) == folder) {
                continue;
            }
            if has_content && (!name.starts_with('.') || is_needed()) {
                let (written, writer) = (entry.path(), output.writer.beside(*has_inputs).named(&name));
                all[at].beside.push(name.clone());
                all.push(Output { written, name, writer, is_beside: true, ..output.clone() });
            } else {
                dropped.push(name.into());
            }
        }
    }
    let (beside, bytes) =
        (all.len() - asked.len(), all.iter().map(|output| output.file().to_string().len()).sum::<usize>());
    if beside > BESIDE_MAX || bytes > PATHS_BYTES_MAX {
        return Err(Error::Refused(format!(
            "the job wrote too many extra files next to {{output}} ({beside} files, limit {BESIDE_MAX}; total path \
             length {bytes} bytes, limit {PATHS_BYTES_MAX}): create {{output}} as a directory and write them there"
        )));
    }
    Ok((all, dropped))
}

/// Whether an output goes to the folder of an input, where other jobs may have theirs.
fn has_inputs(output: &Output, inputs: &[Input]) -> bool {
    let folder = |file: &Path| file.parent()?.canonicalize().ok();
    let own = output.path().and_then(|path| folder(&path));
    own.is_some() && inputs.iter().any(|input| folder(input.path.as_ref()) == own)
}

/// Syncs an output that stays on this machine, and refuses one that a server cannot take.
fn seal(output: &Output) -> Result<()> {
    match output.path() {
        Some(_) => sync(&output.written).map_err(|error| cannot("write", &output.written, error)),
        None if output.written.is_file() => Ok(()),
        None => Err(Error::Refused(format!(
            "{} must be a file, but the command wrote a directory: archive it, for example with tar",
            output.file()
        ))),
    }
}

/// Syncs a file, or all files of a folder.
fn sync(path: &Path) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| sync(&entry?.path()))?;
    }
    if found.is_dir() || found.is_file() { File::open(path)?.sync_all() } else { Ok(()) }
}

fn move_out(output: &Output, job: &Job) -> Result<outputs::Output> {
    let destination = output.path().unwrap_or_default();
    // Without the lease, another attempt may have put its output there.
    if !may_go_on_blocking(job) {
        return Err(cannot(
            "write",
            &destination,
            io::Error::other("the job was stopped before its output was published"),
        ));
    }
    overwrite::publish(&output.written, &destination, output.writer, &output.beside)?;
    let bytes = destination.metadata().ok().filter(|found| found.is_file()).map(|found| found.len());
    Ok(output.reported(outputs::Output::published(&output.file(), bytes)))
}
