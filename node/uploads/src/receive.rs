//! Writes an upload to this node's disk, within the limits of size, speed and number.

use crate::disk::{Incoming, on_disk};
use crate::limits::{UPLOAD_BYTES_PER_S, UPLOAD_GRACE, WAIT_TIME};
use crate::stored::Uploads;
use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use moso_proto::Code;
use moso_queue::Fault;
use std::fmt::Display;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

/// Why an upload was not taken.
#[derive(Debug)]
pub enum Rejected {
    TooLarge,
    TooSlow,
    /// The sender's connection failed with this error.
    Broken(String),
    /// This node cannot write it.
    Fault(Fault),
}

/// The deadline for the next data of an upload of which this many bytes have arrived.
pub fn deadline(began: Instant, bytes: u64) -> Instant {
    began + UPLOAD_GRACE + Duration::from_secs(bytes / UPLOAD_BYTES_PER_S)
}

impl Uploads {
    /// The right to receive one upload. `None`: too many are under way at this node.
    pub fn admit(&self) -> Option<SemaphorePermit<'_>> {
        self.slots.take()
    }

    /// Like [`admit`](Self::admit), for the result of a running job.
    pub fn admit_job(&self) -> Option<SemaphorePermit<'_>> {
        self.slots.take_for_job()
    }

    /// Like [`admit`](Self::admit), but waits for up to [`WAIT_TIME`]. This is for clients that do not retry.
    pub async fn admit_in_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.slots.wait(WAIT_TIME).await
    }

    /// Receives at most `bytes_max` bytes of a request that began to arrive at `began`.
    pub async fn receive<E: Display>(
        &self,
        mut content: impl Stream<Item = Result<Bytes, E>> + Unpin,
        bytes_max: u64,
        began: Instant,
    ) -> Result<Incoming, Rejected> {
        let not_written =
            |error| Fault::new(Code::Unavailable, format!("this node cannot write the file to its disk: {error}"));
        let mut incoming = self.sandboxes.begin().map_err(Rejected::Fault)?;
        loop {
            let next =
                timeout_at(deadline(began, incoming.bytes), content.next()).await.map_err(|_| Rejected::TooSlow)?;
            let Some(bytes) = next.transpose().map_err(|error| Rejected::Broken(error.to_string()))? else {
                return Ok(incoming);
            };
            if incoming.bytes + bytes.len() as u64 > bytes_max {
                return Err(Rejected::TooLarge);
            }
            let write = move || incoming.write(&bytes).map(|()| incoming).map_err(not_written);
            incoming = on_disk(write).await.map_err(Rejected::Fault)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_may_fall_behind_a_little() {
        let began = Instant::now();
        assert_eq!(deadline(began, UPLOAD_BYTES_PER_S - 1) - began, UPLOAD_GRACE);
        assert_eq!(deadline(began, UPLOAD_BYTES_PER_S * 60) - began, UPLOAD_GRACE + Duration::from_secs(60));
    }
}
