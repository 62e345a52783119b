//! Which shard is the *home* of a queue's new tasks.
//!
//! Every plain task has a *point*: a hash of its queue's name, followed by a hash of its unique key or its submission ID.
//! The upper half of a point is its *position*. [`Homes`] divides the positions into ranges, and gives each a shard. So a
//! range holds any number of whole queues, or a part of one.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of the only object of the kind [`HOMES`](crate::object::kind::HOMES).
pub const NAME: &str = "table";
/// Maximum number of ranges. Every client and node has the whole table.
pub const RANGES_MAX: usize = 2_048;
/// The positions of a queue differ only in this many lower bits.
pub const QUEUE_BITS: u32 = 16;

/// FNV-1a, followed by the finaliser of SplitMix64. Shards store points, so this must never change.
fn hash(bytes: &[u8]) -> u64 {
    let z =
        bytes.iter().fold(0xcbf2_9ce4_8422_2325, |z: u64, byte| (z ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3));
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

fn point(queue: &str, bytes: &[u8]) -> u64 {
    hash(queue.as_bytes()) << (32 + QUEUE_BITS) | hash(bytes) >> (32 - QUEUE_BITS)
}

/// The point of the tasks with a unique key. The owner plays no part, because a client may not know under which name it
/// is authenticated.
pub fn point_of_key(queue: &str, key: &str) -> u64 {
    point(queue, key.as_bytes())
}

/// The point of a task without a unique key. It stays the same when the ID is made to [name](crate::id::name_shard) a shard.
pub fn point_of_submission(queue: &str, submission: &[u8; 16]) -> u64 {
    point(queue, &submission[1..14])
}

/// The position of a point.
pub fn position(point: u64) -> u32 {
    (point >> 32) as u32
}

/// The positions from `first` to `last`, including both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Range {
    /// The lowest position.
    pub first: u32,
    /// The highest position.
    pub last: u32,
}

impl Range {
    /// All positions.
    pub const ALL: Range = Range { first: 0, last: u32::MAX };

    /// The positions of a queue.
    pub fn of_queue(queue: &str) -> Range {
        let first = position(point(queue, &[])) >> QUEUE_BITS << QUEUE_BITS;
        Range { first, last: first | ((1 << QUEUE_BITS) - 1) }
    }

    /// Whether it includes this position.
    pub fn contains(self, position: u32) -> bool {
        (self.first..=self.last).contains(&position)
    }

    /// The points that have these positions.
    pub fn points(self) -> std::ops::RangeInclusive<u64> {
        u64::from(self.first) << 32..=u64::from(self.last) << 32 | u64::from(u32::MAX)
    }
}

/// A range that its new home does not serve yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Handover {
    /// What is handed over.
    pub range: Range,
    /// The previous home. `None`: there was none, so any shard may have tasks of the range.
    pub from: Option<u16>,
}

/// The home of every position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Homes {
    /// Rises by one with each move.
    pub epoch: u64,
    /// The first position of each range, in ascending order from 0, and its shard.
    pub ranges: Vec<(u32, u16)>,
    /// The move of this epoch, until it is complete. `ranges` already has the new home.
    pub handover: Option<Handover>,
}

/// The table of a cluster that has just been created, upgraded or restored.
impl Default for Homes {
    fn default() -> Self {
        Homes { epoch: 1, ranges: vec![(0, 1)], handover: Some(Handover { range: Range::ALL, from: None }) }
    }
}

impl Homes {
    /// The home of a position.
    pub fn of(&self, position: u32) -> u16 {
        let after = self.ranges.partition_point(|(first, _)| *first <= position);
        self.ranges.get(after.saturating_sub(1)).map_or(1, |(_, shard)| *shard)
    }

    /// The home of a position, unless it is being handed over.
    pub fn serving(&self, position: u32) -> Option<u16> {
        self.handover.is_none_or(|handover| !handover.range.contains(position)).then(|| self.of(position))
    }

    /// The ranges with their shards.
    pub fn iter(&self) -> impl Iterator<Item = (Range, u16)> {
        let lasts = self.ranges.iter().skip(1).map(|(next, _)| next.saturating_sub(1)).chain([u32::MAX]);
        self.ranges.iter().zip(lasts).map(|(&(first, shard), last)| (Range { first, last }, shard))
    }

    /// The shards that are the home of some of these positions.
    pub fn shards_in(&self, range: Range) -> BTreeSet<u16> {
        let overlaps = |own: &Range| own.first <= range.last && range.first <= own.last;
        self.iter().filter(|(own, _)| overlaps(own)).map(|(_, shard)| shard).collect()
    }

    /// The table in which a range has begun to move to another shard.
    ///
    /// # Errors
    /// A message if a move is in progress, if the range does not have exactly one other home, or if there would be too
    /// many ranges.
    pub fn moved(&self, range: Range, to: u16) -> Result<Homes, String> {
        if self.handover.is_some() {
            return Err("a range is still being handed over: try again when it has finished".to_owned());
        }
        let from = self.of(range.first);
        if range.first > range.last || from == to || self.shards_in(range).len() > 1 {
            return Err(format!(
                "the positions {} to {} must have one home, other than shard {to}",
                range.first, range.last
            ));
        }
        let mut ranges = self.ranges.clone();
        ranges.retain(|(first, _)| !range.contains(*first));
        ranges.push((range.first, to));
        ranges.extend(range.last.checked_add(1).map(|next| (next, self.of(next))));
        ranges.sort_unstable();
        ranges.dedup_by_key(|(_, shard)| *shard);
        if ranges.len() > RANGES_MAX {
            return Err(format!("the table would have more than {RANGES_MAX} ranges: join some first"));
        }
        Ok(Homes { epoch: self.epoch.saturating_add(1), ranges, handover: Some(Handover { range, from: Some(from) }) })
    }

    /// The table once its handover is complete.
    pub fn settled(&self) -> Homes {
        Homes { handover: None, ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_never_change_and_lie_in_the_range_of_their_queue() {
        let (key, id) = (point_of_key("images", "cat.png"), point_of_submission("images", &[7; 16]));
        assert_eq!((key, id), (0x41d7_737c_4759_9f58, 0x41d7_4921_fe55_1e7c));
        assert!([key, id].iter().all(|point| Range::of_queue("images").points().contains(point)));
        assert_eq!(id, point_of_submission("images", &crate::id::name_shard([7; 16], crate::ShardId(9))));
    }

    #[test]
    fn a_range_splits_off_and_joins_again() {
        let (one, middle) = (Homes::default().settled(), Range { first: 10, last: 19 });
        let three = one.moved(middle, 5).unwrap();
        assert_eq!([0, 9, 10, 19, 20, u32::MAX].map(|position| three.of(position)), [1, 1, 5, 5, 1, 1]);
        assert_eq!((three.epoch, three.handover), (2, Some(Handover { range: middle, from: Some(1) })));
        assert_eq!(three.settled().moved(middle, 1).unwrap().ranges, one.ranges);
        assert_eq!(three.settled().moved(Range { first: 20, last: u32::MAX }, 5).unwrap().ranges, [(0, 1), (10, 5)]);
    }

    #[test]
    fn one_range_of_one_home_moves_at_a_time() {
        let moving = Homes::default().settled().moved(Range { first: 10, last: 19 }, 5).unwrap();
        assert!(moving.moved(Range { first: 0, last: 3 }, 2).is_err());
        for (first, last, to) in [(5, 10, 2), (12, 11, 2), (10, 19, 5)] {
            assert!(moving.settled().moved(Range { first, last }, to).is_err(), "{first} to {last}");
        }
    }
}
