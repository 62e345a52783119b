//! Copies outputs to a folder of this machine.

use crate::error::{IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::outputs::Output;
use crate::overwrite::{self, Writer};
use crate::split::Jobs;
use crate::storage::{self, Patience};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde::Serialize;
use std::collections::HashMap;
use std::io::BufRead as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

/// Maximum number of outputs that are copied at the same time.
const COPIES_MAX: usize = 8;
/// Maximum time for which a server's outage is waited out.
const OUTAGE_MAX: Duration = Duration::from_secs(6 * 3_600);

/// Outputs that were copied.
#[derive(Clone, Copy, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Fetched {
    /// Number of files.
    pub files: u64,
    /// Their size together.
    pub bytes: u64,
}

impl Fetched {
    pub(crate) fn and(self, more: Fetched) -> Fetched {
        Fetched { files: self.files + more.files, bytes: self.bytes + more.bytes }
    }
}

/// What jobs have reported about their outputs, by location.
/// Each has the names of the files that its job has written beside its outputs.
pub(crate) type Reported = HashMap<String, (Output, Arc<[String]>)>;

/// The outputs with one label, and where they are copied to.
pub(crate) struct Copies<'a> {
    pub from: &'a Location,
    pub names: Vec<String>,
    pub label: &'a str,
    pub to: PathBuf,
}

/// Copies outputs, and what their jobs have written beside them. None replaces an input of these jobs.
pub(crate) async fn copy_all(
    mut all: Vec<Copies<'_>>,
    jobs: &Arc<Jobs>,
    reported: &Reported,
    overwrites: bool,
) -> Result<Fetched> {
    for Copies { names, label, to, .. } in &mut all {
        let beside = reported
            .values()
            .map(|(file, _)| file)
            .filter(|file| file.is_beside && file.label.as_deref() == Some(label));
        names.extend(
            beside.map(|file| file.to_input().name().to_owned()).filter(|name| !matches!(&**name, "" | "." | "..")),
        );
        overwrite::check_names(&Location::Path(to.clone()), names.clone(), 0, jobs, Writer::ANYBODY).await?;
    }
    let (mut fetched, mut writer) = (Fetched::default(), Writer::COPIER);
    writer.overwrites = overwrites;
    for Copies { from, names, to, .. } in all {
        let failed = || format!("cannot write to {}", to.display());
        fs::create_dir_all(&to).context(failed)?;
        let partial = tempfile::Builder::new().prefix(".moso-copy-").tempdir_in(&to).context(failed)?;
        // The files beside an output come last, because replacing it deletes those of the earlier copy.
        let is_beside =
            |name: &String| reported.get(&from.join(name).to_string()).is_some_and(|(file, _)| file.is_beside);
        let ((beside, outputs), mut sizes) = (names.into_iter().partition::<Vec<_>, _>(is_beside), Vec::new());
        for names in [outputs, beside] {
            let copies = stream::iter(names)
                .map(|name| copy(from.join(&name), partial.path().join(&name), to.join(name), reported, writer));
            sizes.extend(copies.buffer_unordered(COPIES_MAX).try_collect::<Vec<u64>>().await?);
        }
        fetched = Fetched { files: sizes.len() as u64, bytes: sizes.iter().sum() }.and(fetched);
    }
    Ok(fetched)
}

/// Copies an output to its destination, where it appears once it is complete. Returns its size.
async fn copy(
    file: Location,
    partial: PathBuf,
    destination: PathBuf,
    reported: &Reported,
    writer: Writer,
) -> Result<u64> {
    let (written, beside) = reported.get(&file.to_string()).map(|(file, beside)| (file, beside.clone())).unzip();
    let beside = beside.filter(|_| written.is_some_and(|file| !file.is_beside)).unwrap_or_default();
    let known = written.map_or_else(|| Input::new(file.clone(), 0), Output::to_input);
    let here = storage::fetch(&known, &partial, None, &Patience::new(OUTAGE_MAX)).await?;
    if written.is_some_and(|written| written.differs(&file, &here)) {
        refuse!(
            "{file} was replaced or changed after this task wrote it: run the task again, or copy the file yourself"
        );
    }
    blocking(move || {
        let failed = || format!("cannot copy {file} to {}", destination.display());
        if let Some(bytes) = equal(&here, &destination).context(failed)? {
            return Ok(bytes);
        }
        let copied =
            || if here == partial { Ok(partial.metadata()?.len()) } else { copy_tree(&here.canonicalize()?, &partial) };
        let bytes = copied().context(failed)?;
        overwrite::publish(&partial, &destination, writer, &beside).map(|()| bytes)
    })
    .await
}

/// The size of a file if its copy is there already.
pub(crate) fn equal(file: &Path, copy: &Path) -> io::Result<Option<u64>> {
    let (own, Ok(other)) = (file.metadata()?, copy.metadata()) else { return Ok(None) };
    if (own.dev(), own.ino()) == (other.dev(), other.ino()) && !copy.is_symlink() {
        return Ok(Some(own.len()));
    }
    if !own.is_file() || !other.is_file() || own.len() != other.len() {
        return Ok(None);
    }
    let [mut one, mut two] =
        [fs::File::open(file)?, fs::File::open(copy)?].map(|file| io::BufReader::with_capacity(1 << 20, file));
    loop {
        let (left, right) = (one.fill_buf()?, two.fill_buf()?);
        match left.len().min(right.len()) {
            0 => return Ok((left.len() == right.len()).then_some(own.len())),
            both if left[..both] != right[..both] => return Ok(None),
            both => [&mut one, &mut two].into_iter().for_each(|file| file.consume(both)),
        }
    }
}

/// Copies a file, a link or a folder. Returns the size of the files.
fn copy_tree(from: &Path, to: &Path) -> io::Result<u64> {
    match from.symlink_metadata()?.file_type() {
        kind if kind.is_symlink() => return symlink(from.read_link()?, to).map(|()| 0),
        kind if kind.is_file() => return fs::copy(from, to),
        // A pipe or a socket has no content, and would never end.
        kind if !kind.is_dir() => return Ok(0),
        _ => fs::create_dir(to)?,
    }
    fs::read_dir(from)?.map(|entry| entry.and_then(|entry| copy_tree(&entry.path(), &to.join(entry.file_name())))).sum()
}
