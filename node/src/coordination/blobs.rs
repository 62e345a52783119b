//! Stores and reads blobs, each in the shard that its name chooses, and deletes those that nobody needs.

use super::router::Router;
use super::successors::{locate, read};
use crate::local_shards::calls::{AdoptBlob, BlobsOfTask, ChangeBlob, GetBlob, IsBlobKept, Keep, ReadChunk};
use crate::local_shards::calls::{DeleteValues, HasEarlierTask, StoredValue};
use crate::local_shards::query::{expired_blobs, kept_since_ms};
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use moso_proto::id::shard_of_name;
use moso_proto::v1::StateCount;
use moso_proto::{Code, JobState};
use moso_queue::Fault;
use moso_queue::base::limits::DAY_MS;
use moso_queue::base::limits::{CLOCK_AHEAD_MAX_MS, DEDUP_WINDOW_MS};
use moso_queue::records::blob::Blob;
use moso_queue::records::rows;
use moso_uploads::names::is_value;
use std::time::Duration;

/// An unfinished upload is deleted after this long, ms. The shard has refused its chunks for an hour by then.
const UPLOAD_LIFE_MS: u64 = 2 * DEDUP_WINDOW_MS + CLOCK_AHEAD_MAX_MS;
/// How far the clock that has dated a blob may be ahead of the time of a task's shard, ms.
const SKEW_MS: u64 = 10_000;
/// Replicas drop a day of the archive within this time, ms.
const DROP_DELAY_MS: u64 = 600_000;
/// Maximum number of values that one command deletes. More would keep conflicting with uploads.
const VALUES_AT_ONCE: usize = 16;
/// Chunks of one upload that are on their way at a time.
const CHUNKS_AT_ONCE: usize = 4;
/// How often a chunk is offered to a shard that is busy, and the pause in between.
const BUSY_TRIES: u32 = 100;
const BUSY_PAUSE: Duration = Duration::from_millis(50);

/// How a new blob treats one that has its name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storing {
    Replace {
        replaces_foreign: bool,
    },
    /// See [`AdoptBlob`].
    Adopt,
}

impl Router {
    fn blob_shard(&self, name: &str) -> u16 {
        shard_of_name("", name, self.node_state.shards.founding()).0
    }

    async fn blob_call(&self, shard: u16, call: ChangeBlob) -> Result<Option<Blob>, Fault> {
        self.write(shard, &call).await
    }

    pub async fn blob(&self, name: &str) -> Result<Option<Blob>, Fault> {
        self.once_moved(name, || self.blob_in_shard(name)).await
    }

    pub(super) async fn blob_in_shard(&self, name: &str) -> Result<Option<Blob>, Fault> {
        self.query(self.blob_shard(name), &GetBlob { name: name.to_owned() }).await
    }

    /// Repeats a call that finds no blob, after moving the upload that an earlier version has stored under this name.
    async fn once_moved<F>(&self, name: &str, call: impl Fn() -> F) -> Result<Option<Blob>, Fault>
    where
        F: Future<Output = Result<Option<Blob>, Fault>>,
    {
        let may_be_old = moso_migrate::may_have_upload(&self.node_state.meta.load(), name);
        match call().await? {
            None if may_be_old => Box::pin(self.migration.upload(self, name)).await?,
            found => return Ok(found),
        }
        call().await
    }

    /// Adds or replaces a blob, whole or not at all. `chunks` must have the sizes that the blob's size implies. Another
    /// owner's blob with another note is refused, unless `replaces_foreign`.
    pub async fn put_blob(
        &self,
        blob: Blob,
        chunks: impl Stream<Item = Result<Bytes, Fault>> + Unpin,
        replaces_foreign: bool,
    ) -> Result<(), Fault> {
        self.store_blob(blob, chunks, Storing::Replace { replaces_foreign }).await
    }

