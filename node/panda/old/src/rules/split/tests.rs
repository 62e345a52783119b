use super::*;
use crate::rules::tests::{plan, with_rule};
use crate::rules::{Old, select};
use moso_panda::job::body::TaskBody;
use moso_panda::job::params::name_of;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

#[test]
fn tasks_of_0_3_keep_their_splitting() {
    // Parameters; then files, first event, skipped events and events of each job.
    let three = json!(["a", "b", "c"]);
    for (params, expected) in [
        (json!({}), vec![("", 1, 0, 1)]),
        (json!({"nEvents": 100}), vec![("", 1, 0, 100)]),
        (json!({"nEvents": 10, "nEventsPerJob": 4}), vec![("", 1, 0, 4), ("", 5, 4, 4), ("", 9, 8, 2)]),
        (json!({"nJobs": 2}), vec![("", 1, 0, 1), ("", 2, 1, 1)]),
        (json!({"nJobs": 2, "nEvents": 5}), vec![("", 1, 0, 3), ("", 4, 3, 2)]),
        (json!({"pfnList": three, "nFilesPerJob": 2}), vec![("ab", 1, 0, 0), ("c", 1, 0, 0)]),
        (json!({"pfnList": three, "nMaxFilesPerJob": 200}), vec![("abc", 1, 0, 0)]),
        (json!({"pfnList": three, "nFiles": 1}), vec![("a", 1, 0, 0)]),
        (
            json!({"pfnList": three, "nFiles": 2, "nEventsPerFile": 5, "nEventsPerJob": 3}),
            vec![("a", 1, 0, 3), ("a", 4, 3, 2), ("b", 6, 0, 3), ("b", 9, 3, 2)],
        ),
        (json!({"pfnList": three, "nEventsPerFile": 5, "nEventsPerJob": 10}), vec![("ab", 1, 0, 10), ("c", 11, 0, 5)]),
        (json!({"pfnList": three, "nEventsPerFile": 5, "nEvents": 6}), vec![("a", 1, 0, 5), ("b", 6, 0, 5)]),
        (json!({"pfnList": ["a^3", "b^1"], "nEventsPerJob": 2}), vec![("a", 1, 0, 2), ("a", 3, 2, 1), ("b", 4, 0, 1)]),
        (
            json!({"nGBPerJob": 1, "jobParameters": [{"param_type": "input", "files": [{"lfn": "a", "fsize": 2_u64 << 30},
                {"lfn": "b", "fsize": 1}, {"lfn": "c", "fsize": (1 << 30) - 1}, {"lfn": "d", "fsize": 1}]}]}),
            vec![("a", 1, 0, 0), ("bc", 1, 0, 0), ("d", 1, 0, 0)],
        ),
        (
            json!({"jobParameters": [{"param_type": "input", "files": ["a", "b", "c", "a.log"], "offset": 1,
                "include": "a,b", "exclude": r"\.log$"}]}),
            vec![("b", 1, 0, 0)],
        ),
    ] {
        let Value::Object(map) = &params else { panic!("an object") };
        let files = select::select(map, Rules::V0_3, None).unwrap();
        let (split_rule, _) = plan(map, Rules::V0_3, 0).unwrap();
        let found: Vec<_> =
            (0..split_rule.jobs(&files) as u32).map(|position| split_rule.job_input(&files, position)).collect();
        let names = |job_input: &JobInput| job_input.files.iter().map(|file| name_of(file)).collect::<String>();
        let found: Vec<_> = found.iter().map(|p| (names(p), p.first, p.skip, p.events)).collect();
        let expected: Vec<_> = expected.into_iter().map(|(names, a, b, c)| (names.to_owned(), a, b, c)).collect();
        assert_eq!(found, expected, "{params}");
        assert!(split_rule.job_input(&files, u32::MAX).files.is_empty(), "{params}");
    }
}

#[test]
fn samples_and_lost_files_get_jobs_of_their_own() {
    let file = |set: &str| json!({"lfn": "f", "dataset": set});
    let files =
        [file("a"), file("a"), file("b"), json!({"lfn": "f", "dataset": "b", LOST: true}), file("b"), file("b")];
    for (expand, jobs) in [(true, &[0..2, 2..3, 3..4, 4..6][..]), (false, &[0..3, 3..4, 4..6])] {
        let params =
            json!({"nFilesPerJob": 9, "jobParameters": [{"param_type": "input", "expand": expand, "files": files}]});
        let (params, files) = (params.as_object().unwrap(), files.iter().collect::<Vec<_>>());
        let (rule, _) = plan(params, Rules::V0_4, 0).unwrap();
        assert_eq!(rule.files_of_jobs(&files, 9), jobs);
    }
}

