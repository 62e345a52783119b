//! How a task's input files and events are split into jobs. The rule is chosen at submission and stored with the task.

mod jobs;

pub use crate::job::select::{
    CANNOT_SKIP, FILES_MAX, LOST, bytes_of, check_primary, check_splittable, chosen, chosen_of, shuffle, spans,
};
pub use crate::job::split_rule::{JobInput, SplitRule};
pub use jobs::{JobIndex, RESPLITS_MAX};

use crate::http::reply::Refusal;
use crate::job::body::{Rules, TaskBody};
use crate::job::compat::secondary;
use crate::job::params::{Item, Params, TaskParams, inputs, name_of, primary};
use crate::job::select;
use moso_proto::split::Rule;
use moso_queue::base::limits::ARRAY_JOBS_MAX;
use serde_json::Value;

fn to_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

/// Chooses the rule of a new task, and returns it with the number of jobs.
///
/// `keeps_apart`: no node is so old that it would not know where samples begin. `input_bytes`: the limit for a job whose
/// size the task leaves open; 0: none.
pub fn plan(params: &Params, rules: Rules, keeps_apart: bool, input_bytes: u64) -> Result<(SplitRule, u32), Refusal> {
    plan_with(params, rules, keeps_apart, input_bytes, !rules.is_v0_3())
}

/// Like [`plan`], for a task that reads the outputs of a parent that has ended. As for one that follows its parent,
/// `nEventsPerFile` does not replace the numbers that the parent has reported.
pub fn plan_child(
    params: &Params,
    rules: Rules,
    keeps_apart: bool,
    input_bytes: u64,
) -> Result<(SplitRule, u32), Refusal> {
    plan_with(params, rules, keeps_apart, input_bytes, false)
}

fn plan_with(
    params: &Params,
    rules: Rules,
    keeps_apart: bool,
    input_bytes: u64,
    overrides_events: bool,
) -> Result<(SplitRule, u32), Refusal> {
    let task = TaskParams::of(params);
    let files = select::select(params, rules, Some(&SplitRule { overrides_events, ..SplitRule::default() }))?;
    let input = primary(params).map(Item::of);
    if let Some(input) = &input {
        check_primary(input, inputs(params).len(), files.len())?;
    }
    let mut rule = match files.is_empty() {
        true => SplitRule::without_input(&task),
        false => SplitRule::of(&task, rules, &files)?,
    };
    rule.overrides_events &= overrides_events;
    // Only what pilots copy is limited.
    let is_open = task.n_files_per_job.or(task.n_events_per_job).is_none() && rule.bytes == 0;
    if is_open && rule.files > 1 && input.is_some() && files.iter().any(|file| bytes_of(file).is_some()) {
        rule.bytes = input_bytes;
    }
    rule.keep_apart(params, if keeps_apart { &files } else { &[] }, 0);
    rule.drop_incomplete_range(&files);
    let jobs = rule.check(params, rules, &files).or_else(|refusal| {
        rule.shares_secondary = rule.spans > 0;
        rule.check(params, rules, &files).map_err(|_| refusal)
    })?;
    Ok((rule, jobs))
}

/// The limit that `nGBPerJob` sets, in bytes.
pub fn size_limit(gib: Option<f64>, files: &[&Value]) -> Result<Option<u64>, Refusal> {
    if gib.is_some() && files.iter().any(|file| bytes_of(file).is_none()) {
        let text = "nGBPerJob: moso does not know the sizes of explicitly listed files: use --nFilesPerJob";
        return Err(Refusal::new(text));
    }
    Ok(gib.map(|gib| (gib * f64::from(1 << 30)).ceil() as u64))
}

/// Tells the owner of a new task where its jobs differ from what the parameters suggest.
pub fn notes(body: &TaskBody) -> Vec<String> {
    let Some(rule) = &body.split_rule else { return Vec::new() };
    let fewer = rule.total_events.zip(TaskParams::of(&body.params).n_events).filter(|(total, asked)| total < asked);
    let fewer = fewer.map(|(total, asked)| {
        format!("the jobs will process {total} events, because the next range of events would pass nEvents ({asked})")
    });
    let shared =
        "jobs that read the same input file get the same secondary files, because there are too few for each job";
    let mut notes: Vec<String> = fewer.into_iter().chain(rule.shares_secondary.then(|| shared.to_owned())).collect();
    let files = if rule.spans > 0 { chosen(body).unwrap_or_default() } else { Vec::new() };
    if rule.joins_whole_files && rule.job_inputs(&files).any(|job| job.skip > 0) {
        notes.push(CANNOT_SKIP.to_owned());
    }
    let mut counts = files.iter().filter_map(|&file| Some((file, file.get("events")?.as_u64()?)));
    if rule.overrides_events
        && let Some((file, events)) = counts.find(|&(_, events)| events != rule.events_in)
    {
        notes.push(format!(
            "{} has {events} events, but is split as if it had {}, so events may be lost or repeated: remove \
             nEventsPerFile and nEventsPerInputFile to use the real numbers",
            name_of(file),
            rule.events_in
        ));
    }
    notes
}

