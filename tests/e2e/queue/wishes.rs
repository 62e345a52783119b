//! Work that its owners kill, hold, let expire or run again, while queues pause, workers die and nodes are killed:
//! every job ends as its owner asked, and its history says why.

use crate::common::{Cluster, in_shard, now_ms, retry, task, until};
use futures::future::ready;
use futures::{StreamExt, stream};
use moso_client::proto::object::{Queue, QueueState};
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, Hold, JobSpec, JobView, Kill, Release, Retry, Selector, TaskSpec};
use moso_client::{Client, Job, JobOutcome, Submission, Worker};
use moso_needs::needs;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::task::JoinSet;

const QUEUE: &str = "Q";
const TASK_JOBS: u32 = 50;
/// Number of jobs, for a longer run.
const JOBS_VARIABLE: &str = "MOSO_WISHES_JOBS";
const JOBS: u32 = 5_600;
/// Tasks that are alive at a time, and jobs that are read at a time at the end.
const OWNERS: usize = 40;
const READS: usize = 16;
const WORKERS: usize = 4;
/// Enough for every worker that dies.
const ATTEMPTS: u32 = 50;
/// Time between workers that die, and between nodes that are killed.
const WORKER_LIFE: Duration = Duration::from_secs(3);
const CALM: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(1);

/// What an owner wants of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    Finish,
    /// The first two attempts fail.
    Retry,
    /// The only attempt fails; a second job depends on the first.
    Fail,
    Kill,
    HoldAndRelease,
    /// May not start before it expires.
    Expire,
    /// Fails, and is then told to run again.
    RunAgain,
}

const WISHES: [Wish; 7] =
    [Wish::Finish, Wish::Retry, Wish::Fail, Wish::Kill, Wish::HoldAndRelease, Wish::Expire, Wish::RunAgain];

impl Wish {
    /// The task, and how many of a job's attempts fail.
    fn task(self) -> TaskSpec {
        let failures = match self {
            Wish::Retry => 2,
            Wish::Fail => ATTEMPTS,
            Wish::RunAgain => 1,
            _ => 0,
        };
        let once = matches!(self, Wish::Fail | Wish::RunAgain);
        let mut task = TaskSpec {
            name: format!("{self:?}"),
            body: vec![failures as u8].into(),
            retry: retry(if once { 1 } else { ATTEMPTS }, 0),
            ..task(QUEUE)
        };
        if self == Wish::Expire {
            (task.not_before_ms, task.expires_at_ms) = (now_ms() + 3_600_000, now_ms() + 15_000);
        }
        task
    }

    /// Whether this is how the job should have ended, and its history says why.
    fn is_met_by(self, job: &JobView) -> bool {
        let state = job.state.as_str();
        let says = |word: &str| job.reason.contains(word) && job.log.iter().any(|row| row.state == state);
        match self {
            Wish::Finish | Wish::HoldAndRelease => state == "finished",
            Wish::Retry => state == "finished" && job.attempt > 2,
            Wish::Fail if state == "failed" => job.attempt == job.max_attempts,
            Wish::Fail => state == "closed" && says("depends"),
            Wish::Kill => state == "finished" || state == "cancelled" && says("kill"),
            Wish::Expire => state == "closed" && says("expire"),
            Wish::RunAgain => state == "finished" && job.attempt > 1,
        }
    }
}

async fn run(job: Job) -> JobOutcome {
    tokio::time::sleep(Duration::from_millis(u64::from(job.index % 16))).await;
    match job.attempt > job.body[0].into() {
        true => JobOutcome::finished(),
        false => JobOutcome::failed("exe", 7, "not yet"),
    }
}

/// Workers, the oldest of which dies now and then without a word.
async fn work(client: &Client) {
    let (mut workers, mut oldest) = (JoinSet::new(), VecDeque::new());
    loop {
        oldest.push_back(workers.spawn(Worker::new(client).queue(QUEUE).slots(40).run(run)));
        if oldest.len() > WORKERS {
            tokio::time::sleep(WORKER_LIFE).await;
            oldest.pop_front().unwrap().abort();
        }
    }
}

