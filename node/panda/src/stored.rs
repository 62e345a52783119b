//! Files that the cluster keeps, by name. They are blobs of the data shards. Until all nodes have
//! [`level::STEPS`](moso_proto::level::STEPS), an object of the meta group names a file on its voters' disks instead, and
//! such files stay readable until they expire.

use super::PandaService;
use super::node::Chunks;
use super::sandbox::{Hash, Incoming, hex, on_disk, unhex};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use moso_proto::object::kind;
use moso_proto::{Code, level};
use moso_queue::Fault;
use moso_queue::blob::{Blob, CHUNK_BYTES};
use moso_queue::limits::NAME_BYTES_MAX;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};

#[derive(Clone, Debug)]
pub struct StoredFile {
    pub name: String,
    pub user: String,
    pub bytes: u64,
    pub expires_ms: u64,
    /// The task for which it was kept; 0: none.
    pub task: u64,
    /// The hash of an upload, or what a name without content stands for.
    pub note: String,
    place: Place,
}

#[derive(Clone, Debug)]
enum Place {
    Blob(Blob),
    Legacy(Option<Hash>),
}

pub enum Content {
    None,
    Bytes(Bytes),
    File(Incoming),
}

/// How a file is stored.
pub struct Naming<'a> {
    pub name: &'a str,
    pub user: &'a str,
    pub note: &'a str,
    pub task: u64,
    /// Otherwise another user's file of this name is refused, unless it has the same note.
    pub replaces_foreign: bool,
}

impl<'a> Naming<'a> {
    pub fn new(name: &'a str, user: &'a str, note: &'a str) -> Self {
        Naming { name, user, note, task: 0, replaces_foreign: false }
    }
}

impl From<Blob> for StoredFile {
    fn from(blob: Blob) -> Self {
        let (name, user, note) = (blob.name.to_string(), blob.owner.to_string(), blob.note.to_string());
        StoredFile {
            name,
            user,
            bytes: blob.bytes,
            expires_ms: blob.expires_ms,
            task: blob.task,
            note,
            place: Place::Blob(blob),
        }
    }
}

impl StoredFile {
    pub fn legacy(name: &str, map: &Map<String, Value>) -> StoredFile {
        let [bytes, expires_ms, task] =
            ["size", "expires_ms", "task"].map(|field| map.get(field).and_then(Value::as_u64).unwrap_or(0));
        let text = |field: &str| map.get(field).and_then(Value::as_str).map(str::to_owned);
        let (user, note) = (text("user").unwrap_or_default(), text("sha256").or(text("name")).unwrap_or_default());
        StoredFile { name: name.to_owned(), user, bytes, expires_ms, task, note, place: Place::Legacy(hash_of(map)) }
    }
}

pub fn is_expired(map: &Map<String, Value>, now_ms: u64) -> bool {
    map.get("expires_ms").and_then(Value::as_u64).is_none_or(|expires| expires <= now_ms)
}

pub fn hash_of(map: &Map<String, Value>) -> Option<Hash> {
    map.get("sha256").and_then(Value::as_str).and_then(unhex)
}

fn unreadable(error: io::Error) -> Fault {
    Fault::new(Code::Internal, format!("this node cannot read the file: {error}"))
}

/// Reads at most `bytes` bytes of a file, chunk by chunk.
fn chunks_of(file: File, bytes: u64) -> Chunks {
    let next = |mut file: io::Take<File>| {
        on_disk(move || {
            let mut chunk = Vec::new();
            (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).map_err(unreadable)?;
            Ok((!chunk.is_empty()).then(|| (Bytes::from(chunk), file)))
        })
    };
    stream::try_unfold(file.take(bytes), next).boxed()
}

impl PandaService {
    pub(crate) fn has_blobs(&self) -> bool {
        self.view().level() >= level::STEPS
    }

