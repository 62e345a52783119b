//! Outputs of jobs in Rucio.
//!
//! The leader of a job's shard registers its outputs.

use super::storages::ClosedStorages;
use crate::http::reply::Refusal;
use crate::job::leftovers::has_task_id;
use crate::job::merge;
use crate::job::params::{self, Item, Params, scope_and_name};
use crate::job::spec::{self, Spec};
use moso_rucio::{Attachment, Error, File, FileName, Replica, Rucio};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

/// Time before a failed call to Rucio is retried.
pub const PAUSE: Duration = Duration::from_secs(30);
/// Maximum number of files that are registered in one call.
pub const BATCH: usize = 1_000;
/// Maximum number of created datasets that a node remembers.
const MADE_MAX: usize = 10_000;
/// What to do about an output whose name is in use.
pub const RENAME: &str = "submit the task with $JEDITASKID in the names of its outputs and log, or with an offset";

/// A dataset for outputs, and the container that it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dataset {
    pub scope: String,
    pub name: String,
    container: Option<String>,
    /// The scope and name of the output's own `container`.
    other_container: Option<(String, String)>,
}

impl Dataset {
    /// Tasks write to containers, in which each has a dataset of its own. A name without `/` at its end is that of a
    /// dataset.
    pub fn of(file: &Spec, task: u64) -> Dataset {
        let dataset = spec::text(file, "dataset");
        let (scope, name) = scope_and_name(&dataset);
        let other = file.get("container").and_then(Value::as_str).map(scope_and_name);
        let other_container = other.map(|(scope, name)| (scope, name.to_owned()));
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
        self.add_to(rucio, self.container.as_ref().map(|name| (&self.scope, name))).await
    }

    async fn add_to(&self, rucio: &Rucio, container: Option<(&String, &String)>) -> Result<(), Error> {
        if let Some((scope, name)) = container {
            rucio.create(scope, name, true).await?;
            rucio.add_across((scope, name), (&self.scope, &self.name)).await?;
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
        self.add_to(rucio, self.other_container.as_ref().map(|(scope, name)| (scope, name))).await
    }
}

/// A file that a job has written.
#[derive(Clone, Serialize, Deserialize)]
pub struct Written {
    pub set: Dataset,
    pub rse: String,
    /// Its destination, if the pilot wrote it to another storage.
    pub copy_to: Option<String>,
    pub file: Replica,
    pub is_log: bool,
    pub task: u64,
}

impl Written {
    pub fn name(&self) -> FileName {
        (self.file.scope.clone(), self.file.name.clone())
    }

    fn has_task_id(&self) -> bool {
        has_task_id(&self.file.name, self.task)
    }

    /// Whether Rucio's record with this name is of this file. An uploader may have registered it without a GUID.
    fn is_same(&self, known: &File) -> bool {
        // Rucio returns GUIDs in lower case and without hyphens.
        let same = |own: &str, other: &str| own.replace('-', "").eq_ignore_ascii_case(&other.replace('-', ""));
        match (&known.guid, &known.adler32) {
            (Some(guid), _) => same(self.file.meta["guid"].as_str().unwrap_or_default(), guid),
            (None, Some(sum)) => known.bytes == Some(self.file.bytes) && same(&self.file.adler32, sum),
            (None, None) => false,
        }
    }

    #[cfg(test)]
    pub fn example(name: &str) -> Written {
        let meta = serde_json::json!({"guid": "AB-CD"});
        let file = Replica { scope: "mc".into(), name: name.into(), bytes: 1, adler32: "0a".into(), meta };
        let set = Dataset::of(&Spec::from_iter([("dataset".to_owned(), "mc.out".into())]), 7);
        Written { set, rse: "CERN".into(), copy_to: None, file, is_log: false, task: 7 }
    }
}

fn drop_taken(files: &mut Vec<Written>, known: BTreeMap<FileName, File>) -> Option<Refusal> {
    let is_taken = |file: &Written| known.get(&file.name()).is_some_and(|known| !file.is_same(known));
    let refusal = files.iter().find(|file| is_taken(file)).map(|Written { file, rse, .. }| {
        Refusal::new(format!(
            "the name {}:{} belongs to another file: check that the job has not overwritten it at {rse}, and {RENAME}",
            file.scope, file.name
        ))
    });
    files.retain(|file| !is_taken(file));
    refusal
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
    pub closed: ClosedStorages,
    /// Datasets that are known to be in their containers, each with a site at which a rule keeps its files. A dataset
    /// can exist without these, if Rucio failed between the steps.
    made: Mutex<BTreeSet<Group>>,
}

impl Catalogue {
    pub fn new(rucio: Rucio) -> Catalogue {
        Catalogue { rucio, closed: ClosedStorages::default(), made: Mutex::default() }
    }

