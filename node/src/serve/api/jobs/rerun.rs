//! Finds the jobs and tasks that a retry selects.

use super::{JobsApi, PAGE_MAX};
use crate::serve::api::selector::Of;
use crate::shards::calls::FindBackingOff;
use moso_proto::{Code, JobState, ShardId, level, v1};
use moso_queue::Fault;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::control::retry::{LiveJobs, Retry, Selection, Selections};
use moso_queue::leader::control::{Skipped, Tally};
use moso_queue::leader::rights::Principal;

impl JobsApi {
    pub(super) async fn rerun_request(
        &self,
        who: &Principal,
        request: v1::AgainRequest,
    ) -> Result<v1::AgainReply, Fault> {
        let (retry, mut tally) = (Retry::new(request, self.facts(who, &self.meta()))?, Tally::default());
        match retry.live {
            LiveJobs::None => {}
            LiveJobs::BackingOff => self.end_backoffs(who, &retry.act, &mut tally).await?,
            LiveJobs::All => self.act_on_all(who, &retry.act, &mut tally).await?,
        }
        // Jobs that have ended are handled next.
        tally.skipped.remove(&Skipped::NotLive);
        if !retry.call.states.is_empty() {
            self.retry_ended(who, &retry, &mut tally).await?;
        }
        self.audit(who, &retry.act, &tally);
        tally.check().map(|()| tally.retry_reply())
    }

    pub(super) async fn end_backoffs(&self, who: &Principal, act: &Act, tally: &mut Tally) -> Result<(), Fault> {
        let selector = v1::Selector { states: vec![JobState::Defined.to_string()], ..act.selector.clone() };
        let jobs = if self.meta().level() < level::BACKOFF_QUERY {
            self.list_backing_off(selector).await?
        } else {
            self.find_backing_off(&selector).await?
        };
        for jobs in jobs.chunks(PAGE_MAX as usize) {
            let selector = v1::Selector { jobs: jobs.to_vec(), ..v1::Selector::default() };
            self.act_on_all(who, &Act { selector, ..act.clone() }, tally).await?;
        }
        tally.retried.extend(jobs);
        Ok(())
    }

    async fn find_backing_off(&self, selector: &v1::Selector) -> Result<Vec<u64>, Fault> {
        let mut jobs = Vec::new();
        for (shard, filter) in self.scope(selector, Of::Jobs).await?.filters {
            let mut next = Some(0);
            while let Some(from) = next {
                let call = FindBackingOff { filter: filter.clone(), from, limit: PAGE_MAX as usize };
                let page = self.router.query(shard, &call).await?;
                jobs.extend(page.jobs.into_iter().map(|seq| ShardId(shard).id(seq)));
                next = page.next;
            }
        }
        Ok(jobs)
    }

    async fn retry_ended(&self, who: &Principal, retry: &Retry, tally: &mut Tally) -> Result<(), Fault> {
        let (control, selector) = (self.control(who), &retry.act.selector);
        if !selector.jobs.is_empty() || !selector.tasks.is_empty() {
            for selection in self.named(retry, tally).await? {
                control.retry(retry, &selection, tally).await?;
            }
            return Ok(());
        }
        let selector = v1::Selector { states: Vec::new(), ..selector.clone() };
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let request = v1::ListRequest { selector: Some(selector.clone()), limit: PAGE_MAX, cursor };
            let (tasks, cursor) = self.list::<v1::TaskView>(request).await?;
            for task in &tasks {
                control.retry(retry, &Selection::Task(task.into()), tally).await?;
            }
            next = Some(cursor).filter(|cursor| !cursor.is_empty());
        }
        Ok(())
    }

    /// Reads the jobs and tasks whose IDs the selector has.
    async fn named(&self, retry: &Retry, tally: &mut Tally) -> Result<Vec<Selection>, Fault> {
        let mut selections = Selections::default();
        for &id in &retry.act.selector.jobs {
            match self.job(id, false).await.map(|job| selections.add_job(job, retry)) {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => tally.skip(reason, 1, id),
                Err(fault) if fault.code == Code::NotFound => tally.skip(Skipped::NotFound, 1, id),
                Err(fault) => return Err(fault),
            }
        }
        for &id in &retry.act.selector.tasks {
            match self.task(id).await {
                Ok(task) => selections.add_task((&task).into()),
                Err(fault) if fault.code == Code::NotFound => tally.skip(Skipped::NotFound, 1, id),
                Err(fault) => return Err(fault),
            }
        }
        Ok(selections.into_vec())
    }
}
