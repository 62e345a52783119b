//! Damaged replicas are found and rebuilt, and empty disks do not become a second cluster.

use super::backup::{moso, restored, restored_with};
use super::damaged_backup::{damage, submit_noise};
use crate::common::{Cluster, http, program, run, take, task, until};
use moso_client::proto::object::{ShardTable, kind};
use moso_client::v1::{JobSpec, RetryPolicy, TaskSpec};
use moso_client::{Job, JobOutcome, Worker};
use moso_local::LocalOptions;
use moso_needs::needs;
use moso_proto::backup::{Backup, LIST};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The id of the first replica of a shard on node 2.
const REPLICA: u64 = 2 << 32 | 1;

/// A cluster with one shard of waiting jobs, in which node 2 is stopped. Also returns the bodies, and that node's state.
async fn prepared(key: &str, value: &str) -> (Cluster, Vec<u8>, PathBuf) {
    let env = vec![(format!("MOSO_NODE_{key}"), value.to_owned())];
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, env, ..LocalOptions::default() }).await;
    let bodies = submit_noise(&cluster).await;
    // Only a leader reports what it has applied.
    prefer_node_2(&cluster).await;
    until("node 2 has the jobs", async || cluster.metric(2, "moso_shard_live_jobs{shard=\"1\"}").await == 820.0).await;
    assert!(cluster.nodes.stop_node(2).await.unwrap());
    let state = cluster.nodes.data(2).join(format!("shards/1-{REPLICA}"));
    (cluster, bodies, state)
}

async fn prefer_node_2(cluster: &Cluster) {
    let (mut table, version) = cluster.client.require_object::<ShardTable>(kind::SHARDS, "table").await.unwrap();
    table.prefer(1, 2).unwrap();
    cluster.client.put_object(kind::SHARDS, "table", &table, Some(version)).await.unwrap();
}

fn make_unreadable(state: &Path) {
    let manifest = state.join(fs::read_to_string(state.join("CURRENT")).unwrap().trim());
    let mut bytes = fs::read(&manifest).unwrap();
    bytes[10] ^= 1;
    fs::write(&manifest, bytes).unwrap();
}

async fn is_rebuilt(cluster: &Cluster) -> bool {
    let (table, _) = cluster.client.require_object::<ShardTable>(kind::SHARDS, "table").await.unwrap();
    table.leaving.is_empty() && !table.wanted(1).contains(&REPLICA)
}

async fn leased_bodies(cluster: &Cluster) -> Vec<u8> {
    let mut leases = take(&mut cluster.session("wn").await, "Q", 20).await;
    leases.sort_by_key(|lease| lease.job_id);
    leases.into_iter().flat_map(|lease| lease.body).collect()
}

#[tokio::test]
async fn the_scrub_finds_a_flipped_bit_that_nobody_reads() {
    let (mut cluster, bodies, state) = prepared("SCRUB_S", "4").await;
    damage(&state);
    cluster.nodes.restart(2).await.unwrap();
    until("the replica is rebuilt", async || is_rebuilt(&cluster).await).await;
    assert!(state.with_file_name(format!("damaged-1-{REPLICA}")).exists(), "the evidence is gone");
    cluster.nodes.kill(3).unwrap();
    assert!(leased_bodies(&cluster).await == bodies);
}

#[tokio::test]
async fn a_replica_without_a_readable_state_votes_until_it_can_be_rebuilt() {
    let (mut cluster, bodies, state) = prepared("SCRUB_S", "0").await;
    make_unreadable(&state);
    let found = run(Command::new(program("moso-node")).arg("verify").arg(cluster.nodes.data(2))).await;
    assert!(found.code == Some(1) && found.stdout.contains("replica of shard 1"), "{found:?}");

    cluster.nodes.kill(3).unwrap();
    cluster.nodes.restart(2).await.unwrap();
    assert!(leased_bodies(&cluster).await == bodies);
    let address = cluster.nodes.addrs().remove(0);
    until("node 1 knows of both faults", async || {
        cluster.nodes.view(1).await.is_some_and(|view| view.nodes[1].damaged_replicas == [1] && !view.nodes[2].up)
    })
    .await;
    until("the repair waits", async || {
        fs::read_to_string(cluster.nodes.log(2)).unwrap().contains("a majority requires 2")
    })
    .await;
    moso(&address, &["cluster", "move", "1", "--from", "2", "--to", "2"]).await.refused(&["a majority requires 2"]);

    cluster.nodes.restart(3).await.unwrap();
    until("the replica is rebuilt", async || is_rebuilt(&cluster).await).await;
}

