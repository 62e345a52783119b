//! A cluster of real processes, and the small steps that most tests consist of.

pub mod browser;
mod cluster;
mod homes;
pub mod http;
pub mod load;
mod program;
mod shards;
pub mod tunnel;

pub use cluster::Cluster;
pub use program::{Program, Run, checkout, installed, oidc_provider, program, run};
pub use shards::{in_shard, shard_of};

use moso_client::v1::{
    ErrorPair, Heartbeat, JobResult, JobSpec, JobView, Lease, LeaseRequest, Measures, Outcome, RetryPolicy, TaskSpec,
    TaskView,
};
use moso_client::{Code, Error, Session, Turn};
use moso_proto::{body_type, pilot};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::net::TcpSocket;

/// Maximum wait for anything. It is long because other programs may take all cores for a minute.
pub const DEADLINE: Duration = Duration::from_secs(180);
const POLL: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_millis(500);
/// How long a worker waits before a test concludes that there is no job for it. A job that becomes ready wakes it at
/// once.
const NOTHING: Duration = Duration::from_millis(600);

/// Waits until `look` returns something.
pub async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        let look_started = Instant::now();
        if let Some(found) = look().await {
            return found;
        }
        assert!(started.elapsed() < DEADLINE, "not within {DEADLINE:?}: {what}");
        // Some looks start a program or read many files, and would take a core from what they wait for.
        tokio::time::sleep((2 * look_started.elapsed()).clamp(POLL, POLL_MAX)).await;
    }
}

/// Waits until the condition is true.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually(what, async || condition().await.then_some(())).await;
}

/// An address that refuses connections. This process holds the port without listening, so no other program can get it.
pub fn nowhere() -> SocketAddr {
    static PORT: LazyLock<ReservedPort> = LazyLock::new(ReservedPort::new);
    PORT.address()
}

/// A port for a server that cannot choose one itself, or must get the same one again. The system gives the port to
/// nobody else while this value lives. The server can still listen on it, because this socket never does.
pub struct ReservedPort(TcpSocket);

impl ReservedPort {
    pub fn new() -> ReservedPort {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        ReservedPort(socket)
    }

    pub fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }
}

/// Unix time, ms.
pub fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.expect("the clock is after 1970").as_millis() as u64
}

pub fn task(queue: &str) -> TaskSpec {
    TaskSpec {
        queue: queue.into(),
        owner: "ann".into(),
        priority: 1_000,
        body_type: "test".into(),
        retry: retry(0, 0),
        ..TaskSpec::default()
    }
}

pub fn retry(max_attempts: u32, backoff_initial_ms: u32) -> Option<RetryPolicy> {
    Some(RetryPolicy { max_attempts, backoff_initial_ms: Some(backoff_initial_ms), ..RetryPolicy::default() })
}

/// A job that depends on others in its submission.
pub fn after(parents: &[u32]) -> JobSpec {
    JobSpec { depends_on: parents.to_vec(), ..JobSpec::default() }
}

pub fn result(lease: &Lease, outcome: Outcome) -> JobResult {
    JobResult { job_id: lease.job_id, attempt: lease.attempt, outcome: outcome.into(), ..JobResult::default() }
}

pub fn failure(lease: &Lease, code: i32, text: &str) -> JobResult {
    let error = ErrorPair { source: "exe".into(), code, text: text.into() };
    JobResult { exit_code: code, errors: vec![error], ..result(lease, Outcome::Failed) }
}

/// A heartbeat that reports all these jobs as running.
pub fn running(leases: &[Lease]) -> Turn {
    let heartbeat = Heartbeat {
        jobs: leases.iter().map(|l| l.job_id).collect(),
        attempts: leases.iter().map(|l| l.attempt).collect(),
        phases: vec![2; leases.len()],
        ..Heartbeat::default()
    };
    Turn { heartbeat: Some(heartbeat), ..Turn::default() }
}

/// Says that the jobs run, until their shards confirm it. A leader that is new, or was stalled, confirms nothing.
pub async fn heartbeat(session: &mut Session, leases: &[Lease], measures: &Measures) {
    until("the heartbeat is confirmed", async || {
        session.measure(measures.clone());
        session.turn(running(leases)).await.unwrap();
        loop {
            if let Some(reply) = session.next().await.unwrap().heartbeat {
                assert!(reply.lost.is_empty(), "{reply:?}");
                break reply.unknown.is_empty();
            }
        }
    })
    .await;
}

/// A request for moso's own body types, or for all the others. No single request can get both.
fn request(queue: &str, jobs: usize, wait: Duration, own_types: bool) -> LeaseRequest {
    let own = body_type::PROCESSES.iter().chain([&pilot::BODY_TYPE]).filter(|_| own_types);
    LeaseRequest {
        queues: vec![queue.into()],
        max_jobs: jobs as u32,
        wait_ms: wait.as_millis() as u32,
        body_types: own.map(|name| (*name).to_owned()).collect(),
        ..LeaseRequest::default()
    }
}

/// Leases exactly this many jobs, of any body type.
pub async fn take(session: &mut Session, queue: &str, jobs: usize) -> Vec<Lease> {
    let (mut leases, mut own_types) = (Vec::new(), false);
    let started = Instant::now();
    while leases.len() < jobs {
        match session.lease_with(request(queue, jobs - leases.len(), Duration::from_millis(300), own_types)).await {
            Ok(more) if more.is_empty() => own_types = !own_types,
            Ok(more) => leases.extend(more),
            // The node does not know the new queue yet.
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
        assert!(started.elapsed() < DEADLINE, "only {} of {jobs} jobs came", leases.len());
    }
    leases
}

pub async fn take_one(session: &mut Session, queue: &str) -> Lease {
    take(session, queue, 1).await.remove(0)
}

/// Fails if the queue has a job for this worker.
#[track_caller]
pub fn takes_nothing(session: &mut Session, queue: &str) -> impl Future<Output = ()> {
    let at = std::panic::Location::caller();
    async move {
        for (wait, own_types) in [(Duration::ZERO, true), (NOTHING, false)] {
            let leases = session.lease_with(request(queue, 1, wait, own_types)).await;
            assert!(leases.as_ref().is_ok_and(Vec::is_empty), "{at}: {leases:?}");
        }
    }
}

/// Reports results, all of which must be accepted.
pub async fn report(session: &mut Session, results: Vec<JobResult>) {
    let jobs = results.len();
    let ack = session.report(results).await.unwrap();
    assert!(ack.refused.is_empty(), "{:?}", ack.refused);
    assert_eq!(ack.accepted.len(), jobs);
}

/// Reports a result that must be refused. Returns the code.
pub async fn refused(session: &mut Session, result: JobResult) -> Code {
    let ack = session.report(vec![result]).await.unwrap();
    assert!(ack.accepted.is_empty(), "{ack:?}");
    ack.refused[0].code.parse().expect("a refusal has a code")
}

/// Code and message of a call that the cluster must refuse.
#[track_caller]
pub fn refusal<T: std::fmt::Debug>(result: moso_client::Result<T>) -> (Code, String) {
    match result {
        Err(Error::Refused { code, message }) => (code, message),
        other => panic!("not refused: {other:?}"),
    }
}

/// The states in a job's log, in order.
pub fn logged(job: &JobView) -> Vec<&str> {
    job.log.iter().map(|row| row.state.as_str()).collect()
}

/// Jobs of a task by state.
pub fn counts(task: &TaskView) -> BTreeMap<&str, u32> {
    task.counts.iter().filter(|c| c.jobs > 0).map(|c| (c.state.as_str(), c.jobs)).collect()
}
