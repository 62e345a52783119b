//! Identifiers. A job or task id is 52 bits: the shard in the top 12, a sequence number in the low 40, so that an id
//! routes without a look-up and survives JSON numbers (below 2^53).

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Bits of the sequence number in an id.
pub const SEQ_BITS: u32 = 40;
/// Maximum sequence number of a shard.
pub const SEQ_MAX: u64 = (1 << SEQ_BITS) - 1;
/// Maximum shard number.
pub const SHARD_MAX: u16 = (1 << 12) - 1;

/// Number of a shard: 1..=4095. Zero is the meta group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The meta group: nodes, shard table, queues, shares, settings.
    pub const META: ShardId = ShardId(0);

    /// The id made of this shard and a sequence number.
    pub fn id(self, seq: u64) -> u64 {
        debug_assert!(self.0 <= SHARD_MAX && seq <= SEQ_MAX);
        (u64::from(self.0) << SEQ_BITS) | seq
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl $name {
            /// The id made of a shard and a sequence number.
            pub fn new(shard: ShardId, seq: u64) -> Self {
                Self(shard.id(seq))
            }
            /// The shard that holds it, or `None` if the id is invalid.
            pub fn shard(self) -> Option<ShardId> {
                let shard = self.0 >> SEQ_BITS;
                (shard >= 1 && shard <= u64::from(SHARD_MAX)).then_some(ShardId(shard as u16))
            }
            /// The sequence number within the shard.
            pub fn seq(self) -> u64 {
                self.0 & SEQ_MAX
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = std::num::ParseIntError;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

id_type!(
    /// A job.
    JobId
);
id_type!(
    /// A task, which consists of one or more jobs. Tasks and jobs of a shard share one sequence of numbers.
    TaskId
);

/// The first byte of a submission id that names its shard, but for the two bits that belong to the time.
const NAMES_SHARD: u8 = 0x80;
const TIME_BITS: u8 = 0x03;

/// The shard of a task with steps, on which all clients and nodes agree for ever: the one that its submission id
/// [names](name_shard), or else one of the `shards` with which the cluster was created, by the FNV-1a hash of the id.
pub fn shard_of_submission(submission: &[u8; 16], shards: u16) -> ShardId {
    named_shard(submission).unwrap_or_else(|| shard_of_bytes(submission, shards))
}

/// The shard that a submission id [names](name_shard), if any.
pub fn named_shard(submission: &[u8; 16]) -> Option<ShardId> {
    names_shard(submission).then(|| ShardId(u16::from_be_bytes([submission[14], submission[15]])))
}

fn names_shard(submission: &[u8; 16]) -> bool {
    submission[0] & !TIME_BITS == NAMES_SHARD
}

/// Makes a submission id lead to this shard: its highest bit is set, and its last two bytes are the shard's number.
pub fn name_shard(mut submission: [u8; 16], shard: ShardId) -> [u8; 16] {
    submission[0] |= NAMES_SHARD;
    submission[14..].copy_from_slice(&shard.0.to_be_bytes());
    submission
}

/// A submission id as its shard remembers it, so that it begins with its time.
pub fn within_shard(mut submission: [u8; 16]) -> [u8; 16] {
    if names_shard(&submission) {
        submission[0] &= TIME_BITS;
    }
    submission
}

/// The shard that a name chooses, among the `shards` with which the cluster was created: that of a stored file, or an
/// owner's key of a task.
pub fn shard_of_name(owner: &str, name: &str, shards: u16) -> ShardId {
    shard_of_bytes(owner.as_bytes().iter().chain(&[0]).chain(name.as_bytes()), shards)
}

fn shard_of_bytes<'a>(bytes: impl IntoIterator<Item = &'a u8>, shards: u16) -> ShardId {
    debug_assert!(shards > 0);
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    }
    // FNV hashes of similar inputs have similar low bits, so fold in the high half.
    ShardId(((hash ^ (hash >> 32)) % u64::from(shards)) as u16 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_keeps_shard_and_sequence_below_2_53() {
        let id = JobId::new(ShardId(SHARD_MAX), SEQ_MAX);
        assert_eq!((id.shard(), id.seq()), (Some(ShardId(SHARD_MAX)), SEQ_MAX));
        assert!(id.0 < 1 << 53);
        assert_eq!(JobId(17).shard(), None);
        assert_eq!(JobId(u64::MAX).shard(), None);
    }

    #[test]
    fn an_id_that_names_its_shard_keeps_its_time() {
        let plain = (1_800_000_000_000 << 80 | 77_u128 << 16).to_be_bytes();
        let named = name_shard(plain, ShardId(SHARD_MAX));
        assert_eq!([1, 6, 64].map(|shards| shard_of_submission(&named, shards)), [ShardId(SHARD_MAX); 3]);
        assert_eq!((&within_shard(named)[..14], within_shard(plain)), (&plain[..14], plain));
    }

    #[test]
    fn submissions_spread_over_shards() {
        let mut count = [0u32; 7];
        for i in 0..6_000u128 {
            count[shard_of_submission(&(i << 3).to_be_bytes(), 6).0 as usize] += 1;
        }
        assert_eq!(count[0], 0);
        assert!(count[1..].iter().all(|&n| (800..1200).contains(&n)), "{count:?}");
    }
}
