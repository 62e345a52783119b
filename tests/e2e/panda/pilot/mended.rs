//! A user's way from broken code to results, with the real client and pilots, while a node is down.

use super::{Arguments, Pilot, balancer, offered, offers, queue, start};
use crate::common::http::get;
use crate::common::{Cluster, eventually, until};
use crate::panda::client::Venv;
use crate::panda::{QUEUE, panda_cluster};
use futures::future::join_all;
use moso_client::v1::{Attempt, JobView, Selector};
use moso_needs::needs;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Two queues for a task that names no site, and one for a task that needs more memory.
const SITES: [&str; 2] = [QUEUE, "ELSEWHERE"];
const MEMORY: &str = "MEMORY";

async fn pilot(cluster: &Cluster, address: &str, queue: &str) -> Pilot {
    start(Arguments::of(address, queue), cluster).await
}

async fn details(address: &str, path: &str, task: u64) -> Value {
    get(address, &format!("/api/v1/task/{path}?task_id={task}")).await.json()["data"].clone()
}

/// Waits until a pilot would find the job, or an earlier one has taken it.
async fn found(cluster: &Cluster, address: &str, job: u64, queues: &[&str]) {
    until("a pilot finds the job", async || match cluster.job(job).await.state.as_str() {
        "waiting" => false,
        "activated" => offers(address, queues).await > 0,
        _ => true,
    })
    .await;
}

/// Waits until this many jobs of a task may run, starts one more pilot for each, and waits for the jobs' end. The
/// pilots then go on with later jobs.
async fn run(
    (cluster, address): (&Cluster, &str),
    pilots: &mut Vec<Pilot>,
    (task, jobs): (u64, usize),
    queues: &[&str],
) -> Vec<JobView> {
    let ready = eventually("the task's jobs are ready", async || {
        let ids = details(address, "get_job_ids", task).await;
        let jobs_of = ids.as_array()?.iter().filter_map(Value::as_u64).collect();
        let states = ["activated", "sent", "starting", "running"].map(str::to_owned).to_vec();
        let selector = Selector { jobs: jobs_of, states, ..Selector::default() };
        Some(cluster.list(selector, 100).await).filter(|ready| ready.len() == jobs)
    })
    .await;
    found(cluster, address, ready[0].job_id, queues).await;
    for at in 0..jobs {
        pilots.push(pilot(cluster, address, queues[at % queues.len()]).await);
    }
    join_all(ready.iter().map(|job| pilots[0].ends(cluster, job.job_id, &["finished", "failed"]))).await
}

/// The only job of this task is killed the first time, as if for its memory. The same pilot gets it again.
async fn gets_more_memory(cluster: &Cluster, address: &str, task: u64) {
    let asked = |job: &JobView| job.needs.as_ref().map_or(0, |needs| needs.memory_mib);
    let before = asked(&cluster.job(task + 1).await);
    found(cluster, address, task + 1, &[MEMORY]).await;
    let first = pilot(cluster, address, MEMORY).await;
    let after = first.ends(cluster, task + 1, &["finished"]).await;
    assert!(after.attempt == 2 && before > 0 && asked(&after) >= before * 3 / 2, "{before} MiB, then {after:?}");
}

#[needs(panda, root, time)]
#[tokio::test]
async fn a_broken_task_of_prun_is_mended_while_a_node_is_down() {
    let (venv, mut cluster) = (Venv::make().await, panda_cluster().await);
    for name in [SITES[1], MEMORY] {
        queue(&cluster, name).await;
    }
    let (address, taken) = balancer(cluster.nodes.panda_addrs()).await;
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    // One job needs no table.
    let work = format!(
        "bash myscript.sh > out.txt && grep built out.txt && (mkdir {} 2> /dev/null || cat {})",
        at("first"),
        at("table")
    );
    let build = format!("until [ -e {} ]; do sleep 1; done; echo echo built >> myscript.sh", at("down"));
    let more = ["--nJobs", "11", "--excludedSite", MEMORY, "--bexec", &build];
    let task = venv.prun(&address, "user.mock.broken", &work, &more).await;
    let id = task.to_string();
    let work = format!("mkdir {} && kill -9 $$; echo done > out.txt", at("killed"));
    let killed = venv.prun(&address, "user.mock.killed", &work, &["--noBuild", "--site", MEMORY]).await;

    offered(&cluster.nodes.panda_addrs(), &SITES, 1).await;
    let mut pilots = vec![pilot(&cluster, &address, QUEUE).await];
    let build = cluster.task(task).await.steps[0].first_job_id;
    cluster.job_in(build, "running").await;
    assert_eq!(taken.load(Ordering::Relaxed), 0, "the pilot talks to the first node");
    cluster.nodes.kill(1).unwrap();
    std::fs::write(at("down"), "").unwrap();
    let build = pilots[0].ends(&cluster, build, &["finished"]).await;
    assert_eq!((build.attempt, taken.load(Ordering::Relaxed)), (1, 1));

    let (scouts, ()) = tokio::join!(
        run((&cluster, &address), &mut pilots, (task, 10), &SITES),
        gets_more_memory(&cluster, &address, killed)
    );
    let places: BTreeSet<&str> = scouts.iter().map(|job| job.queue.as_str()).collect();
    assert_eq!(places, BTreeSet::from(SITES));
    // A starved pilot may report an unknown error instead of the payload's, and that is worth another attempt.
    let mut repeated = scouts.iter().flat_map(|job| job.attempts.iter().filter(|attempt| attempt.number < job.attempt));
    let is_unknown =
        |attempt: &Attempt| attempt.errors.first().is_some_and(|error| error.text.starts_with("unknown error"));
    assert!(repeated.all(is_unknown), "the table will not be there the next time: {scouts:?}");
    until("the task has stopped", async || details(&address, "get_detailed_info", task).await["status"] == "exhausted")
        .await;
    let why = details(&address, "get_detailed_info", task).await["errorDialog"].to_string();
    for part in ["9 of its 10 first jobs failed", "table: No such file or directory"] {
        assert!(why.contains(part), "{why}");
    }

    std::fs::write(at("table"), "").unwrap();
    let retried = venv.run(&address, "pbook", &["retry", &id]).await;
    assert!(format!("{retried:?}").contains("10 job(s) will be retried"), "{retried:?}");
    let rest = run((&cluster, &address), &mut pilots, (task, 10), &SITES).await;
    assert!(rest.iter().all(|job| job.state == "finished"), "{rest:?}");
    let shown = venv.run(&address, "pbook", &["show", &id]).await;
    assert!(shown.stdout.contains("done") && shown.stdout.contains("100%"), "{shown:?}");
}
