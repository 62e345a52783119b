//! What an output may replace: never an input of its task, never a folder with anything that moso did not write, and a
//! file only if its [`Writer`] may.
//!
//! Files are compared by device and inode, so that no other spelling of a path, link or second mount hides an input.

pub(crate) mod beside;
mod mark;
mod previous;
pub mod replaced;
mod stream_file;
mod stream_names;

pub use crate::writer::Writer;
pub use stream_file::{ClosedStream, StreamFile};
pub(crate) use stream_names::check_stream_names;

use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::find::in_parallel;
use crate::location::{Input, Location};
use crate::split::Jobs;
use crate::storage::s3::Bucket;
use crate::storage::{Patience, rucio};
use crate::target::Target;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// Maximum number of links on the way to a file, as in Linux.
const LINKS_MAX: usize = 41;
/// Maximum length of a name in a folder, bytes.
const NAME_BYTES_MAX: usize = 255;
/// Maximum number of objects that are looked at at a time.
const CALLS_MAX: usize = 16;
/// So many objects are listed in the time in which one is looked at.
const LISTED_PER_LOOK: usize = 100;

/// Refuses to write outputs to these paths if that would replace one of the inputs, or anything else that the writer may
/// not replace.
///
/// # Errors
/// [`Error::Refused`], naming the output and what it would destroy.
pub fn check_paths(outputs: &[PathBuf], inputs: &[Input], writer: Writer) -> Result<()> {
    check_inputs(outputs, inputs)?;
    in_parallel(outputs, |path| check_own(path, writer).map(|_| None::<()>)).map(drop)
}

/// Refuses an output at a server whose name is taken, as far as the server tells that now.
///
/// # Errors
/// [`Error::Refused`], naming the output.
pub async fn check_object(output: &Location, writer: Writer) -> Result<()> {
    let Location::S3 { bucket, key } = output else { return Ok(()) };
    match async { Bucket::open(bucket)?.check_free(key, writer).await }.await {
        Err(Error::Storage { .. }) => Ok(()),
        checked => checked,
    }
}

/// Marks an output and moves it to its destination in the same file system, unless something is there that the writer
/// may not replace. What it replaces may be left in the output's old folder. `beside`: the names of the files that its
/// job has written beside it. Those of the replaced output are deleted, unless they are among these or were changed.
///
/// # Errors
/// [`Error::Refused`] if the name is taken, or an error if the move fails.
pub fn publish(output: &Path, destination: &Path, writer: Writer, beside: &[String]) -> Result<()> {
    // Only root can mark a read-only file, or move a read-only folder.
    let locked = unlock(output);
    move_marked(output, destination, writer, beside)?;
    locked
        .map_or(Ok(()), |mode| fs::set_permissions(destination, mode))
        .context(|| format!("cannot restore the permissions of {}", destination.display()))
}

/// Lets the owner write a folder, or a file with one name. Returns its former permissions if that has changed them.
fn unlock(path: &Path) -> Option<Permissions> {
    let found = path
        .symlink_metadata()
        .ok()
        .filter(|found| found.mode() & 0o200 == 0 && (found.is_dir() || found.nlink() == 1))?;
    fs::set_permissions(path, Permissions::from_mode(found.mode() | 0o200)).ok().map(|()| found.permissions())
}

/// Deletes a folder of moso's own, also if a job has made folders in it read-only.
///
/// # Errors
/// As for [`fs::remove_dir_all`].
pub fn remove_folder(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        removed => return removed,
    }
    let mut next = vec![folder.to_owned()];
    while let Some(inner) = next.pop() {
        fs::set_permissions(&inner, Permissions::from_mode(0o700))?;
        let entries = fs::read_dir(inner)?.flatten();
        next.extend(
            entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).map(|entry| entry.path()),
        );
    }
    fs::remove_dir_all(folder)
}

