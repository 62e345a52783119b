//! Clusters that releases left when they were killed under load, and their backups (`tests/docs/formats.md`). Today's
//! nodes must finish the work with the same results as the release did.

mod migration;
mod pilot;

use super::{clock_at, start, unpack};
use crate::common::{Cluster, checkout, counts, eventually, program, run, until};
use crate::workers::worker;
use moso_client::v1::act_request::Action;
use moso_client::v1::{Kill, Selector};
use moso_local::{LocalCluster, LocalOptions};
use moso_needs::needs;
use pilot::PandaTask;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

/// The content of a sample's `expected.json`.
#[derive(Deserialize)]
struct Expected {
    /// Unix time.
    killed_s: i64,
    tasks: Vec<Task>,
    panda_tasks: Vec<PandaTask>,
    /// The recipients of the notifications that had not been delivered, sorted.
    mails: Vec<String>,
}

/// An acknowledged task, and what became of it.
#[derive(Debug, Deserialize)]
struct Task {
    id: u64,
    name: String,
    in_backup: bool,
    /// It needs an upload in `sandboxes/`, which the backup lacks.
    old_upload: bool,
    state: String,
    counts: BTreeMap<String, u32>,
    /// The output of its first job.
    output: String,
}

type Recipients = Arc<Mutex<Vec<String>>>;

/// Starts a mail relay, and returns its URL. Unlike a webhook's port, the relay's is not stored in the sample.
async fn relay(recipients: Recipients) -> String {
    async fn serve(stream: TcpStream, recipients: Recipients) -> std::io::Result<()> {
        let (read, mut write) = stream.into_split();
        let (mut lines, mut recipient) = (BufReader::new(read).lines(), String::new());
        write.write_all(b"220 relay\r\n").await?;
        while let Some(line) = lines.next_line().await? {
            if let Some(address) = line.strip_prefix("RCPT TO:") {
                recipient = address.trim_matches(['<', '>']).to_owned();
            } else if line == "DATA" {
                write.write_all(b"354 go on\r\n").await?;
                while lines.next_line().await?.is_some_and(|line| line != ".") {}
                recipients.lock().unwrap().push(recipient.clone());
            }
            write.write_all(b"250 ok\r\n").await?;
        }
        Ok(())
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("smtp://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, recipients.clone()));
        }
    });
    url
}

/// Three nodes that have no data yet.
async fn prepare(sample: &str) -> (LocalCluster, Expected, Recipients) {
    let expected = std::fs::read(checkout().join(format!("tests/formats/{sample}/expected.json"))).unwrap();
    let (mut expected, recipients): (Expected, _) = (serde_json::from_slice(&expected).unwrap(), Recipients::default());
    expected.panda_tasks.iter_mut().for_each(|task| task.ignore_corrected_fields(sample));
    let mut env = clock_at(expected.killed_s + 1).await;
    let relay = relay(recipients.clone()).await;
    let mail = [("NOTIFY", "@example.org"), ("MAIL_SERVER", &relay), ("MAIL_FROM", "moso@example.org")];
    env.extend(mail.map(|(key, value)| (format!("MOSO_NODE_{key}"), value.to_owned())));
    let options = LocalOptions { shards: 2, cluster: "sample".into(), env, ..LocalOptions::default() };
    (LocalCluster::prepare(options).unwrap(), expected, recipients)
}

async fn continues_in_place(sample: &str) {
    let (nodes, expected, recipients) = prepare(sample).await;
    unpack(sample, "nodes", nodes.folder()).await;
    finishes(start(nodes).await, expected, recipients).await;
}

