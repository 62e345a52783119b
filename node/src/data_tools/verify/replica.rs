//! Verifies the state of one replica: its blocks and records, its position in the log, and its invariants.

use super::archive;
use crate::data_tools::finding::{Remedy, Report, name_some};
use crate::data_tools::folder::ReplicaFolder;
use crate::data_tools::replay::{AnyMachine, reaches};
use moso_base::error::Error;
use moso_queue::Machine;
use moso_queue::meta::MetaView;
use moso_store::{Applied, SegmentLog, SharedRocks, StateStore};
use std::collections::BTreeSet;

/// A replica's digest at one position.
pub struct Verified {
    pub at: Applied,
    pub digest: u64,
}

/// Verifies a replica. Returns its digests at its own position, and at those of `goals` that its log reaches.
pub fn verify(
    replica: &ReplicaFolder,
    shared: &SharedRocks,
    log: Option<&SegmentLog>,
    goals: &[Applied],
    report: &mut Report<'_>,
) -> Vec<Verified> {
    let shard = replica.shard;
    let location = format!("shard {shard}");
    let remedy = Remedy::ReplaceReplica(shard);
    let store = match StateStore::open_read_only(&replica.path, shard, shared) {
        Ok(store) => store,
        Err(error) => {
            report.finding(location, &error, remedy.unless_newer(&error));
            return Vec::new();
        }
    };
    let damaged = store.damaged_blocks();
    for block in &damaged {
        report.finding(&location, block, remedy);
    }
    let applied = store.applied().map(|(applied, _)| applied).unwrap_or_default();
    let members_ok = store.applied().is_none_or(|(_, conf)| {
        [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&replica.peer))
    });
    if !members_ok {
        report.finding(
            &location,
            format_args!("replica {} is missing from its own list of shard members", replica.peer),
            remedy,
        );
    }
    if let Some(log) = log {
        against_log(shard, log, applied, report);
    }
    let machine = match AnyMachine::load(shard, &store) {
        Ok(machine) => machine,
        Err(error) => {
            // A damaged block has been reported already, with its file.
            if damaged.is_empty() {
                report.finding(&location, error, remedy);
            }
            return Vec::new();
        }
    };
    let digest = machine.digest();
    let counted = match &machine {
        AnyMachine::Meta(machine) => match MetaView::new(machine) {
            Ok(_) => format!("version {}", machine.version()),
            Err(error) => {
                report.finding(&location, error, remedy);
                return Vec::new();
            }
        },
        AnyMachine::Shard(machine) => verify_machine(&store, machine, damaged.is_empty(), report),
    };
    let reach = log.map(|log| log.load(shard));
    let reach = reach.map_or("unreadable".into(), |l| format!("{}..{}", l.first_index, l.last_index + 1));
    report.note(format_args!(
        "shard {shard}: replica {}, applied {} (term {}), log {reach}, {counted}, digest {digest:016x}",
        replica.peer, applied.index, applied.term
    ));
    let mut verified = vec![Verified { at: applied, digest }];
    if let Some(log) = log {
        follow(shard, machine, log, applied, goals, &mut verified, report);
    }
    verified
}

/// Checks that the log has all entries that the state has not applied, and is not behind the state.
fn against_log(shard: u16, log: &SegmentLog, applied: Applied, report: &mut Report<'_>) {
    let held = log.load(shard);
    let location = format!("shard {shard}, index {}", applied.index);
    let (cut, last) = (held.truncated.0, held.last_index);
    if cut > applied.index {
        let what = format!(
            "entries are missing: the log was truncated at {cut}, but the last applied entry is {}",
            applied.index
        );
        report.finding(location, what, Remedy::ReplaceReplica(shard));
    } else if applied.index > last {
        let what =
            format!("entry {} was applied, but the log ends at {last}: the end of the log is lost", applied.index);
        report.finding(location, what, Remedy::ReplaceNode);
    } else if log.term(shard, applied.index).is_ok_and(|term| term != applied.term) {
        let what = format!("the applied entry's term ({}) does not match the term in the log", applied.term);
        report.finding(location, what, Remedy::ReplaceReplica(shard));
    }
}

/// Checks invariants, bodies and the archive. Returns a summary. `whole`: no blocks are damaged; otherwise checks less.
fn verify_machine(store: &StateStore, machine: &Machine, whole: bool, report: &mut Report<'_>) -> String {
    let shard = machine.shard().0;
    let remedy = Remedy::ReplaceReplica(shard);
    if let Err(what) = moso_queue::machine::check::check(machine) {
        report.finding(format_args!("shard {shard}"), what, remedy);
    }
    let mut archived = 0;
    if whole {
        for result in [verify_bodies(store, machine, report), archive::verify(store, machine, report, &mut archived)] {
            if let Err(error) = result {
                report.finding(format_args!("shard {shard}"), error, remedy);
            }
        }
    }
    format!("{} jobs live, {archived} jobs archived", machine.live())
}

/// Checks that there are exactly the right bodies: one for each live job, and one for each array or task with
/// dependencies, under the task's number, and those kept of ended jobs and workflows.
fn verify_bodies(store: &StateStore, machine: &Machine, report: &mut Report<'_>) -> Result<(), Error> {
    let shard = machine.shard().0;
    let mut missing = crate::local_shards::machine::needed_bodies(store, machine)?;
    let (mut orphans, kept) = (BTreeSet::new(), store.kept_bodies()?);
    store.for_each_body(|seq, _| {
        if !missing.remove(&seq) && !kept.contains(&seq) {
            orphans.insert(seq);
        }
        Ok(())
    })?;
    for (what, which) in [
        ("has not ended, but its stored body is missing", missing),
        ("has ended, but its stored body was not deleted", orphans),
    ] {
        name_some(shard, &which, what, report);
    }
    Ok(())
}

/// Applies the log in memory up to the positions of other replicas.
fn follow(
    shard: u16,
    mut machine: AnyMachine,
    log: &SegmentLog,
    applied: Applied,
    goals: &[Applied],
    verified: &mut Vec<Verified>,
    report: &mut Report<'_>,
) {
    let mut at = applied;
    for &goal in goals.iter().filter(|goal| goal.index > applied.index) {
        if !reaches(log, shard, at, goal) {
            continue;
        }
        if let Err(error) = machine.apply_log(shard, log, at.index, goal.index) {
            return report.finding(format_args!("log of shard {shard}"), error, Remedy::ReplaceNode);
        }
        at = goal;
        verified.push(Verified { at, digest: machine.digest() });
    }
}
