//! Schedules, which submit a task for each period, and the commands that change them. `node/docs/schedules.md` has the
//! rules. All times are Unix ms.

use crate::base::error::Refusal;
use crate::records::rows::{self, Stored};
use bytes::Bytes;
use moso_proto::Code;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum size of a task template, bytes. It stays in memory, and is written to the log for every period.
pub const TEMPLATE_BYTES_MAX: usize = 64 << 10;
/// Maximum number of schedules in a shard, which limits their templates to 64 MiB.
pub const SHARD_SCHEDULES_MAX: usize = 1_000;
/// Maximum number of one owner's schedules in a shard, so that nobody can fill it alone.
pub const OWNER_SCHEDULES_MAX: usize = 100;
/// Maximum number of ranges in [`Fired`], which keeps it below 400 bytes.
const RANGES_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScheduleKey {
    pub owner: Arc<str>,
    pub name: Arc<str>,
}

impl ScheduleKey {
    pub fn new(owner: &str, name: &str) -> Self {
        ScheduleKey { owner: owner.into(), name: name.into() }
    }

    pub fn not_found(&self) -> Refusal {
        Refusal::new(Code::NotFound, format!("user {:?} has no schedule named {:?}", self.owner, self.name))
    }
}

/// The user who last declared a schedule. Its tasks are submitted with their rights.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Author {
    /// Empty in a cluster without authentication.
    pub user: Arc<str>,
    pub operator: Operator,
    /// When their token was issued, Unix s. `None`: they did not use a token.
    pub token_issued_s: Option<u64>,
}

/// Whether a schedule submits with an operator's rights. The first two variants are encoded like `false` and `true`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Operator {
    #[default]
    NotNeeded,
    /// Nothing says how long the author is one, so this counts only in a cluster without authentication.
    Undated,
    /// The task needs these rights, and the author's credentials prove them until this time.
    Until(u64),
}

/// The part of a schedule that its owner declares.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Definition {
    pub cron: Box<str>,
    pub time_zone: Box<str>,
    pub allows_overlap: bool,
    pub skips_missed: bool,
    /// 0: its tasks do not expire.
    pub expires_after_ms: u64,
    pub author: Author,
    /// A submission in its stored form. The remaining fields are copied from it, so that readers need not decode it.
    pub template: Bytes,
    pub group: Box<str>,
    pub queue: Box<str>,
    pub jobs: u32,
    pub files: Vec<Box<str>>,
}

/// Changes with every change of a schedule. The time distinguishes it from a removed schedule of the same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub created_ms: u64,
    pub changes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    pub key: ScheduleKey,
    pub definition: Definition,
    pub version: Version,
    pub paused: bool,
    /// Only later periods can still get a task. It is never in the shard's future.
    pub after_ms: u64,
    /// When the leader must next look at the schedule; 0: at once.
    pub wake_ms: u64,
    pub fired: Fired,
    /// Sequence number of the last task; 0: there was none.
    pub last_task: u64,
    pub last_period_ms: u64,
    pub fired_periods: u64,
    pub skipped_periods: u64,
    pub missed_periods: u64,
    /// When and why the last submission failed.
    pub error: Option<(u64, Box<str>)>,
}

impl Schedule {
    /// When the operator's rights end that its task needs. `None`: it is not known to need any.
    pub fn operator_until_ms(&self) -> Option<u64> {
        let Author { user, operator, .. } = &self.definition.author;
        match *operator {
            Operator::Until(time_ms) => Some(time_ms),
            Operator::Undated if !user.is_empty() && *user != self.key.owner => Some(self.version.created_ms),
            Operator::Undated | Operator::NotNeeded => None,
        }
    }
}

impl Stored for Schedule {
    type Key = ScheduleKey;
    const WHAT: &'static str = "schedule record";

    fn key(&self) -> ScheduleKey {
        self.key.clone()
    }

    fn row(key: &ScheduleKey) -> Vec<u8> {
        rows::named(rows::SCHEDULE, &[&key.owner, &key.name])
    }
}

/// The periods that got a task, as ascending inclusive ranges. Remembering only the latest period would not do: if a
/// wrong clock had put it into the future, the schedule would be silent until then.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fired(Vec<(u64, u64)>);

impl Fired {
    /// The end of the range that contains this time.
    pub fn until_ms(&self, time_ms: u64) -> Option<u64> {
        self.0.iter().find(|(first, last)| (*first..=*last).contains(&time_ms)).map(|(_, last)| *last)
    }

    pub(crate) fn add(&mut self, first_ms: u64, last_ms: u64) {
        let ranges = &mut self.0;
        ranges.push((first_ms, last_ms));
        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| {
            let touches = later.0 <= earlier.1;
            if touches {
                earlier.1 = earlier.1.max(later.1);
            }
            touches
        });
        if ranges.len() > RANGES_MAX {
            // Closing a gap never lets a period fire twice. A short and old gap is the least likely to be needed again.
            let at = (0..RANGES_MAX / 2).min_by_key(|&at| ranges[at + 1].0 - ranges[at].1).unwrap_or(0);
            ranges[at].1 = ranges.remove(at + 1).1;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleCommand {
    pub key: ScheduleKey,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Change {
    Put(Definition),
    Pause,
    Resume,
    Remove,
    Advance(Advance, Verdict),
}

/// What the leader has calculated from a schedule's cron expression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Advance {
    /// The command is refused unless the schedule still has this version.
    pub version: Version,
    /// The latest period that has begun, or [`Schedule::after_ms`] if there is no new one.
    pub period_ms: u64,
    /// How many more periods were missed.
    pub missed: u32,
    /// The following period.
    pub next_ms: u64,
}

/// What happens to the period of an [`Advance`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Verdict {
    /// Nothing is to be submitted before the next period.
    Wait,
    /// The previous task is still live.
    Skip,
    /// An encoded `Command::Submit` or `Command::SubmitWorkflow`.
    Submit(Bytes),
    /// The task was not admitted for this reason. The period stays open.
    Fail(Box<str>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_flag_is_read_as_rights_without_a_date() {
        for (flag, operator) in [(false, Operator::NotNeeded), (true, Operator::Undated)] {
            assert_eq!(postcard::from_bytes::<Operator>(&[u8::from(flag)]).unwrap(), operator);
        }
    }

    #[test]
    fn fired_ranges_are_bounded_and_keep_the_gap_of_a_leap() {
        let (mut fired, periods) = (Fired::default(), (1..100).chain(5_000..5_100).map(|n| n * 10));
        periods.clone().for_each(|period| fired.add(period, period));
        assert_eq!(fired.0.len(), RANGES_MAX);
        assert!(periods.into_iter().all(|period| fired.until_ms(period).is_some()));
        assert_eq!(fired.until_ms(1_000), None);
    }
}
