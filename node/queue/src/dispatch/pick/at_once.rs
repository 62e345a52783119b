//! Matches a waiting worker's credit against a submission, so that both are logged in one entry.
//!
//! The jobs are not in the ready index yet. This is therefore only for jobs among which there is nothing to choose:
//! they are alike, all start together, and no other job of their queue waits in the shard.

use super::{LeaseFilter, Preferences, Recipient, lease_ms};
use crate::dispatch::caps::Capped;
use crate::dispatch::query::LeaseQuery;
use crate::dispatch::ready::ReadyIndex;
use crate::meta::MetaView;
use crate::records::class::ClassKey;
use crate::records::command::Submit;

/// The jobs of a submission that can all be leased together with it.
pub struct NewJobs<'a> {
    submit: &'a Submit,
    class: &'a ClassKey,
}

impl<'a> NewJobs<'a> {
    /// Returns `None` if the jobs must go through the `index` of their shard.
    pub fn of(submit: &'a Submit, index: &ReadyIndex, now_ms: u64) -> Option<Self> {
        let first = submit.jobs.first()?;
        let class = first.class.as_deref().unwrap_or(&submit.class);
        let are_alike = submit.jobs.iter().all(|job| job.class == first.class && job.depends_on.is_empty());
        let can_start = submit.plan.is_none() && submit.max_running == 0 && submit.not_before_ms <= now_ms;
        (are_alike && can_start && index.is_empty(class.queue)).then_some(NewJobs { submit, class })
    }

    /// The queue or pool to which they are submitted.
    pub fn source(&self) -> u32 {
        self.class.queue
    }

    /// Returns `None` unless the worker takes all the jobs now, and no cap or preference has a say.
    pub fn offer_to(
        &self,
        query: LeaseQuery,
        meta: &MetaView,
        preferences: &dyn Preferences,
        now_ms: u64,
    ) -> Option<(LeaseFilter, Recipient)> {
        let (NewJobs { submit, class }, (filter, to)) = (self, LeaseFilter::new(query, meta, now_ms)?);
        let mut room = to.room();
        let fits = filter.sources.contains(&class.queue)
            && filter.fits(class)
            && submit.jobs.len() <= filter.max
            && submit.jobs.iter().all(|_| room.take(class));
        let is_free = || {
            !preferences.is_suspect(&filter.place)
                && filter.better(class, preferences).is_none()
                && Capped::of(filter.queue.id, class, meta).is_empty()
        };
        (fits && is_free()).then(|| (filter, Recipient { ttl_ms: lease_ms(&submit.body_type, to.ttl_ms), ..to }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::command::SubmitJob;
    use moso_proto::v1::Resources;

    #[test]
    fn all_jobs_must_fit_the_worker_together() {
        let fitting = |(cores, memory_mib), class: ClassKey| {
            let mut room =
                Recipient { total: Resources { cores, memory_mib, disk_mib: 0 }, ..Default::default() }.room();
            (0..1_000).take_while(|_| room.take(&class)).count()
        };
        let class = ClassKey { cores: 2, memory_mib: 250, ..ClassKey::default() };
        let counts = [(0, 0), (8, 1_000), (8, 0), (8, 999), (1, 0)].map(|total| fitting(total, class.clone()));
        assert_eq!(counts, [1_000, 4, 4, 3, 0]);
    }

    #[test]
    fn jobs_that_differ_or_depend_on_each_other_go_through_the_index() {
        let is_new = |submit: Submit| NewJobs::of(&submit, &ReadyIndex::default(), 0).is_some();
        let with = |second| Submit { jobs: vec![SubmitJob::default(), second], ..Submit::default() };
        assert!(is_new(with(SubmitJob::default())));
        let class = Some(Box::new(ClassKey { cores: 8, ..ClassKey::default() }));
        assert!(!is_new(with(SubmitJob { class, ..SubmitJob::default() })));
        assert!(!is_new(with(SubmitJob { depends_on: vec![0], ..SubmitJob::default() })));
        assert!(!is_new(Submit { array: 5, ..Submit::default() }));
    }
}
