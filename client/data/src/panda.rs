//! The files of tasks that were submitted through PanDA's API. Such tasks have no manifest, so the cluster lists their
//! files: see [`Client::panda_files`].

use crate::copy::{Copies, Fetched, Reported, copy_all};
use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::outputs::Output;
use crate::status::{FileState, Stuck};
use crate::storage::{self, Patience};
use flate2::read::GzDecoder;
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_client::v1::{DatasetFile, DatasetKind, Selector};
use moso_proto::JobState;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::path::Path;
use std::sync::Arc;

/// The files of a log archive in which the pilot saves the payload's standard output and standard error.
const STREAMS: [&str; 2] = ["payload.stdout", "payload.stderr"];
/// Maximum size of a stream, bytes. It is unpacked to a temporary file, and a small archive could fill the disk.
const STREAM_BYTES_MAX: u64 = 2 << 30;

/// The file's location in Rucio, or the path or URL by which the task names it.
pub fn path(file: &DatasetFile) -> String {
    if file.scope.is_empty() { file.name.clone() } else { in_rucio(file).to_string() }
}

fn in_rucio(file: &DatasetFile) -> Location {
    Location::Rucio { scope: file.scope.clone(), name: file.name.clone() }
}

/// Translates PanDA's state of a file. Returns `None` if it is unknown.
pub fn state(file: &DatasetFile) -> Option<FileState> {
    Some(match file.state.as_str() {
        "" => return None,
        "finished" => FileState::Done,
        "running" => FileState::Running,
        _ if file.unreadable => FileState::Missing,
        "ready" => FileState::Waiting,
        _ => FileState::Failed,
    })
}

/// Why input files have no result, unless their jobs are running.
///
/// # Errors
/// If a call of the cluster fails.
pub async fn stuck(client: &Client, task: u64) -> Result<Vec<Stuck>> {
    let files = client.panda_files(task, DatasetKind::Input).await?;
    let states = [JobState::Failed, JobState::Cancelled, JobState::Closed].map(|state| state.to_string()).to_vec();
    let mut jobs = client.stream_jobs(Selector { tasks: vec![task], states, ..Selector::default() });
    let mut failures = HashMap::new();
    while let Some(job) = jobs.try_next().await? {
        failures.insert(job.job_id, job.errors.first().map_or(&job.reason, |error| &error.text).clone());
    }
    let waiting = match files.iter().find(|file| file.state == "ready") {
        Some(file) => client.explain(file.job_id).await?.verdict,
        None => String::new(),
    };
    let mut reasons = BTreeMap::new();
    for file in &files {
        let reason = match file.state.as_str() {
            "" | "finished" | "running" => continue,
            "ready" => waiting.as_str(),
            _ => failures.get(&file.job_id).map_or("the job never ran, or its record has expired", String::as_str),
        };
        reasons.entry(reason).or_insert_with(|| Stuck { files: 0, job: file.job_id, reason: reason.into() }).files += 1;
    }
    Ok(reasons.into_values().collect())
}

/// Downloads files from Rucio to a directory, where each appears once it is complete.
///
/// # Errors
/// If a file cannot be read or has changed, or if it would replace another file and `overwrites` is not set.
pub async fn fetch(files: &[DatasetFile], folder: &Path, overwrites: bool) -> Result<Fetched> {
    let (mut scopes, mut names, mut reported) = (BTreeMap::new(), HashMap::new(), Reported::new());
    for file in files {
        let (name, location) = (&file.name, in_rucio(file));
        // The task's owner and its pilots choose the names.
        if Path::new(name).file_name().is_none_or(|own| own != name.as_str()) {
            refuse!("{name:?} cannot be the name of a file in a directory: use `rucio download`");
        }
        if names.insert(name, &file.scope).is_some() {
            refuse!("several files are named {name:?}: use `rucio download`");
        }
        reported.insert(location.to_string(), (Output::new(&location, file.bytes), Arc::default()));
        scopes.entry(&file.scope).or_insert((location, Vec::new())).1.push(name.clone());
    }
    let copies =
        scopes.values().map(|(from, names)| Copies { from, names: names.clone(), label: "", to: folder.into() });
    let copies: Vec<Copies<'_>> = copies.collect();
    copy_all(copies, &Arc::default(), &reported, overwrites).await
}

/// Downloads a job's log archive from Rucio, and returns the payload's standard output followed by its standard error.
///
/// # Errors
/// If the archive cannot be read or contains neither.
pub async fn open_log(archive: &DatasetFile) -> Result<impl Read + use<>> {
    let copy = tempfile::NamedTempFile::new().context(|| "cannot create a temporary file")?;
    let input = Input::new(in_rucio(archive), 0);
    let here = storage::fetch(&input, copy.path(), None, &Patience::brief()).await?;
    let unpack = move || File::open(here).and_then(streams).context(|| format!("cannot unpack {}", input.path));
    blocking(unpack).await
}

fn streams(archive: impl Read) -> io::Result<io::Chain<File, File>> {
    let (mut copies, mut found) = ([tempfile::tempfile()?, tempfile::tempfile()?], [false; 2]);
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        // The archive has one directory. Anything deeper was written by the payload.
        let stream = STREAMS.iter().position(|name| path.ends_with(name) && path.components().count() <= 2);
        let Some(at) = stream.filter(|&at| !found[at]) else { continue };
        if entry.size() > STREAM_BYTES_MAX {
            let text = format!("{} has {} bytes, but the limit is {STREAM_BYTES_MAX}", STREAMS[at], entry.size());
            return Err(io::Error::other(text));
        }
        io::copy(&mut entry, &mut copies[at])?;
        copies[at].rewind()?;
        found[at] = true;
    }
    if !found.contains(&true) {
        return Err(io::Error::other(format!("it contains no {}", STREAMS[0])));
    }
    let [output, errors] = copies;
    Ok(output.chain(errors))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, write::GzEncoder};

    fn unpacked(files: &[(&str, &str)]) -> io::Result<String> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, name, text.as_bytes())?;
        }
        io::read_to_string(streams(archive.into_inner()?.finish()?.as_slice())?)
    }

    #[test]
    fn a_log_archive_yields_the_output_and_then_the_errors() {
        let files = [("t/work/payload.stdout", "other"), ("t/payload.stderr", "error"), ("t/payload.stdout", "out ")];
        assert_eq!(unpacked(&files).unwrap(), "out error");
        assert!(unpacked(&files[..1]).unwrap_err().to_string().contains("no payload.stdout"));
    }

    #[tokio::test]
    async fn a_download_stays_in_its_directory() {
        let folder = tempfile::tempdir().unwrap();
        for name in ["../a", "/a", "a/", "..", ""] {
            let file = DatasetFile { name: name.into(), scope: "user.ann".into(), ..DatasetFile::default() };
            let error = fetch(&[file], folder.path(), true).await.unwrap_err();
            assert!(error.to_string().contains("cannot be the name"), "{name}: {error}");
        }
    }
}
