//! The main loop of a worker: one task that owns the session and the leases.

mod advice;
mod leases;
mod link;
mod offer;
mod output;
mod results;
mod stuck;
mod turn;

use crate::error::{Error, Result};
use crate::net::retry::Backoff;
use crate::net::wire::Wire;
use crate::session::Session;
use crate::worker::doubt::Doubt;
use crate::worker::handlers::{Done, Handlers};
use crate::worker::held::Held;
use crate::worker::job::Job;
use crate::worker::lifetime::Leaving;
use crate::worker::output::EndedBuffers;
use crate::worker::prefetch::Prefetch;
use crate::worker::restraint::Restraint;
use crate::worker::withheld::Withheld;
use crate::worker::{Control, Worker, WorkerReport};
use advice::{Advice, Opened};
use futures::future::BoxFuture;
use moso_proto::v1::{JobResult, NodeFrame, WorkerStatus};
use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::Sleep;

/// Without an answer to a recalled request after this time, the node must have forgotten it.
const RECALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Heartbeat interval of a worker without jobs.
const HEARTBEAT_IDLE: Duration = Duration::from_secs(15);
/// When to repeat a complete heartbeat that some shard could not process. The pause doubles, because the node may
/// be busy with a crowd of workers that have moved.
const SETTLE_AGAIN: Duration = Duration::from_secs(1);

type Connecting = BoxFuture<'static, Result<Wire>>;

