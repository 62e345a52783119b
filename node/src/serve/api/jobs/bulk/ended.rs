//! Pages through a shard's tasks to retry or delete their ended jobs.

use super::Token;
use crate::coordination::deletion::Deleter;
use crate::local_shards::calls::{Candidate, FindCandidates, RetryCall, RetryTasks, Search};
use crate::serve::api::jobs::JobsApi;
use crate::serve::api::selector::Of;
use moso_proto::{Code, ShardId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::leader::control::batch::Charges;
use moso_queue::leader::control::retry::{Retry, Selection};
use moso_queue::leader::control::{Account, Host, Skipped, Tally};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::{Caller, Filter};
use std::collections::BTreeSet;
use std::time::Duration;

/// The pause before a shard is asked again that has not finished its index.
const INDEX_PAUSE: Duration = Duration::from_millis(50);

struct Pages {
    shard: u16,
    next: Option<Search>,
    /// Live tasks come once for each step, and again if they end meanwhile.
    live: BTreeSet<u64>,
}

impl Pages {
    fn new(shard: u16, start: Search) -> Pages {
        Pages { shard, next: Some(start), live: BTreeSet::new() }
    }

    async fn next(&mut self, api: &JobsApi, call: &RetryCall) -> Result<Option<Vec<Candidate>>, Fault> {
        let Some(at) = self.next else { return Ok(None) };
        let mut found = api.router.query(self.shard, &FindCandidates { call: call.clone(), at }).await?;
        if std::mem::replace(&mut self.next, found.next) == found.next {
            tokio::time::sleep(INDEX_PAUSE).await;
        }
        found
            .tasks
            .retain(|it| if it.day.is_none() { self.live.insert(it.task) } else { !self.live.contains(&it.task) });
        Ok(Some(found.tasks))
    }
}

fn found<T>(result: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match result {
        Err(fault) if fault.code == Code::NotFound => Ok(None),
        other => other.map(Some),
    }
}

impl JobsApi {
    pub(in crate::serve::api::jobs) async fn retry_in_batches(
        &self,
        who: &Principal,
        shard: u16,
        retry: &Retry,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        let mut pages = Pages::new(shard, Search::Live(0));
        while let Some(tasks) = pages.next(self, &retry.call).await? {
            let (mut rest, mut limit) = (&tasks[..], tasks.len());
            while !rest.is_empty() {
                let (done, others) =
                    self.retry_batch(who, shard, &rest[..limit.min(rest.len())], &retry.call, tally).await?;
                (rest, limit) =
                    (&rest[done..], if done == 0 { limit.min(rest.len()) / 2 } else { limit.max(2 * done) });
                for task in others {
                    self.retry_alone(who, ShardId(shard).id(task), retry, tally).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns how many of the tasks it has examined, and those of them that need commands of their own. It examines none
    /// if they would exceed a user's limit together.
    async fn retry_batch(
        &self,
        who: &Principal,
        shard: u16,
        tasks: &[Candidate],
        call: &RetryCall,
        tally: &mut Tally,
    ) -> Result<(usize, Vec<u64>), Fault> {
        if !call.dry_run {
            self.check_capacity(ShardId(shard))?;
        }
        let mut request = RetryTasks {
            tasks: tasks.to_vec(),
            call: call.clone(),
            caller: Caller(who.clone()),
            is_charged: false,
            postponed: tally.postponed.keys().cloned().collect(),
        };
        loop {
            let (reply, interrupted) = self.router.write_tracked(shard, &request).await?;
            tally.interrupted |= interrupted && !call.dry_run;
            if reply.charges.is_empty() {
                tally.add(reply.tally);
                return Ok((reply.done, reply.others));
            }
            match (self.charge_all(who, &reply.charges), tasks) {
                (Ok(()), _) => {}
                (Err((account, fault)), [_]) if fault.code == Code::Busy => {
                    tally.postponed.insert(account, fault);
                    return Ok((1, Vec::new()));
                }
                (Err(_), [only]) => return Ok((1, vec![only.task])),
                (Err(_), _) => return Ok((0, Vec::new())),
            }
            request.tasks.truncate(reply.done);
            request.is_charged = true;
        }
    }

    fn charge_all(&self, who: &Principal, charges: &Charges) -> Result<(), (Account, Fault)> {
        let meta = self.meta();
        for (charged, (account, jobs)) in charges.iter().enumerate() {
            if let Err(fault) = self.charge(who, &meta, (&account.0, &account.1), *jobs) {
                charges
                    .iter()
                    .take(charged)
                    .for_each(|((owner, group), jobs)| self.refund(&meta, (owner, group), *jobs));
                return Err((account.clone(), fault));
            }
        }
        Ok(())
    }

    async fn retry_alone(&self, who: &Principal, id: u64, retry: &Retry, tally: &mut Tally) -> Result<(), Fault> {
        let Some(task) = found(self.summary(id).await)? else { return Ok(()) };
        match self.control(who).retry(retry, &Selection::Task(task), tally).await {
            // One task that cannot run again must not keep all others from doing so.
            Err(fault) if matches!(fault.code, Code::NotFound | Code::TooLarge) => tally.deny(fault, 1, id),
            result => result?,
        }
        Ok(())
    }

    pub(super) async fn delete_all(
        &self,
        who: &Principal,
        (selector, call): (&v1::Selector, &RetryCall),
        token: &Token,
        tally: &mut Tally,
    ) -> Result<(), Fault> {
        let mut deleter = Deleter::new(&self.router, who.clone());
        for (shard, filter) in self.scope_of(selector, Of::Jobs, who).await?.filters {
            let call = token.call_for(shard, call, &filter);
            if filter.by_id {
                let [whole, of_jobs] = self.tasks_to_delete(ShardId(shard), &filter, tally).await?;
                deleter.delete(shard, whole, &call, tally).await?;
                deleter
                    .delete(shard, of_jobs, &RetryCall { jobs: filter.jobs.into_iter().collect(), ..call }, tally)
                    .await?;
                continue;
            }
            for start in [Search::Live(0), Search::OldWorkflows(0)] {
                let mut pages = Pages::new(shard, start);
                while let Some(tasks) = pages.next(self, &call).await? {
                    deleter.delete(shard, tasks, &call, tally).await?;
                }
            }
        }
        Ok(())
    }

    /// The tasks that a filter names, and the other tasks of the jobs that it names.
    async fn tasks_to_delete(
        &self,
        shard: ShardId,
        filter: &Filter,
        tally: &mut Tally,
    ) -> Result<[Vec<Candidate>; 2], Fault> {
        let (mut whole, mut of_jobs) = (BTreeSet::new(), BTreeSet::new());
        for &seq in &filter.tasks {
            match found(self.task(shard.id(seq)).await)? {
                Some(task) if task.ended_ms == 0 => {
                    tally.refuse(Skipped::TaskLive, task.jobs.max(1).into(), task.task_id)
                }
                Some(_) => whole.extend([seq]),
                None => tally.skip(Skipped::NotFound, 1, shard.id(seq)),
            }
        }
        for &seq in &filter.jobs {
            match found(self.job(shard.id(seq), false).await)? {
                Some(job) if filter.tasks.contains(&TaskId(job.task_id).seq()) => {}
                Some(job) if job.ended_ms == 0 => tally.refuse(Skipped::TaskLive, 1, job.job_id),
                Some(job) => of_jobs.extend([TaskId(job.task_id).seq()]),
                None => tally.skip(Skipped::NotFound, 1, shard.id(seq)),
            }
        }
        Ok([whole, of_jobs].map(|tasks| tasks.into_iter().map(|task| Candidate { task, day: None }).collect()))
    }
}
