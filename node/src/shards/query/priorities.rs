//! Finds the shares and priorities that the jobs of a task really have. An operator may have given a step or single jobs
//! others than those of the task.

use super::{on_disk, on_reactor, window};
use crate::shards::local::LocalShards;
use moso_proto::Code;
use moso_queue::{Fault, Machine};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest priority of some jobs in each of their shares.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Priorities(pub BTreeMap<u32, i32>);

impl Priorities {
    pub fn add(&mut self, share: u32, priority: i32) {
        let highest = self.0.entry(share).or_insert(priority);
        *highest = priority.max(*highest);
    }
}

/// The priority of a step or plain task, and that together with those of its live jobs.
pub(super) async fn of_step(local: &LocalShards, shard: u16, step: u64) -> Result<(i32, Priorities), Fault> {
    let live = window::live(local, shard, step, u32::MAX).await?;
    let window = on_disk(move || live.read(|_| false)).await?;
    let (record, key) = window.ok_or_else(|| Fault::new(Code::NotFound, "the task has expired from the archive"))?.step;
    let mut all = on_reactor(local, shard, move |s| of_live_jobs(s.machine, step)).await?;
    all.add(key.share, record.priority);
    Ok((record.priority, all))
}

fn of_live_jobs(machine: &Machine, step: u64) -> Priorities {
    let last = step + machine.task(step).map_or(0, |task| u64::from(task.jobs));
    let mut all = Priorities::default();
    for job in machine.jobs().from(step + 1).take_while(|job| job.seq <= last) {
        all.add(machine.classes().get(job.class).key.share, job.priority);
    }
    all
}
