//! What jobs have written. A worker reports it with the job's result, and the cluster passes it on to the jobs of a
//! merge or of a follower.

use crate::bundle::kept::Kept;
use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use crate::manifest::Manifest;
use bytes::Bytes;
use moso_client::v1::{Inputs, JobOutput};
use moso_client::{Client, StagedCommand, StagedKind};
use moso_proto::pilot;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::Metadata;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// A file or folder that a job has published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Output {
    /// The text form of its [`Location`].
    pub path: String,
    /// Its size. `None`: it is a folder, or its size is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The label of an extra output, which no merge or follower reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// When a file in a folder was last changed, ns since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    modified_ns: Option<u64>,
    /// Stands for the ETag of an object in a bucket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The job wrote it beside the output with this label, which is empty for the first one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_beside: bool,
}

impl Output {
    /// An output at this location.
    pub fn new(location: &Location, bytes: Option<u64>) -> Output {
        Output { path: location.to_string(), bytes, label: None, modified_ns: None, version: None, is_beside: false }
    }

    pub(crate) fn of_version(location: &Location, bytes: u64, version: u64) -> Output {
        Output { version: Some(version).filter(|version| *version != 0), ..Output::new(location, Some(bytes)) }
    }

    /// Like [`new`](Self::new), for an output that this machine has just put there.
    pub fn published(location: &Location, bytes: Option<u64>) -> Output {
        Output { modified_ns: modified_ns(location), ..Output::new(location, bytes) }
    }

    /// The output as the input of another job, which can then tell whether it was written again.
    pub fn to_input(&self) -> Input {
        let mut input = Input::of_version(&self.path, 0, self.version.unwrap_or(0));
        input.stamp.modified_ms = self.modified_ns.unwrap_or(0) / 1_000_000;
        input
    }

    /// Whether `copy`, or the file that it was made from, is not what the job has written.
    pub(crate) fn differs(&self, location: &Location, copy: &Path) -> bool {
        let differs = |known: Option<u64>, now: Option<u64>| known.zip(now).is_some_and(|(known, now)| known != now);
        differs(self.bytes, copy.metadata().ok().map(|found| found.len()))
            || differs(self.modified_ns, modified_ns(location))
    }
}

fn modified_ns(location: &Location) -> Option<u64> {
    let Location::Path(path) = location else { return None };
    let modified = path.metadata().ok().filter(Metadata::is_file)?.modified().ok()?;
    modified.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok()
}

/// The outputs that a job has written, or those that it reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outputs {
    /// The files.
    #[serde(rename = "outputs")]
    pub files: Vec<Output>,
    /// Where they stem from.
    #[serde(flatten)]
    pub source: Source,
    /// What the job's owner should know although it has succeeded, such as which of its files were not kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The new files in the private directory of a job that declares no output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<Kept>,
}

/// What outputs inherit along a chain of tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Source {
    /// The position of the first job that they stem from, in the first task of the chain. A follower's jobs are
    /// numbered as their inputs come, so this is what keeps the order of the chain's input files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<u32>,
    /// If a retry has cut that job into pieces: the number of its files before those of the piece.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u32>,
    /// The position of the job that has merged everything, if they stem from one. An extended task merges again, and
    /// what stems from the later merge takes the place of what stems from the earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

impl Outputs {
    /// What a job has written. `source`: that of the outputs that it has read, or the default.
    pub fn new(files: Vec<Output>, source: Source) -> Outputs {
        Outputs { files, source, notes: Vec::new(), kept: None }
    }

    /// What the details of a job's result say. Results that versions up to 0.2 have stored say nothing.
    pub fn decode(details: &[u8]) -> Outputs {
        serde_json::from_slice(details).unwrap_or_default()
    }

    /// The details of the job's result.
    pub fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("strings and numbers are always JSON").into()
    }

    /// The outputs that a job of a merge or of a follower reads, in the order of the input files that they stem from.
    ///
    /// # Errors
    /// If the output of even one of the jobs is not known, or the cluster has forgotten their task.
    pub async fn read_by(client: &Client, job: u64) -> Result<Outputs> {
        let inputs = client.inputs(job).await?;
        let body = StagedCommand::decode(&inputs.body_type, &inputs.body).unwrap_or_default();
        let merges_all = matches!(body.kind(), StagedKind::Merge { name, .. } if !name.contains("{index}"));
        let (mut manifest, mut written) = (None, Vec::with_capacity(inputs.jobs.len()));
        for job in &inputs.jobs {
            let mut outputs = match serde_json::from_slice::<Outputs>(&job.details) {
                _ if inputs.body_type == pilot::BODY_TYPE => of_pilot(job)?,
                Ok(outputs) if outputs.files.iter().any(|file| file.label.is_none()) => outputs,
                _ => derive(client, &inputs, &body, job, &mut manifest).await?,
            };
            outputs.files.retain(|file| file.label.is_none());
            outputs.source.origin.get_or_insert(job.index);
            if merges_all {
                outputs.source.version = Some(job.index);
            }
            written.push((job.job_id, outputs));
        }
        join(written)
    }
}

