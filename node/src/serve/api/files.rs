//! Files that users and workers store for tasks.

use super::caller::caller;
use super::jobs::JobsApi;
use crate::coordination::router::Router;
use crate::serve::gate::{Gate, share};
use crate::serve::status::{busy, invalid, status_of};
use bytes::Bytes;
use futures::StreamExt as _;
use moso_proto::call::VALUE_BYTES_MAX;
use moso_proto::step::{Role, build_file};
use moso_proto::v1::{self, files_server::Files};
use moso_proto::{Code, JobState};
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, Queues};
use moso_uploads::limits::FILE_BYTES_MAX;
use moso_uploads::{Content, Naming, Rejected, StoredFile, Uploads, names};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout};
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum size of a file that needs no upload slot: about that of a job's body.
const SMALL_BYTES: usize = 64 << 10;
/// How long the end of such a file may follow its bytes.
const SMALL_WAIT: Duration = Duration::from_millis(200);
const RETRY_AFTER_MS: u32 = 1_000;

#[derive(Clone)]
pub struct FilesApi {
    pub uploads: Arc<Uploads>,
    pub jobs: JobsApi,
    pub router: Arc<Router>,
    pub gate: Arc<Gate>,
}

impl FilesApi {
    /// Stores a file and chooses its name. `made_by`: the job that has made it, and its attempt.
    async fn put(
        &self,
        who: &Principal,
        (made_by, is_value): (Option<(u64, u32)>, bool),
        content: impl Stream<Item = Result<Bytes, Status>> + Unpin,
    ) -> Result<StoredFile, Fault> {
        match made_by {
            Some(attempt) => drop(self.running(who, attempt, is_value).await?),
            None if is_value => {
                return Err(invalid("uploading a return value requires a job ID and an attempt number"));
            }
            None if who.submitter || who.operator => {}
            None => return Err(Fault::new(Code::Forbidden, "uploading files requires permission to submit tasks")),
        }
        // A user's file belongs to a submission, so an overloaded node refuses it before the result of a job.
        let _held = self.gate.hold(SMALL_BYTES, if made_by.is_some() { share::READS } else { share::SUBMISSIONS })?;
        let bytes_max = if is_value { VALUE_BYTES_MAX as u64 } else { FILE_BYTES_MAX };
        let (content, _permit) = self.receive(content, bytes_max, made_by.is_some()).await?;
        let Some(attempt) = made_by else {
            return self.uploads.store(Naming::new(&names::random(), &who.user, ""), content).await;
        };
        // The attempt may have been lost while its file arrived.
        let job = self.running(who, attempt, is_value).await?;
        let (name, task) = match job.step == Role::Build.name() {
            _ if is_value => (names::of_value(), job.task_id),
            true => (build_file(job.task_id), job.task_id),
            false => (names::random(), 0),
        };
        self.uploads.store(Naming { task, replaces_foreign: true, ..Naming::new(&name, &job.owner, "") }, content).await
    }

    /// A small file stays in memory, so that a list of inputs does not wait for other users' large uploads.
    async fn receive(
        &self,
        mut parts: impl Stream<Item = Result<Bytes, Status>> + Unpin,
        bytes_max: u64,
        is_from_job: bool,
    ) -> Result<(Content, Option<SemaphorePermit<'_>>), Fault> {
        let (began, first) = (Instant::now(), parts.next().await);
        let mut rest = parts.peekable();
        if let Some(Ok(bytes)) = &first
            && bytes.len() <= SMALL_BYTES
            && let Ok(None) = timeout(SMALL_WAIT, Pin::new(&mut rest).peek()).await
        {
            return Ok((Content::Bytes(bytes.clone()), None));
        }
        let permit = if is_from_job { self.uploads.admit_job() } else { self.uploads.admit() };
        let permit = permit.ok_or_else(|| busy("too many uploads in progress on this node", RETRY_AFTER_MS))?;
        let mut was_refused = false;
        let parts = tokio_stream::iter(first).chain(rest).map(|part| {
            was_refused |= part.as_ref().is_err_and(|status| status.code() == tonic::Code::ResourceExhausted);
            part
        });
        let file = self.uploads.receive(parts, bytes_max, began).await;
        let is_overloaded = was_refused || self.gate.pace.is_behind();
        Ok((Content::File(file.map_err(|why| fault(why, bytes_max, is_overloaded))?), Some(permit)))
    }

