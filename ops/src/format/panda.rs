//! The datasets and files of PanDA tasks and jobs.

use super::text;
use moso_client::Client;
use moso_data::{FileState, panda};
use moso_proto::pilot;
use moso_proto::v1::{Dataset, DatasetFile, DatasetKind, JobView};
use serde::Serialize;

#[derive(Clone, Serialize)]
pub struct FileRow {
    pub file: String,
    pub bytes: Option<u64>,
    #[serde(skip_serializing_if = "str::is_empty")]
    pub state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<u64>,
    pub kind: &'static str,
    pub dataset: String,
}

impl From<&DatasetFile> for FileRow {
    fn from(file: &DatasetFile) -> FileRow {
        FileRow {
            file: panda::path(file),
            bytes: file.bytes,
            state: panda::state(file).map_or("", FileState::name),
            job: Some(file.job_id).filter(|&job| job > 0),
            kind: kind_name(file.kind()),
            dataset: file.dataset.clone(),
        }
    }
}

#[derive(Serialize)]
pub struct DatasetRow {
    pub name: String,
    pub kind: &'static str,
    pub state: String,
    pub files: u64,
    pub finished: u64,
    pub failed: u64,
}

impl From<Dataset> for DatasetRow {
    fn from(set: Dataset) -> DatasetRow {
        let kind = kind_name(set.kind());
        let Dataset { name, state, files, finished, failed, .. } = set;
        // PanDA's word would suggest success.
        let state = if state == "finished" { "incomplete".to_owned() } else { state };
        DatasetRow { name, kind, state, files, finished, failed }
    }
}

fn kind_name(kind: DatasetKind) -> &'static str {
    match kind {
        DatasetKind::Input => "input",
        DatasetKind::Secondary => "secondary",
        DatasetKind::Output => "output",
        DatasetKind::Unmerged => "unmerged",
        DatasetKind::Log => "log",
    }
}

/// The files of an attempt. Empty if the job is not a PanDA job, or if the caller cannot list them.
pub async fn job_files(client: &Client, job: &JobView, attempt: u32) -> Vec<DatasetFile> {
    // A job that ended under an older version does not record its type.
    if !job.body_type.is_empty() && job.body_type != pilot::BODY_TYPE {
        return Vec::new();
    }
    client.panda_job_files(job.job_id, attempt).await.unwrap_or_default()
}

/// What a job reads and writes, each with a label. At most `inputs_max` inputs are named.
pub fn job_lines(files: &[DatasetFile], inputs_max: usize) -> Vec<(&'static str, String)> {
    let (inputs, written): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.kind() == DatasetKind::Input);
    let mut lines: Vec<_> = inputs.iter().take(inputs_max).map(|file| ("reads", described(file))).collect();
    let more = inputs.len().saturating_sub(inputs_max) as u64;
    lines.extend((more > 0).then(|| ("reads", text::counted(more, "more file"))));
    for file in written {
        let label = if file.kind() == DatasetKind::Log { "log" } else { "writes" };
        lines.push((label, described(file) + if file.state == "failed" { " (not written)" } else { "" }));
    }
    lines
}

/// A file with its size and storage, as far as they are known.
pub fn described(file: &DatasetFile) -> String {
    let size = file.bytes.map(|bytes| format!(" ({})", text::bytes(bytes))).unwrap_or_default();
    let at = if file.storage.is_empty() { "" } else { " at " };
    format!("{}{size}{at}{}", panda::path(file), file.storage)
}
