//! The history has each job that ended once, also if the node that writes it is killed or replaced meanwhile.

use crate::common::{self, Cluster, Run, eventually, program, report, result, take, until};
use moso_client::v1::{Outcome, Selector};
use moso_local::LocalOptions;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// Enough for a write of some seconds.
const JOBS: u32 = 30_000;
/// Jobs that a worker takes at a time.
const BATCH: usize = 1_000;

async fn finish(cluster: &Cluster, jobs: u32) {
    cluster.submit_array(common::task("Q"), jobs).await;
    let mut session = cluster.session("w").await;
    for _ in 0..jobs as usize / BATCH {
        let leases = take(&mut session, "Q", BATCH).await;
        report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    }
    session.close().await.unwrap();
}

/// The files that are being written, by the node that writes them.
fn unfinished(folder: &Path) -> Vec<u32> {
    let list = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = list(folder).flat_map(|day| list(&day).collect::<Vec<_>>());
    files.filter_map(|file| file.extension()?.to_str()?.strip_prefix("unfinished-")?.parse().ok()).collect()
}

/// Jobs in the history, and how often each is there.
async fn in_files(folder: &Path) -> BTreeMap<u64, u64> {
    let mut command = Command::new(program("moso"));
    command.args(["history", "--by", "job", "--limit", "1000000", "--output", "json", "--folder"]).arg(folder);
    let read: Run = common::run(&mut command).await;
    let row = |row: &serde_json::Value| (row["job"].as_str().unwrap().parse().unwrap(), row["jobs"].as_u64().unwrap());
    read.json().as_array().unwrap().iter().map(row).collect()
}

/// Waits until the files have what the cluster's archive has. Nothing ends meanwhile that would have them written
/// again.
async fn compare(cluster: &Cluster, folder: &Path) {
    let all = cluster.list(Selector { queue: "Q".into(), ..Selector::default() }, 10_000).await;
    let archive: BTreeMap<u64, u64> = all.iter().map(|job| (job.job_id, 1)).collect();
    until("the history has the archive's jobs, and each once", async || in_files(folder).await == archive).await;
}

#[tokio::test]
async fn each_job_is_in_the_history_once_whoever_writes_it() {
    let options = LocalOptions { shards: 1, ..LocalOptions::default() };
    let mut cluster = Cluster::start_with(options).await;
    cluster.queue("Q").await;
    let folder = PathBuf::from(cluster.client.cluster().await.unwrap().history);
    let writer = async || eventually("a node writes", async || unfinished(&folder).pop()).await;

    finish(&cluster, JOBS).await;
    let node = writer().await;
    // The writing node is paused while another node leads and writes. Then it resumes its write.
    cluster.nodes.pause(node).unwrap();
    finish(&cluster, BATCH as u32).await;
    let others = async || in_files(&folder).await.len() == JOBS as usize + BATCH;
    until("another node has written all", others).await;
    cluster.nodes.resume(node).unwrap();
    until("the first one has ended its write", async || !unfinished(&folder).contains(&node)).await;
    compare(&cluster, &folder).await;

    finish(&cluster, BATCH as u32).await;
    let node = writer().await;
    cluster.kill_and_restart(node).await;
    compare(&cluster, &folder).await;
    until("no part of a file is left", async || unfinished(&folder).is_empty()).await;
}
