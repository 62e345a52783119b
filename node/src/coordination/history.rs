//! Writes the ended jobs and attempts of the shards led here to the history, if the configuration file names a folder for it.
//!
//! Jobs come from the shards as they end. Where that may have missed some, as before this node led a shard, the archive
//! is read too. `moso-parquet` drops those that the folder has already.

mod archive;
mod background;
mod merger;
mod writer;

use crate::local_shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::shared_state::request::{ConfirmedState, Request};
use moso_base::supervisor::is_told_to_stop;
use moso_queue::Command;
use moso_queue::records::retention::{HistoryMark, RetentionCommand};
use moso_store::state::StateStore;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use writer::Writer;

/// Maximum pause between rounds. There is none while the history is behind.
const INTERVAL: Duration = Duration::from_secs(5);
/// The pause after this node has begun to lead a shard. Further shards usually follow, and share the round.
const AFTER_ELECTION: Duration = Duration::from_millis(200);
/// Maximum time that a round waits for the shards to record its progress. The next one tries again.
const RECORD_TIME: Duration = Duration::from_millis(500);
/// Maximum time that a stopping node waits for its last file.
const LAST_WRITE: Duration = Duration::from_secs(5);

/// The tasks that write and merge. They end when this is dropped.
pub struct History {
    /// Whether the node is stopping.
    stopping: watch::Sender<bool>,
    writer: JoinHandle<()>,
}

impl History {
    pub fn start(folder: PathBuf, local: Arc<LocalShards>) -> History {
        local.node_state.ends().enable();
        let (stopping, told) = watch::channel(false);
        let (node_state, failing) = (local.node_state.clone(), local.node_state.health.failing_tasks().clone());
        let (merged, merger_told, may_end) = (folder.clone(), told.clone(), is_told_to_stop(&told));
        let merge = move || merger::run(merged.clone(), node_state.clone(), merger_told.clone());
        tokio::spawn(failing.clone().restart_until("history merger", merge, may_end.clone()));
        let write = move || write(folder.clone(), local.clone(), told.clone());
        History { stopping, writer: tokio::spawn(failing.restart_until("history writer", write, may_end)) }
    }

    /// Writes the jobs that wait for the next file: a restore may follow, after which no archive has them.
    pub async fn finish(self) {
        self.stopping.send_replace(true);
        if tokio::time::timeout(LAST_WRITE, self.writer).await.is_err() {
            tracing::warn!(
                "timed out writing the job history during shutdown; the new shard leaders will write the rest"
            );
        }
    }
}

async fn write(folder: PathBuf, local: Arc<LocalShards>, mut stopping: watch::Receiver<bool>) {
    // A writer that has failed took rows with it, which the archives still have.
    local.node_state.led_here().for_each(|slot| local.node_state.ends().begin(slot.shard));
    let mut writer = Writer::new(folder, local.node_state.clone());
    let mut recorded = BTreeMap::new();
    loop {
        let is_last = *stopping.borrow();
        let collect = background::run(stopping.clone(), move |shutdown| writer.collect(shutdown));
        let Some(collected) = collect.await else { return };
        writer = collected;
        let mut stores = BTreeMap::new();
        for shard in writer.unread_shards() {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => break,
                store = store(&local, shard) => stores.extend(store.map(|store| (shard, store))),
            }
        }
        let write = background::run(stopping.clone(), move |shutdown| writer.write(stores, is_last, shutdown));
        let Some(written) = write.await else { return };
        writer = written;
        if is_last || stopping.has_changed().is_err() {
            return;
        }
        record_marks(&local, writer.written_marks(), &mut recorded).await;
        local.node_state.ends().end_round(writer.is_catching_up());
        if !writer.is_catching_up() {
            let is_starting = !writer.has_collected();
            let elected = async {
                if !is_starting {
                    local.node_state.ends().leads_more.notified().await;
                }
                tokio::time::sleep(AFTER_ELECTION).await;
            };
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                () = elected => {}
                () = local.node_state.ends().write_due.notified() => {}
                told = stopping.wait_for(|stopping| *stopping) => if told.is_err() { return },
            }
        }
    }
}

/// Tells all replicas which jobs they need not keep for the history. `recorded` has the jobs of each shard's last mark.
async fn record_marks(local: &LocalShards, mut marks: Vec<(u16, HistoryMark)>, recorded: &mut BTreeMap<u16, u64>) {
    marks.retain(|(shard, mark)| mark.ended_jobs > recorded.get(shard).copied().unwrap_or(0));
    let record = async |(shard, mark): (u16, HistoryMark)| {
        let command = Command::Retention(Box::new(RetentionCommand::HistoryWritten(mark)));
        tokio::time::timeout(RECORD_TIME, local.command(shard, command.to_bytes().into())).await.ok()?.ok()?;
        Some((shard, mark.ended_jobs))
    };
    recorded.extend(futures::future::join_all(marks.into_iter().map(record)).await.into_iter().flatten());
}

/// A shard's store, once it has all jobs that have ended. `None`: the shard is not led here.
async fn store(local: &LocalShards, shard: u16) -> Option<Arc<StateStore>> {
    let (reply, answer) = oneshot::channel();
    let query = move |state: Option<ConfirmedState<'_>>| drop(reply.send(state.map(|state| state.store.clone())));
    local.request(shard, Request::Query(Box::new(query))).ok()?;
    in_time(answer, QUERY_TIMEOUT, shard).await.ok()?
}
