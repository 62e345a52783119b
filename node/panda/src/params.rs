//! Parameters of tasks. Those with long lists of files are too large for an object or a job's body: they are stored
//! like uploads, and referred to by the hash of their content.

use super::PandaService;
use super::generate::Params;
use super::limits::TASK_BYTES_MAX;
use super::reply::Refusal;
use super::sandbox::{Hash, hex, on_disk, unhex};
use super::spec::Body;
use moso_proto::{Code, level};
use moso_queue::Fault;
use serde_json::{Map, Value};
use std::sync::PoisonError;

/// The only key of a reference to long parameters. No task has a parameter of this name.
const FILE: &str = "$file";

/// The file that has the parameters, if they are long.
pub fn file_of(short: &Params) -> Option<Hash> {
    short.get(FILE).and_then(Value::as_str).and_then(unhex)
}

impl PandaService {
    /// Returns the short form of the parameters: the parameters themselves, or a reference to a file with them.
    pub async fn shorten(&self, params: &Params) -> Result<Params, Refusal> {
        let bytes = serde_json::to_vec(params).expect("texts, numbers and lists are JSON");
        if bytes.len() <= TASK_BYTES_MAX {
            return Ok(params.clone());
        }
        if self.view().level() < level::LONG_TASKS {
            let text =
                format!("upgrade all nodes before you submit task parameters of more than {TASK_BYTES_MAX} bytes");
            return Err(Refusal::new(text));
        }
        let store = self.sandboxes.clone();
        let hash = on_disk(move || {
            let mut file = store.begin()?;
            file.write(&bytes)
                .map_err(|error| Fault::new(Code::Unavailable, format!("cannot keep the task: {error}")))?;
            store.finish(file)
        });
        let hash = hash.await?;
        self.sandboxes.touch(&hash);
        self.sandboxes.replicate(&*self.node, &hash).await?;
        Ok(Map::from_iter([(FILE.to_owned(), hex(&hash).into())]))
    }

    /// The parameters for which [`PandaService::shorten`] returned this short form.
    pub async fn lengthen(&self, short: Params) -> Result<Params, Fault> {
        let Some(hash) = file_of(&short) else { return Ok(short) };
        let last = || self.last_params.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, params)) = last().as_ref().filter(|(known, _)| *known == hash) {
            return Ok(params.clone());
        }
        let path = self.sandboxes.fetch(&*self.node, &hash).await?;
        let damaged = |error: &dyn std::fmt::Display| {
            Fault::new(Code::Internal, format!("the parameters of a task cannot be read: {error}"))
        };
        let bytes = on_disk(move || std::fs::read(path).map_err(|error| damaged(&error))).await?;
        let params: Params = serde_json::from_slice(&bytes).map_err(|error| damaged(&error))?;
        *last() = Some((hash, params.clone()));
        Ok(params)
    }

    /// Reads the body of a job. `None`: the job was not submitted as PanDA's.
    pub async fn body(&self, bytes: &[u8]) -> Result<Option<Body>, Fault> {
        let mut body = Body::read(bytes);
        if let Some(Body::Task(task)) = &mut body {
            task.params = self.lengthen(std::mem::take(&mut task.params)).await?;
        }
        Ok(body)
    }
}
