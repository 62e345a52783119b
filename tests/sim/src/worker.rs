//! A client that leases jobs, runs them, and sends heartbeats and results. It also misbehaves as workers do: it dies
//! silently, returns late with attempts that others hold by then, reports twice, and reports jobs of others.

use super::Env;
use super::calls::{Answer, Ask, Calls, Client};
use super::history::{Given, finished};
use super::objects::QUEUES;
use super::violation::Check;
use super::watch::Watch;
use crate::ensure_that;
use moso_proto::Code;
use moso_queue::records::command::{Command, JobResult, Outcome, Reply, ResultStatus};
use moso_queue::records::job::Report;
use moso_shard::jobs::HeartbeatReply;
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;

/// Time between two steps of a worker, ms.
const STEP_MS: (u64, u64) = (100, 500);
/// Time until a dead worker returns, ms.
const DEAD_MS: (u64, u64) = (500, 40_000);
/// Maximum jobs of a worker after the faults, high enough to finish all work soon.
const CALM_ROOM: usize = 100;
/// Maximum results in one command.
const RESULTS_MAX: usize = 8;
/// Maximum results that a dead session sends when it returns.
const LATE_MAX: usize = 6;

/// A job that the worker runs, or believes it does.
#[derive(Clone, Copy, Debug)]
struct Held {
    attempt: u32,
    begun_ms: u64,
    ends_ms: u64,
    outcome: Outcome,
}

/// Results being sent. They are repeated until answered.
#[derive(Clone, Debug)]
struct Results {
    session: u64,
    results: Vec<JobResult>,
    /// The attempt belonged to another worker.
    forged: bool,
    /// The attempt may belong to another worker, or to none.
    guessed: bool,
}

#[derive(Clone, Debug)]
enum Sent {
    Lease { session: u64, request: u32 },
    Beat { session: u64 },
    Results(Results),
}

pub struct Worker {
    client: usize,
    name: Box<str>,
    calls: Calls<Sent>,
    sessions: u64,
    session: u64,
    held: BTreeMap<(u16, u64), Held>,
    beat_ms: u64,
    dead_until_ms: Option<u64>,
    /// Results to send again.
    again: Vec<(u16, Results)>,
    /// Number of the last lease request; wraps around.
    request: u32,
    /// Pending lease requests, oldest first.
    open_requests: Vec<u32>,
}

impl Worker {
    pub fn new(client: usize) -> Worker {
        let mut worker = Worker {
            client,
            name: format!("worker {client}").into(),
            calls: Calls::new(client),
            sessions: 0,
            session: 0,
            held: BTreeMap::new(),
            beat_ms: 0,
            dead_until_ms: None,
            again: Vec::new(),
            // Wraps around soon.
            request: u32::MAX - 20,
            open_requests: Vec::new(),
        };
        worker.open_session();
        worker
    }

    fn open_session(&mut self) {
        self.sessions += 1;
        self.session = (self.client as u64) << 32 | self.sessions;
    }

    /// Returns after a silence: carries on as before, sends results of attempts long lost, or opens a new session.
    fn come_back(&mut self, env: &mut Env) {
        let what = env.within((0, 2));
        env.cover.count(match what {
            0 => "workers: came back in their session",
            1 => "workers: came back with late results",
            _ => "workers: came back anew",
        });
        if what == 1 {
            for (&(shard, seq), held) in self.held.iter().take(LATE_MAX) {
                self.again.push((shard, self.results(vec![result(seq, held.attempt, held.outcome)])));
            }
        }
        if what > 0 {
            self.held.clear();
            if what == 2 {
                self.open_session();
            }
        }
    }

    fn results(&self, results: Vec<JobResult>) -> Results {
        Results { session: self.session, results, forged: false, guessed: false }
    }

    /// Ends jobs that have run long enough, with one command per shard.
    fn end_jobs(&mut self, env: &mut Env) {
        let mut done: BTreeMap<u16, Vec<JobResult>> = BTreeMap::new();
        for (&(shard, seq), held) in &self.held {
            if held.ends_ms <= env.now_ms {
                let results = done.entry(shard).or_default();
                results.push(result(seq, held.attempt, held.outcome));
            }
        }
        for (shard, results) in done {
            for results in results.chunks(RESULTS_MAX) {
                for result in results {
                    self.held.remove(&(shard, result.seq));
                }
                let results = self.results(results.to_vec());
                if !env.calm && env.chance(env.plan.repeats) {
                    env.cover.count("workers: results sent twice");
                    self.report(env, shard, results.clone());
                }
                self.report(env, shard, results);
            }
        }
    }

    fn report(&mut self, env: &mut Env, shard: u16, results: Results) {
        let command = Command::Results { session: results.session, results: results.results.clone() };
        let ask = Ask::Command(command.to_bytes().into());
        self.calls.send(env, shard, ask, Sent::Results(results));
    }

