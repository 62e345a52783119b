//! Finds the jobs and tasks that a retry selects.

use super::bulk::Token;
use super::{JobsApi, PAGE_MAX};
use crate::local_shards::calls::FindBackingOff;
use crate::serve::api::selector::Of;
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::control::retry::{LiveJobs, Retry, Selection, Selections};
use moso_queue::leader::control::{Skipped, Tally};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Filter;

impl JobsApi {
    pub(super) async fn retry_all(
        &self,
        who: &Principal,
        retry: &Retry,
        token: &Token,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        match retry.live {
            LiveJobs::None => {}
            LiveJobs::BackingOff => self.end_backoffs(who, &retry.act, token, tally).await?,
            LiveJobs::All => self.act_on_all(who, &retry.act, token, tally).await?,
        }
        // Jobs that have ended are handled next.
        tally.skipped.remove(&Skipped::NotLive);
        if retry.call.states.is_empty() {
            return Ok(());
        }
        let scope = self.scope_of(&retry.act.selector, Of::Jobs, who).await?;
        for (shard, filter) in scope.filters {
            let retry = Retry { call: token.call_for(shard, &retry.call, &filter), ..retry.clone() };
            if !filter.by_id {
                self.retry_in_batches(who, shard, &retry, tally).await?;
            }
            for selection in self.named(ShardId(shard), &filter, &retry, tally).await? {
                self.control(who).retry(&retry, &selection, tally).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn end_backoffs(
        &self,
        who: &Principal,
        act: &Act,
        token: &Token,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        for (shard, filter) in self.scope_of(&act.selector, Of::Jobs, who).await?.filters {
            let (filter, mut next) = (Filter { waiting_before_ms: token.began_ms(shard), ..filter }, Some(0));
            while let Some(from) = next {
                let call = FindBackingOff { filter: filter.clone(), from, limit: PAGE_MAX as usize };
                let page = self.router.query(shard, &call).await?;
                let jobs: Vec<u64> = page.jobs.into_iter().map(|seq| ShardId(shard).id(seq)).collect();
                self.end_backoffs_of(who, act, &jobs, tally).await?;
                next = page.next;
            }
        }
        Ok(())
    }

    async fn end_backoffs_of(&self, who: &Principal, act: &Act, jobs: &[u64], tally: &mut Tally) -> Result<(), Fault> {
        for jobs in jobs.chunks(PAGE_MAX as usize) {
            let selector = v1::Selector::of_jobs(jobs.iter().copied());
            self.act_on_all(who, &Act { selector, ..act.clone() }, &Token::default(), tally).await?;
            tally.list_retried(jobs.iter().copied());
        }
        Ok(())
    }

    /// Reads the jobs and tasks whose IDs the filter has.
    async fn named(
        &self,
        shard: ShardId,
        filter: &Filter,
        retry: &Retry,
        tally: &mut Tally,
    ) -> Result<Vec<Selection>, Fault> {
        let mut selections = Selections::default();
        for &seq in &filter.jobs {
            let id = shard.id(seq);
            match self.job(id, false).await.map(|job| selections.add_job(job, retry)) {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => tally.skip(reason, 1, id),
                Err(fault) if fault.code == Code::NotFound => tally.skip(Skipped::NotFound, 1, id),
                Err(fault) => return Err(fault),
            }
        }
        for &seq in &filter.tasks {
            let id = shard.id(seq);
            match self.task(id).await {
                Ok(task) => selections.add_task((&task).into()),
                Err(fault) if fault.code == Code::NotFound => tally.skip(Skipped::NotFound, 1, id),
                Err(fault) => return Err(fault),
            }
        }
        Ok(selections.into_vec())
    }
}
