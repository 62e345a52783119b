//! Today's node continues the work in the data directories and backups that releases wrote.

mod v0_3;
mod v0_4;
mod v0_5;

use super::backup::{moso, restore};
use crate::common::{Cluster, checkout, nowhere, program, run};
use moso_local::{LocalCluster, LocalOptions};
use std::path::Path;
use tokio::process::Command;

async fn unpack(version: &str, name: &str, to: &Path) {
    let archive = checkout().join(format!("tests/formats/{version}/node/{name}.tar.gz"));
    let unpacked = run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(to)).await;
    assert_eq!(unpacked.code, Some(0), "{unpacked:?}");
}

/// Compares both with what the released `moso-node verify` printed about the meta group and the only shard.
async fn verify(version: &str, meta: &str, jobs: &str, digest: &str) {
    let (data, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    unpack(version, "data", data.path()).await;
    let verified = run(Command::new(program("moso-node")).arg("verify").arg(data.path())).await;
    let lines = [meta, &format!("{jobs}, digest {digest}")];
    assert!(verified.code == Some(0) && lines.iter().all(|line| verified.stdout.contains(line)), "{verified:?}");
    unpack(version, "backup", backup.path()).await;
    let verified = moso(&nowhere().to_string(), &["backup", "verify", backup.path().to_str().unwrap()]).await;
    assert_eq!(verified.json()["parts"][1]["digest"], digest);
}

/// Runs `check` on a node with the data directory, and on one that was restored from the backup. Their clocks are set
/// back to `written_s`, a Unix time just after the files were written, because the jobs would have expired by now.
async fn continue_work(version: &str, written_s: i64, check: impl AsyncFn(Cluster)) {
    let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])).await.stdout;
    let offset = format!("{:+}", written_s - crate::common::now_ms() as i64 / 1_000);
    let env = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME", &offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let options = LocalOptions { nodes: 1, shards: 1, cluster: "sample".into(), env, ..LocalOptions::default() };

    let in_place = LocalCluster::prepare(options.clone()).unwrap();
    unpack(version, "data", &in_place.data(1)).await;
    check(start(in_place).await).await;

    let (restored, backup) = (LocalCluster::prepare(options).unwrap(), tempfile::tempdir().unwrap());
    unpack(version, "backup", backup.path()).await;
    assert_eq!(restore(backup.path(), &restored.config(1)).await.code, Some(0));
    check(start(restored).await).await;
}

async fn start(mut nodes: LocalCluster) -> Cluster {
    nodes.start_nodes().await.unwrap();
    // Until the node has announced its new address, the cluster would send clients to the one in the sample.
    let has_moved = async || nodes.view(1).await.is_some_and(|view| view.nodes[0].api == nodes.addrs()[0]);
    crate::common::until("the cluster knows the node's address", has_moved).await;
    Cluster::of(nodes).await
}
