//! The split rules that 0.3 and 0.4 have chosen for new tasks, so that tests can begin with parameters.

use crate::rules::select::select;
use crate::rules::split::{FILES_MAX, SplitRule, bytes_of, gib_per_job, size_limit, spans, to_usize};
use crate::rules::{Old, Rules};
use moso_panda::foreign::Refusal;
use moso_panda::job::body::TaskBody;
use moso_panda::job::params::{Params, TaskParams, primary};
use moso_panda::job::split_rule;
use moso_proto::split::Rule;
use serde_json::Value;

pub fn with_rule(params: Params, rules: Rules, rule: SplitRule) -> TaskBody {
    let old = Old { rules, split_rule: Some(rule), ..Old::default() };
    old.into_body(TaskBody { params, user: "ann".into(), ..TaskBody::default() })
}

/// Returns the rule and the number of jobs. `input_bytes`: the limit for a job whose size the task leaves open; 0: none.
pub fn plan(params: &Params, rules: Rules, input_bytes: u64) -> Result<(SplitRule, u32), Refusal> {
    plan_with(params, rules, input_bytes, !rules.is_v0_3())
}

/// `overrides_events` is false for the child of a parent that had ended.
pub fn plan_with(
    params: &Params,
    rules: Rules,
    input_bytes: u64,
    overrides_events: bool,
) -> Result<(SplitRule, u32), Refusal> {
    let task = TaskParams::of(params);
    let files = select(params, rules, Some(&SplitRule { overrides_events, ..SplitRule::default() }))?;
    let split_rule::SplitRule { events, events_in, .. } = split_rule::SplitRule::without_input(&task);
    let mut rule = match files.is_empty() {
        true => SplitRule { events, events_in, ..SplitRule::default() },
        false => SplitRule::of(&task, rules, &files)?,
    };
    rule.overrides_events &= overrides_events;
    // Only what pilots copy is limited.
    let is_open = task.n_files_per_job.or(task.n_events_per_job).is_none() && rule.bytes == 0;
    if is_open && rule.files > 1 && primary(params).is_some() && files.iter().any(|file| bytes_of(file).is_some()) {
        rule.bytes = input_bytes;
    }
    rule.keep_apart(params, &files, 0);
    rule.drop_incomplete_range(&files);
    let jobs = rule.check(params, rules, &files).or_else(|refusal| {
        rule.shares_secondary = rule.spans > 0;
        rule.check(params, rules, &files).map_err(|_| refusal)
    })?;
    Ok((rule, jobs))
}

impl SplitRule {
    /// The rule for these files. Fails if it needs sizes or numbers of events that are unknown.
    fn of(task: &TaskParams<'_>, rules: Rules, files: &[&Value]) -> Result<SplitRule, Refusal> {
        let in_file = task.n_events_per_file.or(task.n_events_per_input_file);
        SplitRule::check_known(task, rules, files)?;
        let (is_v0_4, max) = (!rules.is_v0_3(), task.n_max_files_per_job);
        let overrides_events = is_v0_4 && in_file.is_some();
        let rule = SplitRule { events_in: in_file.unwrap_or(0), overrides_events, ..SplitRule::default() };
        if let Some(events) = task.n_events_per_job.filter(|_| is_v0_4) {
            let spans = to_usize(spans(task, events));
            let joins_whole_files = !task.can_skip_events();
            return Ok(SplitRule { events, spans, joins_whole_files, total_events: task.n_events, ..rule });
        }
        let bytes = size_limit(gib_per_job(task, rules), files)?.unwrap_or(0);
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

    /// The rule of a task whose files are not known yet.
    pub fn by_files(params: &Params) -> SplitRule {
        let TaskParams { n_files_per_job, n_max_files_per_job: max, .. } = TaskParams::of(params);
        let files = n_files_per_job.or(max).unwrap_or(1).min(max.unwrap_or(u64::MAX));
        SplitRule { files: to_usize(files), ..SplitRule::default() }
    }
}
