//! Leaves the new tasks of a split queue to the workers at their home's node for a moment.
//!
//! Each home of such a queue has workers of its own, which ask again as soon as their last lease or result is committed.
//! If other nodes heard of every task at once, their workers would take half of them, at twice the cost.

use crate::dispatch::choice::TOLERANCE_MS;
use crate::dispatch::facts::Facts;
use crate::dispatch::hints::QueueHint;
use moso_proto::homes::Range;

/// The head start lasts until this many commits after a task's submission, so it follows the cluster's speed. It never
/// exceeds the time by which tasks may pass each other anyway.
const COMMITS: u64 = 4;
/// More jobs than this are a backlog, with which other nodes must help.
const JOBS_MAX: u64 = 1_000;
/// A node has workers for a shard until this long after one of them has received jobs from it, ms.
const SERVED_MS: u64 = 1_000;

/// How a shard serves the workers at its leader's node.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// How long a command has lately taken, µs.
    pub commit_us: u64,
    /// When one of the workers last received jobs, monotonic ms; 0: never.
    pub served_ms: u64,
}

impl Service {
    /// For how much longer other nodes are not told of these jobs, ms. `None`: tell them now. Call this only for work that
    /// is new to them, so that a young task at the head of a line hides no older ones.
    ///
    /// `lowest_elsewhere` returns the lowest rank among the queue's jobs at other nodes, which must not pass these.
    pub fn head_start_ms(
        self,
        hint: &QueueHint,
        facts: &Facts,
        lowest_elsewhere: impl FnOnce() -> Option<i32>,
    ) -> Option<u64> {
        let length_ms = (COMMITS * self.commit_us).div_ceil(1_000).min(TOLERANCE_MS);
        let oldest_ms = hint.classes.iter().map(|class| class.submitted_ms).min()?;
        let left_ms = length_ms.saturating_sub(oldest_ms.abs_diff(facts.wall_ms));
        // The tasks of a class are due over a longer time if their owner has ranked them.
        let is_young =
            left_ms > 0 && hint.unlisted.is_none() && hint.classes.iter().all(|class| class.span_ms <= length_ms);
        let has_workers = self.served_ms > 0 && facts.mono_ms < self.served_ms + SERVED_MS;
        let is_split = || {
            let queue = facts.meta.queue_by_id(hint.queue);
            queue.is_some_and(|queue| facts.meta.homes().shards_in(Range::of_queue(&queue.name)).len() > 1)
        };
        let is_urgent = || lowest_elsewhere().is_some_and(|lowest| Some(lowest) < hint.top(facts));
        (is_young && has_workers && hint.ready <= JOBS_MAX && is_split() && !is_urgent()).then_some(left_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::hints::ClassHint;
    use crate::meta::example::view_of_shards;
    use moso_proto::homes::{Homes, NAME};
    use moso_proto::object::kind;

    const NOW_MS: u64 = 50_000;
    const SERVICE: Service = Service { commit_us: 2_000, served_ms: NOW_MS };

    fn facts() -> Facts {
        let (split, settled) = (Range::of_queue("split"), Homes::default().settled());
        let moved = settled.moved(Range { first: split.last, ..split }, 2).unwrap();
        let [settled, moved] = [settled, moved].map(|homes| serde_json::to_string(&homes).unwrap());
        let homes = [(kind::HOMES, NAME, &*settled), (kind::HOMES, NAME, &*moved)];
        let meta = view_of_shards(1, 2, &[[("queue", "split", "{}"), ("queue", "whole", "{}")], homes].concat());
        Facts { meta: meta.into(), wall_ms: NOW_MS, mono_ms: NOW_MS, ..Facts::default() }
    }

    /// A queue whose classes have tasks of these ages.
    fn hint(queue: &str, ages_ms: &[i64]) -> QueueHint {
        let class =
            |age_ms: &i64| ClassHint { submitted_ms: NOW_MS.saturating_add_signed(-age_ms), ..ClassHint::default() };
        let (queue, classes) = (facts().meta.queue(queue).unwrap().id, ages_ms.iter().map(class).collect());
        QueueHint { queue, ready: 1, classes, unlisted: None }
    }

    fn head_start_ms(service: Service, hint: &QueueHint) -> Option<u64> {
        service.head_start_ms(hint, &facts(), || None)
    }

    #[test]
    fn it_lasts_until_the_oldest_task_has_waited_for_a_few_commits() {
        let after = |ages_ms| head_start_ms(SERVICE, &hint("split", ages_ms));
        assert_eq!([&[0][..], &[1, 5], &[0, 8], &[]].map(after), [Some(8), Some(3), None, None]);
        assert_eq!(after(&[-60_000]), None, "the clock has jumped back");
        let slow = Service { commit_us: 5_000_000, ..SERVICE };
        assert_eq!(head_start_ms(slow, &hint("split", &[0])), Some(TOLERANCE_MS));
    }

    #[test]
    fn it_needs_a_split_queue_and_local_workers() {
        assert_eq!(head_start_ms(SERVICE, &hint("whole", &[0])), None);
        for served_ms in [0, NOW_MS - SERVED_MS] {
            assert_eq!(head_start_ms(Service { served_ms, ..SERVICE }, &hint("split", &[0])), None);
        }
    }

    #[test]
    fn it_hides_no_backlog_and_lets_no_lower_rank_pass() {
        let (young, facts) = (hint("split", &[0]), facts());
        let ranked = vec![ClassHint { span_ms: 9, ..young.classes[0] }];
        for backlog in [
            QueueHint { ready: JOBS_MAX + 1, ..young.clone() },
            QueueHint { unlisted: Some(0), ..young.clone() },
            QueueHint { classes: ranked, ..young.clone() },
        ] {
            assert_eq!(head_start_ms(SERVICE, &backlog), None, "{backlog:?}");
        }
        let beside = |by: i32| SERVICE.head_start_ms(&young, &facts, || Some(young.top(&facts)? + by));
        assert_eq!([-1, 0, 1].map(beside), [None, Some(8), Some(8)]);
    }
}
