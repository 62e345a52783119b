//! Leases new jobs to a parked request, in the entry that submits them.

use super::jobs::{JobShard, Waiter};
use super::{Context, Group};
use crate::shared_state::parked::ParkedRequest;
use crate::shared_state::request::LeaseReply;
use bytes::Bytes;
use moso_proto::counts;
use moso_proto::v1::Resources;
use moso_queue::ClassKey;
use moso_queue::dispatch::caps::Capped;
use moso_queue::dispatch::pick::{LeaseFilter, Preferences as _, Recipient};
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::leader::leases::lease_ms;
use moso_queue::records::command::{Command, Submit, submissions_in};
use moso_shard::jobs::LeaseTo;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of a submission that is examined for this.
const EXAMINED_BYTES_MAX: usize = 512 << 10;

/// A request that gets the jobs of the next submission.
pub(super) struct Taker {
    seqs: Range<u64>,
    to: Recipient,
    reply: LeaseReply,
}

impl Group<JobShard> {
    /// Finds a parked request that takes all jobs of a submission. The jobs must be able to run at once, in a shard
    /// where nothing else waits: otherwise their numbers would be unknown, or other jobs would come first.
    pub(super) fn taker(&mut self, submission: &Bytes, cx: &Context<'_>) -> Option<Taker> {
        let parked = cx.node_state.dispatch.parked();
        if parked.is_empty() || submissions_in(submission) > 1 || submission.len() > EXAMINED_BYTES_MAX {
            return None;
        }
        let seq = self.raft.core_ref().next_job()?;
        let mut submit = match Command::decode(submission.clone()) {
            Ok(Command::Submit(submit)) => *submit,
            Ok(Command::SubmitAtHome(routed)) => routed.submit,
            _ => return None,
        };
        self.raft.core_ref().state().note_body_type(&mut submit);
        let (class, count) = (common_class(&submit)?, submit.jobs.len());
        let at_once = submit.plan.is_none() && submit.max_running == 0 && submit.not_before_ms <= cx.clock.wall_ms();
        let index = self.raft.core_ref().index()?;
        let meta = cx.node_state.meta.load();
        if !at_once || !index.is_empty(class.queue) {
            return None;
        }
        let fits = |queue: u32, request: &ParkedRequest| {
            let query = LeaseQuery { queue, ..request.query.clone() };
            let (filter, to) = LeaseFilter::new(query, &meta, cx.clock.wall_ms())?;
            let room = count <= filter.max && have_room(to.total, class.needs(), count);
            let room = room && counts::room(&to.counts, &class.counts()) as usize >= count;
            let fits = room && filter.sources.contains(&class.queue) && filter.fits(class);
            let is_left = cx.node_state.is_suspect(&filter.place) || filter.better(class, cx.node_state).is_some();
            let free = !is_left && Capped::of(queue, class, &meta).is_empty();
            (fits && free).then_some((filter, to))
        };
        // Unless the jobs wait in a pool, only one of the worker's queues can have them.
        let may_have = |queue: &&u32| **queue == class.queue || meta.queues_of(class.queue).next().is_some();
        let wanted =
            |request: &ParkedRequest| request.queues.iter().filter(may_have).find_map(|&queue| fits(queue, request));
        let (to, reply) = parked.take(self.shard, class.queue, wanted)?;
        let inbox = cx.node_state.shard(self.shard)?.inbox.load_full()?;
        let to = Recipient { ttl_ms: lease_ms(&submit.body_type, to.ttl_ms), ..to };
        Some(Taker { seqs: seq..seq + count as u64, to, reply: reply.from(Arc::downgrade(&inbox)) })
    }

    /// Proposes the lease, right after the submission.
    pub(super) fn give(&mut self, Taker { seqs, to, reply }: Taker, now: u64) {
        let to = LeaseTo {
            session: to.session,
            worker: &to.worker,
            ttl_ms: to.ttl_ms,
            request: to.request,
            queue: to.queue,
        };
        self.raft.core().lease_next(seqs, &to, Waiter::Lease(reply, now, Vec::new()));
    }
}

/// The class of a submission's jobs, if they all have the same one and no dependencies.
fn common_class(submit: &Submit) -> Option<&ClassKey> {
    let first = submit.jobs.first()?;
    let alike = submit.jobs.iter().all(|job| job.class == first.class && job.depends_on.is_empty());
    alike.then(|| first.class.as_deref().unwrap_or(&submit.class))
}

/// Whether `count` jobs with these needs fit in `total` at the same time.
fn have_room(total: Resources, needs: Resources, count: usize) -> bool {
    let left = (1..count).try_fold(total, |left, _| left.without(&needs).filter(|_| left.fits(&needs)));
    left.is_some_and(|left| left.fits(&needs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::records::command::SubmitJob;

    #[test]
    fn all_jobs_must_fit_the_worker_together() {
        let of = |cores, memory_mib| Resources { cores, memory_mib, disk_mib: 0 };
        assert!(have_room(of(0, 0), of(64, 9_000), 1_000));
        assert!(have_room(of(8, 1_000), of(2, 250), 4));
        assert!(!have_room(of(8, 0), of(2, 250), 5));
        assert!(!have_room(of(8, 999), of(2, 250), 4));
        assert!(!have_room(of(1, 0), of(2, 0), 1));
    }

    #[test]
    fn jobs_that_differ_or_depend_on_each_other_are_not_given() {
        let with = |second| Submit { jobs: vec![SubmitJob::default(), second], ..Submit::default() };
        assert!(common_class(&with(SubmitJob::default())).is_some());
        let class = Some(Box::new(ClassKey { cores: 8, ..ClassKey::default() }));
        assert!(common_class(&with(SubmitJob { class, ..SubmitJob::default() })).is_none());
        assert!(common_class(&with(SubmitJob { depends_on: vec![0], ..SubmitJob::default() })).is_none());
        assert!(common_class(&Submit { array: 5, ..Submit::default() }).is_none());
    }
}
