//! Turns the old notifications of a task into the record that its shard keeps.
//!
//! An object of the kind `notify` is named after its task, and has one [`Told`] for each target's address.

use crate::host::Host;
use crate::objects::Stored;
use moso_proto::object::kind::NOTIFY;
use moso_proto::{Code, TaskId, TaskState, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::records::notice::{Notices, Target};
use serde::Deserialize;

/// The last notification of a target.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Told {
    /// Number of notifications so far, which is also the number in the ID of the next.
    count: u32,
    /// The task's state, as notified. Empty: the task has run since.
    state: String,
    ended_ms: u64,
    /// Why the last notification did not arrive.
    error: String,
}

/// Moves the notifications with this name, if there are any.
pub async fn move_notices(host: &dyn Host, name: &str) -> Result<(), Fault> {
    let Some(stored) = Stored::get(host, NOTIFY, name).await? else { return Ok(()) };
    let adopt = async {
        let id = name.parse().map(TaskId).ok().filter(|id| id.shard().is_some());
        let id = id.ok_or_else(|| Fault::new(Code::NotFound, "there is no such task"))?;
        let task = host.task(id).await?;
        host.adopt_notices(id, notices(&stored, &task, host.now_ms())).await
    };
    match adopt.await {
        Err(fault) if fault.code == Code::NotFound => {
            tracing::warn!(task = name, "dropping the notifications of a task that no longer exists");
        }
        adopted => adopted?,
    }
    stored.delete(host).await.map(drop)
}

fn state_named(name: &str) -> Option<TaskState> {
    serde_json::from_value(name.into()).ok()
}

/// A shard counts events for the task rather than for each target. It continues from the highest count, so that no
/// target gets an ID twice.
fn notices(stored: &Stored, task: &v1::TaskView, now_ms: u64) -> Notices {
    let state = state_named(&task.state).filter(|&state| task.ended_ms > 0 || state == TaskState::Paused);
    let is_due = |told: &Told| state.is_some() && (&told.state, told.ended_ms) != (&task.state, task.ended_ms);
    let all: Vec<(&String, Told)> =
        stored.fields.iter().map(|(address, told)| (address, Told::deserialize(told).unwrap_or_default())).collect();
    let events = all.iter().map(|(_, told)| told.count + u32::from(is_due(told))).max().unwrap_or(0);
    let target = |(address, told): &(&String, Told)| Target {
        address: address.as_str().into(),
        told: state_named(&told.state).map(|state| (if is_due(told) { told.count } else { events }, state)),
        error: cut(&told.error, TEXT_BYTES_MAX).into(),
    };
    // The shard forgets the targets some time after `since_ms`, even those that it has not reached.
    let is_over = task.ended_ms > 0 && !all.iter().any(|(_, told)| is_due(told));
    Notices {
        task: TaskId(task.task_id).seq(),
        state,
        since_ms: if is_over { task.ended_ms } else { now_ms },
        events,
        lasting: false,
        targets: all.iter().map(target).collect(),
    }
}
