//! Requests to a shard's reactor. Each has a channel for the reply. If the reactor drops it, the node is stopping.

use crate::model::calls::HeartbeatCall;
use crate::shared_state::awaiting::Caller;
use crate::shared_state::inbox::Inbox;
use bytes::Bytes;
use moso_proto::counts::Counts;
use moso_proto::v1::Resources;
use moso_queue::Fault;
use moso_queue::dispatch::caps::{Capped, QuotaCall, ShardQuota};
use moso_queue::dispatch::pick::{LeaseFilter, Recipient};
use moso_queue::dispatch::ready::Popped;
use moso_queue::meta::Object;
use moso_queue::records::command::{Command, JobResult, Outcome, Reply, is_submission};
use moso_queue::records::origin::Trace;
use moso_shard::jobs::{HeartbeatReply, Jobs, Wait};
use moso_shard::objects::Objects;
use moso_store::state::StateStore;
use std::convert::Infallible;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;

/// A leased job's body.
#[derive(Clone, Debug)]
pub enum Body {
    /// The body is in the store under this number: the job's own, or that of the array's task.
    Stored(u64),
    /// The body is not written to the store yet, or was read from it already.
    Here(Bytes),
}

#[derive(Clone, Debug)]
pub struct LeasedJob {
    pub seq: u64,
    pub body: Body,
    pub task: u64,
    /// Position in its task.
    pub index: u32,
    pub attempt: u32,
    /// Another attempt is allowed after this one.
    pub spare_attempt: bool,
    pub runs_once: bool,
    pub has_named_limit: bool,
    /// As [`moso_queue::Task::memory_limit_mib`].
    pub memory_limit_mib: Option<u32>,
    pub allows_overlap: bool,
    pub lost_workers: u32,
    pub trace: Option<Arc<Trace>>,
    pub body_type: Arc<str>,
    /// Only if its worker needs it.
    pub owner: Option<Arc<str>>,
    /// Maximum run time, s; 0: unlimited.
    pub wall_time_s: u32,
    /// Probable run time, s; 0: unknown.
    pub run_s: u32,
    pub priority: i32,
    pub needs: Resources,
    pub counts: Counts,
    pub queue: u32,
}

pub type CommandReply = oneshot::Sender<Result<Reply, Fault>>;

/// Jobs that a shard has leased. If this is dropped, the jobs still in it go back to the shard.
#[derive(Debug, Default)]
pub struct LeasedJobs {
    jobs: Vec<LeasedJob>,
    session: u64,
    inbox: Weak<Inbox<Request>>,
    /// The cap that prevented a lease because the shard's quota is used up.
    pub short: Option<Capped>,
}

impl LeasedJobs {
    /// Ends the attempt of one of the jobs on behalf of its worker.
    pub fn end(&self, result: JobResult) {
        let bytes = Command::Results { session: self.session, results: vec![result] }.to_bytes().into();
        if let Some(inbox) = self.inbox.upgrade() {
            let _ = inbox.send_urgent(Request::Command { bytes, reply: oneshot::channel().0 });
        }
    }

    /// The first `count` jobs are on their way to the worker: they stay leased.
    pub fn delivered(mut self, count: usize) {
        self.jobs.drain(..count);
    }
}

impl Deref for LeasedJobs {
    type Target = [LeasedJob];

    fn deref(&self) -> &[LeasedJob] {
        &self.jobs
    }
}

impl DerefMut for LeasedJobs {
    fn deref_mut(&mut self) -> &mut [LeasedJob] {
        &mut self.jobs
    }
}

impl Drop for LeasedJobs {
    fn drop(&mut self) {
        if let (false, Some(inbox)) = (self.jobs.is_empty(), self.inbox.upgrade()) {
            let bytes = release(self.session, self.jobs.iter().map(|job| (job.seq, job.attempt)));
            // If the inbox is full, the leases simply expire.
            let _ = inbox.send_urgent(Request::Command { bytes, reply: oneshot::channel().0 });
        }
    }
}

