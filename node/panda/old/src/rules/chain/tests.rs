use super::*;
use crate::rules::split::SplitRule;
use crate::rules::tests::object;
use moso_panda::job::body::Body;
use moso_queue::records::workflow::slices::{Cursor, SLICES_MAX};
use serde_json::json;

pub(super) const RANGE: &str = "${IN/L} ${SKIPEVENTS} ${MAXEVENTS}";

/// A task with the input `mc.hits`, whose item has this value.
pub(super) fn child(value: &str, more: Value) -> Params {
    let input = json!({"type": "template", "param_type": "input", "dataset": "mc:mc.hits", "value": value});
    object(json!({"transPath": "reco", "jobParameters": [input]})).into_iter().chain(object(more)).collect()
}

/// The parent's job that has written the file with this letter, of 1 GiB.
fn written(name: char, events: Option<u64>) -> (u32, Finished) {
    let files = json!([{"lfn": name, "type": "output", "dataset": "mc.hits"}, {"lfn": "log", "type": "log", "dataset": "mc.log"}]);
    let report = json!({name.to_string(): {"fsize": 1 << 30, "nentries": events}, "log": {"fsize": 1}});
    (name.into(), (object(json!({"Files": files})), object(json!({"job_output_report": report}))))
}

/// The arguments of each job, or why it cannot run. The parent's jobs finish in the order of `files`.
pub(super) fn jobs(params: &Params, files: &[(char, Option<u64>)]) -> Vec<String> {
    let follower = Follower::of(params);
    let read: Vec<_> = files.iter().map(|&(name, events)| written(name, events)).collect();
    let sizes = |job| follower.files(job, Rules::V0_4).unwrap().iter().map(|file| follower.size(file)).collect();
    let outputs: Vec<Vec<FileSize>> = read.iter().map(|(_, job)| sizes(job)).collect();
    let split_rule = SplitRule { events: follower.task.n_events_per_job.unwrap_or(0), ..SplitRule::by_files(params) };
    let job = |(position, slice): (u32, Slice)| {
        let own = &read[slice.start.output as usize..slice.end as usize];
        let old = Old {
            rules: Rules::V0_4,
            split_rule: Some(split_rule.clone()),
            follows: true,
            inputs: Some(follower.job_files(own, Some(slice)).unwrap()),
            slice: Some(slice),
            ..Old::default()
        };
        let body = old.into_body(TaskBody { params: params.clone(), ..TaskBody::default() });
        match check_job(&body, position) {
            Ok(()) => spec::text(&Body::Task(body).spec(1, position, 1, ""), "jobParameters"),
            Err(refusal) => refusal.message,
        }
    };
    (0..).zip(follower.limits(0).slice(Cursor::default(), &outputs, true).slices).map(job).collect()
}

#[test]
fn a_child_splits_its_parents_files_as_asked() {
    let files = [('c', Some(4)), ('a', Some(10)), ('b', Some(10))];
    for (more, expected) in [
        (json!({}), &["c 0 4", "a 0 10", "b 0 10"][..]),
        (json!({"nFilesPerJob": 2, "nGBPerJob": 1}), &["a,c 0 14", "b 0 10"]),
        (json!({"nGBPerJob": 2.5}), &["a,c 0 14", "b 0 10"]),
        (json!({"nFiles": 2}), &["c 0 4", "a 0 10"]),
        (json!({"nEvents": 5}), &["c 0 4", "a 0 10"]),
        (json!({"nEventsPerJob": 6}), &["c,a 0 6", "a 2 6", "a,b 8 6", "b 4 6"]),
        (json!({"nEventsPerJob": 6, "nEvents": 12}), &["c,a 0 6", "a 2 6"]),
        (json!({"nEventsPerJob": 15, "nEventsPerInputFile": 10}), &["c,a,b 0 15", "b 1 9"]),
        (json!({"nEventsPerJob": 15, "nMaxFilesPerJob": 2}), &["a,c 0 14", "b 0 10"]),
    ] {
        assert_eq!(jobs(&child(RANGE, more.clone()), &files), expected, "{more}");
    }
    let cannot_skip = child("${IN/L} ${FIRSTEVENT} ${RNDMSEED}", json!({"nEventsPerJob": 20}));
    assert_eq!(jobs(&cannot_skip, &files), ["a,c 1 1", "b 15 2"]);
    let mut filtered = child(RANGE, json!({}));
    filtered["jobParameters"][0]["exclude"] = "c".into();
    assert_eq!(jobs(&filtered, &files), ["a 0 10", "b 0 10"]);
}

#[test]
fn a_file_without_a_count_fails_its_own_job() {
    let files = [('a', Some(1)), ('b', None), ('c', Some(0)), ('d', Some(2))];
    let found = jobs(&child(RANGE, json!({"nEventsPerJob": 5})), &files);
    assert_eq!((found.len(), &*found[0], &*found[2]), (3, "a 0 1", "d 0 2"));
    assert!(found[1].contains("number of events in b"), "{}", found[1]);
    assert_eq!(jobs(&child(RANGE, json!({"nEventsPerJob": 5, "nEventsPerFile": 4})), &files), ["a,b 0 5", "d 0 2"]);
}

