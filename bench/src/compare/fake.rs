//! The loops, the ledger and the report against a server in memory that may do one thing wrong.

use super::drive::{self, Leased, Peer, Submitter, Worker};
use crate::args::{self, Cli, Command, Common, Peer as PeerArgs};
use crate::harness::report::{PeerServer, Report};
use anyhow::{Result, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// What the server does wrong, once.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// It acknowledges a job and forgets it.
    Drop,
    /// It accepts a result and hands the job out again.
    Double,
    /// It refuses a result and hands the job out again, as if the lease had run out.
    Stale,
    /// It accepts a result and keeps the job.
    Keep,
    /// It refuses a submission.
    Refuse,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    queues: BTreeMap<u32, VecDeque<Bytes>>,
    leases: usize,
    kept: usize,
    removed: bool,
}

#[derive(Clone, Default)]
struct Fake(Arc<Mutex<State>>);

struct Connection(Fake, u32);

impl Fake {
    fn new(fault: Option<Fault>) -> Fake {
        Fake(Arc::new(Mutex::new(State { fault, ..State::default() })))
    }
}

impl Peer for Fake {
    type Submitter = Connection;
    type Worker = Connection;

    async fn submitter(&self) -> Result<Connection> {
        self.worker(0, 0).await
    }

    async fn worker(&self, _: u32, queue: u32) -> Result<Connection> {
        Ok(Connection(self.clone(), queue))
    }

    async fn left(&self) -> Result<u64> {
        let state = self.0.lock();
        Ok((state.kept + state.queues.values().map(VecDeque::len).sum::<usize>()) as u64)
    }

    async fn remove(&self) -> Result<()> {
        self.0.lock().removed = true;
        Ok(())
    }
}

impl Submitter for Connection {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let mut state = self.0.0.lock();
        if state.fault == Some(Fault::Refuse) {
            bail!("no more today");
        }
        let dropped = state.fault.take_if(|fault| *fault == Fault::Drop).map_or(0, |_| 1);
        state.queues.entry(queue).or_default().extend(bodies[dropped..].iter().cloned());
        Ok(())
    }
}

impl Worker for Connection {
    type Receipt = Bytes;

    async fn lease(&mut self, max: u32) -> Result<Vec<Leased<Bytes>>> {
        let leased: Vec<_> = {
            let mut state = self.0.0.lock();
            let queue = state.queues.entry(self.1).or_default();
            let count = queue.len().min(max as usize);
            let leased = queue.drain(..count).map(|body| Leased { receipt: body.clone(), body }).collect();
            state.leases += count;
            leased
        };
        if leased.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(leased)
    }

    async fn finish(&mut self, jobs: Vec<Bytes>) -> Result<Vec<bool>> {
        let mut state = self.0.0.lock();
        let finish = |body| {
            match state.fault {
                Some(Fault::Double | Fault::Stale) => state.queues.entry(self.1).or_default().push_front(body),
                Some(Fault::Keep) => state.kept += 1,
                _ => return true,
            }
            state.fault.take() != Some(Fault::Stale)
        };
        Ok(jobs.into_iter().map(finish).collect())
    }
}

fn about() -> PeerServer {
    PeerServer::new("fake", "1".to_owned(), [])
}

fn parse(args: &str) -> (Common, PeerArgs) {
    match args::parse(&format!("peer --kind postgres --url none {args}")).expect("a valid command line") {
        Cli { common, command: Command::Peer(peer) } => (common, peer),
        other => panic!("{other:?}"),
    }
}

const SMALL: &str = "--jobs 3001 --batch 20 --body 100 --queues 3 --submitters 4 --workers 5 --patience 1s";