/// The command by which a worker gives back jobs (number, attempt) without running them.
pub fn release(session: u64, jobs: impl Iterator<Item = (u64, u32)>) -> Bytes {
    let released = |(seq, attempt)| JobResult { seq, attempt, outcome: Outcome::Released, report: None, then: None };
    Command::Results { session, results: jobs.map(released).collect() }.to_bytes().into()
}

/// Sends leased jobs to the request that asked for them. If that has been dropped, they go back to the shard.
pub struct LeaseReply {
    answer: oneshot::Sender<Result<LeasedJobs, Fault>>,
    session: u64,
    /// Weak, because the reply itself waits in this inbox.
    inbox: Weak<Inbox<Request>>,
}

impl LeaseReply {
    /// Creates the reply to a request of `session` to the shard of `inbox`, and its receiver.
    pub fn new(session: u64, inbox: Weak<Inbox<Request>>) -> (Self, oneshot::Receiver<Result<LeasedJobs, Fault>>) {
        let (answer, receiver) = oneshot::channel();
        (LeaseReply { answer, session, inbox }, receiver)
    }

    /// The same reply, but jobs go back to the shard of this inbox.
    pub fn from(self, inbox: Weak<Inbox<Request>>) -> Self {
        LeaseReply { inbox, ..self }
    }

    pub fn send(self, jobs: Result<Vec<LeasedJob>, Fault>) {
        let LeaseReply { answer, session, inbox } = self;
        let _ = answer.send(jobs.map(|jobs| LeasedJobs { jobs, session, inbox, short: None }));
    }

    /// Replies without jobs. `short` is the cap that prevented a lease, if any.
    pub fn none(self, short: Option<Capped>) {
        let mut none = LeasedJobs::default();
        none.short = short;
        let _ = self.answer.send(Ok(none));
    }
}

/// A group's current state, confirmed by a quorum.
pub struct ConfirmedState<'a, M: moso_shard::Machine = Jobs> {
    /// Live jobs and tasks, or the operator's objects.
    pub machine: &'a M::State,
    /// What only this replica has in memory, such as unwritten changes.
    pub volatile: &'a M,
    /// Everything acknowledged before: for jobs also bodies, status logs and ended jobs.
    pub store: &'a Arc<StateStore>,
}

