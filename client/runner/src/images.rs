//! Pulls an image from its registry once for each task. Given an address, Apptainer would ask the registry at every
//! start, even if it has the image in its cache.

use crate::cache::{Recent, TaskCache};
use crate::process::Ended;
use moso_data::{Error, Result};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use tempfile::TempPath;
use tokio::sync::Mutex;

const REMOTE: [&str; 6] = ["docker://", "oras://", "library://", "shub://", "http://", "https://"];
/// Parts of Apptainer's messages, in lower case, that mean trouble with the network, the registry or this machine.
const TEMPORARY: [&str; 15] = [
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
    "unavailable",
    "no such host",
    "deadline exceeded",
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
    /// Deletes the images that no job is using.
    pub fn free_space(&self) {
        self.by_task.clear();
    }

    /// This machine's copy of a task's image. `pull` writes it to a path. With `None`, the runtime should get the address:
    /// either there is no room for a copy, or the runtime will report a mistake in the address as the job's failure.
    ///
    /// # Errors
    /// If a later try, or another worker, may succeed.
    pub async fn get<F>(
        &self,
        task: u64,
        address: &str,
        cache: &TaskCache,
        pull: impl FnOnce(PathBuf) -> F,
    ) -> Result<Option<Image>>
    where
        F: Future<Output = io::Result<Ended>>,
    {
        if !REMOTE.iter().any(|scheme| address.starts_with(scheme)) {
            return Ok(None);
        }
        let pulled = async {
            let latest = self.latest.get(address, async { Ok(Arc::default()) }).await?;
            let mut latest = latest.lock().await;
            let Some(new) = new_file(cache).await else { return Ok(None) };
            let has_pulled = pull(new.to_path_buf()).await.and_then(has_pulled);
            if !has_pulled.map_err(|error| Error::io(format!("cannot pull the image {address}"), error))? {
                return Ok(None);
            }
            // Many small tasks with one image must not fill the disk with copies.
            let is_same = |old: &Image| identity(old).is_some_and(|old| identity(&new) == Some(old));
            let image = latest.upgrade().filter(is_same).unwrap_or_else(|| Arc::new(new));
            *latest = Arc::downgrade(&image);
            Ok(Some(image))
        };
        self.by_task.get(&format!("{task} {address}"), pulled).await
    }
}

async fn new_file(cache: &TaskCache) -> Option<TempPath> {
    Some(tempfile::Builder::new().prefix("image-").tempfile_in(cache.folder().await.ok()?).ok()?.into_temp_path())
}

/// Whether a pull has succeeded. An error means that it has failed for now.
fn has_pulled(ended: Ended) -> io::Result<bool> {
    let output = String::from_utf8_lossy(&ended.output).split_whitespace().collect::<Vec<_>>().join(" ");
    match ended.exit_code != 0 && (ended.signal.is_some() || is_temporary(&output)) {
        true => Err(io::Error::other(format!("{}: {output}", ended.exit()))),
        false => Ok(ended.exit_code == 0),
    }
}

fn is_temporary(message: &str) -> bool {
    let is_busy = |word: &str| matches!(word.trim_end_matches([':', ',']).parse(), Ok(429 | 500..=599));
    message.split(' ').any(is_busy)
        || crate::shortage::says_disk_is_full(message)
        || TEMPORARY.iter().any(|part| message.to_lowercase().contains(part))
}

fn identity(image: &Path) -> Option<(u64, Vec<u8>)> {
    let (file, mut header) = (File::open(image).ok()?, Vec::new());
    (&file).take(HEADER_BYTES).read_to_end(&mut header).ok()?;
    Some((file.metadata().ok()?.len(), header))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_told_from_a_wrong_address() {
        let outages = [
            "Download did not succeed: 429 slow down",
            "unexpected HTTP status: 522",
            "status code 429, body",
            "connect: connection refused",
        ];
        let mistakes = ["Download did not succeed: 404", "GET http://a:500/v2/b/manifests/503: MANIFEST_UNKNOWN"];
        assert_eq!((outages.map(is_temporary), mistakes.map(is_temporary)), ([true; 4], [false; 2]));
    }
}
