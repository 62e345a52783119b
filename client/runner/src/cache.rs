//! What a worker keeps for the jobs of a task, so that it asks the cluster only once.

use crate::machine::leftovers::{Held, WORKER};
use crate::process::guard::Guard;
use moso_client::Client;
use moso_data::bundle::STAMP_BYTES;
use moso_data::{Error, Manifest, Result};
use moso_proto::step::build_file;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tempfile::TempPath;
use tokio::fs;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::OnceCell;

/// Maximum number of tasks whose files are kept.
const TASKS_MAX: usize = 16;
/// Bytes of an archive that are fetched at a time.
const STEP: u64 = 8 << 20;

type Named<T> = (String, Arc<OnceCell<T>>);

/// The values that were used last, by name.
pub struct Recent<T>(Mutex<VecDeque<Named<T>>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(Mutex::default())
    }
}

impl<T: Clone> Recent<T> {
    /// Forgets the values, except those that are being made.
    pub fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|(_, cell)| !cell.initialized());
    }

    pub async fn get(&self, name: &str, make: impl Future<Output = Result<T>>) -> Result<T> {
        let cell = {
            let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let at = kept.iter().position(|(found, _)| found == name);
            let entry = at.and_then(|at| kept.remove(at)).unwrap_or_else(|| (name.to_owned(), Arc::default()));
            let cell = entry.1.clone();
            kept.push_back(entry);
            if kept.len() > TASKS_MAX {
                kept.pop_front();
            }
            cell
        };
        cell.get_or_try_init(|| make).await.cloned()
    }
}

pub struct TaskCache {
    pub client: Client,
    pub guard: Guard,
    /// Where `folder` is created.
    parent: PathBuf,
    folder: OnceCell<Held>,
    manifests: Recent<Arc<Manifest>>,
    /// Archives on this machine. Each is deleted once it is neither kept nor being unpacked.
    bundles: Recent<Arc<TempPath>>,
}

impl TaskCache {
    pub fn new(client: &Client, parent: PathBuf, guard: Guard) -> Self {
        let (manifests, bundles) = Default::default();
        TaskCache { client: client.clone(), guard, parent, folder: OnceCell::new(), manifests, bundles }
    }

    /// A folder for the jobs of this worker, which is deleted when the worker has ended, however it ends.
    pub async fn folder(&self) -> Result<&PathBuf> {
        let make = || async {
            let folder = Held::create(&self.parent, WORKER, 0o777);
            let cannot = |error| {
                Error::io(
                    format!("cannot create a subdirectory in the worker's working directory {}", self.parent.display()),
                    error,
                )
            };
            let folder = folder.map_err(cannot)?;
            self.guard.add_folder(&folder.path);
            Ok(folder)
        };
        self.folder.get_or_try_init(make).await.map(|held| &held.path)
    }

    /// Deletes the archives that no job is using.
    pub fn free_space(&self) {
        self.bundles.clear();
    }

    pub async fn manifest(&self, name: &str) -> Result<Arc<Manifest>> {
        self.manifests.get(name, async { Manifest::open(&self.client, name).await.map(Arc::new) }).await
    }

    /// The path of a task's archive on this machine.
    pub async fn bundle(&self, name: &str) -> Result<Arc<TempPath>> {
        self.bundles.get(name, self.fetch(name)).await
    }

    /// The path of what a task's build has left. A task can be built again under the same name, so each job asks the
    /// cluster which build it has.
    pub async fn build(&self, task: u64) -> Result<Arc<TempPath>> {
        let name = build_file(task);
        let stamp = self.client.get_file(&name, 0, STAMP_BYTES).await?;
        let fetch = async {
            let archive = self.fetch(&name).await?;
            match self.client.get_file(&name, 0, STAMP_BYTES).await? == stamp {
                true => Ok(archive),
                false => {
                    Err(Error::Refused(format!("task {task} was rebuilt while its build output was being downloaded")))
                }
            }
        };
        self.bundles.get(&format!("{name} {stamp:x}"), fetch).await
    }

    async fn fetch(&self, name: &str) -> Result<Arc<TempPath>> {
        // The name comes from the job's body, so it must not choose the path.
        let cannot = |error| Error::io("cannot write the task's archive", error);
        let file = tempfile::Builder::new().prefix("bundle-").tempfile_in(self.folder().await?).map_err(cannot)?;
        let (file, path) = file.into_parts();
        let (mut file, mut at) = (fs::File::from_std(file), 0);
        loop {
            let part = self.client.get_file(name, at, STEP).await?;
            file.write_all(&part).await.map_err(cannot)?;
            at += part.len() as u64;
            if (part.len() as u64) < STEP {
                file.flush().await.map_err(cannot)?;
                return Ok(Arc::new(path));
            }
        }
    }
}
