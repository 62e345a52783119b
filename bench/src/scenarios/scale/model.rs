//! The formula: how busy each resource of the busiest node is at a rate of jobs. The highest rate is the one at which
//! the first of them is full.

use super::costs::Costs;
use crate::args::Scale;

/// Commands of a batch of jobs: submit, lease, report.
const STEPS: f64 = 3.0;
const TICKS_PER_S: f64 = 10.0;
/// A leader's heartbeats to a follower: a probe on every tick, and one every three ticks.
const RAFT_BEATS_PER_S: f64 = TICKS_PER_S + TICKS_PER_S / 3.0;
/// A node sends a full report this often, and announces at once which queues have changed.
const HINTS_PER_S: f64 = 10.0;
/// The number of nodes that receive a hint at a time, and the time within which each receives a full report
/// (`node/queue/src/dispatch/spread`).
const HINT_FANOUT: f64 = 3.0;
const HINT_CYCLE_S: f64 = 1.8;
/// Calls at the leader of a busy shard, unless `--in-flight` says otherwise. Three entries share them.
const CALLS_PER_SHARD: f64 = 16.0;
const ENTRIES_OPEN: f64 = 3.0;
/// Appends that may wait for the disk (`UNPERSISTED_MAX` in `node/shard/src/limits.rs`).
const APPENDS_OPEN: f64 = 2.0;
/// Time until another replica is elected: 20 to 40 ticks.
const ELECTION_S: f64 = 4.0;
/// The node's limits: the maximum number of its worker sessions, and of nodes in a cluster.
const SESSIONS_MAX: f64 = 200_000.0;
const MEMBERS_MAX: f64 = 1_000.0;

/// Where the search for the highest rate ends when the costs bound none.
const RATE_MAX: f64 = 1e12;

pub struct Model<'a> {
    nodes: f64,
    shards: f64,
    args: &'a Scale,
    costs: &'a Costs,
    /// Shards led and followed by each reactor of each node.
    reactors: Vec<Vec<(f64, f64)>>,
    /// Highest number of shards led by a node, and of replicas on a node.
    led: f64,
    replicas: f64,
}

/// CPU, in cores, and bytes on the network of what nodes tell each other.
struct Hints {
    cores: f64,
    bytes_per_s: f64,
}

impl<'a> Model<'a> {
    pub fn new(nodes: u32, shards: u16, args: &'a Scale, costs: &'a Costs) -> Self {
        let reactors = placement(nodes as usize, shards.into(), args);
        let most = |of: fn(&(f64, f64)) -> f64| {
            reactors.iter().map(|node: &Vec<_>| node.iter().map(of).sum()).fold(0.0, f64::max)
        };
        let (led, replicas) = (most(|shards| shards.0), most(|shards| shards.0 + shards.1));
        Model { nodes: nodes.into(), shards: shards.into(), args, costs, led, replicas, reactors }
    }

    /// The used part of each resource at `rate` jobs a second, the fullest first.
    pub fn used(&self, rate: f64) -> Vec<(&'static str, f64)> {
        let args = self.args;
        let reactors: Vec<f64> =
            self.reactors.iter().flatten().map(|&shards| self.reactor_us(shards, rate) / 1e6).collect();
        let per_node = reactors.len() / self.reactors.len();
        let (api, log) = (self.api_cores(rate), self.syncs_per_s(rate) * self.costs.write_us / 1e6);
        let mut used = vec![("disk", self.disk_bytes_per_s(rate) / (args.disk_mb * 1e6))];
        if args.one_machine {
            let generator = STEPS * self.costs.generator_call_us / self.batch() + self.costs.generator_job_us;
            let all = reactors.iter().sum::<f64>() + self.nodes * (api + log) + rate * generator / 1e6;
            used.push(("cores", all / f64::from(args.cores)));
        } else {
            let node = reactors.chunks(per_node).map(|node| node.iter().sum()).fold(0.0, f64::max);
            used.push(("cores", (node + api + log) / f64::from(args.cores)));
            used.push(("network", self.network_bytes_per_s(rate) / (args.line_gbit * 1e9 / 8.0)));
            used.push(("busiest reactor", reactors.iter().copied().fold(0.0, f64::max)));
            used.push(("API threads", api / f64::from((args.cores / 2).clamp(1, 256))));
            used.push(("log writer", log));
        }
        if let Some(in_flight) = args.in_flight {
            let life_s = STEPS * (self.commit_ms() / 1e3 + 2.0 * args.latency_us / 1e6);
            used.push(("batches under way", rate / self.batch() * life_s / f64::from(in_flight)));
        }
        used.sort_by(|a, b| b.1.total_cmp(&a.1));
        used
    }

