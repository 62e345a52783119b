//! Which worker gets which job, and what `explain` says of those that none gets.

use crate::common::{Cluster, in_shard, refusal, report, result, take, takes_nothing, task, until};
use moso_client::proto::object::{LIMIT, Queue, User, kind};
use moso_client::v1::{JobSpec, LeaseRequest, ListRequest, Needs, Outcome, TaskSpec};
use moso_client::{Code, JobOutcome, SessionOptions, Submission, Turn, Worker};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const CAP: usize = 3;

#[tokio::test]
async fn a_cap_is_never_exceeded_though_all_nodes_lease_at_once() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let seats = format!("{LIMIT}seats");
    let uses_seats = || TaskSpec { needs: Some(Needs { tags: vec![seats.clone()], ..Needs::default() }), ..task("Q") };
    let unknown = refusal(cluster.client.submit(Submission::new(uses_seats()).array(1)).await);
    assert_eq!(unknown, (Code::NotFound, "the limit seats is not defined".to_owned()));
    cluster
        .client
        .put_object(kind::USER, &seats, &User { max_running: CAP as u64, ..User::default() }, None)
        .await
        .unwrap();
    // Small tasks are in different shards.
    for _ in 0..20 {
        cluster.submit_array(uses_seats(), 3).await;
    }
    let (running, done) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let most = Arc::new(AtomicUsize::new(0));
    let mut workers = Vec::new();
    for address in cluster.nodes.addrs() {
        let worker = Worker::new(&cluster.client).queue("Q").slots(8).node(address.as_str());
        let handle = worker.handle();
        let (running, done, most) = (running.clone(), done.clone(), most.clone());
        let run = worker.run(move |_| {
            let (running, done, most) = (running.clone(), done.clone(), most.clone());
            async move {
                most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                // The first jobs wait for each other, so that a slow machine reaches the cap too.
                loop {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    if most.load(Ordering::SeqCst) >= CAP {
                        break;
                    }
                }
                running.fetch_sub(1, Ordering::SeqCst);
                done.fetch_add(1, Ordering::SeqCst);
                JobOutcome::finished()
            }
        });
        workers.push((handle, tokio::spawn(run)));
    }
    until("all jobs have run", async || done.load(Ordering::SeqCst) == 60).await;
    for (handle, run) in workers {
        handle.drain();
        run.await.unwrap().unwrap();
    }
    assert_eq!(most.load(Ordering::SeqCst), CAP, "jobs at once");
}

#[tokio::test]
async fn a_job_for_which_a_worker_waits_is_leased_with_its_submission() {
    const JOBS: u64 = 60;
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let done = Arc::new(AtomicUsize::new(0));
    for address in cluster.nodes.addrs() {
        let (worker, done) = (Worker::new(&cluster.client).queue("Q").slots(4).node(address.as_str()), done.clone());
        tokio::spawn(worker.run(move |_| {
            done.fetch_add(1, Ordering::SeqCst);
            std::future::ready(JobOutcome::finished())
        }));
    }
    cluster.ended_task(cluster.submit_array(task("Q"), 1).await.task_id).await;
    let shards = async || cluster.client.cluster().await.unwrap().shards;
    let before: u64 = shards().await.iter().map(|shard| shard.commit).sum();
    for job in 1..=JOBS {
        cluster.submit_one(task("Q")).await;
        until("it has run", async || done.load(Ordering::SeqCst) as u64 == job + 1).await;
    }
    until("the nodes have counted them", async || {
        shards().await.iter().map(|shard| shard.ended).sum::<u64>() == JOBS + 1
    })
    .await;
    let entries = shards().await.iter().map(|shard| shard.commit).sum::<u64>() - before;
    // A submission, a lease and a result would each be one. Now and then, no request waits yet.
    assert!(entries < JOBS * 3 - JOBS / 3, "{entries} entries for {JOBS} jobs");
}

