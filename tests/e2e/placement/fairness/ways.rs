//! Each way to start a job, or to let it start sooner.

use super::{Caller, Site, own};
use crate::common::take_one;
use moso_client::proto::object::Queue;
use moso_client::v1::act_request::Action;
use moso_client::v1::{self, Selector, StepChange, TaskSpec};
use moso_client::{Session, Submission};
use serde_json::{Value, json};

/// The priority of all tasks, which needs a right.
const PRIORITY: i32 = 2_000;
/// The jobs of each task, and those that it is extended by.
const JOBS: u32 = 2;
/// A share that is open.
pub const OTHER: &str = "Other";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Way {
    Submit,
    SubmitList,
    SubmitWithSteps,
    Retry,
    RetryJobs,
    RetryByOwner,
    RetryChanged,
    Attempts,
    Extend,
    Release,
    Move,
    Priority,
    ChangeNeeds,
    ChangePriority,
    ChangeShare,
    PandaSubmit,
    PandaSubmitJobs,
    PandaSubmitAgain,
    PandaRetry,
    PandaRetryChanged,
    PandaRetryKeepingShare,
    PandaAttempts,
    PandaExtend,
    PandaResume,
    PandaReassign,
    PandaReassignJob,
    PandaPriority,
    PandaShare,
}
use Way::*;

/// Ways that make more jobs live.
pub const ADDING: [Way; 15] = [
    RetryByOwner,
    Submit,
    SubmitList,
    SubmitWithSteps,
    Retry,
    RetryJobs,
    RetryChanged,
    Extend,
    PandaSubmit,
    PandaSubmitJobs,
    PandaSubmitAgain,
    PandaRetry,
    PandaRetryChanged,
    PandaRetryKeepingShare,
    PandaExtend,
];
/// Ways that change live jobs.
pub const CHANGING: [Way; 13] = [
    Attempts,
    Release,
    Move,
    Priority,
    ChangeNeeds,
    ChangePriority,
    ChangeShare,
    PandaAttempts,
    PandaResume,
    PandaReassign,
    PandaReassignJob,
    PandaPriority,
    PandaShare,
];

/// A user with a group, a share and a queue, which all have the same name, and two more queues.
pub struct Owner<'a> {
    pub site: &'a Site,
    pub name: String,
    pub caller: Caller,
    pub worker: Session,
}

/// The task that a way acts on.
pub struct Target {
    id: u64,
    name: String,
}

