//! Which storages the jobs of a task prefer, and where input must be brought, for tasks of every API.

use crate::Closed;
use moso_proto::object::Queue;
use moso_proto::pool::{self, NEAR_GROUPS_MAX, NEAR_RANGES_MAX, NEAR_STORAGES_MAX, Patterns};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Maximum number of files on their way to a storage, unless a queue's tag `max_transfers:N` says otherwise.
const TRANSFERS_MAX: usize = 2_000;

/// A queue, and the storages that it reads from.
#[derive(Clone, Debug)]
pub struct Site {
    queue: String,
    /// Input is brought to the first.
    pub storages: Vec<String>,
    pub is_open: bool,
    transfers_max: Option<usize>,
}

impl Site {
    /// `more`: its storages besides those of its tags.
    pub fn new<'a>(name: &str, queue: &'a Queue, more: impl IntoIterator<Item = &'a str>, is_open: bool) -> Site {
        let config = queue.config();
        let storages = more.into_iter().chain(config.storages()).filter(|name| !name.is_empty() && !name.contains(','));
        Site {
            queue: name.to_owned(),
            storages: storages.map(str::to_owned).collect(),
            is_open,
            transfers_max: config.max_transfers(),
        }
    }

    pub fn queue(&self) -> &str {
        &self.queue
    }

    pub fn reads_from(&self, storage: &str) -> bool {
        self.storages.iter().any(|own| own == storage)
    }
}

/// The queues of a pool, or the one with this name.
pub fn in_pool(sites: impl Iterator<Item = Site>, name: &str) -> Vec<Site> {
    let patterns = pool::is_pool(name).then(|| Patterns::new(&pool::name_of(name)));
    sites.filter(|site| patterns.as_ref().map_or(site.queue == name, |pool| pool.have(&site.queue))).collect()
}

/// The sites as new jobs should see them: no job prefers a storage that cannot be read, and no input is brought to one that
/// takes no files. If no storage can be read, the jobs must wait anyway, and so the sites stay as they are.
pub fn usable(sites: &[Site], closed: &Closed) -> Vec<Site> {
    let usable = |mut site: Site| {
        site.storages.retain(|storage| !closed.for_reading.contains(storage));
        site.is_open &= site.storages.first().is_none_or(|storage| !closed.for_writing.contains(storage));
        site
    };
    let usable: Vec<Site> = sites.iter().cloned().map(usable).collect();
    if usable.iter().all(|site| site.storages.is_empty()) { sites.to_vec() } else { usable }
}

/// Maximum number of files on their way to a storage: the lowest that one of its queues names.
pub fn transfers_max(sites: &[Site], storage: &str) -> usize {
    let named = sites.iter().filter(|site| site.reads_from(storage)).filter_map(|site| site.transfers_max);
    named.min().unwrap_or(TRANSFERS_MAX)
}

/// The storages that have all files of a dataset. `None`: none has, or another one has some, so that the files differ.
pub fn whole(sites: &[crate::Site]) -> Option<Vec<String>> {
    let having = || sites.iter().filter(|site| site.files().0 > 0);
    let is_whole = having().next().is_some() && having().all(|site| site.files().0 == site.files().1);
    is_whole.then(|| having().map(|site| site.rse.clone()).collect())
}

/// What the jobs of a task prefer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// Numbers of consecutive jobs, each with their storages. Empty: no job has any.
    pub runs: Vec<(u32, Vec<String>)>,
    /// The storage that gets the input of the jobs that have none near them. They prefer it.
    pub bring_to: Option<String>,
    /// The positions of those jobs, as half-open ranges. If there are too many, the last one covers the others too.
    pub brought: Vec<(u32, u32)>,
}

type Runs<'a> = Vec<(u32, Vec<&'a str>)>;

