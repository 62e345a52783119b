//! Trims a seed's plan, and searches for the smallest plan that still fails.

use super::faults::FAULTS;
use super::plan::Plan;
use super::{Case, Failure, run_case};

/// Random runs tried for each trimmed plan, because any trim changes all later random choices.
const SALTS: u64 = 6;
/// Maximum runs of a search.
const RUNS_MAX: usize = 600;

type Trim = (&'static str, fn(&mut Plan));

/// Ordered from trims that shorten a run most to those that only make it easier to read.
const TRIMS: [Trim; 19] = [
    ("half", |plan| plan.faulty_ms /= 2),
    ("one-shard", |plan| plan.shards = 1),
    ("no-wishes", |plan| plan.target_change_ms = None),
    ("no-workflows", |plan| plan.workflows = false),
    ("right-clocks", |plan| plan.wrong_clocks = false),
    ("no-operators", |plan| plan.operators = 0),
    ("one-submitter", |plan| plan.submitters = 1),
    ("one-worker", |plan| plan.workers = 1),
    ("plain-copies", |plan| {
        (plan.snapshots_lost, plan.snapshots_cut, plan.snapshots_twice, plan.snapshot_crashes) = (0.0, 0.0, 0.0, 0.0);
    }),
    ("plain-network", |plan| (plan.slow, plan.loss, plan.duplicates, plan.ordered) = (0.0, 0.0, 0.0, true)),
    ("prompt-meta", |plan| plan.meta_ms = (0, 50)),
    ("no-deaths", |plan| plan.deaths = 0),
    ("no-repeats", |plan| plan.repeats = 0.0),
    ("no-forgeries", |plan| plan.forgeries = 0),
    ("no-failures", |plan| plan.failures = 0.0),
    ("no-floods", |plan| plan.floods = false),
    ("no-time-outs", |plan| plan.timeouts_s = None),
    ("no-drift", |plan| plan.drift_ppm = 0),
    ("small-tasks", |plan| (plan.jobs_max, plan.array_max) = (1, 1)),
];

/// Trims a plan; the name of a fault leaves it out. Returns `false` if that changes nothing.
pub fn apply(plan: &mut Plan, what: &str) -> bool {
    let before = format!("{plan:?}");
    match TRIMS.iter().find(|(name, _)| *name == what) {
        Some((_, trim)) => trim(plan),
        None => plan.faults.retain(|fault| *fault != what),
    }
    plan.faulty_ms >= 500 && before != format!("{plan:?}")
}

/// Finds the smallest version of a failing case that violates the same invariant.
pub fn minimise(case: &Case, failure: Failure) -> (Case, Failure) {
    let (mut least, mut found) = (case.clone(), failure);
    let names = || TRIMS.iter().map(|trim| trim.0).chain(FAULTS.iter().map(|fault| fault.0));
    let (mut runs, mut again) = (0, true);
    while again {
        again = false;
        for name in names() {
            let mut trimmed = least.clone();
            trimmed.trims.push(name.to_owned());
            if !trimmed.is_smaller() {
                continue;
            }
            for salt in 0..SALTS {
                if runs >= RUNS_MAX {
                    return (least, found);
                }
                runs += 1;
                trimmed.salt = salt;
                let failure = run_case(&trimmed, false).failure;
                if let Some(failure) = failure.filter(|failure| failure.invariant() == found.invariant()) {
                    (least, found, again) = (trimmed, failure, true);
                    break;
                }
            }
        }
    }
    (least, found)
}
