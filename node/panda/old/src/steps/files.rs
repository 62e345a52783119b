//! The input files of a task, with their states.

use super::follow::{ParentsInput, parents_input};
use crate::rules::chain::Follower;
use crate::rules::secondary::Stream;
use crate::rules::{Old, split};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_panda::PandaService;
use moso_panda::foreign::{Readers, Stage, file_of, invalid, named, stages};
use moso_panda::job::body::TaskBody;
use moso_panda::job::params;
use moso_panda::job::progress::of_state;
use moso_panda::limits::BULK_MAX;
use moso_proto::step::Role;
use moso_proto::v1::{DatasetFile, DatasetKind, TaskView};
use moso_proto::{Code, JobState, TaskId};
use moso_queue::Fault;
use serde_json::Value;
use std::collections::HashMap;

/// Number of jobs whose inputs are looked up concurrently. Each lookup holds a copy of the parent's parameters.
const CONCURRENT_READS: usize = 4;

pub fn secondary(body: &TaskBody) -> Result<Vec<DatasetFile>, Fault> {
    let streams = Stream::all(body, &[]).map_err(invalid)?;
    Ok(streams.iter().flat_map(|stream| named(Some(stream.item), &stream.all, DatasetKind::Secondary)).collect())
}

/// The primary and the secondary input files.
pub fn without_states(body: &TaskBody) -> Result<[Vec<DatasetFile>; 2], Fault> {
    let files = split::chosen(body).map_err(invalid)?;
    Ok([named(params::primary(&body.params), &files, DatasetKind::Input), secondary(body)?])
}

pub struct Files<'a> {
    pub service: &'a PandaService,
    pub view: &'a TaskView,
    /// The body of the work step.
    pub body: &'a TaskBody,
}

impl Files<'_> {
    /// The files of the primary input.
    pub async fn primary(&self) -> Result<Vec<DatasetFile>, Fault> {
        if Old::of(self.body).follows {
            return self.of_parent().await;
        }
        let files = split::chosen(self.body).map_err(invalid)?;
        let mut readers = vec![Readers::default(); files.len()];
        if let Some(rule) = Old::of(self.body).split_rule.as_ref().filter(|_| !files.is_empty()) {
            let jobs = stages(&*self.service.node, self.view).await?.into_iter().zip(self.view.first_job_id..);
            for (own, (stage, job_id)) in rule.files_of_jobs(&files, self.view.jobs as usize).into_iter().zip(jobs) {
                readers[own].iter_mut().for_each(|readers| readers.add(stage, job_id));
            }
        }
        let files = named(params::primary(&self.body.params), &files, DatasetKind::Input);
        Ok(files.into_iter().zip(readers).map(|(file, readers)| readers.mark(file)).collect())
    }

    /// The outputs of the parent task that have been given to jobs, and those that the task has left unread.
    async fn of_parent(&self) -> Result<Vec<DatasetFile>, Fault> {
        let (first, jobs) = (self.view.first_job_id, self.view.jobs);
        if jobs as usize > BULK_MAX {
            return Err(self.too_many(&format!("has {jobs} jobs")));
        }
        let reads = stream::iter(first..first + u64::from(jobs)).map(|job| parents_input(self.service, job, self.body));
        let read: Vec<_> = reads.buffered(CONCURRENT_READS).try_collect().await?;
        let (stages, unread) = (stages(&*self.service.node, self.view).await?, self.without_jobs(&read).await?);
        let given = read.iter().zip(stages).zip(first..).map(|((own, stage), job)| (&own.files, stage, Some(job)));
        let missing = if self.may_get_jobs() { Stage::Expected } else { Stage::Cancelled };
        let (mut files, mut places) = (Vec::new(), HashMap::new());
        for (own, stage, job_id) in given.chain([(&unread, missing, None)]) {
            for file in own.iter().filter_map(Value::as_object).map(|file| file_of(file, DatasetKind::Input)) {
                let at = *places.entry((file.scope.clone(), file.name.clone())).or_insert(files.len());
                if at == files.len() {
                    files.push((file, Readers::default()));
                }
                match job_id {
                    Some(job_id) => files[at].1.add(stage, job_id),
                    None => files[at].1.add_missing(stage),
                }
            }
        }
        Ok(files.into_iter().map(|(file, readers)| readers.mark(file)).collect())
    }

    /// Whether the parent's outputs may still lead to new jobs without a retry.
    fn may_get_jobs(&self) -> bool {
        self.view.ended_ms == 0 && self.view.stopped_by.is_empty()
    }

    /// The files of which the task needs events that are in none of its `jobs`. While it may get more jobs, that is
    /// only the file in which the last one ends, because clients ask a waiting file's job why it waits.
    async fn without_jobs(&self, jobs: &[ParentsInput]) -> Result<Vec<Value>, Fault> {
        if self.view.succeeded {
            return Ok(Vec::new());
        }
        let last = jobs.last().and_then(|job| job.slice);
        // Jobs without slices share no outputs.
        let mut next = last.map_or_else(|| jobs.iter().map(|job| job.outputs).sum(), |last| last.start.output);
        let taken = last.map_or(next, |last| last.end);
        let end = if self.may_get_jobs() { taken } else { self.parents_outputs().await? };
        let (follower, last) = (Follower::of(&self.body.params), last.unwrap_or_default());
        let (mut files, mut sizes, mut needed, mut has_enough) = (Vec::new(), Vec::new(), Vec::new(), false);
        let limit = end.min(taken.saturating_add(BULK_MAX as u32));
        while next < end && !has_enough {
            if next >= limit {
                return Err(self.too_many(&format!("has not read the outputs of {} jobs", end - taken)));
            }
            let page = self.service.node.final_outputs(TaskId(self.view.parent), next..limit).await?;
            for job in self.service.specs_of(&page).await? {
                files.extend(follower.files(&job, Old::of(self.body).rules).map_err(invalid)?);
            }
            sizes.extend(files[sizes.len()..].iter().map(|file| follower.size(file)));
            (needed, has_enough) = follower.limits(0).unsliced(last, &sizes);
            next += page.jobs.len() as u32;
        }
        needed.retain(|&at| !self.may_get_jobs() || at < (last.start.file + last.files) as usize);
        Ok(needed.into_iter().map(|at| files[at].take()).collect())
    }

    /// The number of finished jobs in the parent's last step.
    async fn parents_outputs(&self) -> Result<u32, Fault> {
        let parent = self.service.node.task(TaskId(self.view.parent)).await?;
        let merge = parent.steps.iter().find(|step| step.step == Role::Merge.name());
        Ok(of_state(merge.map_or(&parent.counts, |merge| &merge.counts), JobState::Finished.name()))
    }

    fn too_many(&self, what: &str) -> Fault {
        let text = format!(
            "cannot list the input files that come from the parent task: this task {what}, and the limit is \
             {BULK_MAX}. List the outputs of task {} instead",
            self.view.parent
        );
        Fault::new(Code::TooLarge, text)
    }
}