impl SplitRule {
    /// The rule for these files. Fails if it needs sizes or numbers of events that are unknown.
    pub fn of(task: &TaskParams<'_>, rules: Rules, files: &[&Value]) -> Result<SplitRule, Refusal> {
        let in_file = task.n_events_per_file.or(task.n_events_per_input_file);
        let by_events = task.n_events_per_job.map(|_| "nEventsPerJob").or(task.n_events.map(|_| "nEvents"));
        if let Some(name) = by_events
            && files.iter().any(|file| select::events_in(file, in_file, false).is_none())
        {
            return Err(Refusal::new(format!(
                "{name}: moso does not know how many events the input files have: specify nEventsPerFile \
                 (--nEventsPerFile), or write NAME^EVENTS in the list of files"
            )));
        }
        let (is_current, max) = (!rules.is_v0_3(), task.n_max_files_per_job);
        let overrides_events = is_current && in_file.is_some();
        let rule = SplitRule { events_in: in_file.unwrap_or(0), overrides_events, ..SplitRule::default() };
        if let Some(events) = task.n_events_per_job.filter(|_| is_current) {
            let spans = to_usize(spans(task, events));
            let joins_whole_files = !task.can_skip_events();
            return Ok(SplitRule { events, spans, joins_whole_files, total_events: task.n_events, ..rule });
        }
        let gib = match rules {
            Rules::V0_4 | Rules::V0_5 => task.n_gb_per_job.0.filter(|_| task.n_files_per_job.is_none()),
            Rules::V0_3 => task.n_gb_per_job.0.map(f64::floor).filter(|&gib| gib > 0.0),
        };
        let bytes = size_limit(gib, files)?.unwrap_or(0);
        let whole = match task.n_events_per_job.map(|events| Rule::of_events(events, in_file)) {
            Some(Rule::Events(events)) => return Ok(SplitRule { events, ..rule }),
            Some(Rule::Files { files, .. }) => files as u64,
            _ => task.n_files_per_job.or(max).unwrap_or(if bytes > 0 { FILES_MAX } else { 1 }),
        };
        Ok(SplitRule { files: to_usize(whole.min(max.unwrap_or(u64::MAX))), bytes, ..rule })
    }

    /// As in PanDA, leaves out the range of a file's events that would pass `nEvents`, unless it is the only one. Many
    /// programs have the length of a range among their constant arguments, and would ignore a shorter one.
    fn drop_incomplete_range(&mut self, files: &[&Value]) {
        let Some(total) = self.total_events else { return };
        let Ok(last) = u32::try_from(self.jobs(files).saturating_sub(1)) else { return };
        let (last, sizes) = (self.job_input(files, last), self.sizes(files));
        let before = |file: usize| sizes[..file].iter().map(|size| size.1).fold(0, u64::saturating_add);
        if before(files.len()) > total && last.events < self.events {
            let complete = before(files.len() - 1).max(last.first.saturating_sub(1));
            self.total_events = Some(if complete > 0 { complete } else { total });
        }
    }

    /// Returns the number of jobs, unless they are too many or lack secondary files.
    pub fn check(&self, params: &Params, rules: Rules, files: &[&Value]) -> Result<u32, Refusal> {
        let count = self.jobs(files);
        let Some(count) = u32::try_from(count).ok().filter(|&count| count <= ARRAY_JOBS_MAX) else {
            return Err(Refusal::new(format!("the task has {count} jobs, but at most {ARRAY_JOBS_MAX} are allowed")));
        };
        secondary::check(params, rules, self, files, count)?;
        Ok(count)
    }

    /// Lets no job get files of two datasets, unless the task allows that, and gives each file that no site has a job of
    /// its own. The files before `from` have their jobs already.
    pub fn keep_apart(&mut self, params: &Params, files: &[&Value], from: usize) {
        let expands = primary(params).is_some_and(|item| Item::of(item).expand);
        let is_apart = |&at: &usize| {
            let (one, next) = (files[at - 1], files[at]);
            expands && one.get("dataset") != next.get("dataset") || one.get(LOST).or(next.get(LOST)).is_some()
        };
        self.added.extend(
            (from + 1..files.len()).filter(|_| self.files.max(self.spans) > 1).filter(is_apart).collect::<Vec<_>>(),
        );
    }

    /// The rule of a task whose files are not known yet.
    pub fn by_files(params: &Params) -> SplitRule {
        let TaskParams { n_files_per_job, n_max_files_per_job: max, .. } = TaskParams::of(params);
        let files = n_files_per_job.or(max).unwrap_or(1).min(max.unwrap_or(u64::MAX));
        SplitRule { files: to_usize(files), ..SplitRule::default() }
    }

    pub fn files_per_job(&self) -> u32 {
        u32::try_from(self.files).unwrap_or(u32::MAX)
    }

    /// What the job at `position` works on if these are its own files.
    pub fn all_of<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        JobInput { files, at: (position as usize).saturating_mul(self.files), skip: 0, first: 1, events: 0 }
    }
}

/// Like [`SplitRule::job_input`] for a task of version 0.1, which did not store its split rule.
pub fn portion_of_old<'a>(params: &Params, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
    let task = TaskParams::of(params);
    let per_job = task.n_files_per_job.or(task.n_max_files_per_job).unwrap_or(1);
    let split_rule = SplitRule { files: to_usize(per_job), ..SplitRule::default() };
    let (used, events) = (task.n_files.map_or(usize::MAX, to_usize), task.n_events_per_job.unwrap_or(0));
    let first = events.saturating_mul(position.into());
    JobInput { skip: first, first, events, ..split_rule.job_input(&files[..files.len().min(used)], position) }
}

#[cfg(test)]
mod tests;
