//! Reads a task from any shard, and describes the tasks for which it waits.

use crate::coordination::router::Router;
use crate::local_shards::calls::GetTask;
use futures::future::join_all;
use moso_proto::v1::TaskCause;
use moso_proto::{Code, TaskState, v1};
use moso_queue::Fault;

pub use moso_queue::leader::upstream::locate;

/// Maximum tasks named in a verdict.
const NAMED: usize = 3;

/// The view of a task, by shard and number. If the task waits for others, its verdict describes their states.
pub async fn task(router: &Router, at: (u16, u64)) -> Result<v1::TaskView, Fault> {
    let mut task = read(router, at).await?;
    describe(router, &mut task).await;
    Ok(task)
}

/// Gives a task that waits for others a verdict with their states.
pub async fn describe(router: &Router, task: &mut v1::TaskView) {
    if task.state == TaskState::Pending.name() && !task.after.is_empty() {
        let others = task.after.iter().map(|&id| async move { (id, read(router, locate(id)).await) });
        let (cause, verdict) = waits_for(task, &join_all(others).await);
        (task.cause, task.verdict) = (cause.into(), verdict);
    }
}

pub async fn read(router: &Router, (shard, seq): (u16, u64)) -> Result<v1::TaskView, Fault> {
    router.query(shard, &GetTask { seq }).await
}

fn waits_for(task: &v1::TaskView, others: &[(u64, Result<v1::TaskView, Fault>)]) -> (TaskCause, String) {
    let (mut live, mut ended, mut again) = (Vec::new(), Vec::new(), String::new());
    for (id, other) in others {
        match other {
            Ok(other) if other.ended_ms == 0 || task.after_any || other.succeeded => {
                live.push(format!("task {id} ({})", other.state));
            }
            Ok(other) => {
                ended.push(format!("task {id} ended as {}", other.state));
                again += &format!(" {id}");
            }
            Err(fault) if fault.code == Code::NotFound && !task.after_any => {
                ended.push(format!("task {id} has expired from the archive"));
            }
            Err(_) => live.push(format!("task {id}")),
        }
    }
    if ended.is_empty() {
        return (TaskCause::OtherTasks, format!("it waits for {}", named(&live)));
    }
    let retry = if again.is_empty() { again } else { format!("`moso retry{again}` reruns the unfinished jobs, or ") };
    let text =
        format!("{}: {retry}`moso release --now --task {}` starts this task anyway", named(&ended), task.task_id);
    (TaskCause::OtherTaskFailed, text)
}

fn named(tasks: &[String]) -> String {
    let others = tasks.len().saturating_sub(NAMED);
    let more = if others > 0 { format!(" and {others} others") } else { String::new() };
    format!("{}{more}", tasks[..tasks.len() - others].join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn people_see_what_a_task_waits_for() {
        let view = |task_id, state: TaskState| {
            let (ended_ms, succeeded) = (u64::from(state.is_final()), state == TaskState::Done);
            v1::TaskView { task_id, state: state.name().into(), ended_ms, succeeded, ..v1::TaskView::default() }
        };
        let other = |id, state| (id, Ok(view(id, state)));
        let forgotten = || (6, Err(Fault::new(Code::NotFound, "")));
        let task = view(18, TaskState::Pending);
        let any = v1::TaskView { after_any: true, ..task.clone() };
        let release = "`moso release --now --task 18` starts this task anyway";
        for (task, others, text) in [
            (&task, vec![other(17, TaskState::Running)], "it waits for task 17 (running)".to_owned()),
            (
                &task,
                vec![other(17, TaskState::Failed), other(3, TaskState::Done)],
                format!("task 17 ended as failed: `moso retry 17` reruns the unfinished jobs, or {release}"),
            ),
            (&task, vec![forgotten()], format!("task 6 has expired from the archive: {release}")),
            (&any, vec![other(17, TaskState::Failed), forgotten()], "it waits for task 17 (failed), task 6".to_owned()),
            (
                &task,
                (1..=5).map(|id| other(id, TaskState::Ready)).collect(),
                "it waits for task 1 (ready), task 2 (ready), task 3 (ready) and 2 others".to_owned(),
            ),
        ] {
            let cause = if text.ends_with(release) { TaskCause::OtherTaskFailed } else { TaskCause::OtherTasks };
            assert_eq!(waits_for(task, &others), (cause, text));
        }
    }
}
