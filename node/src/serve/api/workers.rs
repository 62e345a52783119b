//! The API for workers. Each stream belongs to a session. A worker's frame may contain results, heartbeats and a lease
//! request, and replies that are ready at the same time share a frame.

mod acks;
mod advice;
mod leasing;
mod lost_output;
mod progress;
mod stream;

use super::caller::{caller, identify_direct, over_now};
use super::frames::{
    Measured, ShardMeasures, fault_of, fill, measured, merge, push_into, read, refusal, settle, split, tobekilled,
};
use super::{check, offer};
use crate::coordination::dispatch::{Dispatcher, Leases};
use crate::coordination::router::Router;
use crate::model::calls::{HeartbeatAnswer, HeartbeatCall};
use crate::net::tls::MaybeTlsStream;
use crate::net::woken::Woken;
use crate::serve::gate::connection::{Connection, Guarded};
use crate::serve::gate::direct::DirectCall;
use crate::serve::gate::{Gate, Held, Reason, share};
use crate::serve::identity::Guard;
use crate::serve::status::{invalid, status};
use crate::shared_state::Counters;
use crate::shared_state::registry::Seen;
use crate::shared_state::sessions::reads::OutputReads;
use crate::shared_state::sessions::{PUSHES, Push, STREAMS_MAX, Sessions};
use acks::HeldAcks;
use leasing::{Leasing, Requests};
use moso_base::limits::{CALL_BEGIN_MAX, SLOW_MAX, STREAM_WINDOW_BYTES};
use moso_proto::v1::{self, workers_server::Workers};
use moso_proto::{Code, JobId};
use moso_queue::Fault;
use moso_queue::base::limits::RESULTS_MAX;
use moso_queue::dispatch::locality::Window;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Command, JobResult};
use parking_lot::Mutex;
use progress::InProgress;
use prost::Message as _;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use stream::{Frames, Gone, Out, Stream, Transport};
use tokio::sync::{Semaphore, mpsc};
use tonic::{Request, Response, Status, Streaming};

/// Maximum jobs in one heartbeat.
const BEATS_MAX: usize = 100_000;
/// Maximum heartbeats that ask every shard for lost leases at the same time. Further ones only renew their leases, and
/// their workers ask again later. Otherwise the workers of a stopped node would crowd out each other's heartbeats.
const SETTLING_MAX: usize = 8;

#[derive(Clone)]
pub struct WorkersApi {
    router: Arc<Router>,
    guard: Arc<Guard>,
    dispatcher: Arc<Dispatcher>,
    sessions: Arc<Sessions>,
    gate: Arc<Gate>,
    settling: Arc<Semaphore>,
    storing_output: Arc<Semaphore>,
}

impl WorkersApi {
    pub fn new(
        router: Arc<Router>,
        guard: Arc<Guard>,
        dispatcher: Arc<Dispatcher>,
        sessions: Arc<Sessions>,
        gate: Arc<Gate>,
    ) -> Self {
        let settling = Arc::new(Semaphore::new(SETTLING_MAX));
        let storing_output = Arc::new(Semaphore::new(lost_output::STORING_MAX));
        WorkersApi { router, guard, dispatcher, sessions, gate, settling, storing_output }
    }
}

#[moso_async_impl::async_impl]
impl Workers for WorkersApi {
    type SessionStream = Frames;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerFrame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let who = caller(&request)?;
        let ((send, frames), connection) = (Frames::new(), request.extensions().get::<Arc<Connection>>().cloned());
        tokio::spawn(self.clone().serve(who, Transport::Grpc(request.into_inner(), send), connection));
        Ok(Response::new(frames))
    }
}

impl WorkersApi {
    /// Serves the session of a [direct](moso_proto::direct) connection.
    pub async fn serve_direct(self, io: Guarded<MaybeTlsStream>) {
        let Some((mut call, authorization)) = DirectCall::begin(io, self.gate.clone()).await else { return };
        let connection = call.connection().clone();
        match identify_direct(&self.guard, &connection, &authorization) {
            Ok(who) => {
                Counters::add(&self.router.node_state.counters.direct_sessions, 1);
                call.accept();
                self.serve(who, Transport::Direct(call), Some(connection)).await;
            }
            Err(status) => call.end(Some(status.message())).await,
        }
    }

    async fn serve(self, who: Arc<Principal>, transport: Transport, connection: Option<Arc<Connection>>) {
        let mut stream = Stream::new(transport).await;
        let fault = self.run_session(who, &mut stream, connection).await.err();
        stream.end(fault.map(|fault| status(fault, &self.router.node_state.meta.load()))).await;
    }

