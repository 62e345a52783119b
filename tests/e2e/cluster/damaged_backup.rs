//! A backup that `create` or `verify` accepts can be restored.

use super::backup::{moso, restored_with};
use crate::common::{Cluster, in_shard, task};
use moso_client::Submission;
use moso_client::v1::{JobSpec, Steps, TaskSpec};
use moso_local::LocalOptions;
use moso_proto::backup::{Backup, LIST};
use rand::{Rng as _, SeedableRng as _};
use std::cell::Cell;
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

/// Uploads a file, and submits a plain task or one with steps that needs it. Returns the task and the file.
async fn submit_with_file(cluster: &Cluster, content: Vec<u8>, is_plain: bool, shard: u16) -> (u64, String, Vec<u8>) {
    let name = cluster.client.put_file(content.clone().into()).await.unwrap().name;
    let files = vec![name.clone()];
    let submission = if is_plain {
        Submission::new(TaskSpec { files, ..task("Q") })
    } else {
        Submission::new(task("Q")).steps(Steps { files, ..Steps::default() })
    };
    (cluster.client.submit(in_shard(submission.array(1), shard)).await.unwrap().task_id, name, content)
}

#[tokio::test]
async fn a_backup_has_the_uploads_of_tasks_that_are_submitted_meanwhile() {
    let options = || LocalOptions { nodes: 1, shards: 4, ..LocalOptions::default() };
    let cluster = Cluster::start_with(options()).await;
    cluster.queue("Q").await;
    let unknown = TaskSpec { files: vec!["unknown.moso".into()], ..task("Q") };
    let refusal = cluster.client.submit(Submission::new(unknown).array(1)).await.unwrap_err().to_string();
    assert!(refusal.contains("no file named"), "{refusal}");
    let (address, folder) = (cluster.nodes.addrs().remove(0), tempfile::tempdir().unwrap());
    let backup = async |verb: &str, dir: &Path| moso(&address, &["backup", verb, dir.to_str().unwrap()]).await;
    let [empty, full] = ["empty", "full"].map(|name| folder.path().join(name));
    backup("create", &empty).await.json();

    let (mut tasks, is_done) = (Vec::new(), Cell::new(false));
    for shard in (1..=4).cycle().take(60) {
        tasks.push(submit_with_file(&cluster, vec![1], false, shard).await);
    }
    let submit = async {
        for n in (0..400_u16).take_while(|_| !is_done.get()) {
            // Some have several chunks.
            let content = vec![n as u8; if n % 7 == 0 { 300_000 } else { 10 }];
            tasks.push(submit_with_file(&cluster, content, n % 2 == 0, n / 2 % 4 + 1).await);
        }
    };
    let create = async {
        backup("create", &full).await.json();
        is_done.set(true);
    };
    tokio::join!(submit, create);
    backup("verify", &full).await.json();
    let copy = restored_with(&full, options()).await;
    for (task, name, content) in tasks {
        if copy.client.task(task).await.is_ok() {
            assert!(copy.client.files_of(task).await.unwrap().iter().any(|file| file.name == name), "task {task}");
            assert!(copy.client.get_file(&name, 0, 0).await.unwrap() == content, "task {task}");
        }
    }

    // Shard 1 from before the uploads.
    let [old, mut manifest] = [&empty, &full].map(|dir| Backup::parse(&fs::read(dir.join(LIST)).unwrap()).unwrap());
    manifest.parts[1] = old.parts[1].clone();
    fs::remove_dir_all(full.join("shard-1")).unwrap();
    fs::rename(empty.join("shard-1"), full.join("shard-1")).unwrap();
    fs::write(full.join(LIST), manifest.seal()).unwrap();
    backup("verify", &full).await.refused(&["lacks uploaded files", "task "]);
}