async fn continues_after_a_restore(sample: &str) {
    let (nodes, mut expected, recipients) = prepare(sample).await;
    let backup = tempfile::tempdir().unwrap();
    unpack(sample, "backup", backup.path()).await;
    expected.tasks.retain(|task| task.in_backup);
    let mut without_upload: Vec<u64> =
        expected.tasks.extract_if(.., |task| task.old_upload).map(|task| task.id).collect();
    without_upload.extend(expected.panda_tasks.extract_if(.., |task| task.old_upload).map(|task| task.id));
    expected.panda_tasks.iter_mut().for_each(|task| task.is_restored = true);
    migration::restore_all(backup.path(), &nodes, without_upload.clone()).await;
    let cluster = start(nodes).await;
    for task in without_upload {
        cluster.act(Selector { tasks: vec![task], ..Selector::default() }, Action::Kill(Kill::default())).await;
        cluster.ended_task(task).await;
    }
    finishes(cluster, expected, recipients).await;
}

async fn finishes(cluster: Cluster, expected: Expected, recipients: Recipients) {
    let workers = ["NOW", "LATER"].map(|queue| worker(&cluster, queue, "4"));
    for task in &expected.panda_tasks {
        task.complete(&cluster.nodes.panda_addrs()[0]).await;
    }
    for task in &expected.tasks {
        // Held tasks never end.
        let view = match task.name.starts_with("hold") {
            true => cluster.task(task.id).await,
            false => cluster.ended_task(task.id).await,
        };
        let recorded = task.counts.iter().map(|(state, jobs)| (state.as_str(), *jobs)).collect();
        assert_eq!((&view.name, &view.state, counts(&view)), (&task.name, &task.state, recorded), "{view:?}");
        assert_eq!(cluster.job(view.first_job_id).await.output, task.output, "{task:?}");
    }
    let has_arrived = |address| recipients.lock().unwrap().contains(address);
    until("the notifications arrive", async || expected.mails.iter().all(has_arrived)).await;
    drop(workers);
    migration::nothing_old_is_left(&cluster).await;
    replicas_agree(cluster).await;
    // A change of leader may repeat a notification, but not one whose delivery the sample records.
    let mut recipients = recipients.lock().unwrap();
    recipients.sort();
    recipients.dedup();
    assert_eq!(*recipients, expected.mails);
}

/// Only replicas at the same entry can be compared. A leader may log one more while the nodes stop, so this repeats the stop
/// until none has. Any difference fails at once.
async fn replicas_agree(mut cluster: Cluster) {
    let began = Instant::now();
    loop {
        eventually("every replica has the whole log", async || {
            cluster
                .nodes
                .view(1)
                .await
                .filter(|view| view.shards.iter().all(|shard| shard.leader > 0 && shard.lag == 0))
        })
        .await;
        cluster.nodes.stop().await.unwrap();
        let folders = [1, 2, 3].map(|node| cluster.nodes.data(node));
        let verified = run(Command::new(program("moso-node")).arg("verify").args(folders)).await;
        assert_eq!(verified.code, Some(0), "{}", verified.stdout);
        if (0..=2).all(|shard| verified.stdout.contains(&format!("shard {shard}: 3 replicas agree"))) {
            return;
        }
        assert!(began.elapsed() < crate::common::DEADLINE, "{}", verified.stdout);
        cluster.nodes.start_nodes().await.unwrap();
    }
}

macro_rules! samples {
    ($($name:ident: $sample:literal,)*) => {$(
        mod $name {
            use super::*;

            #[needs(faketime)]
            #[tokio::test]
            async fn the_work_ends_as_recorded_in_place() {
                continues_in_place($sample).await;
            }

            #[needs(faketime)]
            #[tokio::test]
            async fn the_work_ends_as_recorded_after_a_restore() {
                continues_after_a_restore($sample).await;
            }
        }
    )*};
}

samples! {
    v0_1: "v0.1/cluster",
    v0_2: "v0.2/cluster",
    v0_3: "v0.3/cluster",
    v0_4: "v0.4/cluster",
    v0_5: "v0.5/cluster",
    v0_5_at_level_1: "v0.5/cluster-level-1",
    v0_5_raised_from_level_1: "v0.5/cluster-raised",
}
