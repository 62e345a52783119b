//! Decides whether a new task follows its parent, which means that it reads the parent's outputs as they arrive.

use crate::http::reply::Refusal;
use crate::job::body::Source;
use crate::job::params::{self, Item, Params, TaskParams, primary, scope_and_name};
use moso_queue::records::plan::feed::Trigger;

/// The datasets that an input names.
pub fn named(item: &Params) -> Vec<(String, String)> {
    let names = Item::of(item).dataset;
    let names = names.split(',').filter(|name| !name.trim().is_empty()).map(scope_and_name);
    names.map(|(scope, name)| (scope, name.to_owned())).collect()
}

/// Whether a name or pattern may stand for a container, or for the dataset that the task `id` has in it.
fn names_part_of(name: &str, container: &str, id: &str) -> bool {
    let start = name.split('*').next().unwrap_or_default();
    let number = start.strip_prefix(container).and_then(|rest| rest.strip_prefix('.'));
    let is_dataset = number.is_some_and(|number| number == id || start != name && id.starts_with(number));
    is_dataset || name == container || start != name && container.starts_with(start)
}

/// Whether a name may be what a dataset with placeholders is called in some job.
fn may_result_from(name: &str, template: &str) -> bool {
    let ends = template.split_once("${").zip(template.rsplit_once('}'));
    ends.is_some_and(|((start, _), (_, end))| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)))
}

/// The datasets that the inputs name, unless they list their files.
fn unlisted<'a>(inputs: impl IntoIterator<Item = &'a Params>) -> Vec<(String, String)> {
    inputs.into_iter().filter(|item| !item.contains_key("files")).flat_map(named).collect()
}

/// The datasets to which a task writes, each with the item of its output or log.
struct Written<'a> {
    datasets: Vec<((String, String), &'a Params)>,
    /// The containers to which it adds them, if these have other names.
    containers: Vec<(String, String)>,
    id: String,
}

impl<'a> Written<'a> {
    fn by(task: &'a Params, id: u64) -> Self {
        let id = id.to_string();
        let with_id = |name: &str| name.replace("$JEDITASKID", &id).replace("${TASKID}", &id);
        let (mut datasets, mut containers) = (Vec::new(), Vec::new());
        for item in params::outputs(task).chain(TaskParams::of(task).log) {
            datasets.extend(named(item).into_iter().map(|(scope, name)| ((scope, with_id(&name)), item)));
            let item = Item::of(item);
            let container = item.other_container().map(scope_and_name);
            containers.extend(container.map(|(scope, name)| (scope, with_id(name))));
        }
        Written { datasets, containers, id }
    }

    /// Whether an input with this name may get files from the task.
    fn feeds(&self, (scope, name): &(String, String)) -> bool {
        self.datasets.iter().map(|(set, _)| set).chain(&self.containers).any(|(own, written)| {
            own == scope && (names_part_of(name, written, &self.id) || may_result_from(name, written))
        })
    }

    /// The outputs that go to exactly these datasets.
    fn items_in(&self, datasets: &[(String, String)]) -> Vec<&'a Params> {
        self.datasets.iter().filter(|(set, _)| datasets.contains(set)).map(|&(_, item)| item).collect()
    }
}

/// Refuses a task that reads outputs of a running ancestor other than its parent, because it would miss the later ones.
/// If it `follows` its parent, its first input has only the parent's outputs, whoever else writes to those datasets.
pub fn check_ancestor(params: &Params, follows: bool, ancestor: &Params, id: u64) -> Result<(), Refusal> {
    let written = Written::by(ancestor, id);
    let inputs = unlisted(primary(params).filter(|_| !follows).into_iter().chain(params::input_items(params).1));
    let Some((_, name)) = inputs.iter().find(|set| written.feeds(set)) else { return Ok(()) };
    Err(Refusal::new(format!(
        "the input {name} is still being written by jediTaskID={id}, which is earlier in the chain than the parent \
         task: submit this task after that task has ended, or make that task its parent"
    )))
}

/// Whether a task's first input has outputs of its parent.
pub fn is_split_by_outputs(params: &Params, parent: &Params, parent_id: u64) -> bool {
    let written = Written::by(parent, parent_id);
    unlisted(primary(params)).iter().any(|set| written.feeds(set))
}

/// Whether a task reads outputs of its live parent. Refuses a task that would miss some.
pub fn reads_outputs(params: &Params, parent: &Params, parent_id: u64) -> Result<bool, Refusal> {
    let (written, first) = (Written::by(parent, parent_id), unlisted(primary(params)));
    let refuse =
        |why: &str| Err(Refusal::new(format!("until the parent task has ended, {why}: submit this task later")));
    if unlisted(params::input_items(params).1).iter().any(|set| written.feeds(set)) {
        return refuse("a secondary input cannot be an output of the parent");
    }
    if !first.iter().any(|set| written.feeds(set)) {
        return Ok(false);
    }
    if let Some((_, name)) = first.iter().find(|set| written.datasets.iter().all(|(own, _)| own != *set)) {
        return refuse(&format!(
            "the input must consist only of the full names of the parent's outputs, and {name} is not the `dataset` of \
             any of them"
        ));
    }
    if written.items_in(&first).into_iter().any(|item| Item::of(item).value.starts_with("regex|")) {
        return refuse("outputs specified by a regular expression cannot be used as input");
    }
    match needs_all_files(params) {
        Some(name) => refuse(&format!("{name} cannot be used")),
        None => Ok(true),
    }
}

