//! The main loop of a worker: one task that owns the session and the leases.

mod link;
mod offer;

use crate::error::{Error, Result};
use crate::limits::{ERRORS_MAX, FRAME_RESULTS_MAX, UNACKED_MAX};
use crate::net::retry::Backoff;
use crate::net::wire::Wire;
use crate::session::{Session, Turn};
use crate::worker::doubt::Doubt;
use crate::worker::handlers::{Call, Done, Handlers};
use crate::worker::held::{Held, Taken};
use crate::worker::job::{Job, Progress, Stop};
use crate::worker::lifetime::Leaving;
use crate::worker::outcome::JobOutcome;
use crate::worker::prefetch::Prefetch;
use crate::worker::restraint::Restraint;
use crate::worker::suspects::{self, is_suspect};
use crate::worker::withheld::Withheld;
use crate::worker::{Control, Worker, WorkerReport};
use futures::future::BoxFuture;
use moso_proto::counts::Counts;
use moso_proto::pilot::error::WALL_TIME;
use moso_proto::v1::{
    ErrorPair, JobResult, Lease, LeaseReply, LeaseRequest, NodeFrame, Outcome, ReleaseCause, Resources, ResultAck,
    WorkerStatus,
};
use rand::Rng;
use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;

/// PanDA's dispatcher error, which the cluster gives when a lease expires.
const LOST_HEARTBEAT: i32 = 100;
/// How long a result waits for others to share its frame, as long as other jobs are running.
const LINGER: Duration = Duration::from_millis(2);
/// The same while prefetched jobs keep the slots busy.
const LINGER_PREFETCHED: Duration = Duration::from_millis(50);
/// The next turn waits until the stream has room for this many frames.
const ROOM_MIN: usize = 4;
/// How long to wait before checking for room in the stream again.
const ROOM_WAIT: Duration = Duration::from_millis(10);
/// If an empty answer comes faster than this, the node did not wait for jobs. The worker then pauses before the next
/// request.
const EMPTY_FAST: Duration = Duration::from_millis(100);
/// Without an answer to a recalled request after this time, the node must have forgotten it.
const RECALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A long sleep for when something else always wakes the loop.
const IDLE: Duration = Duration::from_secs(3600);
/// Heartbeat interval of a worker without jobs.
const HEARTBEAT_IDLE: Duration = Duration::from_secs(15);
/// How soon a worker reports that a new job runs, if it has only this many jobs: heartbeats list all of them.
const REPORT: Duration = Duration::from_secs(1);
const REPORT_JOBS_MAX: usize = 64;
/// When to repeat a complete heartbeat that some shard could not process. The pause doubles, because the node may
/// be busy with a crowd of workers that have moved.
const SETTLE_AGAIN: Duration = Duration::from_secs(1);
/// Random deviation from the heartbeat interval, so that workers do not send at the same time.
const JITTER: f64 = 0.1;

type Connecting = BoxFuture<'static, Result<Wire>>;

enum Event {
    Frame(Result<NodeFrame>),
    Wire(Result<Wire>),
    Done(Vec<Done>),
    Control,
    Wake,
}

