//! Full disks and flipped bits. After a start, everything acknowledged must be there, or the node must not start.

use super::log::{append, entries, files, open, terms, try_open};
use crate::log::format::HEAD_BYTES;
use crate::log::{SpaceReclaimer, Use, survey, written};
use crate::{LogOptions, SegmentLog};
use moso_base::error::Error;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Frees space after this many attempts.
struct After(u32, AtomicU32);

impl SpaceReclaimer for After {
    fn disk_is_full(&self, tries: u32) -> bool {
        self.1.store(tries, Ordering::Relaxed);
        tries < self.0
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in files(from) {
        fs::copy(&file, to.join(file.file_name().unwrap())).unwrap();
    }
}

/// Appends entries 1 to 7, the last one in its own batch.
fn write_some(log: &SegmentLog) {
    append(log, 1, &entries(1..4, 1)).unwrap();
    append(log, 2, &entries(1..3, 1)).unwrap();
    append(log, 1, &entries(4..8, 1)).unwrap();
}

#[test]
fn a_write_that_finds_the_disk_full_at_any_byte_is_no_acknowledged_one() {
    let (mut left, mut whole) = (0, 0);
    loop {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path());
        write_some(&log);
        log.leave_space(Some(left));
        let result = append(&log, 1, &entries(8..10, 2));
        if result.is_ok() {
            break;
        }
        let text = result.unwrap_err().to_string();
        assert!(text.contains("free some disk space, then start the node again"), "{text}");
        // The same as after a crash at this moment.
        drop(log);
        let log = open(dir.path());
        match terms(&log, 1).last() {
            Some((7, 1)) => assert_eq!(whole, 0, "{left} bytes were written"),
            Some((9, 2)) => whole += 1,
            other => panic!("{left} bytes were written: the log ends at {other:?}"),
        }
        append(&log, 1, &entries(8..10, 3)).unwrap();
        drop(log);
        assert_eq!(terms(&open(dir.path()), 1).last(), Some(&(9, 3)));
        left += 1;
    }
    assert!(left - whole > 64 && whole > 0, "{left}, {whole}: a batch is larger, and its copy follows it");
}

#[test]
fn what_found_no_space_is_written_at_the_same_place_once_there_is_some() {
    // How many bytes fit at first: a part of a batch, of a new segment's head, or of its first batch.
    for (before, left) in [(3, 0), (3, 40), (300, 0), (300, 5_000), (300, 8_192), (300, 9_000)] {
        let dir = tempfile::tempdir().unwrap();
        let log = SegmentLog::open(dir.path(), &LogOptions { segment_bytes: 16 << 10 }).unwrap();
        let reclaimer = Arc::new(After(3, AtomicU32::new(0)));
        let log = Arc::new(log.with_reclaimer(reclaimer.clone()));
        (1..=before).for_each(|at| append(&log, 1, &entries(at..at + 1, 1)).unwrap());
        log.leave_space(Some(left));
        let writer = log.clone();
        let thread = std::thread::spawn(move || {
            (before + 1..before + 200).try_for_each(|at| append(&writer, 1, &entries(at..at + 1, 1)))
        });
        while reclaimer.1.load(Ordering::Relaxed) == 0 {
            std::thread::yield_now();
        }
        log.leave_space(None);
        // It may have given up before that.
        if thread.join().unwrap().is_ok() {
            drop(log);
            let log = open(dir.path());
            assert_eq!(log.load(1).last_index, before + 199, "{before}, {left}");
        }
    }
}

#[test]
fn a_disk_that_stays_full_ends_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let reclaimer = Arc::new(After(4, AtomicU32::new(0)));
    let log = open(dir.path()).with_reclaimer(reclaimer.clone());
    write_some(&log);
    log.leave_space(Some(20));
    assert!(append(&log, 1, &entries(8..9, 1)).unwrap_err().is_fatal());
    assert_eq!(reclaimer.1.load(Ordering::Relaxed), 4);
}

struct Low;

impl SpaceReclaimer for Low {
    fn disk_is_full(&self, _: u32) -> bool {
        false
    }

    fn disk_is_low(&self) -> bool {
        true
    }
}

#[test]
fn free_files_are_kept_unless_the_disk_is_low() {
    let free = |low: bool| {
        let dir = tempfile::tempdir().unwrap();
        let log = if low { open(dir.path()).with_reclaimer(Arc::new(Low)) } else { open(dir.path()) };
        let mut written = entries(1..181, 1);
        written.iter_mut().for_each(|entry| entry.data = vec![7; 9_000].into());
        for entry in &written {
            append(&log, 1, std::slice::from_ref(entry)).unwrap();
            if entry.index == 140 {
                log.truncate_prefix(1, 139, 1).unwrap();
            }
        }
        assert_eq!(files(dir.path()).len(), log.files().0 + log.files().1 + log.retired());
        log.files().1
    };
    assert!(free(false) > 8, "{}", free(false));
    assert!(free(true) <= 4, "{}", free(true));
}

