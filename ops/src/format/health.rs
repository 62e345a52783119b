//! What is wrong with a cluster, in words.

use super::storage;
use super::text;
use moso_proto::health::{CERTIFICATE_WARNING_MS, NodeHealth, Status};
use moso_proto::homes::Handover;
use moso_proto::view::NodeView;
use serde::Serialize;

const DAY_MS: u64 = 24 * 3_600_000;
/// A clock that is further off is named, ms.
pub const CLOCK_OFF_MS: u64 = 2_000;
const MOVE_SLOW_S: u64 = 1_800;
/// A node that has started connects to the others within this time.
const CONNECT_S: u64 = 5;
const REPLACE: &str = "Check its disk, and replace the node with `moso cluster replace-host`.";
pub const RENEW: &str = "Run `moso cluster renew DIR --deploy` on the machine that has the cluster directory.";

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Problem {
    /// What is wrong.
    pub text: String,
    /// What to do.
    pub advice: String,
    /// Whether it does harm already.
    pub urgent: bool,
}

impl Problem {
    pub fn urgent(text: String, advice: &str) -> Problem {
        Problem { text, advice: advice.to_owned(), urgent: true }
    }
}

/// The problems of nodes and shards.
pub fn problems(status: &Status) -> Vec<Problem> {
    let cluster = &status.cluster;
    let now_ms = status.time_ms;
    let mut found: Vec<_> = cluster.nodes.iter().flat_map(|node| of_node(node, &status.of(node.id), now_ms)).collect();
    let authority = status.health.iter().filter_map(|health| health.authority_end_ms).min();
    found.extend(authority.and_then(|end_ms| ending("The CA certificate", end_ms, now_ms, RENEW)));
    found.extend(of_links(status));
    let disks = cluster.nodes.iter().flat_map(|node| storage::of_disk(node, &status.of(node.id)));
    found.extend(
        disks
            .chain(storage::of_replicas(status))
            .chain(storage::of_failed_payloads(status))
            .map(|(text, advice, urgent)| Problem { text, advice: advice.into(), urgent }),
    );
    for one in status.moves.iter().filter(|one| one.is_stuck || one.age_s >= MOVE_SLOW_S) {
        let age = text::span_ms(one.age_s.saturating_mul(1_000));
        found.push(Problem {
            text: format!("The move of shard {} began {age} ago and is still waiting: {}.", one.shard, one.waits_for),
            advice: format!("Fix that, or run `moso cluster cancel-move {}`.", one.shard),
            urgent: one.is_stuck,
        });
    }
    let lost = cluster.shards.iter().filter(|shard| shard.leader == 0).count();
    if lost > 0 {
        found.push(Problem {
            text: format!(
                "{lost} of {} {} blocked.",
                text::counted(cluster.shards.len(), "shard"),
                text::agree(lost, "has no leader: its jobs are", "have no leader: their jobs are")
            ),
            advice: match cluster.nodes.iter().all(|node| node.up) {
                true => "All nodes are up, so an election should end within seconds. If this lasts, check the nodes' \
                         disks, load and connections to each other."
                    .into(),
                false => "Start the nodes that are down: a shard needs a majority of its replicas.".into(),
            },
            urgent: true,
        });
    }
    found.extend(of_handover(status));
    found
}

/// A handover needs the meta group and both homes. A cluster's first one needs every shard.
fn of_handover(status: &Status) -> Option<Problem> {
    let Handover { range, from } = status.homes.handover?;
    let to = status.homes.of(range.first);
    let leaderless = status.cluster.shards.iter().filter(|view| view.leader == 0).map(|view| view.shard);
    let missing: Vec<u16> = leaderless.filter(|shard| from.is_none_or(|from| [0, from, to].contains(shard))).collect();
    let text = match from {
        _ if missing.is_empty() => return None,
        None => "The queues cannot get their first home until every shard has a leader.".to_owned(),
        Some(from) => format!(
            "A home cannot finish moving from shard {from} to shard {to}, because {} {} no leader.",
            storage::shards(&missing),
            text::agree(missing.len(), "has", "have")
        ),
    };
    Some(Problem::urgent(text, "Meanwhile, submissions with a unique key or a chosen ID may fail."))
}

fn of_links(status: &Status) -> Vec<Problem> {
    let nodes = status.cluster.nodes.iter().filter(|node| node.up && node.uptime_s >= CONNECT_S);
    let up: Vec<u32> = nodes.map(|node| node.id).collect();
    let of = |&node: &u32| {
        let NodeHealth { disconnected, unreached, .. } = status.of(node);
        let broken = up.iter().filter(|other| disconnected.contains(other) || unreached.contains(other));
        let names: Vec<String> = broken.map(|other| format!("node {other}")).collect();
        let advice = "Check that firewalls allow the peer port (7401 by default). If a node rejects the connection, \
         its log shows why.";
        (!names.is_empty())
            .then(|| Problem::urgent(format!("Node {node} cannot connect to {}.", names.join(", ")), advice))
    };
    up.iter().filter_map(of).collect()
}

