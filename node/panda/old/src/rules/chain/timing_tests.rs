//! A child reads the same events whether it is submitted before or after its parent has ended, or its owner is told.

use super::tests::{RANGE, child, jobs};
use super::*;
use crate::rules::tests::{plan_with, with_rule};
use moso_panda::job::body::Body;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

/// The name of one of the parent's files, and the number of events that was reported for it.
type File = (char, Option<u64>);

fn random_case(rng: &mut StdRng, value: &str) -> (Params, Vec<File>) {
    let mut params = child(value, json!({}));
    for (name, chance, max) in [
        ("nEventsPerJob", 0.7, 15),
        ("nEventsPerFile", 0.2, 9),
        ("nEventsPerInputFile", 0.2, 9),
        ("nFilesPerJob", 0.3, 3),
        ("nMaxFilesPerJob", 0.3, 3),
        ("nGBPerJob", 0.3, 3),
        ("nFiles", 0.3, 8),
        ("nEvents", 0.4, 40),
    ] {
        if rng.random_bool(chance) {
            params.insert(name.into(), rng.random_range(1..=max).into());
        }
    }
    for (name, value) in [("include", "[a-d]"), ("exclude", "b")].into_iter().filter(|_| rng.random_bool(0.2)) {
        params["jobParameters"][0][name] = value.into();
    }
    let is_declared = Follower::of(&params).declared_events().is_some();
    let names = ('a'..='g').take(rng.random_range(1..8));
    let file = |name| {
        let events = rng.random_range(u64::from(name == 'a')..10);
        (name, (!is_declared || rng.random_bool(0.7)).then_some(events))
    };
    (params, names.map(file).collect())
}

/// The arguments of each job if the parent has ended.
fn jobs_after_end(params: &Params, files: &[File]) -> Vec<String> {
    let mut params = params.clone();
    let listed = |(name, events): &File| json!({"lfn": name, "fsize": 1 << 30, "events": events});
    params["jobParameters"][0]["files"] = files.iter().map(listed).collect();
    let (rule, jobs) = plan_with(&params, Rules::V0_4, 0, false).unwrap();
    let body = Body::Task(with_rule(params, Rules::V0_4, rule));
    (0..jobs).map(|position| spec::text(&body.spec(1, position, 1, ""), "jobParameters")).collect()
}

#[test]
fn the_jobs_are_the_same_if_the_parents_jobs_finish_in_order() {
    for seed in 0..2_000 {
        let value = ["${IN/L} ${FIRSTEVENT} ${MAXEVENTS} ${SKIPEVENTS}", "${IN/L} ${FIRSTEVENT} ${MAXEVENTS}"];
        let (params, files) = random_case(&mut StdRng::seed_from_u64(seed), value[seed as usize % 2]);
        // It makes no difference whether the last job also gets the empty files after its last event.
        let is_irrelevant = |c: char| c == ',' || files.contains(&(c, Some(0)));
        let [early, late] =
            [jobs, jobs_after_end].map(|make| make(&params, &files).join(";").replace(is_irrelevant, ""));
        assert_eq!(early, late, "seed {seed}: {params:?} {files:?}");
    }
}

#[test]
fn the_events_are_the_same_in_any_order() {
    for seed in 0..2_000 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (params, files) = random_case(&mut rng, RANGE);
        let declared = Follower::of(&params).declared_events();
        let content = |&(name, events): &File| (0..events.or(declared).unwrap()).map(move |event| (name, event));
        // With a limit, the order decides which files are read.
        if params.contains_key("nFiles") || params.contains_key("nEvents") {
            continue;
        }
        let read = |arguments: &String| -> Vec<(char, u64)> {
            let words: Vec<_> = arguments.split(' ').collect();
            let own = words[0].chars().filter_map(|name| files.iter().find(|file| file.0 == name));
            own.flat_map(content).skip(words[1].parse().unwrap()).take(words[2].parse().unwrap_or(usize::MAX)).collect()
        };
        let mut shuffled = files.clone();
        shuffled.shuffle(&mut rng);
        let mut early: Vec<_> = jobs(&params, &shuffled).iter().flat_map(read).collect();
        early.sort_unstable();
        let late: Vec<_> = jobs_after_end(&params, &files).iter().flat_map(read).collect();
        assert_eq!(early, late, "seed {seed}: {params:?} {shuffled:?}");
    }
}
