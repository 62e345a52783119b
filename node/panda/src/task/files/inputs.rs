//! Input files, whose states follow from those of the jobs that read them.

use super::{TaskFiles, file_of};
use crate::job::generate;
use crate::job::params::{self, Params};
use crate::job::progress::of_state;
use crate::node::Node;
use crate::task::PAGE;
use moso_proto::step::Role;
use moso_proto::v1::{self, Dataset, DatasetFile, DatasetKind, JobView, TaskView};
use moso_proto::{JobState, TaskId, pilot};
use moso_queue::Fault;
use serde_json::Value;
use std::collections::HashMap;

/// How far a job is. Of the jobs that share a file, the one that is last in this order accounts for the file's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Finished,
    /// The job will be created once the parent task has written enough for it.
    Expected,
    Cancelled,
    Failed,
    Unreadable,
    Ready,
    Running,
}

impl Stage {
    pub(super) fn of(job: &JobView) -> Stage {
        let is_unreadable = job.errors.iter().any(|error| error.code == pilot::error::STAGE_IN);
        match job.state.parse::<JobState>() {
            Ok(JobState::Finished) => Stage::Finished,
            Ok(JobState::Failed) if is_unreadable => Stage::Unreadable,
            Ok(JobState::Failed) => Stage::Failed,
            Ok(state) if state.is_final() => Stage::Cancelled,
            Ok(state) if state.is_leased() => Stage::Running,
            _ => Stage::Ready,
        }
    }
}

/// What the jobs that read a file have achieved.
#[derive(Clone, Copy, Default)]
pub struct Readers {
    decisive: Option<(Stage, u64)>,
    any_finished: bool,
}

impl Readers {
    pub fn add(&mut self, stage: Stage, job_id: u64) {
        self.decisive = self.decisive.max(Some((stage, job_id)));
        self.any_finished |= stage == Stage::Finished;
    }

    /// Notes that some or all of the file's events have no job.
    pub fn add_missing(&mut self, stage: Stage) {
        self.add(stage, self.decisive.map_or(0, |(_, job_id)| job_id));
    }

    /// Gives the file PanDA's name for its state.
    pub fn mark(self, file: DatasetFile) -> DatasetFile {
        let Some((stage, job_id)) = self.decisive else { return file };
        let state = match stage {
            Stage::Running | Stage::Expected => "running",
            Stage::Ready => "ready",
            Stage::Finished => "finished",
            _ if self.any_finished => "partial",
            Stage::Failed | Stage::Unreadable => "failed",
            Stage::Cancelled => "cancelled",
        };
        DatasetFile { state: state.into(), job_id, unreadable: stage == Stage::Unreadable, ..file }
    }
}

pub(super) fn is_failed(file: &DatasetFile) -> bool {
    matches!(file.state.as_str(), "partial" | "failed" | "cancelled")
}

/// The datasets of these input files, in the order of their first files.
pub fn datasets_of(files: &[DatasetFile]) -> Vec<Dataset> {
    let (mut sets, mut places) = (Vec::<Dataset>::new(), HashMap::new());
    for file in files {
        let at = *places.entry(&file.dataset).or_insert_with(|| {
            sets.push(Dataset { name: file.dataset.clone(), kind: file.kind, ..Dataset::default() });
            sets.len() - 1
        });
        let set = &mut sets[at];
        set.files += 1;
        set.finished += u64::from(file.state == "finished");
        set.failed += u64::from(is_failed(file));
        match file.state.as_str() {
            "" => {}
            "ready" if set.state != "running" => "ready".clone_into(&mut set.state),
            _ => "running".clone_into(&mut set.state),
        }
    }
    for set in sets.iter_mut().filter(|set| set.finished + set.failed == set.files) {
        set.state = match (set.finished, set.failed) {
            (_, 0) => "done",
            (0, _) => "failed",
            _ => "finished",
        }
        .into();
    }
    sets
}

/// Describes files of an input. Those without an `item` are from a list of paths or URLs.
pub fn named(item: Option<&Params>, files: &[&Value], kind: DatasetKind) -> Vec<DatasetFile> {
    let listed = |name| DatasetFile { name, dataset: "pfnList".into(), ..DatasetFile::default() };
    match item {
        None => files.iter().map(|file| listed(params::name_of(file))).collect(),
        item => {
            generate::fetched(item, files).iter().filter_map(Value::as_object).map(|file| file_of(file, kind)).collect()
        }
    }
}

