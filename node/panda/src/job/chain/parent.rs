//! Decides whether a new task follows its parent, which means that it reads the parent's outputs as they arrive.

use crate::http::reply::Refusal;
use crate::job::body::Rules;
use crate::job::params::{self, Item, Params, TaskParams, is_set, primary, scope_and_name};

/// Parameters for which older nodes must know all input files.
const NEED_ALL_FILES: [&str; 5] = ["nFiles", "nEvents", "nEventsPerJob", "nGBPerJob", "goal"];

/// The datasets that an input names.
pub(super) fn named(item: &Params) -> Vec<(String, String)> {
    let names = Item::of(item).dataset;
    let names = names.split(',').filter(|name| !name.trim().is_empty()).map(scope_and_name);
    names.map(|(scope, name)| (scope, name.to_owned())).collect()
}

/// Whether a name or pattern may stand for a container, or for a task's dataset in it.
fn names_part_of(name: &str, container: &str) -> bool {
    let start = name.split('*').next().unwrap_or_default();
    let number = start.strip_prefix(container).and_then(|rest| rest.strip_prefix('.'));
    let is_dataset = number.is_some_and(|number| number.bytes().all(|byte| byte.is_ascii_digit()));
    is_dataset || name == container || start != name && container.starts_with(start)
}

/// Whether a name may be what a dataset with placeholders is called in some job.
fn may_result_from(name: &str, template: &str) -> bool {
    let ends = template.split_once("${").zip(template.rsplit_once('}'));
    ends.is_some_and(|((start, _), (_, end))| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
}

/// Whether a task reads outputs of its parent, which has not ended. Refuses a task that would miss some.
pub fn reads_outputs(params: &Params, parent: &Params, parent_id: u64, rules: Rules) -> Result<bool, Refusal> {
    let (id, is_current) = (parent_id.to_string(), !rules.is_released());
    let written_to = |item: &Params| {
        let mut sets = named(item);
        for (_, name) in sets.iter_mut().filter(|_| is_current) {
            *name = name.replace("$JEDITASKID", &id).replace("${TASKID}", &id);
        }
        sets
    };
    let log = TaskParams::of(parent).log;
    let written: Vec<_> = params::outputs(parent).chain(log).flat_map(written_to).collect();
    let is_written = |(scope, name): &(String, String)| {
        written.iter().any(|(own, container)| {
            own == scope && (names_part_of(name, container) || is_current && may_result_from(name, container))
        })
    };
    let unlisted = |item: &&Params| !item.contains_key("files");
    let first = primary(params).filter(unlisted).map(named).unwrap_or_default();
    let refuse =
        |why: &str| Err(Refusal::new(format!("until the parent task has ended, {why}: submit this task later")));
    if params::input_items(params).1.filter(unlisted).flat_map(named).any(|set| is_written(&set)) {
        return refuse("a secondary input cannot be an output of the parent");
    }
    if !first.iter().any(is_written) {
        return Ok(false);
    }
    if !first.iter().all(|set| written.contains(set)) {
        return refuse("the input must consist only of the full names of the parent's outputs");
    }
    let is_read = |item: &&Params| written_to(item).iter().any(|set| first.contains(set));
    if params::outputs(parent).filter(is_read).any(|item| Item::of(item).value.starts_with("regex|")) {
        return refuse("outputs specified by a regular expression cannot be used as input");
    }
    match needs_all_files(params, rules) {
        Some(name) => refuse(&format!("{name} cannot be used")),
        None => Ok(true),
    }
}

/// The parameter, if any, that cannot be applied to files as they arrive.
fn needs_all_files(params: &Params, rules: Rules) -> Option<&'static str> {
    if !rules.is_released() {
        return TaskParams::of(params).goal.is_some_and(|percent| percent < 100.0).then_some("a goal below 100");
    }
    let has_offset = primary(params).is_some_and(|item| Item::of(item).offset > 0);
    let given = NEED_ALL_FILES.into_iter().find(|name| params.get(*name).is_some_and(is_set));
    given.or(has_offset.then_some("an offset"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_task_follows_its_parent_or_is_told_why_not() {
        let parent = json!({"jobParameters": [{"param_type": "output", "dataset": "user.a.p_out/"}]});
        let input = |dataset: &str| json!({"param_type": "input", "dataset": dataset});
        for (params, expected) in [
            (json!({"jobParameters": [input("user.a:user.a.p_out")]}), Ok(true)),
            (json!({"jobParameters": [input("user.a.other/")]}), Ok(false)),
            (json!({"jobParameters": []}), Ok(false)),
            (json!({"jobParameters": [input("user.a.p_*")]}), Err("full names")),
            (json!({"jobParameters": [input("user.a.p_out.17")]}), Err("full names")),
            (json!({"jobParameters": [input("user.a.p_out.*")]}), Err("full names")),
            (json!({"jobParameters": [input("user.a.p_out.v2")]}), Ok(false)),
            (json!({"jobParameters": [input("user.a.p_out/,user.a.other/")]}), Err("consist only of")),
            (json!({"jobParameters": [input("user.a.other/"), input("user.a.p_out/")]}), Err("secondary")),
            (json!({"jobParameters": [input("user.a.p_out/")], "nGBPerJob": 1}), Err("nGBPerJob")),
        ] {
            match (
                reads_outputs(params.as_object().unwrap(), parent.as_object().unwrap(), 17, Rules::Released),
                expected,
            ) {
                (Err(refusal), Err(word)) => assert!(refusal.message.contains(word), "{}", refusal.message),
                (found, expected) => assert_eq!(found.ok(), expected.ok(), "{params}"),
            }
        }
    }

    #[test]
    fn placeholders_do_not_hide_a_parents_dataset() {
        let task = |kind: &str, dataset: &str| {
            Params::from_iter([("jobParameters".to_owned(), json!([{"param_type": kind, "dataset": dataset}]))])
        };
        for (written, read, follows) in [
            ("mc.hits_tid$JEDITASKID", "mc.hits_tid17", Some(true)),
            ("mc.hits_tid${TASKID}_00", "mc.hits_tid17_00", Some(true)),
            ("mc.hits_tid${TASKID}_00", "mc.hits_tid16_00", Some(false)),
            ("mc.run${MIDDLENAME}.hits", "mc.run.5.hits", None),
            ("mc.run${MIDDLENAME}.hits", "mc.run.5.raw", Some(false)),
        ] {
            let found = reads_outputs(&task("input", read), &task("output", written), 17, Rules::Current);
            assert_eq!(found.ok(), follows, "{written} {read}");
        }
    }

    #[test]
    fn under_the_current_rules_only_a_partial_goal_needs_all_files() {
        for (goal, expected) in [("100.0", None), ("90", Some("a goal below 100"))] {
            let params = json!({"nEvents": 9, "nEventsPerJob": 3, "nFiles": 2, "nGBPerJob": 1, "goal": goal});
            assert_eq!(needs_all_files(params.as_object().unwrap(), Rules::Current), expected);
        }
    }
}
