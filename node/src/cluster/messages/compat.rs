//! Notifications that were asked for before all nodes had [`level::STEPS`](moso_proto::level::STEPS). A task's targets
//! are an object of the meta group, named after the task, and the leader of that group polls these tasks.

use super::{CONCURRENCY_MAX, Due, Record, notification};
use crate::cluster::router::Router;
use crate::cluster::successors::{locate, read};
use crate::shards::calls::MetaQueryCall;
use futures::StreamExt as _;
use moso_proto::object::kind::NOTIFY;
use moso_proto::{Code, TaskState, v1};
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, Object};
use moso_queue::records::notice::TARGETS_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// How long the targets of an ended task are kept. If the task runs again within this time, they are notified again.
const KEPT_MS: u64 = 24 * 3_600_000;
/// Maximum number of attempts to change an object that others change concurrently.
const CHANGES_MAX: u32 = 20;

/// The last notification of a target. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Notified {
    /// Number of notifications so far.
    count: u32,
    /// The task's state, as notified. Empty: the task is still running.
    state: String,
    ended_ms: u64,
    /// Why the last notification did not arrive.
    error: String,
}

type Targets = BTreeMap<String, Notified>;

/// Whether the meta group has targets for this task.
pub(super) async fn has(router: &Router, task: u64) -> Result<bool, Fault> {
    if !router.node_state.meta.load().may_have(NOTIFY) {
        return Ok(false);
    }
    let found = router.meta_query(&MetaQueryCall::Get { kind: NOTIFY.into(), name: task.to_string() }).await?;
    Ok(found.iter().any(|object| !object.json.is_empty()))
}

/// Adds targets, after removing all if `stop`.
pub(super) async fn notify(router: &Router, task: u64, stop: bool, add: &[String]) -> Result<Vec<v1::Notice>, Fault> {
    let changed = change(router, task, |known| {
        known.retain(|_, _| !stop);
        for target in add {
            known.entry(target.clone()).or_default();
        }
    });
    let notice = |(target, Notified { state, error, .. })| v1::Notice { target, told: state, error };
    Ok(changed.await?.into_iter().map(notice).collect())
}

/// Records a try. `is_final`: the notification has arrived, or was refused for good.
pub(super) async fn record(
    router: &Router,
    due: &Due,
    sent: &Notified,
    is_final: bool,
    error: &str,
) -> Result<(), Fault> {
    let noted = change(router, due.task, |targets| {
        let Some(notified) = targets.get_mut(&due.target) else { return };
        *notified = Notified { error: error.into(), ..if is_final { sent.clone() } else { notified.clone() } };
    });
    noted.await.map(drop)
}

/// Changes the targets of a task. Returns the new targets.
async fn change(router: &Router, task: u64, change: impl Fn(&mut Targets)) -> Result<Targets, Fault> {
    for tries in 1.. {
        let (kind, name) = (NOTIFY.to_owned(), task.to_string());
        let found = router.meta_query(&MetaQueryCall::Get { kind: kind.clone(), name: name.clone() }).await?;
        let object = found.into_iter().find(|object| !object.json.is_empty());
        let before = object.as_ref().map(targets).transpose()?.unwrap_or_default();
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(after);
        }
        if after.len() > TARGETS_MAX {
            return Err(Fault::new(
                Code::TooLarge,
                format!("too many notification targets: {}, the maximum is {TARGETS_MAX}", after.len()),
            ));
        }
        let (expected_version, author) = (Some(object.map_or(0, |object| object.version)), "moso".to_owned());
        let command = match after.is_empty() {
            true => MetaCommand::Delete { kind, name, expected_version, author },
            false => {
                let json = serde_json::to_string(&after).expect("texts and numbers are JSON");
                MetaCommand::Put { kind, name, json, expected_version, author }
            }
        };
        match router.meta_command(command.encode().into()).await {
            Err(fault) if fault.code == Code::VersionMismatch && tries < CHANGES_MAX => {}
            changed => return changed.map(|_| after),
        }
    }
    unreachable!("the last attempt returns")
}

fn targets(object: &Object) -> Result<Targets, Fault> {
    let damaged = |error| Fault::new(Code::Internal, format!("notifications for task {}: {error}", object.name));
    serde_json::from_str(&object.json).map_err(damaged)
}

/// Finds the notifications that are due, and removes the targets of tasks that need no more.
pub(super) async fn poll(router: &Router) -> Result<Vec<Due>, Fault> {
    let objects = router.meta_query(&MetaQueryCall::List { kind: NOTIFY.into() }).await?;
    let read = |object: Object| async move {
        let task: u64 = object.name.parse().unwrap_or_default();
        (task, object, read(router, locate(task)).await)
    };
    let mut reads = futures::stream::iter(objects).map(read).buffer_unordered(CONCURRENCY_MAX);
    let mut due = Vec::new();
    while let Some((task, object, view)) = reads.next().await {
        let targets = targets(&object)?;
        let view = match view {
            Ok(view) => view,
            Err(fault) if fault.code == Code::NotFound => {
                tracing::warn!(task, "a task expired from the archive before all of its notifications were delivered");
                change(router, task, Targets::clear).await?;
                continue;
            }
            // The task's shard has no leader for a moment.
            Err(_) => continue,
        };
        let now = reportable(&view);
        let late = targets.into_iter().filter(|(_, notified)| (notified.state.as_str(), notified.ended_ms) != now);
        let late: Vec<(String, Notified)> = late.collect();
        if late.is_empty() {
            if view.ended_ms > 0 && view.ended_ms + KEPT_MS < router.node_state.clock.wall_ms() {
                change(router, task, Targets::clear).await?;
            }
        } else if now.0.is_empty() {
            change(router, task, |targets| {
                targets.values_mut().for_each(|notified| (notified.state, notified.ended_ms) = Default::default());
            })
            .await?;
        } else {
            let cluster = &router.node_state.setup().cluster;
            due.extend(late.into_iter().map(|(target, notified)| {
                let notification = notification(cluster, &view, notified.count);
                let notified =
                    Notified { count: notified.count + 1, state: now.0.into(), ended_ms: now.1, error: String::new() };
                Due { task, target, record: Record::Legacy(notified), notification }
            }));
        }
    }
    Ok(due)
}

/// The state to report, and when the task ended. The state is empty while the task is running.
fn reportable(task: &v1::TaskView) -> (&str, u64) {
    let has_stopped = task.ended_ms > 0 || task.state == TaskState::Paused.name();
    (if has_stopped { &task.state } else { "" }, task.ended_ms)
}