fn of_node(node: &NodeView, health: &NodeHealth, now_ms: u64) -> Vec<Problem> {
    let id = node.id;
    let faults = [
        (!node.up, "does not answer", "Run `moso doctor` on its machine."),
        (node.disk_stuck, "has an unresponsive disk", "Check the kernel log on its machine."),
        (
            node.damaged_replicas.iter().any(|shard| *shard > 0),
            "has damaged replicas",
            "Each replica is rebuilt once its shard has a healthy majority on other nodes. Check the node's disk.",
        ),
        (node.damaged_replicas.contains(&0), "has a damaged replica of the cluster metadata", REPLACE),
        (
            health.log_damage.is_some(),
            "has a damaged Raft log, and may not start again",
            "Keep it running while it retires the damaged file. If this lasts for over ten minutes, replace the node \
             with `moso cluster replace-host`.",
        ),
        (
            node.up && health.damaged_bodies > 0,
            "has damaged job bodies, and has found no sound copy yet",
            "It fetches them from other replicas, so start any nodes that are down. Check this node's disk.",
        ),
        (
            node.up && health.config_fails,
            "has a mistake in its configuration or files, and may not start again",
            "Run `moso doctor` on its machine.",
        ),
        (
            node.up && !health.stale_replicas.is_empty(),
            "has lost writes that it had acknowledged",
            "Its disk may have been restored from an older copy. The node will catch up once the other nodes \
             are running.",
        ),
        (
            node.up && health.history_fails,
            "cannot write the job history",
            "See the node's log for the cause. Ended jobs stay on the disks until the history has them, unless you \
             remove them with `moso delete --force`.",
        ),
    ];
    let problem = |what: &str, advice: &str, urgent| Problem {
        text: format!("Node {id} {what}."),
        advice: advice.to_owned(),
        urgent,
    };
    let mut found: Vec<_> =
        faults.iter().filter(|(is, ..)| *is).map(|(_, what, advice)| problem(what, advice, true)).collect();
    for task in health.failing_tasks.iter().filter(|_| node.up) {
        let advice = "The node restarts the task automatically. This is a bug: please report it with the node's log.";
        found.push(problem(&format!("has a failing background task, {task:?}"), advice, true));
    }
    if health.lost_bodies > 0 {
        let what =
            format!("has lost {} damaged job bodies, whose jobs fail if they have yet to run", health.lost_bodies);
        found.push(problem(&what, "Its log has their IDs. Check its disk.", false));
    }
    if node.up && health.is_disk_slow && !node.disk_stuck {
        let what = format!("has a slow disk: a write takes {} ms or more", health.write_best_ms);
        found.push(problem(
            &what,
            "Check whether the disk is failing, throttled or shared with other programs.",
            false,
        ));
    }
    if node.up && health.is_starved {
        found.push(problem(
            "is short of CPU, so the jobs of dead workers restart late",
            "Give it more CPU, or stop other programs on its machine.",
            false,
        ));
    }
    let certificate = format!("The certificate of node {id}");
    found.extend(health.certificate_end_ms.and_then(|end_ms| ending(&certificate, end_ms, now_ms, RENEW)));
    if let Some(off) = clock(health).filter(|_| node.up) {
        found.push(problem(&format!("has a clock that is {off}"), "Check time synchronization on its machine.", false));
    }
    found
}

/// The problem of something that ends within the time of warning.
pub fn ending(what: &str, end_ms: u64, now_ms: u64, advice: &str) -> Option<Problem> {
    let urgent = end_ms < now_ms;
    let text = match urgent {
        true => format!("{what} expired at {}.", text::time(end_ms)),
        false => format!("{what} expires in {}, at {}.", left(end_ms, now_ms), text::time(end_ms)),
    };
    (end_ms < now_ms.saturating_add(CERTIFICATE_WARNING_MS)).then(|| Problem { text, advice: advice.into(), urgent })
}

/// The time until an end.
pub fn left(end_ms: u64, now_ms: u64) -> String {
    match end_ms.checked_sub(now_ms) {
        None => "expired".into(),
        Some(ms) if ms >= 2 * DAY_MS => format!("{} days", ms / DAY_MS),
        Some(ms) => text::span_ms(ms.div_ceil(1_000).max(1) * 1_000),
    }
}

/// How long a node's certificate lasts; empty if that is not known.
pub fn certificate(status: &Status, node: &NodeView) -> String {
    status.of(node.id).certificate_end_ms.map(|end_ms| left(end_ms, status.time_ms)).unwrap_or_default()
}

/// The state of a node's clock; empty if it is not known.
pub fn clock_of(status: &Status, node: &NodeView) -> String {
    let health = status.of(node.id);
    health.clock_off_ms.filter(|_| node.up).map(|_| clock(&health).unwrap_or("right".into())).unwrap_or_default()
}

