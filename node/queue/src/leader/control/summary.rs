//! What the rules need to know about a task that may be stored on another node.

use crate::leader::rights::Principal;
use crate::leader::rights::start::{Start, Way};
use moso_proto::state::STATES;
use moso_proto::step::Role;
use moso_proto::{JobId, JobState, ShardId, TaskId, v1};

/// The properties of jobs on which the rights to start them depend.
#[derive(Clone, Debug)]
pub struct Ownership {
    pub owner: String,
    pub group: String,
    pub label: String,
    pub share: String,
    pub priority: i32,
}

impl Ownership {
    pub fn start(&self, way: Way) -> Start<'_> {
        let Ownership { owner, group, label, share, priority } = self;
        Start { way, owner, group, label, priority: Some(*priority), share: Some(share), queue: None }
    }

    /// Without authentication, everybody may change every task.
    pub fn permits(&self, who: &Principal) -> bool {
        who.is_anyone() || who.may_steer(&self.owner, &self.group)
    }
}

#[derive(Clone, Debug)]
pub struct StepSummary {
    pub role: Role,
    pub seq: u64,
    counts: [u32; STATES],
    pub has_stale_jobs: bool,
}

impl StepSummary {
    fn new(role: Role, first_job: u64, listed: &[v1::StateCount], stale: u32) -> Self {
        let mut counts = [0; STATES];
        for count in listed {
            if let Ok(state) = count.state.parse::<JobState>() {
                counts[state as usize] = count.jobs;
            }
        }
        StepSummary { role, seq: JobId(first_job).seq() - 1, counts, has_stale_jobs: stale > 0 }
    }

    pub fn jobs_in(&self, states: &[JobState]) -> u64 {
        states.iter().map(|&state| u64::from(self.counts[state as usize])).sum()
    }
}

#[derive(Clone, Debug)]
pub struct TaskSummary {
    pub id: u64,
    pub ownership: Ownership,
    /// In the order in which they run. A plain task has one, the work.
    pub steps: Vec<StepSummary>,
    pub work_jobs: u32,
    pub body_type: String,
    pub files: Vec<String>,
    pub is_workflow: bool,
    pub has_ended: bool,
    pub has_succeeded: bool,
    pub has_parent: bool,
    pub has_unique_key: bool,
    pub is_queue_deleted: bool,
}

impl TaskSummary {
    pub fn step(&self, role: Role) -> Option<&StepSummary> {
        self.steps.iter().find(|step| step.role == role)
    }

    pub fn live_jobs(&self) -> u64 {
        let live: Vec<_> = JobState::ALL.into_iter().filter(|state| !state.is_final()).collect();
        self.steps.iter().map(|step| step.jobs_in(&live)).sum()
    }
}

/// The nodes of every release describe their tasks to each other as views.
impl From<&v1::TaskView> for TaskSummary {
    fn from(view: &v1::TaskView) -> Self {
        let step = |step: &v1::StepView| {
            Some(StepSummary::new(Role::named(&step.step)?, step.first_job_id, &step.counts, step.stale))
        };
        let plain = view.steps.is_empty().then(|| StepSummary::new(Role::Work, view.first_job_id, &view.counts, 0));
        let [owner, group, label, share] = [&view.owner, &view.group, &view.label, &view.share].map(String::clone);
        TaskSummary {
            id: view.task_id,
            ownership: Ownership { owner, group, label, share, priority: view.priority },
            steps: view.steps.iter().filter_map(step).chain(plain).collect(),
            work_jobs: view.jobs,
            body_type: view.body_type.clone(),
            files: view.files.clone(),
            is_workflow: !view.steps.is_empty(),
            has_ended: view.ended_ms > 0,
            has_succeeded: view.succeeded,
            has_parent: view.parent > 0,
            has_unique_key: !view.unique_key.is_empty(),
            is_queue_deleted: view.queue_deleted,
        }
    }
}

/// The shard of a task that exists.
pub(super) fn shard_of(task: u64) -> ShardId {
    TaskId(task).shard().unwrap_or(ShardId(0))
}
