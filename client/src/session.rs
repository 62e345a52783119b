//! The low-level interface for workers: a session and its frames, without a task for each job.

mod calls;
mod frames;

pub(crate) use frames::{in_one_frame, leading};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::limits::{UNACKED_BYTES_MAX, UNACKED_MAX};
use crate::net::retry::by_code;
use crate::net::tls::Token;
use crate::net::wire::{NodeRef, Wire};
use frames::Frames;
use moso_proto::output::{LOST_OUTPUTS_MAX, READS_MAX};
use moso_proto::v1::{
    Fault, Heartbeat, Hello, JobResult, LeaseReply, LeaseRequest, LostOutput, Measures, NodeFrame, OutputAnswer,
    WorkerFrame, WorkerStatus,
};
use moso_proto::{Code, MESSAGE_BYTES_MAX};
use prost::Message as _;
use rand::RngExt;
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::{Duration, Instant};

/// A lease that was in progress when its answer was lost may be granted after the first heartbeat. The second one is an
/// interval later.
const SETTLE_ROUNDS: u32 = 2;
/// For this long after a reply, its node may still be returning leases that it did not pass on.
const RETURN_TIME: Duration = Duration::from_secs(20);
/// How many lease requests are remembered with their times. A reply may cross the requests that replace its own.
const REQUEST_TIMES_MAX: usize = 8;

/// Options of a session.
#[derive(Clone, Debug, Default)]
pub struct SessionOptions {
    /// Name for people, such as host, slot or batch id.
    pub worker: String,
    /// The node to try first; `None`: any.
    pub node: Option<NodeRef>,
}

/// What a worker sends at once. All parts share one frame, or a few if the results are very many or large.
#[derive(Clone, Debug, Default)]
pub struct Turn {
    /// Results of jobs that have ended. The session keeps each one until the node has acknowledged it.
    pub results: Vec<JobResult>,
    /// Leases that the worker holds, including those whose results are not acknowledged. If `seq` is 0, the session numbers the heartbeat.
    pub heartbeat: Option<Heartbeat>,
    /// Whether the heartbeat lists every lease that the session received and has not reported a result for. Leases
    /// whose answer was lost then return to their queues at once, rather than when they expire. Worth doing while
    /// [`settles`](Session::settles) is true.
    pub complete: bool,
    /// Asks for jobs, and replaces an open request. If `request_id` is 0, the session numbers the request. With
    /// `same_offer`, the session states the last offer again if it has moved to another stream.
    pub lease: Option<LeaseRequest>,
}

impl Turn {
    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.results.is_empty() && self.heartbeat.is_none() && self.lease.is_none()
    }
}

/// A worker session. Leases belong to it, even when its stream moves to another node.
///
/// A session numbers requests and heartbeats, and keeps results until they are acknowledged. After
/// [`Error::Disconnected`], [`reconnect`](Self::reconnect) opens a new stream with the same session number and sends
/// unacknowledged results again. Sending heartbeats is up to the caller.
///
/// ```no_run
/// use moso_client::{Client, SessionOptions, Turn, v1::{JobResult, Outcome}};
/// use std::time::Duration;
///
/// # async fn example() -> moso_client::Result<()> {
/// let client = Client::connect(["127.0.0.1:7001"]).await?;
/// let options = SessionOptions { worker: "wn17".into(), node: None };
/// let mut session = client.session(options).await?;
/// let leases = session.lease(&["CERN"], 100, Duration::from_secs(5)).await?;
/// let results = leases
///     .iter()
///     .map(|lease| JobResult {
///         job_id: lease.job_id,
///         attempt: lease.attempt,
///         outcome: Outcome::Finished.into(),
///         ..JobResult::default()
///     })
///     .collect();
/// session.report(results).await?;
/// session.close().await
/// # }
/// ```
pub struct Session {
    client: Client,
    number: u64,
    /// The key with which the nodes tied the session to its user; 0: none.
    key: u32,
    options: SessionOptions,
    wire: Wire,
    request_id: u64,
    heartbeat_seq: u64,
    /// Requests up to this one have been answered or abandoned.
    settled_request: u64,
    /// Complete heartbeats that all shards must still process.
    settle_rounds: u32,
    /// The last request that stated an offer, and whether the current stream has carried it.
    offer: LeaseRequest,
    is_offer_stated: bool,
    /// The lease request without an answer.
    open_lease: Option<LeaseRequest>,
    /// The latest lease requests, and when each was sent.
    request_times: VecDeque<(u64, Instant)>,
    /// When the current stream last brought the reply to a lease request.
    replied_at: Option<Instant>,
    /// Unacknowledged results, by job. A later attempt's result replaces an earlier one.
    unacked: HashMap<u64, JobResult>,
    unacked_bytes: usize,
    /// The results that the node asked to send again.
    again: Vec<u64>,
    /// For the next heartbeat.
    measures: Measures,
    /// For the next frame.
    status: Option<WorkerStatus>,
    /// Whether the session's owner answers queries for output.
    serves_output: bool,
    /// Output that has not been sent yet.
    output_answers: Vec<OutputAnswer>,
    lost_outputs: Vec<LostOutput>,
    /// Frames that arrived while a call waited for another one.
    aside: VecDeque<NodeFrame>,
}