fn clock(health: &NodeHealth) -> Option<String> {
    health.clock_off_ms.filter(|off_ms| off_ms.unsigned_abs() > CLOCK_OFF_MS).map(offset)
}

/// How far a clock is off, to the second.
pub fn offset(off_ms: i64) -> String {
    let span = text::span_ms((off_ms.unsigned_abs() + 500) / 1_000 * 1_000);
    format!("{span} {}", if off_ms > 0 { "ahead" } else { "behind" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::homes::{Homes, Range};
    use moso_proto::view::{Cluster, ShardView};

    #[test]
    fn a_failing_background_task_is_urgent() {
        let nodes = vec![NodeView { id: 2, up: true, ..NodeView::default() }];
        let mut health = NodeHealth::default();
        (health.node, health.failing_tasks) = (2, vec!["notifications".into()]);
        let found = problems(&Status::new(Cluster { nodes, ..Cluster::default() }, 0, vec![health]));
        let found: Vec<_> = found.iter().map(|problem| (problem.text.as_str(), problem.urgent)).collect();
        assert_eq!(found, [(r#"Node 2 has a failing background task, "notifications"."#, true)]);
    }

    #[test]
    fn an_owner_is_named_before_the_quota_of_payloads_is_full() {
        let mut status = Status::default();
        for (owner, mib) in [("ann", 9), ("bob", 10)] {
            let mut kept = moso_proto::health::FailedPayloads::default();
            (kept.owner, kept.bytes, kept.limit_bytes) = (owner.into(), mib << 20, 10 << 20);
            status.failed_payloads.push(kept);
        }
        let [ann, bob] = &problems(&status)[..] else { panic!("expected two problems") };
        assert!(!ann.urgent && ann.text.contains("user ann") && ann.text.contains("will be refused"), "{ann:?}");
        assert!(bob.urgent && bob.text.contains("are refused"), "{bob:?}");
    }

    #[test]
    fn only_nodes_that_are_down_are_to_be_started() {
        let found = |up| {
            let nodes = vec![NodeView { id: 1, up, ..NodeView::default() }];
            let mut health = NodeHealth::default();
            (health.node, health.is_disk_slow, health.write_best_ms) = (1, true, 700);
            let cluster = Cluster { nodes, shards: vec![Default::default()], ..Cluster::default() };
            problems(&Status::new(cluster, 0, vec![health]))
        };
        assert!(found(false)[1].advice.starts_with("Start the nodes that are down"));
        assert_eq!(found(true)[0].text, "Node 1 has a slow disk: a write takes 700 ms or more.");
        assert!(found(true)[1].advice.starts_with("All nodes are up"));
    }

    #[test]
    fn a_handover_is_reported_if_a_shard_that_it_needs_has_no_leader() {
        let found = |homes: &Homes, lost: &[u16]| {
            let view = |shard| ShardView { shard, leader: u32::from(!lost.contains(&shard)), ..ShardView::default() };
            let mut status = Status::default();
            (status.cluster.shards, status.homes) = ((0..=3).map(view).collect(), homes.clone());
            problems(&status).into_iter().map(|problem| problem.text).find(|text| text.contains("home"))
        };
        let first = Homes::default();
        let moving = first.settled().moved(Range { first: 10, last: 19 }, 3).unwrap();
        assert_eq!([found(&first, &[]), found(&moving, &[2]), found(&moving.settled(), &[1, 3])], [None, None, None]);
        assert!(found(&first, &[2]).unwrap().contains("every shard"));
        assert!(found(&moving, &[0, 1, 2]).unwrap().contains("shards 0, 1 have no leader"));
        assert_eq!(
            found(&moving, &[3]).unwrap(),
            "A home cannot finish moving from shard 1 to shard 3, because shard 3 has no leader."
        );
    }

    #[test]
    fn ends_and_clocks_name_their_node() {
        let nodes = (1..=4).map(|id| NodeView { id, up: true, ..NodeView::default() }).collect();
        let health = [(1, 131, 40), (2, 110, 0), (3, 99, -3_600_000)].map(|(node, day, off_ms)| {
            let mut health = NodeHealth::default();
            (health.node, health.certificate_end_ms, health.clock_off_ms) = (node, Some(day * DAY_MS), Some(off_ms));
            health
        });
        let status = Status::new(Cluster { nodes, ..Cluster::default() }, 100 * DAY_MS, health.to_vec());
        let found: Vec<_> = problems(&status).into_iter().map(|problem| (problem.text, problem.urgent)).collect();
        let wanted = [
            ("The certificate of node 2 expires in 10 days, at 1970-04-21T00:00:00Z.", false),
            ("The certificate of node 3 expired at 1970-04-10T00:00:00Z.", true),
            ("Node 3 has a clock that is 1h behind.", false),
        ];
        assert_eq!(found, wanted.map(|(text, urgent)| (text.to_owned(), urgent)));
        assert_eq!(certificate(&status, &status.cluster.nodes[3]), "", "a node that has not reported");
    }
}