pub(super) struct Run {
    worker: Worker,
    handlers: Handlers,
    control: watch::Receiver<Control>,
    session: Session,
    /// The next stream while it is being opened; `None` while the current one works.
    connecting: Option<Connecting>,
    connected_at: Instant,
    disconnected_at: Instant,
    refresh_at: Instant,
    /// When to leave a node that has asked for that, if it does not answer the last heartbeat.
    move_at: Option<Instant>,
    settle_pause: Duration,
    doubt: Doubt,
    held: Held,
    /// The held jobs that have not started.
    prefetch: Prefetch,
    /// Jobs to hand to the handlers, together, since that wakes another thread.
    starting: Vec<Job>,
    /// [Suspects](suspects) that have their slots, and when they start.
    delayed: VecDeque<(Instant, Job)>,
    /// Results for the next turn, and since when the first one has been waiting.
    results: Vec<JobResult>,
    results_since: Option<Instant>,
    withheld: Withheld,
    asked_at: Instant,
    /// The last request was for jobs to prefetch.
    asked_ahead: bool,
    /// What it offered for each job.
    offered: (Resources, Counts),
    /// More of the machine is free than the open request says.
    offers_more: bool,
    /// Ask for no jobs before this time.
    lease_after: Instant,
    lease_backoff: Backoff,
    restraint: Restraint,
    /// When a draining worker replaced its open request with an empty one.
    recalled_at: Option<Instant>,
    heartbeat_at: Instant,
    /// When to resend the results that the node asked for again.
    again_at: Instant,
    again_backoff: Backoff,
    reconnect_backoff: Backoff,
    /// Why the cluster rejected the worker.
    failure: Option<Error>,
    /// Why the last attempt to reach a node has failed.
    unreached: Option<Error>,
    /// The worker waits no longer for the cluster to record its results.
    has_given_up: bool,
    is_time_up: bool,
    /// What the node was last told, when to look whether that still holds, and when that was last done.
    status: Option<WorkerStatus>,
    status_at: Option<Instant>,
    status_checked_at: Instant,
    report: WorkerReport,
}

impl Run {
    fn control(&self) -> Control {
        *self.control.borrow()
    }

    fn is_draining(&self) -> bool {
        self.failure.is_some() || self.control() != Control::Run
    }

    /// How many jobs to prefetch now. Free slots come first if there are more of them.
    fn ahead(&self) -> usize {
        let wanted = self.prefetch.wanted();
        let idle = wanted > 0 && self.prefetch.len() == 0 && self.free().is_some_and(|(slots, _)| slots > wanted);
        if idle || self.restraint.until().is_some() { 0 } else { wanted }
    }

    pub fn new(worker: Worker, session: Session, handlers: Handlers) -> Self {
        let now = Instant::now();
        Run {
            control: worker.control.subscribe(),
            prefetch: Prefetch::new(worker.prefetch),
            held: Held::new(worker.outage_grace),
            worker,
            handlers,
            session,
            connecting: None,
            connected_at: now,
            disconnected_at: now,
            refresh_at: link::next_refresh(now),
            move_at: None,
            settle_pause: SETTLE_AGAIN,
            doubt: Doubt::default(),
            starting: Vec::new(),
            delayed: VecDeque::new(),
            results: Vec::new(),
            results_since: None,
            withheld: Withheld::default(),
            asked_at: now,
            asked_ahead: false,
            offered: Default::default(),
            offers_more: false,
            lease_after: now,
            lease_backoff: Backoff::new(),
            restraint: Restraint::default(),
            recalled_at: None,
            heartbeat_at: now,
            again_at: now,
            again_backoff: Backoff::new(),
            reconnect_backoff: Backoff::new(),
            failure: None,
            unreached: None,
            has_given_up: false,
            is_time_up: false,
            status: None,
            status_at: Some(now),
            status_checked_at: now,
            report: WorkerReport::default(),
        }
    }

    pub async fn until_drained(mut self) -> Result<WorkerReport> {
        while !self.is_done() {
            self.move_if_due(Instant::now());
            self.refresh_nodes_if_due(Instant::now());
            self.send_turn(Instant::now()).await;
            self.leave_if_due(Instant::now());
            let event = self.next_event().await;
            if !matches!(event, Event::Wake) {
                self.check_status(Instant::now());
            }
            self.on_event(event, Instant::now()).await;
            while let Ok(done) = self.handlers.done.try_recv() {
                done.into_iter().for_each(|done| self.on_done(done, Instant::now()));
            }
            while let Some(result) = self.withheld.pop(self.control() == Control::Evict, Instant::now()) {
                self.push(result, Instant::now());
            }
            let fenced = self.held.fence(Instant::now());
            if fenced > 0 {
                tracing::warn!(fenced, "stopping jobs because their heartbeats are not answered");
            }
            self.start_delayed(Instant::now());
            self.start_prefetched(Instant::now());
            if !self.starting.is_empty() {
                self.handlers.call(Call::Start(std::mem::take(&mut self.starting)));
            }
        }
        if self.connecting.is_none()
            && !self.has_given_up
            && let Err(error) = self.session.close().await
        {
            tracing::debug!(%error, "cannot notify the node that the session is ending");
        }
        match self.failure {
            Some(failure) => Err(failure),
            None => Ok(self.report),
        }
    }