impl Client {
    /// Opens a worker session with a new random number.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no node accepts it within the retry budget.
    pub async fn session(&self, options: SessionOptions) -> Result<Session> {
        self.open_session(options, false).await
    }

    pub(crate) async fn open_session(&self, options: SessionOptions, serves_output: bool) -> Result<Session> {
        let number = rand::rng().random_range(1..=u64::MAX);
        let hello = Hello { session: number, worker: options.worker.clone(), key: 0, serves_output };
        let wire = Wire::open(self.clone(), options.node.clone(), hello).await?;
        Ok(Session {
            client: self.clone(),
            number,
            key: 0,
            options,
            wire,
            request_id: 0,
            heartbeat_seq: 0,
            settled_request: 0,
            settle_rounds: 0,
            offer: LeaseRequest::default(),
            is_offer_stated: false,
            open_lease: None,
            request_times: VecDeque::new(),
            replied_at: None,
            unacked: HashMap::new(),
            unacked_bytes: 0,
            again: Vec::new(),
            measures: Measures::default(),
            status: None,
            serves_output,
            output_answers: Vec::new(),
            lost_outputs: Vec::new(),
            aside: VecDeque::new(),
        })
    }
}

impl Session {
    /// The session's number.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// API address of the node that the session is connected to.
    pub fn node(&self) -> &str {
        self.wire.node()
    }

    /// Number of results that were sent, but not acknowledged.
    pub fn unacked(&self) -> usize {
        self.unacked.len()
    }

    /// Whether a lease request is open.
    pub fn awaits_lease(&self) -> bool {
        self.open_lease.is_some()
    }

    /// Number of the latest lease request.
    pub fn request_id(&self) -> u64 {
        self.request_id
    }

    /// Number of the latest heartbeat.
    pub fn heartbeat_seq(&self) -> u64 {
        self.heartbeat_seq
    }

    /// Whether the cluster may have given leases to this session that never arrived, because a stream or a message
    /// within the cluster was lost. [Complete](Turn::complete) heartbeats return them.
    pub fn settles(&self) -> bool {
        self.settle_rounds > 0
    }

    /// Says what running jobs have used so far. The next heartbeat carries it.
    pub fn measure(&mut self, measures: Measures) {
        self.measures = measures;
    }

    /// Sends a turn, together with results that the node asked for again: an empty turn sends only those. Waits while
    /// [`FRAMES_QUEUED_MAX`](crate::limits::FRAMES_QUEUED_MAX) frames are queued for the network; call
    /// [`next`](Self::next) between turns.
    ///
    /// # Errors
    /// [`Error::Disconnected`]: the turn is kept, and [`reconnect`](Self::reconnect) sends it, except for the
    /// heartbeat. [`Error::Unavailable`] and [`Error::Refused`]: nothing was sent.
    pub async fn turn(&mut self, turn: Turn) -> Result<()> {
        let frames = self.frames_of(turn)?;
        self.send(frames).await
    }

