//! A backup that `create` or `verify` accepts can be restored.

use super::backup::moso;
use crate::common::{Cluster, task};
use moso_client::v1::JobSpec;
use moso_local::LocalOptions;
use moso_proto::backup::{Backup, LIST};
use rand::{RngCore as _, SeedableRng as _};
use std::fs;
use std::path::{Path, PathBuf};

/// Flips a bit in the largest table of a state. That one has the inline bodies, which a starting node does not read.
pub fn damage(state: &Path) -> PathBuf {
    let files = fs::read_dir(state).unwrap().map(|entry| entry.unwrap().path());
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&table).unwrap();
    let third = bytes.len() / 3;
    bytes[third] ^= 1;
    fs::write(&table, bytes).unwrap();
    table
}

/// Submits 20 jobs to the new queue Q, and returns their bodies, which stay in the log. Another queue gets 800 jobs
/// whose bodies are small enough to be stored in a table.
pub async fn submit_noise(cluster: &Cluster) -> Vec<u8> {
    cluster.queue("Q").await;
    let mut noise = vec![0; 200_000];
    rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut noise);
    let jobs = noise.chunks(10_000).map(|body| JobSpec { body: body.to_vec().into(), ..JobSpec::default() });
    cluster.submit(task("Q"), jobs.collect()).await;
    cluster.queue("SMALL").await;
    let jobs = noise.chunks(250).map(|body| JobSpec { body: body.to_vec().into(), ..JobSpec::default() });
    cluster.submit(task("SMALL"), jobs.collect()).await;
    noise
}

#[tokio::test]
async fn a_damaged_table_is_neither_backed_up_nor_verified() {
    let mut cluster = Cluster::start_with(LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }).await;
    submit_noise(&cluster).await;
    let (address, folder) = (cluster.nodes.addrs().remove(0), tempfile::tempdir().unwrap());
    let backup = async |verb: &str, dir: &Path| moso(&address, &["backup", verb, dir.to_str().unwrap()]).await;

    // As older versions made it: the manifest has the checksum of the damaged file.
    let old = folder.path().join("old");
    backup("create", &old).await.json();
    let table = damage(&old.join("shard-1"));
    let mut manifest = Backup::parse(&fs::read(old.join(LIST)).unwrap()).unwrap();
    let file = manifest.parts[1].files.iter_mut().find(|file| table.ends_with(&file.name)).unwrap();
    file.crc32c = crc32c::crc32c(&fs::read(&table).unwrap());
    fs::write(old.join(LIST), manifest.seal()).unwrap();
    backup("verify", &old).await.refused(&["shard 1", "block checksum mismatch"]);

    assert!(cluster.nodes.stop_node(1).await.unwrap());
    damage(&cluster.nodes.data(1).join("shards/1-4294967297"));
    cluster.nodes.restart(1).await.unwrap();
    backup("create", &folder.path().join("new")).await.refused(&["damaged", "moso doctor"]);
}
