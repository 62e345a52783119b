//! Messages when a task ends or is paused.
//!
//! Where to send them is an object of the meta group, named after the task. The node that leads this group looks at these tasks
//! again and again, sends what is due, and notes what has arrived. If it fails in between, the next leader sends the same message
//! again, with the same id.

use super::router::Router;
use super::successors::{locate, read};
use crate::net::post::{Letter, Undelivered};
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
use tokio::time::{Instant, sleep};

/// Targets of one task.
const TARGETS_MAX: usize = 5;
/// Pause between two looks: so many times as long as the last one took.
const PAUSE_LOOKS: u32 = 30;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Tasks read and messages sent at the same time.
const AT_ONCE: usize = 32;
/// A target that fails rests for this long, and twice as long each further time.
const REST_MIN: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_secs(1_800);
/// A task that has ended may run again. If it does so within this time, its next end is told as well.
const KEPT_MS: u64 = 24 * 3_600_000;
/// Attempts at a change while others change the same object.
const CHANGES_MAX: u32 = 20;

/// What a target knows of the task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Told {
    /// Messages so far.
    count: u32,
    /// The task's state. Empty: it goes on.
    state: String,
    ended_ms: u64,
    /// Why the last message did not arrive.
    error: String,
}

type Targets = BTreeMap<String, Told>;
/// Until when targets rest, and for how long they did.
type Rests = HashMap<String, (Instant, Duration)>;

/// A message to send.
struct Due {
    task: u64,
    target: String,
    told: Told,
    letter: Letter,
}

/// Adds targets for messages about a task, or removes all. Returns them.
pub async fn notify(router: &Router, who: &Principal, request: v1::NotifyRequest) -> Result<v1::NotifyReply, Fault> {
    let (v1::NotifyRequest { task_id, targets, stop }, post) = (request, &router.node_state.post);
    targets.iter().try_for_each(|target| post.check(target)).map_err(|why| Fault::new(Code::Forbidden, why))?;
    if router.node_state.meta.load().level() < level::PLANS {
        return Err(Fault::new(Code::Unavailable, "messages are possible once all nodes are upgraded"));
    }
    let mut notices = Targets::new();
    if task_id > 0 {
        let task = read(router, locate(task_id)).await?;
        if !who.may_steer(&task.owner, &task.group) {
            let text = format!("task {task_id} belongs to {}: only they choose who is told of its end", task.owner);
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
    let notice = |(target, Told { state, error, .. })| v1::Notice { target, told: state, error };
    Ok(v1::NotifyReply { notices: notices.into_iter().map(notice).collect() })
}

/// Changes the targets of a task. Returns the new ones.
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
            return Err(Fault::new(Code::TooLarge, format!("a task has at most {TARGETS_MAX} targets for messages")));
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

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    let mut rests = Rests::new();
    loop {
        let start = Instant::now();
        let leads = router.node_state.meta_leader.load(Ordering::Relaxed) == router.node_state.node;
        let due = if leads { look(&router).await } else { Ok(Vec::new()) };
        let pause = (start.elapsed() * PAUSE_LOOKS).clamp(PAUSE_MIN, PAUSE_MAX);
        match due {
            Ok(due) => send(&router, due, &mut rests).await,
            Err(fault) => tracing::warn!(reason = fault.message, "cannot look for messages to send: trying again"),
        }
        sleep(pause).await;
    }
}

/// Finds the messages that are due, and forgets tasks of which nothing more will be told.
async fn look(router: &Router) -> Result<Vec<Due>, Fault> {
    let objects = router.meta_query(&MetaQueryCall::List { kind: NOTIFY.into() }).await?;
    let read = |object: Object| async move {
        let task: u64 = object.name.parse().unwrap_or_default();
        (task, object, read(router, locate(task)).await)
    };
    let mut reads = futures::stream::iter(objects).map(read).buffer_unordered(AT_ONCE);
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
            // Its shard has no leader for a moment.
            Err(_) => continue,
        };
        let now = updates(&view);
        let late = targets.into_iter().filter(|(_, told)| (told.state.as_str(), told.ended_ms) != now);
        let late: Vec<(String, Told)> = late.collect();
        if late.is_empty() {
            if view.ended_ms > 0 && view.ended_ms + KEPT_MS < router.node_state.clock.wall_ms() {
                change(router, task, Targets::clear).await?;
            }
        } else if now.0.is_empty() {
            change(router, task, |targets| {
                targets.values_mut().for_each(|told| (told.state, told.ended_ms) = Default::default());
            })
            .await?;
        } else {
            let cluster = &router.node_state.cluster;
            due.extend(late.into_iter().map(|(target, told)| {
                let letter = letter(cluster, &view, told.count);
                let told = Told { count: told.count + 1, state: now.0.into(), ended_ms: now.1, error: String::new() };
                Due { task, target, told, letter }
            }));
        }
    }
    Ok(due)
}

