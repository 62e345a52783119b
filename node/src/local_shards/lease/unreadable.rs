//! Takes jobs whose bodies cannot be read out of a lease, so that they do not hold up the others.

use crate::local_shards::local::LocalShards;
use crate::shared_state::request::{Body, LeasedJob};
use bytes::Bytes;
use moso_base::error::Error;
use moso_queue::records::command::{JobResult, Outcome};
use moso_queue::records::job::Report;
use moso_store::state::{Defect, StateStore};

/// How long such a job waits while the node looks for a sound copy, ms.
const DELAY_MS: u32 = 3_000;
const LOST: &str = "the job's body is damaged, and no replica has a sound copy: submit the job again";

impl LocalShards {
    /// Reads bodies one by one, after reading them together has failed with `error`.
    pub(super) fn readable_bodies(
        &self,
        shard: u16,
        store: &StateStore,
        jobs: &[LeasedJob],
        error: Error,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        if store.is_damaged() && self.node_state.has_heir(shard) {
            return Err(error);
        }
        let read = |job: &LeasedJob| match &job.body {
            Body::Here(body) => Ok(Some(body.clone())),
            Body::Stored(at) => store.body(*at).or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) }),
        };
        jobs.iter().map(read).collect()
    }
}

/// How the attempt of a job without a body ends.
pub(super) fn result(store: &StateStore, job: &LeasedJob) -> JobResult {
    let at = if let Body::Stored(at) = job.body { at } else { job.seq };
    let (outcome, report) = if store.is_body_lost(at) {
        (
            Outcome::FailedForGood,
            Some(Box::new(Report { errors: vec![("storage".into(), 1, LOST.into())], ..Report::default() })),
        )
    } else {
        store.note_defect(at, Defect::Suspected);
        (Outcome::Postponed { delay_ms: DELAY_MS }, None)
    };
    JobResult { seq: job.seq, attempt: job.attempt, outcome, report, then: None }
}
