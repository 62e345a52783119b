//! The finished jobs of a workflow, for the jobs that read their outputs.

use crate::local_shards::calls::{Batch, GetFinished, GetInputBatch, GetOutputs};
use crate::local_shards::query::{STEP_BYTES, ShardCall, ShardQuery, damaged, not_found, on_disk, on_reactor, window};
use crate::model::views;
use moso_base::error::Error;
use moso_proto::step::Role;
use moso_proto::{Code, JobState, ShardId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::codec::decode_value;
use moso_queue::leader::duties::{self, Found, LastStep};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows;
use moso_queue::records::workflow::Outputs;
use moso_queue::records::workflow::groups::Group;
use moso_queue::records::workflow::slices::Slice;
use moso_store::state::StateStore;

/// Maximum number of finished jobs in one reply. Each is a read of the store.
const JOBS_MAX: usize = 2_000;

impl ShardQuery<'_> {
    /// The workflow that has this number of a task, step or job, whether it is live or has ended.
    pub(super) async fn workflow(&self, seq: u64) -> Result<Option<EndedTask>, Fault> {
        let live = move |s: crate::shared_state::request::ConfirmedState<'_>| {
            s.machine.steps(seq).map(|steps| s.machine.record_of(steps.work))
        };
        let store = self.archive()?.store;
        if let Some(live) = on_reactor(self.local, self.shard, live).await? {
            return Ok(Some(live));
        }
        on_disk(move || ended_workflow(&store, seq)).await
    }

    /// What a job reads.
    async fn batch(&self, job: u64) -> Result<Batch, Fault> {
        let (shard, workflow) = (ShardId(self.shard), self.workflow(job).await?);
        let is_sliced = workflow
            .iter()
            .flat_map(EndedTask::parts)
            .any(|(step, _)| step.slicing().is_some() && step.position(job).is_some());
        let group = if is_sliced { self.group(job).await? } else { None };
        let slice = if is_sliced && group.is_none() { Some(self.slice(job).await?) } else { None };
        let batch = || {
            let steps = workflow.as_ref()?.steps()?;
            let (role, position) = steps.iter().find_map(|step| Some((step.role?, step.position(job)?)))?;
            let own = Batch::new(shard.id(steps.work.seq), Some(Role::Work), 0..0);
            if let Some(Group { outputs, writer, .. }) = group {
                return Some(Batch { jobs: outputs, writer, ..own });
            }
            let jobs = match slice {
                Some(slice) => slice.outputs(),
                None if role == Role::Watch => 0..0,
                None => steps.workflow.batches(role)?.of(position),
            };
            Some(match steps.workflow.parent.as_ref().filter(|_| role == Role::Work) {
                Some(parent) => Batch { slice, ..Batch::new(parent.task, None, jobs) },
                None => Batch { jobs: jobs.into(), slice, ..own },
            })
        };
        batch().ok_or_else(|| {
            Fault::new(
                Code::NotFound,
                format!("job {} does not exist, or does not read the outputs of other jobs", shard.id(job)),
            )
        })
    }

    async fn group(&self, job: u64) -> Result<Option<Group>, Fault> {
        let store = self.archive()?.store;
        on_disk(move || {
            let row = store.keyed(&rows::merge_group(job)).map_err(Error::into_fault)?;
            row.map(|row| decode_value(&row, "group").map_err(damaged)).transpose()
        })
        .await
    }

    async fn slice(&self, job: u64) -> Result<Slice, Fault> {
        let (store, id) = (self.archive()?.store, ShardId(self.shard).id(job));
        on_disk(move || match store.keyed(&rows::slice(job)).map_err(Error::into_fault)? {
            Some(row) => decode_value(&row, "slice").map_err(damaged),
            None => Err(Fault::new(Code::Busy, format!("the input of job {id} is not stored yet: try again"))),
        })
        .await
    }

    /// The first jobs of a batch, and the body of their step.
    async fn finished(&self, Batch { task, role, jobs, .. }: Batch) -> Result<v1::Inputs, Fault> {
        let (seq, archive) = (TaskId(task).seq(), self.archive()?);
        let workflow = self.workflow(seq).await?;
        on_disk(move || {
            let steps = workflow.as_ref().and_then(EndedTask::steps).filter(|steps| steps.work.seq == seq);
            let step = steps
                .and_then(|steps| role.map_or(Some(steps.last()), |_| steps.iter().find(|step| step.role == role)));
            let step = step.ok_or_else(|| not_found("task with this step", task))?;
            let body = archive.store.body(step.seq).map_err(Error::into_fault)?.unwrap_or_default();
            let total = jobs.count();
            let mut inputs =
                v1::Inputs { task_id: task, body_type: step.body_type.to_string(), body, jobs: Vec::new(), total };
            let mut bytes = 0;
            for n in jobs.iter().flatten().take(JOBS_MAX) {
                let job =
                    views::ended_job(archive.shard, &finished_job(&archive.store, task, step.seq, n)?, &archive.meta);
                let v1::JobView { job_id, index, attempt, queue, details, .. } = job;
                bytes += details.len();
                inputs.jobs.push(v1::JobOutput { job_id, index, attempt, queue, details });
                if bytes >= STEP_BYTES {
                    break;
                }
            }
            Ok(inputs)
        })
        .await
    }

    /// How far each of these tasks has come since it was seen. `None`: a restore has set it back.
    async fn outputs(&self, seen: Vec<(u64, Outputs)>) -> Result<Vec<Option<Found>>, Fault> {
        let (store, tasks) = (self.archive()?.store, seen.iter().map(|(task, _)| *task).collect::<Vec<_>>());
        let live = on_reactor(self.local, self.shard, move |s| {
            let outputs = |task| s.machine.steps(task).map(LastStep::from);
            tasks.into_iter().map(outputs).collect::<Vec<_>>()
        });
        let live = live.await?;
        let now = move |((task, seen), live): ((u64, Outputs), Option<LastStep>)| {
            let ended = if live.is_none() { window::ended_task(&store, task)? } else { None };
            let last = live.or(ended.as_ref().and_then(EndedTask::steps).map(LastStep::from));
            duties::outputs(last, seen, |key| store.keyed(key).map_err(Error::into_fault))
        };
        on_disk(move || seen.into_iter().zip(live).map(now).collect()).await
    }
}

