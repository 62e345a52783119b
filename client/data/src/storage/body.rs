//! Sends a part of a file as the body of a request, without holding it in memory.

use super::patience::Motion;
use crate::error::{IoContext as _, Result};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::mpsc;

/// Bytes that are read at a time. A line that carries less in a minute counts as stalled.
const PART_BYTES: u64 = 256 << 10;
/// Maximum number of parts that are read ahead.
const AHEAD_MAX: usize = 8;

/// The body, which is held back for the time `hold`. It ends once the caller has dropped `motion`: a server that has
/// answered early must not get the rest.
pub fn of(path: &Path, part: Range<u64>, hold: Duration, motion: &Arc<Motion>) -> Result<reqwest::Body> {
    let failed = || format!("cannot read {}", path.display());
    let mut file = File::open(path).context(failed)?;
    file.seek(SeekFrom::Start(part.start)).context(failed)?;
    let (size, (send, mut parts)) = (part.end - part.start, mpsc::channel(AHEAD_MAX));
    motion.is_sent.store(size == 0, Relaxed);
    tokio::task::spawn_blocking(move || {
        for at in part.clone().step_by(PART_BYTES as usize) {
            if send.blocking_send(read(&mut file, PART_BYTES.min(part.end - at))).is_err() {
                break;
            }
        }
    });
    let motion = Arc::downgrade(motion);
    let counted = move |part: io::Result<Bytes>| {
        let (part, motion) = (part?, motion.upgrade().ok_or(io::ErrorKind::Interrupted)?);
        let sent = part.len() as u64 + motion.bytes.fetch_add(part.len() as u64, Relaxed);
        motion.is_sent.store(sent >= size, Relaxed);
        Ok::<_, io::Error>(part)
    };
    let held = stream::iter((!hold.is_zero()).then_some(hold)).then(tokio::time::sleep).filter_map(async |()| None);
    Ok(reqwest::Body::wrap_stream(held.chain(stream::poll_fn(move |cx| parts.poll_recv(cx)).map(counted))))
}

fn read(file: &mut File, bytes: u64) -> io::Result<Bytes> {
    let mut part = vec![0; bytes as usize];
    file.read_exact(&mut part).map(|()| part.into())
}
