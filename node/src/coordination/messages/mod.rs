//! Notifications when a task ends, is paused, or waits too long.
//!
//! A task's shard knows its targets and what is due ([`moso_queue::records::notice`]). The shard's leader sends that, and records
//! what has arrived. If the leader fails in between, the next one sends the same notification again, with the same id.

mod stalls;

use super::dispatch::Dispatcher;
use super::explain::why_waiting;
use super::router::Router;
use super::successors::{locate, read};
use crate::local_shards::calls::ChangeNotices;
use crate::local_shards::query::peek;
use crate::net::notification::{Notification, Undelivered};
use crate::net::notifier::is_mail;
use futures::StreamExt as _;
use moso_base::supervisor::propagate_panic;
use moso_proto::{Code, ShardId, TaskState, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::Update;
use moso_queue::records::notice::{Notices, Target};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The pause between two polls, as a multiple of the last poll's duration.
const PAUSE_FACTOR: u32 = 30;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of concurrent task lookups, of concurrent mails, and of concurrent calls of web hooks.
const CONCURRENCY_MAX: usize = 32;
/// Backoff after a target's first failure. Each further failure doubles it.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1_800);
/// Maximum number of notifications that one poll takes from a shard.
const POLLED_MAX: usize = 1_000;

/// The end and the length of each failing target's backoff.
type Backoffs = HashMap<String, (Instant, Duration)>;

/// A notification to send.
struct Due {
    task: u64,
    target: String,
    /// The event that it tells of, and the task's state then.
    event: (u32, TaskState),
    notification: Notification,
}

/// Adds targets for notifications about a task, or removes all. Returns the task's targets.
pub async fn notify(router: &Router, who: &Principal, request: v1::NotifyRequest) -> Result<v1::NotifyReply, Fault> {
    let (v1::NotifyRequest { task_id, targets, stop }, notifier) = (request, &router.node_state.setup().notifier);
    targets.iter().try_for_each(|target| notifier.check(target)).map_err(|why| Fault::new(Code::Forbidden, why))?;
    if task_id == 0 {
        return Ok(v1::NotifyReply::default());
    }
    let (shard, seq) = locate(task_id);
    let task = read(router, (shard, seq)).await?;
    if !who.may_steer(&task.owner, &task.group) {
        let text = format!("task {task_id} belongs to {}: only its owner can choose who is notified", task.owner);
        return Err(Fault::new(Code::Forbidden, text));
    }
    router.migration.notices_of(router, task_id).await?;
    let call = ChangeNotices { task: seq, stop, add: targets.into_iter().map(Into::into).collect() };
    let notices: Notices = router.write(shard, &call).await?;
    let notice = |Target { address, told, error }| {
        let told = told.map(|(_, state)| state.name().into()).unwrap_or_default();
        v1::Notice { target: address.into(), told, error: error.into() }
    };
    Ok(v1::NotifyReply { notices: notices.targets.into_iter().map(notice).collect() })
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
            self.backoffs = propagate_panic(ended).unwrap_or_default();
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

/// Whether this node leads the shard that records the notification.
fn leads(router: &Router, due: &Due) -> bool {
    router.node_state.leader(locate(due.task).0) == Some(router.node_state.node)
}

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    let (mut mails, mut hooks) = (Sender::default(), Sender::default());
    let (mut stalls, dispatcher) = (stalls::Stalls::default(), Dispatcher::new(router.clone()));
    loop {
        stalls.look(&router).await;
        let start = Instant::now();
        // This must precede the poll, which still finds those notifications due that a batch is sending.
        let (mails_idle, hooks_idle) = (mails.is_idle(), hooks.is_idle());
        let sender = |target: &str| if is_mail(target) { (&mails, mails_idle) } else { (&hooks, hooks_idle) };
        let can_send = |target: &str| {
            let (sender, is_idle) = sender(target);
            is_idle && sender.backoffs.get(target).is_none_or(|(until, _)| *until <= start)
        };
        let due = poll(&dispatcher, can_send).await;
        let pause = (start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        let is_behind = due.len() >= POLLED_MAX;
        let (to_mail, to_hooks): (Vec<_>, Vec<_>) = due.into_iter().partition(|due| is_mail(&due.target));
        for (sender, due) in [(&mut mails, to_mail), (&mut hooks, to_hooks)] {
            if !due.is_empty() {
                sender.start(router.clone(), due);
            }
        }
        sleep(if is_behind { PAUSE_MIN / 4 } else { pause }).await;
    }
}

/// Finds the notifications that are due and can be sent now.
async fn poll(dispatcher: &Dispatcher, can_send: impl Fn(&str) -> bool) -> Vec<Due> {
    let router = dispatcher.router();
    let node_state = &router.node_state;
    let mut due = Vec::new();
    for shard in node_state.with_effects().collect::<Vec<_>>() {
        let all = peek(&router.local, shard, |s| s.machine.due_notices().cloned().collect::<Vec<_>>()).await;
        let mut all = all.unwrap_or_default();
        all.iter_mut().for_each(|notices| notices.targets.retain(|target| can_send(&target.address)));
        all.retain(|notices| notices.due().next().is_some());
        all.truncate(POLLED_MAX);
        let views = futures::stream::iter(all).map(|notices| due_of(dispatcher, shard, notices));
        due.extend(views.buffer_unordered(CONCURRENCY_MAX).concat().await);
    }
    due
}

async fn due_of(dispatcher: &Dispatcher, shard: u16, notices: Notices) -> Vec<Due> {
    let router = dispatcher.router();
    // If the task has gone on, or its shard has no leader for a moment, the next poll knows more.
    let (Some(state), Ok(mut view)) = (notices.state, read(router, (shard, notices.task)).await) else {
        return Vec::new();
    };
    if !state.is_final() && state != TaskState::Paused {
        let why = why_waiting(&view, dispatcher).await.unwrap_or(view.verdict);
        view.verdict = format!("No job has run for a long time: {why}");
    }
    let due = |target: &Target| Due {
        task: ShardId(shard).id(notices.task),
        target: target.address.to_string(),
        event: (notices.events, state),
        notification: notification(&router.node_state.setup().cluster, &view, notices.events - 1),
    };
    notices.due().filter(|_| view.state == state.name()).map(due).collect()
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
    text += &format!("\n\nName: {name}\nOwner: {owner}\nQueue: {queue}\n\nRun `moso task {task_id}` for details.\n");
    Notification { id, subject, text, json }
}

/// Sends a notification and records that. Returns its target, and whether it must be tried again.
async fn send_one(router: &Router, due: Due) -> (String, bool) {
    let (result, is_final, error) = match router.node_state.setup().notifier.send(&due.target, &due.notification).await
    {
        Ok(()) => ("delivered", true, String::new()),
        Err(Undelivered::Temporary(error)) => ("late", false, error),
        Err(Undelivered::Permanent(error)) => ("refused", true, error),
    };
    metrics::counter!("moso_messages_total", "result" => result).increment(1);
    if !error.is_empty() {
        tracing::warn!(task = due.task, error, tries_again = !is_final, "a notification could not be delivered");
    }
    let ((shard, task), (event, state)) = (locate(due.task), due.event);
    let (address, error) = (due.target.as_str().into(), cut(&error, TEXT_BYTES_MAX).into());
    if let Err(fault) = router.update(shard, Update::Notified { task, address, event, state, is_final, error }).await {
        tracing::warn!(task = due.task, reason = fault.message, "a notification may be sent twice");
    }
    (due.target, !is_final)
}

async fn send(router: &Router, due: Vec<Due>, backoffs: &mut Backoffs) {
    let now = Instant::now();
    // Targets that nobody has used for long are forgotten.
    backoffs.retain(|_, (until, _)| *until + BACKOFF_MAX > now);
    // A new leader sends the rest of the batch.
    let due = futures::stream::iter(due).filter(|due| std::future::ready(leads(router, due)));
    let done: HashMap<String, bool> =
        due.map(|due| send_one(router, due)).buffer_unordered(CONCURRENCY_MAX).collect().await;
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
        let Notification { id, subject, text, json } = notification("grid", &task, 3);
        assert_eq!((&*id, &*subject), ("grid-17-3-failed", "Task 17: failed (2 failed)"));
        assert!(text.starts_with("Task 17: failed (2 failed)\n\nName: <!channel>"), "{text}");
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!((&json["text"], &json["task"]["task_id"]), (&"Task 17: failed (2 failed)".into(), &17.into()));
    }
}