    /// The job of a build or a watch, or any that returns a value, if this attempt has its lease.
    async fn running(&self, who: &Principal, (id, attempt): (u64, u32), is_value: bool) -> Result<v1::JobView, Fault> {
        let is_held = |job: &v1::JobView| {
            let is_leased = job.attempt == attempt && job.state.parse().is_ok_and(JobState::is_leased);
            let may_store = is_value || matches!(Role::named(&job.step), Some(Role::Build | Role::Watch));
            is_leased && who.may_store_for(&job.queue, &job.owner, &job.worker) && may_store
        };
        match self.jobs.job(id, false).await {
            Ok(job) if is_held(&job) => Ok(job),
            Err(fault) if fault.code != Code::NotFound => Err(fault),
            _ if is_value => {
                Err(Fault::new(Code::Forbidden, "only the running attempt of a job may store its return value"))
            }
            _ => Err(Fault::new(
                Code::Forbidden,
                "a job may upload a file to its task only if it is the task's build job or watch job and is running",
            )),
        }
    }

    /// Ties a caller's own file to a task.
    async fn keep(
        &self,
        who: &Principal,
        v1::KeepRequest { name, task_id }: v1::KeepRequest,
    ) -> Result<StoredFile, Fault> {
        let file = self.uploads.stored(&name).await?;
        file.filter(|file| names::is_own(&file.name) && owns(who, file)).ok_or_else(|| missing(&name))?;
        self.uploads.renew(&name, Some(task_id)).await?.ok_or_else(|| missing(&name))
    }

    async fn delete(&self, who: &Principal, name: &str) -> Result<StoredFile, Fault> {
        let file = self.uploads.stored(name).await?;
        let file = file.filter(|file| names::is_own(&file.name) && owns(who, file)).ok_or_else(|| missing(name))?;
        if file.is_submitted() || name == build_file(file.task) {
            return Err(Fault::new(
                Code::WrongState,
                format!("{name} is part of a task and can only be deleted together with that task"),
            ));
        }
        self.uploads.remove(file.clone()).await.map(|()| file)
    }

    /// The files that are kept for a task.
    async fn of_task(&self, task: u64) -> Result<Vec<StoredFile>, Fault> {
        let mut files: Vec<_> = self.router.blobs_of(task).await?.into_iter().map(StoredFile::from).collect();
        let mut names = match self.jobs.task(task).await {
            Err(fault) if fault.code == Code::NotFound => Vec::new(),
            view => view?.files,
        };
        names.retain(|name| files.iter().all(|file| file.name != *name));
        for name in names {
            files.extend(self.uploads.stored(&name).await?);
        }
        Ok(files)
    }
}

fn fault(rejected: Rejected, bytes_max: u64, is_overloaded: bool) -> Fault {
    match rejected {
        // Clients do not repeat an invalid call, so a job would fail through the node's fault.
        Rejected::TooSlow | Rejected::Broken(_) if is_overloaded => {
            busy("this node is too busy to receive the file: try again later", RETRY_AFTER_MS)
        }
        Rejected::TooLarge => invalid(format!("the file is too large: the maximum is {bytes_max} bytes")),
        Rejected::TooSlow => invalid("the upload is too slow"),
        Rejected::Broken(error) => invalid(format!("the upload was interrupted: {error}")),
        Rejected::Fault(fault) => fault,
    }
}

fn view(StoredFile { name, bytes, expires_ms, task, .. }: StoredFile) -> v1::FileView {
    v1::FileView { name, bytes, expires_ms, task_id: task }
}

fn owns(who: &Principal, file: &StoredFile) -> bool {
    who.operator || file.user == *who.user
}