impl<'a> Owner<'a> {
    pub async fn new(site: &'a Site, name: &str) -> Owner<'a> {
        site.share(name).await;
        for queue in [name, &format!("{name}_TO"), &format!("{name}_RUNS")] {
            // Leases must last for the whole test, without heartbeats.
            site.cluster.queue_with(queue, Queue { lease_ttl_ms: 3_600_000, ..Queue::default() }).await;
        }
        let (caller, worker) = (site.submitter(name, &[name]).await, site.cluster.session(name).await);
        Owner { site, name: name.to_owned(), caller, worker }
    }

    fn spec(&self) -> TaskSpec {
        let (owner, share) = (self.name.clone(), self.name.clone());
        TaskSpec { owner, share, priority: PRIORITY, ..own(&self.name, &self.name) }
    }

    /// A task of PanDA. It gets the share with the name of its group.
    fn parameters(&self, name: &str, files: u32) -> Value {
        let files: Vec<Value> = (0..files).map(|at| json!({"lfn": format!("in.{at}")})).collect();
        let input = json!({"type": "template", "param_type": "input", "value": "-i ${IN/T}", "dataset": "in",
            "files": files});
        json!({"task_parameters": {"taskName": name, "uniqueTaskName": true, "site": self.name, "skipScout": true,
            "workingGroup": self.name, "taskPriority": PRIORITY, "nFilesPerJob": 1, "jobParameters": [input]}})
    }

    /// Returns the id of a new job that a worker has.
    pub async fn running(&mut self) -> u64 {
        let queue = format!("{}_RUNS", self.name);
        self.caller.submit(TaskSpec { queue: queue.clone(), ..self.spec() }, 1).await.unwrap();
        take_one(&mut self.worker, &queue).await.job_id
    }

    /// Submits a task, and brings it into the state that the way needs.
    pub async fn prepare(&mut self, way: Way) -> Target {
        let (cluster, name) = (&self.site.cluster, self.site.name());
        let id = match way {
            Submit | SubmitList | SubmitWithSteps | PandaSubmit | PandaSubmitJobs => 0,
            PandaReassignJob => self.running().await,
            Retry | RetryJobs | RetryByOwner | RetryChanged | Attempts | Extend | Release | Move | Priority
            | ChangeNeeds | ChangePriority | ChangeShare => {
                let label = if way == RetryByOwner { "lost" } else { "" }.into();
                self.caller.submit(TaskSpec { label, ..self.spec() }, JOBS).await.unwrap().task_id
            }
            _ => self.caller.post("task/submit", self.parameters(&name, JOBS)).await.unwrap().as_u64().unwrap(),
        };
        match way {
            Retry
            | RetryJobs
            | RetryByOwner
            | RetryChanged
            | PandaSubmitAgain
            | PandaRetry
            | PandaRetryChanged
            | PandaRetryKeepingShare => {
                cluster.act(of_task(id), Action::Kill(v1::Kill::default())).await;
                cluster.ended_task(id).await;
            }
            Release | PandaResume => drop(cluster.act(of_task(id), Action::Hold(v1::Hold::default())).await),
            ChangeShare | PandaShare => {
                let change = StepChange { share: OTHER.into(), ..StepChange::default() };
                cluster.client.update_task(amendment(id, change, false)).await.unwrap();
            }
            _ => {}
        }
        Target { id, name }
    }

    /// Lets somebody try a way on the owner's task. The error is the text of the refusal.
    pub async fn try_as(&self, who: &Caller, way: Way, target: &Target) -> Result<(), String> {
        let Target { id, name } = target;
        let (call, body) = match way {
            PandaSubmit | PandaSubmitAgain => ("task/submit", self.parameters(name, JOBS)),
            PandaExtend => ("task/submit", self.parameters(name, 2 * JOBS)),
            PandaSubmitJobs => {
                let job = json!({"computingSite": self.name, "workingGroup": self.name, "currentPriority": PRIORITY});
                ("job/submit", json!({"jobs": vec![job; JOBS as usize]}))
            }
            PandaRetry => ("task/retry", json!({"task_id": id})),
            PandaRetryChanged => ("task/retry", json!({"task_id": id, "new_parameters": {"ramCount": 3_000}})),
            PandaRetryKeepingShare => ("task/retry", json!({"task_id": id, "keep_gshare_priority": true})),
            PandaAttempts => ("task/increase_attempts", json!({"task_id": id, "increase": 2})),
            PandaResume => ("task/resume", json!({"task_id": id})),
            PandaReassign => ("task/reassign", json!({"task_id": id, "site": format!("{}_TO", self.name)})),
            PandaReassignJob => ("job/reassign", json!({"job_ids": [id]})),
            PandaPriority => ("task/change_priority", json!({"task_id": id, "priority": PRIORITY + 1})),
            PandaShare => {
                let body = json!({"task_id_list": [id], "share": self.name, "reassign_running_jobs": true});
                ("task/reassign_global_share", body)
            }
            _ => {
                let refused = self.by_grpc(who, way, *id).await.map_err(|error| error.to_string())?;
                // Jobs of other users are refused in the reply.
                return refused.first().map_or(Ok(()), |refusal| Err(refusal.reason.clone()));
            }
        };
        who.post(call, body).await.map(drop)
    }

    async fn by_grpc(&self, who: &Caller, way: Way, id: u64) -> moso_client::Result<Vec<v1::ActRefusal>> {
        let client = &who.client;
        let act = async |action| {
            let request = v1::ActRequest { selector: Some(of_task(id)), action: Some(action), ..Default::default() };
            client.act(request).await.map(|reply| reply.refused)
        };
        let again = async |selector| client.retry(selector).await.map(|reply| reply.refused);
        let amend =
            async |change, retry| client.update_task(amendment(id, change, retry)).await.map(|reply| reply.refused);
        let more_memory =
            StepChange { needs: Some(v1::Needs { memory_mib: 3_000, ..Default::default() }), ..Default::default() };
        let added = match way {
            Submit => client.submit(Submission::new(self.spec()).array(JOBS)).await,
            SubmitList => {
                let jobs = [None, Some(PRIORITY)].map(|priority| v1::JobSpec { priority, ..Default::default() });
                client.submit(Submission::new(TaskSpec { priority: 0, ..self.spec() }).jobs(jobs.into())).await
            }
            SubmitWithSteps => {
                let work = Submission::new(self.spec()).array(JOBS);
                client.submit(work.steps(v1::Steps { grows_to: JOBS, ..Default::default() })).await
            }
            Extend => client.extend(v1::ExtendRequest { task_id: id, jobs: JOBS, ..Default::default() }).await,
            Retry => return again(of_task(id)).await,
            RetryJobs => return again(Selector { jobs: vec![id + 1, id + 2], ..Selector::default() }).await,
            RetryByOwner => {
                return again(Selector { owner: self.name.clone(), label: "lost".into(), ..Selector::default() }).await;
            }
            RetryChanged => return amend(more_memory, true).await,
            Attempts => return act(Action::Retry(v1::Retry { attempts: 2, finished: false })).await,
            Release => return act(Action::Release(v1::Release::default())).await,
            Move => return act(Action::Move(v1::Move { queue: format!("{}_TO", self.name) })).await,
            Priority => return act(Action::Priority(v1::SetPriority { priority: PRIORITY + 1 })).await,
            ChangeNeeds => return amend(more_memory, false).await,
            ChangePriority => {
                return amend(StepChange { priority: Some(PRIORITY + 1), ..Default::default() }, false).await;
            }
            ChangeShare => return amend(StepChange { share: self.name.clone(), ..Default::default() }, false).await,
            other => panic!("{other:?} is a call of PanDA's API"),
        };
        added.map(|_| Vec::new())
    }
}

fn of_task(id: u64) -> Selector {
    Selector { tasks: vec![id], ..Selector::default() }
}

pub fn amendment(task_id: u64, change: StepChange, retry: bool) -> v1::UpdateTaskRequest {
    v1::UpdateTaskRequest { task_id, steps: vec![change], retry, ..Default::default() }
}
