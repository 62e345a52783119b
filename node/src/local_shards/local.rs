//! Access to the shards led by this node: puts requests into their inboxes and waits for the replies. Fails with
//! [`Code::NotLeader`] if another node leads; [`crate::coordination::router`] finds that node.

use crate::model::calls::{HeartbeatAnswer, HeartbeatBatch, HeartbeatCall};
use crate::shared_state::request::{JobRequest, Request};
use crate::shared_state::{Counters, NodeState};
use bytes::Bytes;
use futures::future::BoxFuture;
use metrics::Histogram;
use moso_proto::{Code, JobState};
use moso_queue::Fault;
use moso_queue::base::limits::ENTRY_BYTES_MAX;
use moso_queue::dispatch::caps::Capped;
use moso_queue::leader::admission::space::history_pause_ms;
use moso_queue::meta::Object;
use moso_queue::records::command::{Command, JobResult, Outcome, Reply, ResultStatus, is_chunk, is_submission};
use moso_queue::records::job::EndedJob;
use moso_queue::records::origin::UniqueKey;
use moso_shard::jobs::HeartbeatReply;
use moso_shard::objects::Objects;
use moso_store::keys::EndedKind;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Timeout of a command. The caller may retry.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a heartbeat. It is shorter than that of a call between nodes.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(4_500);
/// How long answers to another node's heartbeats wait for slower shards. This leaves most of the call's timeout for
/// the network.
pub const HEARTBEAT_PATIENCE: Duration = Duration::from_secs(1);
/// Retry interval after a refusal for lack of disk space, ms. Long, because an operator must free space first.
const DISK_RETRY_MS: u32 = 10_000;
/// Bytes of a log entry besides its command.
const ENTRY_HEAD_BYTES: usize = 64;
const ENDED: ResultStatus = ResultStatus::Refused(Code::AlreadyEnded);

/// Sends requests to this node's shards and meta group.
pub struct LocalShards {
    pub node_state: Arc<NodeState>,
    /// Duration of commands from the inbox to the reply. The time beyond the other stages is spent delivering the
    /// reply.
    whole: Histogram,
    /// Average body size in recent leases, used to avoid leasing more jobs than fit in a reply.
    pub(crate) body_bytes: AtomicUsize,
    /// The size of the largest recent body. It shrinks a little with each lease.
    pub(crate) largest_body: AtomicUsize,
    /// Collects quota under a cap for a shard led here, and returns whether the shard has any. Set once other nodes can
    /// be asked.
    pub collector: OnceLock<Collect>,
    /// Runs [`claim_keys`](moso_queue::leader::homes::claim_keys). Set likewise.
    pub claimer: OnceLock<Claim>,
}

type Collect = Box<dyn Fn(u16, Capped) -> BoxFuture<'static, bool> + Send + Sync>;
type Claim = Box<dyn Fn((u16, u64), BTreeSet<Arc<UniqueKey>>) -> BoxFuture<'static, Claimed> + Send + Sync>;
pub type Claimed = Result<BTreeMap<Arc<UniqueKey>, u64>, Fault>;

/// Waits for a reactor's reply.
pub async fn in_time<T>(answer: oneshot::Receiver<T>, time: Duration, shard: u16) -> Result<T, Fault> {
    match tokio::time::timeout(time, answer).await {
        Ok(answer) => answer.map_err(|_| Fault::not_leader(shard)),
        Err(_) => Err(Fault::new(Code::Timeout, format!("shard {shard} did not answer within {} s", time.as_secs()))),
    }
}

impl LocalShards {
    pub fn new(node_state: Arc<NodeState>) -> Self {
        let whole = metrics::histogram!("moso_stage_seconds", "stage" => "whole");
        LocalShards {
            node_state,
            whole,
            largest_body: Default::default(),
            body_bytes: AtomicUsize::new(0),
            collector: OnceLock::new(),
            claimer: OnceLock::new(),
        }
    }

    /// Puts a request into a shard's inbox.
    pub fn request(&self, shard: u16, request: Request) -> Result<(), Fault> {
        let inbox = self.node_state.shard(shard).map(|s| s.inbox.load());
        let inbox = inbox.as_ref().and_then(|inbox| inbox.as_ref()).ok_or_else(|| Fault::not_leader(shard))?;
        let sent = match request.inbox_percent() {
            Some(percent) => inbox.send_within(request, percent),
            None => inbox.send_urgent(request),
        };
        sent.map_err(|refused| {
            Counters::add(&self.node_state.counters.shed, 1);
            if let (Request::Own(JobRequest::Lease { popped, .. }), Some(slot)) =
                (refused, self.node_state.shard(shard))
            {
                // Only the reactor may put them back into the ready index.
                slot.returned.push(popped);
                inbox.wake();
            }
            Fault::busy(shard)
        })
    }

