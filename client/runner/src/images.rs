//! Pulls an image from its registry once for each task. Given an address, Apptainer would ask the registry at every
//! start, even if it has the image in its cache.

use crate::cache::{Recent, TaskCache};
use crate::container::Runtime;
use crate::process::Process;
use crate::shortage::is_due_to_shortage;
use moso_data::{Error, Result};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tempfile::TempPath;
use tokio::sync::Mutex;

const REMOTE: [&str; 6] = ["docker://", "oras://", "library://", "shub://", "http://", "https://"];
/// Converting an image of many gigabytes takes a good part of this.
const PULL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Parts of Apptainer's messages, in lower case, that mean trouble with the network, the registry or this machine.
const TEMPORARY: [&str; 18] = [
    "connection refused",
    "connection reset",
    "is unreachable",
    "no route to host",
    "i/o timeout",
    "handshake timeout",
    "timed out",
    " eof",
    "temporary failure",
    "server misbehaving",
    "toomanyrequests",
    "too many ",
    "internal server error",
    "bad gateway",
    "unavailable",
    "gateway timeout",
    "no space left",
    "quota exceeded",
];
/// The header of a SIF file, which has the image's UUID and time of creation, lies within this many bytes.
const HEADER_BYTES: u64 = 4_096;

/// A file that is deleted once it is neither kept nor in use.
pub type Image = Arc<TempPath>;

#[derive(Default)]
pub struct Images {
    by_task: Recent<Option<Image>>,
    /// The last copy from each address. The lock makes pulls take turns, so that all but the first find Apptainer's cache.
    latest: Recent<Arc<Mutex<Weak<TempPath>>>>,
}

impl Images {
    /// This machine's copy of a task's image. With `None`, the runtime should get the address, and will report any
    /// mistake in it as the job's failure.
    ///
    /// # Errors
    /// If a later try, or another worker, may succeed.
    pub async fn get(&self, task: u64, address: &str, runtime: &Runtime, cache: &TaskCache) -> Result<Option<Image>> {
        if !REMOTE.iter().any(|scheme| address.starts_with(scheme)) {
            return Ok(None);
        }
        let pulled = async {
            let latest = self.latest.get(address, async { Ok(Arc::default()) }).await?;
            let mut latest = latest.lock().await;
            let Some(new) = pull(address, runtime, cache).await? else { return Ok(None) };
            // Many small tasks with one image must not fill the disk with copies.
            let is_same = |old: &Image| identity(old).is_some_and(|old| identity(&new) == Some(old));
            let image = latest.upgrade().filter(is_same).unwrap_or_else(|| Arc::new(new));
            *latest = Arc::downgrade(&image);
            Ok(Some(image))
        };
        self.by_task.get(&format!("{task} {address}"), pulled).await
    }
}

async fn pull(address: &str, runtime: &Runtime, cache: &TaskCache) -> Result<Option<TempPath>> {
    let cannot = |error| Error::io(format!("cannot pull the image {address}"), error);
    let directory = match cache.folder().await {
        // Jobs without files do not need a writable working directory.
        Err(error) if !is_due_to_shortage(&error) => return Ok(None),
        directory => directory?,
    };
    let file = tempfile::Builder::new().prefix("image-").tempfile_in(directory).map_err(cannot)?.into_temp_path();
    let command = runtime.pull(address, &file);
    let process = Process::new(&command).guard(&cache.guard).wall_time(PULL_TIMEOUT);
    let ended = Box::pin(process.run(std::future::pending())).await.map_err(cannot)?;
    let output = String::from_utf8_lossy(&ended.output);
    match ended.exit_code {
        0 => Ok(Some(file)),
        _ if ended.signal.is_some() || TEMPORARY.iter().any(|part| output.to_lowercase().contains(part)) => {
            let words: Vec<_> = output.split_whitespace().collect();
            Err(cannot(io::Error::other(format!("{}: {}", ended.exit(), words.join(" ")))))
        }
        _ => Ok(None),
    }
}

fn identity(image: &Path) -> Option<(u64, Vec<u8>)> {
    let (file, mut header) = (File::open(image).ok()?, Vec::new());
    (&file).take(HEADER_BYTES).read_to_end(&mut header).ok()?;
    Some((file.metadata().ok()?.len(), header))
}