    pub(super) async fn store_blob(
        &self,
        mut blob: Blob,
        mut chunks: impl Stream<Item = Result<Bytes, Fault>> + Unpin,
        storing: Storing,
    ) -> Result<(), Fault> {
        if is_value(&blob.name) {
            blob.expires_ms = blob.expires_ms.min(self.archive_end_ms(self.node_state.clock.wall_ms()));
        }
        let shard = self.blob_shard(&blob.name);
        let call = |change| async move {
            match storing {
                Storing::Replace { .. } => self.blob_call(shard, change).await.map(drop),
                Storing::Adopt => self.write(shard, &AdoptBlob { change }).await,
            }
        };
        let replaces_foreign = storing == Storing::Replace { replaces_foreign: true };
        let put = |blob, chunk, upload| call(ChangeBlob::Put { blob, chunk, upload, replaces_foreign });
        if blob.chunks() <= 1 {
            return put(blob, chunks.try_next().await?, None).await;
        }
        // The content counts towards the quota from now on, under a name that no file can have.
        let name: String = blob.content.iter().fold("/".to_owned(), |name, byte| format!("{name}{byte:02x}"));
        let expires_ms = self.node_state.clock.wall_ms() + UPLOAD_LIFE_MS;
        let upload = Blob { name: name.as_str().into(), expires_ms, task: 0, ..blob.clone() };
        call(ChangeBlob::Begin { upload: upload.clone(), name: blob.name.to_string() }).await?;
        let sends = chunks.enumerate().map(|(n, bytes)| {
            let name = name.clone();
            async move { self.put_chunk(shard, ChangeBlob::Chunk { name, number: n as u32, bytes: bytes? }).await }
        });
        let stored = match sends.buffer_unordered(CHUNKS_AT_ONCE).try_collect().await {
            Ok(()) => put(blob, None, Some(name.clone())).await,
            failed => failed,
        };
        if stored.is_err() {
            let _ = self.blob_call(shard, ChangeBlob::Swap { old: upload, new: None }).await;
        }
        stored
    }

    async fn put_chunk(&self, shard: u16, call: ChangeBlob) -> Result<(), Fault> {
        for _ in 0..BUSY_TRIES {
            match self.blob_call(shard, call.clone()).await {
                Err(fault) if fault.code == Code::Busy => tokio::time::sleep(BUSY_PAUSE).await,
                reply => return reply.map(drop),
            }
        }
        self.blob_call(shard, call).await.map(drop)
    }

    /// A chunk never changes, so any replica that has it will do.
    pub async fn read_blob(&self, blob: &Blob, n: u32) -> Result<Bytes, Fault> {
        let (shard, key) = (self.blob_shard(&blob.name), rows::chunk(&blob.content, n));
        if let Some(store) = self.node_state.shard(shard).and_then(|slot| slot.store.load_full())
            && let Ok(Ok(Some(chunk))) = tokio::task::spawn_blocking(move || store.keyed(&key)).await
        {
            return Ok(chunk);
        }
        self.query(shard, &ReadChunk { content: blob.content, number: n }).await
    }

    /// `None`: there is no such blob.
    pub async fn keep_blob(&self, name: &str, keep: Keep) -> Result<Option<Blob>, Fault> {
        let change = || ChangeBlob::Keep { name: name.to_owned(), keep: keep.clone() };
        self.once_moved(name, || self.blob_call(self.blob_shard(name), change())).await
    }

    /// Deletes a blob, unless it has changed since it was read.
    pub async fn delete_blob(&self, old: Blob) -> Result<(), Fault> {
        // An old upload that the blob hides would take its place.
        Box::pin(self.migration.upload(self, &old.name)).await?;
        self.blob_call(self.blob_shard(&old.name), ChangeBlob::Swap { old, new: None }).await.map(drop)
    }

    /// The blobs that were kept for a task after its submission.
    pub async fn blobs_of(&self, task: u64) -> Result<Vec<Blob>, Fault> {
        Box::pin(self.migration.uploads_of(self, task)).await?;
        let call = BlobsOfTask { task };
        let replies = self.node_state.shards.iter().map(|slot| self.query(slot.shard, &call));
        let mut all = Vec::new();
        for reply in futures::future::try_join_all(replies).await? {
            all.extend(reply);
        }
        Ok(all)
    }

