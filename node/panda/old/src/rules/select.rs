//! Selects the input files that a task uses.

use super::split_rule::SplitRule;
use super::{Old, Rules};
use moso_panda::foreign::Refusal;
use moso_panda::job::body::TaskBody;
use moso_panda::job::params::{Params, TaskParams, inputs, name_of, primary};
use moso_panda::job::select::{self, events_in, offset, patterns};
use serde_json::Value;

type Filter = Box<dyn Fn(&Value) -> bool>;

/// Tests whether a file passes an input's `include` and `exclude`. In 0.3, the number of an attempt is part of the name.
pub fn filter(item: &Params, rules: Rules) -> Result<Filter, Refusal> {
    if !rules.is_v0_3() {
        return Ok(Box::new(select::filter(item)?));
    }
    let sets = [patterns(item, "include")?, patterns(item, "exclude")?];
    Ok(Box::new(move |file| {
        let [included, excluded] = sets.each_ref().map(|set| set.as_ref().map(|set| set.is_match(&name_of(file))));
        included != Some(false) && excluded != Some(true)
    }))
}

/// The files of an input that its parameters select.
pub fn chosen_of<'a>(item: &Params, rules: Rules, files: Vec<&'a Value>) -> Result<Vec<&'a Value>, Refusal> {
    let passes = filter(item, rules)?;
    Ok(files.into_iter().filter(|file| passes(file)).skip(offset(item)).collect())
}

/// The files of its primary input that a task uses, in order.
pub fn chosen(body: &TaskBody) -> Result<Vec<&Value>, Refusal> {
    let old = Old::of(body);
    select(&body.params, old.rules, old.split_rule.as_ref())
}

pub fn select<'a>(params: &'a Params, rules: Rules, rule: Option<&SplitRule>) -> Result<Vec<&'a Value>, Refusal> {
    let mut files = inputs(params);
    if let Some(item) = primary(params) {
        files = chosen_of(item, rules, files)?;
    }
    if files.is_empty() {
        return Ok(files);
    }
    let (task, is_v0_4) = (TaskParams::of(params), rules == Rules::V0_4);
    if let Some(max) = task.n_files {
        files.truncate(usize::try_from(max).unwrap_or(usize::MAX));
    }
    if let Some(max) = rule.and_then(|rule| rule.total_events).or(task.n_events) {
        let each = task.n_events_per_file.or(task.n_events_per_input_file.filter(|_| is_v0_4));
        let overrides = rule.map_or(is_v0_4, |rule| rule.overrides_events);
        let mut sum = 0_u64;
        let enough = files.iter().position(|file| {
            sum = sum.saturating_add(events_in(file, each, overrides).unwrap_or(0));
            sum >= max
        });
        files.truncate(enough.map_or(files.len(), |last| last + 1));
    }
    Ok(files)
}
