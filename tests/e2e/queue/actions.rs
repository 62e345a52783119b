//! Actions on jobs: kill, hold, release, retry and priority. And `explain`, which says why a job does not run.

use crate::common::{self, Cluster, after, now_ms, report, result, take_one, takes_nothing, task, until};
use moso_client::proto::object::{Queue, QueueState, Share, kind};
use moso_client::v1::act_request::Action;
use moso_client::v1::{
    ActRequest, CommandKind, Explanation, Hold, JobCause, JobSpec, Kill, Outcome, Release, Selector, TaskSpec,
    WaitCause,
};

fn job(id: u64) -> Selector {
    Selector { jobs: vec![id], ..Selector::default() }
}

const KILL: Action = Action::Kill(Kill { code: 9 });

fn hold() -> Action {
    Action::Hold(Hold { reason: "looks wrong".into() })
}

/// Name and detail of the first gate that is closed.
#[track_caller]
fn closed_gate(explanation: &Explanation) -> (&str, &str) {
    let gate = explanation.gates.iter().find(|g| !g.passed);
    let gate = gate.unwrap_or_else(|| panic!("no gate is closed: {explanation:?}"));
    (&gate.name, &gate.detail)
}

#[tokio::test]
async fn a_running_job_is_told_to_end() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut session = cluster.session("wn1").await;
    // The session sends no heartbeats here, so the node must send the commands by itself.
    let id = cluster.submit_one(TaskSpec { label: "user".into(), ..task("Q") }).await;
    let lease = take_one(&mut session, "Q").await;
    let reply = cluster.act(job(id), KILL).await;
    assert_eq!((reply.matched, reply.changed), (1, 1));
    let told = async {
        loop {
            if let Some(command) = session.next().await.unwrap().commands.first() {
                return *command;
            }
        }
    };
    let command = tokio::time::timeout(common::DEADLINE, told).await.expect("the worker hears of the kill");
    assert_eq!((command.job_id, command.attempt, command.command()), (id, 1, CommandKind::Tobekilled));
    let again = cluster.act(job(id), KILL).await;
    assert_eq!((again.changed, again.refused[0].reason.as_str()), (0, "nothing would change"));
    report(&mut session, vec![result(&lease, Outcome::Cancelled)]).await;
    let view = cluster.job(id).await;
    assert_eq!((view.state.as_str(), view.attempt), ("cancelled", 1));
    assert!(view.reason.contains("kill code 9"), "{}", view.reason);
    assert!(view.log.iter().any(|row| row.who == "op"), "{:?}", view.log);

    // A production job ends at once, as PanDA's kill code 9 demands. The worker hears that it has lost the job.
    let id = cluster.submit_one(task("Q")).await;
    let lease = take_one(&mut session, "Q").await;
    assert_eq!(cluster.act(job(id), KILL).await.changed, 1);
    assert_eq!(cluster.job(id).await.state, "cancelled");
    let lost = async { while session.next().await.unwrap().heartbeat.is_none_or(|h| h.lost != [id]) {} };
    tokio::time::timeout(common::DEADLINE, lost).await.expect("the worker hears of the loss");
    let late = common::refused(&mut session, result(&lease, Outcome::Finished)).await;
    assert_eq!(late, moso_client::Code::AlreadyEnded);
}

#[tokio::test]
async fn what_did_not_succeed_runs_again_once() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut session = cluster.session("wn1").await;
    let spec = TaskSpec { retry: common::retry(1, 0), ..task("Q") };
    let job = |body: &'static str| JobSpec { body: body.into(), ..JobSpec::default() };
    let jobs = vec![job("fails"), JobSpec { body: "waits".into(), ..after(&[0]) }, job("succeeds")];
    let submitted = cluster.submit(spec, jobs).await;
    let (task, first) = (submitted.task_id, submitted.first_job_id);
    let mut leases = [take_one(&mut session, "Q").await, take_one(&mut session, "Q").await];
    leases.sort_by_key(|lease| lease.job_id);
    let results = vec![common::failure(&leases[0], 7, "no disk"), result(&leases[1], Outcome::Finished)];
    report(&mut session, results).await;
    let state = async || cluster.client.task(task).await.unwrap().state;
    assert_eq!(state().await, "finished", "the second job is closed with the first");

    let again = async |error: Option<i32>, dry_run: bool| {
        let (selector, action) = (Selector { error, ..Selector::of_tasks([task]) }, Action::Retry(Default::default()));
        let request = ActRequest { dry_run, ..ActRequest::new(selector, action) };
        let reply = cluster.client.act(request).await.unwrap();
        assert!(reply.refused.is_empty() && reply.changed == reply.jobs.len() as u64, "{reply:?}");
        reply.jobs
    };
    let both = vec![first, first + 1];
    assert_eq!((again(Some(8), false).await, again(Some(7), true).await), (vec![], both.clone()));
    assert_eq!((again(None, false).await, again(None, false).await), (both, vec![]), "once is enough");
    assert_eq!(state().await, "running");
    for (id, attempt, body) in [(first, 2, "fails"), (first + 1, 1, "waits")] {
        let lease = take_one(&mut session, "Q").await;
        assert_eq!((lease.job_id, lease.attempt, &lease.body[..]), (id, attempt, body.as_bytes()));
        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    }
    assert_eq!(state().await, "done");
    let log = cluster.job(first).await.log;
    let row = |reason: &str| log.iter().any(|row| row.reason.contains(reason));
    assert!(row("no disk") && row("run again"), "{log:?}");
}

