//! Samples of what feature level 10 adds.

use super::exchanges::current;
use moso_node::model::hint_frame::HintFrame;
use moso_node::model::hints::NodeHints;
use moso_node::model::lease::{encode_answers, encode_parts};
use moso_node::shards::calls::*;
use moso_proto::step::Role;
use moso_proto::{JobState, ShardId, TaskState, v1};
use moso_queue::base::codec::encode_value;
use moso_queue::dispatch::hints::{ClassHint, QueueHint};
use moso_queue::dispatch::query::{Findings, LeaseQuery, Part, Selection, Turn};
use moso_queue::leader::control::Tally;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::{Caller, Filter, Targets};
use moso_queue::records::command::{Action, Amend, EntryBuilder, Reply, Rerun, Submit, Target, Update};
use moso_queue::records::failure::{Cause, Entry, Group as IndexGroup, Subject};
use moso_queue::records::origin::{Origin, UniqueKey};
use moso_queue::records::plan::feed::{Fed, Feed, InputFile, JobSlice, List as FileList, Lists, Supply, Trigger};
use moso_queue::records::plan::{NameSeries, Plan, Rank, WasteLimits};
use moso_queue::records::retention::{HistoryMark, Retention};
use moso_queue::records::rows::PendingOutputs;
use moso_queue::records::setting::TaskSetting;
use moso_queue::{Command, Effects, Fault, Machine};
use serde_json::{from_value, json};

const NAMES: NameSeries = NameSeries { pattern: 7, first: -1, step: 2, jobs_per_name: 3 };

fn key() -> UniqueKey {
    UniqueKey { key: "cat.png".into(), owner: "anna".into(), queue: "images".into(), body_type: "resize".into() }
}

fn file() -> InputFile {
    InputFile {
        bytes: Some(5),
        events: Some(6),
        section: 7,
        group: 8,
        storages: vec!["A".into()],
        description: "f".into(),
    }
}

fn slice() -> JobSlice {
    JobSlice { files: 1..2, skip: 3, events_before: 4, events: Some(5), secondary: vec![(6, 7..8)] }
}

fn hint() -> QueueHint {
    let class = ClassHint {
        class: 1,
        fingerprint: 2,
        priority: 3,
        ready: 4,
        due_ms: 5,
        submitted_ms: 6,
        span_ms: 7,
        is_limited: true,
        ..Default::default()
    };
    QueueHint { queue: 8, ready: 9, classes: vec![class], unlisted: Some(10) }
}