    /// `None`: the cluster is overloaded even without new jobs.
    pub fn highest_rate(&self) -> Option<f64> {
        let fits = |rate: f64| self.used(rate)[0].1 <= 1.0;
        let (mut low, mut high) = (0.0, 1.0);
        while fits(high) && high < RATE_MAX {
            (low, high) = (high, high * 2.0);
        }
        for _ in 0..40 {
            let middle = (low + high) / 2.0;
            if fits(middle) { low = middle } else { high = middle }
        }
        fits(0.0).then_some(low)
    }

    /// CPU time of all nodes for a job.
    pub fn cpu_us_per_job(&self, rate: f64) -> f64 {
        let reactors: f64 = self.reactors.iter().flatten().map(|&shards| self.reactor_us(shards, rate)).sum();
        let log_us = self.syncs_per_s(rate) * self.costs.write_us;
        (reactors + self.nodes * (self.api_cores(rate) * 1e6 + log_us)) / rate
    }

    /// Time until an entry is on the disks of a majority.
    pub fn commit_ms(&self) -> f64 {
        let way_us = if self.copies() > 1.0 { 2.0 * self.args.latency_us } else { 0.0 };
        (way_us + self.costs.write_us + self.costs.sync_us) / 1e3
    }

    /// Longest time until the shards of a dead node give out leases again.
    pub fn failover_s(&self) -> f64 {
        let jobs = (self.args.running + self.args.queued) / self.shards;
        ELECTION_S + jobs * self.costs.takeover_job_us / 1e6
    }

    pub fn memory_gb(&self) -> f64 {
        let (c, args) = (self.costs, self.args);
        let jobs = (args.running + args.queued) / self.shards * self.replicas;
        let entries = self.shards * (1.0 + self.queues_with_work()) + 4.0 * self.nodes * (args.queues + args.users);
        let bytes = c.node_bytes
            + self.replicas * c.replica_bytes
            + jobs * c.job_bytes
            + args.workers / self.nodes * c.session_bytes
            + 2.0 * (self.nodes - 1.0) * c.connection_bytes
            + entries * c.hint_entry_bytes;
        bytes / 1e9
    }

    /// Limits that a cluster of this size breaks, whatever its rate.
    pub fn obstacles(&self) -> Vec<String> {
        let (sessions, memory_gb) = (self.args.workers / self.nodes, self.memory_gb());
        let mut found = Vec::new();
        if self.nodes > MEMBERS_MAX {
            found.push(format!("{} nodes; the maximum is {MEMBERS_MAX}", self.nodes));
        }
        if sessions > SESSIONS_MAX {
            found.push(format!("{sessions:.0} worker sessions per node; the maximum is {SESSIONS_MAX}"));
        }
        if memory_gb > self.args.memory_gb {
            found.push(format!("{memory_gb:.1} GB of memory per node; each node has only {} GB", self.args.memory_gb));
        }
        found
    }

    fn batch(&self) -> f64 {
        self.args.batch.into()
    }

    fn heartbeat_s(&self) -> f64 {
        self.args.heartbeat.as_secs_f64().max(0.001)
    }

    fn copies(&self) -> f64 {
        f64::from(self.args.replicas).min(self.nodes)
    }

    /// Raft entries of a shard a second. Commands gather while appends wait for the disk, and while the shard is busy.
    fn entries_per_s(&self, rate: f64) -> f64 {
        let commands = STEPS * rate / self.batch() / self.shards;
        let waiting_s = 1.5 * (self.costs.write_us + self.costs.sync_us) / 1e6 / APPENDS_OPEN;
        let calls = self.args.in_flight.map_or(CALLS_PER_SHARD, |all| f64::from(all) / self.shards);
        commands / (1.0 + commands * waiting_s).max(calls / ENTRIES_OPEN)
    }