    /// Proposes an encoded command.
    pub async fn command(&self, shard: u16, bytes: Bytes) -> Result<Reply, Fault> {
        self.admit(shard, &bytes)?;
        let start = Instant::now();
        let (reply, answer) = oneshot::channel();
        self.request(shard, Request::Command { bytes: bytes.clone(), reply })?;
        let mut reply = in_time(answer, COMMAND_TIMEOUT, shard).await?.map_err(|mut fault| {
            self.add_clocks(fault.code, &mut fault.message);
            fault
        })?;
        if let Reply::Each(replies) = &mut reply {
            for reply in replies {
                if let Reply::Refused(refusal) = reply {
                    self.add_clocks(refusal.code, &mut refusal.message);
                }
            }
        }
        self.whole.record(start.elapsed());
        self.accept_repeats(shard, &bytes, &mut reply);
        Ok(reply)
    }

    /// Adds what this node knows about clocks to a refusal for which one may be to blame.
    fn add_clocks(&self, code: Code, message: &mut String) {
        if matches!(code, Code::SubmissionExpired | Code::WrongTime) {
            *message = format!("{message}. {}", self.node_state.about_clocks());
        }
    }

    /// Refuses commands too large for a log entry, and submissions that cannot be stored now.
    fn admit(&self, shard: u16, command: &Bytes) -> Result<(), Fault> {
        if command.len() + ENTRY_HEAD_BYTES > ENTRY_BYTES_MAX {
            let bytes = command.len();
            return Err(Fault::new(
                Code::TooLarge,
                format!(
                    "the request needs a log entry of {bytes} bytes, but the limit is {ENTRY_BYTES_MAX}: split \
                     it into smaller requests"
                ),
            ));
        }
        match is_submission(command) {
            // Its upload has been admitted.
            true if is_chunk(command) => self.admit_output(shard),
            true => self.admit_work(shard),
            false => Ok(()),
        }
    }

    /// Refuses leases and stored outputs while disks have room only for ending and deleting jobs.
    pub fn admit_output(&self, shard: u16) -> Result<(), Fault> {
        self.node_state.output_refusal(shard).map_or(Ok(()), |why| Err(self.shed(why, DISK_RETRY_MS)))
    }

    fn shed(&self, why: String, retry_after_ms: u32) -> Fault {
        Counters::add(&self.node_state.counters.shed, 1);
        Fault { retry_after_ms, ..Fault::new(Code::Busy, why) }
    }

    /// Refuses new work while disks are nearly full, or compaction or the history is behind. Results and leases are still
    /// accepted then, so that jobs can end.
    pub fn admit_work(&self, shard: u16) -> Result<(), Fault> {
        let disk = self.node_state.health.disk();
        if let Some(why) = self.node_state.space_refusal(shard).or_else(|| disk.compaction.refusal(disk.node())) {
            return Err(self.shed(why, DISK_RETRY_MS));
        }
        let Some(behind) = self.node_state.ends().overworked_for() else { return Ok(()) };
        let why = || {
            format!(
                "node {} cannot write the job history as fast as jobs end. An operator should move \
                 the history to faster storage",
                disk.node()
            )
        };
        match history_pause_ms(behind.as_millis() as u64, self.node_state.clock.mono_ms()) {
            0 => Ok(()),
            pause_ms => Err(self.shed(why(), pause_ms as u32)),
        }
    }

    /// Accepts results that a worker repeats because it never received the acknowledgement: the job has ended by the
    /// same attempt and session.
    fn accept_repeats(&self, shard: u16, command: &Bytes, reply: &mut Reply) {
        let Reply::Results(statuses) = reply else { return };
        if !statuses.contains(&ENDED) {
            return;
        }
        let Ok(Command::Results { session, results }) = Command::decode(command.clone()) else { return };
        for (result, status) in results.iter().zip(statuses) {
            if *status == ENDED && self.is_repeat(shard, session, result) {
                *status = ResultStatus::Accepted;
            }
        }
    }

    fn is_repeat(&self, shard: u16, session: u64, result: &JobResult) -> bool {
        let Some(store) = self.node_state.shard(shard).and_then(|s| s.store.load_full()) else { return false };
        let ended = store.ended(EndedKind::Job, result.seq, 0..=u16::MAX).ok().flatten();
        let Some(ended) = ended.and_then(|(_, bytes)| EndedJob::decode(result.seq, bytes).ok()) else { return false };
        // If the job was killed first, a success was not recorded.
        let recorded = (result.outcome == Outcome::Finished) == (ended.job.state == JobState::Finished);
        recorded && ended.job.attempt == result.attempt && ended.job.session == session
    }

    /// Ends an attempt whose worker has no session.
    pub async fn result(&self, shard: u16, result: JobResult) -> Result<Reply, Fault> {
        let (reply, answer) = oneshot::channel();
        self.request(shard, Request::Own(JobRequest::Result { result: Box::new(result), reply }))?;
        in_time(answer, COMMAND_TIMEOUT, shard).await?
    }

    /// Forwards a session's heartbeat. `None`: this node does not lead the shard.
    pub async fn heartbeat(&self, shard: u16, call: HeartbeatCall) -> Option<HeartbeatAnswer> {
        self.heartbeats(HeartbeatBatch { shards: vec![(shard, call)] }, HEARTBEAT_TIMEOUT).await.pop().flatten()
    }

