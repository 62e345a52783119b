//! `task/reassign_global_share`.

use crate::calls::tasks::{NO_PERMISSION, NOT_YOURS, refused};
use crate::http::reply::{Done, Refusal, Reply};
use crate::limits::BULK_MAX;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::{TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;

pub async fn reassign(service: &PandaService, call: &Call) -> Reply {
    let (ids, share) = (call.args.ids("task_id_list", BULK_MAX)?, call.args.text("share")?);
    let with_running = call.args.flag("reassign_running_jobs")?;
    if share.is_empty() || ids.is_empty() {
        return Err(Refusal::new("specify a share and at least one task in task_id_list"));
    }
    let mut tasks = Vec::new();
    for id in ids {
        match ClientTask::load(service, id).await?.filter(|task| task.is_visible(call)) {
            Some(task) if task.may_steer(call) => tasks.push(task),
            Some(_) => return Err(refused(NO_PERMISSION, format!("jediTaskID={id}: {NOT_YOURS}"))),
            None => return Err(refused(2, format!("jediTaskID={id} is not found"))),
        }
    }
    for (done, task) in tasks.iter().enumerate() {
        change(service, call, task, share).await.map_err(|fault| {
            let before = if done > 0 {
                format!(". The previous {done} task(s) in the list were already changed")
            } else {
                String::new()
            };
            Fault { message: format!("jediTaskID={}: {}{before}", task.id, fault.message), ..fault }
        })?;
    }
    let message = if with_running { "" } else { "running jobs count towards the new share too" };
    Ok(Done { message: message.into(), data: 0.into() })
}

async fn change(service: &PandaService, call: &Call, task: &ClientTask, share: &str) -> Result<(), Fault> {
    let parts = task.selected();
    for &task_id in &parts {
        let view = service.node.task(TaskId(task_id)).await?;
        // The build of a task of several parts may have ended.
        if view.ended_ms > 0 && Some(&task_id) != parts.last() {
            continue;
        }
        let plain = view.steps.is_empty().then(String::new);
        let steps = view.steps.into_iter().map(|step| step.step).chain(plain);
        let steps = steps.map(|step| v1::StepChange { step, share: share.into(), ..Default::default() }).collect();
        let actor = cut(&call.caller.user, NAME_BYTES_MAX).to_owned();
        service.node.amend(&call.caller, v1::UpdateTaskRequest { task_id, steps, actor, ..Default::default() }).await?;
    }
    Ok(())
}
