//! Describes the disks of nodes, and the replicas that do not keep up.

use super::text::{self, bytes, span_ms};
use moso_proto::health::{DiskUsage, FailedPayloads, NodeHealth, Status};
use moso_proto::view::NodeView;
use std::collections::BTreeMap;

/// A disk that will be full within this time gets a warning.
const FORECAST_S: u64 = 3 * 86_400;
/// A replica that has been behind for the first time gets a warning. After the second, it is not catching up.
const BEHIND_S: (u64, u64) = (10, 600);
const RELIEVE: &str = "Let waiting jobs run, remove jobs with `moso kill` and `moso delete`, or enlarge the disk.";

/// What is wrong, what to do, and whether it does harm already.
type Finding = (String, &'static str, bool);

/// When submissions will stop.
pub fn outlook(node: &NodeView, usage: &DiskUsage) -> String {
    let room = bytes(node.disk_free_bytes.saturating_sub(usage.headroom_bytes));
    match usage.full_in_s {
        _ if node.disk_low => {
            format!("no room for new jobs until {} are free", bytes(usage.headroom_bytes + usage.headroom_bytes / 8))
        }
        Some(seconds) => format!("{room} above its headroom, which lasts {} at the present rate", span(seconds)),
        None => format!("{room} above its headroom"),
    }
}

pub fn summary(node: &NodeView, usage: &DiskUsage) -> String {
    let [live, ended, log, other] =
        [usage.live_bytes, usage.ended_bytes, usage.log_bytes, usage.other_bytes].map(bytes);
    let (id, free, size) = (node.id, bytes(node.disk_free_bytes), bytes(usage.size_bytes));
    format!(
        "Node {id} uses {live} for live jobs, {ended} for ended jobs, {log} for the log and {other} otherwise.\n\
         Its disk has {free} of {size} free: {}.",
        outlook(node, usage)
    )
}

fn span(seconds: u64) -> String {
    span_ms(seconds.max(1).saturating_mul(1_000))
}

pub fn of_disk(node: &NodeView, health: &NodeHealth) -> Vec<Finding> {
    let (id, disk, mut found) = (node.id, &health.disk, Vec::new());
    let full_in_s = health.disk_usage.as_ref().and_then(|usage| usage.full_in_s);
    if node.disk_low {
        let effect = match disk.exhausted_s {
            Some(_) => " or full, and takes no more log entries",
            None if disk.refuses_leases => ", and has no room for the results of further jobs",
            None if disk.is_outgrown => ", so its shards refuse submissions",
            None => "",
        };
        let advice =
            if disk.exhausted_s.is_some() { "Remove other programs' files from it, or enlarge it." } else { RELIEVE };
        found.push((format!("Node {id} has a disk that is nearly full{effect}."), advice, true));
    } else if let Some(seconds) = full_in_s.filter(|seconds| node.up && *seconds < FORECAST_S) {
        found.push((
            format!("At the present rate, the disk of node {id} will be full in {}.", span(seconds)),
            RELIEVE,
            false,
        ));
    }
    if node.up && !disk.crowded_shards.is_empty() {
        found.push((
            format!("Node {id} lacks the disk space to catch up with {}.", shards(&disk.crowded_shards)),
            "It makes room by itself if it can. If this lasts for minutes, remove jobs or enlarge the disk.",
            true,
        ));
    }
    found
}

pub fn of_failed_payloads(status: &Status) -> Vec<Finding> {
    let advice = "Retry these jobs, remove them with `moso delete`, or raise the setting user_failed_mib.";
    let finding = |kept: &FailedPayloads| {
        let is_full = kept.bytes >= kept.limit_bytes;
        let text = format!(
            "The failed and cancelled jobs of user {} keep {} of payloads. From {} on, the user's submissions {} refused.",
            kept.owner,
            bytes(kept.bytes),
            bytes(kept.limit_bytes),
            if is_full { "are" } else { "will be" }
        );
        (text, advice, is_full)
    };
    status.failed_payloads.iter().map(finding).collect()
}

pub fn of_replicas(status: &Status) -> Vec<Finding> {
    let advice = "Stop no other node until `moso doctor --safe-to-stop` passes. If this lasts, see the logs of the node and of the leader.";
    let mut by_node: BTreeMap<u32, (Vec<u16>, u64)> = BTreeMap::new();
    for leader in status.cluster.nodes.iter().filter(|node| node.up) {
        for shard in status.of(leader.id).degraded_shards {
            // A replica that is being added has no vote yet, and its move is reported if it is slow.
            let votes = |node: &u32| shard.voters.iter().flatten().any(|voter| voter.0 == *node);
            for (node, seconds) in shard.behind.iter().filter(|(node, seconds)| *seconds >= BEHIND_S.0 && votes(node)) {
                let (numbers, longest) = by_node.entry(*node).or_default();
                numbers.push(shard.shard);
                *longest = (*longest).max(*seconds);
            }
        }
    }
    let behind = by_node.into_iter().map(|(node, (numbers, seconds))| {
        (
            format!("Node {node} has been behind in {} for up to {}.", shards(&numbers), span(seconds)),
            advice,
            seconds >= BEHIND_S.1,
        )
    });
    let stays =
        |shard, node| status.cluster.shards.iter().any(|view| view.shard == shard && view.replicas.contains(node));
    let rebuilt = status.moves.iter().filter(|one| one.from.iter().any(|node| stays(one.shard, node)));
    let rebuilt: Vec<u16> = rebuilt.map(|one| one.shard).collect();
    let rebuilding =
        (!rebuilt.is_empty()).then(|| (format!("A replica of {} is being rebuilt.", shards(&rebuilt)), advice, true));
    behind.chain(rebuilding).collect()
}

/// `shard 1`, or `shards 1, 5`.
pub fn shards(numbers: &[u16]) -> String {
    let names: Vec<String> = std::collections::BTreeSet::from_iter(numbers).iter().map(ToString::to_string).collect();
    format!("{} {}", text::agree(names.len(), "shard", "shards"), names.join(", "))
}