/// The loop passes through its futures several times for each job, so large values and rare steps are boxed.
enum Event {
    Frame(Result<Box<NodeFrame>>),
    Wire(Result<Box<Wire>>),
    Opened(Opened),
    Done(Vec<Done>),
    Control,
    /// A job has new progress, which may be sent at this time.
    Progress(Instant),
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
    advice: Advice,
    settle_pause: Duration,
    doubt: Doubt,
    held: Held,
    /// The held jobs that have not started.
    prefetch: Prefetch,
    /// Jobs to hand to the handlers, together, since that wakes another thread.
    starting: Vec<Job>,
    /// [Suspects](crate::worker::suspects) that have their slots, and when they start.
    delayed: VecDeque<(Instant, Job)>,
    /// Results for the next turn, and since when the first one has been waiting.
    results: Vec<JobResult>,
    results_since: Option<Instant>,
    withheld: Withheld,
    ended_output: EndedBuffers,
    asked_at: Instant,
    /// When jobs last arrived, and how long the last job to end had run.
    leased_at: Instant,
    last_run_time: Duration,
    /// The last request was for jobs to prefetch.
    asked_ahead: bool,
    /// What it offered. `None`: the next request must state the offer.
    offered: Option<offer::Offer>,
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
    /// Says which handlers the worker has given up on.
    stuck: Option<String>,
    /// Why the last attempt to reach a node has failed.
    unreached: Option<Error>,
    /// The worker waits no longer for the cluster to record its results.
    has_given_up: bool,
    is_time_up: bool,
    /// When the shutdown timeout ends.
    abort_at: Option<Instant>,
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
        self.failure.is_some()
            || self.stuck.is_some()
            || !self.held.stuck().is_empty()
            || self.control() != Control::Run
    }

    /// Whether the cluster has yet to acknowledge the result of a job that has ended.
    fn has_results(&self) -> bool {
        !self.results.is_empty() || !self.withheld.is_empty() || self.session.unacked() > 0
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
            advice: Advice::default(),
            settle_pause: SETTLE_AGAIN,
            doubt: Doubt::default(),
            starting: Vec::new(),
            delayed: VecDeque::new(),
            results: Vec::new(),
            results_since: None,
            withheld: Withheld::default(),
            ended_output: EndedBuffers::default(),
            asked_at: now,
            leased_at: now,
            last_run_time: Duration::MAX,
            asked_ahead: false,
            offered: None,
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
            stuck: None,
            unreached: None,
            has_given_up: false,
            is_time_up: false,
            abort_at: None,
            status: None,
            status_at: Some(now),
            status_checked_at: now,
            report: WorkerReport::default(),
        }
    }

    pub async fn until_drained(mut self) -> Result<WorkerReport> {
        let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
        while !self.is_done() {
            let now = Instant::now();
            self.move_if_due(now);
            self.change_streams_if_quiet(now).await;
            self.refresh_nodes_if_due(now);
            self.send_turn(now).await;
            self.send_output().await;
            self.leave_if_due(Instant::now());
            if self.has_given_up && self.is_done() {
                break;
            }
            let event = self.next_event(timer.as_mut()).await;
            let now = Instant::now();
            if !matches!(event, Event::Wake) {
                self.check_status(now);
            }
            self.on_event(event, now).await;
            let now = Instant::now();
            while let Ok(done) = self.handlers.done.try_recv() {
                done.into_iter().for_each(|done| self.on_done(done, now));
            }
            while let Some(result) = self.withheld.pop(self.control() == Control::Evict, now) {
                self.push(result, now);
            }
            let fenced = self.held.fence(now);
            if fenced > 0 {
                tracing::warn!(fenced, "stopping jobs because their heartbeats are not answered");
            }
            self.held.time_out(now);
            self.start_delayed(now);
            self.start_prefetched(now);
            self.hand_over(now);
            self.watch_stuck(now);
        }
        if self.connecting.is_none()
            && !self.has_given_up
            && let Err(error) = self.session.close().await
        {
            tracing::debug!(%error, "cannot notify the node that the session is ending");
        }
        if let Some(message) = self.stuck {
            self.handlers.abandon(message.clone());
            return Err(Error::Stuck { message });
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

    async fn next_event(&mut self, mut timer: Pin<&mut Sleep>) -> Event {
        let now = Instant::now();
        let wake = tokio::time::Instant::from_std(self.wake_at(now));
        // Setting a timer can cost a system call, whereas waking up early does no harm.
        if wake < timer.deadline() || timer.is_elapsed() {
            timer.as_mut().reset(wake);
        }
        let progress_at = self.held.progress_at(now).unwrap_or(self.heartbeat_at);
        let is_early = progress_at < self.heartbeat_at;
        let Run { held, session, connecting, advice, handlers, control, .. } = self;
        let link = async {
            match connecting {
                Some(connecting) => Event::Wire(connecting.await.map(Box::new)),
                None => Event::Frame(session.next().await.map(Box::new)),
            }
        };
        tokio::select! {
            event = link => event,
            opened = advice.opened() => Event::Opened(opened),
            Some(done) = handlers.done.recv() => Event::Done(done),
            Ok(()) = control.changed() => Event::Control,
            () = held.progress_changed(), if is_early => Event::Progress(progress_at),
            () = timer => Event::Wake,
        }
    }

    async fn on_event(&mut self, event: Event, now: Instant) {
        match event {
            Event::Frame(Ok(frame)) => self.on_frame(*frame, now),
            Event::Frame(Err(error)) => self.on_broken(error),
            Event::Wire(Ok(wire)) => Box::pin(self.on_wire(*wire, now)).await,
            Event::Wire(Err(error)) => self.on_no_wire(error),
            Event::Opened(opened) => self.on_opened(opened, now),
            Event::Done(done) => done.into_iter().for_each(|done| self.on_done(done, now)),
            Event::Control => self.on_control(now),
            Event::Progress(at) => self.heartbeat_at = at,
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
        for query in frame.output_queries {
            self.on_output_query(query);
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
        if !frame.advised_node.is_empty() {
            self.on_advice(&frame.advised_node, now);
        }
        self.count_frame(now);
        if frame.drain {
            self.on_dismissal(now);
        }
    }
}

/// Never 0, which stands for a job that has not started.
fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |time| time.as_millis() as u64)
}
