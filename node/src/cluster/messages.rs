//! Notifications when a task ends or is paused.
//!
//! A task's targets are an object of the meta group, named after the task. The leader of that group polls these tasks,
//! sends the notifications that are due, and records which have arrived. If the leader fails in between, the next one
//! sends the same notification again, with the same id.

use super::router::Router;
use super::successors::{locate, read};
use crate::net::notifier::{Notification, Undelivered, is_mail};
use crate::shards::query::MetaQueryCall;
use futures::StreamExt as _;
use moso_proto::object::kind::NOTIFY;
use moso_proto::{Code, TaskState, level, v1};
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, Object};
use moso_queue::rights::Principal;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Maximum number of targets of one task.
const TARGETS_MAX: usize = 5;
/// The pause between two polls, as a multiple of the last poll's duration.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of concurrent task lookups, of concurrent mails, and of concurrent calls of web hooks.
const CONCURRENCY_MAX: usize = 32;
/// Backoff after a target's first failure. Each further failure doubles it.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1_800);
/// How long the targets of an ended task are kept. If the task runs again within this time, they are notified again.
const KEPT_MS: u64 = 24 * 3_600_000;
/// Maximum number of attempts to change an object that others change concurrently.
const CHANGES_MAX: u32 = 20;

/// The last notification of a target. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Notified {
    /// Number of notifications so far.
    count: u32,
    /// The task's state, as notified. Empty: the task is still running.
    state: String,
    ended_ms: u64,
    /// Why the last notification did not arrive.
    error: String,
}

type Targets = BTreeMap<String, Notified>;
/// The end and the length of each failing target's backoff.
type Backoffs = HashMap<String, (Instant, Duration)>;

/// A notification to send.
struct Due {
    task: u64,
    target: String,
    notified: Notified,
    notification: Notification,
}

/// Adds targets for notifications about a task, or removes all. Returns the task's targets.
pub async fn notify(router: &Router, who: &Principal, request: v1::NotifyRequest) -> Result<v1::NotifyReply, Fault> {
    let (v1::NotifyRequest { task_id, targets, stop }, notifier) = (request, &router.node_state.notifier);
    targets.iter().try_for_each(|target| notifier.check(target)).map_err(|why| Fault::new(Code::Forbidden, why))?;
    if router.node_state.meta.load().level() < level::PLANS {
        return Err(Fault::new(Code::Unavailable, "messages are possible once all nodes are upgraded"));
    }
    let mut notices = Targets::new();
    if task_id > 0 {
        let task = read(router, locate(task_id)).await?;
        if !who.may_steer(&task.owner, &task.group) {
            let text = format!("task {task_id} belongs to {}: only its owner chooses who is notified", task.owner);
            return Err(Fault::new(Code::Forbidden, text));
        }
        notices = change(router, task_id, |known| {
            if stop {
                known.clear();
            }
            for target in &targets {
                known.entry(target.clone()).or_default();
            }
        })
        .await?;
    }
    let notice = |(target, Notified { state, error, .. })| v1::Notice { target, told: state, error };
    Ok(v1::NotifyReply { notices: notices.into_iter().map(notice).collect() })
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
                format!("too many targets for messages: {}, the maximum is {TARGETS_MAX}", after.len()),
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
    let damaged = |error| Fault::new(Code::Internal, format!("the messages of task {}: {error}", object.name));
    serde_json::from_str(&object.json).map_err(damaged)
}

/// Sends one batch of notifications at a time, in the background. Mail and web hooks have a sender each, because a
/// relay may take minutes.
#[derive(Default)]
struct Sender {
    backoffs: Backoffs,
    batch: JoinSet<Backoffs>,
}

impl Sender {
    fn is_idle(&mut self) -> bool {
        if let Some(ended) = self.batch.try_join_next() {
            self.backoffs = ended.unwrap_or_default();
        }
        self.batch.is_empty()
    }

    fn start(&mut self, router: Arc<Router>, due: Vec<Due>) {
        let mut backoffs = std::mem::take(&mut self.backoffs);
        self.batch.spawn(async move {
            send(&router, due, &mut backoffs).await;
            backoffs
        });
    }
}

fn leads(router: &Router) -> bool {
    router.node_state.meta_leader.load(Ordering::Relaxed) == router.node_state.node
}

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    let (mut mails, mut hooks) = (Sender::default(), Sender::default());
    loop {
        let start = Instant::now();
        // This must precede the poll, which still finds those notifications due that a batch is sending.
        let (mails_idle, hooks_idle) = (mails.is_idle(), hooks.is_idle());
        let due = if leads(&router) { poll(&router).await } else { Ok(Vec::new()) };
        let pause = (start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        match due {
            Ok(due) => {
                let (to_mail, to_hooks): (Vec<_>, Vec<_>) = due.into_iter().partition(|due| is_mail(&due.target));
                for (sender, idle, due) in [(&mut mails, mails_idle, to_mail), (&mut hooks, hooks_idle, to_hooks)] {
                    if idle && !due.is_empty() {
                        sender.start(router.clone(), due);
                    }
                }
            }
            Err(fault) => tracing::warn!(reason = fault.message, "cannot look for messages to send: trying again"),
        }
        sleep(pause).await;
    }
}

