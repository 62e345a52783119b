//! The hints of feature level 9, whose classes do not say when their last task is due.

use crate::model::hints::{self, ShardHint, ShardStatus};
use moso_queue::dispatch::hints::{self as current, ClassHint, JobSize};
use moso_queue::dispatch::usage::{Claimant, Usage};
use serde::{Deserialize, Serialize};

type Class = (u32, u64, i32, Claimant, u64, u64, u64, JobSize);

#[derive(Debug, Serialize, Deserialize)]
pub struct QueueHint {
    queue: u32,
    ready: u64,
    classes: Vec<Class>,
    unlisted: Option<i32>,
}

impl From<&current::QueueHint> for QueueHint {
    fn from(hint: &current::QueueHint) -> Self {
        let class = |of: &ClassHint| {
            (of.class, of.fingerprint, of.priority, of.claimant, of.ready, of.due_ms, of.submitted_ms, of.size)
        };
        let current::QueueHint { queue, ready, unlisted, .. } = *hint;
        QueueHint { queue, ready, classes: hint.classes.iter().map(class).collect(), unlisted }
    }
}

impl From<QueueHint> for current::QueueHint {
    fn from(QueueHint { queue, ready, classes, unlisted }: QueueHint) -> Self {
        let class = |(class, fingerprint, priority, claimant, ready, due_ms, submitted_ms, size): Class| ClassHint {
            class,
            fingerprint,
            priority,
            claimant,
            ready,
            due_ms,
            submitted_ms,
            size,
            span_ms: 0,
            is_limited: false,
        };
        current::QueueHint { queue, ready, classes: classes.into_iter().map(class).collect(), unlisted }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct NodeHints {
    shards: Vec<(ShardStatus, Vec<QueueHint>)>,
    usage: Option<Usage>,
    node: Option<String>,
    draining: bool,
    system_ms: u64,
}

impl From<hints::NodeHints> for NodeHints {
    fn from(hints::NodeHints { shards, usage, node, draining, system_ms }: hints::NodeHints) -> Self {
        let shard = |of: &ShardHint| (of.status, of.queues.iter().map(Into::into).collect());
        NodeHints { shards: shards.iter().map(shard).collect(), usage, node, draining, system_ms }
    }
}

impl From<NodeHints> for hints::NodeHints {
    fn from(NodeHints { shards, usage, node, draining, system_ms }: NodeHints) -> Self {
        let shard = |(status, queues): (_, Vec<QueueHint>)| ShardHint {
            status,
            queues: queues.into_iter().map(Into::into).collect(),
        };
        hints::NodeHints { shards: shards.into_iter().map(shard).collect(), usage, node, draining, system_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::hint_frame::HintFrame;
    use moso_proto::level;

    #[test]
    fn level_9_keeps_its_variant_and_lacks_only_the_new_fields() {
        let class = ClassHint {
            class: 1,
            fingerprint: 2,
            priority: 3,
            ready: 4,
            due_ms: 5,
            submitted_ms: 6,
            ..ClassHint::default()
        };
        let work = |span_ms| {
            vec![(7, current::QueueHint { classes: vec![ClassHint { span_ms, ..class }], ..Default::default() })]
        };
        let [old, new] =
            [level::SCHEDULER, level::FILLED_LEASES].map(|level| HintFrame::Work(work(9)).encode_at(level));
        assert_eq!((old[0], &old[1..old.len() - 1]), (10, &new[1..new.len() - 3]));
        assert!(matches!(HintFrame::decode(&old).unwrap().upgraded(), HintFrame::Work(read) if read == work(0)));
    }
}
