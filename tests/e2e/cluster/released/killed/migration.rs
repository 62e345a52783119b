//! Uploads and notifications that a release kept outside the shards.

use super::{clock_at, finishes, prepare, start, unpack};
use crate::cluster::backup::restore;
use crate::common::{Cluster, program, run, until};
use moso_local::LocalCluster;
use moso_needs::needs;
use moso_proto::backup::Backup;
use moso_proto::object::kind;
use moso_queue::meta::MetaMachine;
use moso_store::{SharedRocks, StateStore, sandboxes_dir};
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::process::Command;

fn files_in(data: &Path) -> Vec<PathBuf> {
    fs::read_dir(sandboxes_dir(data)).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Makes a backup with a client that has this environment, and checks that its meta group has no old objects.
async fn back_up(cluster: &Cluster, env: Vec<(String, String)>) -> TempDir {
    let (backup, mut create) = (tempfile::tempdir().unwrap(), Command::new(program("moso")));
    create.envs(env).args(["--connect", &cluster.nodes.addrs().join(","), "backup", "create"]).arg(backup.path());
    let created = run(&mut create).await;
    assert_eq!(created.code, Some(0), "{created:?}");
    let shared = SharedRocks::new(&Default::default()).unwrap();
    let store = StateStore::open_read_only(&backup.path().join(Backup::folder(0)), 0, &shared).unwrap();
    let meta = MetaMachine::load(store.records().unwrap().into_iter()).unwrap();
    // The claim of a task's name has the same kind as an upload.
    let uploads = meta.list(kind::PANDA_FILE).filter(|object| !object.json.contains("\"claims\""));
    let old: Vec<_> = uploads.chain(meta.list(kind::NOTIFY)).collect();
    assert!(old.is_empty(), "{old:?}");
    backup
}

pub async fn nothing_old_is_left(cluster: &Cluster) {
    until("the old files are deleted", async || (1..=3).all(|node| files_in(&cluster.nodes.data(node)).is_empty()))
        .await;
    back_up(cluster, Vec::new()).await;
}

/// Restores a backup on all nodes, each of which must warn of these tasks and no others.
pub async fn restore_all(backup: &Path, nodes: &LocalCluster, mut without_upload: Vec<u64>) {
    without_upload.sort_unstable();
    for node in 1..=nodes.nodes() {
        let restored = restore(backup, &nodes.config(node)).await;
        assert_eq!(restored.code, Some(0), "{restored:?}");
        let named = restored.stderr.split_once("without them: ").map(|(_, rest)| rest.split('.').next().unwrap());
        let named: Vec<u64> = named.iter().flat_map(|ids| ids.split(", ")).map(|id| id.parse().unwrap()).collect();
        assert_eq!(named, without_upload, "{restored:?}");
    }
}

#[needs(faketime)]
#[tokio::test]
async fn the_first_backup_after_an_upgrade_has_them() {
    let sample = "v0.5/cluster-raised";
    let ((upgraded, _, mailed_before), (nodes, mut expected, recipients)) =
        (prepare(sample).await, prepare(sample).await);
    expected.panda_tasks.retain(|task| task.old_upload);
    assert!(expected.tasks.iter().any(|task| task.old_upload) && !expected.panda_tasks.is_empty());
    let env = clock_at(expected.killed_s + 1).await;
    unpack(sample, "nodes", upgraded.folder()).await;
    let upgraded = start(upgraded).await;
    let backup = back_up(&upgraded, env).await;
    drop(upgraded);
    recipients.lock().unwrap().extend(mailed_before.lock().unwrap().drain(..));
    restore_all(backup.path(), &nodes, Vec::new()).await;
    finishes(start(nodes).await, expected, recipients).await;
}

#[needs(faketime)]
#[tokio::test]
async fn files_that_are_copied_to_one_restored_node_complete_an_old_backup() {
    let sample = "v0.5/cluster-level-1";
    let (nodes, mut expected, recipients) = prepare(sample).await;
    let (backup, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    unpack(sample, "backup", backup.path()).await;
    unpack(sample, "nodes", old.path()).await;
    expected.tasks.retain(|task| task.in_backup);
    let without_upload: Vec<u64> = expected.tasks.iter().filter(|task| task.old_upload).map(|task| task.id).collect();
    assert!(!without_upload.is_empty());
    restore_all(backup.path(), &nodes, without_upload).await;
    for file in (1..=3).flat_map(|node| files_in(&old.path().join(format!("node-{node}")))) {
        fs::copy(&file, sandboxes_dir(&nodes.data(3)).join(file.file_name().unwrap())).unwrap();
    }
    finishes(start(nodes).await, expected, recipients).await;
}
