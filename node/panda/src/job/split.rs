//! How a task's input files and events are split into jobs. Decided when the task is submitted, and kept with it.

use crate::http::reply::Refusal;
use crate::job::params::{Params, inputs, name_of, positive, primary};
use crate::job::spec;
use moso_proto::split::{Portion, Rule, Size};
use regex::RegexSet;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ops::Range;

/// Maximum number of files for a job whose size is limited, if the task does not say: PanDA's default.
const FILES_BY_SIZE: u64 = 200;
/// The key that marks an input file which no site had at the submission.
pub const LOST: &str = "lost";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SplitRule {
    /// Input files for a job. 0: a job has one file at most, or a part of one.
    files: usize,
    /// Events for a job, if `files` is 0.
    pub events: u64,
    /// Events in each file that does not say itself how many it has, or in the whole task if it has no input. 0:
    /// unknown.
    events_in: u64,
    /// Maximum total size of a job's files, unless the job has only one. 0: no limit.
    #[serde(default, skip_serializing_if = "is_any")]
    bytes: u64,
    /// Where a job must begin: at files that were added later, so that earlier jobs keep theirs, and at each sample.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added: Vec<usize>,
}

fn is_any(bytes: &u64) -> bool {
    *bytes == 0
}

/// What one job works on.
#[derive(Debug, PartialEq)]
pub struct JobInput<'a> {
    pub files: &'a [&'a Value],
    /// Position of its first file in the task's list.
    pub at: usize,
    /// Events to skip in its file.
    pub skip: u64,
    /// Number of its first event in the task, from 1.
    pub first: u64,
    /// 0: unknown.
    pub events: u64,
}

/// Events in a file, if the list of files says it: `NAME^EVENTS`, or a field.
fn events_of(file: &Value) -> Option<u64> {
    match file {
        Value::Object(file) => file.get("events")?.as_u64(),
        file => file.as_str()?.rsplit_once('^')?.1.parse().ok(),
    }
}

pub fn bytes_of(file: &Value) -> Option<u64> {
    file.get("fsize")?.as_u64()
}

/// Regular expressions, separated by commas.
fn patterns(item: &Params, name: &str) -> Result<Option<RegexSet>, Refusal> {
    let text = spec::text(item, name);
    if text.is_empty() {
        return Ok(None);
    }
    let set = RegexSet::new(text.split(','));
    set.map(Some).map_err(|error| {
        Refusal::new(format!("an input's {name} option must contain valid regular expressions: {error}"))
    })
}

/// The files of an input that its parameters select.
pub fn chosen_of<'a>(item: &Params, mut files: Vec<&'a Value>) -> Result<Vec<&'a Value>, Refusal> {
    let (include, exclude) = (patterns(item, "include")?, patterns(item, "exclude")?);
    let matches = |set: &Option<RegexSet>, file: &Value| set.as_ref().map(|set| set.is_match(&name_of(file)));
    files.retain(|file| matches(&include, file) != Some(false) && matches(&exclude, file) != Some(true));
    files.drain(..files.len().min(spec::count(item, "offset") as usize));
    Ok(files)
}

/// The input files that a task uses, in order.
pub fn chosen(params: &Params) -> Result<Vec<&Value>, Refusal> {
    let mut files = inputs(params);
    if let Some(item) = primary(params) {
        files = chosen_of(item, files)?;
    }
    if let Some(max) = positive(params, "nFiles") {
        files.truncate(usize::try_from(max).unwrap_or(usize::MAX));
    }
    if let Some(max) = positive(params, "nEvents").filter(|_| !files.is_empty()) {
        let each = positive(params, "nEventsPerFile");
        let mut sum = 0_u64;
        let enough = files.iter().position(|file| {
            sum = sum.saturating_add(events_of(file).or(each).unwrap_or(0));
            sum >= max
        });
        files.truncate(enough.map_or(files.len(), |last| last + 1));
    }
    Ok(files)
}

