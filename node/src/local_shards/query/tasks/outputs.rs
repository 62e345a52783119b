//! The finished jobs of a workflow, for the jobs that read their outputs.

use crate::local_shards::calls::{Batch, GetFinished, GetInputBatch, GetOutputs};
use crate::local_shards::query::peeked::{
    Peeked, Wanted, live_or_ended_tasks, live_or_stored, peek_store, workflows_up_to,
};
use crate::local_shards::query::{STEP_BYTES, ShardCall, ShardQuery, damaged, not_found, on_disk, peek};
use crate::model::views;
use bytes::Bytes;
use moso_proto::step::Role;
use moso_proto::{Code, JobState, ShardId, TaskId, v1};
use moso_queue::leader::duties::{self, Found, LastStep};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows;
use moso_queue::records::workflow::groups::Group;
use moso_queue::records::workflow::slices::Slice;
use moso_queue::records::workflow::{Outputs, Steps};
use moso_queue::{Fault, Machine};

/// Maximum number of finished jobs in one reply. Each is a read of the store.
const JOBS_MAX: usize = 2_000;

impl ShardQuery<'_> {
    /// The workflow that has this number of a task, step or job, whether it is live or has ended.
    pub(super) async fn workflow(&self, seq: u64) -> Result<Option<EndedTask>, Fault> {
        let live = move |machine: &Machine| machine.steps(seq).map(|steps| Some(machine.record_of(steps.work)));
        let wanted = Wanted::ranges([workflows_up_to(seq)]);
        live_or_stored(self.local, self.shard, live, wanted, move |peeked| ended_workflow(peeked, seq)).await
    }

    /// What a job reads.
    async fn batch(&self, job: u64) -> Result<Batch, Fault> {
        let (shard, workflow) = (ShardId(self.shard), self.workflow(job).await?);
        let is_sliced = workflow
            .iter()
            .flat_map(EndedTask::parts)
            .any(|(step, _)| step.slicing().is_some() && step.position(job).is_some());
        let (group, slice) = if is_sliced { self.group_or_slice(job).await? } else { (None, None) };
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

    async fn group_or_slice(&self, job: u64) -> Result<(Option<Group>, Option<Slice>), Fault> {
        let (id, wanted) = (ShardId(self.shard).id(job), Wanted::rows([rows::merge_group(job), rows::slice(job)]));
        peek_store(self.local, self.shard, wanted, move |peeked| {
            if let Some(group) = peeked.value::<Group>(&rows::merge_group(job), "group")? {
                return Ok((Some(group), None));
            }
            match peeked.value::<Slice>(&rows::slice(job), "slice")? {
                None => Err(Fault::new(Code::Busy, format!("the input of job {id} is not stored yet: try again"))),
                slice => Ok((None, slice)),
            }
        })
        .await
    }

    /// The first jobs of a batch, and the body of their step.
    async fn finished(&self, Batch { task, role, jobs, .. }: Batch) -> Result<v1::Inputs, Fault> {
        let (seq, shard, meta) = (TaskId(task).seq(), ShardId(self.shard), self.meta.clone());
        let workflow = self.workflow(seq).await?;
        let (step, body_type) = {
            let steps = workflow.as_ref().and_then(EndedTask::steps).filter(|steps| steps.work.seq == seq);
            let step = steps
                .and_then(|steps| role.map_or(Some(steps.last()), |_| steps.iter().find(|step| step.role == role)));
            let step = step.ok_or_else(|| not_found("task with this step", task))?;
            (step.seq, step.body_type.to_string())
        };
        // The order in which jobs finished never changes, so it can be read before their records.
        let (total, outputs) = (jobs.count(), Vec::from_iter(jobs.iter().flatten().take(JOBS_MAX)));
        let wanted = Wanted::rows(outputs.iter().map(|&n| rows::finished(step, n)));
        let order = peek_store(self.local, self.shard, wanted, move |peeked| {
            let mut order: Vec<(u32, Option<u64>)> = Vec::new();
            for n in outputs {
                order.push((n, peeked.row(&rows::finished(step, n))?.map(|row| rows::last_number(&row))));
            }
            Ok(order)
        });
        let order = order.await?;
        let wanted =
            Wanted { body: Some(step), ..Wanted::rows(order.iter().filter_map(|(_, job)| job.map(rows::ended_job))) };
        // A body and its type change together.
        let read = peek(self.local, self.shard, move |s| {
            (s.machine.task(step).map_or(body_type, |live| live.body_type.to_string()), Peeked::of(&s, wanted))
        });
        let (body_type, peeked) = read.await?;
        on_disk(move || {
            let body = peeked.body(step)?.unwrap_or_default();
            let mut inputs = v1::Inputs { task_id: task, body_type, body, jobs: Vec::new(), total };
            let mut bytes = 0;
            for (n, job) in order {
                let job = views::ended_job(shard, &finished_job(&peeked, task, n, job)?, &meta);
                let v1::JobView { job_id, index, attempt, queue, details, .. } = job;
                // A slice would keep the whole record in memory.
                let details = Bytes::copy_from_slice(&details);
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
        let (tasks, seen): (Vec<u64>, Vec<Outputs>) = seen.into_iter().unzip();
        let live = |machine: &Machine, task: u64| machine.steps(task).map(last_step);
        let lasts = live_or_ended_tasks(self.local, self.shard, tasks, live, |peeked, task| {
            Ok(peeked.ended_task(task)?.as_ref().and_then(EndedTask::steps).map(last_step))
        });
        let lasts = lasts.await?;
        // The rules read the rows of the last output, and of the last that was seen. These never change.
        let mut wanted = Wanted::default();
        for (last, seen) in lasts.iter().zip(&seen) {
            let Some((_, step, jobs)) = *last else { continue };
            wanted.rows.extend([jobs, seen.jobs].map(|jobs| rows::finished(step, jobs.saturating_sub(1))));
        }
        peek_store(self.local, self.shard, wanted, move |peeked| {
            let parents = lasts.into_iter().map(|last| last.map(|(parent, ..)| parent));
            parents.zip(seen).map(|(parent, seen)| duties::outputs(parent, seen, |key| peeked.row(key))).collect()
        })
        .await
    }
}

/// A workflow's last step, with its number and the number of its outputs.
fn last_step(steps: Steps<'_>) -> (LastStep, u64, u32) {
    (LastStep::from(steps), steps.last().seq, steps.outputs().jobs)
}

fn ended_workflow(peeked: &Peeked, seq: u64) -> Result<Option<EndedTask>, Fault> {
    let row = peeked.last(workflows_up_to(seq), 1)?.pop();
    let ended =
        row.map(|(key, record)| EndedTask::decode(rows::last_number(&key), record).map_err(damaged)).transpose()?;
    Ok(ended.filter(|ended| ended.steps().is_some_and(|steps| seq < steps.workflow.end)))
}

/// The `n`-th job of a step that finished. `seq`: its number, if a row has that.
fn finished_job(peeked: &Peeked, task: u64, n: u32, seq: Option<u64>) -> Result<EndedJob, Fault> {
    let missing = || Fault::new(Code::NotFound, format!("the cluster has no record of output {n} of task {task}"));
    let seq = seq.ok_or_else(missing)?;
    let id = task - TaskId(task).seq() + seq;
    let Some(record) = peeked.row(&rows::ended_job(seq))? else {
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
