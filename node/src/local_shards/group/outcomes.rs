//! Counts the jobs that end in shards led here, for the metrics.

use metrics::Counter;
use moso_base::limits::QUEUE_LABELS_MAX;
use moso_proto::JobState;
use moso_queue::ClassKey;
use moso_queue::meta::MetaView;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum counters kept at hand. Finding one by its labels is slow.
const COUNTERS_MAX: usize = 256;
/// Maximum pairs of a queue and a share that get counters in advance. Each pair adds two time series on every node.
const REGISTERED_MAX: usize = 1_000;

/// Maximum number of kinds that get a label of their own on this node. Users can invent any number of kinds.
const KIND_LABELS_MAX: usize = 100;
/// These belong to the process, like the metrics themselves.
static KIND_LABELS: Mutex<BTreeSet<Arc<str>>> = Mutex::new(BTreeSet::new());

/// Queue, share and state.
type Key = (u32, u32, JobState);

#[derive(Default)]
pub struct Outcomes {
    /// Jobs that ended since they were last published.
    new: BTreeMap<Key, u64>,
    counters: BTreeMap<Key, Counter>,
    of_kinds: BTreeMap<(JobState, Arc<str>), Counter>,
    /// Version of the objects from which their labels came.
    version: u64,
}

impl Outcomes {
    pub fn add(&mut self, class: &ClassKey, state: JobState, jobs: u32) {
        *self.new.entry((class.queue, class.share, state)).or_default() += u64::from(jobs);
        if self.of_kinds.len() > 4 * KIND_LABELS_MAX {
            self.of_kinds.clear();
        }
        let of_kind = self.of_kinds.entry((state, class.body_type.clone()));
        of_kind.or_insert_with(|| kind_counter(&class.body_type, state)).increment(jobs.into());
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

fn kind_counter(kind: &Arc<str>, state: JobState) -> Counter {
    let label = kind_label(&mut KIND_LABELS.lock(), kind);
    let counter = |state: JobState| metrics::counter!("moso_kind_jobs_ended_total", "kind" => label.clone(), "state" => state.name());
    // See `register`.
    counter(JobState::Failed).increment(0);
    counter(state)
}

fn kind_label(labels: &mut BTreeSet<Arc<str>>, kind: &Arc<str>) -> String {
    if labels.len() < KIND_LABELS_MAX {
        labels.insert(kind.clone());
    }
    if labels.contains(kind) { kind.to_string() } else { "others".to_owned() }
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
    fn only_the_first_kinds_get_labels_of_their_own() {
        let mut labels = BTreeSet::new();
        let all: BTreeSet<_> = (0..1_000).map(|n| kind_label(&mut labels, &n.to_string().into())).collect();
        assert_eq!(all.len(), KIND_LABELS_MAX + 1);
        assert_eq!(["7", "700"].map(|kind| kind_label(&mut labels, &kind.into())), ["7", "others"]);
    }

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
