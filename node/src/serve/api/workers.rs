//! The API for workers. Each stream belongs to a session. A worker's frame may contain results, heartbeats and a lease
//! request, and replies that are ready at the same time share a frame.

mod acks;
mod progress;

use super::caller::{caller, over_now};
use super::check;
use super::frames::{Measured, fault_of, measured, merge, push_into, read, refusal, settle, split, tobekilled};
use crate::cluster::dispatch::{Ask, Dispatcher, Leased, Leases};
use crate::cluster::router::{Router, unknown};
use crate::directory::crew::Seen;
use crate::directory::sessions::{PUSHES, Push, STREAMS_MAX, Sessions};
use crate::model::calls::HeartbeatCall;
use crate::model::limits::{CALL_BEGIN_MAX, SLOW_MAX, STREAM_WINDOW_BYTES};
use crate::serve::gate::line::Line;
use crate::serve::gate::{Gate, Held, Reason, share};
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status};
use acks::{HeldAcks, Serving};
use moso_proto::object::kind;
use moso_proto::pool::is_pool;
use moso_proto::v1::{self, workers_server::Workers};
use moso_proto::{Code, JobId, TaskId};
use moso_queue::Fault;
use moso_queue::command::{Command, JobResult};
use moso_queue::filter::WorkerOffer;
use moso_queue::limits::{LEASE_JOBS_MAX, RESULTS_MAX, TAGS_MAX};
use moso_queue::rights::Principal;
use progress::{InProgress, Part};
use prost::Message as _;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

/// Frames queued for a worker. Each may contain the bodies of many jobs. The session ends if the worker does not read
/// them.
const SEND_QUEUE: usize = 4;
/// Lease requests of a session that have not ended. One of them is active, and those that it replaced are ending.
const LEASINGS_MAX: usize = 64;
/// Jobs in one heartbeat.
const BEATS_MAX: usize = 100_000;
/// Longest wait of a lease request.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Queues in one lease request.
const QUEUES_MAX: usize = 1_000;

/// A frame to a worker.
struct Out {
    frame: Result<v1::NodeFrame, Status>,
    /// Put into the frame when the stream takes it.
    leases: Leases,
    /// Memory for the frame.
    held: Held,
}

impl Out {
    fn new(frame: Result<v1::NodeFrame, Status>) -> Self {
        Out { frame, leases: Leases::default(), held: Held::default() }
    }
}

/// The reply to a lease request in progress, with the leases apart. Dropping this ends the request.
type Leasing = oneshot::Receiver<(v1::LeaseReply, Leases)>;

#[derive(Clone)]
pub struct WorkersApi {
    router: Arc<Router>,
    guard: Arc<Guard>,
    dispatcher: Arc<Dispatcher>,
    sessions: Arc<Sessions>,
    gate: Arc<Gate>,
}

impl WorkersApi {
    pub fn new(
        router: Arc<Router>,
        guard: Arc<Guard>,
        dispatcher: Arc<Dispatcher>,
        sessions: Arc<Sessions>,
        gate: Arc<Gate>,
    ) -> Self {
        WorkersApi { router, guard, dispatcher, sessions, gate }
    }
}

#[tonic::async_trait]
impl Workers for WorkersApi {
    type SessionStream = Frames;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerFrame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let who = caller(&request)?;
        let (send, frames) = mpsc::channel(SEND_QUEUE);
        let api = self.clone();
        tokio::spawn(async move {
            let line = request.extensions().get::<Arc<Line>>().cloned();
            let mut inbound = request.into_inner();
            if let Err(fault) = api.serve(who, &mut inbound, &send, line).await {
                let status = status(fault, &api.router.directory.meta.load());
                let _ = send.send_timeout(Out::new(Err(status)), SLOW_MAX).await;
            }
        });
        Ok(Response::new(Frames { frames, held: Held::default() }))
    }
}

/// The frames to a worker. Leases in frames that it never reads go back to their shards.
pub struct Frames {
    frames: mpsc::Receiver<Out>,
    /// Memory for the frame that is being sent.
    held: Held,
}

