//! The commands and records of steps that read slices.

use super::records::task_of;
use moso_proto::step::Role;
use moso_queue::base::codec::encode_value;
use moso_queue::records::command::{Command, Submit, Update};
use moso_queue::records::plan::Plan;
use moso_queue::records::workflow::slices::{Cursor, Slice, Sliced, Slicing};

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let from = Cursor {
        output: 2,
        file: 1,
        event: 4,
        total_files: 5,
        total_events: 54,
        secondary_files: [3, 1, 0, 0, 0, 0, 0, 0],
    };
    let slice = Slice { start: from, end: 3, files: 1, events: Some(6) };
    let next = Cursor { output: 3, file: 0, event: 0, total_files: 6, total_events: 60, ..from };
    let to = Slicing { next, examined: 4, has_enough: true };
    let update = Update::Sliced { task: 1, role: Role::Work, sliced: Sliced { from, slices: vec![slice], to } };
    let plan = Plan { slicing: Some(to.into()), ..Plan::default() };
    let submit = Submit { array: 9, plan: Some(plan.into()), ..Submit::default() };
    vec![
        ("command/update-sliced", Command::Update(update.into()).to_bytes()),
        ("record/slice", encode_value(&slice)),
        ("record/task-slicing", task_of(&Command::Submit(submit.into()))),
    ]
}