#[tokio::test]
async fn a_whole_task_for_which_a_worker_waits_is_leased_with_its_submission() {
    const TASKS: usize = 30;
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let leased = Arc::new(AtomicUsize::new(0));
    for node in 0..3 {
        let options = SessionOptions { worker: "w".into(), node: Some(node.into()) };
        let (mut session, leased) = (cluster.client.session(options).await.unwrap(), leased.clone());
        tokio::spawn(async move {
            while let Ok(leases) = session.lease(&["Q"], 5, Duration::from_secs(30)).await {
                leased.fetch_add(leases.len(), Ordering::SeqCst);
            }
        });
    }
    let shards = async || cluster.client.cluster().await.unwrap().shards;
    let before: u64 = shards().await.iter().map(|shard| shard.commit).sum();
    for tasks in 1..=TASKS {
        cluster.submit(task("Q"), vec![JobSpec::default(); 5]).await;
        until("its jobs are leased", async || leased.load(Ordering::SeqCst) == 5 * tasks).await;
    }
    until("the nodes have counted them", async || {
        shards().await.iter().map(|shard| shard.leased).sum::<u64>() == 5 * TASKS as u64
    })
    .await;
    let entries = shards().await.iter().map(|shard| shard.commit).sum::<u64>() - before;
    // A submission and a lease would each be one, and the cluster makes a few of its own at the start.
    assert!(entries < 2 * TASKS as u64, "{entries} entries for {TASKS} tasks");
}

#[tokio::test]
async fn only_the_last_of_requests_that_replace_each_other_counts() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut session = cluster.client.session(SessionOptions::default()).await.unwrap();
    let asking = |tag: &str| {
        let (queues, tags) = (vec!["Q".to_owned()], vec![tag.to_owned()]);
        let lease = Some(LeaseRequest { queues, tags, max_jobs: 2, wait_ms: 30_000, ..LeaseRequest::default() });
        Turn { lease, ..Turn::default() }
    };
    for tag in ["arm", "gpu"] {
        for offered in ["x86", "x86", "power"].repeat(7).into_iter().chain([tag]) {
            session.turn(asking(offered)).await.unwrap();
        }
        let needs = Some(Needs { tags: vec![tag.to_owned()], ..Needs::default() });
        let job = cluster.client.submit(Submission::new(TaskSpec { needs, ..task("Q") }).job("")).await.unwrap();
        let reply = loop {
            let reply = session.next().await.unwrap().lease;
            if let Some(reply) = reply.filter(|reply| reply.request_id == session.request_id()) {
                break reply;
            }
        };
        assert_eq!(reply.leases.iter().map(|lease| lease.job_id).collect::<Vec<_>>(), [job.first_job_id], "{reply:?}");
    }
}

#[tokio::test]
async fn a_limit_holds_for_the_jobs_that_start_in_a_minute() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let limit = format!("{LIMIT}database");
    let few = User { starts_per_min: CAP as u64, ..User::default() };
    cluster.client.put_object(kind::USER, &limit, &few, None).await.unwrap();
    for _ in 0..4 {
        let needs = Some(Needs { tags: vec![limit.clone()], ..Needs::default() });
        cluster.submit_array(TaskSpec { needs, ..task("Q") }, 2).await;
    }
    let mut session = cluster.session("wn1").await;
    for lease in take(&mut session, "Q", CAP).await {
        report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    }
    let jobs = cluster.client.list_jobs(ListRequest { limit: 1_000, ..ListRequest::default() }).await.unwrap().jobs;
    let id = jobs.iter().find(|job| job.queue == "Q" && job.state == "activated").unwrap().job_id;
    takes_nothing(&mut session, "Q").await;
    let told = until("the reason is told", async || {
        let why = cluster.client.explain(id).await.unwrap().verdict;
        why.contains("at most 3 jobs that use database may start per minute")
    });
    // The limit is given as the reason only while a worker waits.
    tokio::select! {
        () = told => {}
        more = session.lease(&["Q"], 10, Duration::from_secs(30)) => panic!("the wait has ended early: {more:?}"),
    }
}

