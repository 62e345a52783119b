//! `formats/v0.4/node` comes from one node with one shard and log segments of 1 MiB, after this work was submitted:
//!
//! | Queue | Work |
//! |---|---|
//! | `done` | A typed job, which has finished with the output `hello` |
//! | `typed` | 600 waiting typed jobs with unique keys. The bodies of the first ones are in retained log segments |
//! | `WAIT` | The paused schedule `tick`, which runs `echo tick` every five seconds |
//! | `GRID` | A PanDA task with four jobs of ten events, of which two have finished, and a child that reads its outputs |
//!
//! The child has `nFilesPerJob` 2, and `nEventsPerJob` and `nEventsPerInputFile` 10. That release gave each job one file.

use super::{continue_work, verify};
use crate::common::{Cluster, counts, eventually, http, take};
use crate::panda::files::update;
use moso_client::v1::TaskSpec;
use moso_client::{JobKind, Submission};
use moso_needs::needs;
use serde::{Deserialize, Serialize};
use serde_json::json;

const FINISHED: u64 = 1_099_511_627_778;
const FIRST_WAITING: u64 = 1_099_511_627_780;
const PARENT: u64 = 1_099_511_628_979;
const CHILD: u64 = 1_099_511_694_516;

#[derive(Serialize, Deserialize)]
struct Echo(String);

impl JobKind for Echo {
    const NAME: &str = "echo";
    type Output = String;
}

#[tokio::test]
async fn the_data_directory_and_the_backup_have_the_state_that_it_wrote() {
    verify("v0.4", "version 10, digest d36a6a871efe5c29", "604 jobs live, 3 jobs archived", "d13ab3d3567f1f54").await;
}

#[needs(faketime)]
#[tokio::test]
async fn its_work_goes_on_in_place_and_after_a_restore() {
    continue_work("v0.4", 1_798_834_670, async |cluster| {
        typed_jobs_are_whole(&cluster).await;
        the_schedule_fires(&cluster).await;
        the_chain_keeps_its_jobs(&cluster).await;
    })
    .await;
}

async fn typed_jobs_are_whole(cluster: &Cluster) {
    let finished = cluster.client.queue("done").job::<Echo>(FINISHED).await.unwrap();
    assert_eq!(finished.output().await.unwrap(), "hello");
    let leases = take(&mut cluster.session("w").await, "typed", 600).await;
    for lease in &leases {
        // Each job has a task, which takes a number too.
        let text = format!("{:04}", (lease.job_id - FIRST_WAITING) / 2).repeat(1_500);
        assert!(lease.body == json!(text).to_string(), "job {} has another body", lease.job_id);
    }
    the_key_is_still_held(cluster, &leases[0].body_type).await;
}

async fn the_key_is_still_held(cluster: &Cluster, body_type: &str) {
    let holder = cluster.task(FIRST_WAITING - 1).await;
    assert_eq!(holder.unique_key, "key0");
    let (owner, unique_key) = (holder.owner, holder.unique_key);
    let spec = TaskSpec { owner, unique_key, body_type: body_type.into(), ..crate::common::task("typed") };
    // The ID must have the time of the node, whose clock is set back.
    let mut id = [7; 16];
    id[..6].copy_from_slice(&cluster.client.status().await.unwrap().time_ms.to_be_bytes()[2..]);
    let again = cluster.client.submit(Submission::new(spec).job("x").with_id(id)).await.unwrap();
    assert_eq!((again.duplicate, again.task_id), (true, FIRST_WAITING - 1));
}

async fn the_schedule_fires(cluster: &Cluster) {
    let schedule = cluster.client.schedule("tick").owner("ann");
    assert!(schedule.info().await.unwrap().paused);
    schedule.resume().await.unwrap();
    let _worker = crate::workers::worker(cluster, "WAIT", "1");
    let task = eventually("the schedule fires", async || schedule.info().await.unwrap().last_task_id).await;
    assert_eq!(cluster.job(cluster.ended_task(task).await.first_job_id).await.output, "tick\n");
}

async fn the_chain_keeps_its_jobs(cluster: &Cluster) {
    let address = &cluster.nodes.panda_addrs()[0];
    let acquire = async |task: u64| {
        let wanted = json!({"site_name": "GRID", "prod_source_label": "user", "task_id": task});
        let ask = async || http::post(address, "/api/v1/pilot/acquire_jobs", &wanted).await.json();
        eventually("a job comes", async || ask().await["data"]["jobs"].get(0).cloned()).await
    };
    let mut written = vec!["gen.000001".to_owned(), "gen.000002".to_owned()];
    for _ in 0..2 {
        let job = acquire(PARENT).await;
        let name = job["outFiles"].as_str().unwrap();
        let report = json!({name: {"fsize": 100, "nentries": 10}}).to_string();
        update(address, &job, json!({"job_status": "finished", "job_output_report": report})).await;
        written.push(name.to_owned());
    }
    for name in written {
        let job = acquire(CHILD).await;
        assert_eq!(job["jobPars"], format!("{name} 10"));
        update(address, &job, json!({"job_status": "finished"})).await;
    }
    assert_eq!(counts(&cluster.ended_task(CHILD).await), [("finished", 4)].into());
}
