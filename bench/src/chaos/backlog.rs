//! Jobs with large bodies and a slow worker. They wait for so long that the nodes store them and truncate their log
//! entries. The driver's ledger checks them.

use super::load::{Load, Phase, endless};
use crate::driver::ledger::End;
use crate::driver::run::Run;
use crate::driver::work::worker;
use crate::workloads::body::Bodies;
use crate::workloads::plain::{Plain, Tasks, task};
use moso_client::Client;
use moso_client::v1::TaskSpec;
use std::sync::Arc;
use std::time::Duration;

/// Twenty jobs arrive each second and four leave, so those with a low priority wait until the run ends.
const PACE: Duration = Duration::from_millis(200);
const TASK_JOBS: u32 = 4;
const SLOTS: u32 = 32;
const JOB_TIME: Duration = Duration::from_secs(8);
/// Few enough jobs to drain within seconds.
const WAITING_MAX: u64 = 2_000;

/// Submits until the load ends. The worker then runs the remaining jobs as fast as possible.
pub(super) async fn produce(load: Arc<Load>, run: Arc<Run>, queue: String, workers: Client) {
    let course = Box::new(|_, _| (JOB_TIME, End::Finished));
    let plain = Arc::new(Plain { bodies: Bodies(1_024..=8_192), course, ..Plain::new(&run, TASK_JOBS, 0) });
    plain.start_worker(worker(&workers, 1_000, SLOTS).queue(&queue));
    let task = Box::new(move |nth| {
        let (owner, priority) = ("chaos".to_owned(), 990 + (nth * 7 % 11) as i32);
        TaskSpec { owner, group: String::new(), priority, retry: Some(endless()), ..task(&queue) }
    });
    let tasks = Tasks { task, ..Tasks::new(load.client.clone(), &[]) };
    run.sleep_until(Duration::ZERO).await;
    while load.phase() == Phase::Load {
        if run.tally().due_to_run() < WAITING_MAX
            && let Err(error) = plain.send(&tasks, plain.batches.next(), TASK_JOBS, run.clock()).await
        {
            tracing::debug!(%error, "a submission was not acknowledged");
        }
        tokio::time::sleep(PACE).await;
    }
    run.release.send_replace(true);
}
