//! The policies and settings of tasks, as the scripts and the random tests write, generate and print them.

use crate::language::{Fields, List, read_then};
use crate::print::list;
use crate::strategies::{text, then};
use moso_queue::Task;
use moso_queue::records::plan::{InputSizes, Pause, Plan, Rank, Rule, TaskPolicy};
use moso_queue::records::setting::TaskSetting;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::error::Error;
use std::fmt::Write as _;

pub fn parse(fields: &mut Fields) -> Result<Option<Box<Plan>>, Box<dyn Error>> {
    let mut rules = Vec::new();
    for rule in fields.take("on", List::default())?.0 {
        let (code, then) = rule.split_once(':').ok_or("on=code:then,...")?;
        rules.push(Rule { code: Some(code.parse()?), text: "".into(), then: read_then(then)? });
    }
    let after =
        fields.take("after", List::default())?.0.iter().map(|id| id.parse()).collect::<Result<Vec<u64>, _>>()?;
    let pause = Pause { permille: fields.take("pause", 0)?, after: fields.take("pause_after", 0)? };
    let (scouts, goal) = (fields.take("scouts", 0)?, fields.take("goal", 0)?);
    let mut inputs = fields.maybe("input")?.map(|usual_mib| InputSizes { usual_mib, larger: Vec::new() });
    for job in fields.take("larger", List::default())?.0 {
        let (position, mib) = job.split_once(':').ok_or("larger=position:MiB,...")?;
        inputs.get_or_insert_default().larger.push((position.parse()?, mib.parse()?));
    }
    let default_memory = fields.take("default_memory", false)?;
    let plan =
        Plan::from(TaskPolicy { after, scouts, rules, goal, pause, inputs, default_memory, ..TaskPolicy::default() });
    Ok((plan != Plan::default()).then(|| Box::new(plan)))
}

/// Reads `task VERB NUMBER to=VALUE`.
pub fn parse_setting(verb: &str, fields: &mut Fields) -> Result<Option<TaskSetting>, Box<dyn Error>> {
    Ok(match verb {
        "limit" => Some(TaskSetting::MaxRunning(fields.take("to", 0)?)),
        "rank" => Some(TaskSetting::Rank(Rank::new(fields.take("to", 0)?).unwrap())),
        _ => None,
    })
}

pub fn any_plan() -> impl Strategy<Value = Plan> {
    let rule = (option::of(-2..2i32), text(), then()).prop_map(|(code, text, then)| Rule { code, text, then });
    let inputs =
        (0..3u32, vec((0..6u32, 0..9u32), 0..3)).prop_map(|(usual_mib, larger)| InputSizes { usual_mib, larger });
    let sizes = (option::of(inputs), any::<bool>());
    let parts = || prop::sample::select(vec![0, 0, 300, 700]);
    (vec(1..3u64, 0..2), any::<bool>(), 0..4u32, vec(rule, 0..2), (parts(), parts(), 0..4u32), sizes).prop_map(
        |(after, after_any, scouts, rules, (goal, permille, count), (inputs, default_memory))| {
            let pause = Pause { permille, after: count };
            Plan::from(TaskPolicy {
                after,
                after_any,
                scouts,
                rules,
                goal,
                pause,
                inputs,
                default_memory,
                ..TaskPolicy::default()
            })
        },
    )
}

pub fn any_setting() -> impl Strategy<Value = TaskSetting> {
    let ranks = (-1..2).prop_map(|rank| TaskSetting::Rank(Rank::new(rank).unwrap()));
    prop_oneof![(0..3u32).prop_map(TaskSetting::MaxRunning), ranks]
}

pub fn print(task: &Task, out: &mut String) {
    if task.max_running() > 0 {
        write!(out, "; at most {} running", task.max_running()).unwrap();
    }
    if let Some(plan) = &task.plan {
        write!(out, "; plan {:?}", plan.progress.stage).unwrap();
        if !plan.policy.after.is_empty() {
            write!(out, " {}", list(&plan.policy.after)).unwrap();
        }
        if !plan.progress.met.is_empty() {
            write!(out, " (met {})", list(&plan.progress.met)).unwrap();
        }
        if !plan.progress.verdict.is_empty() {
            write!(out, " {:?}", plan.progress.verdict).unwrap();
        }
    }
}
