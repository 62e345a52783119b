//! The words for states, and the numbers that each interface shows for them.

use crate::common::{
    Cluster, after, failure, heartbeat, now_ms, refusal, report, result, retry, run, take, task, until,
};
use crate::web::{Site, moso};
use crate::workers::python::with_package;
use futures::TryStreamExt as _;
use moso_client::proto::JobStage;
use moso_client::v1::act_request::Action;
use moso_client::v1::{CountRequest, Hold, JobSpec, Kill, Outcome, RetryPolicy, Selector, Steps, TaskSpec};
use moso_client::{Code, JobState, Session, Submission};
use moso_needs::needs;
use serde_json::Value;
use std::collections::BTreeSet;

const HOUR_MS: u32 = 3_600_000;

/// The number of jobs that [`fill`] leaves in each stage. They all differ, so that no mix-up goes unnoticed.
const JOBS: [(JobStage, u64); 10] = [
    (JobStage::Scheduled, 1),
    (JobStage::Retrying, 2),
    (JobStage::Waiting, 3),
    (JobStage::Held, 4),
    (JobStage::Ready, 12),
    (JobStage::Running, 5),
    (JobStage::Finished, 6),
    (JobStage::Failed, 7),
    (JobStage::Cancelled, 8),
    (JobStage::Closed, 9),
];

/// Words that stand for several stages, or for a part of one, and PanDA's names.
const OTHER_WORDS: [(&str, u64); 7] =
    [("deferred", 10), ("defined", 3), ("throttled", 4), ("Activated", 12), ("leased", 5), ("sent", 3), ("killed", 8)];

fn of_task(id: u64) -> Selector {
    Selector { tasks: vec![id], ..Selector::default() }
}

fn in_state(word: &str) -> Selector {
    Selector { queue: "Q".into(), states: vec![word.into()], ..Selector::default() }
}

/// Gives the queue `Q` the [`JOBS`]. Returns the session that has the running ones, and their task.
async fn fill(cluster: &Cluster) -> (Session, u64) {
    let mut session = cluster.session("worker").await;
    let submit = async |spec, jobs| cluster.submit(spec, vec![JobSpec::default(); jobs]).await.task_id;
    let slowly = RetryPolicy { backoff_ceiling_ms: HOUR_MS, ..retry(2, HOUR_MS).unwrap() };
    for (jobs, retry, succeeds) in [(6, retry(1, 0), true), (7, retry(1, 0), false), (2, Some(slowly), false)] {
        submit(TaskSpec { retry, ..task("Q") }, jobs).await;
        let leases = take(&mut session, "Q", jobs).await;
        let end = |lease| if succeeds { result(lease, Outcome::Finished) } else { failure(lease, 1, "broken") };
        report(&mut session, leases.iter().map(end).collect()).await;
    }
    // Five jobs run, and the task's limit holds back eleven, which are ready all the same.
    let limited = cluster.client.submit(Submission::new(task("Q")).array(16).max_running(5)).await.unwrap().task_id;
    let leases = take(&mut session, "Q", 5).await;
    heartbeat(&mut session, &leases[..2], &Default::default()).await;
    for lease in &leases[..2] {
        cluster.job_in(lease.job_id, "running").await;
    }
    cluster.submit(task("Q"), vec![JobSpec::default(), after(&[0]), after(&[0]), after(&[0])]).await;
    submit(TaskSpec { not_before_ms: now_ms() + u64::from(HOUR_MS), ..task("Q") }, 1).await;
    cluster.act(of_task(cluster.submit_array(task("Q"), 4).await.task_id), Action::Hold(Hold::default())).await;
    for (jobs, code) in [(8, 9), (9, 51)] {
        cluster.act(of_task(submit(task("Q"), jobs).await), Action::Kill(Kill { code })).await;
    }
    (session, limited)
}

async fn print(cluster: &Cluster, line: &str) -> String {
    let done = run(moso(cluster).args(line.split(' '))).await;
    assert_eq!(done.code, Some(0), "{line}: {}", done.stderr);
    done.stdout
}

async fn json(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&print(cluster, &format!("{line} --output json")).await).unwrap()
}

/// The links of a page that lead to lists of jobs in some state, with the numbers that they show.
fn numbers(page: &str) -> Vec<(String, u64)> {
    let links = page.split("href=\"").filter(|link| link.starts_with("/jobs?")).filter_map(|link| {
        let (address, rest) = link.split_once('"')?;
        let text = rest.split_once('>')?.1.trim_start_matches("<b>");
        Some((address.to_owned(), text.split(['<', ' ']).next()?.parse().ok()?))
    });
    links.filter(|(address, _)| address.contains("state")).collect()
}

