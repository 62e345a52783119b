//! The plan of a seed: the size of the cluster, all speeds, and the kinds and frequency of faults.
//!
//! Each seed draws its own mix (swarm testing): a run with few but severe kinds of fault reaches states that a run with
//! all kinds at once does not.

use super::faults::FAULTS;
use super::time::{FAR_CODE, FAR_MS, Span};
use moso_proto::JobState;
use moso_proto::object::{Timeout, TimeoutAction, TimeoutSince, Timeouts};
use moso_shard::jobs::Policy;
use moso_shard::jobs::leases::ExpiryPolicy;
use moso_shard::jobs::timeouts::TimeoutTable;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::sync::Arc;

fn one_of<T: Copy, const N: usize>(rng: &mut SmallRng, all: [T; N]) -> T {
    all[rng.random_range(0..N)]
}

/// Declares the plan, and how each value is drawn. Later ones may depend on earlier ones.
macro_rules! plan {
    (|$rng:ident| $($(#[$doc:meta])* $name:ident: $type:ty = $value:expr,)*) => {
        #[derive(Clone, Debug)]
        pub struct Plan { $($(#[$doc])* pub $name: $type,)* }

        impl Plan {
            pub fn draw($rng: &mut SmallRng) -> Plan {
                $(let $name: $type = $value;)*
                Plan { $($name,)* }
            }
        }
    };
}

plan! { |rng|
    nodes: usize = one_of(rng, [1, 3, 3, 3, 3, 3, 4, 4, 5, 5]),
    /// Number of replicas with which each shard is bootstrapped.
    replicas: usize = match nodes {
        1 => 1,
        3 => one_of(rng, [1, 3, 3, 3, 3]),
        5 => one_of(rng, [3, 5]),
        _ => 3,
    },
    shards: u16 = one_of(rng, [1, 1, 2, 2, 3]),
    /// Time between changes of the shards' target members; `None`: they never change.
    target_change_ms: Option<Span> = one_of(rng, [None, None, Some((500, 6_000)), Some((2_000, 20_000))]),
    /// Time until a node learns of such a change.
    meta_ms: Span = one_of(rng, [(0, 100), (0, 1_500), (100, 8_000)]),
    /// Length of the phase with faults.
    faulty_ms: u64 = rng.random_range(20_000..=70_000),
    /// Kinds of faults, and the time between two.
    faults: Vec<&'static str> = FAULTS.iter().map(|fault| fault.0).filter(|_| rng.random_bool(0.4)).collect(),
    fault_ms: Span = (300, one_of(rng, [1_500, 4_000, 12_000])),

    tick_ms: u64 = 100,
    /// Election timeout in ticks.
    election_ticks: u32 = rng.random_range(10..=20),
    /// Ticks between a leader's heartbeats.
    heartbeat_ticks: u32 = rng.random_range(2..=5),
    /// Delay between waking the reactor and its run.
    reaction_ms: Span = (0, one_of(rng, [0, 1, 5])),
    /// Maximum drift of monotonic clocks in either direction, parts per million.
    drift_ppm: i64 = one_of(rng, [0, 1_000, 50_000]),
    /// Duration of a log write with its sync.
    sync_ms: Span = one_of(rng, [(0, 1), (1, 5), (2, 60)]),
    /// The state is written once in this many turns.
    write_every: u32 = one_of(rng, [1, 4, 50]),
    /// Time between flushes of the state.
    flush_ms: Span = one_of(rng, [(200, 1_000), (500, 3_000), (3_000, 15_000)]),
    /// Log entries kept although all replicas have them.
    keep_entries: u64 = one_of(rng, [0, 0, 0, 8, 64]),
    /// Log entries that a lagging replica may keep from being truncated.
    pin_entries: u64 = one_of(rng, [0, 0, 8, 60, u64::MAX]),
    /// Bytes of recent entries that a replica keeps in memory.
    cache_bytes: usize = one_of(rng, [0, 4 << 10, 1 << 20]),
    /// Maximum bytes of entries in an append.
    append_bytes: usize = one_of(rng, [1, 2 << 10, 512 << 10]),
    /// Maximum unanswered appends per peer.
    appends: usize = one_of(rng, [1, 4, 64]),
    /// Maximum bytes of committed entries handed out at a time.
    committed_bytes: usize = one_of(rng, [1, 4 << 10, 2 << 20]),

    /// Delay of most messages.
    delay_ms: Span = one_of(rng, [(0, 1), (0, 3), (1, 20), (5, 80)]),
    /// Fraction of messages that take twenty times as long.
    slow: f64 = one_of(rng, [0.0, 0.01, 0.05]),
    /// Fraction of messages lost.
    loss: f64 = one_of(rng, [0.0, 0.0, 0.01, 0.1, 0.3]),
    /// Fraction of messages delivered twice.
    duplicates: f64 = one_of(rng, [0.0, 0.02, 0.2]),
    /// Whether messages on a link stay in order.
    ordered: bool = rng.random_bool(0.4),
    /// Time from a snapshot's checkpoint until the follower has all of it.
    snapshot_ms: Span = one_of(rng, [(1, 50), (50, 1_000), (500, 10_000)]),
    /// Fractions of snapshots lost, truncated and delivered twice.
    snapshots_lost: f64 = one_of(rng, [0.0, 0.1, 0.4]),
    snapshots_cut: f64 = one_of(rng, [0.0, 0.1, 0.4]),
    snapshots_twice: f64 = one_of(rng, [0.0, 0.3]),
    /// Fraction of snapshots during which a node crashes: the follower while restoring, or the leader when it hears
    /// that the snapshot arrived.
    snapshot_crashes: f64 = one_of(rng, [0.0, 0.1, 0.4]),

    /// Bursts of large submissions, more than a shard will queue.
    floods: bool = rng.random_bool(0.05),
    submitters: usize = rng.random_range(1..=3),
    workers: usize = if rng.random_bool(0.2) { rng.random_range(11..=16) } else { rng.random_range(2..=6) },
    /// Operators hold and release jobs while a shard is overloaded.
    operators: usize = if floods { 4 } else { usize::from(rng.random_bool(0.7)) },
    /// Pause of a submitter between steps.
    think_ms: Span = one_of(rng, [(50, 800), (300, 3_000)]),
    /// Maximum tasks of a submitter.
    tasks_max: usize = rng.random_range(10..=60),
    /// Maximum jobs of a task that lists them one by one.
    jobs_max: usize = one_of(rng, [1, 4, 12]),
    /// Maximum jobs of an array.
    array_max: u32 = one_of(rng, [4, 30, 200]),
    /// Run time of a job.
    run_ms: Span = one_of(rng, [(50, 500), (500, 5_000), (3_000, 15_000)]),
    ttl_ms: u32 = one_of(rng, [3_000, 6_000, 15_000]),
    /// Maximum jobs that a worker holds.
    room: usize = rng.random_range(1..=12),
    /// A worker goes silent once in this many steps; 0: never.
    deaths: u32 = one_of(rng, [0, 20, 60, 200]),
    /// Fraction of results that are not successes: failures, returns and the like.
    failures: f64 = one_of(rng, [0.0, 0.1, 0.4]),
    /// Fraction of calls that clients repeat after an answer, or send twice at once.
    repeats: f64 = one_of(rng, [0.0, 0.1, 0.3]),
    /// A worker reports another worker's job once in this many steps; 0: never.
    forgeries: u32 = one_of(rng, [0, 10, 40]),
    /// Grace period after the lease time.
    grace_ms: u64 = rng.random_range(500..=3_000),
    /// Threshold of the expiry breaker.
    breaker_percent: u64 = one_of(rng, [20, 50, 100]),
    /// Timeouts of the states sent and activated, s.
    timeouts_s: Option<(u64, u64)> = rng.random_bool(0.3).then(|| (rng.random_range(5..=30), rng.random_range(20..=60))),
    /// Whether there are tasks with steps, and blobs.
    workflows: bool = false,
    /// Whether disks stay slow, instead of other faults.
    slow_disks: bool = false,
    /// Whether there are periodic tasks.
    schedules: bool = false,
    /// Whether clocks are wrong by hours or years.
    wrong_clocks: bool = false,
    /// Whether nodes create their replicas of the last shard only while they run, each at its own time.
    last_is_added: bool = false,
}

impl Plan {
    /// They replace some of the plain tasks, so that a run takes no longer.
    pub fn add_workflows(&mut self) {
        self.workflows = true;
        self.tasks_max /= 3;
    }

    pub fn add_wrong_clocks(&mut self) {
        self.wrong_clocks = true;
        self.faults.retain(|fault| *fault != "wall-clock-jump");
    }

    /// Minimum time without a leader before a replica campaigns.
    pub fn election_ms(&self) -> u64 {
        u64::from(self.election_ticks) * self.tick_ms
    }

    pub fn policy(&self) -> Policy {
        let row = |(state, limit_s, action, code)| Timeout {
            state,
            label: String::new(),
            queue: String::new(),
            limit_s,
            since: TimeoutSince::Change,
            action,
            code,
        };
        let mut rows = self.timeouts_s.map_or_else(Vec::new, |(sent, activated)| {
            let fail = (JobState::Sent, sent, TimeoutAction::Fail, 102);
            vec![row(fail), row((JobState::Activated, activated, TimeoutAction::Close, 51))]
        });
        let far = [JobState::Defined, JobState::Activated, JobState::Sent, JobState::Running].map(|state| Timeout {
            since: TimeoutSince::Creation,
            ..row((state, FAR_MS / 1_000, TimeoutAction::Close, FAR_CODE.into()))
        });
        rows.extend(far.into_iter().filter(|_| self.wrong_clocks));
        Policy {
            expiry: ExpiryPolicy { grace_ms: self.grace_ms, breaker_percent: self.breaker_percent },
            timeouts: Arc::new(TimeoutTable::new(&Timeouts { rows }, |_| None)),
            downtimes: Arc::default(),
        }
    }
}
