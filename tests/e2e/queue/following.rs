//! How users follow their tasks: by name, with progress and an expected end, and with true reasons for a wait.

use crate::common::{
    Cluster, Program, Run, eventually, failure, program, report, result, retry, run, take, task, until,
};
use crate::security::{secure, token};
use crate::web::Site;
use moso_client::proto::object::{Queue, QueueState};
use moso_client::v1::ListOrder;
use moso_client::v1::{ListRequest, Needs, Outcome, Selector, TaskSpec};
use moso_client::{JobOutcome, Worker};
use tokio::process::Command;

fn named(name: &str, owner: &str) -> TaskSpec {
    TaskSpec { name: name.into(), owner: owner.into(), retry: retry(1, 0), ..task("Q") }
}

/// Runs `moso` as the user `ann`.
async fn moso(cluster: &Cluster, line: &str) -> Run {
    let mut command = Command::new(program("moso"));
    command.args(["--connect", &cluster.nodes.addrs().join(",")]).env("USER", "ann");
    run(command.args(line.split_whitespace())).await
}

#[tokio::test]
async fn a_name_acts_on_exactly_one_task_of_the_user() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let theirs = cluster.submit_array(named("fit", "bob"), 2).await.task_id;
    moso(&cluster, "kill fit").await.refused(&["none of your tasks", &theirs.to_string()]);
    assert_eq!(moso(&cluster, "task fit --json").await.json()["task_id"], theirs);

    let own = cluster.submit_array(named("fit", "ann"), 3).await.task_id;
    assert_eq!(moso(&cluster, "jobs --task fit --state READY --json").await.json().as_array().unwrap().len(), 3);
    for action in ["hold fit", "release Fit", "priority 7 fit", "kill fit", "retry fit"] {
        assert_eq!(moso(&cluster, &format!("{action} --json")).await.json()["changed"], 3, "{action}");
    }
    assert_eq!((cluster.job(own + 1).await.priority, cluster.job(theirs + 1).await.state.as_str()), (7, "activated"));

    cluster.submit_array(named("fit", "ann"), 1).await;
    moso(&cluster, "kill fit").await.refused(&["2 of your tasks", &own.to_string()]);
    moso(&cluster, "wait fitt").await.refused(&["is named \"fitt\""]);
    assert_eq!(moso(&cluster, "tasks --name FI --json").await.json().as_array().unwrap().len(), 3);
    moso(&cluster, &format!("logs {own} --attempt 1")).await.refused(&["--attempt needs a job"]);
    for line in [format!("job {own}"), format!("kill --job {own}")] {
        moso(&cluster, &line).await.refused(&["that is a task"]);
    }
    for command in ["task", "wait", "kill", "jobs --task"] {
        moso(&cluster, &format!("{command} {}", own + 1)).await.refused(&[&format!("a job of task {own}")]);
    }
}

#[tokio::test]
async fn a_task_tells_how_far_it_is_or_why_it_stands_still() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = cluster.submit_array(named("fit", "ann"), 4).await.task_id;
    let progress = async || moso(&cluster, "task fit --json").await.json()["progress"].take();
    assert!(progress().await["waits"].as_str().unwrap().contains("no workers have asked"));

    let mut worker = cluster.session("wn1").await;
    let leases = take(&mut worker, "Q", 4).await;
    report(&mut worker, vec![failure(&leases[0], 3, "\u{1b}[2Jbroken\nrow")]).await;
    let known = progress().await;
    assert_eq!((&known["percent"], &known["unsuccessful"], &known["waits"]), (&25.into(), &1.into(), &"".into()));
    for line in ["task fit", "jobs --task fit", &format!("job {}", leases[0].job_id)] {
        let shown = moso(&cluster, line).await.stdout;
        assert!(shown.contains("broken") && !shown.contains('\u{1b}'), "{line}: {shown:?}");
    }
    assert_eq!(moso(&cluster, "jobs --task fit").await.stdout.lines().count(), 5);
    assert!(moso(&cluster, "workers").await.stdout.contains("wn1"));
    let held = cluster.submit_array(named("held", "bob"), 2).await.task_id;
    moso(&cluster, &format!("hold {held} --json")).await.json();
    assert!(moso(&cluster, "task held").await.stdout.contains(&format!("2 jobs on hold; `moso release {held}`")));
    assert_eq!(moso(&cluster, "status --owner ann --json").await.json()["tasks"][0]["task_id"], id);
    moso(&cluster, "top").await.refused(&["moso status"]);
    let mut top = Command::new(program("moso"));
    let mut top =
        Program::start(top.args(["--connect", &cluster.nodes.addrs().join(","), "top", "--json", "--every", "1s"]));
    for _ in 0..2 {
        let now: serde_json::Value = serde_json::from_str(&top.line().await).unwrap();
        assert_eq!(now["tasks"][1]["progress"]["percent"], 25);
    }

    report(&mut worker, leases[1..].iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    let waited = moso(&cluster, "wait fit").await;
    assert_eq!((waited.code, waited.stdout.as_str()), (Some(1), "finished: 3 finished, 1 failed\n"));
}

