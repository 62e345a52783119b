//! The history has each job once, whatever happens to the nodes, and wherever it is copied.

use crate::common::{self, Cluster, Run, http, program, report, result, take, until};
use crate::data::{server, stores};
use moso_client::v1::{JobView, Outcome, Selector};
use moso_local::LocalOptions;
use moso_needs::needs;
use moso_parquet::{Day, Layout, Reader, Row};
use moso_proto::ShardId;
use moso_proto::history::{ATTEMPTS, RETRIED, day_folder};
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use tokio::process::Command;

const JOBS: u32 = 500;
/// The first of January 2020, a day that is closed.
const LONG_AGO_MS: u64 = 1_577_836_800_000;

/// Jobs, and how often each is there.
type Counts = BTreeMap<u64, u64>;

/// Lets new jobs finish, and notes them.
async fn finish(cluster: &Cluster, ended: &mut Counts) {
    cluster.submit_array(common::task("Q"), JOBS).await;
    let mut session = cluster.session("w").await;
    let leases = take(&mut session, "Q", JOBS as usize).await;
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    session.close().await.unwrap();
    leases.iter().for_each(|lease| *ended.entry(lease.job_id).or_default() += 1);
}

fn list(folder: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// What `FOLDER/*/*.parquet` stands for.
fn files(folder: &Path) -> Vec<PathBuf> {
    let all = list(folder).into_iter().flat_map(|day| list(&day));
    all.filter(|file| file.extension().is_some_and(|end| end == "parquet")).collect()
}

/// `None`: a file has gone meanwhile.
fn by_pattern(folder: &Path) -> Option<Counts> {
    let mut counts = Counts::new();
    for file in files(folder) {
        let reader = Reader::open(&file).ok()?;
        for row in (0..reader.groups()).flat_map(|group| reader.rows(group, &mut || Ok(())).unwrap()) {
            *counts.entry(row.key().0 as u64).or_default() += 1;
        }
    }
    Some(counts)
}

fn history(location: impl AsRef<std::ffi::OsStr>, words: &[&str]) -> Command {
    let mut command = Command::new(program("moso"));
    command.args(["history", "--output", "json", "--folder"]).arg(location).args(words);
    command
}

async fn wait_for(folder: &Path, ended: &Counts) {
    until("the files have each end once", async || by_pattern(folder).as_ref() == Some(ended)).await;
    assert!(by_command(folder).await == *ended);
}

async fn by_command(folder: &Path) -> Counts {
    let read = common::run(&mut history(folder, &["--by", "job", "--limit", "1000000"])).await.json();
    let row = |row: &serde_json::Value| (row["job"].as_str().unwrap().parse().unwrap(), row["jobs"].as_u64().unwrap());
    read.as_array().unwrap().iter().map(row).collect()
}

async fn folder_of(cluster: &Cluster) -> PathBuf {
    cluster.client.cluster().await.unwrap().history.into()
}

/// Adds a part with these jobs of two shards to a closed day.
fn plant(folder: &Path, jobs: Range<u64>) {
    plant_in(folder.join(day_folder(LONG_AGO_MS)), jobs);
}

fn plant_in(day: PathBuf, jobs: Range<u64>) {
    let mut rows = Vec::new();
    for n in jobs {
        let job_id = ShardId(n as u16 % 2 + 1).id(n);
        Row::push(
            &mut rows,
            &JobView { job_id, ended_ms: LONG_AGO_MS + n, state: "finished".into(), ..JobView::default() },
        );
    }
    Day::new(day, 9).add(&mut rows, Layout::Parts, &mut || Ok(())).unwrap();
}

/// Adds a part with a failed attempt of a job that has not ended to that day.
fn plant_attempt(folder: &Path, attempt: u32) {
    let (mut rows, job_id) = (Vec::new(), ShardId(1).id(1_000));
    Row::push(
        &mut rows,
        &JobView { job_id, attempt, ended_ms: LONG_AGO_MS, state: "failed".into(), ..JobView::default() },
    );
    let attempts = folder.join(day_folder(LONG_AGO_MS)).join(ATTEMPTS);
    Day::new(attempts, 9).add(&mut rows, Layout::Parts, &mut || Ok(())).unwrap();
}

/// `PATH` with DuckDB's program.
pub async fn duckdb() -> String {
    format!("{}:{}", common::installed("duckdb").await.display(), std::env::var("PATH").unwrap())
}

const COUNT: [&str; 2] = ["--query", "SELECT count(*) AS ends, count(DISTINCT job) AS jobs, max(day) AS day FROM jobs"];

fn counted(jobs: u64) -> serde_json::Value {
    serde_json::json!([{ "ends": jobs, "jobs": jobs, "day": "2020-01-01" }])
}

#[tokio::test]
async fn each_job_is_in_the_history_once_whoever_writes_it() {
    let (mut cluster, mut ended) = (Cluster::start().await, Counts::new());
    cluster.queue("Q").await;
    let folder = folder_of(&cluster).await;

    // Whichever node leads these jobs' shard has them in memory when it stalls or is killed, or when another does.
    finish(&cluster, &mut ended).await;
    cluster.nodes.pause(1).unwrap();
    wait_for(&folder, &ended).await;
    cluster.nodes.resume(1).unwrap();
    for node in 1..=3 {
        finish(&cluster, &mut ended).await;
        cluster.kill_and_restart(node).await;
    }
    wait_for(&folder, &ended).await;
    for node in 1..=3 {
        until("the lag is gone", async || cluster.metric(node, "moso_history_lag_seconds").await == 0.0).await;
    }
    cluster.nodes.stop().await.unwrap();
    assert!(by_pattern(&folder) == Some(ended));
}

#[tokio::test]
async fn jobs_that_are_killed_before_they_start_and_then_retried_count_once() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let (folder, task) = (folder_of(&cluster).await, cluster.submit_array(common::task("Q"), 10).await.task_id);
    let act = async |verb: &str| {
        let mut command = Command::new(program("moso"));
        command.args(["--connect", &cluster.nodes.addrs()[0], verb, &task.to_string(), "--output", "json"]);
        common::run(&mut command).await.json();
    };
    let has = async |wanted: serde_json::Value| {
        until("the history has the jobs in these states", async || {
            let groups = common::run(&mut history(&folder, &["--by", "state"])).await.json();
            let counts = groups.as_array().unwrap().iter().map(|group| [&group["state"], &group["jobs"]]);
            serde_json::json!(counts.collect::<Vec<_>>()) == wanted
        })
        .await;
        wait_for(&folder, &(task + 1..=task + 10).map(|job| (job, 1)).collect()).await;
    };
    act("kill").await;
    has(serde_json::json!([["cancelled", 10]])).await;

    act("retry").await;
    let mut session = cluster.session("w").await;
    let leases = take(&mut session, "Q", 10).await;
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    has(serde_json::json!([["finished", 10]])).await;
}

