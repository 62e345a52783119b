//! Tasks with steps under faults, with a queue and workers of their own. A chain is a task with a stored file, a build
//! and a merge, and a second task that follows it. Each job reports the inputs that have gone into its output.

use super::load::{Load, Phase};
use crate::chaos::hook::Hook;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use moso_client::v1::{self, JobResult, Lease, Outcome, StepSpec, Steps, TaskSpec, TaskView};
use moso_client::{Client, Session, SessionOptions, Submission};
use moso_proto::object::{Queue, User, kind};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const QUEUE: &str = "chains";
const LIMIT: &str = "limit:chains";
/// Jobs that may run at a time in the queue, and of the work step, which uses the limit. There are more workers.
const QUEUE_MAX: usize = 3;
const LIMIT_MAX: usize = 2;
pub(super) const WORKERS: usize = 5;
/// A lease has surely not expired so soon after it was asked for.
const SURE: Duration = Duration::from_millis(super::LEASE_MS as u64 / 2);
const CALL: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// Three chunks of a blob.
const FILE_BYTES_MAX: usize = 600_000;

/// The body of a step.
#[derive(Serialize, Deserialize)]
enum Step {
    Build { seed: u64 },
    Work { seed: u64, file: String },
    Join,
}

/// What a job reports.
#[derive(Serialize, Deserialize)]
struct Output {
    attempt: u32,
    inputs: Vec<u32>,
}

/// A time in which a job surely had its lease, and whether it used the limit.
type Span = (Instant, Instant, bool);

pub(super) struct Chains {
    load: Arc<Load>,
    hook: Hook,
    built: Mutex<BTreeSet<u64>>,
    spans: Mutex<Vec<Span>>,
    checked: AtomicU64,
}

fn json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("numbers and texts are JSON").into()
}

fn content(seed: u64) -> Bytes {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut bytes = vec![0; if rng.random_bool(0.2) { FILE_BYTES_MAX } else { 100 }];
    rng.fill_bytes(&mut bytes);
    bytes.into()
}

/// The largest number of these spans that overlap.
fn most_at_once<'a>(spans: impl Iterator<Item = &'a Span>) -> usize {
    let mut edges: Vec<(Instant, isize)> = spans.flat_map(|&(from, to, _)| [(from, 1), (to, -1)]).collect();
    edges.sort();
    let running = edges.iter().scan(0_usize, |now, (_, change)| {
        *now = now.saturating_add_signed(*change);
        Some(*now)
    });
    running.max().unwrap_or(0)
}

/// Repeats a call until it is answered. The end of the run limits that.
async fn patiently<T, F: Future<Output = moso_client::Result<T>>>(
    mut call: impl FnMut() -> F,
) -> moso_client::Result<T> {
    loop {
        match call().await {
            Err(error) if error.is_retryable() => sleep(PAUSE).await,
            answer => return answer,
        }
    }
}

impl Chains {
    pub async fn open(operator: &Client, load: Arc<Load>, hook: Hook) -> Result<Chains> {
        let (lease_ttl_ms, heartbeat_ms) = (super::LEASE_MS, super::HEARTBEAT_MS);
        let queue = Queue { lease_ttl_ms, heartbeat_ms, max_running: QUEUE_MAX as u64, ..Queue::default() };
        let limit = User { max_running: LIMIT_MAX as u64, ..User::default() };
        operator.put_object(kind::USER, LIMIT, &limit, None).await.context("cannot set the limit on running jobs")?;
        operator.put_object(kind::QUEUE, QUEUE, &queue, None).await.context("cannot configure the queue")?;
        Ok(Chains { load, hook, built: Mutex::default(), spans: Mutex::default(), checked: 0.into() })
    }

    /// Runs and checks one chain after another while there is load.
    pub async fn submit(self: Arc<Self>, seed: u64) {
        let mut rng = StdRng::seed_from_u64(seed);
        while self.load.phase() == Phase::Load {
            match self.chain(rng.random(), rng.random_range(1..=20)).await {
                Ok(()) => _ = self.checked.fetch_add(1, Relaxed),
                Err(error) => self.load.problem(format!("a task chain failed: {error:#}")),
            }
            sleep(PAUSE).await;
        }
    }

    fn submission(&self, steps: &Steps, step: &Step, array: u32) -> Submission {
        let tags = if array > 0 { vec![LIMIT.to_owned()] } else { Vec::new() };
        let task = TaskSpec {
            queue: QUEUE.into(),
            owner: "chaos".into(),
            body_type: QUEUE.into(),
            body: json(step),
            needs: Some(v1::Needs { tags, ..v1::Needs::default() }),
            retry: Some(super::load::endless()),
            ..TaskSpec::default()
        };
        let notify = vec![format!("{}/ended", self.hook.server)];
        Submission::new(task).array(array).steps(Steps { notify, ..steps.clone() })
    }

