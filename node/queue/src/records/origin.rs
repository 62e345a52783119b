//! What ties a task to its submitter's application: a unique key and a trace context. Most tasks have neither.

use crate::base::error::Refusal;
use moso_proto::Code;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// Only plain tasks have one. It is shared with the index of live tasks.
    pub unique_key: Option<Arc<UniqueKey>>,
    pub trace: Option<Arc<Trace>>,
}

/// A key with its scope. No two live tasks have equal ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UniqueKey {
    pub key: Box<str>,
    pub owner: Arc<str>,
    /// The name in the submission. It stays when the task is moved, because it determines the key's home.
    pub queue: Box<str>,
    pub body_type: Box<str>,
}

/// The two headers of W3C Trace Context.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Trace {
    pub parent: Box<str>,
    pub state: Box<str>,
}

impl UniqueKey {
    /// See [`moso_proto::homes`].
    pub fn point(&self) -> u64 {
        moso_proto::homes::point_of_key(&self.queue, &self.key)
    }
}

/// Refuses to reopen a task, because another one has its key.
pub fn key_is_taken(task: u64, other: u64) -> Refusal {
    let text = format!(
        "task {task} cannot run again while task {other} has the same unique key: wait for that task to end, or kill it"
    );
    Refusal::new(Code::Conflict, text)
}

impl Origin {
    /// Returns `None` if there is nothing to store.
    pub fn new(unique_key: Option<UniqueKey>, trace: Option<Trace>) -> Option<Box<Origin>> {
        (unique_key.is_some() || trace.is_some())
            .then(|| Box::new(Origin { unique_key: unique_key.map(Arc::new), trace: trace.map(Arc::new) }))
    }

    /// Estimated memory in bytes, including allocator overhead and the entry in the index.
    pub(crate) fn memory_bytes(&self) -> usize {
        let key = |key: &UniqueKey| 176 + key.key.len() + key.owner.len() + key.queue.len() + key.body_type.len();
        size_of::<Origin>()
            + self.unique_key.as_deref().map_or(0, key)
            + self.trace.as_ref().map_or(0, |trace| 64 + trace.bytes())
    }
}

impl Trace {
    pub fn bytes(&self) -> usize {
        self.parent.len() + self.state.len()
    }
}