/// Each job prefers the storages of these sites that have most of its files, and at least half. If there is none and
/// `may_bring`, its files go to the open site that has most of all files.
///
/// `jobs`: the positions of each job's files in `files`, which has the storages of each file.
pub fn prefer(sites: &[Site], jobs: &[Range<usize>], files: &[&[String]], may_bring: bool) -> Preference {
    let known: BTreeSet<&str> = sites.iter().flat_map(|site| &site.storages).map(String::as_str).collect();
    let destination = destination(sites, files).filter(|_| may_bring);
    let (mut runs, mut bring_to) = (Runs::new(), None);
    let (mut brought, mut end) = (Vec::<(u32, u32)>::new(), 0);
    for same in jobs.chunk_by(|one, next| one == next) {
        let start = end;
        end += same.len() as u32;
        let storages = best(&known, &files[same[0].clone()]).unwrap_or_else(|| {
            bring_to = destination;
            let is_full = brought.len() == NEAR_RANGES_MAX;
            match brought.last_mut().filter(|last| last.1 == start || is_full) {
                Some(last) => last.1 = end,
                None => brought.extend(destination.map(|_| (start, end))),
            }
            Vec::from_iter(destination)
        });
        push(&mut runs, same.len() as u32, storages);
    }
    let runs = with_fewer_groups(with_fewer_ranges(runs, jobs.len()), bring_to);
    if runs.iter().all(|(_, storages)| storages.is_empty()) {
        return Preference::default();
    }
    let owned = |(jobs, storages): (u32, Vec<&str>)| (jobs, storages.into_iter().map(str::to_owned).collect());
    Preference { runs: runs.into_iter().map(owned).collect(), bring_to: bring_to.map(str::to_owned), brought }
}

fn push<'a>(runs: &mut Runs<'a>, jobs: u32, storages: Vec<&'a str>) {
    match runs.last_mut().filter(|last| last.1 == storages) {
        Some(last) => last.0 += jobs,
        None => runs.push((jobs, storages)),
    }
}

/// How many of the files each storage has.
fn counts<'a>(files: &[&'a [String]]) -> BTreeMap<&'a str, usize> {
    let mut counts = BTreeMap::new();
    files.iter().copied().flatten().for_each(|storage| *counts.entry(storage.as_str()).or_default() += 1);
    counts
}

/// The storages for a job with these files. `None`: no known one has half of those that exist.
fn best<'a>(known: &BTreeSet<&str>, files: &[&'a [String]]) -> Option<Vec<&'a str>> {
    let mut counts = counts(files);
    counts.retain(|storage, _| known.contains(storage));
    let (most, stored) =
        (counts.values().max().copied().unwrap_or(0), files.iter().filter(|at| !at.is_empty()).count());
    let best = counts.into_iter().filter(|(_, count)| *count == most).map(|(storage, _)| storage);
    (2 * most >= stored).then(|| best.take(NEAR_STORAGES_MAX).collect())
}

/// Where input would be brought.
fn destination<'a>(sites: &'a [Site], files: &[&[String]]) -> Option<&'a str> {
    let open = sites.iter().filter(|site| site.is_open).filter_map(|site| site.storages.first());
    let open: BTreeSet<&str> = open.map(String::as_str).filter(|storage| transfers_max(sites, storage) > 0).collect();
    let counts = counts(files);
    let count = |storage: &str| counts.get(storage).copied().unwrap_or(0);
    let most = open.iter().map(|storage| count(storage)).max()?;
    let best: Vec<&str> = open.into_iter().filter(|storage| count(storage) == most).collect();
    // Different inputs go to different sites, but the same input is not copied twice.
    Some(best[files.len() % best.len()])
}

/// The number of jobs for each set of storages.
fn totals<'a, 'b>(runs: impl IntoIterator<Item = (u32, &'b [&'a str])>) -> BTreeMap<&'b [&'a str], u32> {
    let mut totals = BTreeMap::new();
    runs.into_iter().for_each(|(jobs, storages)| *totals.entry(storages).or_default() += jobs);
    totals
}

