//! Fills a real disk under RocksDB. Needs the right to mount a file system.

use crate::{Applied, SharedOptions, SharedRocks, StateStore};
use moso_needs::needs;
use raft::eraftpb::ConfState;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;
/// RocksDB checks for free space every 5 s.
const DEADLINE: Duration = Duration::from_secs(40);

/// A file system in memory, unmounted at the end.
struct Mount(PathBuf);

impl Mount {
    fn new(at: &Path, mib: usize) -> Mount {
        let size = format!("size={mib}m");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output().unwrap();
        assert!(mounted.status.success(), "{mounted:?}");
        Mount(at.to_owned())
    }

    /// Leaves only `leave` bytes free.
    fn fill(&self, leave: usize) {
        let mut file = fs::File::create(self.0.join("ballast")).unwrap();
        let block = vec![1; MIB / 4];
        while file.write_all(&block).is_ok() {}
        let length = file.metadata().unwrap().len();
        file.set_len(length.saturating_sub(leave as u64)).unwrap();
    }

    fn free(&self) {
        fs::remove_file(self.0.join("ballast")).unwrap();
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

fn write(store: &StateStore, index: u64) -> Result<(), moso_base::error::Error> {
    let mut batch = store.writer();
    let mut body = vec![0; 64 << 10];
    // Random bytes cannot be compressed.
    rand::fill(&mut body[..]);
    batch.put_body(index, &body);
    let conf = ConfState { voters: vec![1], ..ConfState::default() };
    store.commit(batch, Applied { index, term: 1 }, Some(&conf))
}

#[needs(root)]
#[test]
fn a_state_that_finds_the_disk_full_is_whole_once_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let mount = Mount::new(dir.path(), 64);
    let place = dir.path().join("state");
    let shared = SharedRocks::new(&SharedOptions::default()).unwrap();
    let store = StateStore::open(&place, 1, &shared).unwrap();
    (1..=20).for_each(|index| write(&store, index).unwrap());
    store.flush().unwrap();
    (21..=60).for_each(|index| write(&store, index).unwrap());
    mount.fill(MIB / 2);
    let error = store.flush().unwrap_err();
    assert!(error.is_no_space(), "{error}");
    // The data on disk is unchanged, and the errors report a lack of space rather than damage.
    assert_eq!(store.durable_applied().unwrap().map(|applied| applied.index), Some(20));
    let mut refused = 0;
    for _ in 0..5 {
        match write(&store, 61) {
            Ok(()) => {}
            Err(error) if error.is_no_space() => refused += 1,
            Err(error) => panic!("{error}"),
        }
    }
    eprintln!("{refused} of 5 writes were refused");
    assert!(store.body(60).unwrap().is_some(), "memory still answers");
    mount.free();
    let started = Instant::now();
    loop {
        match write(&store, 62).and_then(|()| store.flush()) {
            Ok(()) => break,
            Err(error) if error.is_no_space() && started.elapsed() < DEADLINE => {
                std::thread::sleep(Duration::from_millis(200));
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(store.durable_applied().unwrap().map(|applied| applied.index), Some(62));
    drop(store);
    let store = StateStore::open(&place, 1, &shared).unwrap();
    assert!((1..=60).chain([62]).all(|index| store.body(index).unwrap().is_some_and(|body| body.len() == 64 << 10)));
    assert_eq!(store.applied().unwrap().0.index, 62);
    drop(store);
}
