//! Fetches the inputs of a job, and checks that they are the files that were listed, before and after it runs.

use super::{blocking, cannot, create, text};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_data::outputs::{Outputs, Source};
use moso_data::storage::{self, Patience};
use moso_data::{Error, Input, Result};
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Maximum time for which a job waits for its inputs. Another attempt may find them at another site.
pub const OUTAGE_MAX: Duration = Duration::from_secs(6 * 3_600);
/// Maximum time between two checks of an input that is being remade. Each check costs a lease.
pub const REMADE_WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum number of inputs of a job that are copied at a time.
const COPIES_MAX: usize = 4;
/// Where the copies are, in the job's own folder.
pub const COPIES: &str = "in";

#[derive(Default)]
pub struct Inputs {
    /// Once they are fetched, with the paths at which the job reads them.
    pub files: Vec<Input>,
    /// The sizes that they must have.
    sizes: Vec<Option<u64>>,
    /// When they had these.
    since: &'static str,
    pub source: Source,
    /// They must not change while the job runs. Tasks of version 0.2 were never told so.
    must_stay: bool,
    /// Those that others can change, with their sizes and times when the job started.
    shared: Vec<(String, Version)>,
}

/// Size, time and inode. The time of the last change of status is left out: a job that makes a hard link changes it.
type Version = (u64, Option<SystemTime>, u64);

fn version(file: &Metadata) -> Version {
    (file.len(), file.modified().ok(), file.ino())
}

impl Inputs {
    /// Files of the task's manifest.
    pub fn listed(files: Vec<Input>, must_stay: bool) -> Inputs {
        let sizes = files.iter().map(|input| Some(input.bytes)).collect();
        Inputs { files, sizes, since: "when the task was submitted", must_stay, ..Inputs::default() }
    }

    /// Lets the job read its listed files in shared directories as they are now.
    pub fn accept_changes(&mut self) {
        for (file, size) in self.files.iter_mut().zip(&mut self.sizes).filter(|(file, _)| file.is_path()) {
            (*file, *size) = (Input::new(std::mem::take(&mut file.path), file.bytes), None);
        }
    }

    /// Outputs of other jobs.
    pub fn written(outputs: Outputs) -> Inputs {
        let (files, sizes) = outputs.files.iter().map(|file| (file.to_input(), file.bytes)).unzip();
        Inputs {
            files,
            sizes,
            since: "when it was written",
            source: outputs.source,
            must_stay: true,
            shared: Vec::new(),
        }
    }

    /// Copies the inputs that this machine does not see to the job's own folder, and checks that all are there with the
    /// sizes and times that they had. Returns a file that lists them.
    pub async fn fetch(&mut self, own: &Path, site: Option<&str>, patience: &Patience) -> Result<PathBuf> {
        let mut copies = Vec::new();
        for (number, input) in self.files.iter().enumerate().filter(|(_, input)| !input.is_path()) {
            copies.push((number, input.clone(), create(own.join(format!("{COPIES}/{number}")))?.join(input.name())));
        }
        let copy = |(number, input, to): (usize, Input, PathBuf)| async move {
            let found = storage::fetch(&input, &to, site, patience).await?;
            // A job that moves or deletes its input must not reach the storage's own copy.
            if found != to {
                let _ = fs::remove_file(&to);
                std::os::unix::fs::symlink(found, &to).map_err(|error| cannot("create", &to, error))?;
            }
            Ok::<_, Error>((number, text(&to)?))
        };
        let copied: Vec<_> = stream::iter(copies).map(copy).buffer_unordered(COPIES_MAX).try_collect().await?;
        let listed = self.files.clone();
        copied.into_iter().for_each(|(number, path)| self.files[number].path = path);
        let (files, sizes, since) = (self.files.clone(), self.sizes.clone(), self.since);
        self.shared = blocking(move || {
            let mut shared = Vec::new();
            for ((file, listed), bytes) in files.into_iter().zip(listed).zip(sizes) {
                let now = check(&file, &listed.path, bytes, since)?;
                // What is in a folder may change while the folder's own time does not.
                shared.extend((listed.is_path() && now.is_file()).then(|| (file.path, version(&now))));
            }
            Ok(shared)
        })
        .await?;
        let (list, lines) = (own.join(crate::rescue::LIST), self.files.iter().map(|input| format!("{}\n", input.path)));
        fs::write(&list, lines.collect::<String>()).map_err(|error| cannot("write", &list, error)).map(|()| list)
    }

    /// Fails if the job may have read a mixture of two versions of a file. One that it has moved away is fine.
    pub async fn check_unchanged(&self) -> Result<()> {
        let shared = if self.must_stay && !self.shared.is_empty() { self.shared.clone() } else { return Ok(()) };
        blocking(move || {
            match shared.iter().find(|(path, then)| fs::metadata(path).is_ok_and(|now| version(&now) != *then)) {
                Some((path, _)) => Err(Error::Refused(format!(
                    "the input {path} was changed while the job ran: retry once the file is fully written, or have \
                 the job modify a copy"
                ))),
                None => Ok(()),
            }
        })
        .await
    }
}

/// `name`: that by which its owner knows the file.
fn check(file: &Input, name: &str, bytes: Option<u64>, since: &str) -> Result<Metadata> {
    let now = fs::metadata(&file.path).map_err(|error| Error::io(format!("cannot read the input {name}"), error))?;
    match bytes.filter(|bytes| *bytes != now.len()) {
        Some(bytes) => {
            Err(Error::Refused(format!("the input {name} had {bytes} bytes {since}, but now has {}", now.len())))
        }
        None if file.was_written(&now) => {
            Err(Error::Refused(format!("the input {name} has a different modification time than it had {since}")))
        }
        // A command such as `cat a b | sort` would succeed without it.
        None => fs::File::open(&file.path)
            .map(|_| now)
            .map_err(|error| Error::io(format!("cannot read the input {name}"), error)),
    }
}