#[needs(time)]
#[tokio::test]
async fn neither_a_stop_nor_a_restore_takes_rows_away() {
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 64, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let (folder, backup, mut ended) = (folder_of(&cluster).await, cluster.nodes.folder().join("backup"), Counts::new());
    for _ in 0..8 {
        finish(&cluster, &mut ended).await;
    }
    wait_for(&folder, &ended).await;
    let mut create = Command::new(program("moso"));
    create.args(["--connect", &cluster.nodes.addrs()[0], "backup", "create", "--output", "json"]).arg(&backup);
    common::run(&mut create).await.json();

    let job = cluster.submit_one(moso_client::v1::TaskSpec { retry: common::retry(1, 0), ..common::task("Q") }).await;
    let mut session = cluster.session("w").await;
    let lease = common::take_one(&mut session, "Q").await;
    report(&mut session, vec![common::failure(&lease, 7, "no disk")]).await;
    let selector = Selector { tasks: vec![cluster.job(job).await.task_id], ..Selector::default() };
    cluster.client.retry(selector).await.unwrap();
    let lease = common::take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    session.close().await.unwrap();
    ended.insert(job, 1);
    assert!(cluster.nodes.stop_node(1).await.unwrap());
    assert!(by_command(&folder).await == ended, "a node that stops writes its last jobs");
    list(&folder).into_iter().filter(|day| day.is_dir()).for_each(|day| std::fs::remove_dir_all(day).unwrap());
    cluster.nodes.restart(1).await.unwrap();
    wait_for(&folder, &ended).await;
    assert!(cluster.nodes.stop_node(1).await.unwrap());
    let before: Vec<_> = files(&folder).into_iter().map(|file| (std::fs::read(&file).unwrap(), file)).collect();

    std::fs::remove_dir_all(cluster.nodes.data(1)).unwrap();
    let mut restore = Command::new(program("moso-node"));
    restore.arg("restore").arg("--backup").arg(&backup).arg("--config").arg(cluster.nodes.config(1));
    let restored = common::run(&mut restore).await;
    assert_eq!(restored.code, Some(0), "{restored:?}");
    cluster.nodes.restart(1).await.unwrap();
    finish(&cluster, &mut ended).await;
    wait_for(&folder, &ended).await;
    // Only a merge, after midnight, takes a file away.
    assert!(before.iter().all(|(bytes, file)| std::fs::read(file).map_or(true, |now| now == *bytes)));
    for path in [vec![folder.clone()], list(&folder), files(&folder)].concat() {
        assert_eq!(path.metadata().unwrap().mode() & 0o027, 0, "{}", path.display());
    }
}