impl Stream for Frames {
    type Item = Result<v1::NodeFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.frames.poll_recv(context).map(|out| {
            // The previous frame has been sent.
            self.held = Held::default();
            let Out { mut frame, leases, held } = out?;
            self.held = held;
            if let Ok(v1::NodeFrame { lease: Some(reply), .. }) = &mut frame {
                reply.leases = leases.delivered();
            }
            Some(frame)
        })
    }
}

impl WorkersApi {
    async fn serve(
        &self,
        who: Arc<Principal>,
        inbound: &mut Streaming<v1::WorkerFrame>,
        send: &mpsc::Sender<Out>,
        line: Option<Arc<Line>>,
    ) -> Result<(), Fault> {
        let Ok(Ok(Some(first))) = tokio::time::timeout(CALL_BEGIN_MAX, inbound.message()).await else { return Ok(()) };
        let hello = first.hello.clone().ok_or_else(|| invalid("the first frame of a session must say hello"))?;
        if hello.session == 0 {
            return Err(invalid("the session number must not be zero"));
        }
        let name = match who.is_anyone() {
            true => hello.worker,
            false => format!("{}:{}", who.user, hello.worker),
        };
        let worker: Arc<str> = check::name("worker", &name)?.into();
        // No other caller can have the number that this returns.
        let (own, session_key) = self.guard.session(&who, hello.session, hello.key)?;
        if session_key != 0
            && send.send(Out::new(Ok(v1::NodeFrame { session_key, ..v1::NodeFrame::default() }))).await.is_err()
        {
            return Ok(());
        }
        let (pushes, mut pushed) = mpsc::channel(PUSHES);
        let ticket = self.sessions.open(own, pushes).ok_or_else(|| Fault {
            retry_after_ms: 5_000,
            ..Fault::new(Code::Busy, format!("this node already has {STREAMS_MAX} sessions: connect to another node"))
        })?;
        let seen = self.router.directory.crew.comes(own, worker.clone(), self.now_ms());
        let session = Session {
            api: self.clone(),
            number: own,
            line,
            worker,
            seen: seen.clone(),
            who,
            one_lease: Arc::default(),
            leasings: Arc::new(Semaphore::new(LEASINGS_MAX)),
        };
        let result = session.run(first, inbound, &mut pushed, send).await;
        self.sessions.close(own, ticket);
        self.router.directory.crew.goes(&seen);
        result
    }

    fn now_ms(&self) -> u64 {
        self.router.directory.clock.wall_ms()
    }
}

#[derive(Clone)]
struct Session {
    api: WorkersApi,
    number: u64,
    line: Option<Arc<Line>>,
    worker: Arc<str>,
    seen: Arc<Seen>,
    who: Arc<Principal>,
    /// Locked by the active lease request, so that it begins only after those that it replaced have ended.
    one_lease: Arc<Mutex<()>>,
    leasings: Arc<Semaphore>,
}