    fn beat(&mut self, env: &mut Env) {
        let interval_ms = u64::from(env.plan.ttl_ms) / 4;
        let jitter_ms = env.within((0, interval_ms / 5));
        self.beat_ms = env.now_ms + interval_ms * 9 / 10 + jitter_ms;
        let mut shards: BTreeMap<u16, Vec<(u64, u32, u8)>> = BTreeMap::new();
        for (&(shard, seq), held) in &self.held {
            let run_ms = env.now_ms - held.begun_ms;
            let phase = match run_ms {
                0..300 => 0,
                300..1_000 => 1,
                _ => 2,
            };
            let beats = shards.entry(shard).or_default();
            beats.push((seq, held.attempt, phase));
        }
        // Half of the heartbeats are complete, and must then reach all shards.
        let settled = env.chance(0.5).then(|| self.settle(env, &mut shards));
        for (shard, beats) in shards {
            let sent = Sent::Beat { session: self.session };
            let ask = Ask::Beat { session: self.session, beats, settled };
            self.calls.send(env, shard, ask, sent);
        }
    }

    /// Adds jobs whose results are being sent, because the session still holds them. Returns the last settled request:
    /// one that was answered, or given up, so that its late answer will be ignored.
    fn settle(&self, env: &Env, shards: &mut BTreeMap<u16, Vec<(u64, u32, u8)>>) -> u32 {
        let sent = self.calls.kept().filter_map(|(shard, sent)| match sent {
            Sent::Results(results) => Some((shard, results)),
            _ => None,
        });
        let waiting = self.again.iter().map(|(shard, results)| (*shard, results));
        for (shard, results) in sent.chain(waiting) {
            if results.session == self.session && !results.guessed {
                let beats = shards.entry(shard).or_default();
                // A job is listed once, with its newest attempt.
                for result in &results.results {
                    match beats.iter_mut().find(|beat| beat.0 == result.seq) {
                        Some(beat) if beat.1 < result.attempt => (beat.1, beat.2) = (result.attempt, 0),
                        Some(_) => {}
                        None => beats.push((result.seq, result.attempt, 0)),
                    }
                }
            }
        }
        for shard in 1..=env.plan.shards {
            shards.entry(shard).or_default();
        }
        self.open_requests.first().map_or(self.request, |oldest| oldest.wrapping_sub(1))
    }

    fn poll(&mut self, env: &mut Env, room: usize) {
        let shard = env.shard();
        self.request = self.request.wrapping_add(1);
        self.open_requests.push(self.request);
        let ask = Ask::Lease {
            session: self.session,
            worker: self.name.clone(),
            ttl_ms: env.plan.ttl_ms,
            queue: env.rng.random_range(1..=QUEUES),
            max: env.within((1, room as u64)) as usize,
            cores: if !env.calm && env.once_in(4) { 4 } else { 0 },
            request: self.request,
        };
        let sent = Sent::Lease { session: self.session, request: self.request };
        self.calls.send(env, shard, ask, sent);
    }

    /// Reports a job that another session holds or held.
    fn forge(&mut self, env: &mut Env) {
        if env.calm || !env.once_in(env.plan.forgeries) {
            return;
        }
        let given = env.history.given.iter().rev().take(40).choose(&mut env.rng).copied();
        let Some(given) = given.filter(|given| given.session != self.session) else { return };
        env.cover.count("workers: forged results");
        // The next attempt may be this worker's own.
        let later = env.rng.random_range(0..=1);
        let results = self.results(vec![result(given.seq, given.attempt + later, Outcome::Finished)]);
        let results = Results { forged: later == 0, guessed: true, ..results };
        self.report(env, given.shard, results);
    }

    /// A call failed, or its outcome is unknown.
    fn failed(&mut self, sent: Sent, shard: u16) {
        match sent {
            Sent::Lease { request, .. } => self.open_requests.retain(|open| *open != request),
            Sent::Beat { .. } => {}
            Sent::Results(results) if !results.forged => self.again.push((shard, results)),
            Sent::Results(_) => {}
        }
    }

    fn leased(&mut self, env: &mut Env, watch: &Watch, shard: u16, session: u64, jobs: &[(u64, u32)]) -> Check {
        if session != self.session {
            return Ok(());
        }
        let run_ms = if env.calm { (0, 500) } else { env.plan.run_ms };
        for &(seq, attempt) in jobs {
            watch.oracle(shard).check_given(seq, attempt)?;
            env.cover.count("workers: jobs begun");
            let held = Held {
                attempt,
                begun_ms: env.now_ms,
                ends_ms: env.now_ms + env.within(run_ms),
                outcome: if !env.calm && env.chance(env.plan.failures) { draw_failure(env) } else { Outcome::Finished },
            };
            self.held.insert((shard, seq), held);
            env.history.given.push(Given { shard, session, seq, attempt });
        }
        Ok(())
    }

