//! Today's node continues the work in the data directory and in the backup that v0.3 wrote.
//!
//! `formats/v0.3/node` comes from one node with one shard, after these tasks were submitted:
//!
//! | name | what happened |
//! |---|---|
//! | `finishes` | its 4 jobs finished |
//! | `fails` | its 2 jobs failed twice, with exit code 7 |
//! | `built` | has the key `key7`, and waits with an uploaded file, a build and 3 jobs |
//! | `after` | waits for `built` in a pool, with 10 jobs, 2 of them scouts |
//! | `killed` | its 3 jobs were killed |
//! | `user.ann.sample/` | came from a PanDA client, and a pilot holds 1 of its 2 jobs |

use super::backup::{moso, restore};
use crate::common::{Cluster, checkout, counts, nowhere, program, run};
use moso_local::{LocalCluster, LocalOptions};
use moso_needs::needs;
use std::path::Path;
use tokio::process::Command;

const FINISHES: u64 = 1_099_511_627_777;
const FAILS: u64 = 1_099_511_693_314;
const BUILT: u64 = 1_099_511_758_851;
const AFTER: u64 = 1_099_511_825_413;
const KILLED: u64 = 1_099_511_890_950;
const OF_PANDA: u64 = 1_099_511_956_487;
/// A minute after the files were written, in Unix time.
const WRITTEN_S: i64 = 1_798_601_820;

async fn unpack(name: &str, to: &Path) {
    let archive = checkout().join("tests/formats/v0.3/node").join(name);
    let unpacked = run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(to)).await;
    assert_eq!(unpacked.code, Some(0), "{unpacked:?}");
}

#[tokio::test]
async fn the_data_directory_and_the_backup_of_v0_3_have_the_state_that_it_wrote() {
    let (data, backup) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    unpack("data.tar.gz", data.path()).await;
    let verified = run(Command::new(program("moso-node")).arg("verify").arg(data.path())).await;
    // As the released `moso-node verify` printed them.
    let lines = ["version 9, digest 429cabb734480633", "16 jobs live, 6 jobs archived, digest 6c20dec1de96851c"];
    assert!(verified.code == Some(0) && lines.iter().all(|line| verified.stdout.contains(line)), "{verified:?}");
    unpack("backup.tar.gz", backup.path()).await;
    let verified = moso(&nowhere().to_string(), &["backup", "verify", backup.path().to_str().unwrap()]).await;
    assert_eq!(verified.json()["parts"][1]["digest"], "6c20dec1de96851c");
}

/// The node's clock is set back, because the jobs would have timed out or been forgotten by now.
#[needs(faketime)]
#[tokio::test]
async fn the_tasks_of_v0_3_go_on_in_place_and_after_a_restore() {
    let library = run(Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])).await.stdout;
    let offset = format!("{:+}", WRITTEN_S - crate::common::now_ms() as i64 / 1_000);
    let env = [
        ("LD_PRELOAD", library.trim()),
        ("FAKETIME", &offset),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
    ];
    let env = env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let options = LocalOptions { nodes: 1, shards: 1, cluster: "sample".into(), env, ..LocalOptions::default() };

    let in_place = LocalCluster::prepare(options.clone()).unwrap();
    unpack("data.tar.gz", &in_place.data(1)).await;
    goes_on(in_place).await;

    let (restored, backup) = (LocalCluster::prepare(options).unwrap(), tempfile::tempdir().unwrap());
    unpack("backup.tar.gz", backup.path()).await;
    assert_eq!(restore(backup.path(), &restored.config(1)).await.code, Some(0));
    goes_on(restored).await;
}

async fn goes_on(mut nodes: LocalCluster) {
    nodes.start_nodes().await.unwrap();
    // Until the node has announced its new address, the cluster would send clients to the one in the sample.
    let has_moved = async || nodes.view(1).await.is_some_and(|view| view.nodes[0].api == nodes.addrs()[0]);
    crate::common::until("the cluster knows the node's address", has_moved).await;
    let cluster = Cluster::of(nodes).await;
    for (task, state) in [(FINISHES, "done"), (FAILS, "failed"), (AFTER, "pending"), (KILLED, "aborted")] {
        assert_eq!(cluster.task(task).await.state, state);
    }
    assert_eq!(cluster.job(FINISHES + 4).await.output, "job 3\n");
    assert_eq!(
        cluster.job(FAILS + 1).await.attempts.iter().map(|attempt| attempt.exit_code).collect::<Vec<_>>(),
        [7, 7]
    );
    assert_eq!(counts(&cluster.task(OF_PANDA).await), [("activated", 1), ("sent", 1)].into());

    let _worker = crate::workers::worker(&cluster, "WAIT", "2");
    assert_eq!(counts(&cluster.ended_task(AFTER).await), [("finished", 10)].into());
    assert_eq!(cluster.job(cluster.task(BUILT).await.first_job_id).await.output, "from the bundle\n");
}
