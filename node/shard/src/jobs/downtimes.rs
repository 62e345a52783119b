//! The periods in which the leases of a queue's silent workers are kept.

use moso_queue::meta::MetaView;
use moso_queue::{Job, Machine};
use std::collections::BTreeMap;
use std::ops::Range;

/// Unix ms, by the number of the queue.
#[derive(Clone, Debug, Default)]
pub struct Downtimes(pub BTreeMap<u32, Vec<Range<u64>>>);

impl Downtimes {
    pub fn of(meta: &MetaView) -> Self {
        let periods = meta.outages().iter().filter_map(|(queue, outages)| {
            Some((meta.queue(queue)?.id, outages.downtimes.iter().map(|down| down.from_ms..down.until_ms).collect()))
        });
        Downtimes(periods.collect())
    }

    /// Whether a job keeps its lease at this Unix time, however long its worker has been silent. After a downtime, the
    /// worker has one lease duration to report. A job that is being killed has no work to save.
    pub fn protect(&self, machine: &Machine, job: &Job, time_ms: u64) -> bool {
        let covers = |down: &Range<u64>| (down.start..down.end.saturating_add(job.ttl_ms.into())).contains(&time_ms);
        job.state.is_leased()
            && job.kill == 0
            && self.0.get(&machine.classes().get(job.class).key.queue).is_some_and(|all| all.iter().any(covers))
    }
}
