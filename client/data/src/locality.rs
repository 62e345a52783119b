//! Which queues can reach which files. The tag `file:/data` of a queue says that its workers see this folder: jobs with
//! files there need the tag, and workers that have the folder offer it. The tag `rse:NAME` names the queue's storage in
//! Rucio.

use crate::error::{Result, refuse};
use crate::location::{Input, Location};
use crate::split::Jobs;
use crate::storage::{Patience, rucio};
use crate::target::Target;
use moso_client::v1;
use moso_proto::object::{Queue, QueueConfig};
use moso_proto::pool::is_pool;
use moso_rucio::near::{self, Preference, Site};
use std::collections::BTreeSet;
use std::path::Path;

/// Number of files whose storages are asked for again if Rucio fails.
const CALL_FILES: usize = 1_000;

/// The folder that a tag names.
pub fn folder_of_tag(tag: &str) -> Option<&Path> {
    QueueConfig::folder_of_tag(tag)
}

/// The names of the queues whose workers see a folder, and of those that do not say what their workers see.
pub fn seen_by<'a>(queues: &'a [(String, Queue)], path: &Path) -> (Vec<&'a str>, Vec<&'a str>) {
    let queues = queues.iter().filter(|(name, _)| !is_pool(name));
    let (named, silent): (Vec<_>, Vec<_>) = queues.partition(|(_, queue)| queue.config().folders().next().is_some());
    let sees = |queue: &Queue| queue.config().folders().any(|(_, folder)| path.starts_with(folder));
    let name = |(name, _): &'a (String, Queue)| name.as_str();
    (named.into_iter().filter(|(_, queue)| sees(queue)).map(name).collect(), silent.into_iter().map(name).collect())
}

/// The tags of the workers that see these inputs and the folders for outputs.
pub(crate) fn tags<'a>(
    queues: &[(String, Queue)],
    inputs: &'a [Input],
    targets: impl IntoIterator<Item = &'a Target>,
) -> Result<BTreeSet<String>> {
    let local = inputs.iter().filter(|input| input.is_path());
    let mut folders: Vec<&str> = local.filter_map(|input| Some(input.path.rsplit_once('/')?.0)).collect();
    // Nearly all files are in the same folder as the one before.
    folders.dedup();
    let output = targets.into_iter().filter_map(Target::local_folder);
    let paths: BTreeSet<&Path> = folders.into_iter().map(Path::new).chain(output).collect();
    tags_for(queues, paths.into_iter())
}

/// The tags that jobs with files in these folders need. If no queue names a folder, all see the same, and none is
/// needed.
fn tags_for<'a>(queues: &[(String, Queue)], paths: impl Iterator<Item = &'a Path>) -> Result<BTreeSet<String>> {
    let known: BTreeSet<(&str, &Path)> = queues.iter().flat_map(|(_, queue)| queue.config().folders()).collect();
    let mut tags = BTreeSet::new();
    for path in paths.filter(|_| !known.is_empty()) {
        let seen = known.iter().filter(|(_, folder)| path.starts_with(folder));
        let Some((tag, _)) = seen.max_by_key(|(_, folder)| folder.components().count()) else {
            let known: Vec<_> = known.iter().map(|(tag, _)| *tag).collect();
            refuse!(
                "no queue has access to {}: according to their tags, the queues can access only {}",
                path.display(),
                known.join(", ")
            );
        };
        tags.insert((*tag).to_owned());
    }
    Ok(tags)
}

/// What the jobs from position `first` on prefer. `dataset`: the only place where their files were found, if there is one.
pub(crate) async fn prefer(
    sites: &[Site],
    (jobs, first): (&Jobs, u32),
    dataset: Option<&Location>,
    may_bring: bool,
) -> Result<Preference> {
    let ranges = jobs.ranges.get(first as usize..).unwrap_or_default();
    let start = ranges.first().map_or(jobs.inputs.len(), |files| files.start);
    let files = &jobs.inputs[start..];
    if sites.iter().all(|site| site.storages.is_empty()) || !files.iter().any(Input::is_in_rucio) {
        return Ok(Preference::default());
    }
    // Most datasets are whole wherever they are, which spares Rucio a look at each file.
    let whole = match dataset {
        Some(dataset) => Patience::brief().retry(|| rucio::whole(dataset)).await?,
        None => None,
    };
    let mut each = Vec::new();
    for files in files.chunks(CALL_FILES).filter(|_| whole.is_none()) {
        each.extend(Patience::brief().retry(|| rucio::storages(files)).await?);
    }
    let of_file = |at: usize| whole.as_deref().unwrap_or_else(|| &each[at]);
    let storages: Vec<&[String]> = std::iter::repeat_n(&[][..], start).chain((0..files.len()).map(of_file)).collect();
    let closed = Patience::brief().retry(rucio::closed).await?;
    Ok(near::prefer(&near::usable(sites, &closed), ranges, &storages, may_bring))
}

/// Those of the datasets that a storage lacks files of, each with that storage.
pub(crate) async fn transfers(datasets: Vec<Location>, storage: &str) -> Result<Vec<(Location, String)>> {
    let mut lacking = Vec::new();
    for dataset in datasets {
        let known = Patience::brief().retry(|| rucio::sites(&dataset)).await?;
        if !known.iter().any(|site| site.site == storage && site.files == site.of) {
            lacking.push((dataset, storage.to_owned()));
        }
    }
    Ok(lacking)
}

/// The preferences as the API takes them.
pub(crate) fn near_of(preference: &Preference) -> Vec<v1::Near> {
    preference.runs.iter().cloned().map(|(jobs, storages)| v1::Near { jobs, storages }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_go_where_their_folders_are_seen() {
        let queue = |name: &str, tags: &[&str]| {
            (name.to_owned(), Queue { tags: tags.iter().map(|tag| (*tag).into()).collect(), ..Queue::default() })
        };
        let queues = [queue("A", &["file:/data"]), queue("B", &["file:/data/new", "gpu"]), queue("C", &["gpu"])];
        let tags = |path: &str| tags_for(&queues, [Path::new(path)].into_iter());
        assert_eq!(tags("/data/old").unwrap(), ["file:/data".to_owned()].into());
        assert_eq!(tags("/data/new/x").unwrap(), ["file:/data/new".to_owned()].into());
        assert!(tags("/database").unwrap_err().to_string().contains("file:/data, file:/data/new"));
        assert!(tags_for(&queues[2..], [Path::new("/x")].into_iter()).unwrap().is_empty());
        assert_eq!(seen_by(&queues, Path::new("/data/new")), (vec!["A", "B"], vec!["C"]));
    }
}
