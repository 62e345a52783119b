//! Secondary inputs: datasets from which each job also gets files, beside those by which the task is split.

use super::select::filter;
use super::split_rule::SplitRule;
use super::{Old, Rules};
use moso_panda::foreign::Refusal;
use moso_panda::job::body::TaskBody;
use moso_panda::job::params::{Item, Params, Reasons, TaskParams, input_items};
use moso_panda::job::select::{chosen_groups, no_secondary_files};
use moso_panda::job::split_rule::JobInput;
use moso_queue::records::workflow::slices::Slice;
use serde_json::Value;

/// A secondary input.
pub struct Stream<'a> {
    pub item: &'a Params,
    pub all: Vec<&'a Value>,
    /// The lists of files from each of which a job gets its share: one for each dataset with `expand`, otherwise one.
    groups: Vec<Vec<&'a Value>>,
    share: Share,
}

/// Which files of a list each job gets.
enum Share {
    All,
    PerJob(usize),
    /// This many belong to each file of the primary input.
    PerFile(usize),
    /// Each job takes the next files: its number of primary files times the ratio, rounded up. The list has the first
    /// position and the first file of each run of equal jobs.
    Ratio(f64, Vec<(u64, usize)>),
    /// Likewise, for one job whose first file was recorded with its slice.
    RatioFrom(f64, usize),
}

/// A job without primary input counts as having one file.
pub fn times(ratio: f64, files: usize) -> usize {
    (ratio * files.max(1) as f64).ceil() as usize
}

impl Share {
    fn of(item: &Item<'_>, rules: Rules, rule: Option<&SplitRule>, files: &[&Value]) -> Share {
        let ratio = item.ratio.unwrap_or(1.0);
        let pairs_files = rule.is_some_and(|rule| rule.files_per_job() > 0 || rule.shares_secondary);
        match item.n_files_per_job {
            _ if item.attributes.nosplit && !rules.is_v0_3() => Share::All,
            Some(count) => Share::PerJob(usize::try_from(count).unwrap_or(usize::MAX)),
            None if rules.is_v0_3() || pairs_files && ratio.fract() == 0.0 => Share::PerFile((ratio as usize).max(1)),
            None => {
                let (mut starts, mut position, mut file) = (Vec::new(), 0_u64, 0_usize);
                for (jobs, own) in rule.map(|rule| rule.file_counts(files)).unwrap_or_default() {
                    starts.push((position, file));
                    position = position.saturating_add(jobs);
                    file = file.saturating_add((jobs as usize).saturating_mul(times(ratio, own)));
                }
                Share::Ratio(ratio, starts)
            }
        }
    }

    /// Where a job's files begin in a list of this length, and how many it gets.
    fn range(&self, length: usize, position: u32, own: &JobInput<'_>) -> (usize, usize) {
        let (index, files) = (position as usize, own.files.len());
        match self {
            Share::All => (0, length),
            Share::PerFile(count) if files > 0 => (own.at.saturating_mul(*count), files.saturating_mul(*count)),
            Share::PerFile(count) | Share::PerJob(count) => (index.saturating_mul(*count), *count),
            Share::RatioFrom(ratio, start) => (*start, times(*ratio, files)),
            Share::Ratio(ratio, starts) => {
                let count = times(*ratio, files);
                let start = match starts[..starts.partition_point(|run| run.0 <= u64::from(position))].last() {
                    Some(&(first, file)) => file.saturating_add((index - first as usize).saturating_mul(count)),
                    None => index.saturating_mul(count),
                };
                (start, count)
            }
        }
    }
}

fn streams<'a>(
    params: &'a Params,
    rules: Rules,
    rule: Option<&SplitRule>,
    files: &[&Value],
) -> Result<Vec<Stream<'a>>, Refusal> {
    let mut streams = Vec::new();
    for item in input_items(params).1 {
        let input = Item::of(item);
        let groups = chosen_groups(item, filter(item, rules)?, input.expand && !rules.is_v0_3());
        let listed = input.files;
        let groups: Vec<Vec<_>> = groups.iter().map(|group| group.iter().map(|&at| &listed[at]).collect()).collect();
        streams.push(Stream { item, all: groups.concat(), groups, share: Share::of(&input, rules, rule, files) });
    }
    Ok(streams)
}

