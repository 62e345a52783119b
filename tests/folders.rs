//! This program opens the data folder and the backup that a released version wrote, and finds in them what that version
//! stored. `formats/v0.2/node` comes from one node with one shard, after these tasks were submitted:
//!
//! | number | name | what happened |
//! |---|---|---|
//! | 1 | `finishes` | its 4 jobs finished together, so they share a pack of the archive |
//! | 65538 | `fails` | its 2 jobs failed with exit code 7 |
//! | 131075 | `list` | waits with 3 jobs over a list of files |
//! | 196612 | `bundle` | waits with 1 job and a bundle |
//! | 229381 | `plan` | waits with 10 jobs, 2 of them scouts |
//! | 294918 | `killed` | its 3 jobs were killed before they had a record |
//! | 360455 | `user.ann.sample/` | came from a PanDA client, and a pilot holds 1 of its 2 jobs |

use moso_node::data_tools::Offline;
use moso_node::local_shards::machine::{figures, load_machine};
use moso_node::model::views::decode_change;
use moso_proto::backup::{self, Backup};
use moso_proto::object::kind;
use moso_proto::{JobState, TaskState};
use moso_queue::meta::{MetaMachine, MetaView};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::plan::{Stage, Then};
use moso_store::keys::EndedKind;
use moso_store::{SharedOptions, SharedRocks, StateStore, replica_dir, sandboxes_dir};
use moso_tests::samples;
use serde_json::Value;
use std::path::Path;
use std::process::ExitCode;
use tempfile::TempDir;

/// The first incarnation on node 1.
const REPLICA: u64 = (1 << 32) | 1;
const ALL_DAYS: std::ops::RangeInclusive<u16> = 0..=u16::MAX;

fn pinned(name: &str) -> Vec<u8> {
    std::fs::read(samples::folder().join("v0.2").join(name)).unwrap()
}

fn unpack(name: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    tar::Archive::new(flate2::read::GzDecoder::new(&pinned(name)[..])).unpack(dir.path()).unwrap();
    dir
}

fn open(dir: &Path, shard: u16) -> StateStore {
    StateStore::open_read_only(dir, shard, &SharedRocks::new(&SharedOptions::default()).unwrap()).unwrap()
}

#[test]
fn a_released_data_folder_passes_verification() {
    let data = unpack("node/data.tar.gz");
    assert_eq!(Offline::Verify { folders: vec![data.path().to_owned()] }.run(), ExitCode::SUCCESS);
}

#[test]
fn a_released_data_folder_has_its_live_jobs() {
    let data = unpack("node/data.tar.gz");
    let store = open(&replica_dir(data.path(), 1, REPLICA), 1);
    let machine = load_machine(1, &store).unwrap();
    // As the released `moso-node verify` printed it.
    assert_eq!(machine.digest(), 0xc966_6211_ad99_07e2);
    let tasks: Vec<_> = machine.tasks_from(0).collect();
    let tasks: Vec<_> = tasks.iter().map(|task| (task.seq, &*task.name, task.jobs, task.state())).collect();
    let expected = [
        (131_075, "list", 3, TaskState::Ready),
        (196_612, "bundle", 1, TaskState::Ready),
        (229_381, "plan", 10, TaskState::Scouting),
        (360_455, "user.ann.sample/", 2, TaskState::Running),
    ];
    assert_eq!(tasks, expected);
    let plan = machine.task(229_381).unwrap().plan.clone().unwrap();
    assert_eq!(
        (plan.progress.stage, plan.policy.scouts, plan.policy.goal, plan.policy.pause.permille),
        (Stage::Scouts, 2, 900, 500)
    );
    assert_eq!((plan.policy.rules[0].code, plan.policy.rules[0].then), (Some(137), Then::Stop));
    let leased = machine.job(360_456).unwrap();
    assert_eq!((leased.state, leased.attempt, machine.worker(leased.session)), (JobState::Sent, 1, "wn2"));
    assert_eq!(store.body(131_075).unwrap().unwrap(), pinned("files/body-list.json"));
    assert_eq!(store.body(196_612).unwrap().unwrap(), pinned("files/body-bundle.json"));
}

