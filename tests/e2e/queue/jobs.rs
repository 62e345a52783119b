//! The life of jobs and tasks, from submission to archive.

use crate::common::{
    Cluster, counts, eventually, heartbeat, logged, now_ms, report, result, take, takes_nothing, task,
};
use moso_client::v1::{JobResult, JobSpec, ListRequest, Needs, Outcome, Selector, TaskSpec};
use std::collections::BTreeSet;

#[tokio::test]
async fn a_job_runs_and_its_record_is_complete() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let needs = Needs { cores: 4, memory_mib: 2_000, wall_time_s: 600, tags: vec!["gpu".into()], ..Needs::default() };
    let spec = TaskSpec {
        name: "simulation".into(),
        group: "atlas".into(),
        label: "user".into(),
        needs: Some(needs.clone()),
        ..task("Q")
    };
    let job = JobSpec { body: "events 1 to 100".into(), priority: Some(17), ..JobSpec::default() };
    let reply = cluster.submit(spec, vec![job]).await;
    assert_eq!((reply.jobs, reply.repeated), (1, false));

    let id = reply.first_job_id;
    let view = cluster.client.job_with_body(id).await.unwrap();
    assert_eq!((view.state.as_str(), view.attempt, view.max_attempts, view.priority), ("activated", 0, 3, 17));
    assert_eq!((view.owner.as_str(), view.group.as_str(), view.label.as_str()), ("ann", "atlas", "user"));
    assert_eq!((view.queue.as_str(), view.share.as_str(), &view.body[..]), ("Q", "Undefined", &b"events 1 to 100"[..]));
    assert_eq!((view.needs, view.task_id, view.body_type.as_str()), (Some(needs), reply.task_id, "test"));
    assert_eq!(cluster.task(reply.task_id).await.state, "ready");

    let mut session = cluster.session("wn1").await;
    takes_nothing(&mut session, "Q").await;
    let mut offer = moso_client::v1::LeaseRequest { queues: vec!["Q".into()], max_jobs: 1, ..Default::default() };
    (offer.wait_ms, offer.tags) = (20_000, vec!["gpu".into()]);
    session.turn(moso_client::Turn { lease: Some(offer), ..Default::default() }).await.unwrap();
    let lease = loop {
        if let Some(reply) = session.next().await.unwrap().lease {
            break reply.leases[0].clone();
        }
    };
    assert_eq!((lease.job_id, lease.attempt, lease.index, lease.task_id), (id, 1, 0, reply.task_id));
    assert_eq!((&lease.body[..], lease.body_type.as_str()), (&b"events 1 to 100"[..], "test"));
    assert_eq!((lease.queue.as_str(), lease.wall_time_s, lease.ttl_ms, lease.heartbeat_ms), ("Q", 600, 60_000, 15_000));

    heartbeat(&mut session, std::slice::from_ref(&lease), &Default::default()).await;
    let view = cluster.job_in(id, "running").await;
    assert_eq!((view.worker.as_str(), view.session), ("wn1", session.number()));
    let done = JobResult {
        output: "100 events".into(),
        started_ms: now_ms(),
        cpu_ms: 1_234,
        memory_peak_kib: 5_678,
        ..result(&lease, Outcome::Finished)
    };
    report(&mut session, vec![done]).await;

    let view = cluster.job(id).await;
    assert_eq!((view.state.as_str(), view.attempt, view.worker.as_str()), ("finished", 1, "wn1"));
    assert_eq!((&view.output[..], view.exit_code), (&b"100 events"[..], 0));
    assert_eq!((view.cpu_ms, view.memory_peak_kib), (1_234, 5_678));
    assert!(view.created_ms <= view.leased_ms && view.leased_ms <= view.ended_ms && view.started_ms > 0);
    assert_eq!(logged(&view), ["defined", "activated", "sent", "running", "finished"]);
    let task = cluster.task(reply.task_id).await;
    assert_eq!((task.state.as_str(), task.name.as_str(), task.jobs), ("done", "simulation", 1));
    assert_eq!(counts(&task), [("finished", 1)].into());
}