impl SplitRule {
    pub fn of(params: &Params, files: &[&Value]) -> Result<SplitRule, Refusal> {
        let per_job = positive(params, "nEventsPerJob");
        if files.is_empty() {
            let jobs = positive(params, "nJobs");
            let (events_in, events) = match positive(params, "nEvents") {
                Some(all) => (all, jobs.map_or(per_job.unwrap_or(all), |jobs| all.div_ceil(jobs))),
                None => (per_job.unwrap_or(1).saturating_mul(jobs.unwrap_or(1)), per_job.unwrap_or(1)),
            };
            return Ok(SplitRule { events, events_in, ..SplitRule::default() });
        }
        let in_file = positive(params, "nEventsPerFile").or_else(|| positive(params, "nEventsPerInputFile"));
        let events_in = in_file.unwrap_or(0);
        let by_events = ["nEventsPerJob", "nEvents"].into_iter().find(|name| positive(params, name).is_some());
        if let Some(name) =
            by_events.filter(|_| in_file.is_none() && files.iter().any(|file| events_of(file).is_none()))
        {
            return Err(Refusal::new(format!(
                "{name}: moso does not know how many events the input files have: specify nEventsPerFile \
                 (--nEventsPerFile), or write NAME^EVENTS in the list of files"
            )));
        }
        let max = positive(params, "nMaxFilesPerJob");
        let bytes = positive(params, "nGBPerJob").unwrap_or(0).saturating_mul(1 << 30);
        if bytes > 0 && files.iter().any(|file| bytes_of(file).is_none()) {
            let text = "nGBPerJob: moso does not know the sizes of explicitly listed files: use --nFilesPerJob";
            return Err(Refusal::new(text));
        }
        let whole = match per_job.map(|events| Rule::of_events(events, in_file)) {
            Some(Rule::Events(events)) => return Ok(SplitRule { events, events_in, ..SplitRule::default() }),
            Some(Rule::Files { files, .. }) => files as u64,
            _ => positive(params, "nFilesPerJob").or(max).unwrap_or(if bytes > 0 { FILES_BY_SIZE } else { 1 }),
        };
        let files = usize::try_from(whole.min(max.unwrap_or(u64::MAX))).unwrap_or(usize::MAX);
        Ok(SplitRule { files, events_in, bytes, ..SplitRule::default() })
    }

    /// Limits the input that pilots copy for a job, unless the task says how much each job gets.
    pub fn limit(&mut self, params: &Params, files: &[&Value], bytes: u64) {
        let is_open =
            ["nFilesPerJob", "nEventsPerJob", "nGBPerJob"].iter().all(|name| positive(params, name).is_none());
        if is_open && self.files > 1 && primary(params).is_some() && files.iter().any(|file| bytes_of(file).is_some()) {
            self.bytes = bytes;
        }
    }

    /// Lets no job get files of two datasets, unless the task allows that, and gives each file that no site has a job of
    /// its own. The files before `from` have their jobs already.
    pub fn keep_apart(&mut self, params: &Params, files: &[&Value], from: usize) {
        let expands = primary(params).and_then(|item| item.get("expand")).is_some_and(|expands| *expands == true);
        let is_apart = |&at: &usize| {
            let (one, next) = (files[at - 1], files[at]);
            expands && one.get("dataset") != next.get("dataset") || one.get(LOST).or(next.get(LOST)).is_some()
        };
        self.added.extend((from + 1..files.len()).filter(|_| self.files > 1).filter(is_apart).collect::<Vec<_>>());
    }

    fn rule(&self) -> Rule {
        match self.files {
            0 => Rule::Events(self.events),
            files => Rule::Files { files, bytes: if self.bytes == 0 { u64::MAX } else { self.bytes } },
        }
    }

    /// Those of each file. The events of a task without input count as one file.
    fn sizes(&self, files: &[&Value]) -> impl Iterator<Item = Size> {
        let own = files.iter().map(|file| (bytes_of(file).unwrap_or(0), events_of(file).unwrap_or(self.events_in)));
        own.chain((files.is_empty() && self.files == 0).then_some((0, self.events_in)))
    }

    /// The rule of a task whose files are not known yet.
    pub fn by_files(params: &Params) -> SplitRule {
        let max = positive(params, "nMaxFilesPerJob");
        let files = positive(params, "nFilesPerJob").or(max).unwrap_or(1).min(max.unwrap_or(u64::MAX));
        SplitRule { files: usize::try_from(files).unwrap_or(usize::MAX), ..SplitRule::default() }
    }

    pub fn files_per_job(&self) -> u32 {
        u32::try_from(self.files).unwrap_or(u32::MAX)
    }

