//! Lists and actions take the same selector, and any number of callers can wait for what it has changed.

use crate::common::{Cluster, failure, refusal, report, result, retry, take_one, task};
use futures::TryStreamExt as _;
use futures::future::try_join_all;
use moso_client::v1::act_request::Action;
use moso_client::v1::{
    ActRequest, Delete, Kill, ListOrder, ListRequest, Outcome, Plan, Selector, Steps, TaskSpec, UpdateTaskRequest,
};
use moso_client::{Code, Submission};

const KILL: Action = Action::Kill(Kill { code: 9 });

/// The selected jobs, which must be the same in each order.
async fn listed(cluster: &Cluster, selector: &Selector) -> Vec<u64> {
    let mut all: Vec<u64> = cluster.list(selector.clone(), 1).await.iter().map(|job| job.job_id).collect();
    let newest = cluster.client.list_jobs(ListRequest::first_page(selector.clone(), ListOrder::Newest, 0)).await;
    let mut newest: Vec<u64> = newest.unwrap().jobs.iter().map(|job| job.job_id).collect();
    all.sort_unstable();
    newest.sort_unstable();
    assert_eq!(all, newest, "{selector:?}");
    all
}

async fn matched(cluster: &Cluster, selector: &Selector, action: Action) -> u64 {
    let request = ActRequest { dry_run: true, ..ActRequest::new(selector.clone(), action) };
    cluster.client.act(request).await.unwrap().matched
}

#[tokio::test]
async fn conditions_on_the_end_select_the_same_jobs_in_lists_groups_and_actions() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (mut session, mut jobs, mut ends_ms) = (cluster.session("wn1").await, Vec::new(), Vec::new());
    for code in [7, 8, 7, 0] {
        let job = cluster.submit_one(TaskSpec { retry: retry(1, 0), ..task("Q") }).await;
        let lease = take_one(&mut session, "Q").await;
        let outcome = if code == 0 { result(&lease, Outcome::Finished) } else { failure(&lease, code, "broken") };
        report(&mut session, vec![outcome]).await;
        jobs.push(job);
        ends_ms.push(cluster.job(job).await.ended_ms);
    }
    cluster.submit_one(task("Q")).await;
    let of_queue = Selector { queue: "Q".into(), ..Selector::default() };
    let ended = |is_wanted: &dyn Fn(u64) -> bool| (0..4).filter(|&at| is_wanted(ends_ms[at])).collect::<Vec<usize>>();
    for (selector, positions) in [
        (Selector { error: Some(7), ..of_queue.clone() }, vec![0, 2]),
        (Selector { error: Some(9), ..of_queue.clone() }, vec![]),
        (Selector { error: Some(8), ..Selector::of_jobs(jobs.clone()) }, vec![1]),
        (Selector { ended_from_ms: ends_ms[1], ..of_queue.clone() }, ended(&|ms| ms >= ends_ms[1])),
        (Selector { ended_before_ms: ends_ms[2], ..of_queue.clone() }, ended(&|ms| ms < ends_ms[2])),
    ] {
        let mut expected: Vec<u64> = positions.iter().map(|&at| jobs[at]).collect();
        expected.sort_unstable();
        assert_eq!(listed(&cluster, &selector).await, expected, "{selector:?}");
        let failed = positions.iter().filter(|&&at| at < 3).count() as u64;
        let only_failed = Selector { states: vec!["failed".into()], ..selector.clone() };
        assert_eq!(listed(&cluster, &only_failed).await.len() as u64, failed, "{selector:?}");
        let groups = cluster.client.group_failures(selector.clone()).await.unwrap().groups;
        assert_eq!(groups.iter().map(|group| group.jobs).sum::<u64>(), failed, "{selector:?}");
        assert_eq!(matched(&cluster, &selector, Action::Retry(Default::default())).await, failed, "{selector:?}");
        let deleted = matched(&cluster, &selector, Action::Delete(Delete::default())).await;
        assert_eq!(deleted, expected.len() as u64, "{selector:?}");
        assert_eq!(refusal(cluster.client.act(ActRequest::new(selector, KILL)).await).0, Code::Invalid);
    }
    let tasks = cluster.client.stream_tasks(Selector { ended_from_ms: 1, ..of_queue.clone() });
    assert_eq!(tasks.try_collect::<Vec<_>>().await.unwrap().len(), 4);
    assert_eq!(refusal(cluster.client.newest_tasks(Selector { error: Some(7), ..of_queue }, 9).await).0, Code::Invalid);
}