/// Runs on the reactor; `None`: this replica does not lead.
pub type Query<M = Jobs> = Box<dyn FnOnce(Option<ConfirmedState<'_, M>>) + Send>;

/// A machine whose group takes requests.
pub trait Requested: moso_shard::Machine {
    /// The result of a command.
    type Done: Send;
    /// Requests that only this machine takes.
    type Own: Send;
}

impl Requested for Jobs {
    type Done = Reply;
    type Own = JobRequest;
}

impl Requested for Objects {
    type Done = Object;
    type Own = Infallible;
}

/// A request to a group.
pub enum Request<M: Requested = Jobs> {
    /// Proposes an encoded command.
    Command {
        /// Encoded [`moso_queue::Command`] or [`moso_queue::meta::MetaCommand`].
        bytes: Bytes,
        reply: oneshot::Sender<Result<M::Done, Fault>>,
    },
    Query(Query<M>),
    Own(M::Own),
}

/// A request to a shard of jobs.
pub enum JobRequest {
    /// A query for which the state is not written first, so the store lacks the unwritten changes.
    Peek(Query),
    /// Callers who wait for the ends of these jobs.
    Await(Vec<(u64, Caller)>),
    /// Ends an attempt for a worker without a session. The session that leased the job is used.
    Result {
        result: Box<JobResult>,
        reply: CommandReply,
    },
    /// Leases jobs that were taken from the ready index.
    Lease {
        popped: Vec<Popped>,
        to: Recipient,
        reply: LeaseReply,
    },
    /// Leases jobs of one task, regardless of shares and priorities.
    LeaseTask {
        filter: Box<LeaseFilter>,
        to: Recipient,
        reply: LeaseReply,
    },
    Quota {
        call: QuotaCall,
        reply: oneshot::Sender<Option<ShardQuota>>,
    },
    Heartbeat {
        call: HeartbeatCall,
        /// `None`: this node does not lead the shard.
        reply: oneshot::Sender<Option<HeartbeatReply>>,
    },
    /// Asks for the dependencies that this shard's tasks wait for.
    Waits(oneshot::Sender<Arc<Vec<Wait>>>),
    /// These dependencies are satisfied.
    Met(Vec<Wait>),
    /// Asks which of these tasks are not live. The reply begins with [`moso_queue::Machine::rounds`].
    Gone {
        tasks: Vec<u64>,
        reply: oneshot::Sender<(u64, Vec<u64>)>,
    },
}

impl Request {
    /// How full the inbox may be for this request, percent. It refuses submissions first, then leases, then reads.
    /// `None`: the request is urgent, as heartbeats and results are, and has separate room.
    pub fn inbox_percent(&self) -> Option<usize> {
        match self {
            Request::Command { bytes, .. } if is_submission(bytes) => Some(50),
            Request::Own(JobRequest::Lease { .. } | JobRequest::LeaseTask { .. }) => Some(70),
            Request::Query(_) | Request::Own(JobRequest::Peek(_) | JobRequest::Await(_) | JobRequest::Quota { .. }) => {
                Some(85)
            }
            Request::Own(JobRequest::Waits(_) | JobRequest::Met(_) | JobRequest::Gone { .. }) => Some(85),
            Request::Command { .. } | Request::Own(JobRequest::Result { .. } | JobRequest::Heartbeat { .. }) => None,
        }
    }

    /// Cost for the reactor, in units of well below a microsecond.
    pub fn work(&self) -> usize {
        match self {
            Request::Command { .. } | Request::Query(_) | Request::Own(JobRequest::Peek(_)) => 1,
            Request::Own(JobRequest::Result { .. } | JobRequest::Quota { .. } | JobRequest::Waits(_)) => 1,
            Request::Own(JobRequest::Await(callers)) => 1 + callers.len(),
            Request::Own(JobRequest::Met(waits)) => 1 + waits.len(),
            Request::Own(JobRequest::Gone { tasks, .. }) => 1 + tasks.len(),
            Request::Own(JobRequest::Lease { popped, .. }) => 1 + popped.len(),
            // Usually examines only a few more jobs than it leases.
            Request::Own(JobRequest::LeaseTask { filter, .. }) => 1 + 4 * filter.max,
            Request::Own(JobRequest::Heartbeat { call, .. }) => 1 + call.beats.len(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn job(seq: u64) -> LeasedJob {
        let body = Body::Here(Bytes::new());
        let needs = Resources::default();
        LeasedJob {
            counts: Counts::new(),
            seq,
            body,
            task: 1,
            index: 0,
            attempt: 2,
            spare_attempt: false,
            runs_once: false,
            has_named_limit: false,
            memory_limit_mib: None,
            allows_overlap: false,
            lost_workers: 0,
            trace: None,
            body_type: "".into(),
            owner: None,
            wall_time_s: 0,
            run_s: 0,
            priority: 0,
            needs,
            queue: 1,
        }
    }

    /// Session and jobs of the next request, if it gives leases of attempt 2 back.
    pub(crate) fn released(inbox: &Inbox<Request>) -> Option<(u64, Vec<u64>)> {
        let Some((Request::Command { bytes, .. }, _)) = inbox.take() else { return None };
        let Ok(Command::Results { session, results }) = Command::decode(bytes) else { return None };
        assert!(results.iter().all(|result| result.outcome == Outcome::Released && result.attempt == 2));
        Some((session, results.iter().map(|result| result.seq).collect()))
    }

    #[test]
    fn jobs_that_are_not_delivered_go_back() {
        let inbox = Arc::new(Inbox::new(8, 1, Arc::default()));
        let (reply, mut answer) = LeaseReply::new(7, Arc::downgrade(&inbox));
        reply.send(Ok((1..=3).map(job).collect()));
        answer.try_recv().unwrap().unwrap().delivered(2);
        assert_eq!(released(&inbox), Some((7, vec![3])));

        let (reply, mut answer) = LeaseReply::new(7, Arc::downgrade(&inbox));
        reply.send(Ok(vec![job(4)]));
        answer.try_recv().unwrap().unwrap().delivered(1);
        assert!(inbox.is_empty());
    }
}