#[tokio::test]
async fn headlines_name_paused_queues_and_jobs_that_fit_no_worker() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster.queue_with("P", Queue { state: QueueState::Paused, reason: "cooling".into(), ..Queue::default() }).await;
    cluster.submit_array(task("P"), 5).await;
    tokio::spawn(Worker::new(&cluster.client).queue("Q").run(|_| async { JobOutcome::finished() }));
    let needs = Some(Needs { tags: vec!["huge".into()], ..Needs::default() });
    cluster.submit_one(TaskSpec { needs, ..task("P,Q") }).await;
    let site = Site::start(&cluster).await;
    let tells = |text: &str| text.contains("5 jobs wait in P, which is paused (cooling)") && text.contains("tags huge");
    until("the first page tells both", async || tells(&site.page("/").await.body)).await;
    until("and so does the command", async || tells(&moso(&cluster, "status").await.stdout)).await;
    let warned = async || {
        moso(&cluster, "submit --queue Q --tag huge -- true").await.stderr.contains("will wait: no worker at Q")
    };
    until("a submission is warned", warned).await;
}

#[tokio::test]
async fn only_their_owner_sees_the_texts_of_errors() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let id = cluster.submit_array(named("fit", "ann"), 1).await.task_id;
    let mut worker = cluster.session("wn1").await;
    let lease = take(&mut worker, "Q", 1).await.remove(0);
    report(&mut worker, vec![failure(&lease, 3, "no calibration")]).await;
    let site = Site::start(&cluster).await;
    let [ann, bob] = ["ann", "bob"].map(|user| token(&cluster, user, &[], &["submitter"]));
    for path in ["/errors", "/", &format!("/task/{id}")] {
        let owners = async || Some(site.page_as(path, &ann).await.body).filter(|page| page.contains("no calibration"));
        assert!(eventually("the owner sees the text", owners).await.contains(">ann</p>"), "the header names her");
        let others = site.page_as(path, &bob).await;
        assert!(others.code == 200 && !others.body.contains("calibration"), "{path}");
    }
}

#[tokio::test]
async fn the_first_page_tells_of_a_lost_majority() {
    let mut cluster = Cluster::start().await;
    let site = Site::start(&cluster).await;
    [2, 3].into_iter().for_each(|node| cluster.nodes.kill(node).unwrap());
    let tells = |text: &str| text.contains("Node 2 does not answer") && text.contains("once every shard has a leader");
    until("the page says what is wrong", async || tells(&site.page("/").await.body)).await;
}

#[tokio::test]
async fn the_newest_jobs_of_a_task_are_its_own() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    // More tasks than shards, so that some share one.
    let mut tasks = Vec::new();
    for _ in 0..20 {
        tasks.push(cluster.submit_array(task("Q"), 2).await.task_id);
    }
    let newest = async |selector| {
        let request = ListRequest::first_page(selector, ListOrder::Newest, 100);
        cluster.client.list_jobs(request).await.unwrap().jobs.iter().map(|job| job.job_id).collect::<Vec<_>>()
    };
    for id in tasks {
        assert_eq!(newest(Selector { tasks: vec![id], ..Selector::default() }).await, [id + 1, id + 2]);
        assert_eq!(newest(Selector { jobs: vec![id + 2], ..Selector::default() }).await, [id + 2]);
    }
}

#[tokio::test]
async fn a_task_lists_its_live_jobs_first_and_misses_none_that_is_retried() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = cluster.submit_array(named("fit", "ann"), 3).await.task_id;
    let has_note = async || moso(&cluster, "jobs").await.stderr.contains("without ever starting");
    assert!(!has_note().await);
    assert_eq!(moso(&cluster, &format!("kill --job {} --json", id + 1)).await.json()["changed"], 1);

    let (selector, expected) = (Selector { tasks: vec![id], ..Selector::default() }, [id + 2, id + 3, id + 1]);
    let ordinary: Vec<u64> = cluster.list(selector.clone(), 1).await.iter().map(|job| job.job_id).collect();
    assert_eq!(ordinary, expected);
    let shown = moso(&cluster, "jobs --task fit --json").await.json();
    let shown: Vec<u64> = shown.as_array().unwrap().iter().map(|job| job["job_id"].as_u64().unwrap()).collect();
    assert_eq!(shown, expected);

    let request = ListRequest::first_page(selector, ListOrder::Complete, 2);
    let cursor = cluster.client.list_jobs(request.clone()).await.unwrap().cursor;
    assert_eq!(moso(&cluster, "retry fit --json").await.json()["changed"], 1);
    let rest = cluster.client.list_jobs(ListRequest { cursor, ..request }).await.unwrap();
    assert_eq!(rest.jobs[0].job_id, id + 1);

    cluster.submit_array(named("unstarted", "ann"), 3).await;
    assert_eq!(moso(&cluster, "kill unstarted --json").await.json()["changed"], 3);
    assert!(has_note().await);
}
