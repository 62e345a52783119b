//! Runs the jobs of the `service` workload, and checks their payloads and outputs.

use super::jobs::JobPlan;
use crate::driver::ledger::End;
use crate::driver::plan::Check;
use crate::driver::run::Run;
use crate::driver::work::Leased;
use crate::workloads::mixed::Spec;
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
    pub run: Arc<Run>,
    pub spec: Arc<Spec>,
    /// While a kind is broken: the numbers and IDs of the jobs that have failed because of that.
    pub broken: Mutex<Option<Vec<(u64, u64)>>>,
}

impl Handler {
    pub fn run<S>(&self, payload: &Payload, ctx: &Context<S>) -> Result<Output, JobError> {
        let (run, number, id) = (&self.run, payload.number, ctx.job_id());
        let job = JobPlan::new(&self.spec, number);
        let leased = Leased {
            id,
            task_id: ctx.task_id(),
            attempt: ctx.attempt(),
            key: Some((number, 0)),
            is_intact: payload.text == run.noise.get(job.body),
            due: (job.delay_ms == 0).then(|| Duration::from_micros(payload.due_us)),
            may_be_killed: false,
        };
        let Some(started) = run.start_job(leased) else { return Ok(self.output(number)) };
        if job.is_postponed {
            run.note(Check::Jobs, Err(anyhow!("job {id} ran although it is delayed beyond the run")));
        }
        let mut end = started.attempt.end(job.fate);
        if let Some(broken) = self.broken.lock().as_mut().filter(|_| job.kind == BROKEN_KIND) {
            broken.push((number, id));
            end = End::FailedUntilRetry;
        }
        run.end_job(started, end);
        match end {
            End::Finished => Ok(self.output(number)),
            End::FailedUntilRetry => Ok(Output::Broken),
            End::Failed => Err(JobError::permanent(rejection(number))),
            End::AttemptFailed | End::Stopped => Err(JobError::new(format!("request {number} timed out"))),
        }
    }

    fn output(&self, number: u64) -> Output {
        Output::Done(number, self.run.noise.get(JobPlan::new(&self.spec, number).result).to_owned())
    }

    /// Checks what the submitter of a job has received.
    pub fn check_output(&self, number: u64, received: Result<Output, OutputError>) -> Result<()> {
        let job = JobPlan::new(&self.spec, number);
        // A job of the incident fails, and then succeeds. Its submitter may see either end.
        let may_break = job.kind == BROKEN_KIND && self.run.incident_edges.get() > 0;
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
    use crate::args::{Workload, parse};
    use crate::driver::ledger::Destiny;
    use crate::driver::plan::Plan;
    use moso_client::TestJob;

    fn handler() -> Handler {
        let mut spec = Spec::standard(Workload::Service);
        spec.mix.service.kinds = 1;
        let run = Run::new(&parse("soak").unwrap().common, Plan::new("soak"));
        Handler { run, spec: Arc::new(spec), broken: Mutex::default() }
    }

    #[test]
    fn jobs_fails_for_a_wrong_output() {
        let handler = handler();
        assert!(handler.check_output(1, Ok(handler.output(1))).is_ok());
        assert!(handler.check_output(1, Ok(handler.output(2))).is_err());
        assert!(handler.check_output(1, Ok(Output::Done(1, String::new()))).is_err());
    }

    #[tokio::test]
    async fn a_retried_job_must_have_its_payload() {
        let handler = handler();
        let ledger = &handler.run.ledger;
        let run =
            |text: &str| handler.run(&Payload { number: 1, due_us: 0, text: text.into() }, &TestJob::new().context());
        ledger.lock().submit(1, 1, Destiny::Runs, 0);
        *handler.broken.lock() = Some(Vec::new());
        assert_eq!(run(handler.run.noise.get(JobPlan::new(&handler.spec, 1).body)).unwrap(), Output::Broken);
        *handler.broken.lock() = None;
        ledger.lock().allow_retry(1);
        run("").unwrap();
        let tally = handler.run.tally();
        assert_eq!((tally.retried, tally.wrong_payloads), (1, 1));
    }
}
