//! What an output may replace: never an input of its task, and never a folder with anything that moso did not write.
//!
//! Files are compared by device and inode, so that no other spelling of a path, link or second mount hides an input. A
//! folder that a job has published carries a digest of its entries in an extended attribute. Only while the digest
//! matches may a later output replace the folder; on a file system without such attributes, none may. Merged
//! files carry such a digest too, because they get their names from the user, long before they are written.

use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::find::in_parallel;
use crate::location::{Input, Location};
use crate::split::Jobs;
use crate::storage::rucio;
use crate::target::{Merged, Target};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use rustix::fs::{XattrFlags, lgetxattr, lsetxattr};
use rustix::io::Errno;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The extended attribute with the digest of a published folder or merged file.
const ATTRIBUTE: &str = "user.moso.output";
/// The extended attribute with the digest of the task and the input that a follower's output was made from.
const SOURCE: &str = "user.moso.source";
/// Maximum number of links on the way to a file, as in Linux.
const LINKS_MAX: usize = 41;

/// Refuses to write outputs to these paths if that would replace one of the inputs, or a folder with other content
/// than a job has published.
///
/// # Errors
/// [`Error::Refused`](crate::Error::Refused), naming the output and what it would destroy.
pub fn check_paths(outputs: &[PathBuf], inputs: &[Input]) -> Result<()> {
    check_inputs(outputs, inputs)?;
    check_folders(outputs)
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
                "{} would write over the input {}: choose another folder for outputs",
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

fn check_folders(outputs: &[PathBuf]) -> Result<()> {
    match in_parallel(outputs, |path| Ok((path.is_dir() && !is_replaceable(path)).then(|| path.clone())))?.first() {
        Some(path) => refuse!(
            "the output {} would replace a folder with files that moso cannot tell to be its own: move the folder \
             away, or choose another name for outputs",
            path.display()
        ),
        None => Ok(()),
    }
}

/// Refuses to write a merged file over a file that is not as a merge has left it. Where the file system has no
/// extended attributes, the check at the submission has to do.
///
/// # Errors
/// [`Error::Refused`](crate::Error::Refused), naming the file.
pub fn check_merged_path(path: &Path) -> Result<()> {
    match lgetxattr(path, ATTRIBUTE, &mut [0_u8; SHA256_OUTPUT_LEN][..]) {
        Err(Errno::NOTSUP) => Ok(()),
        // A link cannot be marked, and has no data to lose.
        _ if path.is_symlink() => Ok(()),
        _ => check_own_file(path),
    }
}

fn check_own_file(path: &Path) -> Result<()> {
    if path.symlink_metadata().is_ok_and(|found| !found.is_dir()) && !is_as_published(path) {
        refuse!(
            "the merge would replace {}, which moso cannot tell to be its own: move the file away, or merge into \
             another one",
            path.display()
        );
    }
    Ok(())
}

/// Marks a folder or a merged file that a job has written, so that a later job may replace it.
///
/// # Errors
/// If it cannot be read, or its file system has no extended attributes.
pub fn mark_published(output: &Path) -> io::Result<()> {
    Ok(lsetxattr(output, ATTRIBUTE, &digest(output)?, XattrFlags::empty())?)
}

/// Notes which input of a follower `written` was made from, and refuses to replace what the same task has made from
/// another one. A follower's inputs are not all known at its submission, when the names of outputs are checked.
///
/// # Errors
/// [`Error::Refused`](crate::Error::Refused), naming the file.
pub fn claim(written: &Path, destination: &Path, task: u64, input: &str) -> Result<()> {
    let mark = [&task.to_le_bytes(), ring::digest::digest(&SHA256, input.as_bytes()).as_ref()].concat();
    let mut found = vec![0; mark.len()];
    if lgetxattr(destination, SOURCE, &mut found[..]).is_ok() && found[..8] == mark[..8] && found != mark {
        refuse!(
            "another job of task {task} has written {} from another input than {input}: name the outputs by {{name}} \
             or {{index}}",
            destination.display()
        );
    }
    // Without extended attributes, only a merge finds it.
    let _ = lsetxattr(written, SOURCE, &mark, XattrFlags::empty());
    Ok(())
}

/// Refuses merged files that would replace an input of these jobs. Those of a new task must not replace
/// anything else either.
pub(crate) async fn check_merged(merged: &Merged, jobs: &Arc<Jobs>, is_new: bool) -> Result<()> {
    let (folder, names) = (&merged.target.folder, merged.names(jobs.count));
    match folder {
        Location::Path(folder) => {
            let (folder, jobs) = (without_missing(folder), jobs.clone());
            blocking(move || {
                let taken = existing(&folder, names.into_iter())?;
                check_inputs(&taken, &jobs.inputs)?;
                let foreign = if is_new { &taken[..] } else { &[] };
                foreign.iter().try_for_each(|path| check_own_file(path)).and_then(|()| check_folders(foreign))
            })
            .await
        }
        Location::S3 { .. } => check_objects(folder, names.into_iter(), &jobs.inputs),
        Location::Rucio { .. } if is_new => rucio::check_unused(folder, names.into_iter(), true).await,
        Location::Rucio { .. } => Ok(()),
    }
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
pub(crate) async fn check_outputs(target: &Target, jobs: &Arc<Jobs>, first: u32) -> Result<()> {
    match &target.folder {
        Location::Path(folder) => {
            let (folder, target, jobs) = (without_missing(folder), target.clone(), jobs.clone());
            blocking(move || {
                check_inputs(&existing(&folder, target.names(&jobs, 0))?, &jobs.inputs)?;
                check_folders(&existing(&folder, target.names(&jobs, first))?)
            })
            .await
        }
        Location::S3 { .. } => check_objects(&target.folder, target.names(jobs, 0), &jobs.inputs),
        Location::Rucio { .. } => rucio::check_unused(&target.folder, target.names(jobs, first), first == 0).await,
    }
}

fn check_objects(folder: &Location, names: impl Iterator<Item = String>, inputs: &[Input]) -> Result<()> {
    let inputs: HashSet<&str> = inputs.iter().map(|input| &*input.path).collect();
    match names.map(|name| folder.join(&name).to_string()).find(|output| inputs.contains(&**output)) {
        Some(output) => refuse!("a job would write over the input {output}: choose another folder for outputs"),
        None => Ok(()),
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
fn existing(folder: &Path, names: impl Iterator<Item = String>) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let entries: HashSet<_> = match entries {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        // A drop box can be written, but not listed.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Ok(names.map(|name| folder.join(name)).collect());
        }
        entries => entries.context(|| format!("cannot list {}", folder.display()))?,
    };
    if entries.is_empty() {
        return Ok(Vec::new());
    }
    Ok(names.filter(|name| entries.contains(OsStr::new(name))).map(|name| folder.join(name)).collect())
}

fn identity(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

/// Whether a folder is empty, or exactly as a job has published it. A link to a folder is neither.
fn is_replaceable(folder: &Path) -> bool {
    let is_empty = fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none());
    !folder.is_symlink() && (is_empty || is_as_published(folder))
}

fn is_as_published(output: &Path) -> bool {
    let mut marked = [0; SHA256_OUTPUT_LEN];
    lgetxattr(output, ATTRIBUTE, &mut marked[..]).is_ok() && digest(output).is_ok_and(|found| found == marked)
}

/// A digest of the size and time of a file, or of the names, sizes and times of all that a folder has. The inode tells
/// it from a copy.
fn digest(output: &Path) -> io::Result<Vec<u8>> {
    let (mut sum, own) = (Context::new(&SHA256), output.symlink_metadata()?);
    let version = |file: &Metadata| format!("{} {} {}\n", file.len(), file.mtime(), file.mtime_nsec());
    sum.update(&own.ino().to_le_bytes());
    let mut folders = Vec::new();
    match own.is_dir() {
        true => folders.push(PathBuf::new()),
        false => sum.update(version(&own).as_bytes()),
    }
    while let Some(inner) = folders.pop() {
        let mut entries = fs::read_dir(output.join(&inner))?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let (path, found) = (inner.join(entry.file_name()), entry.metadata()?);
            sum.update(format!("{path:?}\n").as_bytes());
            match found.is_dir() {
                true => folders.push(path),
                false => sum.update(version(&found).as_bytes()),
            }
        }
    }
    Ok(sum.finish().as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::split::SplitRule;
    use std::os::unix::fs::symlink;

    struct Tree(tempfile::TempDir);

    impl Tree {
        fn new(files: &[&str]) -> Tree {
            let tree = Tree(tempfile::tempdir().unwrap());
            for file in files {
                fs::create_dir_all(tree.at(file).parent().unwrap()).unwrap();
                fs::write(tree.at(file), "data").unwrap();
            }
            tree
        }

        fn at(&self, name: &str) -> PathBuf {
            self.0.path().join(name)
        }

        /// Why a task with this input and output is refused. Empty: it is not.
        async fn refusal(&self, input: &str, output: &str) -> String {
            let mut jobs = Jobs::default();
            jobs.add(vec![Input::new(self.at(input).to_str().unwrap(), 4)], SplitRule::default()).unwrap();
            let target = Target::parse(self.at(output).to_str().unwrap(), true).unwrap();
            check_outputs(&target, &Arc::new(jobs), 0).await.err().map(|error| error.to_string()).unwrap_or_default()
        }
    }

    #[tokio::test]
    async fn no_spelling_of_a_path_hides_an_input() {
        let tree = Tree::new(&["data/a.txt", "work/x", "links/x", "old/a.txt"]);
        symlink("data", tree.at("alias")).unwrap();
        symlink(tree.at("data/a.txt"), tree.at("links/a.txt")).unwrap();
        for (input, output) in [
            ("data/a.txt", "data"),
            ("work/../data/a.txt", "data"),
            ("data/a.txt", "alias"),
            ("data/a.txt", "new/deep/../../data"),
            ("data/a.txt", "work/../data/{stem}.txt"),
            ("links/a.txt", "data"),
            ("links/a.txt", "links"),
        ] {
            assert!(tree.refusal(input, output).await.contains("write over the input"), "{input} to {output}");
        }
        for output in ["data/{stem}.out", "new", "old"] {
            assert_eq!(tree.refusal("data/a.txt", output).await, "", "{output}");
        }
    }

    #[tokio::test]
    async fn an_output_that_links_to_its_input_can_be_written_again() {
        let tree = Tree::new(&["data/a.txt", "soft/x", "hard/x"]);
        symlink(tree.at("data/a.txt"), tree.at("soft/a.txt")).unwrap();
        fs::hard_link(tree.at("data/a.txt"), tree.at("hard/a.txt")).unwrap();
        assert_eq!(tree.refusal("data/a.txt", "soft").await + &tree.refusal("data/a.txt", "hard").await, "");
        assert!(tree.refusal("soft/a.txt", "data").await.contains("write over the input"));
    }

    #[tokio::test]
    async fn an_extension_does_not_take_the_tasks_own_outputs() {
        let (tree, mut jobs) = (Tree::new(&["a.txt", "a.sorted.txt"]), Jobs::default());
        let inputs = ["a.txt", "a.sorted.txt"].map(|name| Input::new(tree.at(name).to_str().unwrap(), 4));
        jobs.add(inputs.into(), SplitRule::default()).unwrap();
        let target = Target::parse(tree.at("{stem}.sorted.txt").to_str().unwrap(), true).unwrap();
        assert!(check_outputs(&target, &Arc::new(jobs), 1).await.is_err());
    }

    #[tokio::test]
    async fn a_folder_is_replaced_only_while_it_is_as_a_job_left_it() {
        let tree = Tree::new(&["in/s1.fastq", "out/s1/part/0", "data/s1/s1.fastq"]);
        let is_foreign = async || tree.refusal("in/s1.fastq", "out/{stem}").await.contains("would replace a folder");
        assert!(is_foreign().await);
        // Without extended attributes, the folder stays foreign.
        let is_marked = mark_published(&tree.at("out/s1")).is_ok();
        assert_eq!(is_foreign().await, !is_marked);
        fs::write(tree.at("out/s1/part/notes"), "precious").unwrap();
        assert!(is_foreign().await);

        let _ = mark_published(&tree.at("data/s1"));
        assert!(tree.refusal("data/s1/s1.fastq", "data/{stem}").await.contains("write over the input"));
        fs::create_dir_all(tree.at("empty/s1")).unwrap();
        assert_eq!(tree.refusal("in/s1.fastq", "empty/{stem}").await, "");
    }

    #[tokio::test]
    async fn a_merged_file_replaces_only_an_unchanged_merged_file() {
        let (tree, mut jobs) = (Tree::new(&["in/a.txt", "out/all"]), Jobs::default());
        jobs.add(vec![Input::new(tree.at("in/a.txt").to_str().unwrap(), 4)], SplitRule::default()).unwrap();
        let jobs = Arc::new(jobs);
        let refusal = async |name: &str| {
            let merged = Merged::parse(tree.at(name).to_str().unwrap(), 0).unwrap();
            check_merged(&merged, &jobs, true).await.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!(refusal("out/new").await, "");
        assert!(refusal("in/a.txt").await.contains("write over the input"));
        assert!(refusal("in").await.contains("write over the input"));
        assert!(refusal("out/all").await.contains("cannot tell to be its own"));
        let is_marked = mark_published(&tree.at("out/all")).is_ok();
        assert_eq!(refusal("out/all").await.is_empty(), is_marked);
        assert!(check_merged_path(&tree.at("out/all")).is_ok());
        fs::write(tree.at("out/all"), "edited").unwrap();
        assert_eq!(check_merged_path(&tree.at("out/all")).is_err(), is_marked);
    }

    #[tokio::test]
    async fn an_object_is_not_replaced_under_another_spelling_of_its_key() {
        let mut jobs = Jobs::default();
        jobs.add(vec![Input::new("s3://b/in/a", 1)], SplitRule::default()).unwrap();
        let jobs = Arc::new(jobs);
        let check = async |output| check_outputs(&Target::parse(output, true).unwrap(), &jobs, 0).await;
        assert!(check("s3://b//in/").await.is_err() && check("s3://b/out").await.is_ok());
    }
}