#[needs(duckdb)]
#[tokio::test]
async fn duckdb_counts_right_while_nodes_merge_a_closed_day() {
    const PARTS: u64 = 50;
    let path = duckdb().await;
    let mut nodes = moso_local::LocalCluster::prepare(LocalOptions { shards: 1, ..LocalOptions::default() }).unwrap();
    let folder = nodes.data(1).with_file_name("history");
    (0..PARTS).for_each(|n| plant(&folder, n * 5..(n + 1) * 5));
    (1..=3).for_each(|attempt| plant_attempt(&folder, attempt));
    nodes.start_nodes().await.unwrap();
    until("the parts are merged", async || {
        let is_merged = files(&folder).len() == 1 && list(&list(&folder)[0].join(ATTEMPTS)).len() == 1;
        assert_eq!(common::run(history(&folder, &COUNT).env("PATH", &path)).await.json(), counted(PARTS * 5));
        is_merged
    })
    .await;
}

#[needs(duckdb, rucio)]
#[tokio::test]
async fn duckdb_finds_each_job_once_in_a_bucket_that_several_folders_are_copied_to() {
    let (path, python) = (duckdb().await, stores().await);
    let (_s3, port) = server(&python, &["s3"]).await;
    let address = format!("127.0.0.1:{port}");
    assert_eq!(http::request(&address, "PUT", "/bucket", &[], b"").await.code, 200);
    let run = async |mut command: Command| -> Run {
        command.envs([("MOSO_AWS_ACCESS_KEY_ID", "key"), ("MOSO_AWS_SECRET_ACCESS_KEY", "secret"), ("PATH", &path)]);
        common::run(command.env("MOSO_AWS_ENDPOINT_URL", format!("http://{address}"))).await
    };
    let bucket = "s3://bucket/history";
    let copy = async |folder: &Path| run(history(folder, &["--copy", bucket])).await.json()["copied"].as_u64().unwrap();
    let count = async || run(history(bucket, &COUNT)).await.json();
    run(history(bucket, &COUNT)).await.refused(&["no history files"]);

    let [one, two] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (one, two) = (one.path(), two.path());
    plant(one, 0..100);
    plant(two, 50..150);
    assert_eq!([copy(one).await, copy(two).await, copy(one).await, copy(one).await], [2, 2, 0, 0]);
    assert_eq!(count().await, counted(150));

    plant(one, 150..151);
    moso_parquet::merge(&list(one)[0], 9, &mut || Ok(())).unwrap();
    assert_eq!([copy(one).await, copy(one).await, copy(two).await], [1, 0, 0]);
    assert_eq!(count().await, counted(151));

    // What the bucket loses comes back, although these days have been compared.
    let delete = "import boto3, sys
s3 = boto3.client('s3', endpoint_url=sys.argv[1], aws_access_key_id='key', aws_secret_access_key='secret')
s3.delete_object(Bucket='bucket', Key='history/day=2020-01-01/shard-1.parquet')";
    let deleted = common::run(Command::new(&python).args(["-c", delete, &format!("http://{address}")])).await;
    assert_eq!(deleted.code, Some(0), "{deleted:?}");
    assert_eq!([copy(two).await, copy(one).await], [1, 1]);
    assert_eq!(count().await, counted(151));

    [(one, 1), (two, 1), (two, 2)].into_iter().for_each(|(folder, attempt)| plant_attempt(folder, attempt));
    assert_eq!([copy(one).await, copy(two).await, copy(one).await], [1, 1, 0]);
    let sums = run(history(bucket, &["--since", "36000d"])).await.json();
    assert_eq!([&sums[0]["jobs"], &sums[0]["attempts"], &sums[0]["failed_attempts"]], [151, 153, 2]);
    assert_eq!(count().await, counted(151));

    // One folder knows that jobs were retried, and the other still has their rows.
    plant_in(two.join(day_folder(LONG_AGO_MS)).join(RETRIED), 40..60);
    assert_eq!(run(history(two, &COUNT)).await.json(), counted(90));
    assert_eq!([copy(two).await, copy(one).await, copy(two).await], [4, 0, 0]);
    assert_eq!(count().await, counted(131));
}
