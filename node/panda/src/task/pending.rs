//! Registers the files that no task's registration covers: outputs of jobs without a task, and logs of failed attempts.
//!
//! They are stored in the job's shard before the attempt ends, so neither a restart nor an outage of Rucio loses them.

use super::registration::register;
use crate::http::reply::Refusal;
use crate::rucio::outputs::{BATCH, Catalogue, Written};
use crate::service::PandaService;
use moso_proto::{Code, JobId, JobState, ShardId};
use moso_queue::Fault;
use moso_queue::records::rows::PendingOutputs;
use moso_queue::records::workflow::Registration;
use std::time::Duration;
use tokio::sync::watch;

const EVERY: Duration = Duration::from_secs(1);
/// The pause after a failure.
const PAUSE: Duration = Duration::from_secs(10);

impl PandaService {
    pub(crate) async fn keep_outputs(
        &self,
        shard: u16,
        job: JobId,
        attempt: u32,
        files: &[Written],
    ) -> Result<(), Fault> {
        let files = serde_json::to_string(files).expect("texts and numbers are JSON").into();
        self.node.keep_outputs(shard, PendingOutputs { job: job.seq(), attempt, files }).await
    }

    /// Runs until `stopping`.
    pub(super) async fn register_pending(&self, catalogue: &Catalogue, mut stopping: watch::Receiver<bool>) {
        let rounds = async {
            loop {
                let mut pause = EVERY;
                for (shard, pending) in self.node.pending_outputs().await {
                    if let Err(refusal) = self.settle(catalogue, shard, pending).await {
                        tracing::warn!(shard, error = refusal.message, "cannot register outputs in Rucio; will retry");
                        pause = PAUSE;
                    }
                }
                tokio::time::sleep(pause).await;
            }
        };
        tokio::select! {
            () = rounds => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    }

    async fn settle(&self, catalogue: &Catalogue, shard: u16, pending: Vec<PendingOutputs>) -> Result<(), Refusal> {
        let (mut settled, mut written, mut done) = (Vec::new(), Vec::new(), Registration::default());
        for PendingOutputs { job, attempt, files } in pending {
            let state = match self.node.job(JobId(ShardId(shard).id(job)), false).await {
                // Successful jobs may expire at once.
                Err(fault) if fault.code == Code::NotFound => Some(JobState::Finished),
                view => Some(view?).filter(|view| view.attempt == attempt).and_then(|view| view.state.parse().ok()),
            };
            if !state.is_some_and(JobState::is_leased) {
                // If the result was not accepted, another attempt writes the same events.
                let files: Vec<Written> = serde_json::from_str(&files).unwrap_or_default();
                written.extend(files.into_iter().filter(|file| file.is_log || state == Some(JobState::Finished)));
                settled.push((job, attempt));
            }
        }
        for files in written.chunks(BATCH) {
            register(catalogue, files, &mut done).await?;
        }
        if !done.refused.is_empty() {
            tracing::warn!(error = &*done.refused, "Rucio refused to register an output");
        }
        if !settled.is_empty() {
            self.node.settle_outputs(shard, settled).await?;
        }
        Ok(())
    }
}
