//! The input files of a task, which Rucio knows if the task does not list them.

use crate::http::reply::Refusal;
use crate::job::input::files::LUMI_BLOCK;
use crate::job::params::primary;
use crate::job::params::{Item, Params, is_input, items, name_of, scope_and_name};
use crate::job::restored::versions;
use crate::job::select::{LOST, listed_events};
use crate::rucio::outputs::Catalogue;
use moso_rucio::{File, FileName, Rucio, near};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of input files that no site has, and of the names in a note.
const LOST_MAX: usize = 1_000;
const NAMES_MAX: usize = 10;
/// The key that marks a file which the task has named itself, and of which Rucio has only supplied the details.
pub const NAMED: &str = "named";

/// What was learnt while the inputs of a task were listed.
#[derive(Default)]
pub struct Listed {
    /// Where the files of each dataset are, by its name.
    spread: BTreeMap<String, Spread>,
    pub notes: Vec<String>,
    /// The files that were left out because later attempts have replaced them.
    pub replaced: Vec<String>,
}

/// Which inputs to list, and how.
#[derive(Clone, Copy, Default)]
pub struct Wanted {
    pub primary: bool,
    pub secondary: bool,
    /// The primary input need not have any available files.
    pub may_be_empty: bool,
    /// Luminosity blocks are needed.
    pub in_detail: bool,
    /// Files with 0 events are left for a later listing, until another file shows that events are counted.
    pub awaits_counts: bool,
}

enum Spread {
    /// These storages have all files, and no other has any.
    Whole(Vec<String>),
    ByFile(BTreeMap<FileName, Vec<String>>),
}

impl Listed {
    /// The storages that have an input file. None if Rucio has not listed the file.
    pub fn storages(&self, file: &Value) -> &[String] {
        match file.get("dataset").and_then(Value::as_str).and_then(|set| self.spread.get(set)) {
            Some(Spread::Whole(storages)) => storages,
            Some(Spread::ByFile(files)) => files.get(&file_name(file)).map_or(&[], Vec::as_slice),
            None => &[],
        }
    }
}

/// Scope and name of a file that Rucio has listed.
pub fn file_name(file: &Value) -> FileName {
    (file.get("scope").and_then(Value::as_str).unwrap_or_default().to_owned(), name_of(file))
}

impl From<moso_rucio::Error> for Refusal {
    fn from(error: moso_rucio::Error) -> Self {
        Refusal { is_retryable: error.is_temporary(), ..Refusal::new(error.to_string()) }
    }
}

/// The input items of a task that name datasets.
pub fn datasets(params: &mut Params) -> impl Iterator<Item = &mut Params> {
    let items = params.get_mut("jobParameters").and_then(Value::as_array_mut);
    let items = items.into_iter().flatten().filter_map(Value::as_object_mut);
    items.filter(|item| is_input(item) && !Item::of(item).dataset.is_empty())
}

/// Whether two lists of an input differ only by what a submission does to one: it adds details, and may shuffle.
fn is_same_list(stored: &Item<'_>, asked: &Item<'_>) -> bool {
    let names = |item: &Item<'_>| item.files.iter().map(name_of).collect::<BTreeSet<_>>();
    (stored.random || stored.files.iter().any(|file| file.get(NAMED).is_some())) && names(stored) == names(asked)
}

/// The parameters of a task that is submitted again, with the input files that it had.
pub fn with_files_of(old: &Params, new: &Params) -> Params {
    let mut new = new.clone();
    let stored = items(old).filter(|item| is_input(item)).map(Item::of).filter(|item| !item.dataset.is_empty());
    for (item, stored) in datasets(&mut new).zip(stored) {
        let asked = Item::of(item);
        let is_same = asked.dataset == stored.dataset && (!item.contains_key("files") || is_same_list(&stored, &asked));
        if is_same && !stored.files.is_empty() {
            item.insert("files".into(), stored.files.to_vec().into());
        }
    }
    new
}