    /// A sync covers everything that was written during the one before.
    fn syncs_per_s(&self, rate: f64) -> f64 {
        let appends = self.replicas * self.entries_per_s(rate);
        appends / (1.0 + appends * (self.costs.write_us + self.costs.sync_us) / 1e6)
    }

    fn reactor_us(&self, (led, followed): (f64, f64), rate: f64) -> f64 {
        let c = self.costs;
        let (jobs, replicas) = (STEPS * rate / self.shards, led + followed);
        let raft_beats = RAFT_BEATS_PER_S * (led * (self.copies() - 1.0) + followed);
        let beats = self.args.running / self.heartbeat_s();
        replicas * (jobs / self.batch() * c.command_us + self.entries_per_s(rate) * c.entry_us)
            + jobs * (led * c.job_leader_us + followed * c.job_follower_us)
            + led / self.shards * (self.beat_parts_per_s() * c.part_us + beats * c.beat_us)
            + (replicas * TICKS_PER_S + raft_beats) * c.tick_us
    }

    fn beats_per_s(&self) -> f64 {
        if self.args.running == 0.0 { 0.0 } else { self.args.workers / self.heartbeat_s() }
    }

    /// A worker's heartbeat is split over the shards of its jobs. This is the expected number of parts.
    fn beat_parts_per_s(&self) -> f64 {
        self.beats_split_over(self.shards)
    }

    /// The parts for the shards that one node leads share a call.
    fn beat_calls_per_s(&self) -> f64 {
        self.beats_split_over(self.nodes.min(self.shards))
    }

    fn beats_split_over(&self, places: f64) -> f64 {
        let jobs = self.args.running / self.args.workers;
        self.beats_per_s() * places * (1.0 - (1.0 - 1.0 / places).powf(jobs))
    }

    /// Queues with waiting jobs in a shard.
    fn queues_with_work(&self) -> f64 {
        self.args.queues * (1.0 - (-self.args.queued / (self.shards * self.args.queues)).exp())
    }

    /// Part of the requests that reach the busiest node.
    fn busiest(&self) -> f64 {
        (1.0 / self.nodes).max(self.led / self.shards)
    }

    /// Leases and reports that a node passes on. Workers are served from the node's own shards while those have work.
    fn calls_away_per_s(&self, rate: f64) -> f64 {
        let all_away = (self.nodes - 1.0) / self.nodes;
        let away = if self.args.queued > 0.0 { 1.0 - (self.shards / self.nodes).min(1.0) } else { all_away };
        (STEPS - 1.0) * rate / self.batch() * away * self.busiest()
    }

    /// The same with heartbeats.
    fn forwarded_per_s(&self, rate: f64) -> f64 {
        let away = (self.nodes - 1.0) / self.nodes;
        self.calls_away_per_s(rate) + self.beat_calls_per_s() * away * self.busiest()
    }

    fn api_cores(&self, rate: f64) -> f64 {
        let c = self.costs;
        let frames = |messages: f64| messages / (1.0 + messages * c.coalesce_us / 1e6);
        let (followers, others) = (self.copies() - 1.0, self.nodes - 1.0);
        let (appends, forwarded) = (self.led * self.entries_per_s(rate), 2.0 * self.forwarded_per_s(rate));
        // Reactors and log writers send Raft's messages themselves; only reading them is charged here.
        let raft_frames = followers * (frames(appends) + if self.led > 0.0 { RAFT_BEATS_PER_S } else { 0.0 });
        let messages = followers * (appends + self.led * RAFT_BEATS_PER_S) + forwarded;
        let other_frames = if others > 0.0 { others * frames(forwarded / others) } else { 0.0 };
        let batches = rate / self.batch() / self.nodes;
        // A lease request looks for its queue in every shard, and again for the next request that waits.
        let look_us = self.shards * (1.0 + (1.0 + self.queues_with_work()).log2()) * c.scan_entry_us;
        // An update about a new job wakes one waiting request on each node that is told; all but one find nothing.
        let woken = (self.args.idle_workers / self.args.queues / self.nodes).min(1.0) * others.min(HINT_FANOUT);
        let us = STEPS * batches * (c.call_us + self.batch() * c.call_job_us)
            + self.beats_per_s() / self.nodes * c.beat_call_us
            + (raft_frames + other_frames) * c.frame_us
            + messages * c.message_us
            + batches * (2.0 * look_us + woken * (look_us + 2.0 * (c.frame_us + c.message_us)));
        us / 1e6 + self.hints(rate).cores
    }

