//! Outputs of jobs in Rucio.
//!
//! The leader of a task's shard registers the outputs of its finished jobs. Logs of failed
//! attempts and outputs of other jobs only wait in the memory of the node that heard of them, and are lost with it.

use crate::http::reply::Refusal;
use crate::job::body::Rules;
use crate::job::generate::destination;
use crate::job::merge;
use crate::job::params::{self, Params, scope_and_name};
use crate::job::spec::{self, Spec};
use moso_rucio::{Attachment, Error, Replica, Rucio};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;

/// How often outputs are registered.
const EVERY: Duration = Duration::from_secs(1);
/// Time before a failed call to Rucio is retried.
pub const PAUSE: Duration = Duration::from_secs(30);
/// Maximum number of files that are registered in one call.
pub const BATCH: usize = 1_000;
/// Maximum number of created datasets that a node remembers.
const MADE_MAX: usize = 10_000;
/// Maximum number of files that wait for registration. Further ones are found at the end of their task.
const WAITING_MAX: usize = 100_000;

/// A dataset for outputs, and the container that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dataset {
    pub scope: String,
    pub name: String,
    container: Option<String>,
    /// The output's own `container`, if that is in the same scope.
    other_container: Option<String>,
}

impl Dataset {
    /// Tasks write to containers, in which each has a dataset of its own. A name without `/` at its end is that of a
    /// dataset.
    pub fn of(file: &Spec, task: u64) -> Dataset {
        let dataset = spec::text(file, "dataset");
        let (scope, name) = scope_and_name(&dataset);
        let other = file.get("container").and_then(Value::as_str).map(scope_and_name);
        let other_container = other.filter(|(own, _)| *own == scope).map(|(_, name)| name.to_owned());
        match dataset.ends_with('/') {
            true => {
                Dataset { scope, name: format!("{name}.{task}"), container: Some(name.to_owned()), other_container }
            }
            false => Dataset { scope, name: name.to_owned(), container: None, other_container },
        }
    }

    /// Closes the dataset, if it exists.
    pub async fn close(&self, rucio: &Rucio) -> Result<(), Error> {
        match rucio.set_open(&self.scope, &self.name, false).await {
            Err(error) if error.is_missing() => Ok(()),
            closed => closed.map(drop),
        }
    }

    /// Whether it has outputs that a merge reads.
    pub fn is_unmerged(&self) -> bool {
        self.container.as_ref().unwrap_or(&self.name).ends_with(merge::APART)
    }

    async fn make(&self, rucio: &Rucio) -> Result<(), Error> {
        rucio.create(&self.scope, &self.name, false).await?;
        self.add_to(rucio, self.container.as_deref()).await
    }

    async fn add_to(&self, rucio: &Rucio, container: Option<&str>) -> Result<(), Error> {
        let Dataset { scope, name, .. } = self;
        if let Some(container) = container {
            rucio.create(scope, container, true).await?;
            rucio.add(scope, container, name).await?;
        }
        Ok(())
    }

    /// Makes the rule for files that were written at `rse`. If Rucio refuses to copy them, they are kept where they are.
    async fn keep(&self, rucio: &Rucio, rse: &str, copy_to: Option<&str>) -> Result<(), Error> {
        let Dataset { scope, name, .. } = self;
        let Some(destination) = copy_to else { return rucio.keep(scope, name, rse).await };
        match rucio.deliver(scope, name, destination).await {
            Err(error) if error.is_final() => rucio.keep(scope, name, rse).await.and(Err(error)),
            delivered => delivered,
        }
    }

    /// Adds files of a retry, or late ones. A dataset that was closed is closed again, because nobody else would do so.
    async fn attach(&self, rucio: &Rucio, files: Attachment, copy_to: Option<&str>) -> Result<(), Error> {
        // Only administrators may ask for a dataset to be opened, even if it is open.
        let was_closed =
            !rucio.is_open(&self.scope, &self.name).await? && rucio.set_open(&self.scope, &self.name, true).await?;
        if was_closed && self.is_unmerged() {
            rucio.set_lifetime(&self.scope, &self.name, None).await?;
        }
        // Without a rule the files are still better registered than unknown.
        let kept = self.keep(rucio, &files.rse, copy_to).await;
        let attached = match kept {
            Err(error) if !error.is_final() => Err(error),
            kept => rucio.attach(&[files]).await.and(kept),
        };
        if was_closed {
            rucio.set_open(&self.scope, &self.name, false).await?;
        }
        attached?;
        // This comes last, so that the files are registered even if Rucio refuses the container.
        self.add_to(rucio, self.other_container.as_deref()).await
    }
}

/// A file that a job has written.
#[derive(Clone)]
pub struct Written {
    pub set: Dataset,
    pub rse: String,
    /// Its destination, if the pilot wrote it to another storage.
    pub copy_to: Option<String>,
    pub file: Replica,
    pub is_log: bool,
}

/// Files that share a dataset, a storage and a rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    set: Dataset,
    rse: String,
    copy_to: Option<String>,
}