    pub async fn stored(&self, name: &str) -> Result<Option<StoredFile>, Fault> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return Ok(None);
        }
        if self.has_blobs()
            && let Some(blob) = self.node.blob(name).await?
        {
            return Ok(Some(blob.into()));
        }
        if !self.view().may_have(kind::PANDA_FILE) {
            return Ok(None);
        }
        let kept = self.object(kind::PANDA_FILE, name).await?.filter(|kept| !is_expired(&kept.map, self.now_ms()));
        // The name of a library has no content until its build has ended.
        let is_whole = |map: &Map<String, Value>| map.contains_key("sha256") || map.contains_key("name");
        Ok(kept.filter(|kept| is_whole(&kept.map)).map(|kept| StoredFile::legacy(name, &kept.map)))
    }

    /// Whether there is a blob of this name. A legacy upload becomes one, so that a task can keep it.
    pub async fn has_blob(&self, name: &str) -> Result<bool, Fault> {
        let Some(file) = self.stored(name).await? else { return Ok(false) };
        if matches!(file.place, Place::Legacy(_)) {
            let blob = self.new_blob(&Naming::new(name, &file.user, &file.note), file.bytes);
            self.node.put_blob(blob, self.open(file, 0, u64::MAX).await?, false).await?;
        }
        Ok(true)
    }

    fn new_blob(&self, naming: &Naming<'_>, bytes: u64) -> Blob {
        let (name, owner, note) = (naming.name.into(), naming.user.into(), naming.note.into());
        let (content, expires_ms) = (self.submission_id(), self.now_ms() + self.times.upload_life_ms());
        Blob { name, owner, content, bytes, expires_ms, shards: Vec::new(), task: naming.task, note }
    }

    /// Adds or replaces a file. When this returns, a majority has it on disk.
    pub async fn store(&self, naming: Naming<'_>, content: Content) -> Result<StoredFile, Fault> {
        if !self.node.has_steps().await {
            return self.store_legacy(naming, content).await;
        }
        let (bytes, chunks) = match content {
            Content::None => (0, stream::empty().boxed()),
            Content::File(file) => (file.bytes, chunks_of(file.open()?, file.bytes)),
            Content::Bytes(all) => {
                let chunks: Vec<_> = all.chunks(CHUNK_BYTES).map(|chunk| Ok(all.slice_ref(chunk))).collect();
                (all.len() as u64, stream::iter(chunks).boxed())
            }
        };
        let blob = self.new_blob(&naming, bytes);
        self.node.put_blob(blob.clone(), chunks, naming.replaces_foreign).await?;
        Ok(blob.into())
    }

    async fn store_legacy(
        &self,
        Naming { name, user, note, .. }: Naming<'_>,
        content: Content,
    ) -> Result<StoredFile, Fault> {
        let expires_ms = self.now_ms() + self.times.upload_life_ms();
        let object = match content {
            Content::File(file) => {
                let (size, hash) = (file.bytes, self.replicate(file).await?);
                json!({"sha256": hex(&hash), "size": size, "user": user, "expires_ms": expires_ms})
            }
            Content::None => json!({"name": note, "expires_ms": expires_ms}),
            Content::Bytes(_) => {
                return Err(Fault::new(Code::Unavailable, "this is possible once all nodes are upgraded"));
            }
        };
        let map = object.as_object().expect("it is one");
        self.put(kind::PANDA_FILE, name, map, None, user).await.map(|()| StoredFile::legacy(name, map))
    }

    /// Puts a legacy upload on the disks of a majority of the meta group's voters.
    pub(crate) async fn replicate(&self, file: Incoming) -> Result<Hash, Fault> {
        let store = self.sandboxes.clone();
        let hash = on_disk(move || store.finish(file)).await?;
        self.sandboxes.touch(&hash);
        self.sandboxes.replicate(&*self.node, &hash).await.map(|()| hash)
    }

    /// Keeps a file for a further while, and until a task has ended. `None`: there is no such file.
    pub async fn renew(&self, name: &str, who: &str, task: Option<u64>) -> Result<Option<StoredFile>, Fault> {
        let life_ms = self.times.upload_life_ms();
        match self.stored(name).await?.map(|file| file.place) {
            None => Ok(None),
            Some(Place::Blob(_)) => Ok(self.node.keep_blob(name, life_ms / 2, task).await?.map(StoredFile::from)),
            Some(Place::Legacy(_)) => {
                let expires_ms = self.now_ms() + life_ms;
                let set = |map: &mut Map<String, Value>| {
                    map.extend(task.map(|task| ("task".to_owned(), task.into())));
                    map.insert("expires_ms".into(), expires_ms.into());
                    Some(StoredFile::legacy(name, map))
                };
                self.change(kind::PANDA_FILE, name, who, set).await
            }
        }
    }

    pub async fn remove(&self, file: StoredFile) -> Result<(), Fault> {
        if let Place::Blob(blob) = file.place {
            self.node.delete_blob(blob).await?;
        }
        // A blob may hide a legacy upload of its name.
        if self.view().may_have(kind::PANDA_FILE) { self.forget(kind::PANDA_FILE, &file.name).await } else { Ok(()) }
    }

    /// Reads at most `bytes` bytes of a file, from the offset `at`.
    pub async fn open(&self, file: StoredFile, at: u64, bytes: u64) -> Result<Chunks, Fault> {
        let blob = match file.place {
            Place::Blob(blob) => blob,
            Place::Legacy(None) => return Ok(stream::empty().boxed()),
            Place::Legacy(Some(hash)) => {
                let path = self.sandboxes.fetch(&*self.node, &hash).await?;
                let open = move || File::open(path).and_then(|mut file| file.seek(SeekFrom::Start(at)).map(|_| file));
                return Ok(chunks_of(on_disk(move || open().map_err(unreadable)).await?, bytes));
            }
        };
        let (size, end) = (CHUNK_BYTES as u64, at.saturating_add(bytes).min(blob.bytes));
        let (node, numbers) = (self.node.clone(), if at < end { at / size..end.div_ceil(size) } else { 0..0 });
        let read = move |n: u64| {
            let (node, blob) = (node.clone(), blob.clone());
            async move {
                let chunk = node.read_blob(&blob, n as u32).await?;
                let within = |offset: u64| (offset.saturating_sub(n * size) as usize).min(chunk.len());
                Ok(chunk.slice(within(at)..within(end)))
            }
        };
        Ok(stream::iter(numbers).map(read).buffered(2).boxed())
    }
}
