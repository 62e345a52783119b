//! The callers who wait for the ends of a shard's jobs.

use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The interval at which callers who have left are forgotten, ms.
const TIDY_MS: u64 = 5_000;
/// Maximum size of the latest ends: about 5,000 jobs, or a fraction of a second of a busy shard.
const RECENT_BYTES: usize = 2 << 20;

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
    /// The records of the latest ends, because a short job may end before its submitter has asked for it.
    recent: VecDeque<(u64, Bytes)>,
    recent_bytes: usize,
    /// The shard's round in which they ended.
    round: u64,
    /// Whether a job has ended since the last tidying.
    has_new_ends: bool,
    tidied_ms: u64,
}

impl Awaiting {
    /// Answers the callers whose jobs have ended, and keeps the others.
    pub fn add(&mut self, callers: Vec<(u64, Caller)>, is_live: impl Fn(u64) -> bool) {
        let mut ended: BTreeMap<u64, Vec<Caller>> = BTreeMap::new();
        for (seq, caller) in callers {
            let all = if is_live(seq) { &mut self.by_job } else { &mut ended };
            all.entry(seq).or_insert_with(|| Vec::with_capacity(1)).push(caller);
        }
        let mut recent = self.recent.iter().rev();
        while !ended.is_empty()
            && let Some((seq, record)) = recent.next()
        {
            answer(&mut ended, *seq, record);
        }
    }

    /// Answers the callers after `count` jobs have ended. Array jobs that never ran are not among the `records`.
    pub fn ended(
        &mut self,
        count: u64,
        records: impl ExactSizeIterator<Item = (u64, Bytes)>,
        is_live: impl Fn(u64) -> bool,
    ) {
        let lacks_records = count > records.len() as u64;
        for (seq, record) in records {
            answer(&mut self.by_job, seq, &record);
            (self.recent_bytes, self.has_new_ends) = (self.recent_bytes + record.len(), true);
            self.recent.push_back((seq, record));
        }
        while let Some((_, record)) = self.recent.pop_front_if(|_| self.recent_bytes > RECENT_BYTES) {
            self.recent_bytes -= record.len();
        }
        if lacks_records {
            self.by_job.retain(|seq, _| is_live(*seq));
        }
    }

    /// Forgets the latest ends when the shard begins a round, because their jobs may have been retried or deleted.
    pub fn note_round(&mut self, round: u64) {
        if std::mem::replace(&mut self.round, round) != round {
            self.forget_ends();
        }
    }

    fn forget_ends(&mut self) {
        (self.recent, self.recent_bytes) = Default::default();
    }

    pub fn tidy(&mut self, now_ms: u64, is_live: impl Fn(u64) -> bool) {
        if now_ms >= self.tidied_ms + TIDY_MS {
            self.tidied_ms = now_ms;
            if !std::mem::take(&mut self.has_new_ends) {
                self.forget_ends();
            }
            self.by_job.retain(|seq, callers| {
                callers.retain(|caller| !caller.to.is_closed());
                !callers.is_empty() && is_live(*seq)
            });
        }
    }
}

fn answer(callers: &mut BTreeMap<u64, Vec<Caller>>, seq: u64, record: &Bytes) {
    callers.remove(&seq).iter_mut().flatten().for_each(|caller| caller.answer.record = Some(record.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    fn awaiting(jobs: &[u64]) -> (Awaiting, mpsc::UnboundedReceiver<Answer>, Arc<Semaphore>) {
        let mut all = Awaiting::default();
        let (answers, room) = add(&mut all, jobs, true);
        (all, answers, room)
    }

    fn add(all: &mut Awaiting, jobs: &[u64], are_live: bool) -> (mpsc::UnboundedReceiver<Answer>, Arc<Semaphore>) {
        let (to, answers) = mpsc::unbounded_channel();
        let room = Arc::new(Semaphore::new(jobs.len()));
        for (position, &job_id) in (0..).zip(jobs) {
            let answer = Answer { position, job_id, record: None };
            let caller = Caller { answer, to: to.clone(), _permit: room.clone().try_acquire_owned().unwrap() };
            all.add(vec![(job_id, caller)], |_| are_live);
        }
        (answers, room)
    }

    #[test]
    fn a_late_caller_gets_a_recent_end_unless_the_job_may_have_been_retried() {
        let mut all = Awaiting::default();
        let end_of = |all: &mut Awaiting, job| add(all, &[job], false).0.try_recv().unwrap().record;
        all.ended(3, [(1, vec![0; RECENT_BYTES].into()), (2, "two".into()), (3, "three".into())].into_iter(), |_| {
            false
        });
        assert_eq!([1, 2, 4].map(|job| end_of(&mut all, job)), [None, Some("two".into()), None]);
        all.note_round(1);
        assert_eq!(end_of(&mut all, 2), None);
    }

    #[test]
    fn each_caller_is_answered_once_however_the_wait_ends() {
        let (mut all, mut answers, _) = awaiting(&[1, 1, 2, 3]);
        let mut new = || -> Vec<_> {
            std::iter::from_fn(|| answers.try_recv().ok()).map(|it| (it.position, it.record.is_some())).collect()
        };
        all.ended(2, [(1, "end".into()), (9, "end".into())].into_iter(), |seq| seq > 1);
        assert_eq!(new(), [(0, true), (1, true)]);
        all.ended(1, [].into_iter(), |seq| seq > 2);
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
        assert_eq!((room.available_permits(), all.by_job.is_empty()), (2, true));
    }
}