async fn run(args: &str, fault: Option<Fault>) -> (Result<Report>, Fake) {
    let (common, args) = parse(args);
    let fake = Fake::new(fault);
    let outcome = drive::lifecycle(&common, &args.load, &fake, &about()).await;
    (outcome.map(|outcome| outcome.report), fake)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_job_ends_once() {
    let one_by_one = SMALL.replace("--batch 20", "--batch 1");
    for (args, leases) in
        [(SMALL.to_owned(), 3_301), (format!("{SMALL} --phases --warmup 0"), 3_001), (one_by_one, 3_301)]
    {
        let (report, fake) = run(&args, None).await;
        let report = report.expect("the fake answers");
        assert!(report.ok, "{}", report.text());
        assert_eq!((report.jobs, report.ended, report.latency_ms.len()), (3_001, 3_001, 4));
        assert_eq!(report.phases.drain_per_s.is_some(), args.contains("phases"));
        assert!(report.jobs_per_s.is_some_and(|rate| rate > 0.0));
        assert_eq!(fake.0.lock().leases, leases);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_is_filled_kept_and_drained() {
    let report = run(&format!("{SMALL} --backlog 1000"), None).await.0.expect("the fake answers");
    assert!(report.ok, "{}", report.text());
    assert_eq!((report.jobs, report.ended), (4_001, 4_001));
    assert!(report.phases.backlog_per_s.is_some_and(|rate| rate > 0.0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_server_does_wrong_is_reported() {
    for (fault, [lost, doubled, ended, stale], problem) in [
        (Fault::Drop, [1, 0, 3_000, 0], "1 jobs lost"),
        (Fault::Double, [0, 1, 3_001, 0], "1 jobs ended twice"),
        (Fault::Stale, [0, 0, 3_001, 1], ""),
        (Fault::Keep, [0, 0, 3_001, 0], "1 jobs are still on the server"),
    ] {
        let report = run(&format!("{SMALL} --warmup 0"), Some(fault)).await.0.expect("the fake answers");
        let found = [report.lost, report.doubled, report.ended, report.stale_refused];
        assert_eq!(found, [lost, doubled, ended, stale], "{fault:?}: {}", report.text());
        assert_eq!(report.problems.concat(), problem, "{fault:?}");
        assert_eq!(report.ok, problem.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_that_cannot_go_on_says_why() {
    let idle_queue = SMALL.replace("--workers 5", "--workers 2");
    for (args, fault, text) in [
        (SMALL, Some(Fault::Double), "1 jobs ended twice"),
        (SMALL, Some(Fault::Refuse), "submission failed: no more today"),
        (&idle_queue, None, "--workers 3"),
    ] {
        let error = run(args, fault).await.0.err().map(|error| format!("{error:#}"));
        assert!(error.as_ref().is_some_and(|error| error.contains(text)), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_writes_the_report_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir().expect("a folder");
    let json = folder.path().join("report.json");
    for (fault, ok) in [(None, true), (Some(Fault::Drop), false)] {
        let (common, args) = parse(&format!("{SMALL} --warmup 0 --json {}", json.display()));
        let fake = Fake::new(fault);
        let done = drive::command(&common, &args, (fake.clone(), about())).await;
        assert_eq!(done.expect("the fake answers"), ok, "{fault:?}");
        assert!(fake.0.lock().removed);
        let report: serde_json::Value = serde_json::from_slice(&std::fs::read(&json).expect("written")).expect("JSON");
        assert_eq!((&report["command"], &report["ok"]), (&"peer".into(), &ok.into()));
        assert_eq!(report["peer"]["kind"], "fake");
    }
}

#[cfg(not(feature = "peers"))]
#[tokio::test]
async fn without_the_clients_it_says_how_to_build_them() {
    let cli = args::parse("peer --kind redis --url redis://127.0.0.1").expect("the command exists");
    let Command::Peer(args) = &cli.command else { panic!("{cli:?}") };
    let error = super::peer(&cli.common, args).await.expect_err("not built in").to_string();
    assert!(error.contains("cargo build --release -p moso-bench --features peers"), "{error}");
}