    async fn run_session(
        &self,
        who: Arc<Principal>,
        stream: &mut Stream,
        connection: Option<Arc<Connection>>,
    ) -> Result<(), Fault> {
        let first = tokio::time::timeout(CALL_BEGIN_MAX, poll_fn(|_| stream.poll_frame(true))).await;
        let Ok(Ok(Some(first))) = first else { return Ok(()) };
        let hello = first.hello.clone().ok_or_else(|| invalid("the first frame of a session must be a hello frame"))?;
        if hello.session == 0 {
            return Err(invalid("the session number must not be zero"));
        }
        let name = match who.is_anyone() {
            true => hello.worker,
            false => format!("{}:{}", who.responsible(), hello.worker),
        };
        let worker: Arc<str> = check::name("worker", &name)?.into();
        // No other caller can have the number that this returns.
        let (own, session_key) = self.guard.session(&who, hello.session, hello.key)?;
        let frame = v1::NodeFrame { session_key, ..v1::NodeFrame::default() };
        if session_key != 0 && stream.send(Out { frame, ..Out::default() }).await.is_err() {
            return Ok(());
        }
        let (pushes, mut pushed) = mpsc::channel(PUSHES);
        let ticket = self.sessions.open(own, pushes).ok_or_else(|| Fault {
            retry_after_ms: 5_000,
            ..Fault::new(
                Code::Busy,
                format!("this node has reached its limit of {STREAMS_MAX} sessions: connect to another node"),
            )
        })?;
        connection.iter().for_each(|connection| connection.note_session());
        let seen = self.router.node_state.dispatch.registry().comes(own, worker.clone(), self.now_ms());
        let session = Arc::new(Session {
            api: self.clone(),
            number: own,
            connection,
            worker,
            seen: seen.clone(),
            who,
            requests: Requests::default(),
            // Only a `Worker` serves output. A program that drives a session itself cannot set this.
            reads_all_replies: hello.serves_output,
            reads: Mutex::new(OutputReads::new(hello.serves_output)),
        });
        let result = session.run(first, stream, &mut pushed).await;
        self.sessions.close(own, ticket);
        self.router.node_state.dispatch.registry().goes(&seen);
        result
    }

    fn now_ms(&self) -> u64 {
        self.router.node_state.clock.wall_ms()
    }
}

struct Session {
    api: WorkersApi,
    number: u64,
    connection: Option<Arc<Connection>>,
    worker: Arc<str>,
    seen: Arc<Seen>,
    who: Arc<Principal>,
    requests: Requests,
    /// Whether the worker also takes the jobs of a request that it has replaced.
    reads_all_replies: bool,
    reads: Mutex<OutputReads>,
}

