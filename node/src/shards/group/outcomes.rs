//! Counts the jobs that end in shards led here, for the metrics.

use crate::model::limits::QUEUE_LABELS_MAX;
use moso_proto::JobState;
use moso_queue::meta::MetaView;
use std::collections::BTreeMap;

/// Jobs that ended since they were last published, by queue, share and state.
#[derive(Default)]
pub struct Outcomes(BTreeMap<(u32, u32, JobState), u64>);

impl Outcomes {
    pub fn add(&mut self, queue: u32, share: u32, state: JobState, jobs: u32) {
        *self.0.entry((queue, share, state)).or_default() += u64::from(jobs);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn publish(&mut self, meta: &MetaView) {
        for ((queue, share, state), jobs) in std::mem::take(&mut self.0) {
            let queue = meta.queue_by_id(queue).filter(|queue| queue.id <= QUEUE_LABELS_MAX);
            let queue = queue.map_or("others", |queue| &queue.name).to_owned();
            let share = meta.share_by_id(share).map_or("others", |share| &share.name).to_owned();
            let labels = [("queue", queue), ("share", share), ("state", state.name().to_owned())];
            metrics::counter!("moso_jobs_ended_total", &labels).increment(jobs);
        }
    }
}