/// If there are too many ranges, neighbouring jobs all prefer what most of them do.
fn with_fewer_ranges(runs: Runs<'_>, jobs: usize) -> Runs<'_> {
    if runs.len() <= NEAR_RANGES_MAX {
        return runs;
    }
    let size = jobs.div_ceil(NEAR_RANGES_MAX) as u32;
    let (mut fewer, mut start, mut sum) = (Runs::new(), 0, 0);
    for (at, (jobs, _)) in runs.iter().enumerate() {
        sum += jobs;
        if sum >= size || at + 1 == runs.len() {
            let totals = totals(runs[start..=at].iter().map(|(jobs, storages)| (*jobs, &storages[..])));
            let most = totals.into_iter().max_by_key(|(_, jobs)| *jobs).map(|(storages, _)| storages.to_vec());
            push(&mut fewer, std::mem::take(&mut sum), most.unwrap_or_default());
            start = at + 1;
        }
    }
    fewer
}

/// If there are too many sets of storages, the jobs of a rare one prefer a common one that is a part of it, or nothing.
fn with_fewer_groups<'a>(runs: Runs<'a>, bring_to: Option<&'a str>) -> Runs<'a> {
    let totals = totals(runs.iter().map(|(jobs, storages)| (*jobs, &storages[..])));
    let mut common: Vec<(&[&str], u32)> = totals.into_iter().filter(|(set, _)| !set.is_empty()).collect();
    common.sort_by_key(|(set, jobs)| Reverse((*set == bring_to.as_slice(), *jobs)));
    common.truncate(NEAR_GROUPS_MAX);
    let mut fewer = Runs::new();
    for (jobs, own) in &runs {
        let parts = common.iter().map(|(set, _)| *set).filter(|set| set.iter().all(|storage| own.contains(storage)));
        push(&mut fewer, *jobs, parts.max_by_key(|set| set.len()).unwrap_or_default().to_vec());
    }
    fewer
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(storage: &str, more: &[&str], is_open: bool) -> Site {
        let tags = more.iter().map(|tag| (*tag).to_owned()).chain([format!("rse:{storage}")]).collect();
        Site::new(&format!("Q_{storage}"), &Queue { tags, ..Queue::default() }, [], is_open)
    }

    /// `files`: the storages of each, separated by spaces.
    fn preference(sites: &[Site], files: &[impl AsRef<str>], per_job: usize, may_bring: bool) -> Preference {
        let files: Vec<Vec<String>> =
            files.iter().map(|at| at.as_ref().split_whitespace().map(str::to_owned).collect()).collect();
        let jobs: Vec<_> = (0..files.len()).step_by(per_job).map(|at| at..at + per_job).collect();
        prefer(sites, &jobs, &files.iter().map(Vec::as_slice).collect::<Vec<_>>(), may_bring)
    }

    fn text(preference: &Preference) -> String {
        let runs = preference.runs.iter().map(|(jobs, storages)| format!("{jobs}:{}", storages.join(",")));
        runs.chain(preference.bring_to.iter().map(|to| format!("to {to}"))).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_job_prefers_the_storages_with_most_of_its_files() {
        let sites = [site("A", &[], true), site("B", &[], true)];
        for (files, per_job, may_bring, expected) in [
            (&["A", "A TAPE", "B", "B A"][..], 1, true, "2:A 1:B 1:A,B"),
            (&["A", "A B", "B", "A"], 2, true, "1:A 1:A,B"),
            (&["B", "TAPE", "TAPE", "B", "", ""], 3, true, "2:B to B"),
            (&["B", "TAPE"], 1, false, "1:B 1:"),
            (&["TAPE"], 1, false, ""),
            (&["", ""], 1, true, ""),
        ] {
            assert_eq!(text(&preference(&sites, files, per_job, may_bring)), expected, "{files:?}");
        }
    }

    #[test]
    fn nothing_is_brought_to_a_site_that_is_closed_or_takes_nothing() {
        let sites = [site("A", &[], false), site("B", &["max_transfers:0"], true), site("C", &[], true)];
        let found = preference(&sites, &["A", "B", "TAPE"], 1, true);
        assert_eq!(text(&found), "1:A 1:B 1:C to C");
        assert_eq!(text(&preference(&sites[..2], &["TAPE"], 1, true)), "");
    }

    #[test]
    fn closed_storages_are_avoided() {
        let sites = [site("A", &[], true), site("B", &[], true), site("C", &[], true)];
        let closed = Closed { for_reading: ["A".to_owned()].into(), for_writing: ["B".to_owned()].into() };
        assert_eq!(text(&preference(&usable(&sites, &closed), &["A B", "B", "A TAPE"], 1, true)), "2:B 1:C to C");
        assert_eq!(text(&preference(&usable(&sites[..1], &closed), &["TAPE"], 1, true)), "1:A to A");
    }

    #[test]
    fn scattered_files_stay_within_the_limits_of_a_task() {
        let sites: Vec<Site> = (0..200).map(|at| site(&format!("S{at}"), &[], true)).collect();
        let files: Vec<String> =
            (0..50_001).map(|at| format!("S{}", if at % 7 == 0 { 0 } else { at / 250 % 200 })).collect();
        let runs = preference(&sites, &files, 1, true).runs;
        let sets: BTreeSet<_> = runs.iter().map(|(_, set)| set).filter(|set| !set.is_empty()).collect();
        assert!(runs.len() <= NEAR_RANGES_MAX && sets.len() == NEAR_GROUPS_MAX, "{} {}", runs.len(), sets.len());
        let each = runs.iter().flat_map(|(jobs, set)| std::iter::repeat_n(set, *jobs as usize));
        assert_eq!(each.clone().count(), files.len());
        assert!(each.zip(&files).filter(|(set, file)| set.contains(file)).count() > files.len() / 2);
    }
}