#[tokio::test]
async fn keys_and_upstream_tasks_name_the_same_jobs_in_lists_and_actions() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (client, spec) = (&cluster.client, task("Q"));
    let steps = Steps { key: "fit".into(), ..Steps::default() };
    let keyed = client.submit(Submission::new(spec.clone()).array(2).steps(steps)).await.unwrap().task_id;
    let unique = cluster.submit_array(TaskSpec { unique_key: "one".into(), ..spec.clone() }, 3).await.task_id;
    let plan = Plan { after: vec![keyed], ..Plan::default() };
    let downstream = client.submit(Submission::new(spec.clone()).array(4).plan(plan)).await.unwrap().task_id;
    let own = Selector { owner: spec.owner, ..Selector::default() };
    let by_unique_key = Selector { queue: "Q".into(), kind: spec.body_type, unique_key: "one".into(), ..own.clone() };
    for (selector, id, jobs) in [
        (Selector { upstream: vec![keyed], ..Selector::default() }, downstream, 4),
        (by_unique_key, unique, 3),
        (Selector { key: "fit".into(), ..own.clone() }, keyed, 2),
    ] {
        assert_eq!(client.find_task(selector.clone()).await.unwrap().map(|task| task.task_id), Some(id));
        assert_eq!(listed(&cluster, &selector).await, Vec::from_iter(id + 1..=id + jobs));
        // A name that matches nothing must not turn into a selector without conditions.
        let other = Selector { tasks: vec![id + 1_000], ..selector.clone() };
        assert_eq!((listed(&cluster, &other).await.len(), matched(&cluster, &other, KILL).await), (0, 0));
        let mixed = ActRequest::new(Selector { jobs: vec![id + 1], ..selector.clone() }, KILL);
        assert_eq!(refusal(client.act(mixed).await).0, Code::Invalid);
        assert_eq!(cluster.act(selector, KILL).await.changed, jobs);
    }
    for unknown in [Selector { key: "other".into(), ..own.clone() }, Selector { batch_job: "812".into(), ..own }] {
        assert_eq!((listed(&cluster, &unknown).await.len(), matched(&cluster, &unknown, KILL).await), (0, 0));
    }
}

#[tokio::test]
async fn one_update_changes_rank_and_limit_or_nothing_if_a_value_is_invalid() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let task_id = cluster.submit_array(task("Q"), 5).await.task_id;
    let update = |rank| UpdateTaskRequest { task_id, rank: Some(rank), max_running: Some(2), ..Default::default() };
    assert_eq!(refusal(cluster.client.update_task(update(21)).await).0, Code::Invalid);
    assert_eq!(cluster.task(task_id).await.max_running, 0);
    cluster.client.update_task(update(-3)).await.unwrap();
    let task = cluster.task(task_id).await;
    assert_eq!((task.rank, task.max_running), (-3, 2));
}

#[tokio::test]
async fn more_callers_wait_for_tasks_than_a_connection_has_streams() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let client = &cluster.client;
    let submit = |shard| client.submit(crate::common::in_shard(Submission::new(task("Q")).array(1), shard));
    let tasks = try_join_all((1..=6).cycle().take(1_500).map(submit)).await.unwrap();
    let mut watches: Vec<_> = tasks.iter().map(|task| client.watch_task(task.task_id)).collect();
    let views = try_join_all(watches.iter_mut().map(|watch| watch.try_next())).await.unwrap();
    assert!(views.iter().all(|view| view.as_ref().is_some_and(|view| view.ended_ms == 0)));
    cluster.act(Selector { queue: "Q".into(), ..Selector::default() }, KILL).await;
    let ends = try_join_all(watches.into_iter().map(|watch| watch.try_collect::<Vec<_>>())).await.unwrap();
    assert!(ends.iter().all(|views| views.last().is_some_and(|view| view.ended_ms > 0)));
}