    /// Like [`heartbeat`](Self::heartbeat) for several shards, which share one timeout. Answers that have arrived wait
    /// at most `patience` for the others.
    pub async fn heartbeats(&self, batch: HeartbeatBatch, patience: Duration) -> Vec<Option<HeartbeatAnswer>> {
        let mut pending = Vec::with_capacity(batch.shards.len());
        for (at, (shard, call)) in batch.shards.into_iter().enumerate() {
            let (reply, answer) = oneshot::channel();
            pending.push((at, call.beats.len() as u64, answer));
            // A refused request is dropped, which closes its channel.
            let _ = self.request(shard, Request::Own(JobRequest::Heartbeat { call, reply }));
        }
        let mut answers: Vec<Option<HeartbeatAnswer>> = vec![None; pending.len()];
        let mut deadline = Instant::now();
        let end = deadline + HEARTBEAT_TIMEOUT;
        while !pending.is_empty() && deadline < end && answers.iter().all(Option::is_none) {
            deadline = end.min(deadline + patience);
            for (at, count, mut receiver) in std::mem::take(&mut pending) {
                // Unconstrained, so that an answer that has arrived is taken even after the deadline.
                let received = tokio::time::timeout_at(deadline, tokio::task::unconstrained(&mut receiver)).await;
                match received {
                    Ok(Ok(Some(HeartbeatReply { lost, kill, settled, .. }))) => {
                        Counters::add(&self.node_state.counters.heartbeats, count);
                        answers[at] = Some(HeartbeatAnswer { lost, kill, settled });
                    }
                    Ok(_) => {}
                    Err(_) => pending.push((at, count, receiver)),
                }
            }
        }
        answers
    }

    /// Puts a request into the meta group's inbox.
    pub fn meta_request(&self, request: Request<Objects>) -> Result<(), Fault> {
        let inbox = self.node_state.meta.inbox().ok_or_else(|| Fault::not_leader(0))?;
        inbox.send(request).map_err(|_| Fault::busy(0))
    }

    /// Proposes an encoded meta command.
    pub async fn meta_command(&self, bytes: Bytes) -> Result<Object, Fault> {
        let (reply, answer) = oneshot::channel();
        self.meta_request(Request::Command { bytes, reply })?;
        in_time(answer, COMMAND_TIMEOUT, 0).await?
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::shared_state::inbox::Inbox;
    use crate::shared_state::shards::Shards;
    use moso_base::clock::Clock;
    use moso_store::disk::{Disk, Limits};
    use std::sync::atomic::Ordering;

    /// A node that leads shard 1, and the shard's inbox, where the test acts as the reactor.
    pub(crate) fn leader() -> (Arc<LocalShards>, Arc<Inbox<Request>>) {
        let inbox = Arc::new(Inbox::new(8, 1, Arc::default()));
        let shards = Shards::new(1);
        let slot = shards.get(1).unwrap();
        slot.replicas.store(vec![1].into());
        slot.leader.store(1, Ordering::Relaxed);
        slot.inbox.store(Some(inbox.clone()));
        let disk = Disk::open(1, &std::env::temp_dir(), Limits { low: 0, reserve: 0 }, 3_000, 0).unwrap();
        let node_state = NodeState::standalone(1, "test".to_owned(), shards, Clock::default(), Arc::new(disk));
        (Arc::new(LocalShards::new(Arc::new(node_state))), inbox)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_or_unknown_shard_does_not_fail_the_rest_of_a_heartbeat_batch() {
        let (local, inbox) = leader();
        let shards = [1, 2, 1].map(|shard| (shard, HeartbeatCall::default())).into();
        let mut answers = std::pin::pin!(local.heartbeats(HeartbeatBatch { shards }, HEARTBEAT_PATIENCE));
        assert!(futures::FutureExt::now_or_never(&mut answers).is_none());
        let _stalled = inbox.take().unwrap();
        let Some((Request::Own(JobRequest::Heartbeat { reply, .. }), _)) = inbox.take() else {
            panic!("all shards are asked at once")
        };
        reply.send(Some(HeartbeatReply { lost: vec![5], ..Default::default() })).unwrap();
        let lost: Vec<_> = answers.await.into_iter().map(|answer| answer.map(|answer| answer.lost)).collect();
        assert_eq!(lost, [None, None, Some(vec![5])]);
    }

    #[tokio::test]
    async fn an_answer_is_waited_for_and_a_late_one_finds_nobody() {
        let (send, answer) = oneshot::channel();
        send.send(7).unwrap();
        assert_eq!(in_time(answer, HEARTBEAT_TIMEOUT, 1).await, Ok(7));

        let (send, answer) = oneshot::channel::<u8>();
        let fault = in_time(answer, Duration::from_millis(1), 1).await.unwrap_err();
        assert_eq!(fault.code, Code::Timeout);
        assert_eq!(send.send(7), Err(7));

        let (send, answer) = oneshot::channel::<u8>();
        drop(send);
        assert_eq!(in_time(answer, HEARTBEAT_TIMEOUT, 1).await, Err(Fault::not_leader(1)));
    }
}
