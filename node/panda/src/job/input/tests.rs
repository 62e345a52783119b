use super::files::{self, Found};
use super::{names, rule, turn};
use crate::http::reply::Refusal;
use crate::job::body::{Source, TaskBody};
use crate::job::needs::Defaults;
use crate::job::params::{self, Params, Reasons, TaskParams};
use crate::job::select::LOST;
use crate::job::split_rule::SplitRule;
use crate::job::{generate, parent, spec, template};
use moso_queue::leader::feeding::{Delivery, FeedState};
use moso_queue::records::plan::feed::{InputFile, Trigger};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

fn new_files(body: &TaskBody, files: Vec<&Value>, known: &[InputFile]) -> Result<Vec<InputFile>, Refusal> {
    let found = Found { files, storages: &|_| Vec::new(), listed: known.len() as u32, known, replaced: &[] };
    files::primary(body, found, &mut SmallRng::seed_from_u64(1))
}

/// The body of a new task that lists its files, with those of all its jobs. Also returns their number, and the notes.
pub fn accepted(params: Params) -> Result<(TaskBody, u32, Vec<String>), Refusal> {
    let merges_by_sample = TaskParams::of(&params).merge_output;
    let (mut body, defaults) = (TaskBody { params, merges_by_sample, ..TaskBody::default() }, Defaults::default());
    if !rule::has_input(&body.params) {
        let jobs =
            body.split_rule.insert(SplitRule::without_input(&TaskParams::of(&body.params))).jobs_without_input() as u32;
        let mut reasons = Reasons::default();
        reasons.extend(template::check(&body, jobs));
        return reasons.finish().map(|()| (body, jobs, Vec::new()));
    }
    body.source = Some(Source::default());
    let secondary = files::secondary(&body.params, &mut SmallRng::seed_from_u64(1))?;
    let delivery = Delivery { files: new_files(&body, params::inputs(&body.params), &[])?, secondary, is_last: true };
    body.params = params::without_lists(&body.params);
    let turn =
        turn::split(&mut body, &FeedState { spare: 1_000, ..FeedState::default() }, Vec::new(), delivery, &defaults)?;
    turn::check_whole(&body, &turn)?;
    (0..turn.commit.jobs).for_each(|position| turn::load(&mut body, &turn, position));
    let notes = turn::notes(&body, &turn, &defaults);
    Ok((body, turn.commit.jobs, notes))
}

fn task(mut params: Value, mut input: Value, arguments: &str) -> Params {
    (input["param_type"], input["value"]) = ("input".into(), arguments.into());
    input.as_object_mut().unwrap().entry("dataset").or_insert("mc.in".into());
    params["jobParameters"] = json!([input]);
    serde_json::from_value(params).unwrap()
}

#[test]
fn jobs_that_would_process_the_same_events_are_refused() {
    let with = |arguments| accepted(task(json!({"nEventsPerJob": 8}), json!({"files": ["a^8", "b^9"]}), arguments));
    assert!(with("${IN}").unwrap_err().message.contains("lack ${SKIPEVENTS}"));
    assert_eq!(with("${IN} ${SKIPEVENTS}").unwrap().1, 3);
}

/// The comparison with PanDA covers all other cases.
#[test]
fn jobs_differ_from_pandas_where_the_manual_says_so() {
    let file = |name, events: u32, dataset| json!({"lfn": name, "events": events, "dataset": dataset});
    let mut files = [file("a", 10, "x"), file("b", 0, "x"), file("c", 4, "x"), file("d", 10, "y"), file("e", 3, "y")];
    files[4][LOST] = true.into();
    let range = "${IN}:${SKIPEVENTS}:${MAXEVENTS}";
    for (params, expand, arguments, expected, note) in [
        (json!({"nFilesPerJob": 9}), false, "${IN}", "a,b,c,d e", ""),
        (json!({"nFilesPerJob": 9}), true, "${IN}", "a,b,c d e", ""),
        (json!({"nEventsPerJob": 10}), false, range, "a:0:10 c,d:0:10 d:6:4 e:0:3", ""),
        (json!({"nEventsPerJob": 15}), false, "${IN}", "a,b,c d e", ""),
        (json!({"nEventsPerJob": 10, "nEvents": 3}), false, range, "a:0:3", ""),
        (json!({"nEventsPerJob": 4, "nEvents": 7}), false, range, "a:0:4", "process 4 events"),
        (json!({"nEventsPerJob": 5, "nFilesPerJob": 4}), false, range, "a,b,c,d:0:-1 e:0:-1", "has no effect"),
        (json!({"nEventsPerJob": 5, "nEventsPerFile": 5, "nFiles": 1}), false, range, "a:0:5", "a has 10 events"),
    ] {
        let (body, jobs, notes) =
            accepted(task(params.clone(), json!({"files": files, "expand": expand}), arguments)).unwrap();
        let jobs: Vec<_> = (0..jobs).map(|at| spec::text(&generate::job(&body, 1, at, ""), "jobParameters")).collect();
        assert_eq!(jobs.join(" "), expected, "{params}");
        assert!(notes.concat().contains(note) && notes.len() == usize::from(!note.is_empty()), "{params}: {notes:?}");
    }
}