    /// What the job at `position` works on if these are its own files.
    pub fn all_of<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        JobInput { files, at: (position as usize).saturating_mul(self.files), skip: 0, first: 1, events: 0 }
    }

    /// The files that were submitted together, each part with its position.
    fn parts<'a>(&self, files: &'a [&'a Value]) -> impl Iterator<Item = (usize, &'a [&'a Value])> {
        // Anybody can submit a body with other positions.
        let added = if self.added.is_sorted() { &self.added[..] } else { &[] };
        let added = added.iter().copied().filter(|&at| (1..files.len()).contains(&at));
        let ends = added.clone().chain([files.len()]);
        std::iter::once(0).chain(added).zip(ends).map(|(start, end)| (start, &files[start..end]))
    }

    /// The number of jobs.
    pub fn jobs(&self, files: &[&Value]) -> u64 {
        self.parts(files).fold(0, |sum, (_, part)| sum.saturating_add(self.rule().count(self.sizes(part))))
    }

    /// Which files each job reads.
    pub fn files_of_jobs(&self, files: &[&Value], jobs_max: usize) -> Vec<Range<usize>> {
        let parts = self.parts(files).filter(|(_, part)| !part.is_empty());
        let jobs = parts.flat_map(|(at, part)| {
            self.rule().jobs(self.sizes(part)).map(move |job| at + job.files.start..at + job.files.end)
        });
        jobs.take(jobs_max).collect()
    }

    /// The files and the number of events of each job, in order.
    pub fn job_inputs<'a>(&self, files: &'a [&'a Value]) -> impl Iterator<Item = JobInput<'a>> {
        self.parts(files).flat_map(move |(at, part)| {
            self.rule().jobs(self.sizes(part)).map(move |Portion { files: own, skip, first, events, .. }| JobInput {
                at: at + own.start,
                files: part.get(own).unwrap_or_default(),
                skip,
                first,
                events,
            })
        })
    }

    /// The most events of a job. 0: unknown.
    pub fn events_max(&self, files: &[&Value]) -> u64 {
        match self.files {
            0 => self.sizes(files).map(|(_, events)| events.min(self.events)).max(),
            _ => self.job_inputs(files).map(|job| job.events).max(),
        }
        .unwrap_or(0)
    }

    /// What the job at `position` works on. Empty for a position beyond the last job.
    pub fn job_input<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        let mut position = u64::from(position);
        for (at, part) in self.parts(files) {
            if let Some(Portion { files: own, skip, first, events, .. }) = self.rule().job(self.sizes(part), position) {
                let first = self.sizes(files).take(at).fold(first, |sum, (_, events)| sum.saturating_add(events));
                return JobInput { at: at + own.start, files: part.get(own).unwrap_or_default(), skip, first, events };
            }
            position -= self.rule().count(self.sizes(part));
        }
        JobInput { files: &[], at: files.len(), skip: 0, first: 0, events: 0 }
    }
}

