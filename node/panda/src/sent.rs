//! Files that users and workers of moso's own API store for tasks.

use super::PandaService;
use super::files::{self, OWN};
use super::node::Chunks;
use super::pilot::state_of;
use super::reply::Refusal;
use super::sandbox::{Hash, hex};
use super::stored::{Content, Naming, StoredFile};
use bytes::Bytes;
use futures::Stream;
use moso_proto::object::kind;
use moso_proto::step::{Role, build_file};
use moso_proto::{Code, JobId, TaskId, v1};
use moso_queue::Fault;
use moso_queue::rights::{Principal, Queues};
use std::fmt::Display;
use tokio::time::Instant;

fn fault(refusal: Refusal) -> Fault {
    let code = if refusal.is_retryable { Code::Unavailable } else { Code::Invalid };
    Fault::new(code, refusal.message.trim_start_matches("ERROR : "))
}

fn view(StoredFile { name, bytes, expires_ms, task, .. }: StoredFile) -> v1::FileView {
    v1::FileView { name, bytes, expires_ms, task_id: task }
}

impl PandaService {
    /// Stores a file and chooses its name. `build`: the attempt that has made it.
    pub async fn take_file<E: Display>(
        &self,
        who: &Principal,
        build: Option<(JobId, u32)>,
        content: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<v1::FileView, Fault> {
        match build {
            Some(attempt) => drop(self.running_build(who, attempt).await?),
            None if who.submitter || who.operator => {}
            None => return Err(Fault::new(Code::Forbidden, "only those who may submit tasks may send files")),
        }
        let busy = |_| Fault { retry_after_ms: 1_000, ..Fault::new(Code::Busy, "too many uploads at this node") };
        let _permit = self.uploads.try_acquire().map_err(busy)?;
        let name = format!("sources.{}{OWN}", &hex(&rand::random::<Hash>())[..32]);
        let content =
            Content::File(files::receive_file(self, &name, content, Instant::now(), false).await.map_err(fault)?.file);
        let Some(attempt) = build else {
            return self.store(Naming::new(&name, &who.user, ""), content).await.map(view);
        };
        // The attempt may have been lost while its file arrived.
        let job = self.running_build(who, attempt).await?;
        let name = build_file(job.task_id);
        self.store(Naming { task: job.task_id, replaces_foreign: true, ..Naming::new(&name, &job.owner, "") }, content)
            .await
            .map(view)
    }

    async fn running_build(&self, who: &Principal, (id, attempt): (JobId, u32)) -> Result<v1::JobView, Fault> {
        let is_held =
            |job: &v1::JobView| job.attempt == attempt && state_of(job).is_leased() && who.may_work(&job.queue);
        let job = self.look(id).await?.filter(|job| job.step == Role::Build.name() && is_held(job));
        job.ok_or_else(|| Fault::new(Code::Forbidden, "only the running build of a task may store its result"))
    }

    /// Ties a caller's own file to a task.
    pub async fn keep_file(&self, who: &Principal, request: v1::KeepRequest) -> Result<v1::FileView, Fault> {
        let v1::KeepRequest { name, task_id } = request;
        self.stored(&name).await?.filter(|file| is_own_api(file) && owns(who, file)).ok_or_else(|| missing(&name))?;
        self.renew(&name, &who.user, Some(task_id)).await?.map(view).ok_or_else(|| missing(&name))
    }

    /// Opens a part of a file for its owner, or for a worker.
    pub async fn give_file(&self, who: &Principal, part: v1::FilePart) -> Result<Chunks, Fault> {
        let file =
            self.stored(&part.name).await?.filter(|file| may_read(who, file)).ok_or_else(|| missing(&part.name))?;
        self.open(file, part.at, if part.bytes == 0 { u64::MAX } else { part.bytes }).await
    }

    /// The files that are kept for a task.
    pub async fn files_of(&self, who: &Principal, task: u64) -> Result<v1::FileList, Fault> {
        let mut files = Vec::new();
        if self.view().may_have(kind::PANDA_FILE) {
            let all = self.objects(kind::PANDA_FILE).await?;
            files.extend(
                all.iter().map(|(name, kept)| StoredFile::legacy(name, &kept.map)).filter(|file| file.task == task),
            );
        }
        if self.has_blobs() {
            files.extend(self.node.blobs_of(task).await?.into_iter().map(StoredFile::from));
            let names = match self.node.task(TaskId(task)).await {
                Err(fault) if fault.code == Code::NotFound => Vec::new(),
                view => view?.files,
            };
            for name in names.iter().filter(|name| files.iter().all(|file| file.name != **name)).collect::<Vec<_>>() {
                files.extend(self.stored(name).await?);
            }
        }
        let own = files.into_iter().filter(|file| may_read(who, file));
        Ok(v1::FileList { files: own.map(|file| v1::FileView { task_id: task, ..view(file) }).collect() })
    }
}

fn is_own_api(file: &StoredFile) -> bool {
    file.name.ends_with(OWN)
}

fn owns(who: &Principal, file: &StoredFile) -> bool {
    who.operator || file.user == *who.user
}

fn may_read(who: &Principal, file: &StoredFile) -> bool {
    is_own_api(file) && (who.worker != Queues::None || owns(who, file))
}

/// The error for a missing file and for another user's file alike, so that nobody learns which names others use.
fn missing(name: &str) -> Fault {
    Fault::new(Code::NotFound, format!("there is no file {name:?} of yours: it was deleted, or never stored"))
}
