//! A task's datasets and files, with their states. PanDA's API and the gRPC service `Datasets` both show what this
//! module finds.
//!
//! No state is stored per file. That of an input follows from the jobs that read it, and the outputs are in the
//! pilots' reports.

mod counts;
mod fed;
mod inputs;
mod job;
mod outputs;

use super::{ClientTask, Form};
use crate::http::reply::Refusal;
use crate::job::body::{Body, TaskBody};
use crate::job::spec::{self, Spec};
use crate::service::PandaService;
use crate::task::feed::Purpose;
use moso_proto::Code;
use moso_proto::step::Role;
use moso_proto::v1::{Dataset, DatasetFile, DatasetFileList, DatasetKind, DatasetList, TaskView};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::leader::feeding::FeedState;

pub use counts::ListCounter;
pub use inputs::{Readers, Stage, datasets_of, named, stages};

/// Number of input files in an overview.
const SAMPLE_FILES: usize = 20;
/// Maximum length of the command in an overview, bytes. A job's arguments can name thousands of files.
const COMMAND_BYTES_MAX: usize = 4_000;
/// Size of a page of input files, bytes. It leaves ample room in a gRPC message.
const PAGE_BYTES: usize = moso_proto::MESSAGE_BYTES_MAX / 2;
/// Upper bound for an encoded file without its names, bytes.
const FILE_BYTES: usize = 64;

/// The files of a task with steps.
pub struct TaskFiles<'a> {
    service: &'a PandaService,
    view: &'a TaskView,
    /// The body of its work step.
    body: TaskBody,
    feed: Option<FeedState>,
}

impl ClientTask {
    /// Returns `None` for a task of several parts, and for one that was not submitted as a PanDA task.
    pub async fn files<'a>(&'a self, service: &'a PandaService) -> Result<Option<TaskFiles<'a>>, Fault> {
        let Form::Whole(view) = &self.form else { return Ok(None) };
        let Some(body) = self.body_of(service, Role::Work).await? else { return Ok(None) };
        let feed = if body.is_fed() { Some(service.feed_state(self.id).await?) } else { None };
        Ok(Some(TaskFiles { service, view, body, feed }))
    }
}

impl PandaService {
    /// An overview of a task's files. The caller checks the rights.
    pub async fn list_datasets(&self, view: TaskView) -> Result<DatasetList, Fault> {
        let task = ClientTask::from(view);
        let files = task.files(self).await?.ok_or_else(|| no_datasets(task.id))?;
        let (mut inputs, note) = match files.primary().await {
            Err(fault) if matches!(fault.code, Code::TooLarge | Code::NotFound | Code::Invalid) => {
                (Vec::new(), fault.message.to_string())
            }
            inputs => (inputs?, String::new()),
        };
        let mut datasets: Vec<Dataset> =
            [files.input_datasets(&inputs), datasets_of(&files.secondary().await?)].concat();
        for kind in [DatasetKind::Output, DatasetKind::Log] {
            datasets.extend(files.written_datasets(kind).await?);
        }
        inputs.sort_by_key(|file| !inputs::is_failed(file));
        inputs.truncate(SAMPLE_FILES);
        let mut body = files.body;
        self.load_task_files(task.id, &mut body, vec![0], Purpose::Inputs).await?;
        let command = cut(&command(task.id, body), COMMAND_BYTES_MAX).to_owned();
        Ok(DatasetList { datasets, inputs, command, note })
    }

    /// A page of a task's files. The caller checks the rights.
    pub async fn list_files(&self, view: TaskView, kind: DatasetKind, cursor: u32) -> Result<DatasetFileList, Fault> {
        let task = ClientTask::from(view);
        let files = task.files(self).await?.ok_or_else(|| no_datasets(task.id))?;
        match kind {
            DatasetKind::Input => Ok(page(files.primary().await?, cursor)),
            DatasetKind::Secondary => Ok(page(files.secondary().await?, cursor)),
            DatasetKind::Output | DatasetKind::Unmerged | DatasetKind::Log => files.written_page(kind, cursor).await,
        }
    }
}

fn no_datasets(task: u64) -> Fault {
    let text = format!(
        "task {task} has no list of datasets, because its jobs were submitted individually or to an earlier version of \
         moso: `moso job ID` shows the files of a job"
    );
    Fault::new(Code::WrongState, text)
}

pub fn invalid(refusal: Refusal) -> Fault {
    Fault::new(Code::Invalid, refusal.message)
}

fn page(all: Vec<DatasetFile>, cursor: u32) -> DatasetFileList {
    let (mut page, mut bytes) = (DatasetFileList::default(), 0);
    for (at, file) in (0..).zip(all).skip(cursor as usize) {
        if bytes >= PAGE_BYTES {
            page.cursor = at;
            break;
        }
        bytes += FILE_BYTES + file.name.len() + file.scope.len() + file.dataset.len();
        page.files.push(file);
    }
    page
}

/// What the user typed, if the client has recorded it, or else what the first job runs.
fn command(task: u64, body: TaskBody) -> String {
    let typed = spec::text(&body.params, "cliParams");
    if !typed.is_empty() {
        return typed;
    }
    let job = Body::Task(body).spec(task, 0, 1, "");
    format!("{} {}", spec::text(&job, "transformation"), spec::text(&job, "jobParameters"))
}

/// A file of a job's specification, without a state.
pub fn file_of(file: &Spec, kind: DatasetKind) -> DatasetFile {
    DatasetFile {
        name: spec::text(file, "lfn"),
        scope: spec::text(file, "scope"),
        dataset: spec::text(file, "dataset"),
        kind: kind.into(),
        bytes: bytes_of(file),
        ..DatasetFile::default()
    }
}

fn bytes_of(file: &Spec) -> Option<u64> {
    file.get("fsize").and_then(crate::http::args::whole).and_then(|bytes| u64::try_from(bytes).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_hold_each_file_once() {
        let file = |job_id| DatasetFile { name: "x".repeat(PAGE_BYTES / 2), job_id, ..DatasetFile::default() };
        let read = |cursor| {
            let page = page((0..4).map(file).collect(), cursor);
            (page.files.iter().map(|file| file.job_id).collect::<Vec<_>>(), page.cursor)
        };
        assert_eq!([0, 2, 9].map(read), [(vec![0, 1], 2), (vec![2, 3], 0), (vec![], 0)]);
    }
}