impl Session {
    async fn run(
        self: &Arc<Self>,
        first: v1::WorkerFrame,
        stream: &mut Stream,
        pushed: &mut mpsc::Receiver<Push>,
    ) -> Result<(), Fault> {
        let (mut parts, mut acks, mut window) = (InProgress::default(), HeldAcks::new(), Window::default());
        let mut leasing = Leasing::new(Woken::new().await);
        let mut reading = self.take(first, &mut parts, &mut leasing, &mut acks)?;
        let (mut over, mut closed) = (pin!(self.api.guard.over(&self.who)), pin!(stream.closed()));
        // These seldom happen, so one flag says whether to look at any of them.
        let seldom = Woken::new().await;
        loop {
            let mut out = v1::NodeFrame::default();
            let mut leases = Leases::default();
            let room = reading && parts.has_room(&self.api.gate);
            parts.keep_window(reading && !room, &self.api.gate)?;
            let mut push_or_end = |context: &mut Context<'_>| {
                if closed.as_mut().poll(context).is_ready() {
                    // The worker is gone. Commands in progress complete by themselves, and the worker repeats the others.
                    Poll::Ready(ControlFlow::Break(Ok(())))
                } else if over.as_mut().poll(context).is_ready() {
                    // The caller's token has expired or they were locked out. Reconnecting checks that.
                    Poll::Ready(ControlFlow::Break(Err(over_now())))
                } else {
                    ready!(pushed.poll_recv(context)).map_or(Poll::Pending, |push| ControlFlow::Continue(push).into())
                }
            };
            tokio::select! {
                happened = poll_fn(|_| seldom.poll(&mut push_or_end)) => match happened {
                    ControlFlow::Break(end) => return end,
                    ControlFlow::Continue(first) => {
                        for push in std::iter::successors(Some(first), |_| pushed.try_recv().ok()) {
                            push_into(&mut out, push, &mut self.reads.lock());
                        }
                    }
                },
                frame = poll_fn(|_| stream.poll_frame(room)) => match frame {
                    Ok(Some(frame)) => {
                        reading = self.take(frame, &mut parts, &mut leasing, &mut acks)?;
                        if reading {
                            continue;
                        }
                    }
                    Ok(None) => reading = false,
                    Err(Gone) => return Ok(()),
                },
                Some(part) = parts.next() => merge(&mut out, part),
                () = acks.due() => {}
                (reply, leased) = poll_fn(|_| leasing.poll()) => (out.lease, leases) = (Some(reply), leased),
            }
            // Everything else that is ready shares the frame.
            fill(&mut out, std::iter::from_fn(|| futures::FutureExt::now_or_never(parts.next()).flatten()));
            if out.lease.is_none()
                && let Poll::Ready((reply, leased)) = leasing.poll()
            {
                (out.lease, leases) = (Some(reply), leased);
            }
            if let Some(mut out) = acks.pass(out, reading) {
                self.advise(&mut out, &mut window);
                if self.give(out, leases, stream, &mut leasing).await.is_err() {
                    return Ok(());
                }
            }
            if !reading && parts.parts.is_empty() {
                return Ok(());
            }
        }
    }

    /// Queues a frame for the worker. Fails if the worker is gone or does not read.
    async fn give(
        &self,
        mut frame: v1::NodeFrame,
        mut leases: Leases,
        stream: &mut Stream,
        leasing: &mut Leasing,
    ) -> Result<(), Gone> {
        let gate = &self.api.gate;
        if let Some(connection) = &self.connection
            && (!leases.is_empty() || frame.results.as_ref().is_some_and(|results| !results.accepted.is_empty()))
        {
            connection.earn();
        }
        let mut held = Held::default();
        if let (false, Some(reply)) = (leases.is_empty(), &mut frame.lease) {
            match gate.hold(2 * leases.iter().map(v1::Lease::encoded_len).sum::<usize>(), share::LEASES) {
                Ok(room) => held = room,
                Err(fault) => {
                    let v1::LeaseReply { request_id, unsettled, .. } = *reply;
                    *reply = v1::LeaseReply {
                        request_id,
                        unsettled,
                        fault: Some(fault_of(&fault)),
                        ..v1::LeaseReply::default()
                    };
                    leases = Leases::default();
                }
            }
        }
        self.seen.takes(leases.len());
        let Some(out) = stream.try_send(Out { frame, leases, held })? else { return Ok(()) };
        // Until there is room, the worker's stream is not read, and what it sends takes memory. If there is none, the
        // worker is disconnected at once. It reconnects with the same session.
        let _window = gate.hold(STREAM_WINDOW_BYTES as usize, share::RUNNING).or(Err(Gone))?;
        leasing.detach();
        tokio::time::timeout(SLOW_MAX, stream.send(out)).await.unwrap_or_else(|_| {
            gate.refusals.count(Reason::SlowReader);
            Err(Gone)
        })
    }

    /// Starts the work that a frame causes. `false`: it was the last frame.
    fn take(
        self: &Arc<Self>,
        frame: v1::WorkerFrame,
        parts: &mut InProgress,
        leasing: &mut Leasing,
        acks: &mut HeldAcks,
    ) -> Result<bool, Fault> {
        self.seen.heard(self.api.now_ms());
        if let Some(status) = frame.status {
            self.seen.says(offer::status(status)?, self.api.now_ms());
        }
        if frame.moved {
            self.seen.says_goodbye();
        }
        frame.output_answers.into_iter().for_each(|answer| self.reads.lock().answer(answer));
        frame.lost_outputs.into_iter().try_for_each(|lost| self.keep_lost_output(lost))?;
        if !frame.results.is_empty() {
            self.seen.ends(frame.results.len());
            let bytes = frame.results.iter().map(prost::Message::encoded_len).sum();
            parts.push(self.results(frame.results)?, bytes);
        }
        if let Some(heartbeat) = frame.heartbeat {
            let bytes = heartbeat.encoded_len() + frame.measures.as_ref().map_or(0, prost::Message::encoded_len);
            parts.push(self.heartbeat(heartbeat, measured(frame.measures)?, frame.drained)?, bytes);
        }
        if let Some(request) = frame.lease {
            let id = request.request_id;
            if request.max_jobs == 0 {
                leasing.end();
                let lease = Some(v1::LeaseReply { request_id: id, ..v1::LeaseReply::default() });
                parts.push(std::future::ready(v1::NodeFrame { lease, ..v1::NodeFrame::default() }), 0);
                return Ok(!frame.drained);
            }
            leasing.begin(self.clone(), request, acks.begin())?;
        }
        if frame.drained {
            leasing.end();
            self.seen.says_goodbye();
            self.api.router.node_state.dispatch.places().left(&crate::shared_state::places::machine(&self.worker));
        }
        Ok(!frame.drained)
    }

    fn heartbeat(
        &self,
        heartbeat: v1::Heartbeat,
        mut measured: Measured,
        is_last: bool,
    ) -> Result<impl Future<Output = v1::NodeFrame> + use<>, Fault> {
        let v1::Heartbeat { seq, jobs, attempts, phases, settled_request } = heartbeat;
        if jobs.len() != attempts.len() || (!phases.is_empty() && phases.len() != jobs.len()) {
            return Err(invalid("the lists of jobs, attempts and phases in a heartbeat must have the same length"));
        }
        if jobs.len() > BEATS_MAX {
            return Err(Fault::new(Code::TooLarge, format!("at most {BEATS_MAX} jobs are allowed in one heartbeat")));
        }
        // Phase 0 is that of a job that has ended, or has yet to start.
        self.seen.holds(jobs.len() - phases.iter().filter(|phase| **phase == 0).count());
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
        let permit = settled.and_then(|_| self.api.settling.clone().try_acquire_owned().ok());
        let settled = settled.filter(|_| permit.is_some() || is_last);
        if settled.is_some() {
            // Shards without a job in this heartbeat may have leased jobs that the session does not know about.
            for slot in self.api.router.node_state.shards.iter() {
                by_shard.entry(slot.shard).or_default();
            }
        }
        let (router, session, connection) = (self.api.router.clone(), self.number, self.connection.clone());
        Ok(async move {
            let _permit = permit;
            reply.settled = settled.is_some();
            let (mut asked, mut calls) = (Vec::with_capacity(by_shard.len()), Vec::with_capacity(by_shard.len()));
            for (shard, beats) in by_shard {
                let ShardMeasures { used: measured, waits, work_done } = measured.remove(&shard).unwrap_or_default();
                asked.push((shard, beats.iter().map(|b| b.0).collect::<Vec<u64>>()));
                let log_url = String::new();
                calls.push((shard, HeartbeatCall { session, beats, settled, measured, waits, log_url, work_done }));
            }
            let mut answers = router.heartbeats(calls).await;
            let mut commands = Vec::new();
            for (shard, jobs) in asked {
                let id = |seq: u64| moso_proto::ShardId(shard).id(seq);
                match answers.remove(&shard) {
                    None => {
                        reply.settled = false;
                        reply.unknown.extend(jobs.into_iter().map(id));
                    }
                    Some(HeartbeatAnswer { lost, kill, settled }) => {
                        reply.settled &= settled;
                        reply.lost.extend(lost.into_iter().map(id));
                        commands.extend(kill.into_iter().map(|(seq, attempt)| tobekilled(id(seq), attempt)));
                    }
                }
            }
            if let Some(connection) = connection.filter(|_| reply.lost.len() + reply.unknown.len() < jobs.len()) {
                connection.earn();
            }
            v1::NodeFrame { heartbeat: Some(reply), commands, ..v1::NodeFrame::default() }
        })
    }

    fn results(&self, results: Vec<v1::JobResult>) -> Result<impl Future<Output = v1::NodeFrame> + use<>, Fault> {
        if results.len() > RESULTS_MAX {
            return Err(Fault::new(Code::TooLarge, format!("at most {RESULTS_MAX} results are allowed in one frame")));
        }
        let mut ack = v1::ResultAck::default();
        let mut valid: Vec<(u16, JobResult)> = Vec::with_capacity(results.len());
        for result in results {
            let (id, attempt) = (JobId(result.job_id), result.attempt);
            match (id.shard().filter(|s| s.0 <= self.api.router.node_state.shards.known()), read(result)) {
                (Some(shard), Ok(result)) => valid.push((shard.0, result)),
                (None, _) => {
                    ack.refused.push(refusal(id.0, attempt, Code::NotFound, "no shard has a job with this ID"))
                }
                (_, Err(fault)) => ack.refused.push(refusal(id.0, attempt, fault.code, &fault.message)),
            }
        }
        let (router, session, mut parts) = (self.api.router.clone(), self.number, split(valid));
        Ok(async move {
            let encode = |(shard, results): (u16, Vec<JobResult>)| {
                let ids: Vec<(u64, u32)> = results.iter().map(|r| (r.seq, r.attempt)).collect();
                ((shard, ids), (shard, Command::Results { session, results }.to_bytes().into()))
            };
            let mut add = |((shard, ids), answer): ((u16, Vec<(u64, u32)>), _)| {
                settle(&router.node_state.counters, shard, &ids, answer, &mut ack);
            };
            if parts.len() == 1 {
                let (label, (shard, command)) = encode(parts.remove(0));
                add((label, router.command(shard, command).await));
            } else {
                router.commands(parts.into_iter().map(encode).collect()).await.into_iter().for_each(add);
            }
            v1::NodeFrame { results: Some(ack), ..v1::NodeFrame::default() }
        })
    }
}
