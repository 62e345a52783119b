//! Which workers see which folders. The tag `file:/data` of a queue says that its workers see this folder. Jobs with files
//! there need the tag, and workers that have the folder offer it.

use anyhow::{Result, bail};
use moso_proto::object::Queue;
use std::collections::BTreeSet;
use std::path::Path;

/// The folder that a tag names.
pub fn folder(tag: &str) -> Option<&Path> {
    tag.strip_prefix("file:").map(Path::new)
}

fn folders(queue: &Queue) -> impl Iterator<Item = (&String, &Path)> {
    queue.tags.iter().filter_map(|tag| Some((tag, folder(tag)?)))
}

/// The tags that jobs with files in these folders need. There are none if no queue names a folder: then all see the same.
pub fn tags_for<'a>(queues: &[(String, Queue)], places: impl Iterator<Item = &'a Path>) -> Result<BTreeSet<String>> {
    let known: BTreeSet<(&String, &Path)> = queues.iter().flat_map(|(_, queue)| folders(queue)).collect();
    let mut tags = BTreeSet::new();
    for place in places.filter(|_| !known.is_empty()) {
        let seen = known.iter().filter(|(_, folder)| place.starts_with(folder));
        let Some((tag, _)) = seen.max_by_key(|(_, folder)| folder.components().count()) else {
            let known: Vec<_> = known.iter().map(|(tag, _)| tag.as_str()).collect();
            bail!("no queue sees {}: their tags name {}", place.display(), known.join(", "));
        };
        tags.insert((*tag).clone());
    }
    Ok(tags)
}

/// The site whose storage each queue uses, as its tag `rse:NAME` says.
pub fn sites(queues: &[(String, Queue)]) -> impl Iterator<Item = (&str, &str)> {
    queues.iter().filter_map(|(name, queue)| Some((name.as_str(), queue.rse()?)))
}

/// The queues whose workers see a folder, and those that do not say what theirs see.
pub fn seen_by<'a>(queues: &'a [(String, Queue)], place: &Path) -> (Vec<&'a str>, Vec<&'a str>) {
    let (named, silent): (Vec<_>, Vec<_>) = queues.iter().partition(|(_, queue)| folders(queue).next().is_some());
    let sees = |queue: &Queue| folders(queue).any(|(_, folder)| place.starts_with(folder));
    let name = |(name, _): &'a (String, Queue)| name.as_str();
    (named.into_iter().filter(|(_, queue)| sees(queue)).map(name).collect(), silent.into_iter().map(name).collect())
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
