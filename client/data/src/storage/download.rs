//! Writes a download to a file, sums it on the way, and goes on where a connection has ended.

use super::patience::{Motion, Patience};
use super::sums::{Summer, Sums};
use crate::error::{Error, IoContext as _, Result, blocking};
use bytes::Bytes;
use reqwest::header::{CONTENT_RANGE, HeaderMap, HeaderValue, RANGE};
use reqwest::{Response, StatusCode};
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::mpsc;

/// Maximum number of parts between the network and the disk. A part has up to 400 KiB.
const PARTS_MAX: usize = 8;

/// A copy that is being written.
pub struct Download {
    /// `None`: the bytes are only summed.
    path: Option<PathBuf>,
    /// `None`: nothing has come yet.
    written: Option<(Option<File>, Summer)>,
    /// What has come stems from more than one reply.
    pub is_resumed: bool,
}

impl Download {
    pub fn new(path: Option<&Path>) -> Download {
        Download { path: path.map(Path::to_owned), written: None, is_resumed: false }
    }

    /// The number of bytes that have come.
    pub fn bytes(&self) -> u64 {
        self.written.as_ref().map_or(0, |(_, summer)| summer.bytes)
    }

    pub fn sums(&self) -> Sums {
        self.written.as_ref().map_or_else(|| Summer::new(true).sums(), |(_, summer)| summer.sums())
    }

    pub fn restart(&mut self) {
        (self.written, self.is_resumed) = (None, false);
    }

    /// The headers that ask for the rest of a file of this size.
    pub fn range(&mut self, size: Option<u64>) -> HeaderMap {
        // Servers refuse a range without bytes.
        if size.is_none_or(|size| self.bytes() >= size) {
            self.restart();
        }
        let rest = HeaderValue::from_str(&format!("bytes={}-", self.bytes())).ok().filter(|_| self.bytes() > 0);
        rest.map(|rest| (RANGE, rest)).into_iter().collect()
    }

    /// Takes a reply that has all of the file, or its rest. After an error, what has come stays.
    pub async fn take(&mut self, mut reply: Response, file: &Sums, server: &str, patience: &Patience) -> Result<()> {
        let range = reply.headers().get(CONTENT_RANGE).and_then(|range| range.to_str().ok()).unwrap_or_default();
        match reply.status() == StatusCode::PARTIAL_CONTENT {
            true if range.starts_with(&format!("bytes {}-", self.bytes())) => self.is_resumed = self.bytes() > 0,
            true => {
                let text = format!("{server} returned the range {range:?}, which was not requested");
                self.restart();
                return Err(Error::Storage { text, is_temporary: true });
            }
            false => self.restart(),
        }
        let (before, motion, (send, parts)) = (self.bytes(), Motion::default(), mpsc::channel(PARTS_MAX));
        let (path, written, with_md5) = (self.path.clone(), self.written.take(), file.needs_md5());
        let receive = async {
            let send = send;
            while let Some(part) = reply.chunk().await.map_err(|error| Error::http(server, error))? {
                let bytes = before + part.len() as u64 + motion.bytes.fetch_add(part.len() as u64, Relaxed);
                // A server that sends more than the file has must not fill the disk.
                if send.send(part).await.is_err() || file.bytes.is_some_and(|size| bytes > size) {
                    break;
                }
            }
            Ok(())
        };
        let (received, written) = tokio::join!(
            patience.watch(server, &motion, receive),
            blocking(move || write(path, written, with_md5, parts))
        );
        self.written = Some(written?);
        received
    }
}

fn write(
    path: Option<PathBuf>,
    written: Option<(Option<File>, Summer)>,
    with_md5: bool,
    mut parts: mpsc::Receiver<Bytes>,
) -> Result<(Option<File>, Summer)> {
    let failed = || format!("cannot write the copy {}", path.as_deref().unwrap_or("".as_ref()).display());
    let (mut file, mut summer) = match written {
        Some(written) => written,
        None => (path.as_ref().map(File::create).transpose().context(failed)?, Summer::new(with_md5)),
    };
    while let Some(part) = parts.blocking_recv() {
        summer.add(&part);
        file.iter_mut().try_for_each(|file| file.write_all(&part)).context(failed)?;
    }
    Ok((file, summer))
}