pub struct Catalogue {
    pub rucio: Rucio,
    waiting: Mutex<Vec<Written>>,
    /// Datasets that are known to be in their containers, each with a site at which a rule keeps its files. A dataset
    /// can exist without these, if Rucio failed between the steps.
    made: Mutex<BTreeSet<Group>>,
}

impl Catalogue {
    pub fn new(rucio: Rucio) -> Catalogue {
        Catalogue { rucio, waiting: Mutex::default(), made: Mutex::default() }
    }

    pub fn add(&self, written: Vec<Written>) {
        let mut waiting = self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if waiting.len() < WAITING_MAX {
            waiting.extend(written);
        }
    }

    fn take(&self) -> Vec<Written> {
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(|poisoned| poisoned.into_inner()))
    }

    /// Registers files, and makes datasets that are missing. Files that are registered already stay.
    pub async fn register(&self, written: &[Written]) -> Result<(), Error> {
        let mut groups: BTreeMap<Group, Vec<Replica>> = BTreeMap::new();
        for Written { set, rse, copy_to, file, .. } in written.iter().cloned() {
            groups.entry(Group { set, rse, copy_to }).or_default().push(file);
        }
        let sets: Vec<Group> = groups.keys().cloned().collect();
        let attachment = |(Group { set, rse, .. }, files)| Attachment { scope: set.scope, name: set.name, rse, files };
        let all: Vec<Attachment> = groups.into_iter().map(attachment).collect();
        let made = || self.made.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        let are_made = sets.iter().all(|set| made().contains(set));
        if are_made {
            match self.rucio.attach(&all).await {
                Err(error) if !error.is_temporary() => {}
                done => return done,
            }
        }
        let mut last = Ok(());
        // A dataset that Rucio refuses does not hold up the others.
        for (group, files) in sets.into_iter().zip(all) {
            let done = match group.set.make(&self.rucio).await {
                Ok(()) => group.set.attach(&self.rucio, files, group.copy_to.as_deref()).await,
                failed => failed,
            };
            if done.is_ok() {
                let mut made = made();
                if made.len() >= MADE_MAX {
                    made.clear();
                }
                made.insert(group);
            }
            last = done.and(last);
        }
        last
    }

    /// Refuses a storage for outputs that Rucio does not know, or that takes no files.
    pub async fn check_storages(&self, params: &Params, rules: Rules) -> Result<(), Refusal> {
        let storages: BTreeSet<String> = destination::all(params, rules).collect();
        for rse in storages {
            match self.rucio.protocols_for_writing(&rse).await {
                Ok(protocols) if !protocols.is_empty() => {}
                Err(error) if !error.is_missing() => return Err(error.into()),
                _ => {
                    return Err(Refusal::new(format!(
                        "Rucio has no writable storage element {rse}: see `rucio rse list`"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Makes the containers for a new task's outputs, so that a user who may not write there learns it at once.
    pub async fn make_containers(&self, params: &Params) -> Result<(), Refusal> {
        let log = params.get("log").and_then(Value::as_object);
        for item in params::outputs(params).chain(log) {
            let dataset = spec::text(item, "dataset");
            if dataset.ends_with('/') {
                let (scope, name) = scope_and_name(&dataset);
                self.rucio.create(&scope, name, true).await?;
            }
        }
        Ok(())
    }

    /// Registers what jobs have written, until `stopping`.
    pub async fn deliver(&self, mut stopping: watch::Receiver<bool>) {
        let (mut is_last, mut wait) = (false, EVERY);
        while !is_last {
            tokio::select! {
                () = tokio::time::sleep(wait) => wait = EVERY,
                _ = stopping.wait_for(|stopping| *stopping) => is_last = true,
            }
            let mut written = self.take();
            while !written.is_empty() {
                let batch = written.split_off(written.len().saturating_sub(BATCH));
                match self.register(&batch).await {
                    Ok(()) => {}
                    Err(error) if error.is_temporary() => {
                        written.extend(batch);
                        wait = PAUSE;
                        tracing::warn!(%error, files = written.len(), "cannot register outputs in Rucio; will retry");
                        break;
                    }
                    Err(error) => tracing::warn!(%error, "Rucio refused to register an output"),
                }
            }
            self.add(written);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn another_container_must_be_in_the_scope_of_the_dataset() {
        for (container, expected) in [("user.me:user.me.all/", Some("user.me.all")), ("user.you.all/", None)] {
            let file = json!({"dataset": "user.me.out", "container": container});
            assert_eq!(Dataset::of(file.as_object().unwrap(), 7).other_container.as_deref(), expected);
        }
    }

    #[test]
    fn a_task_has_a_dataset_in_each_container() {
        for (dataset, name, container) in
            [("user.me.out/", "user.me.out.7", Some("user.me.out")), ("user.me:user.me.out", "user.me.out", None)]
        {
            let file = json!({ "dataset": dataset });
            let set = Dataset::of(file.as_object().unwrap(), 7);
            assert_eq!((set.scope.as_str(), set.name.as_str(), set.container.as_deref()), ("user.me", name, container));
        }
    }
}
