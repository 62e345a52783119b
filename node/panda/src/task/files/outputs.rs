//! The outputs and log archives of a task's finished jobs.

use super::{TaskFiles, bytes_of, file_of};
use crate::job::params::scope_and_name;
use crate::job::progress::of_state;
use crate::job::report;
use crate::job::spec::{self, Spec};
use crate::limits::BULK_MAX;
use crate::service::PandaService;
use crate::task::JOBS_MAX;
use crate::task::feed::Purpose;
use moso_proto::pilot::OUTPUTS_KEY;
use moso_proto::step::Role;
use moso_proto::v1::Inputs;
use moso_proto::v1::{Dataset, DatasetFile, DatasetFileList, DatasetKind};
use moso_proto::{Code, JobState, TaskId};
use moso_queue::Fault;
use serde_json::json;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Maximum number of jobs in a page. Their specifications are computed without a pause.
const PAGE_JOBS: u32 = 500;

/// PanDA's type for written files of this kind.
pub(super) fn file_type(kind: DatasetKind) -> &'static str {
    if kind == DatasetKind::Log { "log" } else { "output" }
}

/// Whether a job may write no file, or several, for this entry of its specification.
pub(super) fn is_variable(file: &Spec) -> bool {
    file.contains_key("allowNoOutput") || spec::text(file, "lfn").starts_with("regex|")
}

/// The files of one kind that a pilot has reported.
pub(super) fn reported(job: &Spec, report: &Map<String, Value>, job_id: u64, kind: DatasetKind) -> Vec<DatasetFile> {
    // The specification of an ended job without a task is gone.
    let unknown = Spec::from_iter([("type".to_owned(), "output".into())]);
    let files = report::outputs(report).filter_map(|(name, found)| {
        let file = spec::file_named(job, name).or(job.is_empty().then_some(&unknown))?;
        (spec::text(file, "type") == file_type(kind)).then(|| DatasetFile {
            name: name.clone(),
            state: "finished".into(),
            bytes: bytes_of(found),
            job_id,
            storage: spec::text(found, "endpoint"),
            ..file_of(file, kind)
        })
    });
    files.collect()
}

/// The step that writes one kind of files, and its numbers of jobs.
struct Writers {
    role: Role,
    finished: u32,
    running: u32,
    live: u32,
}

impl TaskFiles<'_> {
    fn writers(&self, kind: DatasetKind) -> Writers {
        let merge = self.view.steps.iter().find(|step| kind == DatasetKind::Output && step.step == Role::Merge.name());
        let (role, counts) = merge.map_or((Role::Work, &self.view.counts), |step| (Role::Merge, &step.counts));
        let count = |is_counted: fn(&JobState) -> bool| -> u32 {
            JobState::ALL.into_iter().filter(is_counted).map(|state| of_state(counts, state.name())).sum()
        };
        Writers {
            role,
            finished: count(|state| *state == JobState::Finished),
            running: count(|state| state.is_leased()),
            live: count(|state| !state.is_final()),
        }
    }

    /// A page of written files. The cursor counts jobs in the order in which they finished.
    pub(super) async fn written_page(&self, kind: DatasetKind, cursor: u32) -> Result<DatasetFileList, Fault> {
        let Writers { role, finished, .. } = self.writers(kind);
        if cursor >= finished {
            return Ok(DatasetFileList::default());
        }
        let wanted = cursor..finished.min(cursor.saturating_add(PAGE_JOBS));
        let jobs = self.service.node.finished(TaskId(self.view.task_id), role, wanted).await?;
        let specs = self.service.specs_of(&jobs).await?;
        let files =
            specs.iter().zip(&jobs.jobs).flat_map(|((spec, report), job)| reported(spec, report, job.job_id, kind));
        let next = cursor + jobs.jobs.len().max(1) as u32;
        Ok(DatasetFileList { files: files.collect(), cursor: if next < finished { next } else { 0 } })
    }

    /// All written files of one kind.
    pub async fn written(&self, kind: DatasetKind) -> Result<Vec<DatasetFile>, Fault> {
        let finished = self.writers(kind).finished;
        if finished as usize > JOBS_MAX {
            let text = format!(
                "{finished} jobs have finished, but this call lists the files of at most {JOBS_MAX} jobs: use \
                 `moso data ls {} --kind {}`",
                self.view.task_id,
                file_type(kind)
            );
            return Err(Fault::new(Code::TooLarge, text));
        }
        let mut all = self.written_page(kind, 0).await?;
        while all.cursor > 0 {
            let page = self.written_page(kind, all.cursor).await?;
            all.files.extend(page.files);
            all.cursor = page.cursor;
        }
        Ok(all.files)
    }

    /// The datasets for one kind of written files, including those that are still empty.
    pub async fn written_datasets(&self, kind: DatasetKind) -> Result<Vec<Dataset>, Fault> {
        let (view, Writers { role, finished, running, live }) = (self.view, self.writers(kind));
        let step = self.service.node.finished(TaskId(view.task_id), role, 0..0).await?;
        let mut body = self.service.body_of(&step).await?;
        self.service.load_files(view.task_id, &mut body, vec![0], Purpose::Names).await?;
        let job = body.spec(view.task_id, 0, 1, "");
        let (mut per_job, mut varies) = (BTreeMap::<String, u64>::new(), false);
        for file in spec::files(&job, &[file_type(kind)]) {
            *per_job.entry(spec::text(file, "dataset")).or_default() += 1;
            varies |= is_variable(file);
        }
        let listed = if varies && finished as usize <= BULK_MAX { Some(self.written(kind).await?) } else { None };
        // A task ends only after its outputs are registered and its datasets are closed.
        let state = match (view.ended_ms, finished) {
            (0, 0) if running == 0 => "ready",
            (0, _) => "running",
            _ if view.state == "done" => "done",
            (_, 0) => "failed",
            _ => "finished",
        };
        let dataset = |(name, each): (String, u64)| {
            let finished = match &listed {
                Some(files) => files.iter().filter(|file| file.dataset == name).count() as u64,
                None => each * u64::from(finished),
            };
            let files = finished + each * u64::from(live);
            Dataset { name, kind: kind.into(), state: state.into(), files, finished, failed: 0 }
        };
        Ok(per_job.into_iter().map(dataset).collect())
    }
}

impl PandaService {
    /// Adds to each job's report the files that a native task reads of it: those in the dataset of its first output.
    pub async fn name_outputs(&self, inputs: &mut Inputs) -> Result<(), Fault> {
        for ((spec, report), job) in self.specs_of(inputs).await?.iter().zip(&mut inputs.jobs) {
            let first = spec::files(spec, &["output"]).next().map(|file| spec::text(file, "dataset"));
            let files = reported(spec, report, job.job_id, DatasetKind::Output)
                .into_iter()
                .filter(|file| Some(&file.dataset) == first.as_ref());
            let mut details = report.clone();
            details.insert(
                OUTPUTS_KEY.into(),
                files.map(|file| json!([scope_and_name(&file.dataset).0, file.name, file.bytes])).collect(),
            );
            job.details = Value::from(details).to_string().into();
        }
        Ok(())
    }
}