fn move_marked(output: &Path, destination: &Path, writer: Writer, beside: &[String]) -> Result<()> {
    let failed = || format!("cannot write {}", destination.display());
    let rename = |flags| renameat_with(CWD, output, CWD, destination, flags);
    let is_taken = check_own(destination, writer)?;
    let replaced = mark::apart(destination);
    remove_stale(destination, beside).context(failed)?;
    mark::write(output, destination, writer, beside).context(failed)?;
    let has_folder = [output, destination].iter().any(|path| path.symlink_metadata().is_ok_and(|found| found.is_dir()));
    if has_folder {
        unlock(destination);
    }
    let moved = match is_taken {
        true if has_folder => rename(RenameFlags::EXCHANGE).or_else(|_| {
            let aside = tempfile::Builder::new().prefix(".replaced").tempdir_in(output.parent().unwrap_or(output))?;
            fs::rename(destination, aside.keep().join("old")).and_then(|()| fs::rename(output, destination))
        }),
        true => fs::rename(output, destination),
        false => match rename(RenameFlags::NOREPLACE) {
            // NFS does not know the flag, but makes a link only if its name is free.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => match fs::hard_link(output, destination) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => fs::rename(output, destination),
                linked => linked.and_then(|()| fs::remove_file(output)),
            },
            moved => moved.map_err(io::Error::from),
        },
    };
    if !is_taken && moved.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
        return move_marked(output, destination, writer, beside);
    }
    moved.context(failed)?;
    if let Some(file) = replaced.filter(|file| Some(file) != mark::apart(destination).as_ref()) {
        let _ = mark::remove(file);
    }
    // A drop box can be written, but not opened.
    File::open(destination.parent().unwrap_or(destination)).map_or(Ok(()), |folder| folder.sync_all()).context(failed)
}

fn remove_stale(output: &Path, kept: &[String]) -> io::Result<()> {
    let Some((author, names)) = mark::read(output) else { return Ok(()) };
    for file in names.iter().filter(|name| !kept.contains(name)).map(|name| output.with_file_name(name)) {
        if mark::read(&file).is_some_and(|(writer, _)| writer.is(author)) {
            mark::apart(&file).into_iter().try_for_each(mark::remove)?;
            fs::remove_file(&file).or_else(|_| remove_folder(&file))?;
        }
    }
    Ok(())
}

/// Refuses to replace what is at a path. Returns whether anything is there.
fn check_own(path: &Path, writer: Writer) -> Result<bool> {
    if path.symlink_metadata().is_err() {
        return Ok(false);
    }
    let is_empty = !path.is_symlink() && fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none());
    match mark::read(path).map(|(author, _)| author) {
        _ if is_empty => Ok(true),
        None if path.is_dir() => refuse!(
            "the output {} would replace a directory containing files that moso may not have written: move the \
             directory away, or choose another output name",
            path.display()
        ),
        author => writer.check(author, &path.display()).map(|()| true),
    }
}

fn check_inputs(outputs: &[PathBuf], inputs: &[Input]) -> Result<()> {
    let look =
        |path: &PathBuf| Ok(path.symlink_metadata().ok().map(|found| (identity(&found), path.clone(), path.is_dir())));
    let (mut taken, mut has_folders) = (HashMap::<_, Vec<PathBuf>>::new(), false);
    for (identity, path, is_folder) in in_parallel(outputs, look)? {
        taken.entry(identity).or_default().push(path);
        has_folders |= is_folder;
    }
    if taken.is_empty() {
        return Ok(());
    }
    let output_at = |path: &Path| {
        let found = path.symlink_metadata().ok()?;
        // Replacing one name of a file leaves its other names alone.
        let is_same = |output: &&PathBuf| found.is_dir() || found.nlink() == 1 || is_same_name(output, path);
        taken.get(&identity(&found))?.iter().find(is_same)
    };
    let check = |input: &Input| {
        let depth = if has_folders { usize::MAX } else { 1 };
        let steps = steps(Path::new(&input.path), has_folders);
        match steps.iter().flat_map(|step| step.ancestors().take(depth)).find_map(output_at) {
            Some(output) => refuse!(
                "{} would overwrite the input {}: choose another output directory",
                output.display(),
                input.path
            ),
            None => Ok(None::<()>),
        }
    };
    in_parallel(inputs, |input| if input.is_path() { check(input) } else { Ok(None) }).map(drop)
}

/// A path, each link on the way from there to the file, and if wanted the file's path without any links.
fn steps(path: &Path, with_real: bool) -> Vec<PathBuf> {
    let next = |link: &PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let links = std::iter::successors(Some(path.to_owned()), next).take(LINKS_MAX);
    links.chain(with_real.then(|| path.canonicalize().ok()).flatten()).collect()
}

fn is_same_name(one: &Path, other: &Path) -> bool {
    let folder = |path: &Path| Some(identity(&path.parent()?.metadata().ok()?));
    one.file_name() == other.file_name() && folder(one) == folder(other)
}

/// Whether two locations are the same folder, however they are spelled or linked.
pub(crate) fn is_same_folder(one: &Location, other: &Location) -> bool {
    let found = |path: &Path| without_missing(path).metadata().ok().map(|found| identity(&found));
    match (one, other) {
        (Location::Path(one), Location::Path(other)) => {
            one == other || found(one).is_some_and(|one| Some(one) == found(other))
        }
        (Location::S3 { .. }, _) => one.join("") == other.join(""),
        _ => one == other,
    }
}