#[tokio::test]
async fn two_nodes_with_empty_disks_serve_nobody() {
    let (mut cluster, bodies, _) = prepared("SCRUB_S", "0").await;
    cluster.nodes.stop().await.unwrap();
    let nodes = &mut cluster.nodes;
    for node in [2, 3] {
        fs::rename(nodes.data(node), nodes.data(node).with_extension("unmounted")).unwrap();
        fs::create_dir(nodes.data(node)).unwrap();
        nodes.start_node(node).unwrap();
    }
    let http = nodes.http_addrs().remove(1);
    until("node 2 listens", async || tokio::net::TcpStream::connect(&http).await.is_ok()).await;
    until("it waits for node 1", async || http::get(&http, "/readyz").await.body.contains("node 1 confirms")).await;
    nodes.start_node(1).unwrap();
    for node in [2, 3] {
        until("the node is refused", async || nodes.data(node).join("REFUSED").exists()).await;
        assert!(!nodes.is_ready(node).await);
        nodes.kill(node).unwrap();
        fs::remove_dir_all(nodes.data(node)).unwrap();
        fs::rename(nodes.data(node).with_extension("unmounted"), nodes.data(node)).unwrap();
    }
    [2, 3].into_iter().for_each(|node| nodes.start_node(node).unwrap());
    nodes.wait_ready().await.unwrap();
    assert!(leased_bodies(&cluster).await == bodies);
}

#[tokio::test]
async fn a_recovery_takes_the_newest_of_the_logs_and_the_backup() {
    let (mut cluster, _, state) = prepared("SCRUB_S", "0").await;
    // Node 3 misses a job, which only the log of node 2 and the backup have.
    make_unreadable(&state);
    cluster.nodes.kill(3).unwrap();
    cluster.nodes.restart(2).await.unwrap();
    cluster.submit_one(task("Q")).await;
    let dir = cluster.nodes.folder().to_owned();
    moso(&cluster.nodes.addrs()[0], &["backup", "create", dir.join("last").to_str().unwrap()]).await.json();
    cluster.nodes.stop().await.unwrap();
    for (to, sources) in [("a", "node-2 node-3"), ("b", "node-3 --backup last")] {
        let mut recover = Command::new(program("moso-node"));
        let done = run(recover.current_dir(&dir).args(["recover", "--to", to]).args(sources.split(' '))).await;
        assert!(done.code == Some(0) && done.stdout.contains("What may be lost"), "{done:?}");
        assert_eq!(Backup::parse(&fs::read(dir.join(to).join(LIST)).unwrap()).unwrap().parts[1].live_jobs, 821);
    }
}

#[tokio::test]
async fn two_restores_of_unused_shards_give_out_ids_that_are_far_apart() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let backup = cluster.nodes.folder().join("backup");
    moso(&cluster.nodes.addrs()[0], &["backup", "create", backup.to_str().unwrap()]).await.json();
    let first_number = async |name| {
        let submitted = restored(&backup, name, 1).await.submit(task("Q"), vec![JobSpec::default()]).await;
        moso_proto::JobId(submitted.first_job_id).seq()
    };
    let (earlier, later) = (first_number("earlier").await, first_number("later").await);
    assert!(later > earlier + (1 << 20), "{later} after {earlier}");
}

#[tokio::test]
async fn an_outdated_table_is_refused_for_its_version_and_not_for_its_content() {
    let cluster = Cluster::start_with(LocalOptions { shards: 1, ..LocalOptions::default() }).await;
    let (old, version) = cluster.client.require_object::<ShardTable>(kind::SHARDS, "table").await.unwrap();
    let new = ShardTable { last_incarnation: 5, ..old.clone() };
    cluster.client.put_object(kind::SHARDS, "table", &new, Some(version)).await.unwrap();
    let error = cluster.client.put_object(kind::SHARDS, "table", &old, Some(version)).await.unwrap_err();
    assert!(matches!(error, moso_client::Error::Refused { code: moso_proto::Code::VersionMismatch, .. }), "{error}");
}

#[tokio::test]
async fn bodies_in_the_log_survive_a_restart_and_a_restore() {
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    let bodies = submit_noise(&cluster).await;
    let backup = cluster.nodes.folder().join("backup");
    moso(&cluster.nodes.addrs()[0], &["backup", "create", backup.to_str().unwrap()]).await.json();
    cluster.nodes.kill(1).unwrap();
    cluster.nodes.restart(1).await.unwrap();
    until("the bodies are in the log", async || cluster.metric(1, "moso_log_body_bytes").await == 200_000.0).await;
    assert!(leased_bodies(&cluster).await == bodies);
    let options = LocalOptions { nodes: 1, shards: 1, cluster: "restored".into(), ..LocalOptions::default() };
    assert!(leased_bodies(&restored_with(&backup, options).await).await == bodies);
}

