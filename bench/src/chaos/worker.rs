//! Workers that misbehave: they die, fall silent and return late, and report jobs they were told they had lost. Each
//! session is one life.

use super::history::{Leased, Outcome, SubmissionId, What};
use super::load::{Load, Phase, submission_of};
use super::session::{Work, drive, heartbeat, lease_request};
use super::usage::cpu_ms;
use moso_client::v1::{Heartbeat, HeartbeatReply, JobResult, LeaseReply, LeaseRequest, ResultAck};
use moso_client::{Error, NodeRef, Session, SessionOptions, Turn};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const SLOTS: usize = 8;
/// Time between heartbeats, and between complete ones when leases may have been lost on their way.
const BEAT_EVERY: Duration = Duration::from_secs(3);
const SETTLE_EVERY: Duration = Duration::from_secs(1);
const LEASE_WAIT_MS: u32 = 2_000;
/// Pause after an empty reply.
const EMPTY_PAUSE: Duration = Duration::from_millis(50);
/// Maximum wait for the reply to a heartbeat; then the worker changes to another node.
const SILENCE_MAX: Duration = Duration::from_secs(8);
/// Mean life of a worker, mean time until it falls silent, and how long it then is: up to two lease times, s.
const LIFE_S: f64 = 60.0;
const SILENT_AFTER_S: f64 = 120.0;
const SILENT_S: (f64, f64) = (5.0, 35.0);
/// Share of the jobs that a worker reports although it was told it had lost them.
const DISOBEYS: f64 = 0.5;
/// Share of the attempts that fail, and that are given back.
const FAILS: f64 = 0.05;
const RELEASES: f64 = 0.03;
const NO_SESSION_PAUSE: Duration = Duration::from_millis(500);

/// Plays workers, one after the other, until the run is over.
pub(super) async fn run(load: Arc<Load>, index: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    for life in 1_u64.. {
        if load.phase() == Phase::Over {
            return;
        }
        let node = Some(NodeRef::Index(rng.random_range(0..1_000)));
        let name = format!("chaos-{index}-{life}");
        match load.workers.session(SessionOptions { worker: name.clone(), node }).await {
            Ok(session) => {
                load.sessions.lock().insert(name, session.number());
                live(load.clone(), session, rng.random()).await;
            }
            Err(error) => {
                tracing::debug!(%error, "no session");
                sleep(NO_SESSION_PAUSE).await;
            }
        }
    }
}

/// One life: until the worker dies, or the run is over.
async fn live(load: Arc<Load>, mut session: Session, seed: u64) {
    let mut worker = Worker::new(load.clone(), seed);
    let mut after = |mean_s: f64| {
        let drawn: f64 = worker.rng.random_range(f64::EPSILON..1.0);
        Instant::now() + Duration::from_secs_f64(-drawn.ln() * mean_s)
    };
    let (dies_at, mut silent_at) = (after(LIFE_S), after(SILENT_AFTER_S));
    loop {
        let event = async {
            tokio::select! {
                biased;
                // While the queue drains nobody dies or falls silent.
                () = load.reached(Phase::Drain) => load.reached(Phase::Over).await,
                () = sleep_until(dies_at.min(silent_at)) => {}
            }
        };
        drive(&mut session, &mut worker, event).await;
        if load.phase() == Phase::Over {
            worker.end(&session);
            // A failure to close the session does not affect the result.
            let _ = session.close().await;
            return;
        }
        let now = Instant::now();
        if load.phase() == Phase::Load && now >= dies_at {
            worker.end(&session);
            load.history.add(What::WorkerDied { session: session.number() });
            return;
        }
        if load.phase() == Phase::Load && now >= silent_at {
            silent_at = now + Duration::from_secs_f64(SILENT_AFTER_S);
            // The worker neither reads nor sends; its jobs run on, and are reported late.
            sleep(Duration::from_secs_f64(worker.rng.random_range(SILENT_S.0..SILENT_S.1))).await;
            worker.beats.clear();
        }
    }
}

struct Held {
    attempt: u32,
    outcome: Outcome,
    due: Instant,
    /// The cluster said that the lease is lost, but the worker reports the job anyway.
    lost: bool,
}

