//! Explains a wait for a task's own limit on running jobs.

use super::gate;
use crate::coordination::router::Router;
use crate::coordination::successors;
use moso_proto::JobState;
use moso_proto::step::Role;
use moso_proto::v1::{Gate, JobView, TaskView, WaitCause};

/// `None`: the job is not ready, or no limit applies to it.
pub async fn gate_for(job: &JobView, router: &Router) -> Option<Gate> {
    if job.state != JobState::Activated.name() || Role::named(&job.step) != Some(Role::Work) {
        return None;
    }
    limit_gate(&successors::task(router, successors::locate(job.task_id)).await.ok()?)
}

fn limit_gate(task: &TaskView) -> Option<Gate> {
    let is_leased = |name: &str| JobState::ALL.into_iter().any(|state| state.is_leased() && state.name() == name);
    let running: u32 = task.counts.iter().filter(|count| is_leased(&count.state)).map(|count| count.jobs).sum();
    let limit = task.max_running;
    let detail = format!("its task limits the number of running jobs to {limit}, and has {running} running");
    (limit > 0).then(|| gate("task limit", WaitCause::TaskLimit, running < limit, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::StateCount;

    #[test]
    fn all_leased_jobs_count_towards_the_limit() {
        let passes = |max_running| {
            let counts = ["activated", "sent", "running"].map(|state| StateCount { state: state.into(), jobs: 1 });
            limit_gate(&TaskView { max_running, counts: counts.into(), ..TaskView::default() }).map(|gate| gate.passed)
        };
        assert_eq!([0, 1, 2, 3].map(passes), [None, Some(false), Some(false), Some(true)]);
    }
}