    async fn chain(&self, seed: u64, jobs: u32) -> Result<()> {
        let client = &self.load.client;
        let file = patiently(|| client.put_file(content(seed))).await.context("cannot upload the file")?.name;
        let step = |step: Step| {
            let (needs, retry) = (Some(v1::Needs::default()), Some(super::load::endless()));
            Some(StepSpec { body: json(&step), needs, retry, ..StepSpec::default() })
        };
        let steps = Steps {
            build: step(Step::Build { seed }),
            merge: Some(v1::Merge { step: step(Step::Join), jobs_per_job: 3, partial: false }),
            files: vec![file.clone()],
            key: format!("first-{seed}"),
            ..Steps::default()
        };
        let first = (steps, Step::Work { seed, file }, jobs);
        // Each call has another submission id, so only the key keeps a repeat from making a second task.
        let submit = |(steps, step, jobs): &(Steps, Step, u32)| client.submit(self.submission(steps, step, *jobs));
        let parent = patiently(|| submit(&first)).await.context("submission failed")?.task_id;
        let follows = Some(v1::Parent { task_id: parent, jobs_per_job: 2, any_end: false });
        let second = (Steps { parent: follows, key: format!("second-{seed}"), ..Steps::default() }, Step::Join, 0);
        let follower = patiently(|| submit(&second)).await.context("cannot submit the downstream task")?.task_id;
        let again = patiently(|| submit(&first)).await.context("cannot repeat the submission")?.task_id;
        ensure!(again == parent, "resubmitting task {parent} with the same key created a second task, {again}");
        let (last, mut inputs) = (self.done(follower).await?, Vec::new());
        self.done(parent).await?;
        for job in (last.first_job_id..).take(last.jobs as usize) {
            let details =
                patiently(|| client.job(job)).await.context("cannot read a job of the downstream task")?.details;
            inputs.extend(serde_json::from_slice::<Output>(&details).context("invalid job output")?.inputs);
        }
        inputs.sort_unstable();
        ensure!(
            inputs.iter().copied().eq(0..jobs),
            "task {follower} should have read each of the {jobs} inputs of task {parent} once, but read {inputs:?}"
        );
        Ok(())
    }

    /// Waits until a task is done, and the web hook knows that.
    async fn done(&self, id: u64) -> Result<TaskView> {
        loop {
            let task = patiently(|| self.load.client.task(id)).await.with_context(|| format!("task {id}"))?;
            ensure!(task.ended_ms == 0 || task.state == "done", "task {id} ended in state {}", task.state);
            if task.ended_ms > 0 && self.hook.knows_done(id) {
                return Ok(task);
            }
            sleep(PAUSE).await;
        }
    }

    /// A worker that abandons its session and its job at the first error.
    pub async fn work(self: Arc<Self>) {
        while self.load.phase() < Phase::Over {
            let options = SessionOptions { worker: QUEUE.into(), node: None };
            if let Ok(mut session) = self.load.workers.session(options).await {
                while self.load.phase() < Phase::Over && self.turn(&mut session).await.is_ok() {}
            }
            sleep(PAUSE).await;
        }
    }

    async fn turn(&self, session: &mut Session) -> Result<()> {
        let asked = Instant::now();
        for lease in timeout(CALL, session.lease(&[QUEUE], 1, Duration::from_secs(1))).await?? {
            let (began, step) = (Instant::now(), serde_json::from_slice(&lease.body)?);
            let details = json(&Output { attempt: lease.attempt, inputs: self.run(&lease, &step).await? });
            sleep(PAUSE / 4).await;
            if asked.elapsed() < SURE {
                self.spans.lock().push((began, Instant::now(), matches!(step, Step::Work { .. })));
            }
            let (job_id, attempt, outcome) = (lease.job_id, lease.attempt, Outcome::Finished.into());
            timeout(
                CALL,
                session.report(vec![JobResult { job_id, attempt, outcome, details, ..JobResult::default() }]),
            )
            .await??;
        }
        Ok(())
    }

    /// Returns the inputs that go into the job's output.
    async fn run(&self, lease: &Lease, step: &Step) -> Result<Vec<u32>> {
        let (client, job) = (&self.load.workers, lease.job_id);
        let check = |holds: bool, otherwise: &str| {
            (!holds).then(|| self.load.problem(format!("job {job} failed a check: {otherwise}")))
        };
        let mut inputs = Vec::new();
        match step {
            Step::Build { seed } => _ = self.built.lock().insert(*seed),
            Step::Work { seed, file } => {
                check(self.built.lock().contains(seed), "the job started before its build step had run");
                let expected = content(*seed);
                check(
                    client.get_file(file, 0, expected.len() as u64).await? == expected,
                    "the job read a file with the wrong content",
                );
                inputs.push(lease.index);
            }
            Step::Join => {
                for read in client.inputs(job).await?.jobs {
                    let output: Output = serde_json::from_slice(&read.details)?;
                    check(output.attempt == read.attempt, "the job read the output of a discarded attempt");
                    inputs.extend(output.inputs);
                }
            }
        }
        Ok(inputs)
    }

    /// Checks the limits. Returns the number of chains that were right.
    pub fn finish(&self) -> u64 {
        let spans = self.spans.lock();
        let limited = most_at_once(spans.iter().filter(|(.., is_limited)| *is_limited));
        for (found, max, of) in [(most_at_once(spans.iter()), QUEUE_MAX, "queue"), (limited, LIMIT_MAX, "limit")] {
            if found > max {
                self.load.problem(format!("{found} jobs ran at once, exceeding the maximum of {max} for their {of}"));
            }
        }
        self.checked.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_that_only_touch_do_not_overlap() {
        let start = Instant::now();
        let spans = [(0, 4), (1, 2), (2, 5), (3, 4)].map(|(from, to)| (start + PAUSE * from, start + PAUSE * to, true));
        assert_eq!((most_at_once(spans[..3].iter()), most_at_once(spans.iter())), (2, 3));
    }
}