struct Worker {
    load: Arc<Load>,
    rng: StdRng,
    held: BTreeMap<u64, Held>,
    /// Results without a reply: attempt and outcome.
    pending: HashMap<u64, (u32, Outcome)>,
    beats: VecDeque<(u64, Instant)>,
    beat_at: Instant,
    lease_at: Instant,
}

impl Work for Worker {
    fn gives_up(&self) -> bool {
        self.beats.front().is_some_and(|(_, sent)| sent.elapsed() > SILENCE_MAX)
    }

    fn turn(&mut self, session: &Session) -> Turn {
        let now = Instant::now();
        let results = self.due_results(session, now);
        let (heartbeat, complete) = self.due_beat(session, now);
        Turn { results, heartbeat, complete, lease: self.due_request(session, now) }
    }

    fn wakes_at(&self, session: &Session) -> Instant {
        let due = self.held.values().map(|held| held.due).min();
        let lease = (!session.awaits_lease() && self.held.len() < SLOTS).then_some(self.lease_at);
        let silence = self.beats.front().map(|(_, sent)| *sent + SILENCE_MAX);
        let next = [due, lease, silence].into_iter().flatten().fold(self.beat_at, Instant::min);
        // A time that has just passed must not cause a busy loop.
        next.max(Instant::now() + Duration::from_millis(2))
    }

    fn on_results(&mut self, session: &Session, ack: ResultAck) {
        let session = session.number();
        for job in ack.accepted {
            // A result that is not pending was acknowledged before.
            if let Some((attempt, outcome)) = self.pending.remove(&job) {
                self.load.history.add(What::ResultOk { session, job, attempt, outcome });
                self.load.operations.lock().results += 1;
            }
        }
        for refusal in ack.refused {
            let job = refusal.job_id;
            if self.pending.get(&job).is_some_and(|(attempt, _)| *attempt == refusal.attempt) {
                self.pending.remove(&job);
                self.load.operations.lock().results += 1;
                let (attempt, code) = (refusal.attempt, refusal.code);
                self.load.history.add(What::ResultFail { session, job, attempt, code });
            }
        }
    }

    fn on_heartbeat(&mut self, session: &Session, reply: HeartbeatReply) {
        while self.beats.pop_front_if(|(seq, _)| *seq <= reply.seq).is_some() {}
        for job in &reply.lost {
            let disobeys = self.rng.random_bool(DISOBEYS);
            match self.held.get_mut(job) {
                Some(held) if disobeys => held.lost = true,
                _ => drop(self.held.remove(job)),
            }
        }
        self.load.operations.lock().heartbeats += 1;
        let HeartbeatReply { seq, lost, unknown, .. } = reply;
        self.load.history.add(What::BeatOk { session: session.number(), seq, lost, unknown });
    }

    fn on_leases(&mut self, session: &Session, reply: LeaseReply) {
        let (session, request) = (session.number(), reply.request_id);
        if reply.fault.is_some() {
            self.load.history.add(What::LeaseUnknown { session, request });
            return;
        }
        let mut leases = Vec::with_capacity(reply.leases.len());
        let now = Instant::now();
        for lease in reply.leases {
            leases.push(Leased {
                job: lease.job_id,
                attempt: lease.attempt,
                task: lease.task_id,
                index: lease.index,
                // The checker finds a damaged body to be another submission's.
                submission: submission_of(&lease.body, lease.index).unwrap_or(SubmissionId([0; 16])),
                ttl_ms: lease.ttl_ms,
            });
            // While a result of an earlier attempt is under way, its reply would not say which attempt it is for: this
            // lease is left to run out.
            if !self.pending.contains_key(&lease.job_id) {
                let (outcome, due) = (self.draw_outcome(), now + self.draw_time());
                self.held.insert(lease.job_id, Held { attempt: lease.attempt, outcome, due, lost: false });
            }
        }
        if leases.is_empty() {
            self.lease_at = now + EMPTY_PAUSE;
        }
        self.load.operations.lock().leases += leases.len() as u64;
        self.load.history.add(What::LeaseOk { session, request, leases });
    }

    fn on_broken(&mut self, session: &Session) {
        self.beats.clear();
        if session.awaits_lease() {
            self.forget_lease(session);
            let request = session.request_id() + 1;
            self.load.history.add(What::LeaseInvoke { session: session.number(), request });
        }
    }

    fn on_reconnected(&mut self) {
        self.beat_at = Instant::now();
    }