    /// Deletes expired blobs of a shard led here, and gives those that tasks need another `life_ms`. Returns whether there
    /// were any.
    pub async fn sweep_blobs(&self, shard: u16, life_ms: u64) -> Result<bool, Fault> {
        let now_ms = self.node_state.clock.wall_ms();
        // A blob may have got its date that long before it.
        let span_ms = life_ms.saturating_mul(2).max(UPLOAD_LIFE_MS);
        let sure_ms = kept_since_ms(&self.local, shard, span_ms).await?.saturating_add(span_ms);
        let expired = expired_blobs(&self.local, shard, now_ms.min(sure_ms)).await?;
        for old in &expired {
            let mut shards = Vec::new();
            for &other in &old.shards {
                let keeps = self.query(other, &IsBlobKept { name: old.name.to_string() }).await?;
                shards.extend(keeps.then_some(other));
            }
            // It gets one more life after its last workflow, whose running jobs may still name it.
            let needed_ms =
                if old.shards.is_empty() { self.needed_until_ms(old, now_ms).await? } else { Some(u64::MAX) };
            let new =
                needed_ms.map(|until_ms| Blob { expires_ms: until_ms.min(now_ms + life_ms), shards, ..old.clone() });
            self.blob_call(shard, ChangeBlob::Swap { old: old.clone(), new }).await?;
        }
        Ok(!expired.is_empty())
    }

    /// Deletes what deleted jobs have returned. After a failure, the values go when they expire.
    pub async fn delete_values(&self, mut values: Vec<StoredValue>) {
        values.sort_by_cached_key(|(_, name)| self.blob_shard(name));
        let of_shards = values
            .chunk_by(|a, b| self.blob_shard(&a.1) == self.blob_shard(&b.1))
            .map(|all| self.delete_values_of_shard(all));
        for result in futures::future::join_all(of_shards.collect::<Vec<_>>()).await {
            if let Err(fault) = result {
                tracing::warn!(
                    reason = fault.message,
                    "cannot delete the outputs of deleted jobs; they will expire later"
                );
            }
        }
    }

    async fn delete_values_of_shard(&self, values: &[StoredValue]) -> Result<(), Fault> {
        for values in values.chunks(VALUES_AT_ONCE) {
            self.write(self.blob_shard(&values[0].1), &DeleteValues { values: values.to_vec() }).await?;
        }
        Ok(())
    }

    /// When a successful task that ended at this time leaves the archive.
    fn archive_end_ms(&self, ended_ms: u64) -> u64 {
        (ended_ms / DAY_MS + self.node_state.meta.load().kept_days().any + 1) * DAY_MS + DROP_DELAY_MS
    }

    /// A task needs its blobs while it is live, is a workflow or can be retried, and its jobs' values for as long as it is kept.
    async fn needed_until_ms(&self, blob: &Blob, now_ms: u64) -> Result<Option<u64>, Fault> {
        if blob.task == 0 {
            return Ok(None);
        }
        let is_unsuccessful = |count: &StateCount| count.jobs > 0 && count.state != JobState::Finished.name();
        match read(self, locate(blob.task)).await {
            Ok(task) if task.ended_ms == 0 || !task.steps.is_empty() => Ok(Some(u64::MAX)),
            Ok(task) if task.counts.iter().any(is_unsuccessful) => Ok(Some(u64::MAX)),
            Ok(task) if is_value(&blob.name) => Ok(Some(self.archive_end_ms(task.ended_ms).max(now_ms + DAY_MS))),
            Err(fault) if fault.code != Code::NotFound => Err(fault),
            task => Ok(self.may_be_shared(blob, task.ok().map(|task| task.owner)).await?.then_some(u64::MAX)),
        }
    }

    /// A blob names only the last task that it was kept for. Any task of the same `owner` that came to that shard between the
    /// upload and that task may need it too. An operator's file belongs to the tasks of others, so its own owner says nothing.
    async fn may_be_shared(&self, blob: &Blob, owner: Option<String>) -> Result<bool, Fault> {
        let (shard, before) = locate(blob.task);
        if is_value(&blob.name) || !(1..=self.node_state.shards.known()).contains(&shard) {
            return Ok(false);
        }
        let from_ms = blob.stored_ms().saturating_sub(SKEW_MS);
        self.query(shard, &HasEarlierTask { owner, from_ms, before }).await
    }
}
