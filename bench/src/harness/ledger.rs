//! The generator's own account of every job, by job id: how often it ended. It takes one byte per job, in chunks, as
//! the ids of a shard are nearly consecutive.

use crate::harness::counter::Counter;
use moso_proto::{Code, JobId};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Small, because each array reserves tens of thousands of ids, and so gets a chunk of its own.
const CHUNK_BITS: u32 = 8;
/// Parts of the ledger, so that two threads seldom wait for each other.
const SPLIT: usize = 64;

const SUBMITTED: u8 = 1;
const FINISHED: u8 = 2;
const FAILED: u8 = 4;
/// The cluster said that the job has ended, but the reply to the report never arrived.
const ENDED_UNSEEN: u8 = 8;
const ENDED: u8 = FINISHED | FAILED | ENDED_UNSEEN;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Finished,
    /// Failed, with no attempts left.
    Failed,
}

#[derive(Debug, Default)]
pub struct Ledger {
    parts: Vec<Mutex<BTreeMap<u64, Box<[u8]>>>>,
    pub submitted: Counter,
    pub leases: Counter,
    pub ended: Counter,
    doubled: Counter,
    stale: Counter,
    fenced: Counter,
    refused: Counter,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    pub submitted: u64,
    pub leases: u64,
    pub finished: u64,
    pub failed: u64,
    /// Submitted jobs whose end was never acknowledged.
    pub lost: u64,
    /// Accepted ends of jobs that already had one.
    pub doubled: u64,
    /// Jobs that ended although their submission was never acknowledged.
    pub unasked: u64,
    /// Results refused because the job had another attempt or session by then, or had ended.
    pub stale: u64,
    /// Of these, results of jobs that had not ended.
    pub fenced: u64,
    /// Results refused for other reasons.
    pub refused: u64,
}

impl Balance {
    pub fn ended(&self) -> u64 {
        self.submitted + self.unasked - self.lost
    }

    pub fn problems(&self) -> impl Iterator<Item = String> {
        let counts = [
            (self.lost, "jobs lost"),
            (self.doubled, "jobs ended twice"),
            (self.unasked, "jobs ended but were never submitted"),
            (self.refused, "results refused"),
        ];
        counts.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!("{count} {what}"))
    }
}

impl Ledger {
    pub fn new() -> Ledger {
        Ledger { parts: (0..SPLIT).map(|_| Mutex::default()).collect(), ..Ledger::default() }
    }

    /// Records submitted jobs. A repeated submission is counted once.
    pub fn submit(&self, first: u64, jobs: u32) {
        let mut new = 0;
        for job in first..first + u64::from(jobs) {
            new += u64::from(self.mark(job, SUBMITTED) & SUBMITTED == 0);
        }
        self.submitted.add(new);
    }

    /// Records an accepted report. Call this once per report: a repeated acknowledgement of the same report is not a
    /// second end.
    pub fn accepted(&self, job: u64, ending: Ending) {
        let flag = match ending {
            Ending::Finished => FINISHED,
            Ending::Failed => FAILED,
        };
        let before = self.mark(job, flag);
        if before & (FINISHED | FAILED) != 0 {
            self.doubled.add(1);
        } else if before & ENDED == 0 {
            self.ended.add(1);
        }
    }

    /// Records a refused report, and returns whether the job has ended anyway.
    pub fn refused(&self, job: u64, code: &str) -> bool {
        match code.parse() {
            Ok(Code::AlreadyEnded) => {
                if self.mark(job, ENDED_UNSEEN) & ENDED == 0 {
                    self.ended.add(1);
                }
                self.stale.add(1);
                true
            }
            Ok(Code::StaleAttempt | Code::ForeignLease) => {
                self.stale.add(1);
                self.fenced.add(1);
                false
            }
            _ => {
                self.refused.add(1);
                false
            }
        }
    }

    /// A number that grows whenever a job makes progress.
    pub fn progress(&self) -> u64 {
        let counters = [&self.submitted, &self.leases, &self.ended, &self.stale];
        counters.into_iter().map(Counter::get).sum()
    }

