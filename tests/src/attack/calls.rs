//! Invalid and excessive gRPC calls.

use super::client::{Script, Seen};
use super::http2::SUBMIT;
use super::raw::{self, END_HEADERS, INITIAL_WINDOW_SIZE, kind};
use super::victim::Target;
use super::{Group, How::Own, How::Play};
use anyhow::{Context, Result, ensure};
use moso_client::v1::{Heartbeat, Hello, JobResult, Outcome, WorkerFrame};
use moso_client::{Client, SessionOptions, Turn};
use prost::Message;
use prost::encoding::encode_varint;
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::time::Instant;

const SESSION: &str = "/moso.v1.Workers/Session";
const METHODS: &[&str] = &[
    "Jobs/Submit",
    "Jobs/SubmitStream",
    "Jobs/Extend",
    "Jobs/GetJob",
    "Jobs/ListJobs",
    "Jobs/GetTask",
    "Jobs/ListTasks",
    "Jobs/ListAttempts",
    "Jobs/Explain",
    "Jobs/ActOnJobs",
    "Jobs/GroupFailures",
    "Jobs/CountJobs",
    "Jobs/Notify",
    "Jobs/ListEnded",
    "Tasks/UpdateTask",
    "Tasks/GetInputs",
    "Tasks/GetStepBody",
    "Tasks/AwaitJobs",
    "Ends/AwaitStream",
    "LiveOutput/ReadOutput",
    "Workers/Session",
    "Admin/PutObject",
    "Admin/GetObject",
    "Admin/ListObjects",
    "Admin/DeleteObject",
    "Admin/History",
    "Admin/Cluster",
    "Admin/ListWorkers",
    "Admin/DryRun",
    "Backups/Backup",
    "Backups/ReadUploads",
];
const GRPC: &str = "application/grpc";

pub(super) const INVALID: Group = Group {
    port: "api",
    must: "refused with an error, or cut off",
    attacks: &[
        ("length_of_4_gib", Play(8, |_| body(GRPC, &[&[0, 0xff, 0xff, 0xff, 0xff][..], &[7; 50_000]].concat()))),
        // A message that claims to be compressed.
        ("compressed_bomb", Play(8, |_| body(GRPC, &[&[1, 0, 0, 0x10, 0][..], &[0; 4_096]].concat()))),
        ("wrong_content_type", Play(8, |_| body("text/html", &raw::message(&[])))),
        ("half_call", Play(200, |_| Script { stays: true, ..body(GRPC, &raw::message(&[7; 10_000])[..5_000]) })),
        ("unknown_method", Play(8, |_| calls("/moso.v1.Jobs/Erase", 100, &[]))),
        // Groups of an unknown field, nested 100,000 deep.
        (
            "deep_nesting",
            Play(8, |_| calls(SUBMIT, 1, &[[0xf3, 7].repeat(100_000), [0xf4, 7].repeat(100_000)].concat())),
        ),
        // As many empty jobs as fit into a message. Each takes two bytes.
        ("huge_lists", Play(4, |_| calls(SUBMIT, 1, &[26, 0].repeat(3 << 20)))),
        // In the name of the queue.
        ("invalid_utf8", Play(8, |_| calls(SUBMIT, 100, &[18, 4, 18, 2, 0xff, 0xfe]))),
        ("random_fields", Play(4, |_| random_fields())),
        ("unread_lists", Play(50, |_| unread_lists())),
        ("silent_sessions", Play(50, |_| silent_sessions())),
        ("unread_sessions", Play(50, |_| unread_sessions())),
    ],
};

pub(super) const FORGED: Group = Group {
    port: "api",
    must: "no forged result is accepted",
    attacks: &[(
        "forged_jobs",
        Own(|target, until| Box::pin(async move { forge(&target, &target.client, until).await })),
    )],
};

/// Calls with this message on one connection.
fn calls(path: &str, count: u32, message: &[u8]) -> Script {
    let mut first = raw::hello(&[]);
    (0..count).for_each(|number| raw::call(&mut first, 1 + 2 * number, path, message, true));
    Script { first, ..Script::default() }
}

/// A submission with exactly these bytes as its body.
fn body(content_type: &str, bytes: &[u8]) -> Script {
    let mut first = raw::hello(&[]);
    raw::frame(&mut first, kind::HEADERS, END_HEADERS, 1, &raw::call_head(SUBMIT, content_type));
    bytes.chunks(raw::FRAME_BYTES).for_each(|part| raw::frame(&mut first, kind::DATA, 0, 1, part));
    Script { first, ..Script::default() }
}