#[test]
fn added_files_leave_earlier_jobs_as_they_were() {
    let all: Vec<Value> = (0..8).map(|at| json!({"lfn": format!("f{at}"), "events": 4, "fsize": 2 << 20})).collect();
    let all: Vec<&Value> = all.iter().collect();
    for (rule, expected) in [
        (SplitRule { files: 2, ..SplitRule::default() }, vec![0..2, 2..3, 3..5, 5..7, 7..8]),
        (SplitRule { files: 9, bytes: 7 << 20, ..SplitRule::default() }, vec![0..3, 3..6, 6..8]),
        (SplitRule { events: 3, ..SplitRule::default() }, (0..16).map(|job| job / 2..job / 2 + 1).collect()),
    ] {
        let grown = SplitRule { added: vec![3], ..rule.clone() };
        assert_eq!((grown.jobs(&all), grown.files_of_jobs(&all, 99)), (expected.len() as u64, expected.clone()));
        for (job, files) in (0..).zip(expected) {
            let input = grown.job_input(&all, job);
            assert_eq!((input.at, input.first - input.skip), (files.start, 4 * files.start as u64 + 1));
            assert_eq!(input.files, &all[files.clone()]);
            assert!(files.start >= 3 || input == rule.job_input(&all[..3], job));
        }
    }
}

fn body(params: Value, files: &[Value], rules: Rules) -> TaskBody {
    body_with("${SKIPEVENTS}", params, files, rules)
}

fn body_with(arguments: &str, mut params: Value, files: &[Value], rules: Rules) -> TaskBody {
    params["jobParameters"] =
        json!([{"param_type": "input", "dataset": "in", "expand": true, "files": files}, {"value": arguments}]);
    let params = params.as_object().unwrap().clone();
    let (rule, _) = plan(&params, rules, 0).unwrap();
    with_rule(params, rules, rule)
}

#[test]
fn events_beat_files_and_files_beat_size() {
    let files = ["a", "b", "c"].map(|name| json!({"lfn": name, "events": 10, "fsize": 1 << 29}));
    // Each job is written as FILES:SKIPPED+EVENTS, under the rules of 0.4 and then under those of 0.3.
    let singly = "a:0+10 b:0+10 c:0+10";
    for (params, v0_4, v0_3) in [
        (json!({"nEventsPerJob": 15, "nFilesPerJob": 1}), "ab:0+15 bc:5+15", singly),
        (json!({"nEventsPerJob": 25, "nMaxFilesPerJob": 2}), "ab:0+20 c:0+10", singly),
        (json!({"nEventsPerJob": 4, "nEvents": 8}), "a:0+4 a:4+4", "a:0+4 a:4+4 a:8+2"),
        (json!({"nEventsPerJob": 10, "nEvents": 25}), "a:0+10 b:0+10", singly),
        (json!({"nEventsPerJob": 15, "nEvents": 25}), "ab:0+15 b:5+5", singly),
        (json!({"nEventsPerJob": 10, "nEvents": 3}), "a:0+3", "a:0+10"),
        (json!({"nEventsPerJob": 2, "nEvents": 4, "nEventsPerInputFile": 2}), "a:0+2 b:0+2", "a:0+10"),
        (json!({"nEvents": 4, "nEventsPerFile": 3}), "a:0+3 b:0+3", "a:0+10"),
        (json!({"nFilesPerJob": 3, "nGBPerJob": 1}), "abc:0+30", "ab:0+20 c:0+10"),
        (json!({"nGBPerJob": 1.5}), "abc:0+30", "ab:0+20 c:0+10"),
    ] {
        for (rules, expected) in [(Rules::V0_4, v0_4), (Rules::V0_3, v0_3)] {
            let body = body(params.clone(), &files, rules);
            let (files, rule) = (chosen(&body).unwrap(), Old::of(&body).split_rule.as_ref().unwrap());
            let jobs = rule.job_inputs(&files).map(|job| {
                format!("{}:{}+{}", job.files.iter().copied().map(name_of).collect::<String>(), job.skip, job.events)
            });
            assert_eq!(jobs.collect::<Vec<_>>().join(" "), expected, "{params} {rules:?}");
            assert_eq!(rule.files_of_jobs(&files, 9).last().unwrap().end, files.len(), "no chosen file lacks a job");
        }
    }
}