impl Session {
    async fn run(
        &self,
        first: v1::WorkerFrame,
        inbound: &mut Streaming<v1::WorkerFrame>,
        pushed: &mut mpsc::Receiver<Push>,
        send: &mpsc::Sender<Out>,
    ) -> Result<(), Fault> {
        let (mut parts, mut acks) = (InProgress::default(), HeldAcks::new());
        let mut leasing: Option<Leasing> = None;
        let mut reading = self.take(first, &mut parts, &mut leasing, &mut acks)?;
        let mut over = std::pin::pin!(self.api.guard.over(&self.who));
        loop {
            let mut out = v1::NodeFrame::default();
            let mut leases = Leases::default();
            let room = reading && parts.has_room(&self.api.gate);
            parts.keep_window(reading && !room, &self.api.gate)?;
            tokio::select! {
                // The worker is gone. Commands in progress complete by themselves, and the worker repeats the others.
                () = send.closed() => return Ok(()),
                // The caller's token has expired or they were locked out. Reconnecting checks that.
                () = &mut over => return Err(over_now()),
                frame = inbound.message(), if room => match frame {
                    Ok(Some(frame)) => reading = self.take(frame, &mut parts, &mut leasing, &mut acks)?,
                    Ok(None) => reading = false,
                    Err(_) => return Ok(()),
                },
                Some(part) = parts.next() => merge(&mut out, part),
                () = acks.due() => {}
                Some(push) = pushed.recv() => push_into(&mut out, push),
                (reply, leased) = answer(&mut leasing) => {
                    leasing = None;
                    (out.lease, leases) = (Some(reply), leased);
                }
            }
            // Everything else that is ready shares the frame.
            while let Some(Some(part)) = futures::FutureExt::now_or_never(parts.next()) {
                merge(&mut out, part);
            }
            if out.lease.is_none()
                && let Some((reply, leased)) = leasing.as_mut().and_then(|answer| answer.try_recv().ok())
            {
                leasing = None;
                (out.lease, leases) = (Some(reply), leased);
            }
            while let Ok(push) = pushed.try_recv() {
                push_into(&mut out, push);
            }
            if let Some(out) = acks.pass(out, reading)
                && !self.give(out, leases, send).await
            {
                return Ok(());
            }
            if !reading && parts.parts.is_empty() {
                return Ok(());
            }
        }
    }

    /// Queues a frame for the worker. `false`: the worker is gone or does not read.
    async fn give(&self, mut frame: v1::NodeFrame, mut leases: Leases, send: &mpsc::Sender<Out>) -> bool {
        let gate = &self.api.gate;
        if let Some(line) = &self.line
            && (!leases.is_empty() || frame.results.as_ref().is_some_and(|results| !results.accepted.is_empty()))
        {
            line.earn();
        }
        let mut held = Held::default();
        if let (false, Some(reply)) = (leases.is_empty(), &mut frame.lease) {
            match gate.hold(2 * leases.iter().map(v1::Lease::encoded_len).sum::<usize>(), share::LEASES) {
                Ok(room) => held = room,
                Err(fault) => {
                    let request_id = reply.request_id;
                    *reply = v1::LeaseReply { request_id, fault: Some(fault_of(&fault)), ..v1::LeaseReply::default() };
                    leases = Leases::default();
                }
            }
        }
        self.seen.takes(leases.len());
        let out = match send.try_send(Out { frame: Ok(frame), leases, held }) {
            Ok(()) => return true,
            Err(mpsc::error::TrySendError::Closed(_)) => return false,
            Err(mpsc::error::TrySendError::Full(out)) => out,
        };
        // Until there is room, the worker's stream is not read, and what it sends takes memory. If there is none, the
        // worker is disconnected at once. It reconnects with the same session.
        let Ok(_window) = gate.hold(STREAM_WINDOW_BYTES as usize, share::RUNNING) else { return false };
        match send.send_timeout(out, SLOW_MAX).await {
            Ok(()) => true,
            Err(error) => {
                if matches!(error, mpsc::error::SendTimeoutError::Timeout(_)) {
                    gate.refusals.count(Reason::SlowReader);
                }
                false
            }
        }
    }

    /// Starts the work that a frame causes. `false`: it was the last frame.
    fn take(
        &self,
        frame: v1::WorkerFrame,
        parts: &mut InProgress,
        leasing: &mut Option<Leasing>,
        acks: &mut HeldAcks,
    ) -> Result<bool, Fault> {
        self.seen.heard(self.api.now_ms());
        if !frame.results.is_empty() {
            self.seen.ends(frame.results.len());
            let bytes = frame.results.iter().map(prost::Message::encoded_len).sum();
            parts.push(self.results(frame.results)?, bytes);
        }
        if let Some(heartbeat) = frame.heartbeat {
            let bytes = heartbeat.encoded_len();
            parts.push(self.heartbeat(heartbeat, measured(frame.measures)?)?, bytes);
        }
        if let Some(request) = frame.lease {
            // A new request replaces the previous one.
            *leasing = None;
            let id = request.request_id;
            if request.max_jobs == 0 {
                let lease = Some(v1::LeaseReply { request_id: id, ..v1::LeaseReply::default() });
                parts.push(Box::pin(std::future::ready(v1::NodeFrame { lease, ..v1::NodeFrame::default() })), 0);
                return Ok(!frame.drained);
            }
            *leasing = Some(self.lease(request, acks.begin())?);
        }
        if frame.drained {
            *leasing = None;
            self.seen.says_goodbye();
        }
        Ok(!frame.drained)
    }

