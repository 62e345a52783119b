//! What a worker keeps for the jobs of a task, so that it asks the cluster once.

use super::list::List;
use crate::cli::process::guard::Guard;
use anyhow::{Context, Result};
use moso_client::Client;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::fs;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::OnceCell;

/// Tasks whose files are kept.
const TASKS_MAX: usize = 16;
/// Bytes of an archive that are fetched at a time.
const STEP: u64 = 8 << 20;

type Named<T> = (String, Arc<OnceCell<T>>);

/// The values that were used last, by name.
struct Recent<T>(Mutex<VecDeque<Named<T>>>);

impl<T: Clone> Recent<T> {
    async fn get(&self, name: &str, make: impl Future<Output = Result<T>>) -> Result<T> {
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

pub struct Depot {
    client: Client,
    pub guard: Guard,
    folder: OnceCell<PathBuf>,
    lists: Recent<Arc<List>>,
    /// Archives on this machine.
    bundles: Recent<PathBuf>,
}

impl Depot {
    pub fn new(client: &Client, guard: Guard) -> Self {
        Depot {
            client: client.clone(),
            guard,
            folder: OnceCell::new(),
            lists: Recent(Mutex::default()),
            bundles: Recent(Mutex::default()),
        }
    }

    /// A folder for the jobs of this worker, which is deleted when the worker has ended, however it ends.
    pub async fn folder(&self) -> Result<&PathBuf> {
        let make = || async {
            let here = std::env::current_dir()?;
            let folder = tempfile::Builder::new().prefix(".moso-worker-").tempdir_in(&here);
            let folder = folder.with_context(|| format!("cannot create a folder in {}", here.display()))?.keep();
            self.guard.clean(&folder);
            Ok(folder)
        };
        self.folder.get_or_try_init(make).await
    }

    pub async fn list(&self, name: &str) -> Result<Arc<List>> {
        self.lists.get(name, async { Ok(Arc::new(List::open(&self.client, name).await?)) }).await
    }

    pub async fn bundle(&self, name: &str) -> Result<PathBuf> {
        self.bundles.get(name, self.fetch(name)).await
    }

    async fn fetch(&self, name: &str) -> Result<PathBuf> {
        let path = self.folder().await?.join(name);
        let mut file = fs::File::create(&path).await?;
        let mut at = 0;
        loop {
            let part = self.client.get_file(name, at, STEP).await?;
            file.write_all(&part).await?;
            at += part.len() as u64;
            if (part.len() as u64) < STEP {
                file.flush().await?;
                return Ok(path);
            }
        }
    }
}
