//! One stream to each node, on which it reports the ends of the jobs that this client awaits.

use crate::net::pool::Node;
use moso_proto::call::AWAITED_MAX;
use moso_proto::v1::ends_client::EndsClient;
use moso_proto::v1::{AwaitAnswer, AwaitFrame, JobEnd};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, interval_at, timeout};
use tokio_stream::wrappers::ReceiverStream;

/// The interval at which a stream checks whether it is still needed.
const CHECK: Duration = Duration::from_secs(10);
/// The node remembers a job until it or the stream ends. A stream is therefore replaced once this many of its callers,
/// and most of them, have given up.
const ABANDONED_MAX: usize = 1_000;

type Reply = oneshot::Sender<JobEnd>;
type Arrivals = mpsc::UnboundedSender<(u64, Reply)>;

/// The streams, by the node's address.
#[derive(Default)]
pub(crate) struct PushedEnds(Mutex<HashMap<Arc<str>, Arrivals>>);

impl PushedEnds {
    /// The receiver fails if the node declines or the stream ends. The caller must then poll, which also finds the cause.
    pub fn register(&self, node: Node, job: u64, deadline: Duration) -> oneshot::Receiver<JobEnd> {
        let (reply, end) = oneshot::channel();
        let mut streams = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(stream) = streams.get(&node.address).filter(|stream| !stream.is_closed()) {
            let _ = stream.send((job, reply));
        } else {
            let (stream, arrivals) = mpsc::unbounded_channel();
            let _ = stream.send((job, reply));
            streams.insert(node.address.clone(), stream);
            tokio::spawn(run(node, arrivals, deadline));
        }
        end
    }
}

async fn run(node: Node, mut arrivals: mpsc::UnboundedReceiver<(u64, Reply)>, deadline: Duration) -> Option<()> {
    let ((out, frames), mut stub) = (mpsc::channel(1), EndsClient::new(node.channel));
    let mut answers = timeout(deadline, stub.await_stream(ReceiverStream::new(frames))).await.ok()?.ok()?.into_inner();
    let (mut callers, mut checks) = (Callers::default(), interval_at(Instant::now() + CHECK, CHECK));
    loop {
        tokio::select! {
            biased;
            frame = answers.message() => frame.ok()??.answers.into_iter().for_each(|answer| callers.answer(answer)),
            caller = arrivals.recv(), if callers.unsent.len() < AWAITED_MAX => callers.add(caller?),
            room = out.reserve(), if !callers.unsent.is_empty() => {
                room.ok()?.send(AwaitFrame { job_ids: std::mem::take(&mut callers.unsent) });
            }
            _ = checks.tick() => callers.need_stream().then_some(())?,
        }
    }
}

/// Answers name a position and not a job, so a caller who has just retried a job never gets its previous end.
#[derive(Default)]
struct Callers {
    by_position: HashMap<u64, Reply>,
    unsent: Vec<u64>,
    added: u64,
    added_at_check: u64,
}

impl Callers {
    fn add(&mut self, (job, reply): (u64, Reply)) {
        self.by_position.insert(self.added, reply);
        self.added += 1;
        self.unsent.push(job);
    }

    fn answer(&mut self, answer: AwaitAnswer) {
        if let Some((reply, end)) = self.by_position.remove(&answer.position).zip(answer.end) {
            let _ = reply.send(end);
        }
    }

    fn need_stream(&mut self) -> bool {
        let waiting = self.by_position.values().filter(|reply| !reply.is_closed()).count();
        let has_arrivals = std::mem::replace(&mut self.added_at_check, self.added) < self.added;
        (waiting > 0 || has_arrivals) && self.by_position.len() - waiting < ABANDONED_MAX.max(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError::{Closed, Empty};

    fn wait(callers: &mut Callers) -> oneshot::Receiver<JobEnd> {
        let (reply, end) = oneshot::channel();
        callers.add((7, reply));
        end
    }

    #[test]
    fn callers_of_one_job_are_answered_separately() {
        let mut callers = Callers::default();
        let ends = [(); 3].map(|()| wait(&mut callers));
        callers.answer(AwaitAnswer { position: 0, end: Some(JobEnd::default()) });
        callers.answer(AwaitAnswer { position: 2, end: None });
        assert_eq!(ends.map(|mut end| end.try_recv().err()), [None, Some(Empty), Some(Closed)]);
    }

    #[test]
    fn a_stream_ends_when_it_is_unused_or_mostly_abandoned() {
        let mut callers = Callers::default();
        drop(wait(&mut callers));
        assert_eq!([callers.need_stream(), callers.need_stream()], [true, false]);
        let _patient = wait(&mut callers);
        assert_eq!([callers.need_stream(), callers.need_stream()], [true, true]);
        (0..ABANDONED_MAX).for_each(|_| drop(wait(&mut callers)));
        assert!(!callers.need_stream());
    }
}