/// The files in Rucio that a job of a PanDA task has written.
fn of_pilot(job: &JobOutput) -> Result<Outputs> {
    let details: serde_json::Value = serde_json::from_slice(&job.details).unwrap_or_default();
    let files = Vec::<(String, String, Option<u64>)>::deserialize(&details[pilot::OUTPUTS_KEY])
        .map_err(|_| Error::Refused(format!("the cluster has not named the outputs of job {}", job.job_id)))?;
    let files = files.into_iter().map(|(scope, name, bytes)| Output::new(&Location::Rucio { scope, name }, bytes));
    Ok(Outputs::new(files.collect(), Source::default()))
}

/// The output of a job whose stored result does not name it.
async fn derive(
    client: &Client,
    inputs: &Inputs,
    body: &StagedCommand,
    job: &JobOutput,
    manifest: &mut Option<Manifest>,
) -> Result<Outputs> {
    let unknown = || {
        let (job, task) = (job.job_id, inputs.task_id);
        Error::Refused(format!("job {job} of task {task} finished but did not report its output files"))
    };
    let name = body.manifest.as_ref().filter(|_| !body.reads_outputs).ok_or_else(unknown)?;
    let manifest = match manifest {
        Some(manifest) => manifest,
        None => manifest.insert(Manifest::open(client, name).await?),
    };
    let file = manifest.output().ok_or_else(unknown)?.file(job.index, &manifest.job(job.index).await?);
    Ok(Outputs::new(vec![Output::new(&file, None)], Source::default()))
}

/// Puts the outputs of jobs in order, without those that a later version has replaced.
fn join(mut written: Vec<(u64, Outputs)>) -> Result<Outputs> {
    if let newest @ Some(_) = written.iter().filter_map(|(_, outputs)| outputs.source.version).max() {
        written.retain(|(_, outputs)| outputs.source.version == newest);
        // A version that is not among these may have replaced the file already.
        for file in written.iter_mut().flat_map(|(_, outputs)| &mut outputs.files) {
            (file.bytes, file.modified_ns, file.version) = (None, None, None);
        }
    }
    written.sort_by_key(|(_, outputs)| (outputs.source.origin, outputs.source.offset));
    let mut writers = HashMap::new();
    for (job, path) in written.iter().flat_map(|(job, of)| of.files.iter().map(move |file| (job, &file.path))) {
        if let Some(other) = writers.insert(path, job) {
            refuse!(
                "jobs {other} and {job} have both written {path}, so one output is lost: put {{index}} in the \
                 output name"
            );
        }
        if path.contains('\n') {
            refuse!("job {job} wrote {path:?}, but names in a file list cannot contain line breaks");
        }
    }
    let Some(source) = written.first().map(|(_, outputs)| outputs.source) else {
        refuse!("cannot list the outputs: the cluster returned no jobs");
    };
    Ok(Outputs::new(written.into_iter().flat_map(|(_, outputs)| outputs.files).collect(), source))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrote(job: u64, path: &str, origin: u32) -> (u64, Outputs) {
        (
            job,
            Outputs::new(
                vec![Output::new(&path.parse().unwrap(), Some(job))],
                Source { origin: Some(origin), ..Source::default() },
            ),
        )
    }

    #[test]
    fn details_name_each_output_with_its_size() {
        assert_eq!(wrote(5, "/out/a", 2).1.encode(), r#"{"outputs":[{"path":"/out/a","bytes":5}],"origin":2}"#);
    }

    #[test]
    fn outputs_are_in_the_order_of_the_first_inputs_and_none_is_read_twice() {
        let joined = join(vec![wrote(1, "/a", 7), wrote(2, "/b", 3)]).unwrap();
        assert_eq!((joined.source.origin, &*joined.files[0].path, &*joined.files[1].path), (Some(3), "/b", "/a"));
        let twice = join(vec![wrote(1, "/all", 0), wrote(2, "/all", 0)]);
        assert!(twice.unwrap_err().to_string().contains("jobs 1 and 2") && join(Vec::new()).is_err());
        let mut versions = vec![wrote(1, "/new", 0), wrote(2, "/old", 0)];
        (versions[0].1.source.version, versions[1].1.source.version) = (Some(1), Some(0));
        assert_eq!(join(versions).unwrap().files, [Output::new(&"/new".parse().unwrap(), None)]);
    }
}
