//! Prints workflows and rows for the golden scripts.

use crate::print::{counts, list, time};
use crate::store::Store;
use moso_queue::Machine;
use moso_queue::base::codec::decode_value;
use moso_queue::records::blob::Blob;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;
use moso_queue::records::workflow::Steps;
use moso_queue::records::workflow::groups::Group;
use moso_queue::records::workflow::slices::Slice;
use std::fmt::Write as _;

fn workflow(steps: Steps<'_>, store: &Store) -> String {
    let workflow = steps.workflow;
    let mut out = format!("task {}: {}", workflow.seq, steps.state().name());
    let flags = [
        ("held", workflow.held),
        ("follows", workflow.follows()),
        ("watches", workflow.watches()),
        ("to slice", steps.unsliced().is_some()),
        ("to register", steps.needs_registration()),
        ("incomplete", steps.work.is_incomplete()),
        ("succeeded", steps.has_ended() && steps.has_succeeded()),
    ];
    flags.iter().filter(|(_, is)| *is).for_each(|(flag, _)| write!(out, ", {flag}").unwrap());
    workflow.stop.iter().for_each(|stop| write!(out, ", stopped by {stop:?}").unwrap());
    for step in steps.iter() {
        let role = step.role.unwrap();
        let jobs = if step.jobs > 0 { counts(step) } else { "no jobs".into() };
        write!(out, "\n  {} {}: {jobs}", role.name(), step.seq).unwrap();
        if let Some(batches) = workflow.batches(role).filter(|_| step.jobs > 0) {
            let reads = |at: u32| match store.rows.get(&rows::slice(step.first() + u64::from(at))) {
                Some(row) => decode_value::<Slice>(row, "slice").unwrap().outputs(),
                None => batches.of(at),
            };
            let shown = |at: u32| match store.rows.get(&rows::merge_group(step.first() + u64::from(at))) {
                Some(row) => {
                    format!("{:?}", Vec::from_iter(decode_value::<Group>(row, "group").unwrap().outputs.iter()))
                }
                None => format!("{:?}", reads(at)),
            };
            write!(out, "; reads {}", list((0..step.jobs).map(shown))).unwrap();
        }
        if step.stale() > 0 {
            let jobs = (step.first()..).take(step.jobs as usize).filter(|&job| step.is_stale(job));
            write!(out, "; stale {}", list(jobs)).unwrap();
        }
    }
    out + "\n"
}

fn notices(notices: &Notices) -> String {
    let state = notices.state.map_or("running", |state| state.name());
    let targets = notices.targets.iter().map(|target| {
        let due = if notices.due().any(|due| due == target) { " is due" } else { "" };
        format!(", {}{due} {}", target.address, target.error).trim_end().to_owned()
    });
    format!("notices of {}: {state}, event {}{}", notices.task, notices.events, targets.collect::<String>())
}

/// All workflows, live and ended, and the notifications in memory.
pub fn workflows(machine: &Machine, store: &Store) -> String {
    let live = machine.tasks_from(0).filter(|task| task.is_task()).filter_map(|task| machine.steps(task.seq));
    let ended = store.ended_workflows().map(|ended| workflow(ended.steps().unwrap(), store));
    let told =
        store.rows.range(vec![2]..vec![3]).map(|(_, row)| notices(&decode_value(row, "notices").unwrap()) + "\n");
    live.map(|steps| workflow(steps, store)).chain(ended).chain(told).collect()
}

/// Every row, in words.
pub fn all(store: &Store) -> String {
    store.rows.iter().map(|(key, value)| row(key, value) + "\n").collect()
}

fn row(key: &[u8], value: &[u8]) -> String {
    let seq = rows::last_number(key);
    let names = |tail: usize| String::from_utf8_lossy(&key[1..key.len() - tail - 1]).replace('\0', " ");
    match key[0] {
        1 => format!("live workflow {seq}"),
        2 => notices(&decode_value(value, "notices").unwrap()),
        3 => {
            let (owner, workflows, bytes): (String, u64, u64) = decode_value(value, "usage").unwrap();
            format!("{owner} keeps {workflows} workflows and {bytes} bytes")
        }
        4 => "counters".into(),
        5 => format!("use of queue {seq}"),
        7 => format!("progress of job {seq}"),
        8 => format!("setbacks of job {seq}"),
        9 => format!("failed starts of task {seq}"),
        10 => format!("task {seq} was reopened"),
        0x10 => format!("ended job {seq}"),
        0x11 => format!("output {} of {}: job {}", seq as u32, rows::last_number(&key[..9]), rows::last_number(value)),
        0x12 => {
            let ended = EndedTask::decode(seq, value.to_vec().into()).unwrap();
            format!("ended workflow {seq}: {}", ended.state().name())
        }
        0x13 => format!("stored {}", notices(&decode_value(value, "notices").unwrap())),
        0x20 => format!("{seq} of {:?} ended at {}", names(16), time(rows::end_of(key).0)),
        0x21 => format!("{seq} has the key {}", names(8)),
        0x22 => format!("{seq} keeps {}", names(8)),
        0x23 => format!("{seq} follows {}", rows::end_of(key).0),
        0x30 => {
            let Blob { name, owner, content, bytes, .. } = decode_value(value, "blob").unwrap();
            format!("blob {name} of {owner}: content {}, {bytes} bytes", content[15])
        }
        0x31 => format!("expiry of {}", rows::blob_name(key)),
        0x33 => format!("chunk {} of content {}", seq as u32, key[16]),
        _ => format!("{key:02x?}"),
    }
}
