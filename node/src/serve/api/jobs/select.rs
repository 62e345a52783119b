//! Finds the shards that a selector covers, and looks up the tasks and jobs that it names by other means than their IDs.

use super::JobsApi;
use crate::local_shards::calls::{FindCall, FindDownstream};
use crate::serve::api::check;
use crate::serve::api::selector::{Of, Scope, scope};
use crate::serve::status::invalid;
use futures::future::try_join_all;
use moso_proto::object::kind;
use moso_proto::{Code, v1};
use moso_queue::Fault;
use moso_queue::leader::homes;
use moso_queue::leader::rights::Principal;
use moso_queue::records::origin::UniqueKey;
use std::collections::BTreeSet;
use std::mem::take;

impl JobsApi {
    /// The selector must be [resolved](Self::resolve).
    pub(super) async fn scope_of(&self, selector: &v1::Selector, of: Of, who: &Principal) -> Result<Scope, Fault> {
        let mut scope = self.scope(selector, of).await?;
        scope.narrow(selector, of, who).map(|()| scope)
    }

    pub(super) async fn scope(&self, selector: &v1::Selector, of: Of) -> Result<Scope, Fault> {
        let named = [(kind::QUEUE, selector.queue.as_str()), (kind::SHARE, &selector.share)];
        let named: Vec<_> = named.into_iter().filter(|(_, name)| !name.is_empty()).collect();
        scope(selector, of, &*self.router.meta_with(&named).await?, self.shards())
    }

    /// Replaces keys, upstream tasks and batch jobs by the IDs that they stand for. `None`: nothing matches.
    pub(super) async fn resolve(
        &self,
        who: &Principal,
        mut selector: v1::Selector,
    ) -> Result<Option<v1::Selector>, Fault> {
        let finds_tasks = !(selector.key.is_empty() && selector.unique_key.is_empty() && selector.upstream.is_empty());
        let finds_jobs = !selector.batch_job.is_empty();
        // An action applies to named tasks and named jobs alike, so one would widen it instead of narrowing the other.
        if finds_tasks && (finds_jobs || !selector.jobs.is_empty()) || finds_jobs && !selector.tasks.is_empty() {
            return Err(invalid(
                "select either tasks (by ID, key or upstream task) or jobs (by ID or batch job), not both",
            ));
        }
        let owner = if selector.owner.is_empty() { who.user.to_string() } else { selector.owner.clone() };
        let (key, digest) = (take(&mut selector.key), take(&mut selector.command_digest));
        let mut matches = true;
        if !key.is_empty() {
            matches &= intersect(&mut selector.tasks, self.task_with_key(who, &owner, key, digest).await?);
        } else if digest != 0 {
            return Err(invalid("a command_digest needs a key"));
        }
        if !selector.unique_key.is_empty() {
            let key = UniqueKey {
                key: check::name("unique_key", &take(&mut selector.unique_key))?.into(),
                owner: check::name("owner", &owner)?.into(),
                queue: check::name("queue", &take(&mut selector.queue))?.into(),
                body_type: check::name("kind", &take(&mut selector.kind))?.into(),
            };
            matches &= intersect(&mut selector.tasks, self.task_with_unique_key(who, key).await?);
        }
        if !selector.upstream.is_empty() {
            matches &= intersect(&mut selector.tasks, self.downstream_of(take(&mut selector.upstream)).await?);
        }
        if !selector.batch_job.is_empty() {
            let name = take(&mut selector.batch_job);
            let jobs = self.router.find_by_batch_job(check::name("batch_job", &name)?).await?;
            matches &= intersect(&mut selector.jobs, jobs);
        }
        Ok(matches.then_some(selector))
    }

    async fn task_with_key(
        &self,
        who: &Principal,
        owner: &str,
        key: String,
        digest: u64,
    ) -> Result<Option<u64>, Fault> {
        let shard = self.shard_of_key(check::name("owner", owner)?, check::name("key", &key)?);
        if digest != 0 && !who.may_read(owner, "") {
            // The answer would confirm a guess at the command.
            let text = format!("user {} may not compare the commands of {owner}", who.user);
            return Err(Fault::new(Code::Forbidden, text));
        }
        let (owner, command_digest) = (owner.to_owned(), (digest != 0).then_some(digest));
        let call = FindCall { owner, key, command_digest, since_ms: 0, after: (u64::MAX, u64::MAX), limit: 1 };
        Ok(self.router.query(shard.0, &call).await?.first().map(|found| shard.id(found.seq)))
    }

    async fn task_with_unique_key(&self, who: &Principal, key: UniqueKey) -> Result<Option<u64>, Fault> {
        if !who.may_read(&key.owner, "") {
            let text = format!("user {} may not look up the keys of {}", who.user, key.owner);
            return Err(self.guard.forbid(who, "jobs of others", text));
        }
        if key.queue.is_empty() {
            return Err(invalid("a unique key holds within one queue: specify the queue too"));
        }
        homes::find_key(&*self.router, &key).await
    }

    /// The live tasks that directly depend on these. They may be in any shard.
    pub(super) async fn downstream_of(&self, tasks: Vec<u64>) -> Result<Vec<u64>, Fault> {
        check_count("the request names", &tasks)?;
        let call = FindDownstream { upstream: tasks.into_iter().collect() };
        let queries = self.router.node_state.shards.iter().map(|slot| self.router.query(slot.shard, &call));
        let found = try_join_all(queries).await?.concat();
        check_count("the reply would list", &found).map(|()| found)
    }
}

/// Narrows a selector's IDs, of which none stands for all. Returns whether any is left.
fn intersect(ids: &mut Vec<u64>, found: impl IntoIterator<Item = u64>) -> bool {
    let given: BTreeSet<u64> = ids.drain(..).collect();
    ids.extend(found.into_iter().filter(|id| given.is_empty() || given.contains(id)));
    !ids.is_empty()
}

fn check_count(what: &str, tasks: &[u64]) -> Result<(), Fault> {
    let max = FindDownstream::TASKS_MAX;
    if tasks.len() > max {
        let message = format!("cannot find downstream tasks, because {what} more than {max} tasks: select fewer");
        return Err(Fault::new(Code::TooLarge, message));
    }
    Ok(())
}
