//! What a shard records as the [home](moso_proto::homes) of some positions, and the commands that change it.
//! `node/docs/homes.md` explains the protocol.

use super::origin::UniqueKey;
use super::rows::{self, Stored};
use super::submit::Submit;
use moso_proto::homes::Range;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// By shard: the [round](crate::Machine::rounds) in which it was asked, or must be.
pub type Rounds = BTreeMap<u16, u64>;

/// A former home, which may know submission IDs that now lead here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Former {
    /// No ID that it has accepted is later than this, Unix ms.
    pub until_ms: u64,
    /// From this round on, it accepts no more of them.
    pub round: u64,
}

impl Former {
    /// Adds to a table, in which each shard has one entry for all the ranges that it has had.
    pub fn merge(into: &mut BTreeMap<u16, Former>, more: impl IntoIterator<Item = (u16, Former)>) {
        for (shard, new) in more {
            let old = into.entry(shard).or_default();
            *old = Former { until_ms: old.until_ms.max(new.until_ms), round: old.round.max(new.round) };
        }
    }
}

/// The steps of a handover. A shard takes part in each handover on one side only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Left,
    Forgotten,
    Importing,
    Entered,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Home {
    /// The epoch and the stage of the last step. Earlier steps that arrive late change nothing.
    pub step: (u64, Stage),
    /// The positions for which this shard decides, in order.
    pub ranges: Vec<Range>,
    pub former: BTreeMap<u16, Former>,
}

impl Home {
    pub fn contains(&self, position: u32) -> bool {
        let at = self.ranges.partition_point(|range| range.last < position);
        self.ranges.get(at).is_some_and(|range| range.contains(position))
    }

    pub fn remove(&mut self, gone: Range) {
        let rest = |own: Range| {
            let before = gone.first.checked_sub(1).map(|last| Range { last: last.min(own.last), ..own });
            let after = gone.last.checked_add(1).map(|first| Range { first: first.max(own.first), ..own });
            before.into_iter().chain(after).filter(|range| range.first <= range.last)
        };
        self.ranges = self.ranges.iter().copied().flat_map(rest).collect();
    }

    pub fn add(&mut self, new: Range) {
        self.remove(new);
        self.ranges.push(new);
        self.ranges.sort_unstable();
        self.ranges.dedup_by(|next, own| {
            let touches = own.last.checked_add(1) == Some(next.first);
            own.last = if touches { next.last } else { own.last };
            touches
        });
    }
}

impl Stored for Home {
    type Key = ();
    const WHAT: &'static str = "record of the home";

    fn key(&self) {}

    fn row((): &()) -> Vec<u8> {
        vec![rows::HOME]
    }
}

/// Says that a shard may have a live task whose key has this point, or know the ID of a submission with this point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub point: u64,
    pub shard: u16,
    /// If it has none in this round or a later one, it can get one only with a new claim.
    pub round: u64,
    /// The time of the latest such ID, Unix ms. It is 0 unless a client's clock was fast, because [`Former`] covers other IDs.
    pub until_ms: u64,
}

impl Stored for Claim {
    type Key = (u64, u16);
    const WHAT: &'static str = "claim of a unique key";

    fn key(&self) -> (u64, u16) {
        (self.point, self.shard)
    }

    fn row((point, shard): &(u64, u16)) -> Vec<u8> {
        [&[rows::CLAIM][..], &point.to_be_bytes(), &shard.to_be_bytes()].concat()
    }
}

/// A plain task on its way to a shard.
#[derive(Clone, Debug, PartialEq)]
pub struct Addressed {
    /// `None`: its ID names the shard. Otherwise only the home of the route's point accepts it.
    pub route: Option<Route>,
    pub submit: Submit,
}

/// A submission that only the home of its point accepts.
#[derive(Clone, Debug, PartialEq)]
pub struct HomeSubmit {
    pub route: Route,
    pub submit: Submit,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Route {
    pub point: u64,
    /// A task that has started passes its unique key on.
    pub unless_waiting: bool,
    /// The shards that have answered [`HomeCommand::Ask`] with [`HomeReply::Unknown`].
    pub asked: Rounds,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HomeCommand {
    /// The old home stops deciding for a range.
    Leave { epoch: u64, range: Range },
    /// The new home learns who may hold keys. The reply is [`HomeReply::Shared`].
    Import { epoch: u64, claims: Vec<Claim> },
    /// The new home begins to decide.
    Enter { epoch: u64, range: Range, former: BTreeMap<u16, Former> },
    /// The old home drops the claims that it has passed on.
    Forget { epoch: u64, range: Range },
    /// Lets a shard take keys again for tasks that it reopens in `round`. The reply is [`HomeReply::Taken`].
    Claim { shard: u16, round: u64, keys: Vec<Arc<UniqueKey>>, asked: Rounds },
    /// Drops claims, because their shard had no such keys in `round`.
    Release { shard: u16, round: u64, points: Vec<u64> },
    /// Advances the shard to at least this round, which voids the retries that were prepared before.
    Fence { round: u64 },
    /// Like `Fence`, and answers like a submission if the shard knows the ID or has the key.
    Ask { round: u64, submission: [u8; 16], content: u64, key: Option<Arc<UniqueKey>>, unless_waiting: bool },
    /// Takes the key from a task, because a restore has brought back another one with the same key.
    DropKey { task: u64 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum HomeReply {
    /// The shard does not decide for this position now. Nothing was changed.
    NotHome,
    /// These shards must be asked first, in these rounds or later ones. Nothing was changed.
    Ask(Rounds),
    /// In this round, the shard knows neither the ID nor the key.
    Unknown { round: u64 },
    /// The keys that live tasks of the home hold, by their index, with these tasks. The others are claimed.
    Taken(Vec<(u32, u64)>),
    /// The imported points for which another shard has a key or a claim too.
    Shared(Vec<u64>),
}

/// A read at a shard's leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HomeQuery {
    /// The live keys and the claims with these points.
    Keys(Vec<u64>),
    /// A page of what the next home of a range must know, from this point on.
    Handover { range: Range, from: u64 },
    /// A page of the shard's claims, from this point on.
    Claims { from: u64 },
}

/// The reply to a [`HomeQuery`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HomeFacts {
    pub round: u64,
    /// Whether the shard decides for all the points that were named.
    pub is_home: bool,
    pub live: Vec<LiveKey>,
    pub claims: Vec<Claim>,
    pub former: BTreeMap<u16, Former>,
    /// Where the next page begins.
    pub next: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LiveKey {
    pub key: Arc<UniqueKey>,
    /// The task's ID.
    pub task: u64,
    pub created_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cut_and_merged() {
        let (mut home, range) = (Home::default(), |first, last| Range { first, last });
        home.add(Range::ALL);
        home.remove(range(0, 9));
        home.remove(range(20, 29));
        assert_eq!(home.ranges, [range(10, 19), range(30, u32::MAX)]);
        assert_eq!([9, 10, 19, 20, u32::MAX].map(|position| home.contains(position)), [false, true, true, false, true]);
        home.add(range(15, 29));
        assert_eq!(home.ranges, [range(10, u32::MAX)]);
    }
}