/// Like [`SplitRule::job_input`] for a task of version 0.1, which did not store its split rule.
pub fn portion_of_old<'a>(params: &Params, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
    let per_job = ["nFilesPerJob", "nMaxFilesPerJob"].iter().find_map(|name| positive(params, name)).unwrap_or(1);
    let split_rule = SplitRule { files: usize::try_from(per_job).unwrap_or(usize::MAX), ..SplitRule::default() };
    let used = positive(params, "nFiles").and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);
    let events = positive(params, "nEventsPerJob").unwrap_or(0);
    let first = events.saturating_mul(position.into());
    JobInput { skip: first, first, events, ..split_rule.job_input(&files[..files.len().min(used)], position) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn input_and_events_are_cut_as_asked() {
        // Parameters; then files, first event, skipped events and events of each job.
        let three = json!(["a", "b", "c"]);
        for (params, expected) in [
            (json!({}), vec![("", 1, 0, 1)]),
            (json!({"nEvents": 100}), vec![("", 1, 0, 100)]),
            (json!({"nEvents": 10, "nEventsPerJob": 4}), vec![("", 1, 0, 4), ("", 5, 4, 4), ("", 9, 8, 2)]),
            (json!({"nJobs": 2}), vec![("", 1, 0, 1), ("", 2, 1, 1)]),
            (json!({"nJobs": 2, "nEvents": 5}), vec![("", 1, 0, 3), ("", 4, 3, 2)]),
            (json!({"pfnList": three, "nFilesPerJob": 2}), vec![("ab", 1, 0, 0), ("c", 1, 0, 0)]),
            (json!({"pfnList": three, "nMaxFilesPerJob": 200}), vec![("abc", 1, 0, 0)]),
            (json!({"pfnList": three, "nFiles": 1}), vec![("a", 1, 0, 0)]),
            (
                json!({"pfnList": three, "nFiles": 2, "nEventsPerFile": 5, "nEventsPerJob": 3}),
                vec![("a", 1, 0, 3), ("a", 4, 3, 2), ("b", 6, 0, 3), ("b", 9, 3, 2)],
            ),
            (
                json!({"pfnList": three, "nEventsPerFile": 5, "nEventsPerJob": 10}),
                vec![("ab", 1, 0, 10), ("c", 11, 0, 5)],
            ),
            (json!({"pfnList": three, "nEventsPerFile": 5, "nEvents": 6}), vec![("a", 1, 0, 5), ("b", 6, 0, 5)]),
            (
                json!({"pfnList": ["a^3", "b^1"], "nEventsPerJob": 2}),
                vec![("a", 1, 0, 2), ("a", 3, 2, 1), ("b", 4, 0, 1)],
            ),
            (
                json!({"nGBPerJob": 1, "jobParameters": [{"param_type": "input", "files": [{"lfn": "a", "fsize": 2_u64 << 30},
                    {"lfn": "b", "fsize": 1}, {"lfn": "c", "fsize": (1 << 30) - 1}, {"lfn": "d", "fsize": 1}]}]}),
                vec![("a", 1, 0, 0), ("bc", 1, 0, 0), ("d", 1, 0, 0)],
            ),
            (
                json!({"jobParameters": [{"param_type": "input", "files": ["a", "b", "c", "a.log"], "offset": 1,
                    "include": "a,b", "exclude": r"\.log$"}]}),
                vec![("b", 1, 0, 0)],
            ),
        ] {
            let Value::Object(map) = &params else { panic!("an object") };
            let files = chosen(map).unwrap();
            let split_rule = SplitRule::of(map, &files).unwrap();
            let found: Vec<_> =
                (0..split_rule.jobs(&files) as u32).map(|position| split_rule.job_input(&files, position)).collect();
            let names = |job_input: &JobInput| job_input.files.iter().map(|file| name_of(file)).collect::<String>();
            let found: Vec<_> = found.iter().map(|p| (names(p), p.first, p.skip, p.events)).collect();
            let expected: Vec<_> = expected.into_iter().map(|(names, a, b, c)| (names.to_owned(), a, b, c)).collect();
            assert_eq!(found, expected, "{params}");
            assert!(split_rule.job_input(&files, u32::MAX).files.is_empty(), "{params}");
        }
    }

    #[test]
    fn samples_and_lost_files_get_jobs_of_their_own() {
        let file = |set: &str| json!({"lfn": "f", "dataset": set});
        let files =
            [file("a"), file("a"), file("b"), json!({"lfn": "f", "dataset": "b", LOST: true}), file("b"), file("b")];
        for (expand, jobs) in [(true, &[0..2, 2..3, 3..4, 4..6][..]), (false, &[0..3, 3..4, 4..6])] {
            let params = json!({"nFilesPerJob": 9, "jobParameters": [{"param_type": "input", "expand": expand, "files": files}]});
            let (params, files) = (params.as_object().unwrap(), files.iter().collect::<Vec<_>>());
            let mut rule = SplitRule::of(params, &files).unwrap();
            rule.keep_apart(params, &files, 0);
            assert_eq!(rule.files_of_jobs(&files, 9), jobs);
        }
    }

    #[test]
    fn added_files_leave_earlier_jobs_as_they_were() {
        let all: Vec<Value> =
            (0..8).map(|at| json!({"lfn": format!("f{at}"), "events": 4, "fsize": 2 << 20})).collect();
        let all: Vec<&Value> = all.iter().collect();
        for (rule, expected) in [
            (SplitRule { files: 2, ..SplitRule::default() }, vec![0..2, 2..3, 3..5, 5..7, 7..8]),
            (SplitRule { files: 9, bytes: 7 << 20, ..SplitRule::default() }, vec![0..3, 3..6, 6..8]),
            (SplitRule { events: 3, ..SplitRule::default() }, (0..16).map(|job| job / 2..job / 2 + 1).collect()),
        ] {
            let grown = SplitRule { added: vec![3], ..rule.clone() };
            assert_eq!((grown.jobs(&all), grown.files_of_jobs(&all, 99)), (expected.len() as u64, expected.clone()));
            for (job, files) in (0..).zip(expected) {
                let input = grown.job_input(&all, job);
                assert_eq!((input.at, input.first - input.skip), (files.start, 4 * files.start as u64 + 1));
                assert_eq!(input.files, &all[files.clone()]);
                assert!(files.start >= 3 || input == rule.job_input(&all[..3], job));
            }
        }
    }
}
