//! Which queues can reach which files. The tag `file:/data` of a queue says that its workers see this folder: jobs with
//! files there need the tag, and workers that have the folder offer it. The tag `rse:NAME` names the queue's storage in
//! Rucio.

use crate::error::{Result, refuse};
use crate::location::{Input, Location};
use crate::storage::{Patience, rucio};
use crate::target::Target;
use moso_proto::object::Queue;
use moso_proto::pool::{is_pool, near};
use std::collections::BTreeSet;
use std::path::Path;

/// The folder that a tag names.
pub fn folder_of_tag(tag: &str) -> Option<&Path> {
    tag.strip_prefix("file:").map(Path::new)
}

/// The names of the queues whose workers see a folder, and of those that do not say what their workers see.
pub fn seen_by<'a>(queues: &'a [(String, Queue)], path: &Path) -> (Vec<&'a str>, Vec<&'a str>) {
    let queues = queues.iter().filter(|(name, _)| !is_pool(name));
    let (named, silent): (Vec<_>, Vec<_>) = queues.partition(|(_, queue)| folders(queue).next().is_some());
    let sees = |queue: &Queue| folders(queue).any(|(_, folder)| path.starts_with(folder));
    let name = |(name, _): &'a (String, Queue)| name.as_str();
    (named.into_iter().filter(|(_, queue)| sees(queue)).map(name).collect(), silent.into_iter().map(name).collect())
}

fn folders(queue: &Queue) -> impl Iterator<Item = (&String, &Path)> {
    queue.tags.iter().filter_map(|tag| Some((tag, folder_of_tag(tag)?)))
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
    let known: BTreeSet<(&String, &Path)> = queues.iter().flat_map(|(_, queue)| folders(queue)).collect();
    let mut tags = BTreeSet::new();
    for path in paths.filter(|_| !known.is_empty()) {
        let seen = known.iter().filter(|(_, folder)| path.starts_with(folder));
        let Some((tag, _)) = seen.max_by_key(|(_, folder)| folder.components().count()) else {
            let known: Vec<_> = known.iter().map(|(tag, _)| tag.as_str()).collect();
            refuse!("no queue sees {}: their tags name {}", path.display(), known.join(", "));
        };
        tags.insert((*tag).clone());
    }
    Ok(tags)
}

/// Restricts a task's pool to the queues whose site holds all of a dataset. If there is none, takes the site with most
/// of the files, and returns it: the dataset must be copied there.
pub(crate) async fn restrict_to_sites(
    pool: &mut String,
    queues: &[(String, Queue)],
    dataset: &Location,
) -> Result<Option<String>> {
    let sites = || queues.iter().filter_map(|(name, queue)| Some((name.as_str(), queue.rse()?)));
    let known = Patience::brief().retry(|| rucio::sites(dataset)).await?;
    let complete: Vec<&str> = known.iter().filter(|site| site.files == site.of).map(|site| &*site.site).collect();
    let (mut found, mut lacking) = (near(sites(), pool, &complete), None);
    if found.as_ref().is_some_and(Vec::is_empty) {
        let files = |site: &str| known.iter().find(|known| known.site == site).map_or(0, |known| known.files);
        let in_pool = sites().filter(|site| near([*site], pool, &[site.1]) != Some(Vec::new()));
        // A queue that does not name its site may be anywhere.
        let Some((_, site)) = in_pool.max_by_key(|(_, site)| files(site)) else { return Ok(None) };
        (found, lacking) = (near(sites(), pool, &[site]), Some(site.to_owned()));
    }
    if let Some(near) = found.filter(|_| is_pool(pool)) {
        *pool = near.join(",");
    }
    Ok(lacking)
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
