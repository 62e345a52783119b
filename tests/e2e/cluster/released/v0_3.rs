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

use super::{continue_work, verify};
use crate::common::{Cluster, counts};
use moso_needs::needs;

const FINISHES: u64 = 1_099_511_627_777;
const FAILS: u64 = 1_099_511_693_314;
const BUILT: u64 = 1_099_511_758_851;
const AFTER: u64 = 1_099_511_825_413;
const KILLED: u64 = 1_099_511_890_950;
const OF_PANDA: u64 = 1_099_511_956_487;

#[tokio::test]
async fn the_data_directory_and_the_backup_have_the_state_that_it_wrote() {
    verify("v0.3", "version 9, digest 429cabb734480633", "16 jobs live, 6 jobs archived", "6c20dec1de96851c").await;
}

#[needs(faketime)]
#[tokio::test]
async fn its_tasks_go_on_in_place_and_after_a_restore() {
    continue_work("v0.3", 1_798_601_820, goes_on).await;
}

async fn goes_on(cluster: Cluster) {
    for (task, state) in [(FINISHES, "done"), (FAILS, "failed"), (AFTER, "pending"), (KILLED, "aborted")] {
        assert_eq!(cluster.task(task).await.state, state);
    }
    assert_eq!(cluster.job(FINISHES + 4).await.output, "job 3\n");
    assert_eq!(
        cluster.job(FAILS + 1).await.attempts.iter().map(|attempt| attempt.exit_code).collect::<Vec<_>>(),
        [7, 7]
    );
    assert_eq!(counts(&cluster.task(OF_PANDA).await), [("activated", 1), ("running", 1)].into());

    let _worker = crate::workers::worker(&cluster, "WAIT", "2");
    assert_eq!(counts(&cluster.ended_task(AFTER).await), [("finished", 10)].into());
    assert_eq!(cluster.job(cluster.task(BUILT).await.first_job_id).await.output, "from the bundle\n");
}
