//! Counts the jobs that end in shards led here, for the metrics.

use metrics::Counter;
use moso_base::limits::QUEUE_LABELS_MAX;
use moso_proto::JobState;
use moso_queue::meta::MetaView;
use std::collections::BTreeMap;

/// Maximum counters kept at hand. Finding one by its labels is slow.
const COUNTERS_MAX: usize = 256;
/// Maximum pairs of a queue and a share that get counters in advance. Each pair adds two time series on every node.
const REGISTERED_MAX: usize = 1_000;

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
    let share = meta.share_by_id(share).map_or("others", |share| &share.name);
    named_counter(queue.map_or("others", |queue| &queue.name), share, state)
}

fn named_counter(queue: &str, share: &str, state: JobState) -> Counter {
    let labels =
        [("queue", queue), ("share", share), ("state", state.name())].map(|(key, value)| (key, value.to_owned()));
    metrics::counter!("moso_jobs_ended_total", &labels)
}

/// Makes the counters of finished and failed jobs start at 0. Prometheus does not count the first value of a time
/// series as an increase, so it would miss a queue's first burst of failures.
pub fn register(meta: &MetaView) {
    let queues = meta.queues().filter(|queue| queue.id <= QUEUE_LABELS_MAX).map(|queue| queue.name.as_str());
    let shares = meta.shares().map(|share| share.name.as_str());
    register_pairs(&queues.collect::<Vec<_>>(), std::iter::once("others").chain(shares));
}

fn register_pairs<'a>(queues: &[&str], shares: impl Iterator<Item = &'a str>) {
    let pairs = shares.flat_map(|share| queues.iter().map(move |queue| (queue, share)));
    for (queue, share) in pairs.take(REGISTERED_MAX) {
        for state in [JobState::Finished, JobState::Failed] {
            named_counter(queue, share, state).increment(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_exist_before_the_first_job_ends_and_keep_their_values() {
        let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&recorder, || {
            named_counter("A", "s", JobState::Failed).increment(30);
            register_pairs(&["A", "B"], std::iter::once("s"));
        });
        let page = recorder.handle().render();
        assert!(page.contains(r#"{queue="A",share="s",state="failed"} 30"#), "{page}");
        assert!(page.contains(r#"{queue="B",share="s",state="failed"} 0"#), "{page}");
    }
}
