//! Prepares leased jobs for their worker.

use crate::shared_state::request::{Body, LeasedJob};
use moso_proto::body_type;
use moso_shard::core::Core;
use moso_shard::jobs::Jobs;

/// A leased job as sent to its worker. `None`: the job has ended since.
pub(super) fn leased<T>(core: &Core<Jobs, T>, seq: u64, attempt: u32) -> Option<LeasedJob> {
    let machine = core.state();
    let job = machine.job(seq)?;
    let task = machine.task(job.task)?;
    let class = &machine.classes().get(job.class).key;
    let at = if task.array { task.seq } else { seq };
    Some(LeasedJob {
        seq,
        body: core.body(at).map_or(Body::Stored(at), Body::Here),
        task: machine.number_of(&task),
        index: task.position(seq).unwrap_or(0),
        attempt,
        spare_attempt: attempt < job.last_attempt,
        runs_once: task.retry.max_attempts == 1,
        allows_overlap: task.allows_overlap,
        memory_limit_mib: task.memory_limit_mib(class),
        lost_workers: machine.setbacks(seq).map_or(0, |setbacks| setbacks.lost_workers),
        trace: task.trace().cloned(),
        has_named_limit: class.requirements().limit_keys().next().is_some(),
        body_type: (*task.body_type).into(),
        owner: body_type::PROCESSES.contains(&&*task.body_type).then(|| class.owner.clone()),
        wall_time_s: class.wall_time_s,
        run_s: class.run_s(),
        priority: job.priority,
        needs: class.needs(),
        counts: class.counts(),
        queue: class.queue,
    })
}
