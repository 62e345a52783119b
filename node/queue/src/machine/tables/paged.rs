//! Records by sequence number, packed so that they take hardly more memory than their own size.
//!
//! No step moves more than one page, because moving millions of records at once would stop the shard. Pages shrink with
//! their records, so a few jobs that never end do not keep the memory of a large backlog.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

const PAGE: u64 = u128::BITS as u64;
/// Room that a page gains when it grows, besides a quarter of its size.
const SPARE: usize = 4;

pub(crate) struct Paged<T> {
    pages: BTreeMap<u64, Page<T>>,
    len: usize,
    capacity: usize,
}

struct Page<T> {
    /// A bit for each number that has a record.
    members: u128,
    /// Most records are added at the back and removed at the front.
    records: VecDeque<T>,
    is_flagged: bool,
}

impl<T> Default for Paged<T> {
    fn default() -> Self {
        Paged { pages: BTreeMap::new(), len: 0, capacity: 0 }
    }
}

fn bit(seq: u64) -> u128 {
    1 << (seq % PAGE)
}

impl<T> Page<T> {
    fn rank(&self, seq: u64) -> usize {
        (self.members & (bit(seq) - 1)).count_ones() as usize
    }

    fn find(&self, seq: u64) -> Option<usize> {
        (self.members & bit(seq) != 0).then(|| self.rank(seq))
    }

    /// Changes the capacity, and corrects the sum of all capacities.
    fn resize(&mut self, capacity: usize, total: &mut usize) {
        *total -= self.records.capacity();
        self.records.shrink_to(capacity);
        self.records.reserve_exact(capacity - self.records.len());
        *total += self.records.capacity();
    }
}

impl<T> Paged<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, seq: u64) -> Option<&T> {
        let page = self.pages.get(&(seq / PAGE))?;
        page.records.get(page.find(seq)?)
    }

    pub fn get_mut(&mut self, seq: u64) -> Option<&mut T> {
        let page = self.pages.get_mut(&(seq / PAGE))?;
        let at = page.find(seq)?;
        page.records.get_mut(at)
    }

    /// Returns a record if it meets the condition, and includes it in [`flagged`](Self::flagged) from now on.
    pub fn flag_if(&mut self, seq: u64, condition: impl FnOnce(&T) -> bool) -> Option<&mut T> {
        let page = self.pages.get_mut(&(seq / PAGE))?;
        let at = page.find(seq).filter(|at| condition(&page.records[*at]))?;
        page.is_flagged = true;
        page.records.get_mut(at)
    }

    /// # Panics
    /// If the number has a record.
    pub fn insert(&mut self, seq: u64, record: T) {
        if let Some(mut last) = self.pages.last_entry().filter(|last| *last.key() < seq / PAGE) {
            // Numbers rise, so that page is probably complete.
            let page = last.get_mut();
            page.resize(page.records.len(), &mut self.capacity);
        }
        let empty = || Page { members: 0, records: VecDeque::new(), is_flagged: false };
        let page = self.pages.entry(seq / PAGE).or_insert_with(empty);
        assert!(page.find(seq).is_none(), "a sequence number is used once");
        let len = page.records.len();
        if len == page.records.capacity() {
            page.resize((len + len / 4 + SPARE).min(PAGE as usize), &mut self.capacity);
        }
        page.records.insert(page.rank(seq), record);
        page.members |= bit(seq);
        self.len += 1;
    }

    pub fn remove(&mut self, seq: u64) -> Option<T> {
        let page = self.pages.get_mut(&(seq / PAGE))?;
        let record = page.records.remove(page.find(seq)?)?;
        page.members &= !bit(seq);
        self.len -= 1;
        let (len, capacity) = (page.records.len(), page.records.capacity());
        if len == 0 {
            self.capacity -= capacity;
            self.pages.remove(&(seq / PAGE));
        } else if len + len / 2 + SPARE < capacity {
            page.resize(len, &mut self.capacity);
        }
        Some(record)
    }

    /// The records with these numbers, in order.
    pub fn range(&self, seqs: Range<u64>) -> impl DoubleEndedIterator<Item = (u64, &T)> {
        let Range { start, end } = seqs;
        self.pages.range(start / PAGE..=end.max(start) / PAGE).flat_map(move |(number, page)| {
            let first = number * PAGE;
            let below = |seq: u64| page.members & !u128::MAX.unbounded_shl(seq.saturating_sub(first).min(PAGE) as u32);
            let (skipped, wanted) = (below(start).count_ones() as usize, Bits(below(end) & !below(start)));
            let records = page.records.range(skipped..skipped + wanted.len());
            wanted.map(move |offset| first + u64::from(offset)).zip(records)
        })
    }

    /// The records that were flagged, and those that share their pages, in order.
    pub fn flagged(&self) -> impl Iterator<Item = &T> {
        self.pages.values().filter(|page| page.is_flagged).flat_map(|page| &page.records)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.pages.values_mut().flat_map(|page| &mut page.records)
    }

    pub fn memory_bytes(&self) -> usize {
        self.capacity * size_of::<T>() + self.pages.len() * 2 * size_of::<Page<T>>()
    }
}

/// The positions of the bits that are set, from the lowest to the highest.
struct Bits(u128);

impl Iterator for Bits {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        let lowest = (self.0 != 0).then(|| self.0.trailing_zeros())?;
        self.0 &= self.0 - 1;
        Some(lowest)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = self.0.count_ones() as usize;
        (count, Some(count))
    }
}

impl DoubleEndedIterator for Bits {
    fn next_back(&mut self) -> Option<u32> {
        self.0.checked_ilog2().inspect(|highest| self.0 &= !(1 << highest))
    }
}

impl ExactSizeIterator for Bits {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hash::mix;

    #[test]
    fn it_behaves_like_an_ordered_map() {
        let (mut paged, mut model) = (Paged::default(), BTreeMap::new());
        for step in 0..20_000 {
            let seq = mix(step) % 700;
            match model.remove(&seq) {
                Some(old) => assert_eq!(paged.remove(seq), Some(old)),
                None => {
                    assert_eq!((paged.get(seq), paged.len()), (None, model.len()));
                    paged.insert(seq, step);
                    model.insert(seq, step);
                }
            }
            let seqs = seq..[seq + mix(!step) % 300, u64::MAX][step as usize % 2];
            let expected = || model.range(seqs.clone()).map(|(seq, record)| (*seq, record));
            assert!(paged.range(seqs.clone()).eq(expected()) && paged.range(seqs.clone()).rev().eq(expected().rev()));
        }
        assert_eq!(paged.capacity, paged.pages.values().map(|page| page.records.capacity()).sum::<usize>());
    }

    #[test]
    fn memory_follows_the_records_even_if_some_stay_forever() {
        let mut paged = Paged::default();
        (0..20_000).for_each(|nth| paged.insert(2 * nth, [0_u8; 100]));
        assert!(paged.memory_bytes() <= 20_000 * 103, "{}", paged.memory_bytes());
        // The factor shuffles the numbers.
        let leaving = (0..20_000).map(|nth| nth * 7_919 % 20_000).filter(|nth| nth % 500 != 0);
        assert_eq!(leaving.filter_map(|nth| paged.remove(2 * nth)).count(), 19_960);
        assert!(paged.memory_bytes() <= 40 * 640, "{}", paged.memory_bytes());
    }
}
