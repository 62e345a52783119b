//! Keeps a task's files from other users, and from workers that do not work for the task.
//!
//! A file's name is random, except for a build's result, so it is enough to hide the names and to guard that one.

use super::JobsApi;
use moso_proto::{Code, JobState, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, Queues, redact_task};

impl JobsApi {
    /// Whether the caller may learn the names of a task's files as a worker.
    pub(in crate::serve) async fn may_see_files(&self, who: &Principal, task: u64) -> Result<bool, Fault> {
        let queues: Vec<&str> = match &who.worker {
            _ if who.operator => return Ok(true),
            Queues::Named(queues) => queues.iter().map(|queue| &**queue).collect(),
            // A selector without a queue matches all.
            Queues::All => vec![""],
            Queues::None => return Ok(false),
        };
        // The task's own queue does not decide, because it may be a pool, and jobs may have been moved.
        let states: Vec<_> =
            JobState::ALL.into_iter().filter(|state| state.is_leased()).map(|state| state.to_string()).collect();
        for queue in queues {
            let (tasks, queue, states) = (vec![task], queue.to_string(), states.clone());
            let selector = Some(v1::Selector { tasks, queue, states, ..v1::Selector::default() });
            match self.list::<v1::JobView>(v1::ListRequest { selector, limit: 1, cursor: String::new() }).await {
                Ok((jobs, _)) if !jobs.is_empty() => return Ok(true),
                Err(fault) if fault.code != Code::NotFound => return Err(fault),
                _ => {}
            }
        }
        Ok(false)
    }

    /// The task, without the files and the key that the caller may not see.
    pub(super) async fn task_for(&self, who: &Principal, id: u64) -> Result<v1::TaskView, Fault> {
        let mut task = self.task(id).await?;
        if !task.files.is_empty() && !who.may_read(&task.owner, &task.group) && !self.may_see_files(who, id).await? {
            task.files.clear();
        }
        redact_task(&mut task, who);
        Ok(task)
    }
}

/// Removes other users' keys and the names of their files from a list. A worker does not need them there.
pub(in crate::serve) fn list_for(who: &Principal, mut list: v1::TaskList) -> v1::TaskList {
    let others = list.tasks.iter_mut().filter(|task| !who.may_read(&task.owner, &task.group));
    others.for_each(|task| task.files.clear());
    list.tasks.iter_mut().for_each(|task| redact_task(task, who));
    list
}