    async fn ask(&self, request: v1::LeaseRequest) -> Result<Ask, Fault> {
        if request.queues.is_empty() {
            return Err(invalid("a lease request must name at least one queue"));
        }
        if request.queues.len() > QUEUES_MAX || request.tags.len() > TAGS_MAX {
            return Err(Fault::new(
                Code::TooLarge,
                format!("at most {QUEUES_MAX} queues and {TAGS_MAX} tags in one lease request"),
            ));
        }
        self.may_take(&request)?;
        let queues = self.queue_ids(&request.queues).await?;
        if let Some(pool) = request.queues.iter().find(|queue| is_pool(queue)) {
            return Err(invalid(format!("a worker belongs to queues, each with its own name, not to {pool:?}")));
        }
        let mut tags: Vec<Box<str>> =
            request.tags.iter().map(|t| check::name("a tag", t).map(Box::from)).collect::<Result<_, _>>()?;
        tags.sort_unstable();
        let total = request.total.unwrap_or_default();
        let each = v1::Resources { cores: request.cores, memory_mib: request.memory_mib, disk_mib: request.disk_mib };
        let v1::Resources { cores, memory_mib, disk_mib } = each.least(total);
        let offer = WorkerOffer {
            cores,
            memory_mib,
            disk_mib,
            remaining_s: request.remaining_s,
            resource_type: check::name("resource_type", &request.resource_type)?.into(),
            tags,
            label: check::name("label", &request.label)?.into(),
            owner: check::name("owner", &request.owner)?.into(),
        };
        let capacity = match request.capacity {
            Some(v1::Resources { cores, memory_mib, disk_mib }) => {
                WorkerOffer { cores, memory_mib, disk_mib, ..offer.clone() }
            }
            None => offer.clone(),
        };
        let room =
            v1::Resources { cores: capacity.cores, memory_mib: capacity.memory_mib, disk_mib: capacity.disk_mib };
        self.seen.wants(&queues, room);
        Ok(Ask {
            queues,
            max: (request.max_jobs as usize).min(LEASE_JOBS_MAX),
            offer,
            capacity,
            total,
            task: (request.task_id != 0).then_some(TaskId(request.task_id)),
            session: self.number,
            request: request.request_id as u32,
            worker: self.worker.clone(),
            wait: Duration::from_millis(u64::from(request.wait_ms)).min(WAIT_MAX),
        })
    }

    async fn queue_ids(&self, names: &[String]) -> Result<Vec<u32>, Fault> {
        let meta = self.api.router.directory.meta.load_full();
        if let Some(ids) = names.iter().map(|name| Some(meta.queue(name)?.id)).collect() {
            return Ok(ids);
        }
        let named: Vec<_> = names.iter().map(|name| (kind::QUEUE, name.as_str())).collect();
        let meta = self.api.router.meta_with(&named).await?;
        names.iter().map(|name| meta.queue(name).map(|q| q.id).ok_or_else(|| unknown(kind::QUEUE, name))).collect()
    }

    /// Checks that the caller may take jobs from all requested queues.
    fn may_take(&self, request: &v1::LeaseRequest) -> Result<(), Fault> {
        let (guard, who) = (&self.api.guard, &self.who);
        guard.still_welcome(who)?;
        match request.queues.iter().find(|queue| !who.may_work(queue)) {
            None => Ok(()),
            Some(queue) => {
                let text = format!("user {} may not take jobs from the queue {queue:?}", who.user);
                Err(guard.forbid(who, "queue", text))
            }
        }
    }

