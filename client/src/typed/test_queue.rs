//! A stand-in for a cluster, for unit tests of code that enqueues jobs.

use super::counts::time;
use super::{JobKind, Queue};
use crate::Client;
use crate::net::recorder::Recorder;
use bytes::Bytes;
use moso_proto::v1::TaskSpec;
use std::time::SystemTime;

/// Records the jobs that are enqueued, without a cluster. They never run, so their unique keys stay taken.
///
/// ```
/// use moso_client::{JobKind, Queue, TestQueue};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Welcome(u64);
///
/// impl JobKind for Welcome {
///     const NAME: &str = "welcome";
///     type Output = ();
/// }
///
/// async fn sign_up(mail: &Queue, user: u64) -> moso_client::Result<()> {
///     mail.enqueue(Welcome(user)).unique_key(user).await.map(drop)
/// }
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let test = TestQueue::new("mail");
/// sign_up(&test.queue(), 7).await.unwrap();
/// assert_eq!(test.enqueued::<Welcome>()[0].payload.0, 7);
/// # });
/// ```
#[derive(Clone, Debug)]
pub struct TestQueue {
    queue: Queue,
    recorder: Recorder,
}

/// A job that a [`TestQueue`] has recorded.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Enqueued<K> {
    /// The ID that its handle has.
    pub id: u64,
    /// The payload, decoded from the JSON that a worker would get.
    pub payload: K,
    /// The name of its queue.
    pub queue: String,
    /// Its earliest start, if it is delayed.
    pub run_at: Option<SystemTime>,
    /// Its unique key.
    pub unique_key: Option<String>,
    /// Its priority.
    pub priority: i32,
    /// Its number of attempts.
    pub max_attempts: u32,
}

impl TestQueue {
    /// Creates an empty queue with this name.
    pub fn new(name: impl AsRef<str>) -> Self {
        let recorder = Recorder::default();
        TestQueue { queue: Client::recording(recorder.clone()).queue(name), recorder }
    }

    /// The queue to pass to the code under test. The other queues of its [client](Queue::client) are recorded too. Calls
    /// that do not enqueue fail.
    pub fn queue(&self) -> Queue {
        self.queue.clone()
    }

    /// The jobs of one kind, in the order in which they were enqueued.
    ///
    /// # Panics
    /// If a payload cannot be decoded, which would fail its job too.
    pub fn enqueued<K: JobKind>(&self) -> Vec<Enqueued<K>> {
        self.enqueued_as(K::NAME)
    }

    /// Like [`enqueued`](Self::enqueued), for a kind whose name is known only at run time.
    ///
    /// # Panics
    /// If a payload cannot be decoded.
    pub fn enqueued_as<K: JobKind>(&self, kind: &str) -> Vec<Enqueued<K>> {
        let jobs = self.recorder.jobs().clone().into_iter().zip(1..);
        let job = |((task, body), id): ((TaskSpec, Bytes), u64)| Enqueued {
            id,
            payload: serde_json::from_slice(&body)
                .unwrap_or_else(|error| panic!("cannot decode the payload of `{kind}`: {error}")),
            queue: task.queue,
            run_at: time(task.not_before_ms),
            unique_key: Some(task.unique_key).filter(|key| !key.is_empty()),
            priority: task.priority,
            max_attempts: task.retry.unwrap_or_default().max_attempts,
        };
        jobs.filter(|((task, _), _)| task.body_type == kind).map(job).collect()
    }

    /// The kind of each job, in the order in which they were enqueued.
    pub fn kinds(&self) -> Vec<String> {
        self.recorder.jobs().iter().map(|(task, _)| task.body_type.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TestJob;
    use std::time::Duration;

    #[derive(serde::Serialize, serde::Deserialize)]
    struct Mail(u64);

    impl JobKind for Mail {
        const NAME: &str = "mail";
        type Output = ();
    }

    #[tokio::test]
    async fn the_jobs_that_a_handler_enqueues_are_recorded_with_their_options() {
        let job = TestJob::new();
        let queue = job.context().queue();
        let first = queue.enqueue(Mail(1)).unique_key("a").delay(Duration::from_hours(1)).await.unwrap();
        let repeat = queue.enqueue(Mail(2)).unique_until_started("a").await.unwrap();
        assert_eq!((repeat.id(), repeat.is_duplicate()), (first.id(), true));
        queue.client().queue("other").enqueue_all([Mail(3), Mail(4)]).priority(5).await.unwrap();
        let all = job.queue().enqueued::<Mail>();
        let all: Vec<_> =
            all.iter().map(|job| (job.payload.0, &*job.queue, job.priority, job.run_at.is_some())).collect();
        assert_eq!(all, [(1, "test", 1_000, true), (3, "other", 5, false), (4, "other", 5, false)]);
        assert!(first.output().await.unwrap_err().to_string().contains("needs a cluster"));
        assert!(queue.jobs().retry().await.unwrap_err().to_string().contains("needs a cluster"));
    }
}