/// The log file that contains a body made of a repeated number.
fn segment_with(data: &Path, body: &[u8]) -> PathBuf {
    let files = fs::read_dir(data.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments = files.filter(|path| path.extension().is_some_and(|extension| extension == "seg"));
    // An odd step meets every alignment of the number.
    segments.find(|path| fs::read(path).unwrap().windows(64).step_by(101).any(|part| body.starts_with(part))).unwrap()
}

#[tokio::test]
async fn a_job_whose_lease_meets_a_damaged_body_keeps_its_only_attempt() {
    let env = vec![("MOSO_NODE_SCRUB_S".to_owned(), "0".to_owned())];
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    prefer_node_2(&cluster).await;
    let body = b"body".repeat(5_000);
    let once = TaskSpec { retry: Some(RetryPolicy { max_attempts: 1, ..RetryPolicy::default() }), ..task("Q") };
    let id = cluster.submit(once, vec![JobSpec { body: body.clone().into(), ..JobSpec::default() }]).await.first_job_id;
    let live = "moso_shard_live_jobs{shard=\"1\"}";
    until("node 2 leads", async || cluster.metric(2, live).await == 1.0).await;
    // After a restart, the body is only on disk.
    assert!(cluster.nodes.stop_node(2).await.unwrap());
    cluster.nodes.restart(2).await.unwrap();
    until("node 2 leads again", async || cluster.metric(2, live).await == 1.0).await;
    let segment = segment_with(&cluster.nodes.data(2), &body);
    let at = fs::read(&segment).unwrap().windows(body.len()).position(|part| *part == body[..]).unwrap();
    fs::File::options().write(true).open(&segment).unwrap().write_all_at(b"X", at as u64 + 5_000).unwrap();

    let (ran, mut bodies) = tokio::sync::mpsc::unbounded_channel();
    let worker = tokio::spawn(Worker::new(&cluster.client).queue("Q").run(move |job: Job| {
        ran.send(job.body.clone()).unwrap();
        async { JobOutcome::finished() }
    }));
    assert!(cluster.job_in(id, "finished").await.attempt > 1, "no lease met the damage");
    assert!(bodies.try_recv().unwrap() == body && bodies.try_recv().is_err());
    worker.abort();
    until("doctor passes", async || moso(&cluster.nodes.addrs()[0], &["doctor"]).await.code == Some(0)).await;
    cluster.kill_and_restart(2).await;
}

/// Applies `harm` to a segment that the preferred leader keeps only for its bodies.
async fn survives_in_a_retained_segment(harm: fn(&Path)) {
    let settings = [("LOG_SEGMENT_MIB", "1"), ("LOG_KEEP_MIB", "1"), ("SCRUB_S", "4")];
    let env = settings.map(|(key, value)| (format!("MOSO_NODE_{key}"), value.to_owned())).to_vec();
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, env, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    cluster.queue("OTHER").await;
    prefer_node_2(&cluster).await;
    let bodies: Vec<Vec<u8>> = (0..720_u32).map(|job| job.to_be_bytes().repeat(2_500)).collect();
    let submit = async |from: usize, to: usize| {
        for batch in bodies[from..to].chunks(40) {
            let jobs = batch.iter().map(|body| JobSpec { body: body.clone().into(), ..JobSpec::default() });
            cluster.submit(task("Q"), jobs.collect()).await;
        }
    };
    // Once node 2 leads, it cannot fall behind and receive the bodies inline, in a snapshot.
    submit(0, 40).await;
    until("node 2 leads", async || cluster.metric(2, "moso_shard_live_jobs{shard=\"1\"}").await == 40.0).await;
    submit(40, 560).await;
    until("three segments are retained", async || {
        // A truncation takes effect with the next write.
        cluster.submit_one(task("OTHER")).await;
        // Each file has between 800 kB and 1 MiB.
        cluster.metric(2, "moso_log_retained_bytes").await >= 2_300_000.0
    })
    .await;
    // These begin a new segment, which records that the log no longer needs the retained ones.
    submit(560, 720).await;
    assert!(cluster.nodes.stop_node(2).await.unwrap());
    // This body is in the third segment. The first also has entries of the meta group, which are still needed.
    harm(&segment_with(&cluster.nodes.data(2), &bodies[200]));

    cluster.nodes.restart(2).await.unwrap();
    until("the damage is repaired", async || {
        is_rebuilt(&cluster).await || cluster.metric(2, "moso_bodies_replaced_total").await >= 2.0
    })
    .await;
    // The repaired replica must serve the bodies, and a bare session cannot settle leases across a change of leader.
    until("node 2 leads again", async || cluster.metric(2, "moso_shard_live_jobs{shard=\"1\"}").await >= 720.0).await;
    cluster.nodes.kill(3).unwrap();
    let mut leases = take(&mut cluster.session("wn").await, "Q", bodies.len()).await;
    leases.sort_by_key(|lease| lease.job_id);
    assert!(leases.iter().map(|lease| &lease.body[..]).eq(bodies.iter().map(Vec::as_slice)));
}

#[needs(time)]
#[tokio::test]
async fn a_deleted_retained_segment_loses_no_body() {
    survives_in_a_retained_segment(|path| fs::remove_file(path).unwrap()).await;
}

#[tokio::test]
async fn a_corrupted_retained_segment_loses_no_body() {
    survives_in_a_retained_segment(|path| {
        let mut bytes = fs::read(path).unwrap();
        bytes[200_000..220_000].fill(0xff);
        fs::write(path, bytes).unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_job_fails_for_its_body_only_if_no_replica_has_a_sound_copy() {
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, ..LocalOptions::default() }).await;
    cluster.queue("Q").await;
    let bodies = [b"lost", b"on 3", b"fine"].map(|word| word.repeat(2_500));
    let jobs = bodies.iter().map(|body| JobSpec { body: body.clone().into(), ..JobSpec::default() });
    let first = cluster.submit(task("Q"), jobs.collect()).await.first_job_id;
    for (node, damaged) in [(1, 2), (2, 2), (3, 1)] {
        until("the bodies are in the log", async || cluster.metric(node, "moso_log_body_bytes").await == 30_000.0)
            .await;
        for body in &bodies[..damaged] {
            let segment = segment_with(&cluster.nodes.data(node), body);
            let at = fs::read(&segment).unwrap().windows(body.len()).position(|part| *part == body[..]).unwrap();
            fs::File::options().write(true).open(&segment).unwrap().write_all_at(b"X", at as u64).unwrap();
        }
    }
    cluster.nodes.pause(3).unwrap();
    let options = moso_client::ClientOptions { discover: false, ..Default::default() };
    cluster.client = moso_client::Client::connect_with(&cluster.nodes.addrs()[..2], options).await.unwrap();
    let worker = tokio::spawn(Worker::new(&cluster.client).queue("Q").slots(3).run(move |job: Job| {
        assert!(job.body == bodies[job.index as usize]);
        async { JobOutcome::finished() }
    }));
    cluster.job_in(first + 2, "finished").await;
    until("the job waits for node 3", async || cluster.job(first + 1).await.attempt > 2).await;
    cluster.nodes.resume(3).unwrap();
    cluster.job_in(first + 1, "finished").await;
    let failed = cluster.job_in(first, "failed").await;
    assert!(format!("{failed:?}").contains("no replica has a sound copy"), "{failed:?}");
    worker.abort();
}

#[tokio::test]
async fn a_missing_body_costs_a_recovery_one_job_and_starts_a_repair() {
    let (mut cluster, bodies, state) = prepared("SCRUB_S", "4").await;
    let store =
        moso_store::StateStore::open(&state, 1, &moso_store::SharedRocks::new(&Default::default()).unwrap()).unwrap();
    let mut batch = store.writer();
    batch.delete_body(5);
    store.commit(batch, store.applied().unwrap().0, None).and_then(|()| store.flush()).unwrap();
    drop(store);
    let mut recover = Command::new(program("moso-node"));
    let said = run(recover.current_dir(cluster.nodes.folder()).args(["recover", "node-2", "--to", "new"])).await.stdout;
    assert!(said.contains("820 live jobs; the bodies of 1 jobs or tasks are LOST"), "{said}");
    cluster.nodes.restart(2).await.unwrap();
    until("the replica is rebuilt", async || is_rebuilt(&cluster).await).await;
    until("node 2 leads", async || cluster.metric(2, "moso_shard_live_jobs{shard=\"1\"}").await == 820.0).await;
    assert!(leased_bodies(&cluster).await == bodies);
}
