//! Downloads copies of shards' states for a backup.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::retry::Failure;
use crate::net::stubs::backups;
use bytes::Bytes;
use moso_proto::backup::check_files;
use moso_proto::v1::{BackupHead, BackupPart, BackupRequest, UploadRow, UploadRowsRequest, backup_part::Part};
use std::ops::Range;
use std::time::Duration;
use tonic::Streaming;

/// Time limit for the first part, before which the leader flushes the state and loads a second copy of it.
const HEAD_TIME: Duration = Duration::from_secs(900);
/// Time limit for each further part of at most 1 MiB, which the leader sends at a limited rate.
const PART_TIME: Duration = Duration::from_secs(60);

impl Client {
    /// Downloads the state of a shard from its leader; shard 0 is the meta group. It contains everything acknowledged
    /// before this call. The leader first makes a copy, which can take minutes for a large shard.
    ///
    /// # Errors
    /// See [`Error`]. Retries happen only until the copy begins.
    pub async fn backup(&self, shard: u16) -> Result<ShardCopy> {
        let request = BackupRequest { shard: shard.into() };
        let stream = self.call(Some(shard), request, |node, call| async move { backups(&node).backup(call).await });
        let mut stream = stream.await?;
        let part = next(&mut stream, shard, HEAD_TIME).await?;
        let Some(Part::Head(head)) = part.and_then(|part| part.part) else {
            return Err(defect(shard, "it does not begin with a header"));
        };
        let files = head.files.iter().map(|file| (&*file.name, file.bytes));
        check_files(files).map_err(|error| defect(shard, &error))?;
        Ok(ShardCopy { shard, stream, head, file: 0, at: 0 })
    }

    /// Reads the first stored records of a shard's uploads that have these keys. Empty: there are none.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn upload_rows(&self, shard: u16, keys: Range<Vec<u8>>) -> Result<Vec<UploadRow>> {
        let request = UploadRowsRequest { shard: shard.into(), from: keys.start.into(), to: keys.end.into() };
        let read = |node, call| async move { backups(&node).read_uploads(call).await };
        Ok(self.call(Some(shard), request, read).await?.rows)
    }
}

/// A copy of a shard's state as it arrives, one file after the other. Dropping this cancels it, and the leader deletes
/// the copy.
pub struct ShardCopy {
    shard: u16,
    stream: Streaming<BackupPart>,
    head: BackupHead,
    /// Where the next part must begin.
    file: usize,
    at: u64,
}

impl ShardCopy {
    /// Describes the copy. The file names are safe to use in one folder, in ascending order, and at most
    /// [`FILES_MAX`](moso_proto::backup::FILES_MAX).
    pub fn head(&self) -> &BackupHead {
        &self.head
    }

    /// The next bytes, and the position of their file in the head. They continue where the previous ones ended. `None`
    /// once every file is complete.
    ///
    /// # Errors
    /// If the copy breaks off or does not match its head. It is then useless; start a new one.
    pub async fn next(&mut self) -> Result<Option<(usize, Bytes)>> {
        while self.head.files.get(self.file).is_some_and(|file| self.at == file.bytes) {
            (self.file, self.at) = (self.file + 1, 0);
        }
        let part = next(&mut self.stream, self.shard, PART_TIME).await?;
        let Some(file) = self.head.files.get(self.file) else {
            return match part {
                None => Ok(None),
                Some(_) => Err(defect(self.shard, "it is longer than its header specifies")),
            };
        };
        let Some(Part::Chunk(chunk)) = part.and_then(|part| part.part) else {
            return Err(defect(self.shard, &format!("the data ends in the middle of {}", file.name)));
        };
        let bytes = chunk.data.len() as u64;
        if (chunk.file as usize, chunk.at) != (self.file, self.at) || bytes == 0 || bytes > file.bytes - self.at {
            return Err(defect(self.shard, &format!("{} arrived out of order", file.name)));
        }
        if crc32c::crc32c(&chunk.data) != chunk.crc32c {
            return Err(defect(self.shard, &format!("{} has an incorrect checksum at offset {}", file.name, self.at)));
        }
        self.at += bytes;
        Ok(Some((self.file, chunk.data)))
    }
}

async fn next(stream: &mut Streaming<BackupPart>, shard: u16, time: Duration) -> Result<Option<BackupPart>> {
    let (cause, reason) = match tokio::time::timeout(time, stream.message()).await {
        Ok(Ok(part)) => return Ok(part),
        Ok(Err(status)) => match Failure::of(&status, "the leader") {
            Failure::Final(error) | Failure::Later(error) | Failure::Moved { error, .. } => return Err(error),
            Failure::Transport(cause, reason) => (cause, reason),
        },
        Err(_) => (crate::Unreached::Timeout, format!("no data received for {} s", time.as_secs())),
    };
    Err(Error::Unreachable { addresses: format!("the leader of shard {shard}"), cause, reason })
}

fn defect(shard: u16, what: &str) -> Error {
    Error::Defect { node: "the leader".into(), message: format!("the backup of shard {shard} is invalid: {what}") }
}
