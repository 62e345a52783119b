//! Reads the files and slices of a task from its shard. The cost follows the number of rows that are asked for.

use crate::job::body::{Body, TaskBody};
use crate::job::input::files;
use crate::job::params::TaskParams;
use crate::job::template::Template;
use crate::job::template::middle_name::MiddleName;
use crate::service::PandaService;
use moso_proto::step::Role;
use moso_proto::{Code, JobId, TaskId};
use moso_queue::Fault;
use moso_queue::leader::feeding::{FeedState, InputQuery};
use moso_queue::records::plan::feed::{InputFile, JobSlice, List};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The number of rows in one query.
const PAGE: usize = 500;

/// What the specifications of jobs are needed for.
#[derive(Clone, Copy, PartialEq)]
pub enum Purpose {
    Inputs,
    /// Only the names of outputs, which rarely depend on the input.
    Names,
}

impl PandaService {
    pub(crate) async fn feed_state(&self, task: u64) -> Result<FeedState, Fault> {
        let state = self.node.read_input(TaskId(task), InputQuery::State).await?.state;
        state.ok_or_else(|| Fault::new(Code::NotFound, format!("task {task} has no list of input files")))
    }

    async fn rows(&self, task: u64, keys: &[(List, u32)]) -> Result<Vec<InputFile>, Fault> {
        let mut files = Vec::with_capacity(keys.len());
        for page in keys.chunks(PAGE) {
            files.extend(self.node.read_input(TaskId(task), InputQuery::Files(page.to_vec())).await?.files);
        }
        Ok(files)
    }

    pub(crate) async fn input_files(&self, task: u64, list: List, range: Range<u32>) -> Result<Vec<InputFile>, Fault> {
        let keys: Vec<_> = range.map(|n| (list, n)).collect();
        self.rows(task, &keys).await
    }

    /// The slices of those of these jobs that exist, each with its position.
    pub(crate) async fn job_slices(&self, task: u64, positions: Vec<u32>) -> Result<Vec<(u32, JobSlice)>, Fault> {
        let mut slices = Vec::with_capacity(positions.len());
        for page in positions.chunks(PAGE) {
            let found = self.node.read_input(TaskId(task), InputQuery::Slices(page.to_vec())).await?.slices;
            slices.extend(page.iter().zip(found).filter_map(|(&position, slice)| Some((position, slice?))));
        }
        Ok(slices)
    }

    /// The rows with these keys.
    pub(crate) async fn files_at(
        &self,
        task: u64,
        keys: BTreeSet<(List, u32)>,
    ) -> Result<BTreeMap<(List, u32), InputFile>, Fault> {
        let keys = Vec::from_iter(keys);
        let rows = self.rows(task, &keys).await?;
        Ok(keys.into_iter().zip(rows).collect())
    }

    /// Gives the body of a step what it needs from the shard to make the jobs at these positions.
    pub(crate) async fn load_files(
        &self,
        task: u64,
        body: &mut Body,
        positions: Vec<u32>,
        purpose: Purpose,
    ) -> Result<(), Fault> {
        let Body::Task(step) = body else { return Ok(()) };
        if step.role.is_work() {
            return self.load_task_files(task, step, positions, purpose).await;
        }
        if step.source.is_some() {
            step.middle_names = self.middle_names(TaskId(task), positions).await?.into();
        }
        Ok(())
    }

    /// The middle names of the merge jobs at these positions. One that does not exist gets that of the task's first job.
    async fn middle_names(&self, task: TaskId, positions: Vec<u32>) -> Result<BTreeMap<u32, String>, Fault> {
        let Body::Task(mut work) = self.body_of(&self.node.finished(task, Role::Work, 0..0).await?).await? else {
            return Ok(BTreeMap::new());
        };
        let (steps, mut writers) = (self.node.task(task).await?.steps, BTreeMap::new());
        let merge = steps.iter().find(|step| step.step == Role::Merge.name());
        for position in if positions.is_empty() { vec![0] } else { positions } {
            let writer = match merge.filter(|merge| position < merge.jobs) {
                Some(merge) => self.node.group(JobId(merge.first_job_id + u64::from(position))).await?.writer,
                None => 0,
            };
            writers.insert(position, writer);
        }
        self.load_task_files(task.0, &mut work, writers.values().copied().collect(), Purpose::Inputs).await?;
        let rule = MiddleName::parse(&TaskParams::of(&work.params), &work.params).unwrap_or_default();
        let name = |writer| rule.of(work.jobs.get(&writer).and_then(|job| job.primary.first()));
        Ok(writers.into_iter().map(|(position, writer)| (position, name(writer))).collect())
    }

    pub(crate) async fn load_task_files(
        &self,
        task: u64,
        body: &mut TaskBody,
        positions: Vec<u32>,
        purpose: Purpose,
    ) -> Result<(), Fault> {
        if !body.is_fed() || purpose == Purpose::Names && !Template::parse(&body.params, body.role).names_need_input() {
            return Ok(());
        }
        let (slices, mut keys) = (self.job_slices(task, positions).await?, BTreeSet::new());
        for (_, slice) in &slices {
            keys.extend(slice.files.clone().map(|n| (List::Primary, n)));
            keys.extend(slice.secondary.iter().flat_map(|(_, files)| files.clone()).map(|n| (List::Secondary, n)));
        }
        let rows = self.files_at(task, keys).await?;
        for (position, slice) in slices {
            body.jobs.insert(position, files::of_job(body, slice, |list, n| rows.get(&(list, n))));
        }
        Ok(())
    }
}