fn ended_workflow(store: &StateStore, seq: u64) -> Result<Option<EndedTask>, Fault> {
    let row =
        store.last_keyed(rows::ended_workflow(0)..rows::ended_workflow(seq + 1), 1).map_err(Error::into_fault)?.pop();
    let ended =
        row.map(|(key, record)| EndedTask::decode(rows::last_number(&key), record).map_err(damaged)).transpose()?;
    Ok(ended.filter(|ended| ended.steps().is_some_and(|steps| seq < steps.workflow.end)))
}

/// The `n`-th job of a step that finished.
fn finished_job(store: &StateStore, task: u64, step: u64, n: u32) -> Result<EndedJob, Fault> {
    let missing = || Fault::new(Code::NotFound, format!("the cluster has no record of output {n} of task {task}"));
    let seq =
        rows::last_number(&store.keyed(&rows::finished(step, n)).map_err(Error::into_fault)?.ok_or_else(missing)?);
    let id = task - TaskId(task).seq() + seq;
    let Some(record) = store.keyed(&rows::ended_job(seq)).map_err(Error::into_fault)? else {
        return Err(Fault::new(Code::WrongState, format!("job {id} is remaking an input: try again once it finishes")));
    };
    let ended = EndedJob::decode(seq, record).map_err(damaged)?;
    if ended.job.state != JobState::Finished {
        let text = format!("job {id} did not succeed in remaking an input: run `moso retry {task}` first");
        return Err(Fault::new(Code::NotFound, text));
    }
    Ok(ended)
}

impl ShardCall for GetInputBatch {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Batch, Fault> {
        asked.batch(self.job).await
    }
}

impl ShardCall for GetFinished {
    async fn run(self, asked: ShardQuery<'_>) -> Result<v1::Inputs, Fault> {
        asked.finished(self.batch).await
    }
}

impl ShardCall for GetOutputs {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Vec<Option<Found>>, Fault> {
        asked.outputs(self.seen).await
    }
}
