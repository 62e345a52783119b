//! `formats/v0.5/node` comes from one node with one shard and log segments of 1 MiB, after this work was submitted:
//!
//! | Queue | Work |
//! |---|---|
//! | `FAIL` | Three commands that have failed in the same way, of which the first was deleted, and one that has finished |
//! | `RANK` | Two waiting arrays of two jobs. The second has rank 1 |
//! | `BODIES` | 80 waiting jobs. Their bodies are in log segments, and in the backup's body file |
//! | `GRID` | A PanDA task over a list of six files, with two for each job. The first job has finished |

use super::{continue_work, verify};
use crate::common::{Cluster, counts, take, take_one};
use crate::panda::files::{acquired_at, update};
use moso_needs::needs;
use serde_json::json;

const DELETED: u64 = 1_099_511_627_778;
const RANKED: u64 = 1_099_511_824_390;
const OVER_FILES: u64 = 1_099_514_511_447;

#[tokio::test]
async fn the_data_directory_and_the_backup_have_the_state_that_it_wrote() {
    verify("v0.5", "version 13, digest 70315eefb7d8fe0b", "86 jobs live, 4 jobs archived", "5d9fef799e59dd73").await;
}

#[needs(faketime)]
#[tokio::test]
async fn its_work_goes_on_in_place_and_after_a_restore() {
    continue_work("v0.5", 1_798_965_197, async |cluster| {
        failures_are_found_and_retried(&cluster).await;
        assert_eq!(cluster.client.task(RANKED).await.unwrap().rank, 1);
        assert_eq!(take_one(&mut cluster.session("w").await, "RANK").await.task_id, RANKED);
        bodies_are_whole(&cluster).await;
        the_remaining_files_are_read(&cluster).await;
    })
    .await;
}

async fn failures_are_found_and_retried(cluster: &Cluster) {
    assert!(cluster.client.job(DELETED).await.is_err());
    let jobs = cluster.client.queue("FAIL").jobs();
    let groups = jobs.failures().await.unwrap();
    assert!(matches!(&groups[..], [only] if only.jobs == 2), "{groups:?}");
    jobs.failure(&groups[0].failure).retry().await.unwrap();
    for lease in take(&mut cluster.session("w").await, "FAIL", 2).await {
        assert!(String::from_utf8_lossy(&lease.body).contains("cannot read input"), "{lease:?}");
    }
}

async fn bodies_are_whole(cluster: &Cluster) {
    let mut leases = take(&mut cluster.session("w").await, "BODIES", 80).await;
    leases.sort_by_key(|lease| lease.job_id);
    for (number, lease) in leases.iter().enumerate() {
        assert!(lease.body == format!("{number:04}").repeat(12_000), "job {} has another body", lease.job_id);
    }
}

async fn the_remaining_files_are_read(cluster: &Cluster) {
    let address = &cluster.nodes.panda_addrs()[0];
    for files in ["['in2', 'in3']", "['in4', 'in5']"] {
        let job = acquired_at(address, "GRID").await;
        assert_eq!(job["jobPars"], files);
        update(address, &job, json!({"job_status": "finished"})).await;
    }
    assert_eq!(counts(&cluster.ended_task(OVER_FILES).await), [("finished", 3)].into());
}