#[tokio::test]
async fn a_new_leader_keeps_to_the_cap() {
    let mut cluster = Cluster::start().await;
    cluster.queue_with("Q", Queue { max_running: CAP as u64, ..Queue::default() }).await;
    for _ in 0..12 {
        cluster.submit_one(task("Q")).await;
    }
    let mut session = cluster.session("wn1").await;
    let mut leases = take(&mut session, "Q", CAP).await;
    cluster.nodes.kill(1).unwrap();
    let options = SessionOptions { worker: "wn2".into(), node: Some(cluster.nodes.addrs()[1].as_str().into()) };
    let mut other = cluster.client.session(options).await.unwrap();
    for _ in 0..5 {
        let more = other.lease(&["Q"], 10, Duration::from_secs(1)).await;
        assert!(more.is_err() || more.as_ref().is_ok_and(Vec::is_empty), "{more:?}");
    }
    cluster.nodes.restart(1).await.unwrap();
    until("the session is back", async || session.reconnect().await.is_ok()).await;
    report(&mut session, vec![result(&leases.remove(0), Outcome::Finished)]).await;
    assert_eq!(take(&mut other, "Q", 1).await.len(), 1);
    let more = other.lease(&["Q"], 10, Duration::from_secs(1)).await.unwrap();
    assert!(more.is_empty(), "{more:?}");
}

#[tokio::test]
async fn explain_compares_a_job_with_the_workers_of_all_nodes() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let needs = Some(Needs { memory_mib: 64_000, ..Needs::default() });
    let id = cluster.submit_one(TaskSpec { needs, ..task("Q") }).await;
    let verdict = async || cluster.client.explain(id).await.unwrap().verdict;
    assert!(verdict().await.contains("no workers have asked Q"), "{}", verdict().await);
    let mut sessions = Vec::new();
    for (address, memory_mib) in cluster.nodes.addrs().iter().zip([16_000, 32_000, 8_000]) {
        let options = SessionOptions { worker: "wn".into(), node: Some(address.as_str().into()) };
        let mut session = cluster.client.session(options).await.unwrap();
        let queues = vec!["Q".to_owned()];
        let offer = LeaseRequest { queues, max_jobs: 1, wait_ms: 10, memory_mib, ..LeaseRequest::default() };
        session.turn(Turn { lease: Some(offer.clone()), ..Turn::default() }).await.unwrap();
        while session.next().await.unwrap().lease.is_none() {}
        let waits = LeaseRequest { wait_ms: 20_000, ..offer };
        session.turn(Turn { lease: Some(waits), ..Turn::default() }).await.unwrap();
        sessions.push(session);
    }
    until("the workers of all nodes count", async || {
        let view = cluster.client.cluster().await.unwrap();
        view.queues.iter().any(|queue| queue.queue == "Q" && queue.waiting_workers == 3)
    })
    .await;
    let expected = "no worker at Q offers 64,000 MiB of memory; the largest has 32,000";
    assert_eq!(verdict().await, expected);
}

#[tokio::test]
async fn ten_jobs_in_one_shard_have_their_turn_beside_thousands_in_all() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let submit = async |owner: &str, shard: u16, jobs: u32| {
        let submission = Submission::new(TaskSpec { owner: owner.into(), ..task("Q") }).array(jobs);
        cluster.client.submit(in_shard(submission, shard)).await.unwrap().task_id
    };
    for shard in 1..=6 {
        submit("ann", shard, 2_000).await;
    }
    // The worker's node does not lead shard 2.
    let options = SessionOptions { worker: "wn1".into(), node: Some(cluster.nodes.addrs()[0].as_str().into()) };
    let mut session = cluster.client.session(options).await.unwrap();
    take(&mut session, "Q", 100).await;
    let bobs = submit("bob", 2, 10).await;
    let (mut left, mut leases) = (10, 0);
    while left > 0 {
        left -= usize::from(take(&mut session, "Q", 1).await[0].task_id == bobs);
        leases += 1;
        // The hint takes up to 300 ms, in which a fast machine would make hundreds of leases.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    // Bob runs fewer jobs than Ann, so his come first as soon as the hint has arrived.
    assert!(leases < 300, "{leases} leases");
}