    /// The first half of [`turn`](Self::turn). The caller must [`send`](Self::send) the frames.
    pub(crate) fn frames_of(&mut self, turn: Turn) -> Result<Frames> {
        self.check(&turn)?;
        let mut results: Vec<JobResult> =
            self.again.drain(..).filter_map(|job| self.unacked.get(&job).cloned()).collect();
        for result in turn.results {
            self.unacked_bytes += result.encoded_len();
            if let Some(earlier) = self.unacked.insert(result.job_id, result.clone()) {
                self.unacked_bytes -= earlier.encoded_len();
            }
            results.push(result);
        }
        let heartbeat = turn.heartbeat.map(|beat| self.numbered_heartbeat(beat, turn.complete));
        let lease = turn.lease.map(|request| self.numbered_lease(request));
        Ok(self.frames(results, heartbeat, lease))
    }

    /// The next frame from the node. Cancel-safe. If `drain` is set, the node sends the session away: call
    /// [`reconnect`](Self::reconnect) to move to another one.
    ///
    /// # Errors
    /// [`Error::Disconnected`] if the stream was lost; [`Error::Refused`] if the node rejects the session.
    pub async fn next(&mut self) -> Result<NodeFrame> {
        match self.aside.pop_front() {
            Some(frame) => Ok(frame),
            None => self.read().await,
        }
    }

    /// Opens a new stream with the same session number, to the preferred node if it is up. Sends the open lease request
    /// (with a new number) and unacknowledged results again. The caller should send a heartbeat next.
    ///
    /// # Errors
    /// The same as [`Client::session`]. The session is unchanged, so the caller can try again.
    pub async fn reconnect(&mut self) -> Result<()> {
        let wire = self.new_wire().await?;
        self.attach(wire).await
    }

    /// Ends the session, which must hold no jobs, and waits until the node has processed that.
    ///
    /// # Errors
    /// [`Error::Disconnected`] if the stream was lost. Only the last frame is lost then.
    pub async fn close(mut self) -> Result<()> {
        let heartbeat = self.settles().then(|| self.numbered_heartbeat(Heartbeat::default(), true));
        self.send_output().await?;
        self.wire.send(Box::new(WorkerFrame { heartbeat, drained: true, ..WorkerFrame::default() })).await?;
        self.wire.close().await;
        Ok(())
    }

    /// The results that were sent, but not acknowledged.
    pub(crate) fn unacked_results(&self) -> impl Iterator<Item = &JobResult> {
        self.unacked.values()
    }

    /// Their encoded size.
    pub(crate) fn unacked_bytes(&self) -> usize {
        self.unacked_bytes
    }

    /// Has the next turn say this, even if it is empty.
    pub(crate) fn say(&mut self, status: WorkerStatus) {
        self.status = Some(status);
    }

    /// Queues an answer for [`send_output`](Self::send_output).
    pub(crate) fn answer(&mut self, answer: OutputAnswer) {
        if self.output_answers.len() == READS_MAX {
            // The node has given up on an earlier query, or it would not have sent another.
            self.output_answers.remove(0);
        }
        self.output_answers.push(answer);
    }

    /// Queues the output of a lost attempt, unless a whole frame of them is waiting.
    pub(crate) fn keep_output(&mut self, lost: LostOutput) {
        if self.lost_outputs.len() < LOST_OUTPUTS_MAX {
            self.lost_outputs.push(lost);
        }
    }

    pub(crate) fn has_output(&self) -> bool {
        !self.output_answers.is_empty() || !self.lost_outputs.is_empty()
    }

    /// Sends the queued output in a frame of its own.
    pub(crate) async fn send_output(&mut self) -> Result<()> {
        if !self.has_output() {
            return Ok(());
        }
        let (output_answers, lost_outputs) =
            (std::mem::take(&mut self.output_answers), std::mem::take(&mut self.lost_outputs));
        self.wire.send(Box::new(WorkerFrame { output_answers, lost_outputs, ..WorkerFrame::default() })).await
    }

    /// Whether the stream has a connection to itself.
    pub(crate) fn is_direct(&self) -> bool {
        self.wire.is_direct()
    }

    /// Number of frames that can be sent without waiting.
    pub(crate) fn room(&self) -> usize {
        self.wire.room()
    }

