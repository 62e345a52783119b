//! The reasons for which a task's templates are refused.

use super::text::{Counter, NumberForm, Part, Source};
use super::{LOG, Output, REGEX, Template};
use crate::job::body::TaskBody;
use crate::job::input;
use crate::job::params::{Params, TaskParams, primary};
use crate::job::spec::Role;
use crate::job::{merge, steps};
use serde_json::Value;
use std::collections::BTreeSet;

/// The problems that show before the task's input is listed and split.
pub fn problems(params: &Params) -> Vec<String> {
    let template = Template::parse(params, Role::Work);
    let mut problems = template.problems;
    if template.encodes_arguments && TaskParams::of(params).trans_path.is_empty() {
        problems.push("encJobParams needs a program that decodes its arguments: name one with transPath".to_owned());
    }
    if template.arguments.contains(&Part::ListFile(Source::Primary)) && primary(params).is_none() {
        problems.push("pilots cannot write the files of pfnList into a list file: use /L instead of /F".to_owned());
    }
    let mut names = BTreeSet::new();
    for Output { pattern, .. } in template.outputs.iter().filter(|output| output.has_own_name()) {
        if pattern.contains(',') || pattern.starts_with('-') {
            problems.push(format!("{pattern} is not the name of one output file: write NAME or OPTION=NAME"));
        }
        if !names.insert(pattern.replace("${SN/P}", "${SN}")) {
            problems.push(format!("two outputs are named {pattern}: give each a name of its own"));
        }
    }
    without_repeats(problems)
}

/// All problems of all steps of a task whose work has this many jobs.
pub fn check(work: &TaskBody, jobs: u32) -> Vec<String> {
    if let Some(rules) = &work.foreign {
        return rules.problems(work, jobs);
    }
    let files = work.jobs.values().flat_map(|job| &job.primary).collect();
    let events = match &work.split_rule {
        Some(rule) => rule.events,
        None => input::rule::events_per_job(&work.params, &TaskParams::of(&work.params)),
    };
    let knows_events = events > 0 || work.is_fed() && work.jobs.values().all(|job| job.slice.events.is_some());
    let has_files = input::rule::has_primary(&work.params);
    check_with(work, jobs, StepInput { files, has_files, shares_files: events > 0, knows_events })
}

/// What the check of templates must know about the primary input.
pub struct StepInput<'a> {
    /// The files that are known so far.
    pub files: Vec<&'a Value>,
    pub has_files: bool,
    /// Several jobs may read the same file.
    pub shares_files: bool,
    /// The number of events of each job is known.
    pub knows_events: bool,
}

/// Like [`check`], for this input.
pub fn check_with(work: &TaskBody, jobs: u32, input: StepInput<'_>) -> Vec<String> {
    let StepInput { files, has_files, shares_files, knows_events } = input;
    let roles = || steps::roles(&work.params);
    let mut found = problems(&work.params);
    for role in roles().filter(|role| !role.is_work()) {
        let step = Template::parse(&work.clone().of_step(role).params, role);
        found.extend(step.problems.iter().map(|problem| format!("in the {} step, {problem}", role.name())));
    }
    let template = Template::parse(&work.params, Role::Work);
    let middle = &template.middle_name;

    let mut parts = template.arguments.iter().chain(template.outputs.iter().flat_map(|output| &output.name));
    if parts.any(|part| matches!(part, Part::Number { counter: Counter::FirstEvent, .. })) && !knows_events {
        found.push("${FIRSTEVENT} needs the number of events of each job: set nEventsPerJob".to_owned());
    }
    let has_many_merges =
        merge::is_asked(&work.params) && (merge::is_sliced(work) && jobs > 1 || merge::count(&work.params, jobs) > 1);
    for output in template.outputs.iter().filter(|output| output.has_own_name()) {
        let Output { pattern, name, stream, .. } = output;
        // The logs of the other steps are told apart by a word before the serial number.
        let steps_collide = stream == LOG && roles().count() > 1 && !pattern.contains("${SN");
        let jobs_collide = jobs > 1 && !differs_between_jobs(name, has_files, shares_files);
        // Merge jobs have no event numbers, so only their positions differ.
        let merges_collide = has_many_merges && !has_counter(name, Counter::Position);
        if steps_collide || jobs_collide || merges_collide {
            found.push(format!("several jobs would write the same file {pattern}: add ${{SN}} to its name"));
        }
    }
    let has_middle = template
        .outputs
        .iter()
        .any(|output| output.name.contains(&Part::MiddleName) || output.dataset.contains(&Part::MiddleName));
    // All merge jobs of a stored task may have one middle name.
    if has_middle && merge::is_asked(&work.params) && !work.merges_by_sample {
        let first = middle.of(files.first().copied());
        found.extend(files.iter().map(|&file| middle.of(Some(file))).find(|name| *name != first).map(|other| {
            format!(
                "outputs with the middle names {first} and {other} would be merged into one file: submit a new task"
            )
        }));
    }
    without_repeats(found)
}

impl Output {
    fn has_own_name(&self) -> bool {
        !self.pattern.is_empty() && !self.pattern.starts_with(REGEX)
    }
}

/// Whether no two jobs can get the same name. This is decided from the placeholders, because a task may have millions
/// of jobs and may grow later.
fn differs_between_jobs(name: &[Part], has_files: bool, shares_files: bool) -> bool {
    let counts = |wanted: Counter| has_counter(name, wanted);
    let names_files =
        name.iter().any(|part| matches!(part, Part::Files(sources, _) if sources.contains(&Source::Primary)));
    counts(Counter::Position)
        || counts(Counter::FirstEvent)
        || names_files && !shares_files
        || counts(Counter::SkipEvents) && (names_files || !has_files)
}

/// Whether each value of this counter gives another name.
fn has_counter(name: &[Part], wanted: Counter) -> bool {
    name.iter().any(|part| match part {
        Part::Number { form: NumberForm::Formula(formula), .. } if !formula.is_injective() => false,
        part => matches!(part, Part::Number { counter, .. } if *counter == wanted),
    })
}

fn without_repeats(mut problems: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    problems.retain(|problem| seen.insert(problem.clone()));
    problems
}
