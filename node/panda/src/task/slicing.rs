//! Proposes the [groups](moso_queue::records::workflow::groups) of merge jobs, and the slices of foreign tasks, in the
//! shards that this node leads.
//!
//! Each turn starts from replicated state, so a new leader simply continues, and a lost proposal is made again.

use super::feed::Purpose;
use super::turns::take_turns;
use crate::http::reply::Refusal;
use crate::job::body::{Body, TaskBody};
use crate::job::merge::Finished;
use crate::job::merge::groups::{self, Output, Samples};
use crate::service::PandaService;
use moso_proto::step::Role;
use moso_proto::{JobId, JobState, TaskId};
use moso_queue::records::workflow::groups::{Group, GroupSource, Grouped};
use moso_queue::records::workflow::slices::{SLICES_MAX, Unsliced};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause after a task's turn, as a multiple of the turn's time. Each turn reads the reports of a slice that is not
/// full yet again, which must not keep a core busy.
const PAUSE_FACTOR: u32 = 10;
/// The longest pause, and that after an error.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Maximum number of outputs that are grouped at a time. They are held in memory, and their groups are one command.
const OUTPUTS_MAX: u32 = 20_000;

impl PandaService {
    pub(crate) async fn slice_tasks(&self, stopping: watch::Receiver<bool>) {
        take_turns(|| self.node.unsliced(), |task, due| self.slicing_turn(task, due), stopping).await;
    }

    /// Returns the task, and the pause before its next turn.
    async fn slicing_turn(&self, task: TaskId, due: Unsliced) -> (TaskId, Duration) {
        let start = Instant::now();
        match self.propose_slices(task, due).await {
            Ok(()) => (task, (start.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)),
            Err(refusal) => {
                tracing::warn!(
                    task = task.0,
                    error = refusal.message,
                    "cannot create jobs for new outputs; will retry"
                );
                (task, PAUSE_MAX)
            }
        }
    }

    async fn propose_slices(&self, task: TaskId, due: Unsliced) -> Result<(), Refusal> {
        let body = self.step_body(task, due.role).await?;
        if let Some(foreign) = self.foreign_of(&body).filter(|_| due.parent.is_some()) {
            return foreign.slice(self, task, &body, due).await;
        }
        let mut work = self.step_body(task, Role::Work).await?;
        let (added, source) = match due.regroups {
            true => self.regroup(task, &body, &mut work).await?,
            false => self.group(task, &body, &mut work, due).await?,
        };
        Ok(self.node.grouped(task, Grouped { jobs: due.jobs, added, source }).await?)
    }

    async fn step_body(&self, task: TaskId, role: Role) -> Result<TaskBody, Refusal> {
        match self.body_of(&self.node.finished(task, role, 0..0).await?).await? {
            Body::Task(body) => Ok(body),
            Body::Job(_) => Err(Refusal::new("the task has no PanDA parameters")),
        }
    }

    /// Groups as many new outputs as fit into a command.
    async fn group(
        &self,
        task: TaskId,
        merge: &TaskBody,
        work: &mut TaskBody,
        due: Unsliced,
    ) -> Result<(Vec<Group>, GroupSource), Refusal> {
        let (mut outputs, mut added) = (Vec::new(), Vec::new());
        let mut unread = due.from.output..due.outputs.min(due.from.output + OUTPUTS_MAX);
        while !unread.is_empty() {
            let asked = unread.start..unread.end.min(unread.start + SLICES_MAX as u32);
            let page = self.node.finished(task, Role::Work, asked).await?;
            let jobs = page.jobs.iter().map(|job| job.index).zip(self.specs_of(&page).await?).collect();
            outputs.extend(self.unmerged_outputs(task, work, unread.clone(), jobs).await?);
            let groups = groups::of(&merge.params, &outputs);
            if groups.len() > SLICES_MAX {
                break;
            }
            (added, unread.start) = (groups, unread.start + page.jobs.len() as u32);
        }
        Ok((added, GroupSource::New(unread.start - due.from.output)))
    }

    /// Divides the groups of retried merge jobs that exceed the task's limits.
    async fn regroup(
        &self,
        task: TaskId,
        merge: &TaskBody,
        work: &mut TaskBody,
    ) -> Result<(Vec<Group>, GroupSource), Refusal> {
        let (mut added, mut kept, mut retried) = (Vec::new(), Vec::new(), Vec::new());
        for state in [JobState::Waiting, JobState::Throttled] {
            retried.extend(self.jobs_of(vec![task.0], Some(state.name()), super::JOBS_MAX).await?);
        }
        retried.retain(|job| job.step == Role::Merge.name());
        retried.sort_by_key(|job| job.index);
        // A job that is held meanwhile may be listed twice.
        retried.dedup_by_key(|job| job.index);
        for job in retried {
            let (group, read) = (self.node.group(JobId(job.job_id)).await?, self.fetch_read(job.job_id).await?);
            let outputs =
                self.unmerged_outputs(task, work, Vec::from_iter(group.outputs.iter().flatten()), read.jobs).await?;
            let mut parts = groups::of(&merge.params, &outputs);
            if parts.len() > 1 {
                kept.push((job.index, parts.remove(0)));
                added.append(&mut parts);
            }
            if added.len() >= SLICES_MAX {
                break;
            }
        }
        Ok((added, GroupSource::Retried(kept)))
    }

    /// `jobs` has the position of each finished job, and `numbers` its place in the order in which they finished.
    async fn unmerged_outputs(
        &self,
        task: TaskId,
        work: &mut TaskBody,
        numbers: impl IntoIterator<Item = u32>,
        jobs: Vec<(u32, Finished)>,
    ) -> Result<Vec<Output>, Refusal> {
        let samples = Samples::of(&work.params);
        if samples.need_files() {
            work.jobs.clear();
            let positions = jobs.iter().map(|(position, _)| *position).collect();
            self.load_task_files(task.0, work, positions, Purpose::Inputs).await?;
        }
        let output =
            |(number, (at, job)): (u32, (u32, Finished))| Output::new(number, at, samples.of_job(work, at), &job);
        Ok(numbers.into_iter().zip(jobs).map(output).collect())
    }
}
