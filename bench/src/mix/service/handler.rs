//! Runs the jobs of the `service` workload, and checks their payloads and outputs.

use super::jobs::JobPlan;
use crate::mix::checks::Check;
use crate::mix::record::End;
use crate::mix::shared::{Shared, unix_ms};
use anyhow::{Result, anyhow, bail};
use moso_client::{Context, JobError, JobKind, OutputError};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The most frequent kind.
pub const BROKEN_KIND: u32 = 0;
/// The error code of a job whose output cannot be encoded.
pub const BROKEN_CODE: &str = "3";

#[derive(Serialize, Deserialize)]
pub struct Payload {
    pub number: u64,
    /// When the submission was due.
    pub due_us: u64,
    pub text: String,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Output {
    Done(u64, String),
    /// Cannot be encoded, as after a faulty deployment. The job fails with a code by which a retry can select it.
    #[serde(skip)]
    Broken,
}

impl JobKind for Payload {
    const NAME: &str = "bench";
    type Output = Output;
}

pub struct Handler {
    pub shared: Arc<Shared>,
    /// While a kind is broken: the numbers and IDs of the jobs that have failed because of that.
    pub broken: Mutex<Option<Vec<(u64, u64)>>>,
}

impl Handler {
    pub fn run<S>(&self, payload: &Payload, ctx: &Context<S>) -> Result<Output, JobError> {
        let (shared, number, id) = (&self.shared, payload.number, ctx.job_id());
        let job = JobPlan::new(&shared.plan, number);
        let Some(attempt) = shared.record.lock().start((number, 0), id, false) else { return Ok(self.output(number)) };
        if payload.text != shared.noise.get(job.body) {
            let check = if attempt.is_retried { Check::Recovery } else { Check::Jobs };
            shared.note(check, Err(anyhow!("job {id} ran with a wrong payload")));
        }
        if job.is_postponed {
            shared.note(Check::Jobs, Err(anyhow!("job {id} ran although it is delayed beyond the run")));
        } else if attempt.runs == 0 && job.delay_ms == 0 {
            shared.starts.started(Duration::from_micros(payload.due_us), shared.now());
        }
        let mut end = attempt.end(job.fate);
        if let Some(broken) = self.broken.lock().as_mut().filter(|_| job.kind == BROKEN_KIND) {
            broken.push((number, id));
            end = End::FailedUntilRetry;
        }
        shared.record.lock().end((number, 0), (id, ctx.task_id()), end, unix_ms());
        match end {
            End::Finished => Ok(self.output(number)),
            End::FailedUntilRetry => Ok(Output::Broken),
            End::Failed => Err(JobError::permanent(rejection(number))),
            End::AttemptFailed | End::Stopped => Err(JobError::new(format!("request {number} timed out"))),
        }
    }

    fn output(&self, number: u64) -> Output {
        Output::Done(number, self.shared.noise.get(JobPlan::new(&self.shared.plan, number).result).to_owned())
    }

    /// Checks what the submitter of a job has received.
    pub fn check_output(&self, number: u64, received: Result<Output, OutputError>) -> Result<()> {
        let job = JobPlan::new(&self.shared.plan, number);
        // A job of the incident fails, and then succeeds. Its submitter may see either end.
        let may_break = job.kind == BROKEN_KIND && self.shared.incident_edges.get() > 0;
        match received {
            Ok(output) if output == self.output(number) && (may_break || !job.fate.fails_permanently) => Ok(()),
            Ok(_) => bail!("its output is wrong"),
            Err(OutputError::Failed { message, .. }) if message == rejection(number) => Ok(()),
            Err(OutputError::Failed { message, .. }) if may_break && message.contains("Broken") => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

fn rejection(number: u64) -> String {
    format!("request {number} was rejected")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Workload;
    use crate::mix::plan::Plan;
    use crate::mix::record::Destiny;
    use moso_client::TestJob;

    fn handler() -> Handler {
        let mut plan = Plan::standard(Workload::Service);
        plan.mix.service.kinds = 1;
        Handler { shared: Shared::new(plan, Duration::ZERO, None), broken: Mutex::default() }
    }

    #[test]
    fn jobs_fails_for_a_wrong_output() {
        let handler = handler();
        assert!(handler.check_output(1, Ok(handler.output(1))).is_ok());
        assert!(handler.check_output(1, Ok(handler.output(2))).is_err());
        assert!(handler.check_output(1, Ok(Output::Done(1, String::new()))).is_err());
    }

    #[tokio::test]
    async fn recovery_fails_for_a_retried_job_without_its_payload() {
        let handler = handler();
        let shared = &handler.shared;
        let run =
            |text: &str| handler.run(&Payload { number: 1, due_us: 0, text: text.into() }, &TestJob::new().context());
        shared.record.lock().submit(1, 1, Destiny::Runs, 0);
        *handler.broken.lock() = Some(Vec::new());
        assert_eq!(run(shared.noise.get(JobPlan::new(&shared.plan, 1).body)).unwrap(), Output::Broken);
        *handler.broken.lock() = None;
        shared.record.lock().allow_retry(1);
        run("").unwrap();
        assert_eq!(shared.problems.lock().keys().collect::<Vec<_>>(), [&Check::Recovery]);
    }
}