pub(super) fn samples() -> Vec<(String, Vec<u8>)> {
    let rank = Rank::new(-3).expect("a rank");
    let mut plan = Plan::default();
    plan.progress.stage = moso_queue::records::plan::Stage::Open;
    (plan.policy.names, plan.policy.rank) = ([NAMES].into(), rank);
    plan.policy.waste = Some(WasteLimits { core_mib: 4_000, cpu_percent: 10, judged_from_s: 600 });
    let submit = Command::Submit(Submit { array: 1, plan: Some(plan.into()), ..Submit::default() }.into());
    let (mut machine, mut entry) = (Machine::new(ShardId(1)), EntryBuilder::default());
    entry.push_command(&Command::Level(10));
    entry.push_command(&submit);
    machine.apply(entry.finish(1_000), &mut Effects::default(), &mut Vec::new()).expect("the sample is a command");
    let mut task = machine.task(1).expect("the submission was accepted").clone();
    let progress = &mut task.plan.as_mut().expect("it has a plan").progress;
    let supplies = vec![Supply { input: 1, files: 2..3, used: 4, total_bytes: 5, largest_bytes: 6 }];
    let lists = Lists { files: 7, supplies, shares_secondary: true, warning: "warning".into(), ..Lists::default() };
    let feed = Feed {
        trigger: Trigger::ParentsOutput,
        lists,
        token: 8,
        since_ms: 9,
        pause_s: 10,
        note: "note".into(),
        ..Feed::default()
    };
    progress.feed = Some(feed.into());
    progress.scout_cpu = from_value(json!({"used_ms": 11, "available_ms": 12})).expect("a sum");
    let mut record = Vec::new();
    task.encode(&mut record);

    let act = |action| Command::Act { action, targets: vec![Target::Job(2)], actor: "anna".into() }.to_bytes();
    let fed = Fed {
        from: 1,
        to: 2,
        pause_s: 3,
        files: vec![(FileList::Secondary, 4, file())],
        slices: vec![(5, slice())],
        commit: None,
    };
    let amend =
        Amend { fed: Some(fed.into()), site_needs: vec![(Role::Work, vec!["containers".into()])], ..Amend::default() };
    let rerun = Rerun { round: 3, task: 1, actor: "anna".into(), amend: Some(amend.into()), ..Rerun::default() };
    let keyed = Submit { origin: Origin::new(Some(key()), None), array: 1, ..Submit::default() };
    let group = |of| IndexGroup { of, queue: 1, home: 2, kind: "resize".into() };
    let cause = Cause::new(Some(("payload", 3, "cannot read input 17")), 1);
    let indexed = Entry { task: 1, share: 2, owner: "anna".into(), group: "higgs".into(), label: "user".into(), cause };
    let total: moso_store::state::Total =
        from_value(json!({"entries": 1, "bytes": 2, "newest_ms": 3})).expect("a total");
    let turns = vec![Turn { class: 1, priority: 2, jobs: 3, until_ms: 4, horizon_ms: 5 }];
    let selection = Selection { turns, is_filler: true, other_shards: 6, ..Selection::default() };
    let query = LeaseQuery { queue: 1, max: 2, session: 3, worker: "wn1".into(), ..LeaseQuery::default() };
    let lease = v1::Lease { job_id: 7, attempt: 2, ..v1::Lease::default() };
    let answers =
        vec![Ok((vec![lease], Findings { left: Some(vec![hint()]), ..Findings::default() })), Err(Fault::busy(2))];
    let stored = [
        ("command/submit-tagged", submit.to_bytes()),
        ("record/task-tagged", record),
        (
            "command/update-rank",
            Command::Update(Update::Set { task: 1, setting: TaskSetting::Rank(rank) }.into()).to_bytes(),
        ),
        ("command/act-release_held", act(Action::ReleaseHeld)),
        ("command/act-reschedule", act(Action::Reschedule(1_800_000_000_000))),
        ("command/again-fed", Command::Rerun(rerun.into()).to_bytes()),
        ("command/submit-unless_waiting", Command::SubmitUnlessWaiting(keyed.into()).to_bytes()),
        (
            "record/retention",
            encode_value(&Retention {
                history: HistoryMark { ended_jobs: 1, position: 2 },
                expired: 3,
                partly_deleted: 4,
            }),
        ),
        ("record/input_file", encode_value(&file())),
        ("record/job_slice", encode_value(&slice())),
        ("record/pending_outputs", encode_value(&PendingOutputs { job: 7, attempt: 2, files: "[]".into() })),
        ("record/index_group-job", encode_value(&group(Subject::Job(JobState::Failed)))),
        ("record/index_group-task", encode_value(&group(Subject::Task { state: TaskState::Failed, is_single: true }))),
        ("record/index_entry", encode_value(&indexed)),
        ("record/index_total", encode_value(&total)),
        ("call/hint-work_with_spans", HintFrame::Work(vec![(3, hint())]).encode().into()),
        (
            "call/hint-hints_with_spans",
            HintFrame::Hints(
                NodeHints {
                    shards: vec![moso_node::model::hints::ShardHint { queues: vec![hint()], ..Default::default() }],
                    system_ms: 9,
                    ..NodeHints::default()
                }
                .into(),
            )
            .encode()
            .into(),
        ),
        ("call/lease_parts", encode_parts(&query, &[Part { shard: 4, max: 5, selection, ..Part::default() }]).into()),
        ("call/lease_answers", encode_answers(answers).into()),
    ];
    stored.into_iter().map(|(name, bytes)| (name.to_owned(), bytes)).chain(calls()).collect()
}

