//! Counts the failed jobs of all shards by their error.

use super::JobsApi;
use crate::local_shards::calls::GroupFailures;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use futures::{StreamExt, stream};
use moso_proto::{JobState, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Caller;
use moso_queue::records::failure::Cause;
use moso_store::state::LAST_KEY;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum number of shards that are queried concurrently.
const SHARDS: usize = 8;
/// Maximum number of rows in a reply, and while it is prepared.
const ROWS_MAX: usize = 1_000;
const HELD_ROWS_MAX: usize = 100_000;
/// Number of a task's failed jobs that are read at a time. Each has up to 4 KiB of output.
const PAGE_JOBS: u32 = 1_000;
/// Counting stops after half of a client's default deadline.
const COUNT_TIME: Duration = Duration::from_secs(5);

impl JobsApi {
    pub(super) async fn failures(&self, who: &Principal, selector: v1::Selector) -> Result<v1::FailureGroups, Fault> {
        let Some(selector) = self.resolve(who, selector).await? else { return Ok(v1::FailureGroups::default()) };
        let scope = self.scope_of(&selector, Of::Jobs, who).await?;
        if scope.filters.values().flat_map(|filter| &filter.states).any(|state| *state != JobState::Failed) {
            return Err(invalid("only failed jobs have failures: select no other state"));
        }
        let call = |(shard, filter)| (shard, GroupFailures { filter, caller: Caller(who.clone()), below: LAST_KEY });
        let mut all = BTreeMap::<String, (u64, (u64, u64))>::new();
        let mut add = |shard: u16, counts: BTreeMap<String, (u64, (u64, u64))>| {
            for (failure, (jobs, (ended_ms, seq))) in counts {
                let (sum, last) = all.entry(failure).or_default();
                (*sum, *last) = (*sum + jobs, (ended_ms, ShardId(shard).id(seq)).max(*last));
            }
            all.len()
        };
        let incomplete = if scope.by_id || selector.has_ending() {
            self.count_listed(who, selector, &mut add).await?
        } else {
            let calls = scope.filters.into_iter().map(call).collect();
            self.count_all(calls, add).await?
        };
        let group =
            |(failure, (jobs, (last_ms, last_job_id)))| v1::FailureGroup { failure, jobs, last_ms, last_job_id };
        let mut groups: Vec<_> = all.into_iter().map(group).collect();
        groups.sort_by_key(|group| Reverse((group.jobs, group.last_ms)));
        groups.truncate(ROWS_MAX);
        Ok(v1::FailureGroups { groups, incomplete })
    }

    /// Like [`count_all`](Self::count_all), for conditions that the index of failures does not show.
    async fn count_listed(
        &self,
        who: &Principal,
        mut selector: v1::Selector,
        add: &mut impl FnMut(u16, BTreeMap<String, (u64, (u64, u64))>) -> usize,
    ) -> Result<String, Fault> {
        selector.states = vec![JobState::Failed.to_string()];
        let (began, caller, mut cursor, mut rows) = (Instant::now(), Caller(who.clone()), String::new(), 0);
        loop {
            let page =
                v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_JOBS, cursor, ..Default::default() };
            let (jobs, next) = self.unredacted_jobs(who, page).await?;
            for job in jobs {
                let error = job.errors.first().map(|error| (&*error.source, error.code, &*error.text));
                let cause = caller.sees(&Cause::new(error, job.exit_code), &job.owner, &job.group).to_owned();
                let (shard, seq) = self.job_shard(job.job_id)?;
                rows = add(shard, [(cause, (1, (job.ended_ms, seq)))].into());
            }
            if next.is_empty() || began.elapsed() >= COUNT_TIME || rows >= HELD_ROWS_MAX {
                return Ok(why_incomplete(next.is_empty(), rows));
            }
            cursor = next;
        }
    }

    /// Repeats the calls until all shards are done. `add` returns the number of rows so far. The result says why the
    /// counts are incomplete, if they are.
    async fn count_all(
        &self,
        mut calls: Vec<(u16, GroupFailures)>,
        mut add: impl FnMut(u16, BTreeMap<String, (u64, (u64, u64))>) -> usize,
    ) -> Result<String, Fault> {
        let (began, mut is_indexed, mut rows) = (Instant::now(), true, 0);
        while !calls.is_empty() && began.elapsed() < COUNT_TIME && rows < HELD_ROWS_MAX {
            let ask = async |(shard, call): (u16, GroupFailures)| (shard, self.router.query(shard, &call).await, call);
            let mut replies = stream::iter(std::mem::take(&mut calls)).map(ask).buffer_unordered(SHARDS);
            while let Some((shard, reply, call)) = replies.next().await {
                let reply = reply?;
                is_indexed &= reply.is_indexed;
                rows = add(shard, reply.counts);
                calls.extend(reply.next.map(|below| (shard, GroupFailures { below, ..call })));
            }
        }
        Ok(if !is_indexed { super::counts::NOT_INDEXED.into() } else { why_incomplete(calls.is_empty(), rows) })
    }
}

fn why_incomplete(is_done: bool, rows: usize) -> String {
    if !is_done {
        format!("counting took more than {COUNT_TIME:?}: try again, select fewer jobs, or use `moso jobs --count`")
    } else if rows > ROWS_MAX {
        format!("only {ROWS_MAX} of {rows} rows are shown: select fewer jobs")
    } else {
        String::new()
    }
}
