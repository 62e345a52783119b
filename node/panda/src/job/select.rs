//! Selects the input files that a task uses.

use crate::http::reply::Refusal;
use crate::job::attempt::without_attempt;
use crate::job::params::{Item, Params, TaskParams, name_of};
use crate::job::spec;
use regex::RegexSet;
use serde_json::Value;

/// Maximum number of files for a job that is limited by size or events, if the task does not say: PanDA's default.
pub const FILES_MAX: u64 = 200;
/// The key that marks an input file which no site had at the submission.
pub const LOST: &str = "lost";
/// The refusal of a task whose jobs share files, and are not told where in a file to begin.
pub const CANNOT_SKIP: &str = "jobs that share an input file would process the same events, because their arguments lack \
                               ${SKIPEVENTS}: add it (%SKIPEVENTS in --exec or --trf), or raise nEventsPerJob to the \
                               number of events in a file";

/// The number of events in a file. `NAME^EVENTS` in a list comes first. `each` is the task's number for all files, which
/// replaces Rucio's if it `overrides`.
pub fn events_in(file: &Value, each: Option<u64>, overrides: bool) -> Option<u64> {
    match file {
        Value::Object(file) => each.filter(|_| overrides).or_else(|| file.get("events")?.as_u64()).or(each),
        file => listed_events(file).or(each),
    }
}

/// The number in `NAME^EVENTS`.
pub fn listed_events(file: &Value) -> Option<u64> {
    file.as_str()?.rsplit_once('^')?.1.parse().ok()
}

pub fn bytes_of(file: &Value) -> Option<u64> {
    file.get("fsize")?.as_u64()
}

/// Regular expressions, separated by commas.
pub fn patterns(item: &Params, name: &str) -> Result<Option<RegexSet>, Refusal> {
    let text = spec::text(item, name);
    if text.is_empty() {
        return Ok(None);
    }
    let set = RegexSet::new(text.split(','));
    set.map(Some).map_err(|error| {
        Refusal::new(format!("an input's {name} option must contain valid regular expressions: {error}"))
    })
}

/// Tests whether a file passes an input's `include` and `exclude`. The result must not depend on which attempt of a job
/// has written the file.
pub fn filter(item: &Params) -> Result<impl Fn(&Value) -> bool + use<>, Refusal> {
    let (include, exclude) = (patterns(item, "include")?, patterns(item, "exclude")?);
    let matches = move |set: &Option<RegexSet>, file: &Value| {
        let (set, name) = (set.as_ref()?, name_of(file));
        Some(set.is_match(&name) || without_attempt(&name).is_some_and(|name| set.is_match(name)))
    };
    Ok(move |file: &Value| matches(&include, file) != Some(false) && matches(&exclude, file) != Some(true))
}

pub fn offset(item: &Params) -> usize {
    u32::try_from(Item::of(item).offset).unwrap_or(0) as usize
}

/// The positions of the files that pass a filter and the input's offset: one group, or one for each dataset.
pub fn chosen_groups(item: &Params, passes: impl Fn(&Value) -> bool, by_dataset: bool) -> Vec<Vec<usize>> {
    let (files, offset) = (Item::of(item).files, offset(item));
    let passing: Vec<usize> = (0..files.len()).filter(|&at| passes(&files[at])).collect();
    let groups = passing.chunk_by(|&a, &b| !by_dataset || files[a].get("dataset") == files[b].get("dataset"));
    groups.filter(|group| group.len() > offset).map(|group| group[offset..].to_vec()).collect()
}

pub fn check_primary(input: &Item<'_>, listed: usize, chosen: usize) -> Result<(), Refusal> {
    let dataset = &input.dataset;
    Err(Refusal::new(if listed == 0 {
        format!(
            "moso cannot look up the files of {dataset}: list them in the task (--pfnList, or the input's `files` \
             key), or set `rucio` in the node configuration"
        )
    } else if chosen == 0 {
        format!("none of the {listed} input files is left after applying include, exclude, offset and nFiles")
    } else {
        return check_splittable(input);
    }))
}

pub fn check_splittable(input: &Item<'_>) -> Result<(), Refusal> {
    if input.attributes.nosplit || input.attributes.repeat {
        return Err(Refusal::new(format!(
            "{} cannot have the attributes nosplit or repeat, because the first input is split into jobs: put another \
             input first, or set noInput",
            input.dataset
        )));
    }
    Ok(())
}

/// The maximum number of files of a job that gets this many events.
pub fn spans(task: &TaskParams<'_>, events: u64) -> u64 {
    // If the task says how large its files are, it has chosen how many a job reads.
    let in_file = task.n_events_per_file.or(task.n_events_per_input_file);
    let implied = in_file.map_or(0, |in_file| events.div_ceil(in_file).saturating_add(1));
    task.n_max_files_per_job.unwrap_or(FILES_MAX.max(implied))
}

/// A limit in GiB as bytes.
pub fn bytes(gib: Option<f64>) -> Option<u64> {
    gib.map(|gib| (gib * f64::from(1 << 30)).ceil() as u64)
}

/// Explains why a secondary input with so many listed files has none for the jobs.
pub fn no_secondary_files(dataset: &str, listed: usize) -> String {
    match listed {
        0 => format!(
            "moso cannot look up the files of the secondary dataset {dataset}: list them in the task, or set \
                     `rucio` in the node configuration"
        ),
        _ => format!("no file of the secondary dataset {dataset} is left after include, exclude and offset"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_the_outputs_of_later_attempts() {
        let files = ["a.root", "b.root.2", "c.root.002", "d.txt.2"].map(Value::from);
        for (option, expected) in [("include", "a.root b.root.2"), ("exclude", "c.root.002 d.txt.2")] {
            let item = Params::from_iter([(option.to_owned(), r"\.root$".into())]);
            let passes = filter(&item).unwrap();
            assert_eq!(files.iter().filter(|file| passes(file)).map(name_of).collect::<Vec<_>>().join(" "), expected);
        }
    }
}
