//! Explains why a queue leaves a job to others: it is excluded, or the job prefers another place.

use super::{class_of, gate};
use crate::coordination::exclusions::probe_every_ms;
use crate::shared_state::NodeState;
use moso_proto::exclusion::{self, Exclusion, State};
use moso_proto::v1::{Gate, JobView, WaitCause};
use moso_queue::ClassKey;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::preference::{Better, Why};
use moso_queue::meta::QueueEntry;

/// The conditions that hold for the queue as a whole, or for all its machines that have asked for work lately.
pub fn gates(class: &ClassKey, queue: &QueueEntry, node_state: &NodeState) -> Vec<Gate> {
    let (meta, now_ms) = (node_state.meta.load(), node_state.clock.wall_ms());
    let (excluded, working): (Vec<_>, Vec<_>) =
        places(queue, node_state).into_iter().partition(|place| meta.is_excluded(&queue.name, &place.machine, now_ms));
    let decided = excluded.first().and_then(|place| meta.exclusion(&queue.name, &place.machine, now_ms));
    let mut gates = Vec::new();
    gates.extend(decided.map(|(name, exclusion)| {
        gate("excluded", WaitCause::Excluded, !working.is_empty(), told(name, exclusion, node_state))
    }));
    let left: Vec<Option<Better>> =
        working.iter().map(|place| node_state.better_place_anywhere(class, place)).collect();
    let suspect = working
        .iter()
        .zip(&left)
        .find_map(|(place, to)| Some((place, to.as_ref().filter(|to| to.why == Why::Suspect)?)));
    if let Some((place, to)) = suspect.filter(|_| left.contains(&None)) {
        let (machine, every_s) = (&place.machine, to.wait_ms / 1_000);
        let text = format!(
            "jobs keep failing on machine {machine}, so it gets only one job every {every_s} s until one succeeds"
        );
        gates.push(gate("failing", WaitCause::Failing, true, text));
    }
    let left: Option<Vec<Better>> = left.into_iter().collect();
    if let Some(Better { why, place, wait_ms, is_awaited }) = left.into_iter().flatten().next() {
        let other = place.and_then(|place| match place.queue == queue.id {
            true => Some(format!("the machine {}", place.machine)),
            false => Some(meta.queue_by_id(place.queue)?.name.clone()),
        });
        let (other, name) = (other.unwrap_or_else(|| "workers that run similar jobs".to_owned()), &queue.name);
        let (gate_name, text) = match why {
            Why::Suspect => ("failing", format!("jobs keep failing at {name}, so this job is left for {other}")),
            Why::Failed if class.avoid == queue.id && class.queue != queue.id => {
                ("elsewhere", format!("it failed at {name}, so its next attempt goes to another queue"))
            }
            Why::Failed => (
                "elsewhere",
                format!("it has already failed and recent jobs here failed too, so it is left for {other}"),
            ),
            Why::Far => ("near its input", format!("its input is at {}, so it is left for {other}", class.near)),
        };
        let wait_s = wait_ms / 1_000;
        let condition = if is_awaited {
            format!("no worker arrives at {other} within {wait_s} s (see the setting worker_arrival_s)")
        } else {
            format!("no similar job starts there within {wait_s} s")
        };
        let cause = if why == Why::Suspect { WaitCause::Failing } else { WaitCause::BetterPlace };
        gates.push(gate(gate_name, cause, false, format!("{text}; it may run here if {condition}")));
    }
    gates
}

/// Whether a job runs again at the queue where it has failed.
pub fn returns(job: &JobView, node_state: &NodeState) -> bool {
    let meta = node_state.meta.load();
    let is_open = |queue: &&QueueEntry| queue.is_open(node_state.clock.wall_ms());
    let failed_at = meta.queue(&job.avoids).filter(is_open);
    failed_at.is_some_and(|queue| gates(&class_of(job, &meta), queue, node_state).iter().all(|gate| gate.passed))
}

fn places(queue: &QueueEntry, node_state: &NodeState) -> Vec<Place> {
    let machines = node_state.machines_at(queue.id);
    if machines.is_empty() { vec![Place::new(queue.id, "")] } else { machines }
}

fn told(name: &str, exclusion: &Exclusion, node_state: &NodeState) -> String {
    let (what, command) = match exclusion::split(name) {
        (queue, "") => (queue.to_owned(), format!("moso queue include {queue}")),
        (queue, machine) => {
            (format!("the machine {machine} at {queue}"), format!("moso queue include {queue} --machine {machine}"))
        }
    };
    let reason = super::because(&exclusion.reason);
    match exclusion.state {
        State::Failing => {
            let every_s = probe_every_ms(exclusion, &node_state.meta).div_ceil(1_000);
            format!(
                "{what} is excluded{reason}. It gets one job every {every_s} s until one succeeds; run `{command}` \
                 to lift the exclusion now"
            )
        }
        _ => format!("an operator has excluded {what}{reason}; run `{command}` to lift the exclusion"),
    }
}