    fn beaten(&mut self, env: &mut Env, watch: &Watch, shard: u16, session: u64, beaten: &HeartbeatReply) -> Check {
        for &seq in &beaten.lost {
            env.cover.count("workers: told that a lease is lost");
            if session == self.session
                && let Some(held) = self.held.remove(&(shard, seq))
            {
                watch.oracle(shard).check_given(seq, held.attempt)?;
            }
        }
        for &(seq, attempt) in &beaten.kill {
            env.cover.count("workers: told to kill");
            if let Some(held) = self.held.get_mut(&(shard, seq))
                && held.attempt == attempt
            {
                held.ends_ms = env.now_ms;
                held.outcome = Outcome::Cancelled;
            }
        }
        Ok(())
    }
}

impl Client for Worker {
    fn wake(&mut self, env: &mut Env, _: &mut Watch) {
        let (client, step_ms) = (self.client, env.within(STEP_MS));
        env.after(step_ms, move |world| world.wake(client));
        if let Some(until_ms) = self.dead_until_ms {
            if env.now_ms < until_ms && !env.calm {
                return;
            }
            self.dead_until_ms = None;
            self.come_back(env);
        }
        for (sent, shard) in self.calls.timed_out(env) {
            self.failed(sent, shard);
        }
        for (shard, results) in std::mem::take(&mut self.again) {
            self.report(env, shard, results);
        }
        self.end_jobs(env);
        if env.now_ms >= self.beat_ms {
            self.beat(env);
        }
        self.forge(env);
        let room = if env.calm { CALM_ROOM } else { env.plan.room };
        if self.held.len() < room && self.open_requests.len() < 2 {
            self.poll(env, room - self.held.len());
        }
        if !env.calm && env.once_in(env.plan.deaths) {
            self.fall_silent(env);
        }
    }

    fn answer(&mut self, env: &mut Env, watch: &Watch, id: u64, answer: Answer) -> Check {
        if self.dead_until_ms.is_some() {
            return Ok(());
        }
        let Some((sent, shard)) = self.calls.answered(env, id, &answer) else { return Ok(()) };
        match (sent, answer) {
            (Sent::Lease { session, request }, Answer::Reply(Reply::Leased(jobs))) => {
                self.open_requests.retain(|open| *open != request);
                self.leased(env, watch, shard, session, &jobs)
            }
            (Sent::Beat { session }, Answer::Beaten(beaten)) => self.beaten(env, watch, shard, session, &beaten),
            (Sent::Results(sent), Answer::Reply(Reply::Results(told))) => acknowledged(env, watch, shard, &sent, &told),
            (sent, answer) => {
                ensure_that!("reply fits command", !matches!(answer, Answer::Reply(_)), "{answer:?}");
                self.failed(sent, shard);
                Ok(())
            }
        }
    }

    fn fall_silent(&mut self, env: &mut Env) {
        if self.dead_until_ms.is_none() {
            env.cover.count("workers: went silent");
            let dead_ms = env.within(DEAD_MS);
            self.dead_until_ms = Some(env.now_ms + dead_ms);
        }
    }
}

fn acknowledged(env: &mut Env, watch: &Watch, shard: u16, sent: &Results, told: &[ResultStatus]) -> Check {
    for (result, status) in sent.results.iter().zip(told) {
        if !sent.guessed {
            watch.oracle(shard).check_given(result.seq, result.attempt)?;
        }
        match status {
            ResultStatus::Accepted => {
                ensure_that!("I4 forged result refused", !sent.forged, "shard {shard}: {result:?}");
                env.cover.count("workers: results acknowledged");
                if result.outcome == Outcome::Finished {
                    finished(watch, shard, result.seq, result.attempt)?;
                }
            }
            ResultStatus::Refused(code) => env.cover.count(match code {
                Code::StaleAttempt => "workers: refused, stale attempt",
                Code::ForeignLease => "workers: refused, foreign lease",
                Code::AlreadyEnded => "workers: refused, already ended",
                Code::WrongState => "workers: refused, wrong state",
                _ => "workers: refused, otherwise",
            }),
        }
    }
    Ok(())
}

fn result(seq: u64, attempt: u32, outcome: Outcome) -> JobResult {
    let failed = matches!(outcome, Outcome::Failed | Outcome::FailedForGood);
    let report = failed.then(|| {
        Box::new(Report {
            exit_code: 1,
            errors: vec![("pilot".into(), 1_305, "payload failed".into())],
            ..Report::default()
        })
    });
    JobResult { seq, attempt, outcome, report, then: None }
}

fn draw_failure(env: &mut Env) -> Outcome {
    match env.within((0, 9)) {
        0..=5 => Outcome::Failed,
        6..=7 => Outcome::Released,
        8 => Outcome::Cancelled,
        _ => Outcome::FailedForGood,
    }
}