    /// Leases jobs in the background, once earlier requests have ended.
    fn lease(&self, request: v1::LeaseRequest, serving: Serving) -> Result<Leasing, Fault> {
        let too_many = |_| Fault {
            retry_after_ms: 1_000,
            ..Fault::new(Code::Busy, format!("more than {LEASINGS_MAX} lease requests replace each other"))
        };
        let place = self.leasings.clone().try_acquire_owned().map_err(too_many)?;
        let (mut send, answer) = oneshot::channel();
        let session = self.clone();
        // Boxed, because spawning moves a future several times.
        tokio::spawn(Box::pin(async move {
            let (_place, _turn) = (place, session.one_lease.lock().await);
            if send.is_closed() {
                return;
            }
            let request_id = request.request_id;
            let mut serving = Some(serving);
            let leased = match session.ask(request).await {
                Ok(ask) => {
                    // Polled only while the request waits for work.
                    let gone = async {
                        drop(serving.take());
                        send.closed().await;
                    };
                    session.api.dispatcher.lease(&ask, gone).await
                }
                Err(fault) => Err(fault),
            };
            let (Leased { leases, unsettled }, fault) = match leased {
                Ok(leased) => (leased, None),
                Err(fault) => (Leased::default(), Some(fault_of(&fault))),
            };
            let reply = v1::LeaseReply { request_id, fault, unsettled, ..v1::LeaseReply::default() };
            let _ = send.send((reply, leases));
        }));
        Ok(answer)
    }

    fn heartbeat(&self, heartbeat: v1::Heartbeat, mut measured: Measured) -> Result<Part, Fault> {
        let v1::Heartbeat { seq, jobs, attempts, phases, settled_request } = heartbeat;
        if jobs.len() != attempts.len() || (!phases.is_empty() && phases.len() != jobs.len()) {
            return Err(invalid("a heartbeat's jobs, attempts and phases differ in number"));
        }
        if jobs.len() > BEATS_MAX {
            return Err(Fault::new(Code::TooLarge, format!("at most {BEATS_MAX} jobs in one heartbeat")));
        }
        self.seen.holds(jobs.len());
        let mut reply = v1::HeartbeatReply { seq, ..v1::HeartbeatReply::default() };
        let mut by_shard: BTreeMap<u16, Vec<(u64, u32, u8)>> = BTreeMap::new();
        for (at, (&job, &attempt)) in jobs.iter().zip(&attempts).enumerate() {
            let phase = phases.get(at).copied().unwrap_or(0).min(2) as u8;
            match JobId(job).shard() {
                Some(shard) => by_shard.entry(shard.0).or_default().push((JobId(job).seq(), attempt, phase)),
                None => reply.lost.push(job),
            }
        }
        let settled = (settled_request != 0).then_some(settled_request as u32);
        if settled.is_some() {
            // Shards without a job in this heartbeat may have leased jobs that the session does not know about.
            for slot in &self.api.router.directory.shards {
                by_shard.entry(slot.shard).or_default();
            }
        }
        let (router, session, line) = (self.api.router.clone(), self.number, self.line.clone());
        Ok(Box::pin(async move {
            reply.settled = settled.is_some();
            let asked = by_shard.into_iter().map(|(shard, beats)| {
                let (router, measured) = (&router, measured.remove(&shard).unwrap_or_default());
                async move {
                    let jobs: Vec<u64> = beats.iter().map(|b| b.0).collect();
                    (shard, jobs, router.heartbeat(shard, HeartbeatCall { session, beats, settled, measured }).await)
                }
            });
            let mut commands = Vec::new();
            for (shard, jobs, answer) in futures::future::join_all(asked).await {
                let id = |seq: u64| moso_proto::ShardId(shard).id(seq);
                match answer {
                    None => {
                        reply.settled = false;
                        reply.unknown.extend(jobs.into_iter().map(id));
                    }
                    Some((lost, kill, settled)) => {
                        reply.settled &= settled;
                        reply.lost.extend(lost.into_iter().map(id));
                        commands.extend(kill.into_iter().map(|(seq, attempt)| tobekilled(id(seq), attempt)));
                    }
                }
            }
            if let Some(line) = line.filter(|_| reply.lost.len() + reply.unknown.len() < jobs.len()) {
                line.earn();
            }
            v1::NodeFrame { heartbeat: Some(reply), commands, ..v1::NodeFrame::default() }
        }))
    }

