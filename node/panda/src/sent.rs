//! Files that users of moso's own API send with their tasks. They are stored like the uploads of PanDA's clients.

use super::PandaService;
use super::files;
use super::reply::Refusal;
use super::sandbox::{Hash, hex, on_disk};
use super::store::Kept;
use bytes::Bytes;
use futures::Stream;
use moso_proto::object::kind;
use moso_proto::{Code, TaskId, v1};
use moso_queue::Fault;
use moso_queue::rights::{Principal, Queues};
use serde_json::{Map, Value};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use tokio::time::Instant;

/// The field of a file's object that names the task for which it is kept.
const TASK: &str = "task";

fn fault(refusal: Refusal) -> Fault {
    let code = if refusal.is_retryable { Code::Unavailable } else { Code::Invalid };
    Fault::new(code, refusal.message.trim_start_matches("ERROR : "))
}

fn number(map: &Map<String, Value>, field: &str) -> u64 {
    map.get(field).and_then(Value::as_u64).unwrap_or(0)
}

fn view(name: &str, map: &Map<String, Value>) -> v1::FileView {
    let [bytes, expires_ms, task_id] = ["size", "expires_ms", TASK].map(|field| number(map, field));
    v1::FileView { name: name.to_owned(), bytes, expires_ms, task_id }
}

impl PandaService {
    /// Stores a file and chooses its name.
    pub async fn take_file<E: Display>(
        &self,
        who: &Principal,
        content: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<v1::FileView, Fault> {
        if !who.submitter && !who.operator {
            return Err(Fault::new(Code::Forbidden, "only those who may submit tasks may send files"));
        }
        let busy = |_| Fault { retry_after_ms: 1_000, ..Fault::new(Code::Busy, "too many uploads at this node") };
        let _permit = self.uploads.try_acquire().map_err(busy)?;
        let name = format!("sources.{}.moso", &hex(&rand::random::<Hash>())[..32]);
        let file = files::receive_file(self, &name, content, Instant::now(), false).await.map_err(fault)?;
        let expires_ms = files::keep(self, &name, &who.user, &file.hash, (file.size, 0)).await.map_err(fault)?;
        Ok(v1::FileView { name, bytes: file.size, expires_ms, task_id: 0 })
    }

    /// Ties a caller's own file to a task.
    pub async fn keep_file(&self, who: &Principal, request: v1::KeepRequest) -> Result<v1::FileView, Fault> {
        let v1::KeepRequest { name, task_id } = request;
        self.sent(who, &name, false).await?;
        let expires_ms = self.now_ms() + self.times.upload_life_ms();
        let set = |map: &mut Map<String, Value>| {
            map.insert(TASK.into(), task_id.into());
            map.insert("expires_ms".into(), expires_ms.into());
            view(&name, map)
        };
        self.change(kind::PANDA_FILE, &name, &who.user, set).await
    }

    /// Opens a part of a file for its owner, or for a worker.
    pub async fn give_file(
        &self,
        who: &Principal,
        part: v1::FilePart,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, Fault> {
        let kept = self.sent(who, &part.name, true).await?;
        let hash = files::hash_of(&kept.map).ok_or_else(|| missing(&part.name))?;
        let path = self.sandboxes.fetch(&*self.node, &hash).await?;
        let open = move || {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(part.at))?;
            Ok(file.take(if part.bytes == 0 { u64::MAX } else { part.bytes }))
        };
        let failed = |error: io::Error| Fault::new(Code::Internal, format!("this node cannot read the file: {error}"));
        Ok(files::content(on_disk(move || open().map_err(failed)).await?))
    }

    /// The files that are kept for a task.
    pub async fn files_of(&self, who: &Principal, task: u64) -> Result<v1::FileList, Fault> {
        let all = self.objects(kind::PANDA_FILE).await?;
        let of_task = all.into_iter().filter(|(_, kept)| number(&kept.map, TASK) == task && may_read(who, kept));
        Ok(v1::FileList { files: of_task.map(|(name, kept)| view(&name, &kept.map)).collect() })
    }

    async fn sent(&self, who: &Principal, name: &str, reads: bool) -> Result<Kept, Fault> {
        let found = self.object(kind::PANDA_FILE, name).await?;
        let may = |kept: &Kept| if reads { may_read(who, kept) } else { owns(who, kept) };
        // The error for a missing file and for another user's file alike, so that nobody learns which names others use.
        found.filter(|kept| name.ends_with(".moso") && may(kept)).ok_or_else(|| missing(name))
    }

    /// Whether a file is kept for a task that has not ended.
    pub async fn is_awaited(&self, map: &Map<String, Value>) -> Result<bool, Fault> {
        match number(map, TASK) {
            0 => Ok(false),
            task => match self.node.task(TaskId(task)).await {
                Ok(task) => Ok(task.ended_ms == 0),
                Err(fault) if fault.code == Code::NotFound => Ok(false),
                Err(fault) => Err(fault),
            },
        }
    }
}

fn owns(who: &Principal, kept: &Kept) -> bool {
    who.operator || kept.map.get("user").is_some_and(|user| user == &*who.user)
}

fn may_read(who: &Principal, kept: &Kept) -> bool {
    who.worker != Queues::None || owns(who, kept)
}

fn missing(name: &str) -> Fault {
    Fault::new(Code::NotFound, format!("there is no file {name:?} of yours: it was deleted, or never stored"))
}