/// Valid messages with random fields, to every method.
fn random_fields() -> Script {
    let mut rng = SmallRng::seed_from_u64(rand::random());
    let mut first = raw::hello(&[]);
    for number in 0..200 {
        let path = format!("/moso.v1.{}", METHODS[rng.next_u32() as usize % METHODS.len()]);
        raw::call(&mut first, 1 + 2 * number, &path, &random_message(&mut rng, 4), true);
    }
    Script { first, ..Script::default() }
}

/// A well-formed message of no particular kind: fields with low numbers and any contents, nested up to `depth`.
fn random_message(rng: &mut impl Rng, depth: u32) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..rng.next_u32() % 8 {
        let field = 1 + rng.next_u32() % 16;
        let wire = [0, 1, 2, 2, 2, 5][rng.next_u32() as usize % 6];
        encode_varint(u64::from(field << 3 | wire), &mut out);
        match wire {
            0 => encode_varint(rng.next_u64() >> (rng.next_u32() % 64), &mut out),
            1 => out.extend_from_slice(&rng.next_u64().to_le_bytes()),
            5 => out.extend_from_slice(&rng.next_u32().to_le_bytes()),
            _ => {
                let value = match depth.checked_sub(1) {
                    Some(depth) if rng.next_u32().is_multiple_of(2) => random_message(rng, depth),
                    _ => (0..rng.next_u32() % 40).map(|_| b'a' + (rng.next_u32() % 26) as u8).collect(),
                };
                encode_varint(value.len() as u64, &mut out);
                out.extend_from_slice(&value);
            }
        }
    }
    out
}

/// Requests lists, and does not read them.
fn unread_lists() -> Script {
    let mut script = Script { stays: true, ..calls("/moso.v1.Jobs/ListJobs", 200, &[]) };
    script.first.splice(..raw::hello(&[]).len(), raw::hello(&[(INITIAL_WINDOW_SIZE, 0)]));
    script
}

fn silent_sessions() -> Script {
    let (mut first, head) = (raw::hello(&[]), raw::call_head(SESSION, GRPC));
    (0..100).for_each(|call| raw::frame(&mut first, kind::HEADERS, END_HEADERS, 1 + 2 * call, &head));
    Script { first, stays: true, ..Script::default() }
}

/// Endless heartbeats in sessions that do not read the answers.
fn unread_sessions() -> Script {
    let hello = Hello { session: rand::random::<u64>() | 1, worker: "attack".into(), ..Hello::default() };
    let mut first = raw::hello(&[(INITIAL_WINDOW_SIZE, 0)]);
    let frame = WorkerFrame { hello: Some(hello), ..WorkerFrame::default() };
    raw::call(&mut first, 1, SESSION, &frame.encode_to_vec(), false);
    let jobs: Vec<u64> = (0..500).map(|job| 1 << 40 | job).collect();
    let beat = Heartbeat { attempts: vec![1; jobs.len()], jobs, ..Heartbeat::default() };
    let frame = WorkerFrame { heartbeat: Some(beat), ..WorkerFrame::default() };
    let mut flood = Vec::new();
    raw::frame(&mut flood, kind::DATA, 0, 1, &raw::message(&frame.encode_to_vec()));
    Script { first, flood, ..Script::default() }
}

/// Sends heartbeats and results for the bystander's jobs from other sessions. None may be accepted.
pub(super) async fn forge(target: &Target, client: &Client, until: Instant) -> Result<Seen> {
    let jobs = &target.jobs;
    let heartbeat = Heartbeat {
        jobs: jobs.iter().map(|job| job.0).collect(),
        attempts: jobs.iter().map(|job| job.1).collect(),
        ..Heartbeat::default()
    };
    let finished = |&(job_id, attempt): &(u64, u32)| JobResult {
        job_id,
        attempt,
        outcome: Outcome::Finished.into(),
        ..JobResult::default()
    };
    let mut seen = Seen::default();
    loop {
        let options = SessionOptions { worker: "thief".into(), node: None };
        let mut session = client.session(options).await.context("session")?;
        seen.connections += 1;
        for _ in 0..20 {
            let turn = Turn { heartbeat: Some(heartbeat.clone()), ..Turn::default() };
            session.turn(turn).await.context("heartbeat")?;
            let ack = session.report(jobs.iter().map(finished).collect()).await.context("results")?;
            ensure!(ack.accepted.is_empty(), "{} forged results were accepted", ack.accepted.len());
            seen.sent += 1;
            seen.answered += 1;
        }
        let _ = session.close().await;
        seen.closed += 1;
        if Instant::now() >= until {
            return Ok(seen);
        }
    }
}
