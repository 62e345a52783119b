//! The driver against a server in memory that may do one thing wrong.

use super::peer::{self, Peer, Submitter, Worker};
use crate::args::{Command, parse};
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use crate::workloads::body::damage;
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
    Damage,
    /// It accepts a result and hands the job out again.
    Double,
    /// It accepts a result and keeps the job.
    Keep,
    Refuse,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    queues: BTreeMap<u32, VecDeque<Bytes>>,
    kept: usize,
}

/// The server, and the queue of a worker.
#[derive(Clone)]
struct Fake(Arc<Mutex<State>>, u32);

impl Peer for Fake {
    type Submitter = Fake;
    type Worker = Fake;

    async fn submitter(&self) -> Result<Fake> {
        Ok(self.clone())
    }

    async fn worker(&self, _: u32, queue: u32) -> Result<Fake> {
        Ok(Fake(self.0.clone(), queue))
    }

    async fn left(&self) -> Result<u64> {
        let state = self.0.lock();
        Ok((state.kept + state.queues.values().map(VecDeque::len).sum::<usize>()) as u64)
    }
}

impl Submitter for Fake {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let (mut state, mut bodies) = (self.0.lock(), bodies.to_vec());
        match state.fault.take_if(|fault| matches!(fault, Fault::Drop | Fault::Damage | Fault::Refuse)) {
            Some(Fault::Drop) => drop(bodies.pop()),
            Some(Fault::Damage) => bodies[0] = damage(&bodies[0]),
            Some(_) => bail!("no more today"),
            None => {}
        }
        state.queues.entry(queue).or_default().extend(bodies);
        Ok(())
    }
}

impl Worker for Fake {
    type Receipt = Bytes;

    async fn lease(&mut self, max: u32) -> Result<Vec<(Bytes, Bytes)>> {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let mut state = self.0.lock();
        let queue = state.queues.entry(self.1).or_default();
        Ok(queue.drain(..queue.len().min(max as usize)).map(|body| (body.clone(), body)).collect())
    }

    async fn finish(&mut self, jobs: Vec<Bytes>) -> Result<()> {
        let mut state = self.0.lock();
        match state.fault.take_if(|fault| matches!(fault, Fault::Double | Fault::Keep)) {
            Some(Fault::Double) => state.queues.entry(self.1).or_default().push_front(jobs[0].clone()),
            Some(_) => state.kept += 1,
            None => {}
        }
        Ok(())
    }
}

async fn run(options: &str, fault: Option<Fault>) -> Result<Report> {
    let load = "--jobs 3001 --batch 20 --body 100 --queues 3 --submitters 4 --workers 5 --warmup 100";
    let cli = parse(&format!("lifecycle {load} --patience 1s --settle 0s {options}"))?;
    let Command::Lifecycle(load) = &cli.command else { unreachable!() };
    let fake = Fake(Arc::new(Mutex::new(State { fault, ..State::default() })), 0);
    peer::pass(&cli.common, load, Plan::new("compare"), fake, || Ok(0.0)).await
}

#[tokio::test]
async fn every_job_ends_once_also_behind_a_backlog() {
    for (options, jobs) in [("", 3_101), ("--backlog 1000", 4_101), ("--rate 1000", 3_101)] {
        let report = run(options, None).await.unwrap();
        assert!(report.ok && (report.jobs, report.ended, report.latency_ms.len()) == (jobs, jobs, 4), "{report}");
        let measured = report.period[1].ended - report.period[0].ended;
        assert!(
            (2_900..3_100).contains(&measured) && report.rate.is_some() == options.contains("rate"),
            "{measured} {report}"
        );
    }
}

#[tokio::test]
async fn each_fault_of_the_server_and_each_planted_one_fails_the_run() {
    for (options, fault, expected) in [
        ("", Some(Fault::Drop), [1, 0, 0]),
        ("", Some(Fault::Double), [0, 1, 0]),
        ("", Some(Fault::Damage), [0, 0, 1]),
        ("", Some(Fault::Keep), [0, 0, 0]),
        ("--plant lost", None, [20, 0, 0]),
        ("--plant doubled", None, [0, 20, 0]),
        ("--plant payload", None, [0, 0, 1]),
    ] {
        let report = run(options, fault).await.unwrap();
        assert!(!report.ok && [report.lost, report.doubled, report.wrong_payloads] == expected, "{fault:?}: {report}");
    }
    let error = format!("{:#}", run("", Some(Fault::Refuse)).await.unwrap_err());
    assert_eq!(error, "a submission failed: no more today");
}
