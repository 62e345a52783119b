//! Waits for jobs on behalf of their owner.

pub(super) mod pushed;

use super::JobsApi;
use crate::local_shards::calls::Awaited;
use crate::serve::status::invalid;
use moso_proto::call::AWAITED_MAX;
use moso_proto::{Code, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;

/// The user whose return values the caller may read. `None`: those of all users.
fn required_owner(who: &Principal) -> Option<&str> {
    (!who.operator && !who.is_anyone()).then_some(&who.user)
}

impl JobsApi {
    pub(in crate::serve) async fn await_for(
        &self,
        who: &Principal,
        request: v1::AwaitRequest,
    ) -> Result<v1::JobEnds, Fault> {
        let v1::AwaitRequest { first, jobs, wait_ms } = request;
        let count: u64 = jobs.iter().copied().map(u64::from).sum();
        if first.len() != jobs.len() || jobs.contains(&0) || !(1..=AWAITED_MAX as u64).contains(&count) {
            return Err(invalid(format!(
                "a request can wait for 1 to {AWAITED_MAX} jobs (got {count}), and each job \
                 range needs a first ID and a length"
            )));
        }
        let (shard, _) = self.job_shard(first[0])?;
        let run = |(first, jobs): (u64, u32)| match self.job_shard(first)? {
            (own, seq) if own == shard => Ok(seq..seq + u64::from(jobs)),
            _ => Err(invalid(format!(
                "job {first} is not in shard {shard}, unlike the request's first job: send a separate request \
                 for each shard"
            ))),
        };
        let jobs = first.into_iter().zip(jobs).map(run).collect::<Result<_, _>>()?;
        let owner = required_owner(who).map(str::to_owned);
        let _watch = self.awaits.try_acquire().map_err(|_| self.full("requests waiting for jobs"))?;
        let (call, mut stopping) = (Awaited { jobs, wait_ms, owner }, self.stopping.clone());
        tokio::select! {
            reply = self.router.query(shard, &call) => match reply {
                Err(fault) if fault.code == Code::Forbidden => Err(self.guard.forbid(who, "body of a job", fault.message)),
                reply => reply,
            },
            _ = stopping.wait_for(|stops| *stops) => Err(Fault::new(Code::Unavailable, "this node is stopping")),
        }
    }
}
