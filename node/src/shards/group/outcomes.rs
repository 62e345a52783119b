//! Counts the jobs that end in shards led here, for the metrics.

use crate::model::limits::QUEUE_LABELS_MAX;
use metrics::Counter;
use moso_proto::JobState;
use moso_queue::meta::MetaView;
use std::collections::BTreeMap;

/// Maximum counters kept at hand. Finding one by its labels is slow.
const COUNTERS_MAX: usize = 256;

/// Queue, share and state.
type Key = (u32, u32, JobState);

#[derive(Default)]
pub struct Outcomes {
    /// Jobs that ended since they were last published.
    new: BTreeMap<Key, u64>,
    counters: BTreeMap<Key, Counter>,
    /// Version of the objects from which their labels came.
    version: u64,
}

impl Outcomes {
    pub fn add(&mut self, queue: u32, share: u32, state: JobState, jobs: u32) {
        *self.new.entry((queue, share, state)).or_default() += u64::from(jobs);
    }

    pub fn is_empty(&self) -> bool {
        self.new.is_empty()
    }

    pub fn publish(&mut self, meta: &MetaView) {
        if std::mem::replace(&mut self.version, meta.version()) != meta.version() || self.counters.len() > COUNTERS_MAX
        {
            self.counters.clear();
        }
        while let Some((key, jobs)) = self.new.pop_first() {
            self.counters.entry(key).or_insert_with(|| counter(key, meta)).increment(jobs);
        }
    }
}

fn counter((queue, share, state): Key, meta: &MetaView) -> Counter {
    let queue = meta.queue_by_id(queue).filter(|queue| queue.id <= QUEUE_LABELS_MAX);
    let queue = queue.map_or("others", |queue| &queue.name).to_owned();
    let share = meta.share_by_id(share).map_or("others", |share| &share.name).to_owned();
    metrics::counter!(
        "moso_jobs_ended_total",
        &[("queue", queue), ("share", share), ("state", state.name().to_owned())]
    )
}