#[test]
fn a_new_listing_adds_only_the_files_that_the_task_lacks() {
    for (input, old, new, expected) in [
        (
            json!({}),
            &["a.root", "part.1"][..],
            &["a.root.1798761601", "b.root", "part.1", "part.2"][..],
            "b.root part.2",
        ),
        (json!({"files": ["a"]}), &["a"], &["a", "a", "a.root.2"], "a a.root.2"),
    ] {
        let body = TaskBody { params: task(json!({}), input, ""), ..TaskBody::default() };
        let [old, new] = [old, new].map(|names| Vec::from_iter(names.iter().map(|name| json!({"lfn": name}))));
        let added =
            new_files(&body, new.iter().collect(), &new_files(&body, old.iter().collect(), &[]).unwrap()).unwrap();
        assert_eq!(
            Vec::from_iter(added.iter().map(|file| params::name_of(&files::description(file)))).join(" "),
            expected
        );
    }
}

#[test]
fn a_child_waits_for_its_parent_only_if_it_must() {
    let output = json!({"param_type": "output", "dataset": "mc.in", "container": "mc.all/"});
    let written = serde_json::from_value(json!({"jobParameters": [output]})).unwrap();
    for (no_wait, input, expected) in [
        (true, json!({"offset": 3}), Some((true, Trigger::ParentsOutput))),
        (false, json!({}), Some((true, Trigger::ParentsEnd))),
        (true, json!({"random": true}), Some((true, Trigger::ParentsEnd))),
        (true, json!({"dataset": "mc.all/"}), Some((false, Trigger::ParentsEnd))),
        (true, json!({"dataset": "mc.other"}), Some((false, Trigger::Time))),
        (false, json!({"dataset": "mc.other"}), Some((false, Trigger::ParentsEnd))),
        (true, json!({"files": ["a"]}), None),
    ] {
        let source = parent::source(&task(json!({"noWaitParent": no_wait}), input.clone(), ""), &written, 1);
        assert_eq!(source.map(|(source, trigger)| (source.reads_parent, trigger)), expected, "{input}");
    }
}

#[test]
fn names_are_compared_by_pattern_and_range() {
    let body = |name: &str, offset: u32| {
        let output = json!({"param_type": "output", "value": name, "dataset": "mc.out/", "offset": offset});
        accepted(serde_json::from_value(json!({"nJobs": 200, "jobParameters": [output]})).unwrap()).unwrap().0
    };
    let own = names::series(&body("a7._${SN}", 0))[0];
    for (name, offset, overlaps) in [
        ("a7._${SN/P}", 199, true),
        ("a7._${SN}", 200, false),
        ("a8._${SN}", 0, false),
        ("a$JEDITASKID._${SN}", 0, false),
        ("regex|a.*", 0, false),
    ] {
        assert_eq!(
            names::series(&body(name, offset)).iter().any(|other| own.overlaps(200, other, 200)),
            overlaps,
            "{name} {offset}"
        );
    }
    let sample = Vec::from_iter(names::sampled(&body("a${SN}", 0), 5..1_000, true).into_iter().map(|(_, name)| name));
    assert_eq!((sample.len(), &*sample[0], &*sample[249]), (250, "a000006", "a001000"));
}

#[test]
fn a_later_listing_adds_only_files_of_which_no_version_is_known() {
    let supply = |names: &str| {
        vec![(
            0,
            Vec::from_iter(names.split(' ').map(|name| InputFile {
                description: json!({"lfn": name}).to_string().into(),
                ..InputFile::default()
            })),
        )]
    };
    let grown = |listed| {
        files::grown_supplies(supply("b.txt c.txt.2 d.txt.2 part.1"), &supply(listed), &["c.txt".into()]).unwrap()
    };
    assert_eq!(grown("b.txt.2 c.txt.3 d.txt.1798761601"), []);
    assert_eq!(grown("a.txt b.txt part.2"), supply("b.txt c.txt.2 d.txt.2 part.1 a.txt part.2"));
}