    fn is_done(&self) -> bool {
        let idle = self.is_draining() && self.held.is_empty() && self.withheld.is_empty();
        let recalled = self.recalled_at.is_some_and(|at| at.elapsed() >= RECALL_TIMEOUT);
        let reported =
            self.results.is_empty() && self.session.unacked() == 0 && (recalled || !self.session.awaits_lease());
        // An aborting worker does not wait for an unreachable cluster.
        let hopeless = self.failure.is_some() && self.connecting.is_some() || self.has_given_up;
        idle && (reported || hopeless)
    }

    async fn next_event(&mut self) -> Event {
        let wake = tokio::time::Instant::from_std(self.wake_at(Instant::now()));
        let Run { session, connecting, handlers, control, .. } = self;
        let link = async {
            match connecting {
                Some(connecting) => Event::Wire(connecting.await),
                None => Event::Frame(session.next().await),
            }
        };
        tokio::select! {
            event = link => event,
            Some(done) = handlers.done.recv() => Event::Done(done),
            Ok(()) = control.changed() => Event::Control,
            () = tokio::time::sleep_until(wake) => Event::Wake,
        }
    }

    /// When the loop must wake up next.
    fn wake_at(&self, now: Instant) -> Instant {
        let mut wake = now + IDLE;
        let mut due = |at: Instant| wake = wake.min(at);
        self.held
            .fence_at()
            .into_iter()
            .chain(self.prefetch.deadline())
            .chain(self.withheld.deadline())
            .chain(self.delayed.front().map(|(at, _)| *at))
            .for_each(&mut due);
        self.worker.lifetime.next().into_iter().for_each(|(at, _)| due(at));
        if let Some(at) = self.recalled_at
            && self.session.awaits_lease()
            && at + RECALL_TIMEOUT > now
        {
            due(at + RECALL_TIMEOUT);
        }
        if self.connecting.is_some() {
            return wake;
        }
        self.doubt.leave_at().into_iter().chain(self.move_at).for_each(&mut due);
        if self.session.room() < ROOM_MIN {
            due(now + ROOM_WAIT);
            return wake;
        }
        if self.beats() {
            due(self.heartbeat_at);
        }
        self.status_at.into_iter().for_each(&mut due);
        if self.session.wants_again() {
            due(self.again_at);
        }
        match self.results_since {
            // While too many results are unacknowledged, only an acknowledgement helps.
            Some(since) if self.session.unacked() < UNACKED_MAX => due(since + self.linger()),
            None if self.wants_jobs() => due(self.ask_at()),
            _ => {}
        }
        wake
    }

    fn linger(&self) -> Duration {
        if self.prefetch.len() > 0 && !self.wants_jobs() { LINGER_PREFETCHED } else { LINGER }
    }

    fn wants_jobs(&self) -> bool {
        !self.is_draining()
            && (self.offers_more || !self.session.awaits_lease())
            && (self.ahead() > 0 || self.prefetch.len() == 0 && self.free().is_some())
            && self.session.unacked() < UNACKED_MAX / 2
    }

    fn ask_at(&self) -> Instant {
        self.restraint.until().map_or(self.lease_after, |until| until.max(self.lease_after))
    }

    /// Whether heartbeats are needed.
    fn beats(&self) -> bool {
        !self.held.is_empty() || self.session.settles()
    }

    async fn send_turn(&mut self, now: Instant) {
        if self.connecting.is_some() {
            if self.is_draining() {
                // Without a node, nothing can be recalled: the wait for an answer begins here.
                self.recalled_at.get_or_insert(now);
            }
            return;
        }
        if self.session.room() < ROOM_MIN {
            return;
        }
        let again = self.session.wants_again() && self.again_at <= now;
        let turn = self.turn(now);
        if !self.say_status(now) && turn.is_empty() && !again {
            return;
        }
        if let Err(error) = self.session.turn(turn).await {
            self.on_broken(error);
        }
    }

