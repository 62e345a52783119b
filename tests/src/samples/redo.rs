//! The commands and records of finished jobs that run again.

use super::records::task_of;
use moso_queue::Task;
use moso_queue::base::codec::encode_value;
use moso_queue::records::command::{Amend, Command, Extend, Rerun, Submit, Update};
use moso_queue::records::plan::Plan;
use moso_queue::records::redo::{Redo, Remade};

pub(super) fn remade() -> Remade {
    Remade { task: 1, round: 3, outputs: [0..2, 5..6].into_iter().collect() }
}

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let rerun = Rerun { round: 2, task: 1, outputs: remade().outputs, ..Rerun::default() };
    let stale = Update::Stale { round: 4, task: 9, ended: None, remade: remade() };
    let submit = Command::Submit(Submit { array: 9, ..Submit::default() }.into());
    let mut task = Task::decode(1, task_of(&submit).into()).expect("what was just written can be read");
    let redo = Redo { unfinished: (1..3).into(), stale: (4..5).into(), parent_round: 3 };
    task.plan = Some(Plan { redo: Some(redo.into()), ..Plan::default() }.into());
    let mut record = Vec::new();
    task.encode(&mut record);
    let amend = Amend { outdated: (2..4).into(), ..Amend::default() };
    let correction = Rerun { round: 2, task: 1, amend: Some(amend.into()), ..Rerun::default() };
    let amend = Some(Amend { if_ended_with: Some(3), ..Amend::default() }.into());
    let extension = Extend { task: 1, jobs: 2, amend, ..Extend::default() };
    vec![
        ("command/extend-if-ended", Command::Extend(extension.into()).to_bytes()),
        ("command/again-outdated", Command::Rerun(correction.into()).to_bytes()),
        ("command/again-outputs", Command::Rerun(rerun.into()).to_bytes()),
        ("command/update-stale", Command::Update(stale.into()).to_bytes()),
        ("record/remade", encode_value(&remade())),
        ("record/task-redo", record),
    ]
}
