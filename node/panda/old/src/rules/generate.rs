//! Makes the jobs and the steps of a task.

use super::secondary::Stream;
use super::split::{self, SplitRule};
use super::{Old, Rules, chain, template};
use moso_panda::job::body::{MakeJob, TaskBody};
use moso_panda::job::generate::{Names, current};
use moso_panda::job::params::inputs;
use moso_panda::job::spec::Role;
use moso_panda::job::template::{hand_down_counters, middle_name};
use moso_panda::job::{build, merge};

/// Does the part of making a job whose cost grows with the task's input, and returns the rest.
pub fn jobs(body: &TaskBody) -> MakeJob<'_> {
    let old = Old::of(body);
    let files = match &old.inputs {
        Some(files) => files.iter().collect(),
        None if old.split_rule.is_some() => split::chosen(body).unwrap_or_default(),
        None => inputs(&body.params),
    };
    let jobs = old.list_rule().map(|rule| rule.index(&files));
    let streams = Stream::all(body, &files).unwrap_or_default();
    Box::new(move |task, index, attempt, base, stamp| {
        let (position, attempt) = (old.position(index), attempt.saturating_add(old.earlier));
        let input = match (old.slice, &jobs, &old.split_rule) {
            (Some(slice), ..) => chain::job_input(slice, &files),
            (_, Some(jobs), _) => jobs.job_input(&files, position),
            (.., Some(rule)) => rule.all_of(&files, position),
            _ => split::portion_of_old(&body.params, &files, position),
        };
        let streams = streams.iter().map(|stream| (stream.item, stream.files(position, &input))).collect();
        // The outputs of a task that follows its parent are also named when the job's files are not at hand.
        let first_file = input.files.first().copied().filter(|_| !old.follows);
        let names = Names::new(body, old.task.unwrap_or(task), position, base, input, streams);
        match old.rules {
            Rules::V0_3 => template::job(&names, body, attempt),
            Rules::V0_4 => current::job(&names, body, first_file, attempt, stamp),
        }
    })
}

/// Makes the body of a task's work that of its build or its merge step.
pub fn step(work: TaskBody, role: Role) -> TaskBody {
    let old = Old { split_rule: Some(SplitRule::default()), follows: false, ..Old::of(&work).clone() };
    let mut params = match (role, old.rules) {
        (Role::Merge, Rules::V0_3) => merge::command(&work.params),
        (Role::Merge, Rules::V0_4) => merge::params(&work.params),
        _ => build::params(&work.params).unwrap_or_default(),
    };
    if old.rules == Rules::V0_4 {
        middle_name::hand_down(&work.params, || split::chosen(&work).ok()?.first().copied(), &mut params);
        hand_down_counters(&work.params, &mut params);
    }
    old.into_body(TaskBody { params, role, wrapper: None, ..work })
}

#[cfg(test)]
mod tests;
