//! Finds the function and the arguments of a job, on its worker.

use super::{malformed, patiently};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::worker::job::Job;
use bytes::Bytes;
use moso_proto::v1::{ArgumentList, Call, Data, ListHead};
use prost::Message as _;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::OnceCell;

/// Limits of the files of each kind that are kept in memory. The one that was used last stays whatever its size.
const KEPT_BYTES_MAX: usize = 64 << 20;
const KEPT_FILES_MAX: usize = 64;
/// Heads are small, and a job that runs again may need those of all later files.
const KEPT_HEADS_MAX: usize = 4_096;
/// No [`ListHead`] is larger, bytes.
const HEAD_BYTES: u64 = 512;

type Slot<T> = Arc<OnceCell<(T, usize)>>;

/// What was used last, by the name of its file. Jobs that need the same file at once fetch it once.
struct Recent<T>(Mutex<VecDeque<(String, Slot<T>)>>, usize);

impl<T: Clone> Recent<T> {
    /// `fetch` also returns the size in bytes.
    async fn get(&self, name: &str, fetch: impl Future<Output = Result<(T, usize)>>) -> Result<T> {
        let slot = {
            let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let found = kept.iter().rposition(|(other, _)| other == name).and_then(|at| kept.remove(at));
            let mut bytes: usize = found.as_ref().map_or_else(|| kept.iter().map(|(_, slot)| size(slot)).sum(), |_| 0);
            while let Some((_, slot)) =
                (bytes > KEPT_BYTES_MAX || kept.len() >= self.1).then(|| kept.pop_front()).flatten()
            {
                bytes = bytes.saturating_sub(size(&slot));
            }
            let entry = found.unwrap_or_else(|| (name.to_owned(), Slot::default()));
            let slot = entry.1.clone();
            kept.push_back(entry);
            slot
        };
        slot.get_or_try_init(|| Box::pin(fetch)).await.map(|(value, _)| value.clone())
    }
}

fn size<T>(slot: &Slot<T>) -> usize {
    slot.get().map_or(0, |(_, bytes)| *bytes)
}

/// Reads the calls that [`Calls`](super::Calls) and [`NamedMap`](super::NamedMap) submit, and keeps their files for a while.
pub struct CallReader {
    client: Client,
    functions: Recent<Bytes>,
    heads: Recent<ListHead>,
    lists: Recent<Arc<ArgumentList>>,
}

impl CallReader {
    /// With nothing in memory.
    pub fn new(client: &Client) -> Self {
        CallReader {
            client: client.clone(),
            functions: Recent(Mutex::default(), KEPT_FILES_MAX),
            heads: Recent(Mutex::default(), KEPT_HEADS_MAX),
            lists: Recent(Mutex::default(), KEPT_FILES_MAX),
        }
    }

    /// The job's function and its arguments.
    ///
    /// # Errors
    /// If the body is no call, or one of its files is gone. An outage is waited out.
    pub async fn read(&self, job: &Job) -> Result<(Bytes, Bytes)> {
        job.with_lease(self.read_leased(job)).await
    }

    async fn read_leased(&self, job: &Job) -> Result<(Bytes, Bytes)> {
        let Call { function, arguments, list, .. } = Call::decode(job.body.clone()).map_err(malformed)?;
        let function = match function.unwrap_or_default() {
            Data { bytes, file } if file.is_empty() => bytes,
            Data { file, .. } => self.functions.get(&file, self.fetch(&file, 0)).await?,
        };
        let arguments = match arguments {
            Some(arguments) => self.client.read_data(arguments).await?,
            None => Box::pin(self.listed(list, job.index)).await?,
        };
        Ok((function, arguments))
    }

    async fn listed(&self, mut name: String, index: u32) -> Result<Bytes> {
        let mut later = u32::MAX;
        let first = loop {
            let fetch = async {
                Ok((ListHead::decode_length_delimited(self.fetch(&name, HEAD_BYTES).await?.0).map_err(malformed)?, 0))
            };
            let ListHead { first, previous } = self.heads.get(&name, fetch).await?;
            if first <= index || first >= later {
                break first;
            }
            (name, later) = (previous, first);
        };
        let fetch = async {
            let (mut all, bytes) = self.fetch(&name, 0).await?;
            ListHead::decode_length_delimited(&mut all).map_err(malformed)?;
            Ok((Arc::new(ArgumentList::decode(all).map_err(malformed)?), bytes))
        };
        let list = self.lists.get(&name, fetch).await?;
        let own = index.checked_sub(first).and_then(|at| list.arguments.get(at as usize));
        own.cloned().ok_or_else(|| Error::invalid(format!("the task has no arguments for its job at position {index}")))
    }

    async fn fetch(&self, name: &str, bytes: u64) -> Result<(Bytes, usize)> {
        let all = Box::pin(patiently(|| self.client.get_file(name, 0, bytes))).await?;
        Ok((all.clone(), all.len()))
    }
}
