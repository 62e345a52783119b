//! Replays the logs of clusters that releases wrote (`tests/docs/formats.md`).
//!
//! One replica may have applied an entry under an old release that another applies today. Comparing today's replicas with
//! each other would not show a change of `apply`, so the digests here are those that the releases computed.

use crate::data_tools::folder::StoppedFolder;
use crate::data_tools::replay::{AnyMachine, reaches};
use moso_store::{Applied, SegmentLog, SharedOptions, SharedRocks, StateStore, log_dir};
use serde::Deserialize;
use std::path::Path;
use std::process::Command;

#[derive(Deserialize)]
struct Expected {
    replicas: Vec<Replica>,
}

/// A replica's state at the last entry of its log.
#[derive(Debug, Deserialize)]
struct Replica {
    node: usize,
    shard: u16,
    index: u64,
    term: u64,
    digest: String,
}

fn replays(sample: &str) {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats").join(sample);
    let expected: Expected = serde_json::from_slice(&std::fs::read(sample.join("expected.json")).unwrap()).unwrap();
    assert_eq!(expected.replicas.len(), 9, "three nodes have the meta group and two shards");
    let nodes = tempfile::tempdir().unwrap();
    let tar = Command::new("tar").arg("-xzf").arg(sample.join("nodes.tar.gz")).arg("-C").arg(nodes.path()).status();
    assert!(tar.unwrap().success());
    let shared = SharedRocks::new(&SharedOptions::default()).unwrap();
    let folders = [1, 2, 3].map(|node| StoppedFolder::open(&nodes.path().join(format!("node-{node}"))).unwrap());
    for replica in expected.replicas {
        let (shard, end) = (replica.shard, Applied { index: replica.index, term: replica.term });
        let folder = &folders[replica.node - 1];
        let log = SegmentLog::open_read_only(&log_dir(&folder.path)).unwrap();
        let state = folder.replicas.iter().find(|state| state.shard == shard).unwrap();
        let store = StateStore::open_read_only(&state.path, shard, &shared).unwrap();
        let (stored, _) = store.applied().unwrap();
        assert!(log.load(shard).last_index == end.index && reaches(&log, shard, stored, end), "{replica:?}");
        let mut machine = AnyMachine::load(shard, &store).unwrap();
        machine.apply_log(shard, &log, stored.index, end.index).unwrap();
        assert_eq!(format!("{:016x}", machine.digest()), replica.digest, "{replica:?}, from {stored:?}");
    }
}

macro_rules! samples {
    ($($test:ident: $sample:literal,)*) => {$(
        #[test]
        fn $test() {
            replays($sample);
        }
    )*};
}

samples! {
    logs_of_v0_1_reach_their_digests: "v0.1/cluster",
    logs_of_v0_2_reach_their_digests: "v0.2/cluster",
    logs_of_v0_3_reach_their_digests: "v0.3/cluster",
    logs_of_v0_4_reach_their_digests: "v0.4/cluster",
    logs_of_v0_5_reach_their_digests: "v0.5/cluster",
    logs_of_v0_5_at_level_1_reach_their_digests: "v0.5/cluster-level-1",
    logs_of_v0_5_across_levels_reach_their_digests: "v0.5/cluster-raised",
}
