//! A deterministic simulator of shards: nodes with several replicas, their disks, clocks and network, and the clients,
//! on one thread, in virtual time, from one seed. The same seed gives the same run, event by event.
//!
//! `moso-shard`'s core (Raft, leases, batching) and `moso-queue`'s machine and ready index are real, and run in the
//! same order as in the node's reactor. All I/O, clocks and randomness are simulated.
//!
//! ```text
//! plan.rs faults.rs      the plan of a seed: sizes, speeds, kinds of fault; what the faults do
//! clocks.rs time.rs      clocks that are wrong by hours or years; shared times
//! slow_disks.rs          disks that stay slow, and the checks that shards have leaders meanwhile
//! env.rs network.rs      virtual time, randomness, scheduled events, links
//! log.rs state.rs        disks: a crash loses unsynced writes and unflushed batches
//! node.rs local.rs group.rs group/         the reactor's loop, a node's replicas, a shard's turn, snapshots
//! meta.rs placement.rs     the target members of the shards, and their changes
//! calls.rs submitter.rs worker.rs operator.rs history.rs      clients, and what they were told
//! workflows/             tasks with steps, effects and blobs: their clients and checks
//! growth/                a run of its own: how a cluster adds shards
//! homes/                 a run of its own: how unique keys and repeats stay right while homes move
//! membership/            a run of its own: how replicas move between nodes
//! oracle.rs oracle/ gates.rs rules.rs members_log.rs stored.rs watch.rs leaderships.rs violation.rs    the invariants
//! trace.rs coverage.rs trim.rs      the record of a run, counts, and minimising a failing plan
//! world.rs     the run: first faults, then a calm phase in which all work must get done
//! ```

mod calls;
mod clocks;
mod coverage;
mod env;
mod faults;
mod gates;
mod group;
pub mod growth;
mod history;
pub mod homes;
mod leaderships;
mod local;
mod log;
mod members_log;
pub mod membership;
mod meta;
mod network;
mod node;
mod objects;
mod operator;
mod oracle;
mod placement;
mod plan;
mod rules;
mod slow_disks;
mod state;
mod stored;
mod submitter;
mod time;
mod trace;
mod trim;
pub mod violation;
mod watch;
mod worker;
mod workflows;
mod world;

use calls::Client;
pub use coverage::Coverage;
use history::History;
use meta::Meta;
use network::Network;
use node::Node;
use plan::Plan;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use trace::Trace;
use violation::{Check, Violation};
use watch::Watch;

pub use trim::minimise;

/// Events act on the whole world, which contains the queue of events. So these three types are defined together.
type Event = Box<dyn FnOnce(&mut World) -> Check>;

/// Virtual time, randomness and scheduled events.
struct Env {
    /// True time since the start, ms. No node sees it.
    now_ms: u64,
    /// The only source of randomness.
    rng: SmallRng,
    plan: Plan,
    /// Links and their cuts.
    net: Network,
    /// The target members of the shards.
    meta: Meta,
    reports: group::steering::Reports,
    /// Faults have ended, and clients behave.
    calm: bool,
    /// How wrong the clock is by which clients choose ids, ms.
    id_offset_ms: i64,
    trace: Trace,
    cover: Coverage,
    /// What clients were told.
    history: History,
    queue: BTreeMap<(u64, u64), Event>,
    /// The last number given to an event or a request.
    number: u64,
}

/// Everything that is simulated.
struct World {
    env: Env,
    watch: Watch,
    nodes: Vec<Node>,
    clients: Vec<Box<dyn Client>>,
    acked_before_calm: usize,
    over: bool,
}

/// A run: a seed, and what is trimmed from its plan.
#[derive(Clone, Debug, Default)]
pub struct Case {
    pub seed: u64,
    /// Changes the random choices of the run, but not the plan.
    pub salt: u64,
    /// Names of the trims.
    pub trims: Vec<String>,
}

impl Case {
    /// The untrimmed run of a seed.
    pub fn of(seed: u64) -> Case {
        Case { seed, ..Case::default() }
    }

    /// Draws the plan. Also returns the random number generator for the run.
    fn draw(&self) -> (Plan, SmallRng) {
        let mut rng = SmallRng::seed_from_u64(self.seed);
        let mut plan = Plan::draw(&mut rng);
        // Not drawn, so that the other seeds run as they did when they found a bug.
        if self.seed % 3 == 1 {
            plan.add_workflows();
        }
        if self.seed % 5 == 4 {
            plan.add_wrong_clocks();
        }
        plan.schedules = matches!(self.seed % 10, 3 | 4);
        plan.last_is_added = self.seed % 11 == 3 && plan.replicas >= 3;
        if self.seed % 1_000 >= 900 {
            plan.add_slow_disks();
        }
        for what in &self.trims {
            trim::apply(&mut plan, what);
        }
        if self.salt > 0 {
            rng = SmallRng::seed_from_u64(self.seed ^ self.salt << 48);
        }
        (plan, rng)
    }

    /// Whether the last trim changed the plan.
    fn is_smaller(&self) -> bool {
        let Some((last, before)) = self.trims.split_last() else { return false };
        let (mut plan, _) = Case { trims: before.to_vec(), ..self.clone() }.draw();
        trim::apply(&mut plan, last)
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--seed {}", self.seed)?;
        if self.salt > 0 {
            write!(f, " --salt {}", self.salt)?;
        }
        if !self.trims.is_empty() {
            write!(f, " --trim {}", self.trims.join(","))?;
        }
        Ok(())
    }
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub seed: u64,
    /// Hash of all events.
    pub hash: u64,
    pub events: u64,
    /// Length of the run in virtual time, ms.
    pub virtual_ms: u64,
    pub coverage: Coverage,
    pub failure: Option<Failure>,
}

/// An invariant was violated, or the code under test panicked.
#[derive(Debug)]
pub struct Failure {
    case: Case,
    violation: Violation,
    plan: String,
    tail: String,
}

impl Failure {
    pub fn invariant(&self) -> &'static str {
        self.violation.invariant
    }

    pub fn summary(&self) -> String {
        format!("seed {}: {}: {}", self.case.seed, self.violation.invariant, self.violation.detail)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.tail)?;
        writeln!(f, "plan: {}", self.plan)?;
        writeln!(f, "{}", self.summary())?;
        write!(f, "again: cargo run --release -p moso-tests -- simulate {} --verbose", self.case)
    }
}

/// Runs a seed; `verbose` prints every event.
pub fn run(seed: u64, verbose: bool) -> Outcome {
    run_case(&Case::of(seed), verbose)
}

/// Runs a seed, perhaps trimmed.
pub fn run_case(case: &Case, verbose: bool) -> Outcome {
    let (plan, rng) = case.draw();
    let mut world = World::new(rng, plan, verbose);
    let plan = format!("{:?}", world.env.plan);
    if verbose {
        println!("plan: {plan}");
    }
    let result = catch_unwind(AssertUnwindSafe(|| world.run())).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(Violation { invariant: "no panic", detail: text.unwrap_or_default() })
    });
    let env = &world.env;
    Outcome {
        seed: case.seed,
        hash: env.trace.hash(),
        events: env.trace.events,
        virtual_ms: env.now_ms,
        coverage: env.cover.clone(),
        failure: result.err().map(|violation| Failure { case: case.clone(), violation, plan, tail: env.trace.tail() }),
    }
}

/// Replica id: the node, and an incarnation that is unique across all shards.
fn peer_at(node: usize, incarnation: u64) -> u64 {
    ((node as u64 + 1) << 32) | incarnation
}

fn node_of(peer: u64) -> usize {
    (peer >> 32) as usize - 1
}