#[tokio::test]
async fn lists_are_complete_for_any_page_size() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster.queue("other").await;
    let of = |owner: &str, label: &str| TaskSpec { owner: owner.into(), label: label.into(), ..task("Q") };
    let mut ann = BTreeSet::new();
    let mut tasks = Vec::new();
    for _ in 0..6 {
        let reply = cluster.submit(of("ann", "user"), vec![JobSpec::default(); 5]).await;
        ann.extend(reply.first_job_id..reply.first_job_id + 5);
        tasks.push(reply.task_id);
        let reply = cluster.submit_array(of("ann", "managed"), 5).await;
        ann.extend(reply.first_job_id..reply.first_job_id + 5);
    }
    cluster.submit_array(of("bob", "user"), 11).await;
    cluster.submit_array(TaskSpec { owner: "bob".into(), ..task("other") }, 4).await;
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "Q", 20).await;
    report(&mut session, leases[..15].iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;

    let ids = |jobs: Vec<moso_client::v1::JobView>| {
        let ids: Vec<u64> = jobs.iter().map(|j| j.job_id).collect();
        let set: BTreeSet<u64> = ids.iter().copied().collect();
        assert_eq!(set.len(), ids.len(), "a job came twice");
        set
    };
    let owner = |owner: &str| Selector { owner: owner.into(), ..Selector::default() };
    for page in [1, 7, 10_000] {
        assert_eq!(ids(cluster.list(owner("ann"), page).await), ann, "pages of {page}");
    }
    assert_eq!(ids(cluster.list(owner("bob"), 7).await).len(), 15);
    assert!(cluster.list(owner("eve"), 7).await.is_empty());
    let states = |state: &str| Selector { queue: "Q".into(), states: vec![state.into()], ..Selector::default() };
    let finished: BTreeSet<u64> = leases[..15].iter().map(|l| l.job_id).collect();
    let sent: BTreeSet<u64> = leases[15..].iter().map(|l| l.job_id).collect();
    assert_eq!(ids(cluster.list(states("finished"), 4).await), finished);
    assert_eq!(ids(cluster.list(states("sent"), 4).await), sent);
    assert_eq!(ids(cluster.list(states("activated"), 4).await).len(), 71 - 20);
    let selector = Selector { owner: "bob".into(), label: "user".into(), ..Selector::default() };
    assert_eq!(cluster.list(selector, 100).await.len(), 11);
    let selector = Selector { tasks: tasks[..2].to_vec(), ..Selector::default() };
    assert_eq!(ids(cluster.list(selector, 3).await).len(), 10);
    let some = Vec::from_iter(finished.iter().copied().take(3));
    let selector = Selector { jobs: some.clone(), ..Selector::default() };
    assert_eq!(ids(cluster.list(selector, 2).await), BTreeSet::from_iter(some));

    let mut seen = BTreeSet::new();
    let mut cursor = String::new();
    loop {
        let request = ListRequest { selector: Some(owner("ann")), limit: 5, cursor, ..ListRequest::default() };
        let page = cluster.client.list_tasks(request).await.unwrap();
        page.tasks.iter().for_each(|t| assert!(seen.insert(t.task_id), "task {} came twice", t.task_id));
        cursor = page.cursor;
        if cursor.is_empty() {
            break;
        }
    }
    assert_eq!(seen.len(), 12);
    assert!(tasks.iter().all(|id| seen.contains(id)));
    eventually("the view of the cluster counts them", async || {
        let view = cluster.client.cluster().await.unwrap();
        let queue = view.queues.iter().find(|q| q.queue == "Q")?.clone();
        ((queue.ready, queue.leased) == (51, 5)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn point_reads_and_uploads_do_not_write_the_state() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (client, mut session) = (&cluster.client, cluster.session("wn1").await);
    let state_writes = async || client.cluster().await.unwrap().nodes[0].state_writes;
    let (began, before) = (std::time::Instant::now(), state_writes().await);
    for round in 0..40_u8 {
        let body = vec![round; 1_000];
        let reply = cluster.submit(task("Q"), vec![JobSpec { body: body.clone().into(), ..JobSpec::default() }]).await;
        assert_eq!(client.job_with_body(reply.first_job_id).await.unwrap().body, body);
        let lease = take(&mut session, "Q", 1).await.remove(0);

        // Some files have several chunks.
        let content = vec![round; if round % 10 == 0 { 300_000 } else { 5_000 }];
        let name = client.put_result_file(lease.job_id, lease.attempt, content.clone().into()).await.unwrap().name;
        assert_eq!(client.get_file(&name, 0, content.len() as u64).await.unwrap(), content);
        assert_eq!(client.files_of(reply.task_id).await.unwrap().len(), 1);

        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
        let job = client.job_with_body(lease.job_id).await.unwrap();
        assert_eq!((job.state.as_str(), job.body.len()), ("finished", 0));
        assert_eq!(cluster.task(reply.task_id).await.state, "done");
    }
    let writes = state_writes().await - before;
    // Each shard and the meta group write every two seconds. As much again is allowed for background work.
    let periodic = (u64::from(cluster.nodes.shards()) + 1) * (began.elapsed().as_secs() / 2 + 1);
    assert!(writes <= 2 * periodic, "{writes} writes in {:?}", began.elapsed());
}