#[test]
fn a_program_that_cannot_skip_events_gets_whole_files() {
    let files = [10, 10, 4, 10].map(|events| json!({"lfn": "f", "events": events}));
    for (each, expected) in [(15, &[0..1, 1..3, 3..4][..]), (20, &[0..2, 2..4]), (25, &[0..3, 3..4])] {
        let body = body_with("${MAXEVENTS}", json!({"nEventsPerJob": each}), &files, Rules::V0_4);
        let (files, rule) = (chosen(&body).unwrap(), Old::of(&body).split_rule.as_ref().unwrap());
        assert_eq!(rule.files_of_jobs(&files, 9), expected, "{each}");
        assert_eq!(rule.job_inputs(&files).map(|job| job.events).sum::<u64>(), 34, "{each}");
    }
}

/// Files of a few datasets. Some are empty, and some are lost.
fn random_files(rng: &mut SmallRng) -> Vec<Value> {
    let (count, per_dataset) = (rng.random_range(1..30), rng.random_range(1..30));
    let file = |at: u32| {
        let mut file = json!({"lfn": format!("f{at}"), "dataset": format!("d{}", at / per_dataset),
            "events": rng.random_range(0..12), "fsize": rng.random_range(0..10)});
        if rng.random_ratio(1, 20) {
            file[LOST] = true.into();
        }
        file
    };
    (0..count).map(file).collect()
}

/// The events that a program finds in these files: the file of each, and its index there.
fn events(files: &[&Value]) -> Vec<(String, u64)> {
    files.iter().flat_map(|file| (0..file["events"].as_u64().unwrap()).map(move |at| (name_of(file), at))).collect()
}

#[test]
fn each_event_is_in_exactly_one_job() {
    for seed in 0..1_000 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (listed, each, span) = (random_files(rng), rng.random_range(1..25_usize), rng.random_range(1..6_usize));
        let limit = rng.random_range(1..200_usize);
        let params = json!({"nEventsPerJob": each, "nMaxFilesPerJob": span, "nEvents": limit});
        let body = body(params, &listed, Rules::V0_4);
        let (files, rule) = (chosen(&body).unwrap(), Old::of(&body).split_rule.as_ref().unwrap());
        let mut read = Vec::new();
        for (position, job) in (0..).zip(rule.job_inputs(&files)) {
            assert_eq!(job, rule.job_input(&files, position), "seed {seed}");
            assert_eq!(job.first, read.len() as u64 + 1, "seed {seed}");
            assert!((1..=each).contains(&(job.events as usize)) && job.files.len() <= span, "seed {seed}");
            let fits = |file: &&Value| file["dataset"] == job.files[0]["dataset"] && file.get(LOST).is_none();
            assert!(job.files.len() == 1 || job.files.iter().all(fits), "seed {seed}");
            read.extend_from_slice(&events(job.files)[job.skip as usize..][..job.events as usize]);
        }
        let all = events(&listed.iter().collect::<Vec<_>>());
        assert_eq!(read, all[..read.len()], "seed {seed}");
        let missing = limit.min(all.len()) - read.len();
        assert!(missing == 0 || limit < all.len() && missing < each, "seed {seed}");
    }
}

#[test]
fn each_file_stays_in_exactly_one_job_through_retries_and_growth() {
    for seed in 0..500 {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let listed = random_files(rng);
        let all: Vec<&Value> = listed.iter().collect();
        let mut files = &all[..rng.random_range(1..=all.len())];
        let mut rule = SplitRule { files: rng.random_range(1..12), ..SplitRule::default() };
        for _ in 0..4 {
            let before: Vec<_> = rule.job_inputs(files).map(|job| rng.random_bool(0.4).then_some(job)).collect();
            let (files_max, bytes_max) = (rng.random_range(1..6), rng.random_range(1..40));
            rule = rule.resplit(files, |job| before[job].is_none(), files_max, bytes_max).unwrap_or(rule);
            let retried = rule.jobs(files) as usize;
            let grown = rng.random_range(files.len()..=all.len());
            rule.added.extend((grown > files.len()).then_some(files.len()));
            files = &all[..grown];
            rule = serde_json::from_value(json!(rule)).unwrap();
            for position in 0..retried {
                let job = rule.job_input(files, position as u32);
                assert_eq!(job.first, events(&files[..job.at]).len() as u64 + 1, "seed {seed}");
                let bytes: u64 = job.files.iter().copied().filter_map(bytes_of).sum();
                match (before.get(position), job.files.len()) {
                    (Some(Some(finished)), _) => assert_eq!(job, *finished, "seed {seed}"),
                    (_, 1) => {}
                    (_, count) => {
                        let bytes_max = bytes_max.max(bytes_of(job.files[0]).unwrap());
                        assert!(count <= files_max && bytes <= bytes_max, "seed {seed}");
                    }
                }
            }
            let mut read: Vec<usize> = rule.files_of_jobs(files, usize::MAX).into_iter().flatten().collect();
            read.sort_unstable();
            assert!(read.into_iter().eq(0..files.len()), "seed {seed}");
        }
    }
}