/// Refuses the outputs of the jobs from `first` on if they would destroy anything, as far as that can be known now. No
/// input may be the output of an earlier job either, or a task that follows a folder would read its own results.
pub(crate) async fn check_outputs(target: &Target, jobs: &Arc<Jobs>, first: u32, writer: Writer) -> Result<()> {
    let known = jobs.writers(0).take_while(|index| *index < first).count();
    check_names(&target.folder, target.names(jobs, 0).collect(), known, jobs, writer).await
}

/// Like [`check_outputs`], for these names in a folder. Those before `first` are not new.
pub(crate) async fn check_names(
    folder: &Location,
    names: Vec<String>,
    first: usize,
    jobs: &Arc<Jobs>,
    writer: Writer,
) -> Result<()> {
    let first = first.min(names.len());
    // A worker writes each output to a folder first.
    if let Some(name) = names.iter().find(|name| name.len() > NAME_BYTES_MAX) {
        refuse!("the output name {name} is {} bytes long, but the maximum is {NAME_BYTES_MAX}: shorten it", name.len());
    }
    match folder {
        Location::Path(folder) => {
            let (folder, jobs) = (without_missing(folder), jobs.clone());
            blocking(move || {
                if first > 0 {
                    check_inputs(&existing(&folder, &names[..first])?, &jobs.inputs)?;
                }
                let taken = existing(&folder, &names[first..])?;
                check_inputs(&taken, &jobs.sources)?;
                check_paths(&taken, &jobs.inputs, writer)
            })
            .await
        }
        Location::S3 { .. } => {
            let inputs: HashSet<&str> = jobs.inputs.iter().map(|input| &*input.path).collect();
            if let Some(output) =
                names.iter().map(|name| folder.join(name).to_string()).find(|file| inputs.contains(&**file))
            {
                refuse!("a job would overwrite the input {output}: choose another output directory");
            }
            check_objects(folder, &names[first..], writer).await
        }
        Location::Rucio { .. } => {
            Patience::brief().retry(|| rucio::check_unused(folder, &names[first..], first == 0)).await
        }
    }
}

/// Whether a file or directory is an output that nobody has changed.
pub(crate) fn is_output(path: &Path) -> bool {
    mark::read(path).is_some()
}

/// Refuses names that are taken in a bucket. Only workers need credentials for it, so without any this is left to them.
async fn check_objects(folder: &Location, names: &[String], writer: Writer) -> Result<()> {
    let Location::S3 { bucket, key } = folder.join("") else { return Ok(()) };
    let check = async {
        let (bucket, prefix) = (Bucket::open(&bucket)?, if key.is_empty() { key.clone() } else { format!("{key}/") });
        // The cost must follow the number of the names, and not what else the folder has.
        let most = names.len().saturating_mul(LISTED_PER_LOOK);
        let (there, _) = bucket.list(&prefix, &[("delimiter", "/")], most).await?;
        let is_all = there.len() < most;
        let there: HashSet<String> = there.into_iter().map(|object| object.key).collect();
        let keys = names.iter().map(|name| format!("{prefix}{name}")).filter(|key| !is_all || there.contains(key));
        let (keys, bucket) = (keys.collect::<Vec<_>>(), &bucket);
        let checks = stream::iter(keys).map(|key| async move { bucket.check_free(&key, writer).await });
        checks.buffer_unordered(CALLS_MAX).try_collect::<()>().await
    };
    match check.await {
        Err(Error::Storage { text, .. }) if text.contains("NoSuchBucket") => {
            refuse!("cannot write to {folder}: {text}")
        }
        Err(error @ Error::Storage { .. }) => {
            tracing::warn!("cannot check {folder} for existing files, so the workers will check instead: {error}");
            Ok(())
        }
        checked => checked,
    }
}

/// The folder that a path will name once its missing folders are created: `new/../in` is `in`.
fn without_missing(folder: &Path) -> PathBuf {
    let mut path = PathBuf::from(".");
    for part in folder.components() {
        match part {
            Component::ParentDir if !path.exists() => drop(path.pop()),
            part => path.push(part),
        }
    }
    path
}

/// The paths of those names that a folder has.
fn existing(folder: &Path, names: &[String]) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let entries: HashSet<_> = match entries {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        // A drop box can be written, but not listed.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Ok(names.iter().map(|name| folder.join(name)).collect());
        }
        entries => entries.context(|| format!("cannot list {}", folder.display()))?,
    };
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    Ok(names.iter().filter(|name| entries.contains(OsStr::new(name))).map(|name| folder.join(name)).collect())
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

#[cfg(test)]
mod tests;
