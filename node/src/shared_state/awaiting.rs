//! The callers who wait for the ends of a shard's jobs.

use bytes::Bytes;
use std::collections::BTreeMap;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The interval at which callers who have left are forgotten, ms.
const TIDY_MS: u64 = 5_000;

pub struct Answer {
    /// Identifies the caller within its stream.
    pub position: u64,
    pub job_id: u64,
    /// The job's archive record. Without it, the caller must poll.
    pub record: Option<Bytes>,
}

/// Sends its answer when it is dropped, so no failure can leave a caller waiting.
pub struct Caller {
    pub answer: Answer,
    pub to: mpsc::UnboundedSender<Answer>,
    /// Limits the callers of a node.
    pub _permit: OwnedSemaphorePermit,
}

impl Drop for Caller {
    fn drop(&mut self) {
        let _ = self.to.send(Answer { record: self.answer.record.take(), ..self.answer });
    }
}

#[derive(Default)]
pub struct Awaiting {
    by_job: BTreeMap<u64, Vec<Caller>>,
    tidied_ms: u64,
}

impl Awaiting {
    pub fn is_empty(&self) -> bool {
        self.by_job.is_empty()
    }

    pub fn add(&mut self, seq: u64, caller: Caller) {
        self.by_job.entry(seq).or_insert_with(|| Vec::with_capacity(1)).push(caller);
    }

    /// Answers the callers after `count` jobs have ended. Array jobs that never ran are not among the `records`.
    pub fn ended(&mut self, count: u64, records: &[(u64, Bytes)], is_live: impl Fn(u64) -> bool) {
        for (seq, record) in records {
            let mut callers = self.by_job.remove(seq).unwrap_or_default();
            callers.iter_mut().for_each(|caller| caller.answer.record = Some(record.clone()));
        }
        if count > records.len() as u64 {
            self.by_job.retain(|seq, _| is_live(*seq));
        }
    }

    pub fn tidy(&mut self, now_ms: u64, is_live: impl Fn(u64) -> bool) {
        if now_ms >= self.tidied_ms + TIDY_MS {
            self.tidied_ms = now_ms;
            self.by_job.retain(|seq, callers| {
                callers.retain(|caller| !caller.to.is_closed());
                !callers.is_empty() && is_live(*seq)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    fn awaiting(jobs: &[u64]) -> (Awaiting, mpsc::UnboundedReceiver<Answer>, Arc<Semaphore>) {
        let (mut all, (to, answers)) = (Awaiting::default(), mpsc::unbounded_channel());
        let room = Arc::new(Semaphore::new(jobs.len()));
        for (position, &job_id) in (0..).zip(jobs) {
            let answer = Answer { position, job_id, record: None };
            all.add(job_id, Caller { answer, to: to.clone(), _permit: room.clone().try_acquire_owned().unwrap() });
        }
        (all, answers, room)
    }

    #[test]
    fn each_caller_is_answered_once_however_the_wait_ends() {
        let (mut all, mut answers, _) = awaiting(&[1, 1, 2, 3]);
        let mut new = || -> Vec<_> {
            std::iter::from_fn(|| answers.try_recv().ok()).map(|it| (it.position, it.record.is_some())).collect()
        };
        all.ended(2, &[(1, "end".into()), (9, "end".into())], |seq| seq > 1);
        assert_eq!(new(), [(0, true), (1, true)]);
        all.ended(1, &[], |seq| seq > 2);
        assert_eq!(new(), [(2, false)], "the job has ended without a record");
        drop(all);
        assert_eq!(new(), [(3, false)], "the leadership has ended");
    }

    #[test]
    fn callers_who_have_left_free_their_room() {
        let (mut all, answers, room) = awaiting(&[1, 2]);
        all.tidy(TIDY_MS, |_| true);
        assert_eq!(room.available_permits(), 0);
        drop(answers);
        all.tidy(2 * TIDY_MS, |_| true);
        assert_eq!((room.available_permits(), all.is_empty()), (2, true));
    }
}
