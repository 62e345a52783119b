//! A set of numbers that are mostly consecutive.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Half-open ranges in ascending order, which are neither empty nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<Range<u32>>")]
pub struct Ranges(Vec<Range<u32>>);

impl Ranges {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many numbers the set has.
    pub fn count(&self) -> u32 {
        self.iter().map(|range| range.end - range.start).sum()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = Range<u32>> {
        self.0.iter().cloned()
    }

    pub fn contains(&self, number: u32) -> bool {
        self.0.get(self.0.partition_point(|range| range.end <= number)).is_some_and(|range| range.start <= number)
    }

    pub fn insert(&mut self, new: Range<u32>) {
        if new.is_empty() {
            return;
        }
        let first = self.0.partition_point(|range| range.end < new.start);
        let end = self.0.partition_point(|range| range.start <= new.end);
        let joined =
            self.0[first..end].iter().fold(new, |all, range| all.start.min(range.start)..all.end.max(range.end));
        self.0.splice(first..end, [joined]);
    }

    /// Returns whether the set had any of these numbers.
    pub fn remove(&mut self, gone: Range<u32>) -> bool {
        let first = self.0.partition_point(|range| range.end <= gone.start);
        let end = self.0.partition_point(|range| range.start < gone.end);
        if gone.is_empty() || first >= end {
            return false;
        }
        let kept = [self.0[first].start..gone.start, gone.end..self.0[end - 1].end];
        self.0.splice(first..end, kept.into_iter().filter(|range| !range.is_empty()));
        true
    }

    /// Adds the numbers of `other`. If that makes more than `most` ranges, also adds all numbers between them.
    pub(crate) fn cover(&mut self, other: &Ranges, most: usize) {
        other.iter().for_each(|range| self.insert(range));
        if self.0.len() > most {
            self.insert(self.0[0].start..self.0[self.0.len() - 1].end);
        }
    }
}

impl From<Range<u32>> for Ranges {
    fn from(range: Range<u32>) -> Self {
        std::iter::once(range).collect()
    }
}

impl FromIterator<Range<u32>> for Ranges {
    fn from_iter<I: IntoIterator<Item = Range<u32>>>(ranges: I) -> Self {
        let mut all = Ranges::default();
        ranges.into_iter().for_each(|range| all.insert(range));
        all
    }
}

impl TryFrom<Vec<Range<u32>>> for Ranges {
    type Error = &'static str;

    fn try_from(ranges: Vec<Range<u32>>) -> Result<Self, Self::Error> {
        let is_sound = ranges.iter().all(|range| !range.is_empty()) && ranges.is_sorted_by(|a, b| a.end < b.start);
        is_sound.then_some(Ranges(ranges)).ok_or("the ranges are empty, adjacent or out of order")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_bits(bits: u32) -> Ranges {
        (0..6).filter(|n| bits & (1 << n) != 0).map(|n| n..n + 1).collect()
    }

    #[test]
    fn ranges_behave_like_a_bit_set() {
        for bits in 0..64_u32 {
            let set = of_bits(bits);
            assert_eq!((Ranges::try_from(set.0.clone()), set.count()), (Ok(set.clone()), bits.count_ones()));
            assert!((0..7).all(|n| set.contains(n) == (bits & (1 << n) != 0)));
            for (start, end) in (0..=6).flat_map(|start| (start..=6).map(move |end| (start, end))) {
                let (mask, mut more, mut less) = ((1_u32 << end) - (1 << start), set.clone(), set.clone());
                more.insert(start..end);
                assert_eq!(less.remove(start..end), bits & mask != 0);
                assert_eq!((more, less), (of_bits(bits | mask), of_bits(bits & !mask)));
            }
        }
    }

    #[test]
    fn too_many_ranges_are_joined() {
        let mut set = of_bits(0b1010);
        set.cover(&of_bits(0b10_0000), 2);
        assert_eq!(set, Ranges::from(1..6));
    }
}
