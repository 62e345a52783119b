//! Single jobs that became ready in the order of their submission, as most do. Up to 64 of them share a node of the skip
//! list, which saves five sixths of their memory, and an insertion and a removal for each.
//!
//! The writer fills a slot once, and then sets its bit. A job belongs to the thread that clears the bit.

use super::super::sync::{AtomicU64, Ordering, SkipMap};
use super::head::Head;
use std::sync::Arc;

const SLOTS: u64 = u64::BITS as u64;

struct Run {
    first: Head,
    /// How much later each job was submitted than the first, in the upper half, and how much higher its number is.
    slots: [AtomicU64; SLOTS as usize],
    /// A bit for each slot whose job has not been taken.
    waiting: AtomicU64,
    /// The number of slots in use, or [`SLOTS`] if the writer has begun another run.
    used: AtomicU64,
}

impl Run {
    fn new(first: Head) -> Arc<Run> {
        let slots = std::array::from_fn(|_| AtomicU64::new(0));
        Arc::new(Run { first, slots, waiting: AtomicU64::new(1), used: AtomicU64::new(1) })
    }

    /// Returns `false` if the run is full, or too far from the job. It then takes no other job either.
    fn push(&self, head: Head) -> bool {
        let distance = |from: u64, to: u64| u32::try_from(to.checked_sub(from)?).ok().map(u64::from);
        let distances = distance(self.first.due_ms, head.due_ms).zip(distance(self.first.seq, head.seq));
        let used = self.used.load(Ordering::Relaxed);
        let Some((later_ms, higher)) = distances.filter(|_| used < SLOTS) else {
            self.used.store(SLOTS, Ordering::Release);
            return false;
        };
        self.slots[used as usize].store(later_ms << 32 | higher, Ordering::Relaxed);
        self.waiting.fetch_or(1 << used, Ordering::Release);
        self.used.store(used + 1, Ordering::Release);
        true
    }

    fn head(&self, slot: u32) -> Head {
        let packed = self.slots[slot as usize].load(Ordering::Relaxed);
        let due_ms = self.first.due_ms + (packed >> 32);
        Head { due_ms, seq: self.first.seq + u64::from(packed as u32), submitted_ms: due_ms }
    }
}

/// A job that was waiting a moment ago.
pub(super) struct Single {
    pub head: Head,
    run: Arc<Run>,
    slot: u32,
}

impl Single {
    /// Returns `false` if another thread was faster.
    pub fn remove(&self) -> bool {
        self.run.waiting.fetch_and(!(1 << self.slot), Ordering::AcqRel) >> self.slot & 1 == 1
    }
}

#[derive(Default)]
pub(super) struct Runs {
    /// In the order of their jobs.
    runs: SkipMap<u64, Arc<Run>>,
    /// The job that was added last.
    last_due_ms: AtomicU64,
    last_seq: AtomicU64,
}

impl Runs {
    /// Adds a job, unless it is out of order or was not due at its submission. Only the writer may call this.
    pub fn push(&self, head: Head) -> bool {
        let last = (self.last_due_ms.load(Ordering::Relaxed), self.last_seq.load(Ordering::Relaxed));
        if head.due_ms != head.submitted_ms || (head.due_ms, head.seq) < last {
            return false;
        }
        self.last_due_ms.store(head.due_ms, Ordering::Relaxed);
        self.last_seq.store(head.seq, Ordering::Relaxed);
        let back = self.runs.back();
        if !back.as_ref().is_some_and(|run| run.value().push(head)) {
            self.runs.insert(back.map_or(0, |run| run.key() + 1), Run::new(head));
        }
        true
    }

    /// The jobs in order. This also removes the runs that are over.
    pub fn iter(&self) -> impl Iterator<Item = Single> {
        let mut is_closed = true;
        let runs = self.runs.iter().map_while(move |entry| {
            // Jobs that have joined an open run since it was read precede those of the next.
            let run = is_closed.then(|| entry.value().clone())?;
            // In this order, because the writer sets a job's bit before it counts the slot.
            is_closed = run.used.load(Ordering::Acquire) == SLOTS;
            let waiting = run.waiting.load(Ordering::Acquire);
            if is_closed && waiting == 0 {
                entry.remove();
            }
            Some((run, waiting))
        });
        runs.flat_map(|(run, mut waiting)| {
            std::iter::from_fn(move || {
                let slot = waiting.lowest_one()?;
                waiting &= waiting - 1;
                Some(Single { head: run.head(slot), run: run.clone(), slot })
            })
        })
    }

    /// No job is due later than this. `None`: there are none.
    pub fn last_due_ms(&self) -> Option<u64> {
        self.iter().next().map(|_| self.last_due_ms.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(due_ms: u64, seq: u64) -> Head {
        Head { due_ms, seq, submitted_ms: due_ms }
    }

    #[test]
    fn jobs_keep_their_order_across_full_runs_and_large_gaps() {
        let runs = Runs::default();
        let gaps = [head(200, 1 << 40), head(1 << 40, 1 << 40), head(1 << 41, 5)];
        let heads: Vec<Head> = (0..130).map(|nth| head(nth / 3, 2 * nth)).chain(gaps).collect();
        assert!(heads.iter().all(|head| runs.push(*head)));
        assert!(!runs.push(head(7, 9)) && !runs.push(Head { submitted_ms: 0, ..head(1 << 42, 9) }));
        assert_eq!((runs.runs.len(), runs.last_due_ms()), (6, Some(1 << 41)));
        for (taken, expected) in heads.iter().enumerate() {
            assert!(runs.iter().map(|single| single.head).eq(heads[taken..].iter().copied()));
            let first = runs.iter().next().unwrap();
            assert!(first.head == *expected && first.remove() && !first.remove());
        }
        assert_eq!((runs.last_due_ms(), runs.runs.len()), (None, 1), "only the open run stays");
    }
}
