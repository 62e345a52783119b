//! Samples of what attempts, needs, nearness to data and batch jobs add to the log, the state and the calls between nodes.

use super::read_folder;
use moso_node::model::calls::{HeartbeatCall, LeaseAsk, MoreAsked, Probe};
use moso_node::model::hints::{HintFrame, PlacesSeen};
use moso_node::shards::query::RerunReply;
use moso_proto::v1::Resources;
use moso_queue::ClassKey;
use moso_queue::codec::encode_value;
use moso_queue::command::{Command, Update};
use moso_queue::job::{Attempt, EndedJob, Progress, Used};
use moso_queue::placement::room::RoomAsk;
use moso_queue::plan::{InputSizes, Sample};
use moso_queue::rows::batch::{Change, Checked, Key, Source};
use moso_queue::task::Task;
use moso_queue::task::near::{Near, Transfer};

const NOW_MS: u64 = 1_800_000_000_000;
const LOG: &str = "https://logs.example.org/1";

/// The bytes of a released sample, to which the new fields are added.
fn released(name: &str) -> Vec<u8> {
    let sample = read_folder(&super::folder().join("v0.2")).into_iter().find(|sample| sample.name == name);
    sample.expect("a released version keeps its samples").bytes
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}

fn records() -> Vec<(&'static str, Vec<u8>)> {
    let class = ClassKey { body_type: "command".into(), expected_s: 90, near: "A,B".into(), ..ClassKey::default() };
    let end = EndedJob::decode(2, released("record/ended_job").into()).expect("the sample is a record");
    let attempt = Attempt { end, heartbeat_ms: NOW_MS, log_url: LOG.into(), is_counted: true, late_after_cpu_ms: None };
    let late = Attempt { is_counted: false, late_after_cpu_ms: Some(70), ..attempt.clone() };
    let mut task = Task::decode(1, released("record/task-room_and_plan").into()).expect("the sample is a record");
    let plan = task.plan.as_mut().expect("the sample has a plan");
    plan.samples.iter_mut().for_each(|sample| *sample = Sample { disk_kib: 4_096, ..*sample });
    (plan.inputs, plan.default_memory) = (Some(InputSizes { usual_mib: 100, larger: Vec::new() }), true);
    let mut near = Near::default();
    near.transfer = Some(Transfer { to: "A".into(), waits_from: Some(0), since_ms: NOW_MS, ..Transfer::default() });
    plan.near = Some(Box::new(near));
    vec![
        ("record/class-needs", encoded(|out| class.encode(out))),
        ("record/attempt", encoded(|out| attempt.encode(out))),
        ("record/attempt-late", encoded(|out| late.encode(out))),
        ("record/task-input", encoded(|out| task.encode(out))),
        ("record/checked", encode_value(&checked())),
    ]
}

fn checked() -> Checked {
    Checked { key: Key::Took { worker: "h/7".into(), job: 2, attempt: 1 }, since_ms: NOW_MS, time_ms: NOW_MS + 1 }
}

fn commands() -> Vec<(&'static str, Vec<u8>)> {
    let used = Used { cpu_ms: 70, memory_peak_kib: 2_048 };
    let progress = Progress { seq: 2, attempt: 1, used, heartbeat_ms: NOW_MS, log_url: LOG.into() };
    let add = vec![
        (Key::Worker("h/7".into()), "report".into()),
        (Key::Named { name: "h/7".into(), job: 2 }, Default::default()),
    ];
    let replace = vec![(Key::Attempt { job: 2, attempt: 1, source: Source::Harvester }, "report".into())];
    let change = Change { add, replace, keep: vec![checked()], delete: vec![checked()] };
    vec![
        ("command/progress", Command::Progress(vec![progress]).to_bytes()),
        ("command/update-batch_jobs", Command::Update(Box::new(Update::BatchJobs(change))).to_bytes()),
    ]
}

fn calls() -> Vec<(&'static str, Vec<u8>)> {
    let (mut ask, total) = LeaseAsk::unpack(&released("call/lease_with_total")).expect("the sample is a call");
    let machine = Resources { cores: 16, memory_mib: 32_000, disk_mib: 0 };
    let room = RoomAsk { machine, floor: Some(5), gap_s: 60, jobs_min: 2, ..RoomAsk::default() };
    ask.more = MoreAsked { room: Some(room), probe: Some(Probe::Spare) };
    let heartbeat = HeartbeatCall::unpack(&released("call/heartbeat_with_usage")).expect("the sample is a call");
    let mut reply = RerunReply { jobs: vec![2], now_ms: NOW_MS, ..RerunReply::default() };
    reply.priorities.add(1, 2_000);
    vec![
        ("call/lease_with_total-room", ask.pack(total).into()),
        ("call/heartbeat_with_usage-log", HeartbeatCall { log_url: LOG.into(), ..heartbeat }.pack().into()),
        ("call/again_reply-priorities", reply.pack().into()),
        ("call/hint-places", HintFrame::Places(PlacesSeen::default()).encode().into()),
        ("call/hint-probed", HintFrame::Probed("CERN".into()).encode().into()),
    ]
}

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    [records(), commands(), calls()].concat()
}
