//! Samples of what tasks with steps, notifications and blobs add to the log and the state.

use moso_proto::{ShardId, TaskState};
use moso_queue::blob::{Blob, BlobChange};
use moso_queue::command::{Command, EntryBuilder, Submit, SubmitWorkflow, Update, WorkflowOptions};
use moso_queue::workflow::Outputs;
use moso_queue::{ClassKey, Effects, Machine};

const NOW_MS: u64 = 1_800_000_000_000;

fn id() -> [u8; 16] {
    let mut id = [7; 16];
    id[..6].copy_from_slice(&NOW_MS.to_be_bytes()[2..]);
    id
}

fn submit() -> Command {
    let class = ClassKey { queue: 1, cores: 1, owner: "ann".into(), ..ClassKey::default() };
    let step =
        |array| Submit { submission: id(), class: class.clone(), array, body: "run".into(), ..Submit::default() };
    let options = WorkflowOptions {
        grows_to: 0,
        key: "fit".into(),
        unique_below: Some(1),
        note: "{}".into(),
        files: vec!["list".into()],
        notify: vec!["ann@example.org".into()],
        merge: (50, true),
        watch_s: 0,
        parent: Some((2 << 40 | 1, 2, false)),
        registers: true,
        quota: 9,
        input: moso_queue::command::Input {
            near: vec![(1, "CERN".into())],
            brought_to: "CERN".into(),
            brought: vec![(0, 1)],
        },
    };
    Command::SubmitWorkflow(Box::new(SubmitWorkflow {
        work: step(3),
        build: Some(step(1)),
        merge: Some(step(0)),
        watch: None,
        close: None,
        options,
    }))
}

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let (name, owner, note) = ("list".into(), "ann".into(), "sum".into());
    let blob = Blob { name, owner, content: id(), bytes: 3, expires_ms: NOW_MS, shards: vec![1], task: 5, note };
    let chunk = Some((id(), 0, "abc".into()));
    let put = BlobChange { add: Some(blob.clone()), chunk, quota_bytes: 1 << 20, ..BlobChange::default() };
    let update = |update| Command::Update(Box::new(update)).to_bytes();
    let seen = Some(Outputs { jobs: 4, last_ms: NOW_MS, succeeded: Some(true) });
    let (address, state, error) = ("ann@example.org".into(), TaskState::Done, "late".into());
    let (mut machine, mut entry) = (Machine::new(ShardId(1)), EntryBuilder::default());
    entry.push_command(&submit());
    machine.apply(entry.finish(NOW_MS), &mut Effects::default(), &mut Vec::new()).expect("the entry is whole");
    let workflow = machine.workflow_of(1).expect("the task was accepted");
    vec![
        ("command/submit_workflow", submit().to_bytes()),
        ("command/blobs", Command::Blobs(Box::new(put)).to_bytes()),
        ("command/update-parent", update(Update::Parent { task: 1, seen })),
        (
            "command/update-registered",
            update(Update::Registered {
                task: 1,
                jobs: [1, 2, 3],
                closed: true,
                error: "no".into(),
                refused: "taken".into(),
            }),
        ),
        ("command/update-forget", update(Update::Forget { round: 2, ended: vec![(workflow.clone(), NOW_MS)] })),
        (
            "command/update-notified",
            update(Update::Notified { task: 1, address, event: 2, state, is_final: true, error }),
        ),
        ("command/update-arrived", update(Update::Arrived { task: 1, waits_from: Some(1), files: 2, note: "".into() })),
        ("command/update-stalled", update(Update::Stalled { task: 1 })),
        ("record/workflow", moso_queue::codec::encode_value(workflow)),
        ("record/notices", moso_queue::codec::encode_value(machine.notices(1).expect("the task has a target"))),
        ("record/blob", moso_queue::codec::encode_value(&blob)),
    ]
}