/// Replaces the names in a task's own list by what Rucio has found for them. Names that it has not found stay as they
/// are. The files of a dataset are put together, because a job may not be allowed to mix datasets.
fn with_details(named: &[Value], found: &[Value]) -> Vec<Value> {
    let found: BTreeMap<String, &Value> = found.iter().rev().map(|file| (name_of(file), file)).collect();
    let detailed = |name: &Value| {
        let mut file = Value::clone(found.get(&name_of(name))?);
        file[NAMED] = true.into();
        if let Some(events) = listed_events(name) {
            file["events"] = events.into();
        }
        Some(file)
    };
    let mut files: Vec<Value> = named.iter().map(|name| detailed(name).unwrap_or_else(|| name.clone())).collect();
    files.sort_by(|one, other| one["dataset"].as_str().cmp(&other["dataset"].as_str()));
    files
}

/// Some programs register 0 events for each file because they do not count them. A 0 therefore means an empty file only
/// if another file of the dataset has events.
fn forget_uncounted(files: &mut [File]) {
    if files.iter().all(|file| file.events.unwrap_or(0) == 0) {
        files.iter_mut().for_each(|file| file.events = file.events.filter(|&events| events > 0));
    }
}

fn entry(file: File, set: &str) -> Value {
    let mut entry = json!({"lfn": file.name, "scope": file.scope, "dataset": set, "fsize": file.bytes});
    for (key, value) in [
        ("checksum", file.adler32.map(|sum| format!("ad:{sum}").into())),
        ("GUID", file.guid.map(Value::from)),
        ("events", file.events.map(Value::from)),
        (LUMI_BLOCK, file.lumiblocknr.map(Value::from)),
    ] {
        if let Some(value) = value {
            entry[key] = value;
        }
    }
    entry
}

/// A dataset or container, and the datasets that it stands for.
type Named = ((String, String), Vec<(String, String)>);

/// What a user names: separated by commas, some by a pattern.
async fn named(rucio: &Rucio, names: &str) -> Result<Vec<Named>, Refusal> {
    let mut all = Vec::new();
    for named in names.split(',').filter(|name| !name.trim().is_empty()) {
        let (scope, name) = scope_and_name(named);
        let mut found = if name.contains('*') { rucio.find(&scope, name).await? } else { vec![name.to_owned()] };
        found.sort();
        for name in found {
            let sets = rucio.sets_in(&scope, &name).await?;
            all.push(((scope.clone(), name), sets));
        }
    }
    Ok(all)
}

/// The datasets among these, each once.
fn sets_of(named: &[Named]) -> Vec<(String, String)> {
    let mut seen = BTreeSet::new();
    named.iter().flat_map(|(_, sets)| sets).filter(|set| seen.insert(*set)).cloned().collect()
}

async fn sets(rucio: &Rucio, names: &str) -> Result<Vec<(String, String)>, Refusal> {
    Ok(sets_of(&named(rucio, names).await?))
}

/// Takes out the files that a later attempt of their job has written again, as PanDA does. Returns their names.
fn take_earlier_attempts(files: &mut Vec<File>) -> Vec<String> {
    let names: BTreeSet<String> = files.iter().map(|file| file.name.clone()).collect();
    let of = versions(&names);
    // The names come in order of their numbers for each file, so the last one stays.
    let last: BTreeMap<String, u32> = names.iter().map(|name| of(name)).collect::<BTreeSet<_>>().into_iter().collect();
    let is_earlier = |file: &mut File| Some(of(&file.name)).is_some_and(|(base, attempt)| attempt < last[&base]);
    files.extract_if(.., is_earlier).map(|file| file.name).collect()
}

fn note(what: &str, names: &[String]) -> Option<String> {
    let more =
        Some(names.len().saturating_sub(NAMES_MAX)).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    (!names.is_empty())
        .then(|| format!("{what}: {}{}", names[..names.len().min(NAMES_MAX)].join(", "), more.unwrap_or_default()))
}

