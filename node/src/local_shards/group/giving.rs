//! Leases new jobs to a parked request, in the entry that submits them.

use super::jobs::{JobShard, Waiter};
use super::{Context, Group};
use crate::shared_state::parked::ParkedRequest;
use crate::shared_state::request::LeaseReply;
use bytes::Bytes;
use moso_queue::dispatch::pick::{NewJobs, Recipient};
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::records::command::{Command, submissions_in};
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
    /// Finds a parked request that takes all jobs of a submission. No other submission may be in progress, because
    /// the jobs' numbers would be unknown.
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
        let (meta, now_ms) = (cx.node_state.meta.load(), cx.clock.wall_ms());
        let jobs = NewJobs::of(&submit, self.raft.core_ref().index()?, now_ms)?;
        // Unless the jobs wait in a pool, only one of the worker's queues can have them.
        let may_have = |queue: &&u32| **queue == jobs.source() || meta.queues_of(jobs.source()).next().is_some();
        let wanted = |request: &ParkedRequest| {
            let mut queries =
                request.queues.iter().filter(may_have).map(|&queue| LeaseQuery { queue, ..request.query.clone() });
            queries.find_map(|query| jobs.offer_to(query, &meta, cx.node_state, now_ms))
        };
        let (to, reply) = parked.take(self.shard, jobs.source(), wanted)?;
        let inbox = cx.node_state.shard(self.shard)?.inbox.load_full()?;
        Some(Taker { seqs: seq..seq + submit.jobs.len() as u64, to, reply: reply.from(Arc::downgrade(&inbox)) })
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
