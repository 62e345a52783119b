//! Runs seeds of the simulator: the same ones each time, and those that once found a bug. `moso-tests simulate` tries others.

#![allow(clippy::unwrap_used)]

use moso_needs::needs;
use moso_sim::{self as sim, Coverage};

/// Runs seeds. Fails with the last events of the first seed that violates an invariant.
fn run(seeds: impl IntoIterator<Item = u64>) -> Coverage {
    let mut coverage = Coverage::default();
    for seed in seeds {
        let outcome = sim::run(seed, false);
        if let Some(failure) = outcome.failure {
            panic!("{failure}");
        }
        coverage.add(&outcome.coverage);
    }
    coverage
}

/// Runs a part of the fixed seeds, and checks that all kinds of events happen often enough.
fn fixed(seeds: impl IntoIterator<Item = u64>) {
    // A watch extends its task in only about one seed of fifty, such as these.
    let coverage = run(seeds.into_iter().chain([205, 262]));
    let least = [
        ("Submit", 1_000),
        ("Lease", 1_000),
        ("Results", 2_000),
        ("Expire", 100),
        ("Phase", 200),
        ("Wake", 200),
        ("Act", 200),
        ("TimeOut", 10),
        ("leases expired", 200),
        ("results accepted late", 40),
        ("workers: refused, stale attempt", 10),
        ("workers: refused, foreign lease", 10),
        ("clients: submissions sent twice", 200),
        ("raft: leaderships that served", 200),
        ("reads served", 200),
        ("logs cut", 200),
        ("digests compared", 1_000),
        ("orders checked", 100),
        ("crash-all", 20),
        ("crash-majority", 20),
        ("sync failed", 10),
        ("pause", 20),
        ("partition", 20),
        ("wall-clock-jump", 20),
        ("clocks: one is wrong", 10),
        ("clocks: all are wrong", 10),
        ("clocks: leaps", 10),
        ("clocks: set back", 10),
        ("transfers begun", 4),
        ("logs cut beyond a laggard", 100),
        ("snapshots: restored", 50),
        ("snapshots: cut in the middle", 4),
        ("snapshots: replaced by another", 4),
        ("crash beside a snapshot", 4),
        ("members: targets reached", 40),
        ("members: replicas joined", 40),
        ("members: replicas destroyed", 40),
        ("added shards: replicas created", 10),
        ("disks lost", 10),
        ("replicas found damaged", 10),
        ("workflows: done", 20),
        ("workflows: reopened", 20),
        ("workflows: merges checked", 10),
        ("workflows: followers checked", 4),
        ("workflows: extended by a watch", 1),
        ("workflows: ends notified", 40),
        ("workflows: forgotten", 10),
        ("workflows: refused, version_mismatch", 20),
        ("workflows: slices proposed", 4),
        ("requests: amendments repeated", 40),
        ("finished jobs that run again", 4),
        ("requests: retries", 40),
        ("requests: amendments", 40),
        ("requests: downstream tasks resumed", 20),
        ("schedules: fired", 100),
        ("schedules: fired after a clock correction", 5),
        ("schedules: stale decisions", 20),
        ("Blobs", 200),
    ];
    for (what, least) in least {
        let found = coverage.of(what);
        assert!(found >= least, "{what}: {found} in these seeds, at least {least} are expected\n{coverage}");
    }
}

#[test]
fn fixed_seeds_1() {
    fixed(0..140);
}

#[needs(seeds)]
#[test]
fn fixed_seeds_2() {
    // The first range alone forgets too few workflows.
    fixed((140..280).chain(560..600));
}

#[needs(seeds)]
#[test]
fn fixed_seeds_3() {
    fixed(280..420);
}

#[needs(seeds)]
#[test]
fn fixed_seeds_4() {
    fixed(420..560);
}

#[test]
fn shards_have_leaders_while_disks_are_slow() {
    let coverage = run(900..940);
    let kinds = ["OneSlow", "OneStalls", "AllSlow", "AllSlowFewLeft", "OneSlowFewLeft"];
    let steps = ["early campaigns", "handed over", "shed by a slow node", "slow nodes probed"];
    let kinds = kinds.map(|kind| format!("slow disks: {kind}"));
    for what in kinds.into_iter().chain(steps.map(|step| format!("leaderships: {step}"))) {
        assert!(coverage.of(&what) >= 2, "{what}: at least 2 are expected\n{coverage}");
    }
}

#[test]
fn seeds_that_once_found_a_bug() {
    // A leader's lease did not end before another leader was elected.
    run([7_001_177]);
    // A verdict on scouts that closed no job was not stored.
    run([9_000_200]);
    // The first replicas of an added shard were moved before their nodes had created them.
    run([146, 1_510, 2_225]);
    // False alarms: a late vote made a leader of an old term; a target that had been told was removed and added again.
    run([38_008_595, 38_008_252]);
}

#[test]
fn a_seed_run_twice_gives_the_same_events() {
    for seed in [14, 16, 24] {
        let (first, second) = (sim::run(seed, false), sim::run(seed, false));
        assert!(first.events > 1_000, "seed {seed}: {} events", first.events);
        assert_eq!((first.events, first.hash), (second.events, second.hash), "seed {seed}");
        assert_eq!(first.coverage, second.coverage, "seed {seed}");
    }
    assert_ne!(sim::run(14, false).hash, sim::run(17, false).hash);
}

#[test]
fn keys_and_repeats_stay_unique_while_homes_move() {
    let mut coverage = Coverage::default();
    for seed in 0..400 {
        coverage.add(&sim::homes::run(seed).unwrap());
    }
    let least = [
        ("handovers", 1_000),
        ("late handovers", 100),
        ("repeats recognised by a former home", 300),
        ("repeats refused as too old", 100),
        ("duplicates in a former home", 1_000),
        ("retries away from home", 300),
        ("retries refused because another shard has the key", 300),
        ("retries voided", 100),
        ("releases", 100),
        ("restores with a key in two shards", 20),
    ];
    for (what, least) in least {
        assert!(coverage.of(what) >= least, "{what}: at least {least} are expected\n{coverage}");
    }
}

#[test]
fn clusters_add_shards() {
    let mut coverage = Coverage::default();
    (0..60).for_each(|seed| coverage.add(&sim::growth::run(seed)));
    let least = [
        ("shards made usable", 100),
        ("late decisions refused", 100),
        ("tasks in added shards", 100),
        ("tasks in added shards after a restore", 100),
        ("repeats", 1_000),
        ("restores", 60),
    ];
    for (what, least) in least {
        assert!(coverage.of(what) >= least, "{what}: at least {least} are expected\n{coverage}");
    }
}

#[test]
fn every_change_of_members_ends_and_keeps_a_majority() {
    // These rare seeds need a leaving replica to be kept, taken back, or reported as lost.
    let rare = [1_343, 1_543, 3_175, 49_693, 67_595];
    (0..200).chain(rare).try_for_each(moso_sim::membership::run).unwrap();
}