    /// What to send now. Results and requests for jobs wait briefly for more results.
    fn turn(&mut self, now: Instant) -> Turn {
        let mut turn = Turn::default();
        if self.beats() && self.heartbeat_at <= now {
            turn.heartbeat = Some(self.held.heartbeat(now));
            self.session.measure(self.held.measures());
            self.held.shortest_ttl().into_iter().for_each(|ttl| self.doubt.sent(ttl, now));
            turn.complete = true;
            self.schedule_heartbeat(now);
        }
        let lingers = self.results_since.is_some_and(|since| !self.held.is_empty() && now < since + self.linger());
        if lingers && turn.heartbeat.is_none() {
            return turn;
        }
        if self.wants_jobs() && self.ask_at() <= now {
            self.measure_disk();
            let request = turn.lease.insert(self.request(now));
            self.offered = (request.total.unwrap_or_default(), request.counts.clone());
            (self.asked_at, self.offers_more, self.asked_ahead) = (now, false, self.ahead() > 0);
        } else if self.is_draining() && self.session.awaits_lease() && self.recalled_at.is_none() {
            self.recalled_at = Some(now);
            turn.lease = Some(LeaseRequest { queues: self.worker.request.queues.clone(), ..LeaseRequest::default() });
        }
        let room = (UNACKED_MAX - self.session.unacked().min(UNACKED_MAX))
            .min((self.session.room() - ROOM_MIN + 1) * FRAME_RESULTS_MAX);
        let count = self.results.len().min(room);
        turn.results = self.results.drain(..count).collect();
        if self.results.is_empty() {
            self.results_since = None;
        }
        if let Some(beat) = &mut turn.heartbeat {
            // These jobs have ended, but are not reported yet. If such a job was leased again, the newer attempt
            // counts.
            for result in
                self.results.iter().chain(self.withheld.iter()).filter(|result| !self.held.holds(result.job_id))
            {
                beat.jobs.push(result.job_id);
                beat.attempts.push(result.attempt);
                beat.phases.push(0);
            }
        }
        turn
    }

    fn schedule_heartbeat(&mut self, now: Instant) {
        let interval = self.held.heartbeat_interval().unwrap_or(HEARTBEAT_IDLE);
        let factor = rand::rng().random_range(1.0 - JITTER..=1.0 + JITTER);
        self.heartbeat_at = now + interval.mul_f64(factor);
    }