/// Submits a task, does what its owner does to it, and waits for its end. Returns its jobs.
async fn own(client: &Client, wish: Wish, shard: u16) -> Vec<(Wish, u64)> {
    let submission = Submission::new(wish.task());
    let submission = match wish {
        Wish::Fail => submission.jobs((0..TASK_JOBS).map(fails_or_waits).collect()),
        _ => submission.array(TASK_JOBS),
    };
    let reply = client.submit(in_shard(submission, shard)).await.unwrap();
    let task = reply.task_id;
    match wish {
        Wish::Kill => act(client, task, Action::Kill(Kill { code: 9 })).await,
        Wish::HoldAndRelease => {
            act(client, task, Action::Hold(Hold { reason: "wait".into() })).await;
            tokio::time::sleep(PAUSE).await;
            act(client, task, Action::Release(Release::default())).await;
        }
        Wish::RunAgain => {
            ended(client, task).await;
            client
                .act(ActRequest::new(
                    Selector::of_tasks([task]),
                    Action::Retry(Retry { attempts: ATTEMPTS, finished: false }),
                ))
                .await
                .unwrap();
        }
        _ => {}
    }
    ended(client, task).await;
    (reply.first_job_id..).take(TASK_JOBS as usize).map(|job| (wish, job)).collect()
}

/// Every other job fails, and the next one depends on it.
fn fails_or_waits(index: u32) -> JobSpec {
    let before = index.checked_sub(1).filter(|_| index % 2 == 1);
    JobSpec { body: vec![ATTEMPTS as u8].into(), depends_on: before.into_iter().collect(), ..JobSpec::default() }
}

fn of(task: u64) -> Option<Selector> {
    Some(Selector { tasks: vec![task], ..Selector::default() })
}

async fn act(client: &Client, task: u64, action: Action) {
    let request = ActRequest { selector: of(task), action: Some(action), actor: "ann".into(), ..Default::default() };
    client.act(request).await.unwrap();
}

async fn ended(client: &Client, task: u64) {
    let ended = async || client.task(task).await.unwrap().ended_ms > 0;
    until(&format!("task {task} ends"), ended).await;
}

/// Kills a node and pauses the queue, again and again.
async fn disturb(cluster: &mut Cluster) {
    for node in (1..=3).cycle() {
        cluster.kill_and_restart(node).await;
        for state in [QueueState::Paused, QueueState::Online] {
            let queue = Queue { lease_ttl_ms: 15_000, heartbeat_ms: 5_000, state, ..Queue::default() };
            cluster.queue_with(QUEUE, queue).await;
            tokio::time::sleep(PAUSE).await;
        }
        tokio::time::sleep(CALM).await;
    }
}

#[needs(time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_job_ends_as_its_owner_asked() {
    let mut cluster = Cluster::start().await;
    cluster.short_lease_queue(QUEUE).await;
    let client = &cluster.client.clone();
    let jobs = std::env::var(JOBS_VARIABLE).map_or(JOBS, |jobs| jobs.parse().unwrap());
    let wishes = WISHES.into_iter().cycle().zip((1..=6).cycle()).take((jobs / TASK_JOBS) as usize);
    let owners = stream::iter(wishes).map(|(wish, shard)| own(client, wish, shard)).buffer_unordered(OWNERS).concat();
    let jobs = tokio::select! {
        jobs = owners => jobs,
        () = work(client) => unreachable!("workers run until the owners have what they want"),
        () = disturb(&mut cluster) => unreachable!("so do the faults"),
    };
    let ends = stream::iter(jobs).map(async |(wish, id)| (wish, client.job(id).await.unwrap()));
    let wrong = ends.buffer_unordered(READS).filter(|(wish, job)| ready(!wish.is_met_by(job)));
    let wrong: Vec<_> = wrong.take(5).collect().await;
    assert!(wrong.is_empty(), "{wrong:#?}");
}