/// Opens the log with flipped bits: some in the head of the file, and each one in its batches. If it opens, it must
/// have everything that was acknowledged.
fn flip_every_bit(dir: &Path) {
    let file = files(dir).into_iter().find(|file| file.extension().is_some_and(|e| e == "seg")).unwrap();
    // The copy of the last block would repair every bit.
    let mut good = written(&file);
    good.resize(fs::metadata(&file).unwrap().len() as usize, 0);
    fs::write(&file, &good).unwrap();
    let mut refused = 0;
    let batches = 8 * HEAD_BYTES as usize;
    let end = 8 * written(&file).len();
    for bit in (0..batches).step_by(101).chain(batches..end).chain((end..8 * good.len()).step_by(10_007)) {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, &bad).unwrap();
        match try_open(dir) {
            Ok(log) => assert_eq!((terms(&log, 1).len(), terms(&log, 2).len()), (7, 2), "bit {bit}"),
            Err(error) => {
                refused += 1;
                let text = error.to_string();
                assert!(text.contains(".seg") && text.contains("a new node number"), "{text}");
                let (found, _) = survey(dir).unwrap();
                assert!(found.iter().any(|file| !file.damage.is_empty()), "bit {bit}: {error}");
            }
        }
        // An attempt to open must not repair anything on which the next one relies.
        fs::write(&file, &good).unwrap();
    }
    assert!(refused > 0);
}

#[test]
fn a_flipped_bit_never_loses_an_acknowledged_entry() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    write_some(&log);
    drop(log);
    flip_every_bit(dir.path());
    // After a clean shutdown, even a byte of the last batch may be missing.
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    write_some(&log);
    let end = written(&files(dir.path())[0]).len();
    log.close().unwrap();
    drop(log);
    flip_every_bit(dir.path());
    let file = files(dir.path()).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    bytes[end - 40] ^= 0xff;
    bytes[end - 90] ^= 0xff;
    fs::write(&file, &bytes).unwrap();
    assert!(matches!(try_open(dir.path()), Err(Error::Folder { .. })));
}

#[test]
fn a_closed_log_goes_on_where_it_ended() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    log.close().unwrap();
    write_some(&log);
    log.close().unwrap();
    drop(log);
    let log = open(dir.path());
    assert_eq!(terms(&log, 1).len(), 7);
    append(&log, 1, &entries(8..9, 1)).unwrap();
    log.close().unwrap();
    drop(log);
    assert_eq!(terms(&open(dir.path()), 1).len(), 8);
}

#[test]
fn looking_at_a_log_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    write_some(&log);
    (8..2_000).for_each(|at| append(&log, 1, &entries(at..at + 1, 1)).unwrap());
    drop(log);
    let before = tempfile::tempdir().unwrap();
    copy(dir.path(), before.path());
    let log = SegmentLog::open_read_only(dir.path()).unwrap();
    assert_eq!(log.load(1).last_index, 1_999);
    assert!(matches!(append(&log, 1, &entries(2_000..2_001, 1)), Err(Error::Contract { .. })));
    assert!(matches!(log.remove(1), Err(Error::Contract { .. })));
    let (found, missing) = survey(dir.path()).unwrap();
    assert!(missing.is_empty() && found.iter().all(|file| file.damage.is_empty() && !file.torn), "{found:?}");
    assert_eq!(found.iter().filter(|file| matches!(file.part, Use::Newest(_))).count(), 1);
    assert!(found.iter().map(|file| file.batches).sum::<usize>() > 1_900);
    for file in files(before.path()) {
        assert_eq!(fs::read(&file).unwrap(), fs::read(dir.path().join(file.file_name().unwrap())).unwrap());
    }
    assert_eq!(files(dir.path()).len(), files(before.path()).len());
}

#[test]
fn a_newest_segment_that_is_cut_short_or_gone_is_noticed() {
    let dir = tempfile::tempdir().unwrap();
    let open = || SegmentLog::open(dir.path(), &Default::default());
    write_some(&open().unwrap());
    let (log, large) = (open().unwrap(), |entry| raft::eraftpb::Entry { data: vec![1; 9_000].into(), ..entry });
    entries(8..14, 1).into_iter().for_each(|entry| append(&log, 1, &[large(entry)]).unwrap());
    drop(log);
    let newest = files(dir.path()).into_iter().max().unwrap();
    for length in [20_000, 0] {
        fs::File::options().write(true).open(&newest).unwrap().set_len(length).unwrap();
        assert!(open().is_err_and(|error| error.to_string().contains("a new node number")), "{length}");
    }
    fs::remove_file(newest).unwrap();
    assert!(open().is_err_and(|error| error.to_string().contains("segment 2 of the Raft log is missing")));
}

#[test]
fn an_interrupted_write_that_is_one_bit_off_is_no_damage() {
    let dir = tempfile::tempdir().unwrap();
    let log = try_open(dir.path()).unwrap();
    write_some(&log);
    let file = files(dir.path()).into_iter().max().unwrap();
    let (before, head) = (fs::read(&file).unwrap(), ..HEAD_BYTES as usize);
    append(&log, 1, &entries(8..9, 1)).unwrap();
    let mut torn = fs::read(&file).unwrap();
    torn[head].copy_from_slice(&before[head]);
    torn[log.location(1, 8).unwrap().1 as usize] ^= 1;
    drop(log);
    fs::write(&file, torn).unwrap();
    assert_eq!(terms(&try_open(dir.path()).unwrap(), 1).len(), 7);
}