    /// The record of each of these names that Rucio knows.
    pub async fn records(&self, names: BTreeSet<FileName>) -> Result<BTreeMap<FileName, File>, Error> {
        let (mut scopes, mut records) = (BTreeMap::<String, Vec<String>>::new(), BTreeMap::new());
        names.into_iter().for_each(|(scope, name)| scopes.entry(scope).or_default().push(name));
        for (scope, names) in scopes {
            for file in self.known(&scope, &names).await? {
                records.insert((file.scope.clone(), file.name.clone()), file);
            }
        }
        Ok(records)
    }

    /// Rucio refuses a whole query for one name that its schema forbids, although no file can have that name.
    async fn known(&self, scope: &str, names: &[String]) -> Result<Vec<File>, Error> {
        let (mut queries, mut found) = (Vec::from_iter(names.chunks(BATCH)), Vec::new());
        while let Some(names) = queries.pop() {
            match self.rucio.known(scope, names).await {
                Err(error) if error.is_invalid() && names.len() > 1 => queries.extend(names.chunks(1)),
                Err(error) if error.is_invalid() => {}
                files => found.extend(files?),
            }
        }
        Ok(found)
    }

    /// Removes the files whose names Rucio knows with another GUID, and returns the refusal of the first. Rucio itself
    /// would attach the other file if it had the same checksum.
    pub async fn drop_taken(&self, files: &mut Vec<Written>) -> Result<Option<Refusal>, Error> {
        let names = files.iter().filter(|file| !file.has_task_id()).map(Written::name).collect();
        match self.records(names).await {
            // Asking again would keep the task from ever ending.
            Err(error) if error.is_final() => Ok(Some(error.into())),
            known => Ok(drop_taken(files, known?)),
        }
    }

    /// Registers files, and makes datasets that are missing. Files that are registered already stay.
    pub async fn register(&self, written: &[Written]) -> Result<(), Error> {
        if written.is_empty() {
            return Ok(());
        }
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
    pub async fn check_storages(&self, storages: BTreeSet<String>) -> Result<(), Refusal> {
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
            let item = Item::of(item);
            let own = Some(&*item.dataset).filter(|dataset| dataset.ends_with('/'));
            // A name with placeholders is known only when the first file is registered.
            let other = item.other_container().filter(|name| !name.contains('$'));
            for container in [own, other] {
                let Some((scope, name)) = container.map(scope_and_name) else { continue };
                self.rucio.create(&scope, name, true).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn another_container_has_its_own_scope() {
        let file = json!({"dataset": "user.me.out", "container": "user.you.all/"});
        let container = Dataset::of(file.as_object().unwrap(), 7).other_container;
        assert_eq!(container, Some(("user.you".into(), "user.you.all".into())));
    }

    #[tokio::test]
    async fn a_check_of_names_that_rucio_refuses_is_not_repeated() {
        let server = axum::Router::new().fallback(async || axum::http::StatusCode::FORBIDDEN);
        let (catalogue, mut files) = (Catalogue::new(crate::fake::rucio(server).await), vec![Written::example("a")]);
        assert!(catalogue.drop_taken(&mut files).await.unwrap().is_some());
        assert_eq!(files.len(), 1);
    }

    #[test]
    fn a_name_is_taken_only_by_another_file() {
        let written = Written::example;
        for (guid, bytes, adler32, is_taken) in [
            (Some("abcd"), 1, Some("0a"), false),
            (Some("1234"), 1, Some("0a"), true),
            (None, 1, Some("0A"), false),
            (None, 2, Some("0a"), true),
            (None, 1, Some("0b"), true),
            (None, 1, None, true),
        ] {
            let record = json!({"scope": "mc", "name": "old", "guid": guid, "bytes": bytes, "adler32": adler32});
            let known = [(written("old").name(), serde_json::from_value(record.clone()).unwrap())];
            let mut files = vec![written("new"), written("old")];
            let is_named = drop_taken(&mut files, known.into()).is_some_and(|why| why.message.contains("mc:old"));
            assert_eq!((is_named, files.len()), (is_taken, 2 - usize::from(is_taken)), "{record}");
        }
        assert!(written("a.7._000001").has_task_id() && !written("a._000007").has_task_id());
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