#[test]
fn a_released_data_folder_has_its_ended_jobs() {
    let data = unpack("node/data.tar.gz");
    let store = open(&replica_dir(data.path(), 1, REPLICA), 1);
    let ended = |kind, seq| store.ended(kind, seq, ALL_DAYS).unwrap().unwrap().1;
    for (seqs, state, exit_code) in [(2..6, JobState::Finished, 0), (65_539..65_541, JobState::Failed, 7)] {
        for seq in seqs {
            let EndedJob { job, key, report, .. } = EndedJob::decode(seq, ended(EndedKind::Job, seq)).unwrap();
            assert_eq!((job.state, report.exit_code, &*key.owner), (state, exit_code, "ada"), "job {seq}");
        }
    }
    for (seq, state) in [(1, TaskState::Done), (65_538, TaskState::Failed), (294_918, TaskState::Aborted)] {
        assert_eq!(EndedTask::decode(seq, ended(EndedKind::Task, seq)).unwrap().task.state(), state, "task {seq}");
    }
    let row = store.history(294_918, ALL_DAYS, 10).unwrap().remove(0);
    let change = decode_change(294_918, row.bytes).unwrap();
    assert_eq!((change.state, &*change.who, &*change.text), (JobState::Cancelled, "ada", "kill code 9"));
}

#[test]
fn a_released_data_folder_has_its_objects_and_uploads() {
    let data = unpack("node/data.tar.gz");
    let store = open(&replica_dir(data.path(), 0, REPLICA), 0);
    let machine = MetaMachine::load(store.records().unwrap().into_iter()).unwrap();
    assert_eq!((machine.cluster(), machine.version()), ("sample", 19));
    assert_eq!(MetaView::new(&machine).unwrap().queue("GRID").unwrap().queue.lease_ttl_ms, 3 * 3_600_000);
    let json = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap();
    let object = |kind, name: &str| json(machine.get(kind, name).unwrap().json.as_bytes());
    assert_eq!(object(kind::PANDA_TASK, "1099511988231"), json(&pinned("objects/panda_task.json")));
    assert_eq!(object(kind::PANDA_PARAMS, "1099511988231"), json(&pinned("objects/panda_params.json")));
    assert_eq!(object(kind::NOTIFY, "1099511857157"), json(&pinned("objects/notify.json")));
    // A body names an object, and the object names the upload by its hash.
    for (key, content) in [("list", "files/list.bin"), ("bundle", "files/bundle.tar.gz")] {
        let body = json(&pinned(&format!("files/body-{key}.json")));
        let file = object(kind::PANDA_FILE, body[key].as_str().unwrap());
        assert_eq!(file, json(&pinned(&format!("objects/panda_file-{key}.json"))));
        let upload = sandboxes_dir(data.path()).join(file["sha256"].as_str().unwrap());
        assert_eq!(std::fs::read(upload).unwrap(), pinned(content));
    }
}

/// A restore refuses a shard whose digest is not that in the manifest, so digests are part of the format.
#[test]
fn a_released_backup_matches_its_manifest() {
    let dir = unpack("node/backup.tar.gz");
    let manifest = Backup::parse(&std::fs::read(dir.path().join(backup::LIST)).unwrap()).unwrap();
    assert_eq!(manifest.parts.iter().map(|part| part.live_jobs).collect::<Vec<_>>(), [0, 16]);
    for part in &manifest.parts {
        let found = figures(part.shard, &open(&dir.path().join(format!("shard-{}", part.shard)), part.shard)).unwrap();
        assert_eq!(
            (Some(found.digest), found.live_jobs, found.tasks, found.ended_jobs, found.objects),
            (part.digest(), part.live_jobs, part.tasks, part.ended_jobs, part.objects)
        );
    }
}