/// Finds the notifications that are due, and removes the targets of tasks that need no more.
async fn poll(router: &Router) -> Result<Vec<Due>, Fault> {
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
                tracing::warn!(task, "the archive has forgotten a task before all messages about it arrived");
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
            let cluster = &router.node_state.cluster;
            due.extend(late.into_iter().map(|(target, notified)| {
                let notification = notification(cluster, &view, notified.count);
                let notified =
                    Notified { count: notified.count + 1, state: now.0.into(), ended_ms: now.1, error: String::new() };
                Due { task, target, notified, notification }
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

fn notification(cluster: &str, task: &v1::TaskView, number: u32) -> Notification {
    let v1::TaskView { task_id, state, name, owner, queue, verdict, .. } = task;
    let id = format!("{cluster}-{task_id}-{number}-{state}");
    let counts = task.counts.iter().filter(|count| count.jobs > 0);
    let counts: Vec<_> = counts.map(|count| format!("{} {}", count.jobs, count.state)).collect();
    let subject = format!("Task {task_id}: {state} ({})", counts.join(", "));
    let mut text = subject.clone();
    if !verdict.is_empty() {
        text += &format!(". {verdict}");
    }
    // Chat programs show `text`, and would take names for markup.
    let json = serde_json::json!({ "id": id, "text": text, "cluster": cluster, "task": task }).to_string();
    text += &format!("\n\nName: {name}\nOwner: {owner}\nQueue: {queue}\n\n`moso task {task_id}` shows more.\n");
    Notification { id, subject, text, json }
}

/// Sends notifications, and records which have arrived.
async fn send(router: &Router, due: Vec<Due>, backoffs: &mut Backoffs) {
    let now = Instant::now();
    // Targets that nobody has used for long are forgotten.
    backoffs.retain(|_, (until, _)| *until + BACKOFF_MAX > now);
    let ready = due.into_iter().filter(|due| backoffs.get(&due.target).is_none_or(|(until, _)| *until <= now));
    let send = |mut due: Due| async move {
        let sent = router.node_state.notifier.send(&due.target, &due.notification).await;
        let (result, tries_again) = match &sent {
            Ok(()) => ("delivered", false),
            Err(Undelivered::Temporary(_)) => ("late", true),
            Err(Undelivered::Permanent(_)) => ("refused", false),
        };
        metrics::counter!("moso_messages_total", "result" => result).increment(1);
        if let Err(Undelivered::Temporary(error) | Undelivered::Permanent(error)) = sent {
            tracing::warn!(task = due.task, error, tries_again, "a message did not arrive");
            due.notified.error = error;
        }
        let noted = change(router, due.task, |targets| {
            let Some(notified) = targets.get_mut(&due.target) else { return };
            match tries_again {
                true => notified.error.clone_from(&due.notified.error),
                false => notified.clone_from(&due.notified),
            }
        });
        if let Err(fault) = noted.await {
            tracing::warn!(task = due.task, reason = fault.message, "a message may be sent twice");
        }
        (due.target, tries_again)
    };
    // A new leader sends the rest of the batch.
    let ready = ready.collect::<Vec<_>>().into_iter().take_while(|_| leads(router));
    let mut sent = futures::stream::iter(ready).map(send).buffer_unordered(CONCURRENCY_MAX);
    let mut done = Vec::new();
    while let Some(one) = sent.next().await {
        done.push(one);
    }
    for (target, tries_again) in done {
        match tries_again {
            true => {
                let backoff = backoffs.get(&target).map_or(BACKOFF_MIN, |(_, backoff)| (*backoff * 2).min(BACKOFF_MAX));
                backoffs.insert(target, (Instant::now() + backoff, backoff));
            }
            false => drop(backoffs.remove(&target)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_names_only_where_they_stay_text() {
        let counts = vec![v1::StateCount { state: "failed".into(), jobs: 2 }];
        let task = v1::TaskView {
            task_id: 17,
            name: "<!channel>\r\nBcc: x".into(),
            state: "failed".into(),
            ended_ms: 5,
            counts,
            ..v1::TaskView::default()
        };
        assert_eq!(reportable(&task), ("failed", 5));
        let Notification { id, subject, text, json } = notification("grid", &task, 3);
        assert_eq!((&*id, &*subject), ("grid-17-3-failed", "Task 17: failed (2 failed)"));
        assert!(text.starts_with("Task 17: failed (2 failed)\n\nName: <!channel>"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!((&json["text"], &json["task"]["task_id"]), (&"Task 17: failed (2 failed)".into(), &17.into()));
        for (state, notified) in [("running", ""), ("paused", "paused")] {
            assert_eq!(reportable(&v1::TaskView { state: state.into(), ..v1::TaskView::default() }).0, notified);
        }
    }
}