    fn on_error(&mut self, error: Error) {
        if let Error::Defect { message, .. } = &error {
            self.load.problem(format!("a session failed with an internal error: {message}"));
        }
    }
}

impl Worker {
    fn new(load: Arc<Load>, seed: u64) -> Worker {
        let now = Instant::now();
        Worker {
            load,
            rng: StdRng::seed_from_u64(seed),
            held: BTreeMap::new(),
            pending: HashMap::new(),
            beats: VecDeque::new(),
            beat_at: now + BEAT_EVERY,
            lease_at: now,
        }
    }

    /// Records that the open requests will never be answered.
    fn end(&mut self, session: &Session) {
        for (job, (attempt, _)) in self.pending.drain() {
            self.load.history.add(What::ResultUnknown { session: session.number(), job, attempt });
        }
        self.forget_lease(session);
    }

    fn forget_lease(&self, session: &Session) {
        if session.awaits_lease() {
            let (session, request) = (session.number(), session.request_id());
            self.load.history.add(What::LeaseUnknown { session, request });
        }
    }

    fn due_results(&mut self, session: &Session, now: Instant) -> Vec<JobResult> {
        let session = session.number();
        let due: Vec<u64> = self.held.iter().filter(|(_, held)| held.due <= now).map(|(job, _)| *job).collect();
        let mut results = Vec::with_capacity(due.len());
        for job in due {
            let Some(Held { attempt, outcome, .. }) = self.held.remove(&job) else { continue };
            self.load.history.add(What::ResultInvoke { session, job, attempt, outcome });
            self.pending.insert(job, (attempt, outcome));
            results.push(result_of(job, attempt, outcome));
        }
        results
    }

    fn due_beat(&mut self, session: &Session, now: Instant) -> (Option<Heartbeat>, bool) {
        let settles = session.settles();
        let due = if settles { self.beat_at - (BEAT_EVERY - SETTLE_EVERY) } else { self.beat_at };
        if now < due {
            return (None, false);
        }
        self.beat_at = now + BEAT_EVERY;
        let held = self.held.iter().filter(|(_, held)| !held.lost);
        let held: Vec<(u64, u32)> = held.map(|(job, held)| (*job, held.attempt)).collect();
        let seq = session.heartbeat_seq() + 1;
        let heartbeat = Heartbeat { seq, ..heartbeat(held.iter().copied()) };
        self.load.history.add(What::BeatInvoke { session: session.number(), seq, held });
        self.beats.push_back((seq, now));
        (Some(heartbeat), settles)
    }

    fn due_request(&mut self, session: &Session, now: Instant) -> Option<LeaseRequest> {
        let free = SLOTS.saturating_sub(self.held.len());
        if free == 0 || session.awaits_lease() || now < self.lease_at {
            return None;
        }
        let request = session.request_id() + 1;
        self.load.history.add(What::LeaseInvoke { session: session.number(), request });
        Some(lease_request(std::slice::from_ref(&self.load.queue), free as u32, LEASE_WAIT_MS))
    }

    fn draw_outcome(&mut self) -> Outcome {
        match self.rng.random_range(0.0..1.0) {
            drawn if drawn < FAILS => Outcome::Failed,
            drawn if drawn < FAILS + RELEASES => Outcome::Released,
            _ => Outcome::Finished,
        }
    }

    /// How long a job runs: most are short, some take seconds, a few longer than a lease.
    fn draw_time(&mut self) -> Duration {
        let longest = self.load.job_max.as_secs_f64();
        let seconds = match self.rng.random_range(0..100) {
            0..90 => self.rng.random_range(0.05..0.4),
            90..98 => self.rng.random_range(1.0..4.0),
            _ => longest * self.rng.random_range(0.5..1.0),
        };
        Duration::from_secs_f64(seconds.min(longest))
    }
}

fn result_of(job_id: u64, attempt: u32, outcome: Outcome) -> JobResult {
    use moso_client::v1::Outcome as Reported;
    let reported = match outcome {
        Outcome::Finished => Reported::Finished,
        Outcome::Failed => Reported::Failed,
        Outcome::Released => Reported::Released,
    };
    let exit_code = i32::from(outcome == Outcome::Failed);
    JobResult {
        job_id,
        attempt,
        outcome: reported.into(),
        exit_code,
        cpu_ms: cpu_ms((job_id, attempt)),
        ..JobResult::default()
    }
}