impl Catalogue {
    /// The files of these datasets. With `earlier`, those of earlier attempts are left out, and named there.
    async fn files_in(
        &self,
        names: &str,
        wanted: Wanted,
        listed: &mut Listed,
        mut earlier: Option<&mut Vec<String>>,
    ) -> Result<Vec<Value>, Refusal> {
        let (mut files, mut seen) = (Vec::new(), BTreeSet::new());
        let (named, mut containers, mut counts) = (named(&self.rucio, names).await?, Vec::new(), BTreeMap::new());
        for (own, sets) in &named {
            if !sets.contains(own) {
                containers.push((own, sets, self.rucio.length(&own.0, &own.1).await?));
            }
        }
        for (scope, name) in sets_of(&named) {
            let mut found = match wanted.in_detail {
                true => self.rucio.files_in_detail(&scope, &name).await?,
                false => self.rucio.files(&scope, &name).await?,
            };
            counts.insert((scope.clone(), name.clone()), found.len());
            found.sort_by(|one, other| one.name.cmp(&other.name));
            if let Some(earlier) = &mut earlier {
                earlier.extend(take_earlier_attempts(&mut found));
            }
            if wanted.awaits_counts && found.iter().map(|file| file.events).max() == Some(Some(0)) {
                listed.notes.push(format!(
                    "all files of {name} have 0 events so far: if they are not empty, set nEventsPerFile"
                ));
                found.clear();
            }
            forget_uncounted(&mut found);
            // Datasets can share files.
            found.retain(|file| seen.insert((file.scope.clone(), file.name.clone())));
            let sites = self.rucio.sites(&scope, &name).await?;
            let spread = match near::whole(&sites) {
                Some(storages) => Spread::Whole(storages),
                None => Spread::ByFile(self.rucio.storages(&[(scope, name.clone())]).await?),
            };
            listed.spread.insert(name.clone(), spread);
            for file in found {
                let mut entry = entry(file, &name);
                if listed.storages(&entry).is_empty() {
                    entry[LOST] = true.into();
                }
                files.push(entry);
            }
        }
        // The list of a container's datasets may have broken off too.
        for ((scope, name), sets, length) in containers {
            let count: usize = sets.iter().filter_map(|set| counts.get(set)).sum();
            self.rucio.check_length(scope, name, length, count).await?;
        }
        Ok(files)
    }