/// Lets the job with this slice continue after the files of the earlier jobs.
fn continued(mut streams: Vec<Stream<'_>>, slice: Option<Slice>) -> Vec<Stream<'_>> {
    for (stream, used) in streams.iter_mut().zip(slice.into_iter().flat_map(|slice| slice.start.secondary_files)) {
        if let Share::Ratio(ratio, _) = stream.share {
            stream.share = Share::RatioFrom(ratio, used as usize);
        }
    }
    streams
}

/// Refuses secondary inputs that have too few files for a task's jobs.
pub fn check(params: &Params, rules: Rules, rule: &SplitRule, files: &[&Value], jobs: u32) -> Result<(), Refusal> {
    let last = jobs.saturating_sub(1);
    check_job(params, &streams(params, rules, Some(rule), files)?, last, &rule.job_input(files, last))
}

/// Like [`check`], for one job of a task that reads its parent's outputs as they appear.
pub fn check_follower(params: &Params, position: u32, slice: Slice, own: &JobInput<'_>) -> Result<(), Refusal> {
    check_job(params, &continued(streams(params, Rules::V0_4, None, &[])?, Some(slice)), position, own)
}

fn check_job(params: &Params, streams: &[Stream<'_>], position: u32, own: &JobInput<'_>) -> Result<(), Refusal> {
    let (reuses, mut reasons) = (TaskParams::of(params).reuse_sec_on_demand, Reasons::default());
    reasons.extend(streams.iter().filter_map(|stream| stream.shortage(position, own, reuses)));
    reasons.finish()
}

impl<'a> Stream<'a> {
    /// The secondary inputs of a task whose primary input has these files.
    pub fn all(body: &'a TaskBody, files: &[&Value]) -> Result<Vec<Stream<'a>>, Refusal> {
        let old = Old::of(body);
        Ok(continued(streams(&body.params, old.rules, old.list_rule(), files)?, old.slice))
    }

    /// The files for the job at `position`. After the last file, the list starts over.
    pub fn files(&self, position: u32, own: &JobInput<'_>) -> Vec<&'a Value> {
        let mut files = Vec::new();
        for group in &self.groups {
            let (start, count) = self.share.range(group.len(), position, own);
            let (earlier, later) = group.split_at(start % group.len());
            files.extend(later.iter().chain(earlier).take(count).copied());
        }
        files
    }

    /// Explains why it lacks files for the job at `last`, if it does.
    fn shortage(&self, last: u32, own: &JobInput<'_>, reuses: bool) -> Option<String> {
        let Item { dataset, reusable, attributes, files: listed, .. } = Item::of(self.item);
        let Some(shortest) = self.groups.iter().min_by_key(|group| group.len()) else {
            return Some(no_secondary_files(&dataset, listed.len()));
        };
        let (files, (start, count)) = (shortest.len(), self.share.range(shortest.len(), last, own));
        let (wanted, again) = (start.saturating_add(count), reuses || reusable || attributes.repeat);
        let dataset = shortest[0]["dataset"].as_str().filter(|_| self.groups.len() > 1).unwrap_or(&dataset);
        (self.all.len() < count || files < wanted && !again).then(|| {
            format!(
                "the secondary dataset {dataset} has {files} files, but the jobs need {wanted}: use fewer files per \
                 job, or allow files to be reused (reusable)"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::select::chosen;
    use crate::rules::tests::{plan, with_rule};
    use moso_panda::job::params::name_of;
    use serde_json::json;

    /// The secondary files of each job, or why the task is refused.
    fn jobs(params: &Value, rules: Rules) -> Result<Vec<String>, String> {
        let params = params.as_object().unwrap();
        let (split_rule, jobs) = plan(params, rules, 0).map_err(|refusal| refusal.message)?;
        let body = with_rule(params.clone(), rules, split_rule.clone());
        let files = chosen(&body).unwrap();
        let streams = Stream::all(&body, &files).unwrap();
        let names = |position| {
            let own = split_rule.job_input(&files, position);
            streams.iter().flat_map(|stream| stream.files(position, &own)).map(name_of).collect()
        };
        Ok((0..jobs).map(names).collect())
    }

    fn task(item: &Value, more: &Value) -> Value {
        let mut second = json!({"param_type": "input", "value": "${DB}", "dataset": "db", "files": ["1", "2", "3"]});
        second.as_object_mut().unwrap().extend(item.as_object().unwrap().clone());
        let first = json!({"param_type": "input", "value": "${IN} ${SKIPEVENTS}", "dataset": "in", "files": ["a", "b", "c", "d", "e"]});
        let mut params = json!({"nFilesPerJob": 2, "reuseSecOnDemand": true, "jobParameters": [first, second]});
        params.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        params
    }

    #[test]
    fn each_job_gets_files_of_secondary_inputs() {
        for (item, more, expected) in [
            (json!({"nFilesPerJob": 1}), json!({}), Ok(&["1", "2", "3"][..])),
            (json!({"nFilesPerJob": 2}), json!({}), Ok(&["12", "31", "23"])),
            (json!({"ratio": 1}), json!({}), Ok(&["12", "31", "2"])),
            (json!({}), json!({"nFilesPerJob": 3}), Ok(&["123", "12"])),
            (json!({"offset": 1, "nFilesPerJob": 1}), json!({}), Ok(&["2", "3", "2"])),
            (json!({"include": "3", "nFilesPerJob": 1}), json!({"nFilesPerJob": 5}), Ok(&["3"])),
            (json!({"nFilesPerJob": 2}), json!({"reuseSecOnDemand": false}), Err("has 3 files, but the jobs need 6")),
            (json!({"nFilesPerJob": 4}), json!({}), Err("has 3 files")),
            (json!({"files": []}), json!({}), Err("cannot look up the files of the secondary dataset db")),
        ] {
            let found = jobs(&task(&item, &more), Rules::V0_4);
            match (found, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{item}"),
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{found}"),
                (found, _) => panic!("{item}: {found:?}"),
            }
        }
        let mut apart = task(&json!({"nFilesPerJob": 1}), &json!({"noInput": true, "nJobs": 2}));
        apart["jobParameters"].as_array_mut().unwrap().remove(0);
        assert_eq!(jobs(&apart, Rules::V0_4), Ok(vec!["1".to_owned(), "2".to_owned()]));
    }

    #[test]
    fn fractions_attributes_and_containers_apply_from_0_4_on() {
        let nine: Vec<_> = (1..=9).map(|name| name.to_string()).collect();
        let two = ["a1", "a2", "a3", "b7", "b8"].map(|name| json!({"dataset": name[..1], "lfn": name[1..]}));
        let (once, plain) = (json!({"reuseSecOnDemand": false}), json!({}));
        let halves =
            json!({"nFiles": 2, "nFilesPerJob": 1, "nEventsPerFile": 2, "nEventsPerJob": 1, "reuseSecOnDemand": false});
        let spanning = json!({"nEventsPerFile": 2, "nEventsPerJob": 3});
        for (item, more, v0_4, v0_3) in [
            (json!({"ratio": 0.5}), &plain, "1 2 3", Some("12 31 2")),
            (json!({"ratio": "1.5", "files": nine}), &once, "123 456 78", Some("12 34 5")),
            (json!({"ratio": 0.1}), &once, "1 2 3", None),
            (json!({"attributes": "repeat,nosplit"}), &once, "123 123 123", None),
            (json!({"attributes": "repeat"}), &once, "12 31 2", None),
            (json!({"expand": true, "nFilesPerJob": 1, "files": two}), &plain, "17 28 37", Some("1 2 3")),
            (json!({"expand": true, "nFilesPerJob": 1, "files": two, "offset": 1}), &plain, "28 38 28", Some("2 3 7")),
            (json!({"files": nine}), &halves, "1 2 3 4", Some("1 1 2 2")),
            (json!({}), &halves, "1 1 2 2", Some("1 1 2 2")),
            (json!({"files": nine}), &spanning, "12 34 56 7", Some("1 2 3 4 5")),
        ] {
            let found = |rules| jobs(&task(&item, more), rules).unwrap().join(" ");
            assert_eq!(found(Rules::V0_4), v0_4, "{item}");
            assert_eq!(v0_3.map(|_| found(Rules::V0_3)).as_deref(), v0_3, "{item}");
        }
        let refused = jobs(&task(&json!({"ratio": 1.5}), &once), Rules::V0_4).unwrap_err();
        assert!(refused.contains("has 3 files, but the jobs need 8"), "{refused}");
    }
}