#[test]
fn secondary_files_are_reused_only_if_the_task_allows_it() {
    let mut params = child("${IN/L}", json!({}));
    let pile_up = json!({"type": "template", "param_type": "input", "dataset": "mc.minbias", "value": "${IN_PILE/L}", "files": ["x", "y"]});
    params["jobParameters"].as_array_mut().unwrap().push(pile_up);
    let files = [('a', None), ('b', None), ('c', None)];
    let found = jobs(&params, &files);
    assert!(found[..2] == ["a x", "b y"] && found[2].contains("mc.minbias"), "{found:?}");
    params.insert("reuseSecOnDemand".into(), true.into());
    assert_eq!(jobs(&params, &files), ["a x", "b y", "c x"]);
}

#[test]
fn jobs_with_unequal_numbers_of_files_share_no_secondary_file() {
    let mut params = child(RANGE, json!({"nEventsPerJob": 4}));
    let pile_up = json!({"type": "template", "param_type": "input", "dataset": "mc.minbias", "value": "${IN_PILE/L}",
        "ratio": 1.5, "files": ["t", "u", "v", "w", "x", "y", "z"]});
    params["jobParameters"].as_array_mut().unwrap().push(pile_up);
    assert_eq!(jobs(&params, &[('a', Some(6)), ('b', Some(6))]), ["a 0 4 t,u", "a,b 4 4 v,w,x", "b 2 4 y,z"]);
}

/// Slices the outputs as they arrive one by one. The parent ends after `pause` of them, and is then retried.
fn one_by_one(limits: &Limits, outputs: &[Vec<FileSize>], pause: usize) -> Vec<Slice> {
    let (mut next, mut slices) = (Cursor::default(), Vec::new());
    for known in 1..=outputs.len() {
        let sliced =
            limits.slice(next, &outputs[next.output as usize..known], known == pause || known == outputs.len());
        assert_eq!(sliced.to.examined as usize, known);
        next = sliced.to.next;
        slices.extend(sliced.slices);
    }
    assert_eq!(next.output as usize, outputs.len());
    slices
}

#[test]
fn each_event_is_read_once_whenever_the_files_arrive() {
    let counts: [&[u64]; 8] = [&[7], &[], &[3, 0, 5], &[0], &[12], &[1, 1], &[4], &[]];
    let mut numbers = 0_u64..;
    let mut file = |&count: &u64| numbers.by_ref().take(count as usize).collect::<Vec<_>>();
    let contents = counts.map(|job| job.iter().map(&mut file).collect::<Vec<_>>());
    let outputs =
        counts.map(|job| job.iter().map(|&count| FileSize { bytes: 1, events: Some(count) }).collect::<Vec<_>>());
    let read = |slice: &Slice| -> Vec<u64> {
        let files = contents[slice.start.output as usize..slice.end as usize].iter().flatten();
        let events = files.skip(slice.start.file as usize).take(slice.files as usize).flatten();
        events.skip(slice.start.event as usize).take(slice.events.unwrap() as usize).copied().collect()
    };
    for events in 1..35 {
        for (files, splits_files) in [(1, true), (2, true), (9, true), (2, false), (9, false)] {
            let limits = Limits { files, events: Some(events), splits_files, needs_counts: true, ..Limits::default() };
            assert_eq!(one_by_one(&limits, &outputs, 0), limits.slice(Cursor::default(), &outputs, true).slices);
            for pause in 0..outputs.len() {
                let all: Vec<u64> = one_by_one(&limits, &outputs, pause).iter().flat_map(read).collect();
                assert_eq!(all, (0..33).collect::<Vec<u64>>(), "{limits:?} {pause}");
            }
        }
    }
}

#[test]
fn the_files_without_a_slice_are_those_that_later_slices_would_have() {
    let by_files = Limits { files: 2, ..Limits::default() };
    let by_events =
        |events| Limits { files: 9, events: Some(events), splits_files: true, needs_counts: true, ..Limits::default() };
    for limits in [
        by_files,
        by_events(4),
        by_events(15),
        Limits { total_files: Some(3), ..by_files },
        Limits { total_files: Some(2), ..by_events(15) },
        Limits { total_events: Some(15), ..by_events(15) },
        Limits { total_events: Some(17), ..by_events(15) },
    ] {
        let files = [Some(10), Some(10), Some(10), None, Some(10)].map(|events| FileSize { bytes: 1, events });
        let slices = limits.slice(Cursor::default(), &[files.to_vec()], true).slices;
        for (done, last) in std::iter::once(&Slice::default()).chain(&slices).enumerate() {
            let positions = |slice: &Slice| (slice.start.file as usize..).take(slice.files as usize);
            let mut later: Vec<usize> = slices[done..].iter().flat_map(positions).collect();
            later.dedup();
            let is_limited = limits.total_files.or(limits.total_events).is_some();
            assert_eq!(limits.unsliced(*last, &files), (later, is_limited), "{limits:?} after {done}");
        }
    }
}

#[test]
fn a_large_file_is_sliced_by_several_commands() {
    let limits = Limits { files: 1, events: Some(1), splits_files: true, ..Limits::default() };
    let outputs = [vec![FileSize { bytes: 1, events: Some(SLICES_MAX as u64 + 3) }]];
    let first = limits.slice(Cursor::default(), &outputs, true);
    let second = limits.slice(first.to.next, &outputs, true);
    assert_eq!([first, second].map(|sliced| (sliced.slices.len(), sliced.to.examined)), [(SLICES_MAX, 0), (3, 1)]);
}
