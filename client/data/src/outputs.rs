//! What jobs have written. A worker reports it with the job's result, and the cluster passes it on to the jobs of a
//! merge or of a follower.

use crate::error::{Error, Result, refuse};
use crate::location::Location;
use crate::manifest::Manifest;
use bytes::Bytes;
use moso_client::v1::{Inputs, JobOutput};
use moso_client::{Client, StagedCommand};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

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
}

impl Output {
    /// An output at this location.
    pub fn new(location: &Location, bytes: Option<u64>) -> Output {
        Output { path: location.to_string(), bytes, label: None }
    }
}

/// The outputs that a job has written, or those that it reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outputs {
    /// The files.
    #[serde(rename = "outputs")]
    pub files: Vec<Output>,
    /// The position of the first job that they stem from, in the first task of a chain. A follower's jobs are numbered
    /// as their inputs come, so this is what keeps the order of the chain's input files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<u32>,
}

impl Outputs {
    /// What a job has written. `origin`: that of the outputs that it has read, if any.
    pub fn new(files: Vec<Output>, origin: Option<u32>) -> Outputs {
        Outputs { files, origin }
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
        let (mut manifest, mut written) = (None, Vec::with_capacity(inputs.jobs.len()));
        for job in &inputs.jobs {
            let mut outputs = match serde_json::from_slice::<Outputs>(&job.details) {
                Ok(outputs) if outputs.files.iter().any(|file| file.label.is_none()) => outputs,
                _ => derive(client, &inputs, &body, job, &mut manifest).await?,
            };
            outputs.files.retain(|file| file.label.is_none());
            written.push((job.job_id, Outputs { origin: outputs.origin.or(Some(job.index)), ..outputs }));
        }
        join(written, body.merges_to.is_some_and(|(_, name)| !name.contains("{index}")))
    }
}

/// The output of a job whose worker is too old to report it.
async fn derive(
    client: &Client,
    inputs: &Inputs,
    body: &StagedCommand,
    job: &JobOutput,
    manifest: &mut Option<Manifest>,
) -> Result<Outputs> {
    let unknown = || {
        let (job, task) = (job.job_id, inputs.task_id);
        Error::Refused(format!("job {job} of task {task} has finished, but does not say what it has written"))
    };
    let name = body.manifest.as_ref().filter(|_| !body.reads_outputs).ok_or_else(unknown)?;
    let manifest = match manifest {
        Some(manifest) => manifest,
        None => manifest.insert(Manifest::open(client, name).await?),
    };
    let file = manifest.output().ok_or_else(unknown)?.file(job.index, &manifest.job(job.index).await?);
    Ok(Outputs::new(vec![Output::new(&file, None)], None))
}

/// Puts the outputs of jobs in order. `is_replaced`: the jobs are merges of everything, each of which replaces the file
/// of the one before.
fn join(mut written: Vec<(u64, Outputs)>, is_replaced: bool) -> Result<Outputs> {
    if is_replaced {
        written.truncate(1);
        written.iter_mut().flat_map(|(_, outputs)| &mut outputs.files).for_each(|file| file.bytes = None);
    }
    written.sort_by_key(|(_, outputs)| outputs.origin);
    let mut writers = HashMap::new();
    for (job, path) in written.iter().flat_map(|(job, of)| of.files.iter().map(move |file| (job, &file.path))) {
        if let Some(other) = writers.insert(path, job) {
            refuse!(
                "jobs {other} and {job} have both written {path}, so one output is lost: name outputs by {{index}}"
            );
        }
        if path.contains('\n') {
            refuse!("job {job} has written {path:?}, and a list of files cannot have a name with a line break");
        }
    }
    let Some(origin) = written.first().map(|(_, outputs)| outputs.origin) else {
        refuse!("the cluster names no job whose output is to be read");
    };
    Ok(Outputs { files: written.into_iter().flat_map(|(_, outputs)| outputs.files).collect(), origin })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrote(job: u64, path: &str, origin: u32) -> (u64, Outputs) {
        (job, Outputs::new(vec![Output::new(&path.parse().unwrap(), Some(job))], Some(origin)))
    }

    #[test]
    fn details_name_each_output_with_its_size() {
        assert_eq!(wrote(5, "/out/a", 2).1.encode(), r#"{"outputs":[{"path":"/out/a","bytes":5}],"origin":2}"#);
    }

    #[test]
    fn outputs_are_in_the_order_of_the_first_inputs_and_none_is_read_twice() {
        let joined = join(vec![wrote(1, "/a", 7), wrote(2, "/b", 3)], false).unwrap();
        assert_eq!((joined.origin, &*joined.files[0].path, &*joined.files[1].path), (Some(3), "/b", "/a"));
        let twice = || vec![wrote(1, "/all", 0), wrote(2, "/all", 0)];
        assert!(join(twice(), false).unwrap_err().to_string().contains("jobs 1 and 2"));
        assert_eq!(join(twice(), true).unwrap().files, [Output::new(&"/all".parse().unwrap(), None)]);
        assert!(join(Vec::new(), false).is_err());
    }
}