    pub fn balance(&self) -> Balance {
        let mut balance = Balance {
            leases: self.leases.get(),
            doubled: self.doubled.get(),
            stale: self.stale.get(),
            fenced: self.fenced.get(),
            refused: self.refused.get(),
            ..Balance::default()
        };
        for part in &self.parts {
            for flags in part.lock().values().flat_map(|chunk| chunk.iter()) {
                let submitted = flags & SUBMITTED != 0;
                let ended = flags & ENDED != 0;
                balance.submitted += u64::from(submitted);
                balance.finished += u64::from(flags & FINISHED != 0);
                balance.failed += u64::from(flags & FAILED != 0);
                balance.lost += u64::from(submitted && !ended);
                balance.unasked += u64::from(!submitted && ended);
            }
        }
        balance
    }

    /// Sets a flag of a job, and returns the flags it had.
    fn mark(&self, job: u64, flag: u8) -> u8 {
        let shard = JobId(job).shard().map_or(0, |s| usize::from(s.0));
        let mut part = self.parts[shard % SPLIT].lock();
        let chunk = part.entry(job >> CHUNK_BITS).or_insert_with(|| vec![0; 1 << CHUNK_BITS].into_boxed_slice());
        let entry = &mut chunk[(job & ((1 << CHUNK_BITS) - 1)) as usize];
        let before = *entry;
        *entry |= flag;
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::ShardId;

    fn id(shard: u16, seq: u64) -> u64 {
        ShardId(shard).id(seq)
    }

    #[test]
    fn a_clean_run_balances() {
        let ledger = Ledger::new();
        for shard in [1, 2, 65, 4095] {
            // Across the border of a chunk.
            let first = id(shard, (1 << CHUNK_BITS) - 50);
            ledger.submit(first, 100);
            ledger.submit(first, 100);
            for job in first..first + 100 {
                ledger.leases.add(1);
                let ending = if job % 10 == 0 { Ending::Failed } else { Ending::Finished };
                ledger.accepted(job, ending);
            }
        }
        let balance = ledger.balance();
        assert_eq!((balance.submitted, balance.ended()), (400, 400));
        assert_eq!(balance.finished + balance.failed, 400);
        assert_eq!((balance.lost, balance.doubled, balance.unasked), (0, 0, 0));
        assert_eq!((ledger.submitted.get(), ledger.ended.get()), (400, 400));
    }

    #[test]
    fn a_lost_and_a_doubled_job_are_seen() {
        let ledger = Ledger::new();
        ledger.submit(id(1, 1), 3);
        ledger.accepted(id(1, 1), Ending::Finished);
        ledger.accepted(id(1, 2), Ending::Finished);
        ledger.accepted(id(1, 2), Ending::Finished);
        let balance = ledger.balance();
        assert_eq!((balance.lost, balance.doubled), (1, 1));
        assert_eq!(ledger.ended.get(), 2);
    }

    #[test]
    fn an_end_before_the_reply_to_its_submission_counts_once() {
        let ledger = Ledger::new();
        ledger.accepted(id(3, 9), Ending::Finished);
        assert_eq!(ledger.balance().unasked, 1);
        ledger.submit(id(3, 9), 1);
        let balance = ledger.balance();
        assert_eq!((balance.unasked, balance.lost, balance.ended()), (0, 0, 1));
    }

    #[test]
    fn a_stale_result_ends_nothing_but_already_ended_does() {
        let ledger = Ledger::new();
        ledger.submit(id(1, 1), 2);
        assert!(!ledger.refused(id(1, 1), "stale_attempt"));
        assert!(ledger.refused(id(1, 2), "already_ended"));
        assert!(!ledger.refused(id(1, 1), "nonsense"));
        let balance = ledger.balance();
        assert_eq!((balance.lost, balance.stale, balance.refused), (1, 2, 1));
        assert_eq!(ledger.ended.get(), 1);
        // The accepted report whose reply was late is still the first.
        ledger.accepted(id(1, 2), Ending::Finished);
        assert_eq!((ledger.balance().doubled, ledger.ended.get()), (0, 1));
    }
}