/// The state of which to tell, and when the task ended. Empty: it goes on.
fn updates(task: &v1::TaskView) -> (&str, u64) {
    let parked = task.ended_ms > 0 || task.state == TaskState::Paused.name();
    (if parked { &task.state } else { "" }, task.ended_ms)
}

fn letter(cluster: &str, task: &v1::TaskView, number: u32) -> Letter {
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
    Letter { id, subject, text, json }
}

/// Sends messages, and notes which have arrived.
async fn send(router: &Router, due: Vec<Due>, rests: &mut Rests) {
    let now = Instant::now();
    // Targets that nobody has used for long are forgotten.
    rests.retain(|_, (until, _)| *until + REST_MAX > now);
    let awake = due.into_iter().filter(|due| rests.get(&due.target).is_none_or(|(until, _)| *until <= now));
    let send = |mut due: Due| async move {
        let sent = router.node_state.post.send(&due.target, &due.letter).await;
        let (result, tries_again) = match &sent {
            Ok(()) => ("delivered", false),
            Err(Undelivered::Yet(_)) => ("late", true),
            Err(Undelivered::Ever(_)) => ("refused", false),
        };
        metrics::counter!("moso_messages_total", "result" => result).increment(1);
        if let Err(Undelivered::Yet(error) | Undelivered::Ever(error)) = sent {
            tracing::warn!(task = due.task, error, tries_again, "a message did not arrive");
            due.told.error = error;
        }
        let noted = change(router, due.task, |targets| {
            let Some(told) = targets.get_mut(&due.target) else { return };
            match tries_again {
                true => told.error.clone_from(&due.told.error),
                false => told.clone_from(&due.told),
            }
        });
        if let Err(fault) = noted.await {
            tracing::warn!(task = due.task, reason = fault.message, "a message may be sent twice");
        }
        (due.target, tries_again)
    };
    let mut sent = futures::stream::iter(awake.collect::<Vec<_>>()).map(send).buffer_unordered(AT_ONCE);
    let mut done = Vec::new();
    while let Some(one) = sent.next().await {
        done.push(one);
    }
    for (target, tries_again) in done {
        match tries_again {
            true => {
                let rest = rests.get(&target).map_or(REST_MIN, |(_, rest)| (*rest * 2).min(REST_MAX));
                rests.insert(target, (Instant::now() + rest, rest));
            }
            false => drop(rests.remove(&target)),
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
        assert_eq!(updates(&task), ("failed", 5));
        let Letter { id, subject, text, json } = letter("grid", &task, 3);
        assert_eq!((&*id, &*subject), ("grid-17-3-failed", "Task 17: failed (2 failed)"));
        assert!(text.starts_with("Task 17: failed (2 failed)\n\nName: <!channel>"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!((&json["text"], &json["task"]["task_id"]), (&"Task 17: failed (2 failed)".into(), &17.into()));
        for (state, told) in [("running", ""), ("paused", "paused")] {
            assert_eq!(updates(&v1::TaskView { state: state.into(), ..v1::TaskView::default() }).0, told);
        }
    }
}
