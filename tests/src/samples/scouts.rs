//! The command and the record of a task with a quorum of scouts.

use super::records::task_of;
use moso_queue::records::command::{Command, Submit};
use moso_queue::records::plan::Plan;
use std::num::NonZeroU8;

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let plan = Plan { scouts: 4, scout_quorum: NonZeroU8::new(3), after_any: true, ..Plan::default() };
    let command = Command::Submit(Submit { array: 9, plan: Some(plan.into()), ..Submit::default() }.into());
    vec![("command/submit-scout_quorum", command.to_bytes()), ("record/task-scout_quorum", task_of(&command))]
}