    async fn on_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Frame(Ok(frame)) => self.on_frame(frame, now),
            Event::Frame(Err(error)) => self.on_broken(error),
            Event::Wire(Ok(wire)) => self.on_wire(wire, now).await,
            Event::Wire(Err(error)) => self.on_no_wire(error),
            Event::Done(done) => done.into_iter().for_each(|done| self.on_done(done, now)),
            Event::Control => {
                if self.control() >= Control::Abort {
                    self.held.stop_all();
                }
            }
            Event::Wake => {}
        }
    }

    fn on_frame(&mut self, frame: NodeFrame, now: Instant) {
        if let Some(reply) = frame.heartbeat {
            self.held.answered(&reply);
            if reply.seq != 0 && reply.unknown.is_empty() {
                self.doubt = Doubt::default();
            }
            if !reply.unknown.is_empty() {
                self.heartbeat_at = self.heartbeat_at.min(now + self.doubt.unknown().max(SETTLE_AGAIN));
            } else if self.session.settles() && !reply.settled {
                self.heartbeat_at = self.heartbeat_at.min(now + self.settle_pause);
                self.settle_pause = HEARTBEAT_IDLE.min(self.settle_pause * 2);
            } else {
                self.settle_pause = SETTLE_AGAIN;
            }
            if reply.seq != 0 {
                self.move_at = self.move_at.map(|_| now);
            }
        }
        if let Some(reply) = frame.lease {
            self.on_leases(reply, now);
        }
        for command in &frame.commands {
            self.held.command(command);
        }
        if let Some(ack) = frame.results {
            self.on_ack(ack, now);
        }
        if let Some(fault) = frame.fault {
            self.on_fault(fault, now);
        }
        if let Some(leave) = frame.leave {
            self.leave(if leave.at_once { Leaving::Stopped } else { Leaving::Drained });
        }
        if frame.drain {
            self.on_dismissal(now);
        }
    }

    fn on_leases(&mut self, reply: LeaseReply, now: Instant) {
        let granted = self.session.granted_at(&reply).map_or(now, |at| at.min(now));
        if let Some(fault) = reply.fault {
            self.on_fault(fault, now);
        } else if !reply.leases.is_empty() {
            self.lease_backoff.reset();
            self.restraint.leased(now);
            self.lease_after = now;
        } else if self.asked_ahead {
            self.prefetch.ran_dry();
        } else if now.duration_since(self.asked_at) < EMPTY_FAST {
            self.lease_after = now + self.lease_backoff.wait();
        }
        if reply.unsettled {
            self.heartbeat_at = now;
        }
        let has_new = !reply.leases.is_empty();
        let was_idle = self.held.is_empty() && !self.session.settles();
        if has_new && reply.leases.iter().all(|lease| self.held.conflicts_with(lease, self.slots())) {
            self.lease_after = now + suspects::DECLINE_PAUSE;
        }
        for lease in reply.leases {
            self.on_lease(lease, granted, now);
        }
        if was_idle {
            self.schedule_heartbeat(granted);
        } else if let Some(interval) = self.held.heartbeat_interval() {
            // A new queue may need a shorter interval.
            self.heartbeat_at = self.heartbeat_at.min(granted + interval);
        }
        if has_new && self.held.len() <= REPORT_JOBS_MAX {
            self.heartbeat_at = self.heartbeat_at.min(now + REPORT);
        }
    }

    fn on_lease(&mut self, lease: Lease, granted: Instant, now: Instant) {
        let (id, attempt) = (lease.job_id, lease.attempt);
        let needs = lease.needs.unwrap_or_default();
        let starts = self.prefetch.len() == 0 && self.has_room()(&needs, &lease.counts);
        // A request that is sent again on a new stream offers the time that was left when it was made.
        let is_late = self.worker.lifetime.left_s(now).is_some_and(|left| lease.run_s > left.max(1));
        // The reply was held up, for example because this process was stopped. The job may have finished elsewhere.
        let is_stale = now - granted > Duration::from_millis(lease.ttl_ms.into()) / 2;
        let cause = if self.is_draining() || is_late || is_stale || !(starts || self.prefetch.has_room()) {
            ReleaseCause::Routine
        } else if self.held.conflicts_with(&lease, self.slots()) {
            ReleaseCause::Declined
        } else {
            match self.held.insert(lease, granted, if starts { unix_ms() } else { 0 }) {
                Taken::Twice => return,
                Taken::New(job) if starts => return self.start(job, now),
                Taken::New(job) => return self.prefetch.push(job, now),
                Taken::Busy => ReleaseCause::Declined,
            }
        };
        self.push(JobOutcome::released_for(cause).into_result(id, attempt, 0), now);
    }

    fn start(&mut self, job: Job, now: Instant) {
        match is_suspect(job.lost_workers) && self.slots() > 1 {
            true => self.delayed.push_back((now + suspects::START_DELAY, job)),
            false => self.starting.push(job),
        }
    }

    fn start_delayed(&mut self, now: Instant) {
        while let Some((_, job)) = self.delayed.pop_front_if(|(at, job)| *at <= now || job.stop().is_some()) {
            match job.stop() {
                Some(_) => self.on_done((job.id, job.attempt, JobOutcome::cancelled()), now),
                None => self.starting.push(job),
            }
        }
    }

    /// Starts prefetched jobs in their order, and ends those that must not start.
    fn start_prefetched(&mut self, now: Instant) {
        self.prefetch.forget(now);
        while let Some(deadline) = self.prefetch.deadline() {
            let (back, has_room) = (self.is_draining() || deadline <= now, self.has_room());
            let leaves = |job: &Job| back || job.stop().is_some() || has_room(&job.needs, &job.counts);
            let Some(job) = self.prefetch.pop_if(leaves) else { return };
            match job.stop() {
                Some(_) => self.on_done((job.id, job.attempt, JobOutcome::cancelled()), now),
                None if back => {
                    self.on_done((job.id, job.attempt, JobOutcome::released_for(ReleaseCause::Routine)), now)
                }
                None => {
                    self.held.start(job.id, unix_ms());
                    self.start(job, now);
                }
            }
        }
    }

    fn on_done(&mut self, (id, attempt, outcome): Done, now: Instant) {
        let ended = self.held.remove(id, attempt).expect("a job is held until its task has ended");
        let took = Duration::from_millis(unix_ms().saturating_sub(ended.started_ms));
        self.offer_again(&ended, took);
        self.prefetch.ended(took, outcome.outcome() == Outcome::Finished && ended.spare_attempt, now);
        if ended.stop == Some(Stop::Lost) {
            self.report.lost += 1;
            return;
        }
        let pause = outcome.withheld;
        let mut result = outcome.into_result(id, attempt, ended.started_ms);
        // The job was not killed, so another worker should run it.
        if result.outcome() == Outcome::Cancelled && matches!(ended.stop, Some(Stop::Fenced | Stop::Shutdown)) {
            result.set_outcome(Outcome::Released);
        }
        // Had the cluster noticed the silence first, it would not have run the job again either.
        let has_run = ended.has_had_its_run() && result.release_cause() != ReleaseCause::NotStarted;
        let is_cut_off = ended.stop == Some(Stop::Fenced) || self.has_given_up;
        if result.outcome() == Outcome::Released && is_cut_off && has_run {
            result.set_outcome(Outcome::Failed);
            let text = "its worker stopped it because the cluster did not answer, and it may run only once".into();
            result.errors.insert(0, ErrorPair { source: "jobDispatcher".into(), code: LOST_HEARTBEAT, text });
            result.errors.truncate(ERRORS_MAX);
        }
        // By this error the cluster knows that the job needs a worker that stays longer.
        if result.outcome() == Outcome::Released && self.is_time_up && ended.started_ms > 0 {
            let text = format!("its worker's time was up after it had run for {} s", took.as_secs());
            result.errors.insert(0, ErrorPair { source: "worker".into(), code: WALL_TIME, text });
            result.errors.truncate(ERRORS_MAX);
        }
        // However a job ends, it has used what it said while it ran.
        let Progress { cpu_ms, memory_peak_kib, .. } = &*ended.progress;
        for (reported, said) in [(&mut result.cpu_ms, cpu_ms), (&mut result.memory_peak_kib, memory_peak_kib)] {
            *reported = if *reported == 0 { said.load(Ordering::Relaxed) } else { *reported };
        }
        match pause.is_zero() {
            true => self.push(result, now),
            false => self.withheld.push(result, now + pause),
        }
    }

    fn push(&mut self, mut result: JobResult, now: Instant) {
        if result.release_cause() == ReleaseCause::NotStarted {
            self.restraint.not_started(now);
        } else if result.outcome() == Outcome::Released && self.is_draining() {
            result.set_release_cause(ReleaseCause::Routine);
        }
        match result.outcome() {
            Outcome::Finished => self.report.finished += 1,
            Outcome::Released => self.report.released += 1,
            Outcome::Cancelled => self.report.cancelled += 1,
            Outcome::Failed | Outcome::Unspecified => self.report.failed += 1,
        }
        self.results.push(result);
        self.results_since.get_or_insert(now);
    }

    fn on_ack(&mut self, ack: ResultAck, now: Instant) {
        for refusal in &ack.refused {
            tracing::warn!(
                job = refusal.job_id,
                attempt = refusal.attempt,
                code = refusal.code,
                "a result was refused: {}",
                refusal.message
            );
        }
        self.report.refused += ack.refused.len() as u64;
        if ack.retry.is_empty() {
            self.again_backoff.reset();
            self.worker.lifetime.is_heard();
        } else {
            self.again_at = now + self.again_backoff.wait();
        }
    }
}

/// Never 0, which stands for a job that has not started.
fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |time| time.as_millis() as u64)
}
