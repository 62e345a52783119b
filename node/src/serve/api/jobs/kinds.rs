//! Counts the jobs of all shards by their kind, and failed jobs by their error.

use super::JobsApi;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use crate::shards::calls::{CountKinds, Counted, GroupFailures, Read};
use crate::shards::query::ShardCall;
use futures::{StreamExt, stream};
use moso_proto::{ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Caller;
use moso_queue::leader::select::kinds::{KindCount, KindCounts};
use moso_store::state::LAST_KEY;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of shards that are queried concurrently.
const SHARDS: usize = 8;
/// Maximum number of rows in a reply, and while it is prepared.
const ROWS_MAX: usize = 1_000;
const HELD_ROWS_MAX: usize = 100_000;
/// Counting stops after half of a client's default deadline.
const COUNT_TIME: Duration = Duration::from_secs(5);

impl JobsApi {
    pub(super) async fn kinds(&self, v1::KindsRequest { queue }: v1::KindsRequest) -> Result<v1::KindCounts, Fault> {
        let scope = self.scope(&v1::Selector { queue, ..v1::Selector::default() }, Of::Jobs).await?;
        let calls = scope.filters.into_iter().map(|(shard, filter)| (shard, CountKinds { filter, from: 0 })).collect();
        let mut all = KindCounts::new();
        let add = |_, counts: KindCounts| {
            counts.into_iter().for_each(|(kind, count)| *all.entry(kind).or_default() += count);
            all.len()
        };
        let incomplete = self.count_all(calls, |call, from| CountKinds { from, ..call }, add).await?;
        let kinds = all.into_iter().take(ROWS_MAX).map(
            |(kind, KindCount { waiting, scheduled, running, retrying, failed, oldest_ms })| v1::KindCount {
                kind: kind.to_string(),
                waiting,
                scheduled,
                running,
                retrying,
                failed,
                oldest_ms: oldest_ms.unwrap_or(0),
            },
        );
        Ok(v1::KindCounts { kinds: kinds.collect(), incomplete })
    }

    pub(super) async fn failures(&self, who: &Principal, selection: v1::Selection) -> Result<v1::FailureGroups, Fault> {
        let scope = self.scope_of(&selection, Of::Jobs, who).await?;
        if scope.by_id || selection.selector.iter().flat_map(|selector| &selector.states).any(|state| state != "failed")
        {
            return Err(invalid(
                "failures can be grouped within a queue, kind, owner, group, share or label, but not by ID or state",
            ));
        }
        let call = |(shard, filter)| (shard, GroupFailures { filter, caller: Caller(who.clone()), below: LAST_KEY });
        let mut all = BTreeMap::<String, (u64, (u64, u64))>::new();
        let add = |shard, counts: BTreeMap<String, (u64, (u64, u64))>| {
            for (failure, (jobs, (ended_ms, seq))) in counts {
                let (sum, last) = all.entry(failure).or_default();
                (*sum, *last) = (*sum + jobs, (ended_ms, ShardId(shard).id(seq)).max(*last));
            }
            all.len()
        };
        let calls = scope.filters.into_iter().map(call).collect();
        let incomplete = self.count_all(calls, |call, below| GroupFailures { below, ..call }, add).await?;
        let group =
            |(failure, (jobs, (last_ms, last_job_id)))| v1::FailureGroup { failure, jobs, last_ms, last_job_id };
        let mut groups: Vec<_> = all.into_iter().map(group).collect();
        groups.sort_by_key(|group| Reverse((group.jobs, group.last_ms)));
        groups.truncate(ROWS_MAX);
        Ok(v1::FailureGroups { groups, incomplete })
    }

    /// Repeats the calls until all shards are done. `add` returns the number of rows so far. The result says why the
    /// counts are incomplete, if they are.
    async fn count_all<C, T, Next>(
        &self,
        mut calls: Vec<(u16, C)>,
        resume: fn(C, Next) -> C,
        mut add: impl FnMut(u16, T) -> usize,
    ) -> Result<String, Fault>
    where
        C: ShardCall<Reply = Counted<T, Next>> + Read,
    {
        let (began, mut is_indexed, mut rows) = (Instant::now(), true, 0);
        while !calls.is_empty() && began.elapsed() < COUNT_TIME && rows < HELD_ROWS_MAX {
            let ask = async |(shard, call): (u16, C)| (shard, self.router.query(shard, &call).await, call);
            let mut replies = stream::iter(std::mem::take(&mut calls)).map(ask).buffer_unordered(SHARDS);
            while let Some((shard, reply, call)) = replies.next().await {
                let reply = reply?;
                is_indexed &= reply.is_indexed;
                rows = add(shard, reply.counts);
                calls.extend(reply.next.map(|next| (shard, resume(call, next))));
            }
        }
        Ok(if !is_indexed {
            "jobs that failed before the upgrade are still being indexed: try again in a few minutes".into()
        } else if !calls.is_empty() {
            format!("counting took more than {COUNT_TIME:?}: try again, select fewer jobs, or use `moso jobs --count`")
        } else if rows > ROWS_MAX {
            format!("only {ROWS_MAX} of {rows} rows are shown: select fewer jobs")
        } else {
            String::new()
        })
    }
}
