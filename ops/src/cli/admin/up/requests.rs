//! How a second `moso up` asks the one that runs in its folder for more nodes: one line of JSON each way, over a socket there.

use anyhow::{Context, Result, anyhow};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

const SOCKET: &str = "cluster.socket";
const LINE_BYTES_MAX: u64 = 64 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of the second `moso up`.
#[derive(Debug, Deserialize, Serialize)]
pub struct Request {
    pub nodes: u32,
    pub shards: Option<u16>,
    pub port: Option<u16>,
    pub insecure: bool,
}

/// The number of nodes that were added, or the reason for a refusal.
type Answer = Result<u32, String>;

/// The socket of a folder. Its path leads through the open folder, because that of a socket has at most 107 bytes.
struct Place {
    _folder: File,
    path: PathBuf,
}

impl Place {
    fn of(folder: &Path) -> Option<Place> {
        let folder = File::open(folder).ok()?;
        Some(Place { path: format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()).into(), _folder: folder })
    }
}

/// Returns the number of nodes that were added. `None`: nobody listens in the folder.
pub async fn ask(folder: &Path, request: &Request) -> Result<Option<u32>> {
    let Some(place) = Place::of(folder) else { return Ok(None) };
    let Ok(mut stream) = UnixStream::connect(&place.path).await else { return Ok(None) };
    let asked = async {
        write(&mut stream, request).await?;
        read::<Answer>(&mut stream).await
    };
    let answer = asked.await.with_context(|| {
        format!(
            "the `moso up` process running in {} did not \
     answer",
            folder.display()
        )
    })?;
    answer.map(Some).map_err(|refusal| anyhow!(refusal))
}

pub struct Requests(Option<(UnixListener, Place)>);

/// Waits for the answer to its request.
pub struct Caller(UnixStream);

impl Requests {
    /// Only for the holder of the folder's lock. On a file system without sockets, no request ever comes.
    pub fn listen(folder: &Path) -> Requests {
        Requests(Place::of(folder).and_then(|place| {
            let _ = std::fs::remove_file(&place.path);
            Some((UnixListener::bind(&place.path).ok()?, place))
        }))
    }

    /// The next request of this user, or of root.
    pub async fn next(&self) -> Result<(Request, Caller)> {
        let Some((listener, _)) = &self.0 else { return std::future::pending().await };
        loop {
            let (mut stream, _) = listener.accept().await.context(SOCKET)?;
            let is_own =
                stream.peer_cred().is_ok_and(|peer| [0, nix::unistd::geteuid().as_raw()].contains(&peer.uid()));
            if is_own && let Ok(Ok(request)) = tokio::time::timeout(REQUEST_TIMEOUT, read(&mut stream)).await {
                return Ok((request, Caller(stream)));
            }
        }
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        if let Some((_, place)) = &self.0 {
            let _ = std::fs::remove_file(&place.path);
        }
    }
}

impl Caller {
    /// A caller that has gone meanwhile changes nothing.
    pub async fn answer(mut self, added: Result<u32>) {
        let answer: Answer = added.map_err(|error| format!("{error:#}"));
        let _ = write(&mut self.0, &answer).await;
    }
}

async fn write(stream: &mut UnixStream, value: &impl Serialize) -> Result<()> {
    Ok(stream.write_all((serde_json::to_string(value)? + "\n").as_bytes()).await?)
}

async fn read<T: serde::de::DeserializeOwned>(stream: &mut UnixStream) -> Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line).await?;
    Ok(serde_json::from_str(&line)?)
}
