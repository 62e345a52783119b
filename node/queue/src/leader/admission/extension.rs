//! Admission of more jobs for an existing task.

use super::authorship;
use super::check::invalid;
use super::submission::{Facts, Rejection};
use crate::Fault;
use crate::leader::rights::Principal;
use crate::records::dropped::Dropping;
use crate::records::plan::Dropped;
use moso_proto::pilot::BODY_TYPE;
use moso_proto::step::Role;
use moso_proto::{Code, v1};
use serde_json::{Map, Value};

/// The key of a body that names its list of files.
const LIST: &str = "list";

impl From<v1::DroppedJobs> for Dropping {
    fn from(v1::DroppedJobs { ended_ms, replaced, excluded }: v1::DroppedJobs) -> Self {
        let set = |ranges: Vec<v1::Positions>| ranges.iter().map(v1::Positions::range).collect();
        Dropping { ended_ms, jobs: Dropped { replaced: set(replaced), excluded: set(excluded) } }
    }
}

/// The name of a body's list of files, and all the rest. `None`: it is not a JSON object.
pub(crate) fn split_list(body: &[u8]) -> Option<(Option<Value>, Map<String, Value>)> {
    serde_json::from_slice::<Map<String, Value>>(body).ok().map(|mut body| (body.remove(LIST), body))
}

/// A request to extend a task, and what it refers to.
#[derive(Clone, Copy)]
pub struct Extension<'a> {
    pub request: &'a v1::ExtendRequest,
    pub task: &'a v1::TaskView,
    /// The job that the request names as its watch job.
    pub watch_job: Option<&'a v1::JobView>,
    /// The request comes from PanDA's API, which knows how its tasks are split.
    pub by_panda: bool,
}

impl Extension<'_> {
    /// Checks the request, and returns whose permissions and limits apply to the new jobs.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn admit(&self, facts: Facts<'_>) -> Result<Principal, Rejection> {
        let who = self.extender(facts.who)?;
        // PanDA's API checks the new parameters itself, and derives the body and the files from them.
        if !self.by_panda {
            authorship::check(
                &who,
                (self.task.task_id, &self.task.owner),
                [&self.request.body[..]],
                &self.request.files,
            )?;
        }
        if self.watch_job.is_some() && !self.changes_only_the_list() {
            let text = format!("a watch job may change only the task's `{LIST}`, and must specify the previous value");
            return Err(Fault::new(Code::Conflict, text).into());
        }
        if self.task.body_type == BODY_TYPE && !self.by_panda {
            let id = self.task.task_id;
            let text =
                format!("task {id} was submitted with a PanDA client: to add jobs, run the same client command again");
            return Err(invalid(text).into());
        }
        let (bytes, max) = (self.request.body.len(), facts.body_bytes_max());
        if bytes > max {
            return Err(invalid(format!("the job body is {bytes} bytes, but the maximum is {max}")).into());
        }
        Ok(who)
    }

    /// The worker of a watch acts for the task's owner, and the shard checks its lease.
    fn extender(&self, who: &Principal) -> Result<Principal, Rejection> {
        let v1::TaskView { task_id, owner, group, .. } = self.task;
        if let Some(job) = self.watch_job {
            if job.task_id != *task_id || job.step != Role::Watch.name() {
                return Err(invalid(format!("job {} is not the watch job of task {task_id}", job.job_id)).into());
            }
            if !who.is_anyone() && who.works_for(&job.queue, owner) {
                let (user, groups) = (owner.as_str().into(), [group.as_str().into()].into());
                return Ok(Principal { user, groups, submitter: true, ..Principal::default() });
            }
        }
        if !who.is_anyone() && !who.may_steer(owner, group) {
            let text = format!("user {} may not extend task {task_id}: it belongs to {owner}", who.user);
            return Err(Rejection::forbidden(text));
        }
        Ok(who.clone())
    }

    /// A watch may give a task another list of files, but neither another command nor other code.
    fn changes_only_the_list(&self) -> bool {
        let v1::ExtendRequest { replaces, body, files, .. } = self.request;
        match (split_list(replaces), split_list(body)) {
            (Some((list, old)), Some((_, new))) => {
                let is_kept = |name: &String| files.contains(name) || list == Some(name.as_str().into());
                old == new && self.task.files.iter().all(is_kept)
            }
            _ => body.is_empty() && files.is_empty(),
        }
    }
}