    fn results(&self, results: Vec<v1::JobResult>) -> Result<Part, Fault> {
        if results.len() > RESULTS_MAX {
            return Err(Fault::new(Code::TooLarge, format!("at most {RESULTS_MAX} results in one frame")));
        }
        let mut ack = v1::ResultAck::default();
        let mut by_shard: BTreeMap<u16, Vec<JobResult>> = BTreeMap::new();
        for result in results {
            let id = JobId(result.job_id);
            match (id.shard().filter(|s| usize::from(s.0) <= self.api.router.directory.shards.len()), read(result)) {
                (Some(shard), Ok(result)) => by_shard.entry(shard.0).or_default().push(result),
                (None, _) => ack.refused.push(refusal(id.0, 0, Code::NotFound, "no shard has a job with this number")),
                (_, Err(fault)) => ack.refused.push(refusal(id.0, 0, fault.code, &fault.message)),
            }
        }
        let (router, session) = (self.api.router.clone(), self.number);
        Ok(Box::pin(async move {
            let parts =
                by_shard.into_iter().flat_map(|(shard, results)| split(results).into_iter().map(move |r| (shard, r)));
            let sent = parts.map(|(shard, results)| {
                let router = &router;
                async move {
                    let ids: Vec<(u64, u32)> = results.iter().map(|r| (r.seq, r.attempt)).collect();
                    let command = Command::Results { session, results }.to_bytes();
                    (shard, ids, router.command(shard, command.into()).await)
                }
            });
            for (shard, ids, answer) in futures::future::join_all(sent).await {
                settle(&router.directory.counters, shard, &ids, answer, &mut ack);
            }
            v1::NodeFrame { results: Some(ack), ..v1::NodeFrame::default() }
        }))
    }
}

/// Waits for the reply to the lease request in progress. Never completes if there is none.
async fn answer(leasing: &mut Option<Leasing>) -> (v1::LeaseReply, Leases) {
    match leasing {
        Some(leasing) => match leasing.await {
            Ok(reply) => reply,
            Err(_) => std::future::pending().await,
        },
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::dispatch::tests::{alone, leases};
    use crate::directory::request::tests::released;
    use futures::StreamExt as _;

    fn frame(router: &Arc<Router>) -> Out {
        let reply = v1::LeaseReply { request_id: 1, ..v1::LeaseReply::default() };
        let frame = v1::NodeFrame { lease: Some(reply), ..v1::NodeFrame::default() };
        Out { frame: Ok(frame), leases: leases(router), held: Held::default() }
    }

    #[tokio::test]
    async fn leases_in_unread_frames_go_back() {
        let (router, inbox) = alone().await;
        let (send, frames) = mpsc::channel(SEND_QUEUE);
        let mut frames = Frames { frames, held: Held::default() };
        send.send(frame(&router)).await.unwrap_or_else(|_| panic!("the stream is open"));
        send.send(frame(&router)).await.unwrap_or_else(|_| panic!("the stream is open"));
        let read = frames.next().await.unwrap().unwrap();
        assert_eq!(read.lease.unwrap().leases.len(), 1);
        assert!(inbox.is_empty());
        drop(frames);
        tokio::task::yield_now().await;
        assert_eq!(released(&inbox), Some((7, vec![5])));
        assert!(inbox.is_empty(), "leases in the first frame belong to the worker");
    }
}
