//! Today's node continues the work in the data directories and backups that releases wrote.

mod killed;
mod v0_3;
mod v0_4;
mod v0_5;

use super::backup::{moso, restore};
use crate::common::{Cluster, checkout, nowhere, program, run, until};
use moso_local::{LocalCluster, LocalOptions};
use moso_proto::view::Cluster as View;
use std::path::Path;
use tokio::process::Command;

async fn unpack(sample: &str, name: &str, to: &Path) {
    let archive = checkout().join(format!("tests/formats/{sample}/{name}.tar.gz"));
    let unpacked = run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(to)).await;
    assert_eq!(unpacked.code, Some(0), "{unpacked:?}");
}

/// Compares both with what the released `moso-node verify` printed about the meta group and the only shard.
async fn verify(version: &str, meta: &str, jobs: &str, digest: &str) {
    let (data, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    unpack(version, "node/data", data.path()).await;
    let verified = run(Command::new(program("moso-node")).arg("verify").arg(data.path())).await;
    let lines = [meta, &format!("{jobs}, digest {digest}")];
    assert!(verified.code == Some(0) && lines.iter().all(|line| verified.stdout.contains(line)), "{verified:?}");
    unpack(version, "node/backup", backup.path()).await;
    let verified = moso(&nowhere().to_string(), &["backup", "verify", backup.path().to_str().unwrap()]).await;
    assert_eq!(verified.json()["parts"][1]["digest"], digest);
}

/// Sets the nodes' clocks back to `written_s`, a Unix time just after a sample was written, because its jobs and uploads
/// would have expired by now.
async fn clock_at(written_s: i64) -> Vec<(String, String)> {
    let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])).await.stdout;
    let offset = format!("{:+}", written_s - crate::common::now_ms() as i64 / 1_000);
    let env = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME", &offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    ];
    env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
}

/// Runs `check` on a node with the data directory, and on one that was restored from the backup.
async fn continue_work(version: &str, written_s: i64, check: impl AsyncFn(Cluster)) {
    let env = clock_at(written_s).await;
    let options = LocalOptions { nodes: 1, shards: 1, cluster: "sample".into(), env, ..LocalOptions::default() };

    let in_place = LocalCluster::prepare(options.clone()).unwrap();
    unpack(version, "node/data", &in_place.data(1)).await;
    check(start(in_place).await).await;

    let (restored, backup) = (LocalCluster::prepare(options).unwrap(), tempfile::tempdir().unwrap());
    unpack(version, "node/backup", backup.path()).await;
    assert_eq!(restore(backup.path(), &restored.config(1)).await.code, Some(0));
    check(start(restored).await).await;
}

async fn start(mut nodes: LocalCluster) -> Cluster {
    nodes.start_nodes().await.unwrap();
    // Until the nodes have announced their new addresses, the cluster would send clients to those in the sample.
    for node in 1..=nodes.nodes() {
        let is_new = |view: View| view.nodes.into_iter().map(|node| node.api).eq(nodes.addrs());
        until("the node knows the new addresses", async || nodes.view(node).await.is_some_and(is_new)).await;
    }
    Cluster::of(nodes).await
}