    /// Whether Rucio knows all the datasets that an input names.
    pub async fn exists(&self, item: &Item<'_>) -> Result<bool, Refusal> {
        for (scope, name) in sets(&self.rucio, &item.dataset).await? {
            if !self.rucio.exists(&scope, &name).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether an input can get no more files. With `expand`, PanDA asks only the datasets of a container.
    pub async fn is_closed(&self, item: &Item<'_>) -> Result<bool, Refusal> {
        let mut all = BTreeSet::from_iter(sets(&self.rucio, &item.dataset).await?);
        if !item.expand || all.is_empty() {
            let named = item.dataset.split(',').filter(|name| !name.trim().is_empty() && !name.contains('*'));
            all.extend(named.map(scope_and_name).map(|(scope, name)| (scope, name.to_owned())));
        }
        for (scope, name) in &all {
            if self.rucio.is_open(scope, name).await? {
                return Ok(false);
            }
        }
        Ok(!all.is_empty())
    }

    /// Lists the files of the datasets that the task names, and looks up those that it lists only by name.
    pub async fn list(&self, params: &mut Params, wanted: Wanted) -> Result<Listed, Refusal> {
        let has_primary = primary(params).is_some_and(|item| !Item::of(item).dataset.is_empty());
        let (mut listed, mut earlier, mut lost, mut unknown) = (Listed::default(), Vec::new(), Vec::new(), Vec::new());
        for (number, item) in datasets(params).enumerate() {
            let is_primary = has_primary && number == 0;
            let (is_wanted, may_be_empty) =
                if is_primary { (wanted.primary, wanted.may_be_empty) } else { (wanted.secondary, false) };
            if !is_wanted {
                continue;
            }
            let Item { dataset, files: named, .. } = Item::of(item);
            let files = if !item.contains_key("files") {
                self.files_in(&dataset, wanted, &mut listed, Some(&mut earlier)).await?
            } else if !named.is_empty() && named.iter().all(Value::is_string) {
                match self.files_in(&dataset, wanted, &mut listed, None).await {
                    Err(refusal) if refusal.is_retryable => return Err(refusal),
                    // A task that lists its files does not need a dataset that Rucio knows.
                    found => with_details(named, &found.unwrap_or_default()),
                }
            } else {
                continue;
            };
            if files.is_empty() && !may_be_empty {
                return Err(Refusal::new(format!("Rucio has no files for {dataset}")));
            }
            lost.extend(files.iter().filter(|file| !may_be_empty && file.get(LOST).is_some()).map(name_of));
            unknown.extend(files.iter().filter(|file| file.is_string()).map(name_of));
            item.insert("files".into(), files.into());
        }
        listed
            .notes
            .extend(note("Rucio does not list these inputs in their dataset, so pilots may not find them", &unknown));
        if let Some(text) = note("input files not available at any site", &lost).filter(|_| lost.len() > LOST_MAX) {
            return Err(Refusal::new(format!("{text}. At most {LOST_MAX} input files may be missing")));
        }
        let text = match wanted.may_be_empty {
            true => {
                "later attempts have replaced these inputs, of which the task reads only the version that it found first"
            }
            false => "these inputs were skipped because files from later attempts have replaced them",
        };
        listed.notes.extend(note(text, &earlier));
        listed.replaced = earlier;
        listed.notes.extend(note(
            "no site has these inputs, so their jobs will fail; retry the task once they are available",
            &lost,
        ));
        Ok(listed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_attempt_at_a_file_is_read() {
        let names = ["a.root.10", "a.root.2", "b.txt", "b.txt.2", "part.1", "part.2"];
        let mut files: Vec<File> =
            serde_json::from_value(names.map(|name| json!({"scope": "s", "name": name})).into()).unwrap();
        assert_eq!(
            (take_earlier_attempts(&mut files), files.len()),
            (vec!["a.root.2".to_owned(), "b.txt".to_owned()], 4)
        );
    }

    #[test]
    fn an_attempt_after_a_restore_replaces_earlier_ones() {
        let names =
            ["a.root", "a.root.1798761601", "b.tgz.1", "b.tgz.1798761601", "time.1798761601", "time.1798761602"];
        let mut files: Vec<File> =
            serde_json::from_value(names.map(|name| json!({"scope": "s", "name": name})).into()).unwrap();
        assert_eq!(take_earlier_attempts(&mut files), ["a.root", "b.tgz.1"]);
    }

    #[test]
    fn a_file_is_known_to_be_empty_if_others_have_events() {
        for (other, expected) in [(5, Some(0)), (0, None)] {
            let files = [0, other].map(|events| json!({"scope": "s", "name": "f", "events": events}));
            let mut files: Vec<File> = serde_json::from_value(files.into()).unwrap();
            forget_uncounted(&mut files);
            assert_eq!(files[0].events, expected, "{other}");
        }
    }

    #[test]
    fn listed_files_get_the_scope_that_rucio_has_for_them() {
        let named = [json!("gone"), json!("x2^7")];
        let found = ["x1", "x2"].map(|name| json!({"lfn": name, "scope": "mc", "dataset": "d"}));
        let files = with_details(&named, &found);
        assert_eq!(
            files,
            [json!("gone"), json!({"lfn": "x2", "scope": "mc", "dataset": "d", "events": 7, NAMED: true})]
        );
        let task = |files: &[Value]| {
            let input = json!({"param_type": "input", "dataset": "mine/", "files": files});
            Params::from_iter([("jobParameters".to_owned(), json!([input]))])
        };
        assert_eq!(with_files_of(&task(&files), &task(&named)), task(&files));
        assert_eq!(with_files_of(&task(&files), &task(&named[1..])), task(&named[1..]));
    }

    #[test]
    fn a_task_that_is_submitted_again_has_the_same_files() {
        let map = |value: Value| value.as_object().unwrap().clone();
        let new = map(json!({"jobParameters": [{"param_type": "input", "dataset": "a"}, {"value": "x"}]}));
        let old =
            map(json!({"jobParameters": [{"param_type": "input", "dataset": "a", "files": ["1"]}, {"value": "x"}]}));
        assert_eq!(with_files_of(&old, &new), old);
        assert_eq!(with_files_of(&new, &new), new);
        let other = map(json!({"jobParameters": [{"param_type": "input", "dataset": "b"}]}));
        assert_eq!(with_files_of(&old, &other), other);
        let (scope, name) = scope_and_name(" user.me.run7/");
        assert_eq!((scope.as_str(), name, scope_and_name("mc:x").0.as_str()), ("user.me", "user.me.run7", "mc"));
    }
}