    /// When the leases of a reply began. `None`: the node does not say.
    pub(crate) fn granted_at(&self, reply: &LeaseReply) -> Option<Instant> {
        let (_, sent) = self.request_times.iter().rfind(|(id, _)| *id == reply.request_id)?;
        Some(*sent + Duration::from_millis(reply.waited_ms?.into()))
    }

    /// Whether the node asked for results to be sent again.
    pub(crate) fn wants_again(&self) -> bool {
        !self.again.is_empty()
    }

    /// Whether the caller's token or certificate is in a file, which is read again when it changes.
    pub(crate) fn renews_identity(&self) -> bool {
        let options = self.client.options();
        match &options.token {
            Some(token) => matches!(token, Token::File(_)),
            None => options.tls.as_ref().is_some_and(|tls| tls.identity.is_some()),
        }
    }

    /// Updates the client's list of nodes in the background.
    pub(crate) fn refresh_nodes(&self) {
        self.wire.refresh_nodes();
    }

    /// Opens a new stream for [`attach`](Self::attach).
    pub(crate) fn new_wire(&self) -> impl Future<Output = Result<Wire>> + Send + 'static {
        Wire::open(self.client.clone(), self.options.node.clone(), self.hello())
    }

    /// Continues on a stream from [`Wire::reach`]. The old one must have answered the last lease request and acknowledged
    /// all results, so that there is nothing to repeat or settle.
    pub(crate) async fn move_to(&mut self, wire: Wire) -> Result<()> {
        std::mem::replace(&mut self.wire, wire).leave();
        self.is_offer_stated = false;
        // The new stream reuses the numbers of queries.
        self.output_answers.clear();
        let first = WorkerFrame { hello: Some(self.hello()), ..WorkerFrame::default() };
        self.wire.send(Box::new(first)).await
    }

    /// Continues on a new stream.
    pub(crate) async fn attach(&mut self, wire: Wire) -> Result<()> {
        (self.wire, self.is_offer_stated) = (wire, false);
        // The new stream reuses the numbers of queries.
        self.output_answers.clear();
        self.again.clear();
        let results = self.unacked.values().cloned().collect();
        // Answers that were not read from the old stream are lost.
        self.settled_request = self.request_id;
        // Settling calls every shard twice, which adds up when thousands of busy workers move at once.
        let is_recent = self.replied_at.take().is_some_and(|at| at.elapsed() < RETURN_TIME);
        if is_recent || self.awaits_lease() || self.settles() {
            self.settle_rounds = SETTLE_ROUNDS;
        }
        let lease =
            self.open_lease.take().map(|request| self.numbered_lease(LeaseRequest { request_id: 0, ..request }));
        let frames = self.frames(results, None, lease);
        self.send(frames).await
    }

    /// The error for a fault that the node reported.
    pub(crate) fn fault(&self, fault: Fault) -> Error {
        let code = fault.code.parse().unwrap_or(Code::Internal);
        let retry_after = (fault.retry_after_ms > 0).then(|| Duration::from_millis(fault.retry_after_ms.into()));
        by_code(code, fault.message, retry_after, self.node())
    }

    fn hello(&self) -> Hello {
        Hello {
            session: self.number,
            worker: self.options.worker.clone(),
            key: self.key,
            serves_output: self.serves_output,
        }
    }

    fn check(&self, turn: &Turn) -> Result<()> {
        let bytes = self.unacked_bytes + turn.results.iter().map(JobResult::encoded_len).sum::<usize>();
        if self.unacked.len() + turn.results.len() > UNACKED_MAX || bytes > UNACKED_BYTES_MAX {
            let limits = format!("the limits are {UNACKED_MAX} results and {UNACKED_BYTES_MAX} bytes");
            return Err(Error::Unavailable {
                code: Code::Busy,
                message: format!("too many results are waiting to be acknowledged ({limits})"),
                retry_after: None,
            });
        }
        if let Some(request) = turn.lease.as_ref().filter(|request| request.same_offer) {
            let &LeaseRequest { request_id, max_jobs, wait_ms, .. } = request;
            let (endings, same_offer) = (request.endings.clone(), true);
            let bare = LeaseRequest { request_id, max_jobs, wait_ms, endings, same_offer, ..LeaseRequest::default() };
            if self.offer.max_jobs == 0 || *request != bare {
                return Err(Error::invalid(
                    "same_offer needs an earlier lease request, and allows only request_id, max_jobs, wait_ms and endings",
                ));
            }
        }
        // 8 bytes for an id, up to 5 each for attempt and phase.
        let beats = turn.heartbeat.as_ref().map_or(0, |h| h.jobs.len());
        if beats > MESSAGE_BYTES_MAX / 18 {
            return Err(Error::Refused {
                code: Code::TooLarge,
                message: format!("a heartbeat can list at most {} jobs", MESSAGE_BYTES_MAX / 18),
            });
        }
        Ok(())
    }

    fn numbered_heartbeat(&mut self, mut beat: Heartbeat, complete: bool) -> Heartbeat {
        if beat.seq == 0 {
            beat.seq = self.heartbeat_seq + 1;
        }
        self.heartbeat_seq = beat.seq;
        if complete && self.settles() {
            self.settle(&mut beat);
        }
        beat
    }

    /// Marks a heartbeat as complete. It must also list jobs with unacknowledged results, and those in frames that the
    /// caller has not seen yet.
    fn settle(&self, beat: &mut Heartbeat) {
        let aside = self.aside.iter().filter_map(|frame| frame.lease.as_ref()).map(|reply| reply.request_id - 1).min();
        beat.settled_request = aside.map_or(self.settled_request, |seen| seen.min(self.settled_request));
        let listed: HashSet<u64> = beat.jobs.iter().copied().collect();
        for result in self.unacked.values().filter(|result| !listed.contains(&result.job_id)) {
            beat.jobs.push(result.job_id);
            beat.attempts.push(result.attempt);
            if !beat.phases.is_empty() {
                beat.phases.push(0);
            }
        }
    }

    fn numbered_lease(&mut self, mut request: LeaseRequest) -> LeaseRequest {
        if request.request_id == 0 {
            request.request_id = self.request_id + 1;
        }
        self.request_id = request.request_id;
        self.open_lease = Some(request.clone());
        if self.request_times.len() == REQUEST_TIMES_MAX {
            self.request_times.pop_front();
        }
        self.request_times.push_back((request.request_id, Instant::now()));
        if request.max_jobs == 0 {
            return request;
        }
        let was_stated = std::mem::replace(&mut self.is_offer_stated, true);
        if !request.same_offer {
            self.offer.clone_from(&request);
        } else if !was_stated {
            let LeaseRequest { request_id, max_jobs, wait_ms, endings, .. } = request;
            return LeaseRequest { request_id, max_jobs, wait_ms, endings, ..self.offer.clone() };
        }
        request
    }

    /// Reads a frame and processes its acknowledgements.
    async fn read(&mut self) -> Result<NodeFrame> {
        let mut frame = self.wire.next().await?;
        if frame.session_key != 0 {
            self.key = std::mem::take(&mut frame.session_key);
            if frame == NodeFrame::default() {
                // This frame was only for the session itself.
                frame = self.wire.next().await?;
            }
        }
        if let Some(ack) = &frame.results {
            for job in &ack.accepted {
                self.forget(*job);
            }
            for refusal in &ack.refused {
                // Unless it is about an earlier attempt, while a later one's result is on its way.
                let current = self.unacked.get(&refusal.job_id).map(|r| r.attempt);
                if current == Some(refusal.attempt) {
                    self.forget(refusal.job_id);
                }
            }
            self.again.extend(&ack.retry);
        }
        if frame.heartbeat.as_ref().is_some_and(|reply| reply.settled) {
            self.settle_rounds = self.settle_rounds.saturating_sub(1);
        }
        if let Some(reply) = &frame.lease {
            self.replied_at = Some(Instant::now());
            self.settled_request = self.settled_request.max(reply.request_id.min(self.request_id));
            if reply.unsettled {
                self.settle_rounds = SETTLE_ROUNDS;
            }
        }
        let open = self.open_lease.as_ref().map(|request| request.request_id);
        if frame.lease.as_ref().is_some_and(|r| Some(r.request_id) == open) {
            self.open_lease = None;
        }
        Ok(frame)
    }

    fn forget(&mut self, job: u64) {
        if let Some(result) = self.unacked.remove(&job) {
            self.unacked_bytes -= result.encoded_len();
        }
    }
}
