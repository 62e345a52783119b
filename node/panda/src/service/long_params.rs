//! Parameters of tasks. Those with long lists of files are too large for a job's body: they are stored like uploads.

use crate::job::body::Body;
use crate::job::body::TaskBody;
use crate::job::build;
use crate::job::params::{self, Params};
use crate::limits::TASK_BYTES_MAX;
use crate::service::PandaService;
use futures::TryStreamExt as _;
use moso_proto::Code;
use moso_queue::Fault;
use moso_uploads::{Content, Naming};
use moso_uploads::{Hash, hex};
use serde_json::Value;
use std::sync::PoisonError;

/// The key of a reference to long parameters, whose value is a stored file's name. No task has a parameter of this name.
pub const BLOB: &str = "$blob";
/// Begins the names of blobs with parameters. No upload can have such a name.
pub const FOLDER: &str = "params/";

impl PandaService {
    /// Returns the short form of the parameters: the parameters themselves, or a reference to a file with them.
    ///
    /// For a task with a source, it also has all that jobs need, so that they never read the file.
    pub async fn shorten(&self, body: &TaskBody, user: &str) -> Result<Params, Fault> {
        let params = &body.params;
        let bytes = serde_json::to_vec(params).expect("texts, numbers and lists are JSON");
        if bytes.len() <= TASK_BYTES_MAX {
            return Ok(params.clone());
        }
        let name = format!("{FOLDER}{}", hex(&rand::random::<Hash>()));
        self.uploads.store(Naming::new(&name, user, ""), Content::Bytes(bytes.into())).await?;
        let fits = |lean: &Params| serde_json::to_vec(lean).is_ok_and(|bytes| bytes.len() <= TASK_BYTES_MAX);
        let mut short = body.is_fed().then(|| params::without_lists(params)).filter(fits).unwrap_or_default();
        short.insert(BLOB.to_owned(), name.into());
        Ok(short)
    }

    /// The stored files that a task needs. A sandbox that is kept elsewhere is not among them.
    pub async fn files_of_task(&self, params: &Params, short: &Params) -> Result<Vec<String>, Fault> {
        let mut files = Vec::from_iter(short.get(BLOB).and_then(Value::as_str).map(str::to_owned));
        if let Some(name) = build::sources(params).or_else(|| params::sandbox(params)) {
            files.extend(self.uploads.stored(&name).await?.map(|file| file.name));
        }
        Ok(files)
    }

    /// The parameters for which [`PandaService::shorten`] returned this short form.
    pub async fn lengthen(&self, short: Params) -> Result<Params, Fault> {
        let Some(name) = short.get(BLOB).and_then(Value::as_str).map(str::to_owned) else { return Ok(short) };
        let last = || self.last_params.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, params)) = last().as_ref().filter(|(known, _)| *known == name) {
            return Ok(params.clone());
        }
        let damaged = |code, error: &dyn std::fmt::Display| {
            Fault::new(code, format!("cannot read the task's parameters: {error}"))
        };
        let file = self.uploads.stored(&name).await?.filter(|_| name.starts_with(FOLDER));
        let file = file.ok_or_else(|| damaged(Code::NotFound, &"the parameter file no longer exists"))?;
        let bytes = self.uploads.open(file, 0, u64::MAX).try_collect::<Vec<_>>().await?.concat();
        let params: Params = serde_json::from_slice(&bytes).map_err(|error| damaged(Code::Internal, &error))?;
        *last() = Some((name, params.clone()));
        Ok(params)
    }

    /// Reads the body of a job, but not the long lists of a task with a source.
    /// `None`: the job was not submitted as PanDA's.
    pub async fn body(&self, bytes: &[u8]) -> Result<Option<Body>, Fault> {
        let mut body = self.decode(bytes);
        if let Some(Body::Task(task)) = &mut body
            && !(task.is_fed() && task.params.len() > 1)
        {
            task.params = self.lengthen(std::mem::take(&mut task.params)).await?;
        }
        Ok(body)
    }
}