fn calls() -> Vec<(String, Vec<u8>)> {
    let caller = Caller(Principal { user: "anna".into(), submitter: true, ..Principal::default() });
    let failure = Some(Box::new(("payload 3".to_owned(), caller.clone())));
    let filter =
        Filter { kind: "resize".into(), failure, only_held: true, waiting_before_ms: Some(9), ..Filter::default() };
    let (plain, call) = (Filter::default(), RerunCall { actor: "anna".into(), ..RerunCall::default() });
    let (tasks, account) = (vec![Candidate { task: 1, day: Some(2) }], ("anna".into(), "higgs".into()));
    let tally = || {
        from_value::<Tally>(json!({"matched": 1, "changed": 2, "interrupted": true, "foreign": 3, "skipped": {}, "retried": [4], "started_early": 5})).expect("a tally")
    };
    let (from, values) = (Some((Pass::Delete { has_jobs_elsewhere: true }, (3, 4))), vec![(5, "value".to_owned())]);
    vec![
        current(
            "ProposeAll",
            &ProposeAll { commands: vec![(3, "command".into())] },
            &vec![Ok(Reply::Done), Err(Fault::busy(3))],
        ),
        current("GetBody", &GetBody { seq: 7 }, &BodyCopy { body: Some("body".into()), written: 9 }),
        current(
            "FindBackingOff",
            &FindBackingOff { filter, from: 7, limit: 9 },
            &Targets { jobs: vec![8], delayed: 1, ..Targets::default() },
        ),
        current("GetTime", &GetTime {}, &9),
        current("FindByKey", &FindByKey { key: key() }, &Some((7, 1))),
        current(
            "CountKinds",
            &CountKinds { filter: plain.clone(), from: 7 },
            &Counted { counts: [("resize".into(), Default::default())].into(), next: Some(8), is_indexed: true },
        ),
        current(
            "GroupFailures",
            &GroupFailures { filter: plain, caller: caller.clone(), below: (1, 2) },
            &Counted { counts: [("payload 3".into(), (4, (5, 6)))].into(), next: Some((7, 8)), is_indexed: true },
        ),
        current(
            "FindCandidates",
            &FindCandidates { call: call.clone(), at: Search::Singles((1, 2)) },
            &Candidates { tasks: tasks.clone(), next: Some(Search::Archive(Some((3, 4)))) },
        ),
        current("FindNeeded", &FindNeeded {}, &[7].into()),
        current(
            "ReadInput",
            &ReadInput { task: 1, query: InputQuery::Files(vec![(FileList::Primary, 2)]) },
            &InputReply { state: None, slices: vec![Some(slice())], files: vec![file()] },
        ),
        current("FindWriters", &FindWriters { names: vec![NAMES], jobs: 4 }, &vec![7]),
        current("TasksWithFile", &TasksWithFile { name: "file".into(), limit: 9 }, &vec![7]),
        current("GetRank", &GetRank { task: 7 }, &-3),
        current(
            "RetryTasks",
            &RetryTasks {
                tasks: tasks.clone(),
                call: call.clone(),
                caller: caller.clone(),
                is_charged: true,
                postponed: [account].into(),
            },
            &Retried { done: 1, others: vec![2], charges: [(("anna".into(), "".into()), 3)].into(), tally: tally() },
        ),
        current(
            "DeleteTasks",
            &DeleteTasks {
                tasks: tasks.clone(),
                from,
                call,
                caller,
                needed: [6].into(),
                with_workflows: true,
                awaits_history: true,
            },
            &Deleted { done: 1, from, workflows: tasks, tally: tally(), values: values.clone() },
        ),
        current("DeleteValues", &DeleteValues { values }, &()),
    ]
}
