//! Stores the output of attempts that ended without a result. A forced kill ends a job before its worker hears of it.

use super::Session;
use crate::local_shards::calls::{GetJob, PutBatchRows};
use crate::serve::gate::share;
use bytes::Bytes;
use moso_base::limits::QUESTION_BYTES;
use moso_proto::result::OUTPUT_BYTES_MAX;
use moso_proto::v1::{JobView, LostOutput};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use moso_queue::records::rows::batch::Key;
use std::sync::Arc;

/// Maximum number of outputs that a node stores at once, so that killing a large task does not crowd out results.
pub const STORING_MAX: usize = 64;

impl Session {
    /// Stores the output in the background, where it cannot delay heartbeats. An overloaded node drops it.
    pub(super) fn keep_lost_output(self: &Arc<Self>, lost: LostOutput) -> Result<(), Fault> {
        let LostOutput { job_id, attempt, output } = lost;
        if output.len() > OUTPUT_BYTES_MAX {
            let text = format!("the output has {} bytes, but at most {OUTPUT_BYTES_MAX} are allowed", output.len());
            return Err(Fault::new(Code::TooLarge, text));
        }
        let Ok(memory) = self.api.gate.hold(QUESTION_BYTES, share::LISTS) else { return Ok(()) };
        // A slice would keep the whole frame in memory.
        let (session, output) = (self.clone(), Bytes::copy_from_slice(&output));
        tokio::spawn(async move {
            let _held = (memory, session.api.storing_output.acquire().await);
            if let Err(fault) = Box::pin(session.store_output(JobId(job_id), attempt, output)).await {
                tracing::debug!(job_id, attempt, "cannot store the output of a lost attempt: {}", fault.message);
            }
        });
        Ok(())
    }

    async fn store_output(&self, id: JobId, attempt: u32, output: Bytes) -> Result<(), Fault> {
        let router = &self.api.router;
        let Some(shard) = id.shard().filter(|shard| shard.0 <= router.node_state.shards.known()) else { return Ok(()) };
        let job = router.query(shard.0, &GetJob { seq: id.seq(), body: false }).await?;
        if lacks_output_from(&job, attempt, &self.worker)
            .is_some_and(|queue| self.who.may_store_for(queue, &job.owner, &self.worker))
        {
            let rows = vec![(Key::LostOutput { job: id.0, attempt }, output)];
            router.write(shard.0, &PutBatchRows { rows }).await?;
        }
        Ok(())
    }
}

/// The attempt's queue, if it ran on this worker and has ended without output. Attempts do not record their session,
/// but a worker's name begins with its authenticated user.
fn lacks_output_from<'a>(job: &'a JobView, number: u32, worker: &str) -> Option<&'a str> {
    let attempt = job.attempts.iter().find(|attempt| attempt.number == number)?;
    let has_output = !attempt.output.is_empty() || number == job.attempt && !job.output.is_empty();
    (attempt.worker == worker && attempt.ended_ms > 0 && !has_output).then_some(&attempt.queue)
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::Attempt;

    #[test]
    fn only_the_worker_of_an_ended_attempt_adds_output_and_only_once() {
        let ended =
            |number| Attempt { number, worker: "ann:wn".into(), queue: "Q".into(), ended_ms: 9, ..Attempt::default() };
        let attempts =
            vec![ended(1), Attempt { output: "kept".into(), ..ended(2) }, Attempt { ended_ms: 0, ..ended(3) }];
        let job = JobView { attempt: 3, attempts, ..JobView::default() };
        assert_eq!([1, 2, 3, 4].map(|number| lacks_output_from(&job, number, "ann:wn")), [Some("Q"), None, None, None]);
        assert_eq!(lacks_output_from(&job, 1, "bob:wn"), None);
    }
}
