//! A summary of a shard's ready jobs, from which any node can tell whose turn it is without asking the shard.

use super::caps::Capped;
use super::facts::Facts;
use super::ready::{ReadyClass, ReadyIndex};
use super::usage::{Claimant, InUse};
use moso_proto::v1::Resources;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;

/// Maximum classes that a shard lists for one queue. This bounds the size of hints and the work for each lease.
pub(super) const LISTED_MAX: usize = 32;
/// Once a shard has examined this many classes for that list, it looks at no lower priorities.
const EXAMINED_MAX: usize = 256;

/// The ready jobs of one class and priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClassHint {
    pub class: u32,
    /// Equal for the same class in different shards.
    pub fingerprint: u64,
    pub priority: i32,
    pub claimant: Claimant,
    pub ready: u64,
    /// The due time and the submission time of the task whose turn it is.
    pub due_ms: u64,
    pub submitted_ms: u64,
    pub size: JobSize,
    /// The time over which its tasks are due.
    #[serde(default)]
    pub span_ms: u64,
    /// Whether a cap or a counted resource applies. Such jobs come from one shard at a time, in their exact order.
    #[serde(default)]
    pub is_limited: bool,
}

/// What each job of a class takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobSize {
    pub needs: Resources,
    /// The expected run time; 0 if unknown.
    pub run_s: u32,
    /// The number of GPUs and other counted resources.
    pub counted: u32,
    /// See [`InUse::cost`].
    pub cost: u32,
}

/// The ready jobs of one queue or pool in one shard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct QueueHint {
    pub queue: u32,
    pub ready: u64,
    pub classes: Vec<ClassHint>,
    /// The rank of the best job whose class is not listed. The shard itself chooses among such jobs.
    pub unlisted: Option<i32>,
}

impl QueueHint {
    pub fn new(queue: u32, index: &ReadyIndex, facts: &Facts) -> Self {
        QueueHint::with_classes(queue, index, facts, |class| ClassHint::new(class, facts)).0
    }

    /// Also returns the classes that the hint lists. `describe` is called for each of them, in order.
    pub(super) fn with_classes(
        queue: u32,
        index: &ReadyIndex,
        facts: &Facts,
        describe: impl FnMut(&Arc<ReadyClass>) -> Option<ClassHint>,
    ) -> (Self, Vec<Arc<ReadyClass>>) {
        let (ready, mut listed, mut unlisted) = (index.ready(queue), Vec::new(), None);
        let rank = |class: &ReadyClass| facts.rank(class.share, class.priority());
        if ready > 0 {
            index.each_level(queue, &|share| facts.order.rank(share), |classes| {
                let mut level = classes.iter().filter(|class| class.jobs() > 0);
                if listed.len() < EXAMINED_MAX {
                    listed.extend(level.cloned());
                } else {
                    unlisted = level.next().map(|class| rank(class));
                }
                unlisted.is_none()
            });
        }
        if listed.len() > LISTED_MAX {
            sort_by_urgency(&mut listed, queue, facts);
            unlisted = listed.drain(LISTED_MAX..).map(|class| rank(&class)).max();
        }
        let classes = listed.iter().filter_map(describe).collect();
        (QueueHint { queue, ready, classes, unlisted }, listed)
    }

    /// The rank of the best job.
    pub fn top(&self, facts: &Facts) -> Option<i32> {
        self.classes.iter().map(|class| class.rank(facts)).max().max(self.unlisted)
    }
}

/// Puts each user's best class before any user's second one, so that nobody's classes hide another user's. Then come the
/// highest ranks, and the users who run least.
fn sort_by_urgency(classes: &mut Vec<Arc<ReadyClass>>, queue: u32, facts: &Facts) {
    let keyed = classes.drain(..).map(|class| {
        let rank = Reverse(facts.rank(class.share, class.priority()));
        (Claimant::of(&class), (0, rank, 0, class.head().map_or(u64::MAX, |head| head.due_ms)), class)
    });
    let mut keyed: Vec<_> = keyed.collect();
    keyed.sort_unstable_by_key(|(claimant, key, class)| (*claimant, *key, class.id()));
    for own in keyed.chunk_by_mut(|a, b| a.0 == b.0) {
        let running = facts.usage.claims.get(&(queue, own[0].0)).copied().unwrap_or(0);
        let load = (running as f64 * facts.weights.of(own[0].0.owner)) as u64;
        own.iter_mut().zip(0_u32..).for_each(|((_, key, _), number)| (key.0, key.2) = (number, load));
    }
    keyed.sort_unstable_by_key(|(_, key, class)| (*key, class.id()));
    classes.extend(keyed.into_iter().map(|(.., class)| class));
}

impl ClassHint {
    pub fn rank(&self, facts: &Facts) -> i32 {
        facts.rank(self.claimant.share, self.priority)
    }

    /// Estimates how many of the jobs are due by this time, as if they were evenly spaced.
    pub fn due_by(&self, time_ms: u64) -> u64 {
        match time_ms.checked_sub(self.due_ms) {
            None => 0,
            Some(passed_ms) if passed_ms >= self.span_ms => self.ready,
            Some(passed_ms) => {
                1 + (self.ready.saturating_sub(1) as f64 * passed_ms as f64 / self.span_ms as f64) as u64
            }
        }
    }

    pub(super) fn new(class: &ReadyClass, facts: &Facts) -> Option<Self> {
        let head = class.head()?;
        let counted = if class.has_counts() { class.counts().into_values().fold(0, u32::saturating_add) } else { 0 };
        let cost = u32::try_from(InUse::of(class, 1).cost(&facts.meta)).unwrap_or(u32::MAX);
        Some(ClassHint {
            class: class.id().0,
            fingerprint: class.fingerprint,
            priority: class.priority(),
            claimant: Claimant::of(class),
            ready: class.jobs().max(1),
            due_ms: head.due_ms,
            submitted_ms: head.submitted_ms,
            size: JobSize { needs: class.needs(), run_s: class.run_s(), counted, cost },
            span_ms: if class.jobs() > 1 { class.span_ms(head.due_ms) } else { 0 },
            is_limited: class.has_counts() || !Capped::of(0, class, &facts.meta).is_empty(),
        })
    }
}