    fn hints(&self, rate: f64) -> Hints {
        let c = self.costs;
        let peers = (self.nodes - 1.0).min(self.args.hint_receivers.into());
        let receivers = peers.min(HINT_FANOUT);
        let led = self.shards / self.nodes;
        let entries = led * (1.0 + self.queues_with_work());
        let usage = self.args.queues + self.args.users;
        let (hint_us, sum_us) = (entries * c.hint_entry_us, (1.0 + peers) * usage * c.usage_entry_us);
        // Making hints may take a maximum of a fiftieth of the time.
        let all_per_s = HINTS_PER_S.min(1e6 / (50.0 * (hint_us + sum_us)).max(1.0));
        // Reports go to the peers in rotation. A node that makes fewer of them sends each to more peers.
        let reports_per_s = (receivers * HINTS_PER_S).max(peers / HINT_CYCLE_S).min(peers * all_per_s);
        // A queue changes when a batch comes and when it is taken. Changes leave together, spaced, one task sends them.
        let changes = 2.0 * rate / self.batch() / self.nodes.min(self.shards);
        let spacing_s = self.args.hint_spacing.as_secs_f64() + receivers * c.frame_us / 2e6;
        let updates_per_s = changes / (1.0 + changes * spacing_s);
        let us = all_per_s * (sum_us + hint_us)
            + reports_per_s * (c.frame_us + hint_us)
            + receivers * (updates_per_s * c.frame_us + changes * c.hint_entry_us);
        let hint_bytes = c.wire_frame_bytes
            + led * (c.wire_hint_shard_bytes + self.queues_with_work() * c.wire_hint_entry_bytes)
            + usage * c.wire_usage_entry_bytes;
        let update_bytes = updates_per_s * c.wire_frame_bytes + changes * c.wire_hint_entry_bytes;
        Hints { cores: us / 1e6, bytes_per_s: reports_per_s * hint_bytes + receivers * update_bytes }
    }

    fn disk_bytes_per_s(&self, rate: f64) -> f64 {
        let replicas = if self.args.one_machine { self.shards * self.copies() } else { self.replicas };
        // A body is written only to the log.
        let job = (self.costs.disk_job_bytes + self.args.body as f64 - 1_024.0).max(0.0);
        rate / self.shards * replicas * job
    }

    /// Out of the busiest node; about as many bytes come in.
    fn network_bytes_per_s(&self, rate: f64) -> f64 {
        let (c, body, followers) = (self.costs, self.args.body as f64, self.copies() - 1.0);
        let led = rate * self.led / self.shards;
        let to_followers = led * followers * (body + STEPS * c.wire_job_bytes);
        let entries = self.led * followers * self.entries_per_s(rate) * c.wire_frame_bytes;
        let to_workers = rate / self.nodes * (body + c.wire_job_bytes);
        let forwarded = self.calls_away_per_s(rate) / 2.0 * self.batch() * (body + 2.0 * c.wire_job_bytes);
        let raft = self.led * followers * 2.0 * RAFT_BEATS_PER_S * c.wire_raft_bytes;
        let beats = self.args.running / self.heartbeat_s() * c.wire_beat_bytes;
        let heartbeats = (beats + self.beat_parts_per_s() * c.wire_frame_bytes) / self.nodes;
        to_followers + entries + to_workers + forwarded + raft + heartbeats + self.hints(rate).bytes_per_s
    }
}

/// Shards led and followed by each reactor of each node, placed as the nodes do when they bootstrap a cluster.
fn placement(nodes: usize, shards: usize, args: &Scale) -> Vec<Vec<(f64, f64)>> {
    let reactors = (args.cores as usize / 4).clamp(1, 8);
    let mut placed = vec![vec![(0.0, 0.0); reactors]; nodes];
    for index in 0..shards {
        let reactor = match args.spread_reactors {
            true => index % nodes + index / nodes,
            false => ((index as u32 + 1).wrapping_mul(0x9e37_79b9) >> 16) as usize,
        };
        for replica in 0..nodes.min(args.replicas as usize) {
            let (led, followed) = &mut placed[(index + replica) % nodes][reactor % reactors];
            *(if replica == 0 { led } else { followed }) += 1.0;
        }
    }
    placed
}