#[tokio::test]
async fn every_count_equals_the_list_that_it_leads_to() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let (_session, limited) = fill(&cluster).await;

    // The Rust client.
    let [row] = &cluster.client.count_kinds("Q").await.unwrap().counts[..] else { panic!("there is one kind") };
    assert_eq!((row.kind.as_str(), row.deferred(), row.limited, row.oldest_ms > 0), ("test", 10, 11, true));
    for (stage, jobs) in JOBS {
        let listed = cluster.list(in_state(stage.name()), 100).await;
        assert!(listed.iter().all(|job| job.stage() == Some(stage)), "{stage}: {listed:?}");
        assert_eq!(
            (listed.len() as u64, row.of(stage)),
            (jobs, (stage != JobStage::Finished).then_some(jobs)),
            "{stage}"
        );
    }
    for (word, jobs) in OTHER_WORDS {
        assert_eq!(cluster.list(in_state(word), 100).await.len() as u64, jobs, "{word}");
    }
    let counts = cluster.task(limited).await.counts;
    assert_eq!(counts.len(), 2, "{counts:?}");
    for count in counts {
        let listed = cluster.list(Selector { states: vec![count.state.clone()], ..of_task(limited) }, 100).await;
        assert_eq!(listed.len(), count.jobs as usize, "{count:?}");
    }

    // The typed API.
    let queue = cluster.client.queue("Q");
    let kinds = serde_json::to_value(queue.counts().await.unwrap()).unwrap();
    for (state, jobs) in JOBS {
        let query = queue.jobs().kind("test").state(state);
        let listed: Vec<_> = query.list().try_collect().await.unwrap();
        assert!(listed.iter().all(|job| job.status.state == state), "{state}: {listed:?}");
        assert_eq!((listed.len() as u64, query.count().await.unwrap()), (jobs, jobs), "{state}");
        assert_eq!(kinds[0][state.name()].as_u64(), (state != JobState::Finished).then_some(jobs), "{state}");
    }
    assert_eq!(queue.jobs().count().await.unwrap(), 57);
    assert_eq!(queue.jobs().kind("other").count().await.unwrap(), 0);

    // The command line. Nodes tell each other their totals after a moment.
    let totals = async || print(&cluster, "status").await.contains("5 running, 12 ready, 10 deferred");
    until("the status has all jobs", totals).await;
    let listed = async |word: &str| {
        json(&cluster, &format!("jobs --queue Q --state {word}")).await.as_array().unwrap().len() as u64
    };
    let shown = print(&cluster, "queue show Q").await;
    let mut table = shown.lines().skip_while(|line| !line.starts_with("KIND")).map(str::split_whitespace);
    let columns: Vec<_> = table.next().unwrap().zip(table.next().unwrap()).collect();
    assert_eq!(columns.len(), 11, "{shown}");
    for &(heading, jobs) in &columns[1..10] {
        assert_eq!(listed(heading).await.to_string(), jobs, "{heading}");
    }
    let counts = json(&cluster, "jobs --queue Q --count").await;
    assert_eq!(counts.as_array().unwrap().len(), 10, "{counts}");
    assert_eq!(counts, json(&cluster, "jobs --queue Q --count --limit 100").await, "counters and the list agree");
    assert_eq!(counts, json(&cluster, "jobs --owner ann --count").await);
    for count in counts.as_array().unwrap() {
        assert_eq!(count["jobs"], listed(count["state"].as_str().unwrap()).await, "{count}");
    }
    for (action, word, jobs) in
        [("kill", "waiting", 3), ("kill", "retrying", 2), ("retry", "killed", 8), ("delete", "done", 6)]
    {
        let reply = json(&cluster, &format!("{action} --queue Q --state {word} --dry-run")).await;
        assert_eq!(reply["changed"], jobs, "{action} {word}: {reply}");
    }

    // The history has the jobs that have ended.
    for (stage, jobs) in JOBS.into_iter().filter(|(stage, _)| stage.has_ended()) {
        let line = format!("history --where state={stage}");
        until(&line, async || json(&cluster, &line).await[0]["jobs"] == jobs).await;
    }

    // The web UI.
    let site = Site::start(&cluster).await;
    let totals = async || numbers(&site.page("/").await.body).iter().take(3).map(|link| link.1).eq([5, 12, 10]);
    until("the first page has all jobs", totals).await;
    let mut links = BTreeSet::new();
    for (path, least) in [
        ("/", 3),
        ("/queues", 0),
        ("/queue?name=Q", 13),
        ("/users", 3),
        ("/user?name=ann", 6),
        (&*format!("/task/{limited}"), 2),
    ] {
        let found = numbers(&site.page(path).await.body);
        assert!(found.len() >= least, "{path} has only {found:?}");
        links.extend(found);
    }
    for (address, jobs) in links {
        let listed = site.page(&format!("{address}&json")).await.json();
        assert_eq!(listed["jobs"].as_array().unwrap().len() as u64, jobs, "{address}");
    }
}