fn may_read(who: &Principal, file: &StoredFile) -> bool {
    let is_worker = who.worker != Queues::None || who.lease.is_some();
    names::is_own(&file.name) && (is_worker && !names::is_value(&file.name) || owns(who, file))
}

/// The error for a missing file and for another user's file alike, so that nobody learns which names others use.
fn missing(name: &str) -> Fault {
    Fault::new(Code::NotFound, format!("you have no file named {name:?}: it was deleted or never uploaded"))
}

fn answer(result: Result<StoredFile, Fault>) -> Result<Response<v1::FileView>, Status> {
    result.map(|file| Response::new(view(file))).map_err(status_of)
}

#[moso_async_impl::async_impl]
impl Files for FilesApi {
    type GetFileStream = Pin<Box<dyn Stream<Item = Result<v1::FileBytes, Status>> + Send>>;

    async fn put_file(&self, request: Request<Streaming<v1::FileBytes>>) -> Result<Response<v1::FileView>, Status> {
        let who = caller(&request)?;
        let mut parts = request.into_inner();
        let first = parts.message().await?.unwrap_or_default();
        let made_by = ((first.job_id > 0).then_some((first.job_id, first.attempt)), first.value);
        let content = tokio_stream::once(Ok(first)).chain(parts).map(|part| part.map(|part| part.data));
        answer(self.put(&who, made_by, content).await)
    }

    async fn keep_file(&self, request: Request<v1::KeepRequest>) -> Result<Response<v1::FileView>, Status> {
        let who = caller(&request)?;
        answer(self.keep(&who, request.into_inner()).await)
    }

    async fn delete_file(&self, request: Request<v1::FileView>) -> Result<Response<v1::FileView>, Status> {
        let who = caller(&request)?;
        answer(self.delete(&who, &request.into_inner().name).await)
    }

    async fn get_file(&self, request: Request<v1::FilePart>) -> Result<Response<Self::GetFileStream>, Status> {
        let (who, v1::FilePart { name, at, bytes }) = (caller(&request)?, request.into_inner());
        let opened = async {
            let file =
                self.uploads.stored(&name).await?.filter(|file| may_read(&who, file)).ok_or_else(|| missing(&name))?;
            if !owns(&who, &file) && !Box::pin(self.jobs.needs_file(&who, &file)).await? {
                return Err(missing(&name));
            }
            Ok(self.uploads.open(file, at, if bytes == 0 { u64::MAX } else { bytes }))
        };
        let parts = opened.await.map_err(status_of)?.map(|part| match part {
            Ok(data) => Ok(v1::FileBytes { data, ..v1::FileBytes::default() }),
            Err(error) => Err(status_of(error)),
        });
        Ok(Response::new(Box::pin(parts)))
    }

    async fn list_files(&self, request: Request<v1::TaskRequest>) -> Result<Response<v1::FileList>, Status> {
        let (who, task_id) = (caller(&request)?, request.into_inner().task_id);
        let is_its_worker = self.jobs.may_see_files(&who, task_id).await.map_err(status_of)?;
        if !is_its_worker && who.sponsor.is_some() {
            let text = format!(
                "a provisioned worker may list the files of task {task_id} only while that task is running in \
                     the worker's queue"
            );
            return Err(status_of(Fault::new(Code::Forbidden, text)));
        }
        let is_listed = |file: &StoredFile| may_read(&who, file) && (is_its_worker || owns(&who, file));
        let own = self.of_task(task_id).await.map_err(status_of)?.into_iter().filter(is_listed);
        Ok(Response::new(v1::FileList { files: own.map(|file| v1::FileView { task_id, ..view(file) }).collect() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_that_overload_has_stopped_is_to_be_repeated() {
        let codes = |is_overloaded| {
            [Rejected::TooSlow, Rejected::Broken("no memory".into()), Rejected::TooLarge]
                .map(|why| fault(why, 1, is_overloaded).code)
        };
        assert_eq!(codes(true), [Code::Busy, Code::Busy, Code::Invalid]);
        assert_eq!(codes(false), [Code::Invalid; 3]);
    }
}
