//! Parked lease requests, which wait for new jobs. A shard led here leases jobs to them together with the submission,
//! which takes one log entry instead of two.

use crate::shared_state::request::{LeaseReply, LeasedJobs};
use crossbeam_skiplist::SkipMap;
use moso_queue::Fault;
use moso_queue::dispatch::pick::{LeaseFilter, Recipient};
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::meta::QueueEntry;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum requests examined for a new job. If thousands of requests do not fit, the job must not wait for all of them.
const EXAMINED_MAX: usize = 16;

pub struct ParkedRequest {
    /// The worker's queues, in order of preference.
    pub queues: Vec<u32>,
    /// The request, for any of these queues.
    pub query: LeaseQuery,
    /// `None`: a shard has taken the request, or the request has left.
    reply: Mutex<Option<LeaseReply>>,
    /// The shard that has taken the request, and the queue it was taken for.
    taken: OnceLock<(u16, QueueEntry)>,
}

/// Requests by the queues and pools from which they take jobs, the oldest first.
#[derive(Default)]
pub struct ParkedRequests {
    waiting: SkipMap<(u32, u64), Arc<ParkedRequest>>,
    next: AtomicU64,
}

impl ParkedRequests {
    /// Parks a request for jobs of these queues and pools, until a shard takes it or the result is dropped.
    pub fn enter(&self, sources: Vec<u32>, queues: Vec<u32>, query: LeaseQuery) -> ParkGuard<'_> {
        let (reply, answer) = LeaseReply::new(query.session, Weak::new());
        let request = Arc::new(ParkedRequest { queues, query, reply: Mutex::new(Some(reply)), taken: OnceLock::new() });
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        for &source in &sources {
            self.waiting.insert((source, number), request.clone());
        }
        ParkGuard { parked: self, sources, request, number, answer, given: None }
    }

    /// Whether no request is parked.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Maximum jobs that the oldest request takes from this queue or pool; 0: no request is parked.
    pub fn most(&self, source: u32) -> u32 {
        self.waiting.range((source, 0)..=(source, u64::MAX)).next().map_or(0, |request| request.value().query.max)
    }

    /// Takes the oldest request that wants a job from this queue or pool. The caller must answer it.
    pub fn take(
        &self,
        shard: u16,
        source: u32,
        wanted: impl Fn(&ParkedRequest) -> Option<(LeaseFilter, Recipient)>,
    ) -> Option<(Recipient, LeaseReply)> {
        self.waiting.range((source, 0)..=(source, u64::MAX)).take(EXAMINED_MAX).find_map(|entry| {
            let request = entry.value();
            // Whoever else has the reply is about to take or withdraw it.
            let mut reply = request.reply.try_lock().filter(|reply| reply.is_some())?;
            let (filter, to) = wanted(request)?;
            let _ = request.taken.set((shard, filter.queue));
            Some((to, reply.take()?))
        })
    }
}

/// Keeps a request in [`ParkedRequests`] until it is dropped.
pub struct ParkGuard<'a> {
    parked: &'a ParkedRequests,
    sources: Vec<u32>,
    request: Arc<ParkedRequest>,
    number: u64,
    answer: oneshot::Receiver<Result<LeasedJobs, Fault>>,
    given: Option<Result<LeasedJobs, Fault>>,
}

impl ParkGuard<'_> {
    /// Completes when a shard has answered. [`ParkGuard::leave`] returns the reply.
    pub async fn answered(&mut self) {
        if self.given.is_none() {
            self.given = Some((&mut self.answer).await.unwrap_or_else(|_| Err(Fault::not_leader(0))));
        }
    }

    /// Withdraws the request. If a shard has already taken it, returns the shard's number, the queue and the reply, for
    /// which this waits at most `time`.
    pub async fn leave(mut self, time: Duration) -> Option<(u16, QueueEntry, Result<LeasedJobs, Fault>)> {
        if self.request.reply.lock().take().is_some() {
            return None;
        }
        let (shard, queue) = self.request.taken.get()?.clone();
        let _ = tokio::time::timeout(time, self.answered()).await;
        Some((shard, queue, self.given.take().unwrap_or_else(|| Err(Fault::not_leader(shard)))))
    }
}

impl Drop for ParkGuard<'_> {
    fn drop(&mut self) {
        self.request.reply.lock().take();
        for &source in &self.sources {
            self.parked.waiting.remove(&(source, self.number));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_state::request::tests::job;

    const SOON: Duration = Duration::from_secs(9);

    fn enter(parked: &ParkedRequests, session: u64) -> ParkGuard<'_> {
        let query = LeaseQuery { session, ..LeaseQuery::default() };
        parked.enter(vec![1, 9], vec![1], query)
    }

    fn wanted(request: &ParkedRequest) -> Option<(LeaseFilter, Recipient)> {
        let meta = moso_queue::meta::example::view(1, &[("queue", "q", "{}")]);
        LeaseFilter::new(LeaseQuery { queue: meta.queue("q")?.id, ..request.query.clone() }, &meta, 0)
    }

    #[tokio::test]
    async fn each_request_is_taken_once_the_oldest_first() {
        let parked = ParkedRequests::default();
        let (mut first, second) = (enter(&parked, 1), enter(&parked, 2));
        assert!(parked.take(3, 7, wanted).is_none());
        assert!(parked.take(3, 9, |_| None).is_none());
        let (to, reply) = parked.take(3, 9, wanted).unwrap();
        assert_eq!(to.session, 1);
        reply.send(Ok(vec![job(5)]));
        first.answered().await;
        let (shard, queue, jobs) = first.leave(SOON).await.unwrap();
        assert_eq!((shard, queue.id, jobs.as_ref().unwrap().len()), (3, 1, 1));
        jobs.unwrap().delivered(1);
        assert!(second.leave(SOON).await.is_none());
        assert!(parked.take(3, 9, wanted).is_none(), "the second has left");
        assert!(parked.is_empty());
    }

    #[tokio::test]
    async fn a_request_that_was_taken_leaves_with_its_answer() {
        let parked = ParkedRequests::default();
        let park_guard = enter(&parked, 1);
        let (_, reply) = parked.take(3, 1, wanted).unwrap();
        drop(reply);
        assert!(park_guard.leave(SOON).await.unwrap().2.is_err(), "the shard has given up");
    }
}