#[needs(python)]
#[tokio::test]
async fn python_counts_and_lists_the_same_jobs() {
    const SCRIPT: &str = r#"
import sys, moso

queue = moso.Queue("Q", client=moso.Client(sys.argv[1]))
[row] = queue.counts()
for word in sys.argv[2:]:
    jobs = queue.jobs(state=word)
    print(word, len(jobs.list()), jobs.count(), row.get(word, jobs.count()))
"#;
    let (cluster, package) = (Cluster::single().await, with_package());
    cluster.queue("Q").await;
    let _running = fill(&cluster).await;
    let words: Vec<_> = JOBS.map(|(stage, jobs)| (stage.name(), jobs)).into_iter().chain(OTHER_WORDS).collect();
    let mut python = tokio::process::Command::new("python3");
    python.args(["-B", "-c", SCRIPT, &cluster.nodes.addrs()[0]]).args(words.iter().map(|(word, _)| word));
    let ran = run(python.current_dir(&package)).await;
    let expected: Vec<_> = words.iter().map(|(word, jobs)| format!("{word} {jobs} {jobs} {jobs}")).collect();
    assert_eq!(ran.stdout.lines().collect::<Vec<_>>(), expected, "{ran:?}");
}

#[tokio::test]
async fn what_counters_cannot_tell_is_refused() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = cluster.submit_array(task("Q"), 1).await.task_id;
    let of = |selector| CountRequest { selector: Some(selector), ..CountRequest::default() };
    for (request, reason) in [
        (of(of_task(id)), "not by other conditions"),
        (of(in_state("ready")), "not by other conditions"),
        (CountRequest { by_owner: true, unsuccessful: true, ..CountRequest::default() }, "only by queue and kind"),
    ] {
        let (code, text) = refusal(cluster.client.count_live(request).await);
        assert!(code == Code::Invalid && text.contains(reason), "{text}");
    }
}

#[tokio::test]
async fn a_metric_shows_the_age_of_the_oldest_ready_job() {
    const AGE: &str = "moso_queue_oldest_ready_seconds{queue=\"Q\"}";
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = cluster.submit_array(task("Q"), 1_000_000).await.task_id;
    until("the jobs have an age", async || cluster.metric(1, AGE).await >= 1.0).await;
    cluster.act(of_task(id), Action::Hold(Hold::default())).await;
    until("held jobs have none", async || cluster.metric(1, AGE).await == 0.0).await;
}

#[tokio::test]
async fn a_key_does_not_change_the_state_of_a_killed_task() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let mut session = cluster.session("worker").await;
    for (outcome, state) in
        [(Some(Outcome::Finished), "finished"), (Some(Outcome::Failed), "failed"), (None, "aborted")]
    {
        let spec = TaskSpec { retry: retry(1, 0), ..task("Q") };
        let mut tasks = BTreeSet::new();
        for has_key in [false, true] {
            let keyed = moso_client::Submission::new(spec.clone())
                .array(2)
                .steps(Steps { key: state.into(), ..Steps::default() });
            let id = match has_key {
                true => cluster.client.submit(keyed).await.unwrap().task_id,
                false => cluster.submit_array(spec.clone(), 2).await.task_id,
            };
            if let Some(outcome) = outcome {
                let leases = take(&mut session, "Q", 1).await;
                report(&mut session, vec![result(&leases[0], outcome)]).await;
            }
            cluster.act(of_task(id), Action::Kill(Kill::default())).await;
            assert_eq!(cluster.ended_task(id).await.state, state, "with a key: {has_key}");
            tasks.insert(id);
        }
        let listed = json(&cluster, &format!("tasks --state {state}")).await;
        assert_eq!(tasks, listed.as_array().unwrap().iter().map(|task| task["task_id"].as_u64().unwrap()).collect());
    }
}