impl TaskFiles<'_> {
    /// The files of the primary input, with their states.
    pub async fn primary(&self) -> Result<Vec<DatasetFile>, Fault> {
        match (&self.feed, self.service.foreign_of(&self.body)) {
            (Some(state), _) => self.fed_primary(state).await,
            (None, Some(foreign)) => foreign.primary_files(self.service, self.view, &self.body).await,
            (None, None) => Ok(Vec::new()),
        }
    }

    /// The files of the secondary inputs. They have no states, because any number of jobs may read each.
    pub async fn secondary(&self) -> Result<Vec<DatasetFile>, Fault> {
        match (&self.feed, self.service.foreign_of(&self.body)) {
            (Some(state), _) => self.fed_secondary(state).await,
            (None, Some(foreign)) => foreign.secondary_files(&self.body),
            (None, None) => Ok(Vec::new()),
        }
    }

    /// Like [`datasets_of`], but no dataset has ended while the parent task may add to it.
    pub fn input_datasets(&self, files: &[DatasetFile]) -> Vec<Dataset> {
        let is_fed = self.feed.as_ref().map_or(self.body.facts().follows, |state| state.is_fed);
        let may_get_jobs = is_fed && self.view.ended_ms == 0 && self.view.stopped_by.is_empty();
        let mut sets = datasets_of(files);
        for set in sets.iter_mut().filter(|set| may_get_jobs && set.finished + set.failed == set.files) {
            "running".clone_into(&mut set.state);
        }
        sets
    }

    /// Whether each job of the work step has finished.
    pub async fn finished_jobs(&self) -> Result<Vec<bool>, Fault> {
        Ok(stages(&*self.service.node, self.view).await?.into_iter().map(|stage| stage == Stage::Finished).collect())
    }
}

/// How far each job of the work step is. Waiting jobs, of which there may be a million, are not read.
pub async fn stages(node: &dyn Node, view: &TaskView) -> Result<Vec<Stage>, Fault> {
    let finished = of_state(&view.counts, JobState::Finished.name());
    if finished == view.jobs {
        return Ok(vec![Stage::Finished; view.jobs as usize]);
    }
    let mut stages = vec![if view.ended_ms > 0 { Stage::Failed } else { Stage::Ready }; view.jobs as usize];
    let mut set = |index: u32, stage: Stage| {
        if let Some(known) = stages.get_mut(index as usize) {
            *known = stage;
        }
    };
    let states = JobState::ALL.into_iter().filter(|state| state.is_final() || state.is_leased());
    let states = states.map(|state| state.to_string()).collect();
    let selector = Some(v1::Selector { tasks: vec![view.task_id], states, ..v1::Selector::default() });
    let (mut next, mut listed) = (Some(String::new()), 0);
    while let Some(cursor) = next {
        let page = node
            .list_jobs(v1::ListRequest { selector: selector.clone(), limit: PAGE, cursor, ..Default::default() })
            .await?;
        for job in page.jobs.iter().filter(|job| job.step == Role::Work.name()) {
            let stage = Stage::of(job);
            set(job.index, stage);
            listed += u32::from(stage == Stage::Finished);
        }
        next = Some(page.cursor).filter(|cursor| !cursor.is_empty());
    }
    // The task remembers its finished jobs for longer than the archive does.
    let mut at = 0;
    while listed < finished && at < finished {
        let jobs = node.finished(TaskId(view.task_id), Role::Work, at..finished).await?.jobs;
        if jobs.is_empty() {
            break;
        }
        jobs.iter().for_each(|job| set(job.index, Stage::Finished));
        at += jobs.len() as u32;
    }
    Ok(stages)
}

#[cfg(test)]
mod tests {
    use super::Stage::*;
    use super::*;

    fn read_by(stages: &[Stage]) -> DatasetFile {
        let mut readers = Readers::default();
        stages.iter().zip(1..).for_each(|(stage, job)| readers.add(*stage, job));
        readers.mark(DatasetFile::default())
    }

    #[test]
    fn a_file_is_finished_only_if_all_its_jobs_are() {
        for (stages, expected) in [
            (&[Finished, Finished][..], ("finished", 2)),
            (&[Cancelled, Finished], ("partial", 1)),
            (&[Finished, Ready], ("ready", 2)),
            (&[Failed, Running, Ready], ("running", 2)),
            (&[Unreadable, Cancelled], ("failed", 1)),
            (&[Cancelled], ("cancelled", 1)),
            (&[], ("", 0)),
        ] {
            let file = read_by(stages);
            assert_eq!((file.state.as_str(), file.job_id), expected, "{stages:?}");
        }
    }

    #[test]
    fn a_file_is_not_finished_while_some_of_its_events_have_no_job() {
        for (job, rest, expected) in [
            (Some(Finished), Cancelled, ("partial", 7)),
            (Some(Finished), Expected, ("running", 7)),
            (Some(Ready), Expected, ("ready", 7)),
            (Some(Failed), Cancelled, ("failed", 7)),
            (None, Cancelled, ("cancelled", 0)),
        ] {
            let mut readers = Readers::default();
            job.into_iter().for_each(|stage| readers.add(stage, 7));
            readers.add_missing(rest);
            let file = readers.mark(DatasetFile::default());
            assert_eq!((file.state.as_str(), file.job_id), expected, "{job:?} {rest:?}");
        }
    }

    #[test]
    fn a_dataset_is_done_only_if_all_its_files_are_finished() {
        for (stages, expected) in [
            ([Ready, Ready], ("ready", 0, 0)),
            ([Finished, Ready], ("running", 1, 0)),
            ([Finished, Finished], ("done", 2, 0)),
            ([Finished, Failed], ("finished", 1, 1)),
            ([Cancelled, Failed], ("failed", 0, 2)),
        ] {
            let sets = datasets_of(&stages.map(|stage| read_by(&[stage])));
            assert_eq!((sets[0].state.as_str(), sets[0].finished, sets[0].failed), expected, "{stages:?}");
        }
    }
}