/// The parameter, if any, that cannot be applied to files as they arrive.
fn needs_all_files(params: &Params) -> Option<&'static str> {
    let given = TaskParams::of(params).goal.is_some_and(|percent| percent < 100.0).then_some("a goal below 100");
    let has_offset = primary(params).is_some_and(|item| Item::of(item).offset > 0);
    given.or(has_offset.then_some("an offset"))
}

/// How a task gets its input, whether or not its parent has ended. `None`: it lists all its files.
pub fn source(params: &Params, parent: &Params, parent_id: u64) -> Option<(Source, Trigger)> {
    let (written, task) = (Written::by(parent, parent_id), TaskParams::of(params));
    let (first, others) = (unlisted(primary(params)), unlisted(params::input_items(params).1));
    let has_parents_counts = first.iter().any(|set| written.feeds(set));
    let is_exact = first.iter().all(|set| written.datasets.iter().any(|(own, _)| own == set))
        && written.items_in(&first).into_iter().all(|item| !Item::of(item).value.starts_with("regex|"));
    // Only Rucio knows luminosity blocks, and what others add to a dataset.
    let reads_parent =
        has_parents_counts && is_exact && !(task.respect_lb || task.order_by_lb || task.run_until_closed);
    let item = primary(params).map(Item::of).unwrap_or_default();
    let needs_whole_list = item.random || item.expand && first.len() > 1;
    let trigger = match reads_parent {
        _ if !task.no_wait_parent || others.iter().any(|set| written.feeds(set)) => Trigger::ParentsEnd,
        true if !needs_whole_list => Trigger::ParentsOutput,
        _ if has_parents_counts && !task.run_until_closed => Trigger::ParentsEnd,
        _ => Trigger::Time,
    };
    names_datasets(params).then_some((Source { reads_parent, has_parents_counts, is_unchecked: false }, trigger))
}

/// Whether the files of some input must be looked up.
pub fn names_datasets(params: &Params) -> bool {
    !unlisted(params::items(params).filter(|item| params::is_input(item))).is_empty()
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
            (json!({"jobParameters": [input("user.a.p_out.1*")]}), Err("full names")),
            (json!({"jobParameters": [input("user.a.p_out.1")]}), Ok(false)),
            (json!({"jobParameters": [input("user.a.p_out.v2")]}), Ok(false)),
            (json!({"jobParameters": [input("user.a.p_out/,user.a.other/")]}), Err("consist only of")),
            (json!({"jobParameters": [input("user.a.other/"), input("user.a.p_out/")]}), Err("secondary")),
            (json!({"jobParameters": [input("user.a.p_out/")], "goal": 90}), Err("a goal")),
        ] {
            match (reads_outputs(params.as_object().unwrap(), parent.as_object().unwrap(), 17), expected) {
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
            let found = reads_outputs(&task("input", read), &task("output", written), 17);
            assert_eq!(found.ok(), follows, "{written} {read}");
        }
    }

    #[test]
    fn the_container_of_a_running_parent_is_refused() {
        let task = |item| Params::from_iter([("jobParameters".to_owned(), json!([item]))]);
        for container in ["mc.all.v17/", "mc:mc.all.v$JEDITASKID/", "mc.all.v${TASKID}"] {
            let parent = task(json!({"param_type": "output", "dataset": "mc.hits", "container": container}));
            for (read, follows) in
                [("mc:mc.all.v17/", None), ("mc.all.*", None), ("mc.all.v16/", Some(false)), ("mc.hits", Some(true))]
            {
                let child = task(json!({"param_type": "input", "dataset": read}));
                assert_eq!(reads_outputs(&child, &parent, 17).ok(), follows, "{container} {read}");
            }
        }
    }

    #[test]
    fn no_input_may_be_an_output_of_a_running_ancestor() {
        let output = json!({"param_type": "output", "dataset": "mc.gen_tid${TASKID}", "container": "mc.all/"});
        let input = |dataset: &str| json!({"param_type": "input", "dataset": dataset});
        let task = |items| Params::from_iter([("jobParameters".to_owned(), items)]);
        for (items, is_refused) in [
            (json!([input("mc.gen_tid17")]), true),
            (json!([input("mc.hits"), input("mc.other,mc:mc.gen_*")]), true),
            (json!([input("mc.all")]), true),
            (json!([input("mc.all.16")]), false),
            (json!([input("mc.gen_tid16")]), false),
            (json!([{"param_type": "input", "dataset": "mc.gen_tid17", "files": ["a"]}]), false),
        ] {
            let check = |follows| check_ancestor(&task(items.clone()), follows, &task(json!([output])), 17);
            assert_eq!(check(false).is_err(), is_refused, "{items}");
            assert_eq!(check(true).is_err(), is_refused && items.get(1).is_some(), "{items}");
        }
    }

    #[test]
    fn a_partial_goal_needs_all_files() {
        for (goal, expected) in [("100.0", None), ("90", Some("a goal below 100"))] {
            let params = json!({"nEvents": 9, "nEventsPerJob": 3, "nFiles": 2, "nGBPerJob": 1, "goal": goal});
            assert_eq!(needs_all_files(params.as_object().unwrap()), expected);
        }
    }
}
