//! Small submissions to one node share a stream, because a call costs more than the submission itself. Those that are
//! ready at the same time share a frame, but none waits for others.

use crate::limits::{SUBMISSIONS_FRAME_BYTES, SUBMISSIONS_FRAME_MAX, SUBMISSIONS_QUEUED_MAX};
use crate::net::pool::Node;
use crate::net::stubs::jobs;
use moso_proto::v1::{Fault, NumberedSubmission, SubmitAnswer, SubmitAnswers, SubmitFrame, SubmitReply, SubmitRequest};
use moso_proto::{META_CODE, META_LEADER, META_RETRY_AFTER};
use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

type Told = oneshot::Sender<Result<SubmitReply, Status>>;

/// A submission whose caller waits for the answer.
struct Pending {
    request: Box<SubmitRequest>,
    bytes: usize,
    told: Told,
}

/// Streams, by the node's address.
#[derive(Default)]
pub(crate) struct Submissions {
    streams: Mutex<HashMap<Arc<str>, mpsc::Sender<Pending>>>,
    homes_epoch: Arc<AtomicU64>,
}

impl Submissions {
    /// The epoch of the cluster's homes, according to the last answer.
    pub fn homes_epoch(&self) -> u64 {
        self.homes_epoch.load(Relaxed)
    }

    /// Takes the epoch from the reply to a submission that had a call of its own.
    pub fn note_epoch(&self, reply: &tonic::metadata::MetadataMap) {
        let epoch = reply.get(moso_proto::META_HOMES_EPOCH).and_then(|epoch| epoch.to_str().ok()?.parse().ok());
        epoch.into_iter().for_each(|epoch| self.homes_epoch.store(epoch, Relaxed));
    }

    /// Submits about `bytes` bytes to a node. The status is the same as from a call.
    pub async fn submit(
        &self,
        node: &Node,
        (request, bytes): (Box<SubmitRequest>, usize),
        deadline: Duration,
    ) -> Result<SubmitReply, Status> {
        let (told, answer) = oneshot::channel();
        let ended = || Status::unavailable("the submission stream has ended");
        self.stream(node, deadline).send(Pending { request, bytes, told }).await.map_err(|_| ended())?;
        answer.await.unwrap_or_else(|_| Err(ended()))
    }

    fn stream(&self, node: &Node, deadline: Duration) -> mpsc::Sender<Pending> {
        let mut streams = self.streams.lock().expect("no code panics while it holds this lock");
        if let Some(stream) = streams.get(&node.address).filter(|stream| !stream.is_closed()) {
            return stream.clone();
        }
        let (stream, asked) = mpsc::channel(SUBMISSIONS_QUEUED_MAX);
        streams.insert(node.address.clone(), stream.clone());
        tokio::spawn(run(node.clone(), asked, deadline, self.homes_epoch.clone()));
        stream
    }
}

/// Opens a stream and serves it until it ends or the client is dropped.
async fn run(node: Node, mut asked: mpsc::Receiver<Pending>, deadline: Duration, homes_epoch: Arc<AtomicU64>) {
    let (out, frames) = mpsc::channel(1);
    let mut stub = jobs(&node);
    let opened = tokio::time::timeout(deadline, stub.submit_stream(ReceiverStream::new(frames))).await;
    let status = match opened {
        Ok(Ok(response)) => {
            let mut talk = OpenStream { homes_epoch, ..OpenStream::default() };
            let status = of_stream(talk.run(&mut asked, out, response.into_inner()).await);
            talk.waiting.into_values().for_each(|told| drop(told.send(Err(status.clone()))));
            status
        }
        // The node has refused the caller, and would refuse a single call in the same way.
        Ok(Err(status)) if status.metadata().contains_key(META_CODE) => status,
        Ok(Err(status)) => of_stream(status),
        Err(_) => Status::deadline_exceeded(""),
    };
    asked.close();
    while let Some(Pending { told, .. }) = asked.recv().await {
        let _ = told.send(Err(status.clone()));
    }
}

/// An open stream.
#[derive(Default)]
struct OpenStream {
    waiting: HashMap<u64, Told>,
    number: u64,
    /// The next frame, and its size.
    frame: SubmitFrame,
    bytes: usize,
    homes_epoch: Arc<AtomicU64>,
}

impl OpenStream {
    /// Serves the stream and returns why it ended.
    async fn run(
        &mut self,
        asked: &mut mpsc::Receiver<Pending>,
        out: mpsc::Sender<SubmitFrame>,
        mut answers: Streaming<SubmitAnswers>,
    ) -> Status {
        let mut open = true;
        while open || !self.waiting.is_empty() {
            // While a frame waits for room in the stream, submissions are added to it.
            let room = self.bytes < SUBMISSIONS_FRAME_BYTES && self.frame.submissions.len() < SUBMISSIONS_FRAME_MAX;
            tokio::select! {
                biased;
                told = answers.message() => match told {
                    Ok(Some(told)) => told.answers.into_iter().for_each(|answer| self.tell(answer)),
                    Ok(None) => return Status::unavailable("the node closed the submission stream"),
                    Err(status) => return status,
                },
                one = asked.recv(), if open && room => match one {
                    Some(one) => self.gather(one),
                    None => open = false,
                },
                permit = out.reserve(), if !self.frame.submissions.is_empty() => match permit {
                    Ok(permit) => {
                        permit.send(std::mem::take(&mut self.frame));
                        self.bytes = 0;
                    }
                    Err(_) => return Status::unavailable("the submission stream has ended"),
                },
            }
        }
        Status::cancelled("the client was dropped")
    }

    fn gather(&mut self, Pending { request, bytes, told }: Pending) {
        self.number += 1;
        self.waiting.insert(self.number, told);
        self.bytes += bytes;
        self.frame.submissions.push(NumberedSubmission { number: self.number, request: Some(*request) });
    }

    fn tell(&mut self, answer: SubmitAnswer) {
        self.homes_epoch.store(answer.homes_epoch, Relaxed);
        // An unknown number is the node's mistake, and can be ignored.
        let Some(told) = self.waiting.remove(&answer.number) else { return };
        let _ = told.send(match (answer.reply, answer.fault) {
            (Some(reply), None) => Ok(reply),
            (_, Some(fault)) => Err(status(fault)),
            (None, None) => Err(Status::internal("the node sent an empty response to a submission")),
        });
    }
}

/// Turns the status that ended a stream into one for its submissions. They can be retried.
fn of_stream(status: Status) -> Status {
    Status::unavailable(format!("the submission stream ended: {}", status.message()))
}

/// The status of a call with this fault.
fn status(fault: Fault) -> Status {
    let mut status = Status::unavailable(fault.message);
    let metadata = status.metadata_mut();
    if let Ok(code) = fault.code.parse() {
        metadata.insert(META_CODE, code);
    }
    if fault.retry_after_ms > 0 {
        metadata.insert(META_RETRY_AFTER, fault.retry_after_ms.into());
    }
    if let Some(leader) = Some(&fault.leader).filter(|leader| !leader.is_empty()).and_then(|l| l.parse().ok()) {
        metadata.insert(META_LEADER, leader);
    }
    status
}
