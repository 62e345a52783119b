//! A client's task is accepted whole, or leaves no jobs behind.
//!
//! Its moso tasks are submitted first, and then the task that lists them is stored. Meanwhile an object of the meta
//! group claims the task's name. If this claim expires, the node has stopped between the two steps. The next call for
//! the name, or else the sweep, then kills the jobs that no task lists.

use super::LegacyTask;
use crate::http::reply::{Refusal, Reply};
use crate::job::body::Body;
use crate::job::spec::{ABORTED, BODY_TYPE};
use crate::job::steps;
use crate::limits::CALL_TIME;
use crate::service::PandaService;
use moso_proto::object::kind;
use moso_proto::v1::act_request::Action;
use moso_proto::{Code, JobId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::leader::rights::Principal;
use moso_uploads::is_expired;
use moso_uploads::{Hash, hex};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;
use std::time::Duration;

/// Time between attempts to get a claim that another call holds.
const PAUSE: Duration = Duration::from_millis(50);
/// How much longer than a call its claim lives, because nodes' clocks differ.
const MARGIN: Duration = Duration::from_secs(10);
/// Maximum length of a moso task's name, bytes. Longer names are truncated.
pub const NAME_BYTES: usize = 256;

struct Claim {
    object: String,
    /// The last call for this name ended without releasing its claim.
    was_left: bool,
}

/// The user and the task name that an object claims. `None`: the object is not a claim.
pub fn owner(map: &Map<String, Value>) -> Option<(&str, &str)> {
    Some((map.get("user")?.as_str()?, map.get("claims")?.as_str()?))
}

/// Makes a call that submits jobs for the user's task of this name, once no other such call is under way. If the call
/// fails, its jobs are killed.
pub async fn alone(service: &PandaService, user: &str, name: &str, call: impl Future<Output = Reply>) -> Reply {
    let claim = loop {
        match service.claim(user, name).await? {
            Some(claim) => break claim,
            None => tokio::time::sleep(PAUSE).await,
        }
    };
    let work = async {
        if claim.was_left {
            service.end_unlisted(user, name).await?;
        }
        call.await
    };
    let late = |_| {
        Err(Refusal {
            is_retryable: true,
            ..Refusal::new(format!("the submission did not complete within {CALL_TIME:?}"))
        })
    };
    let reply = tokio::time::timeout(CALL_TIME, work).await.unwrap_or_else(late);
    // A submission whose reply was lost may still arrive: then the claim expires, and the sweep looks again.
    let is_over = match &reply {
        Ok(_) => true,
        Err(refusal) => service.end_unlisted(user, name).await.is_ok() && !refusal.is_retryable,
    };
    match is_over && !claim.was_left {
        true => service.forget_later(kind::PANDA_FILE, claim.object),
        false => drop(service.put_claim(&claim.object, (user, name), Duration::ZERO, None).await),
    }
    reply
}

impl PandaService {
    /// Claims a name, unless somebody else does.
    async fn claim(&self, user: &str, name: &str) -> Result<Option<Claim>, Fault> {
        let hash: Hash = Sha256::digest(format!("{user}\n{}", cut(name, NAME_BYTES))).into();
        let object = format!("{}task-{}", steps::SUM, &hex(&hash)[..32]);
        let kept = self.object(kind::PANDA_FILE, &object).await?.unwrap_or_default();
        if !is_expired(&kept.map, self.now_ms()) {
            return Ok(None);
        }
        match self.put_claim(&object, (user, name), CALL_TIME + MARGIN, Some(kept.version)).await {
            Err(fault) if fault.code == Code::VersionMismatch => Ok(None),
            put => put.map(|()| Some(Claim { object, was_left: kept.version > 0 })),
        }
    }

    async fn put_claim(
        &self,
        object: &str,
        (user, name): (&str, &str),
        life: Duration,
        expected: Option<u64>,
    ) -> Result<(), Fault> {
        let claim = json!({"user": user, "claims": name, "expires_ms": self.now_ms() + life.as_millis() as u64});
        self.put(kind::PANDA_FILE, object, claim.as_object().expect("it is one"), expected, user).await
    }

    /// Cleans up after a call that did not release its claim.
    pub async fn sweep_claim(&self, user: &str, name: &str) -> Result<(), Fault> {
        let Some(claim) = self.claim(user, name).await? else { return Ok(()) };
        self.end_unlisted(user, name).await?;
        self.forget(kind::PANDA_FILE, &claim.object).await
    }

    /// Kills the jobs of the user's tasks of this name that no client's task lists.
    async fn end_unlisted(&self, user: &str, name: &str) -> Result<(), Fault> {
        let mut found = self.node.live_tasks(user).await?;
        // A task with steps was accepted whole.
        found.retain(|task| task.name == cut(name, NAME_BYTES) && task.body_type == BODY_TYPE && task.steps.is_empty());
        if found.is_empty() {
            return Ok(());
        }
        let tasks = LegacyTask::all(self).await?;
        let listed: BTreeSet<u64> = tasks.iter().flat_map(|task| &task.parts).map(|part| part.task).collect();
        let mut unlisted = Vec::new();
        for task in found.into_iter().map(|task| task.task_id).filter(|task| !listed.contains(task)) {
            if self.is_part(task).await? {
                tracing::warn!(task, user, name, "killing jobs of a task that was not accepted");
                self.forget(kind::PANDA_PARAMS, &task.to_string()).await?;
                unlisted.push(task);
            }
        }
        self.end_tasks(unlisted, "the submission of their task was not completed").await
    }

    /// Whether the jobs of a live moso task are those of a client's task. Tasks of other programs may have the same
    /// name.
    async fn is_part(&self, task: u64) -> Result<bool, Fault> {
        // Only live jobs are sure to have a body.
        let live = moso_proto::JobState::ALL.into_iter().filter(|state| !state.is_final());
        let states = live.map(|state| state.to_string()).collect();
        let selector = v1::Selector { tasks: vec![task], states, ..v1::Selector::default() };
        let request = v1::ListRequest { selector: Some(selector), limit: 1, cursor: String::new() };
        let Some(job) = self.node.list_jobs(request).await?.jobs.pop() else { return Ok(false) };
        let job = self.node.job(JobId(job.job_id), true).await?;
        Ok(matches!(Body::read(&job.body), Some(Body::Task(_))))
    }

    /// Kills the jobs of these moso tasks. Their history says why.
    pub async fn end_tasks(&self, tasks: Vec<u64>, why: &str) -> Result<(), Fault> {
        if tasks.is_empty() {
            return Ok(());
        }
        let selector = v1::Selector { tasks, ..v1::Selector::default() };
        for action in [Action::Hold(v1::Hold { reason: why.to_owned() }), Action::Kill(v1::Kill { code: ABORTED })] {
            let (selector, action) = (Some(selector.clone()), Some(action));
            let request = v1::ActRequest { selector, action, dry_run: false, actor: "moso".to_owned() };
            self.node.act(&Principal::anyone(), request).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
