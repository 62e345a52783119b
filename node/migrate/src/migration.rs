//! Decides what to move, and when.

use crate::folder::{ChunkRequest, Folder, UploadPart};
use crate::host::Host;
use crate::notices::move_notices;
use crate::objects::Stored;
use crate::uploads::{self, PARAMS, PERMIT, content_of, params_name, params_of, permit_name};
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use moso_proto::object::kind::{NOTIFY, PANDA_FILE, PANDA_TASK};
use moso_proto::{Code, level};
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};

/// Objects that the meta group's leader moves at a time. The cluster's own work needs the shards too.
const CONCURRENCY: usize = 4;
/// Number of locks among which the names of uploads are spread.
const LOCKS: usize = 32;
/// Pause between two passes. It doubles while they achieve nothing, because each lists all old objects.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// One node's part in the migration.
pub struct Migration {
    folder: Folder,
    /// How long a blob stays that no task needs.
    upload_life: Duration,
    /// Many jobs ask for the same file at once, and should not each copy it.
    locks: [Mutex<()>; LOCKS],
}

/// What has not been moved yet.
struct Remaining {
    uploads: Vec<Stored>,
    /// PanDA tasks whose long parameters have no blob.
    tasks: Vec<Stored>,
    notices: Vec<Stored>,
}

impl Remaining {
    async fn find(host: &dyn Host) -> Result<Remaining, Fault> {
        let mut tasks = Vec::new();
        for task in Stored::list(host, PANDA_TASK).await? {
            if let Some(hash) = params_of(&task)
                && !host.has_blob(&params_name(&hash)).await?
            {
                tasks.push(task);
            }
        }
        Ok(Remaining { uploads: uploads::list(host).await?, tasks, notices: Stored::list(host, NOTIFY).await? })
    }

    fn count(&self) -> usize {
        self.uploads.len() + self.tasks.len() + self.notices.len()
    }
}

/// Whether a blob of this name may be missing because it has not been moved. Ask before looking for the blob, which
/// another node may move in between.
pub fn may_have_upload(view: &MetaView, name: &str) -> bool {
    view.may_have(if name.starts_with(PARAMS) { PANDA_TASK } else { PANDA_FILE })
}

/// Succeeds if the data shards have everything, so that a backup which begins now is complete.
///
/// # Errors
/// `Unavailable` until then.
pub async fn check_complete(host: &dyn Host) -> Result<(), Fault> {
    let count = Remaining::find(host).await?.count();
    if count == 0 {
        return Ok(());
    }
    let message = format!(
        "the cluster is still moving uploads and notifications of an earlier version into its shards ({count} left), \
         so a backup would be incomplete: try again later. If that number does not fall, start or remove any node \
         that is down, and see the log of the meta group's leader"
    );
    Err(Fault { retry_after_ms: 1_000, ..Fault::new(Code::Unavailable, message) })
}

impl Migration {
    /// `folder` has this node's old files.
    pub fn new(folder: PathBuf, upload_life: Duration) -> Self {
        Migration { folder: Folder(folder), upload_life, locks: Default::default() }
    }

    /// Reads a part of an old file for another node.
    ///
    /// # Errors
    /// `NotFound` if this node does not have the file.
    pub async fn read(&self, request: ChunkRequest) -> Result<UploadPart, Fault> {
        self.folder.read(request).await
    }

    /// Moves whatever becomes the blob with this name.
    ///
    /// # Errors
    /// `Unavailable` if the only nodes that may have the file are down.
    pub async fn upload(&self, host: &dyn Host, name: &str) -> Result<(), Fault> {
        if name.starts_with(PARAMS) {
            let has_them = |task: &Stored| params_of(task).is_some_and(|hash| params_name(&hash) == name);
            let task = Stored::list(host, PANDA_TASK).await?.into_iter().find(has_them);
            return if let Some(task) = task { self.move_params(host, task).await } else { Ok(()) };
        }
        if name.starts_with(PERMIT) {
            let library = uploads::list(host).await?.into_iter().find(|upload| permit_name(upload.name()) == name);
            return if let Some(library) = library { self.move_upload(host, library.name()).await } else { Ok(()) };
        }
        self.move_upload(host, name).await
    }

    /// Moves the uploads that are kept for the task with this ID.
    pub async fn uploads_of(&self, host: &dyn Host, task: u64) -> Result<(), Fault> {
        for upload in uploads::list(host).await? {
            if upload.number("task") == task {
                self.move_upload(host, upload.name()).await?;
            }
        }
        Ok(())
    }

    /// Moves the notifications of the task with this ID.
    pub async fn notices_of(&self, host: &dyn Host, task: u64) -> Result<(), Fault> {
        move_notices(host, &task.to_string()).await
    }

    /// Moves everything while this node leads the meta group, and deletes this node's old files once they are moved.
    /// Returns when nothing is left.
    pub async fn run(&self, host: &dyn Host) {
        while host.view().level() < level::LEVEL {
            tokio::time::sleep(PAUSE_MIN).await;
        }
        let (mut pause, mut fewest) = (PAUSE_MIN, usize::MAX);
        loop {
            pause = (pause * 2).min(PAUSE_MAX);
            match self.pass(host).await {
                Ok(0) if fewest == usize::MAX => return,
                Ok(0) => return tracing::info!("all uploads and notifications of earlier versions are in the shards"),
                Ok(count) if count < fewest => (pause, fewest) = (PAUSE_MIN, count),
                Ok(_) => {}
                Err(fault) => tracing::warn!(reason = fault.message, "cannot check for old uploads; will retry"),
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns how many objects were left when it began.
    pub(crate) async fn pass(&self, host: &dyn Host) -> Result<usize, Fault> {
        let remaining = Remaining::find(host).await?;
        let count = remaining.count();
        let Remaining { uploads, tasks, notices } = remaining;
        let needed = uploads.iter().filter_map(content_of).chain(tasks.iter().filter_map(params_of)).collect();
        if host.leads_meta() {
            // Notifications come first, because none of them is sent until it has moved.
            let mut moves: Vec<BoxFuture<'_, Result<(), Fault>>> = Vec::new();
            moves.extend(notices.iter().map(|notices| move_notices(host, notices.name()).boxed()));
            moves.extend(uploads.iter().map(|upload| self.move_upload(host, upload.name()).boxed()));
            moves.extend(tasks.into_iter().map(|task| self.move_params(host, task).boxed()));
            let results: Vec<_> = stream::iter(moves).buffer_unordered(CONCURRENCY).collect().await;
            if let Some(fault) = results.into_iter().find_map(Result::err) {
                tracing::warn!(reason = fault.message, "cannot move all old uploads and notifications; will retry");
            }
        }
        self.folder.keep_only(needed).await.map(|()| count)
    }

    async fn lock(&self, name: &str) -> MutexGuard<'_, ()> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(name);
        self.locks[(hash % LOCKS as u64) as usize].lock().await
    }

    async fn move_upload(&self, host: &dyn Host, name: &str) -> Result<(), Fault> {
        let _lock = self.lock(name).await;
        uploads::move_upload(host, &self.folder, name).await
    }

    async fn move_params(&self, host: &dyn Host, task: Stored) -> Result<(), Fault> {
        let _lock = self.lock(task.name()).await;
        uploads::move_params(host, &self.folder, task, self.upload_life.as_millis() as u64).await
    }
}