#[tokio::test]
async fn a_queue_says_how_many_jobs_are_ready() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let task = cluster.submit_array(task("Q"), 5_000).await.task_id;
    let all = Selector { tasks: vec![task], ..Selector::default() };
    for (action, expected) in [(None, 5_000), (Some(hold()), 0), (Some(Action::Release(Release::default())), 5_000)] {
        if let Some(action) = action {
            cluster.act(all.clone(), action).await;
        }
        until("all nodes agree on the number", async || {
            let view = cluster.client.cluster().await.unwrap();
            view.queues.iter().find(|queue| queue.queue == "Q").map_or(0, |queue| queue.ready) == expected
        })
        .await;
    }
}

#[tokio::test]
async fn explain_says_why_a_job_does_not_run() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut session = cluster.session("wn1").await;
    let explain = async |id: u64| cluster.client.explain(id).await.unwrap();

    let id = cluster.submit_one(task("Q")).await;
    assert_eq!(closed_gate(&explain(id).await).0, "workers");
    assert_eq!(explain(id).await.cause(), WaitCause::NoWorkers);
    cluster.client.put_object(kind::SHARE, "atlas", &Share { target: 1.0 }, None).await.unwrap();
    until("a job without a share is not the last", async || {
        explain(id).await.gates.iter().any(|gate| gate.detail.contains("Undefined is number 1 of 2 in line"))
    })
    .await;

    cluster.act(job(id), hold()).await;
    let held = explain(id).await;
    assert_eq!(
        closed_gate(&held),
        ("hold", &*format!("it is held: looks wrong; run `moso release --job {id}` to release it"))
    );
    assert!(held.verdict.contains("held"), "{}", held.verdict);
    assert_eq!((held.cause(), cluster.job(id).await.cause()), (WaitCause::Held, JobCause::Held));
    cluster.act(job(id), Action::Release(Release::default())).await;

    let paused = Queue { state: QueueState::Paused, reason: "power cut".into(), ..Queue::default() };
    cluster.queue_with("Q", paused).await;
    until("all nodes know that the queue is paused", async || {
        let explanation = explain(id).await;
        closed_gate(&explanation).0 == "queue"
    })
    .await;
    assert!(explain(id).await.verdict.contains("power cut"));
    assert_eq!(explain(id).await.cause(), WaitCause::QueueClosed);
    takes_nothing(&mut session, "Q").await;
    cluster.queue_with("Q", Queue { state: QueueState::Test, ..Queue::default() }).await;
    until("a queue in test refuses other jobs", async || explain(id).await.verdict.contains("only test jobs")).await;
    cluster.queue("Q").await;

    let lease = take_one(&mut session, "Q").await;
    let leased = explain(id).await;
    assert!(leased.gates.iter().all(|g| g.passed), "{:?}", leased.gates);
    assert!(leased.verdict.contains("wn1") && leased.verdict.contains("attempt 1"), "{}", leased.verdict);
    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    let ended = explain(id).await;
    assert_eq!((ended.state.as_str(), closed_gate(&ended).0), ("finished", "not ended"));
    assert!(ended.verdict.contains("has ended"), "{}", ended.verdict);

    let reply = cluster.submit(task("Q"), vec![JobSpec::default(), after(&[0])]).await;
    let waiting = explain(reply.first_job_id + 1).await;
    assert_eq!(closed_gate(&waiting).0, "dependencies");
    let later = cluster.submit_one(TaskSpec { not_before_ms: now_ms() + 3_600_000, ..task("Q") }).await;
    let starts = explain(later).await;
    assert!(closed_gate(&starts).0 == "time" && starts.verdict.starts_with("it starts in "), "{starts:?}");
    let causes = [leased, ended, waiting, starts].map(|explanation| explanation.cause());
    assert_eq!(causes, [WaitCause::None, WaitCause::Ended, WaitCause::OtherJobs, WaitCause::Time]);
}
