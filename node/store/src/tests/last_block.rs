//! A power failure destroys the blocks that are being written, and files vanish under the log.

use super::log::{append, entries, files, open, terms};
use crate::log::format::{BLOCK, HEAD_BYTES};
use crate::log::{survey, written};
use crate::{LogOptions, SegmentLog};
use std::fs;

/// Appends an entry with this many bytes.
fn append_sized(log: &SegmentLog, index: u64, bytes: usize) {
    let mut added = entries(index..index + 1, 1);
    added[0].data = vec![index as u8 | 1; bytes].into();
    append(log, 1, &added).unwrap();
}

/// Opens a log whose only file has these bytes. Returns how many entries it has.
fn entries_in(bytes: &[u8]) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("000000.seg");
    fs::write(&file, bytes).unwrap();
    let looked_at = terms(&SegmentLog::open_read_only(dir.path()).unwrap(), 1);
    assert!(fs::read(&file).unwrap() == bytes, "looking changes nothing");
    assert_eq!(terms(&open(dir.path()), 1), looked_at);
    let (found, _) = survey(dir.path()).unwrap();
    assert!(found[0].damage.is_empty() && found[0].restored.is_none(), "opening repairs it: {found:?}");
    looked_at.len() as u64
}

#[test]
fn whatever_becomes_of_the_blocks_of_a_write_no_acknowledged_entry_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path());
    append_sized(&log, 1, 10);
    let file = files(dir.path()).remove(0);
    for (index, bytes) in (2..).zip([100, 3_000, 900, 50, 5_000, 200]) {
        let before = fs::read(&file).unwrap();
        append_sized(&log, index, bytes);
        let after = fs::read(&file).unwrap();
        let block = |number: usize| number * BLOCK..(number + 1) * BLOCK;
        let touched = (0..after.len().div_ceil(BLOCK)).filter(|at| before.get(block(*at)) != after.get(block(*at)));
        let touched: Vec<usize> = touched.collect();
        // Each block is old, new, zeros, or half destroyed.
        for fates in 0..4_usize.pow(touched.len() as u32) {
            let mut image = after.clone();
            image.resize(after.len().next_multiple_of(BLOCK), 0);
            for (place, &number) in touched.iter().enumerate() {
                let bytes = &mut image[block(number)];
                match (fates >> (2 * place) & 3, before.get(block(number))) {
                    (0, _) => {}
                    (1, Some(old)) => bytes.copy_from_slice(old),
                    (2, _) => bytes[64..BLOCK / 2].fill(0xa5),
                    _ => bytes.fill(0),
                }
            }
            let found = entries_in(&image);
            assert!(found == index || (found == index - 1 && fates > 0), "{found} of {index}: {touched:?} {fates:b}");
        }
    }
}

#[test]
fn the_last_block_is_restored_wherever_a_batch_ends() {
    // These batches end around the end of a block, where there is no room for a copy.
    for bytes in (3_760..4_080).step_by(16) {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path());
        append_sized(&log, 1, 10);
        append_sized(&log, 2, bytes);
        let file = files(dir.path()).remove(0);
        assert_eq!(entries_in(&written(&file)), 2, "without copies, as earlier versions write and read it");
        let last = (written(&file).len() - 1) / BLOCK * BLOCK;
        let mut image = fs::read(&file).unwrap();
        image[last..].iter_mut().take(BLOCK).for_each(|byte| *byte ^= 0x5a);
        fs::write(&file, &image).unwrap();
        assert_eq!(survey(dir.path()).unwrap().0[0].restored, Some(last as u64), "{bytes}");
        assert_eq!(entries_in(&image), 2, "{bytes}");
        assert_eq!(entries_in(&image[..last.max(HEAD_BYTES as usize)]), 2, "{bytes}");
    }
}

#[test]
fn nothing_is_acknowledged_into_a_file_that_is_gone() {
    for (is_replaced, says) in [(false, "has vanished"), (true, "was replaced")] {
        let dir = tempfile::tempdir().unwrap();
        let (folder, moved) = (dir.path().join("log"), dir.path().join("moved"));
        let log = SegmentLog::open(&folder, &LogOptions::default()).unwrap();
        append_sized(&log, 1, 10);
        fs::rename(&folder, &moved).unwrap();
        if is_replaced {
            super::state::copy_files(&moved, &folder);
        }
        let error = append(&log, 1, &entries(2..3, 1)).unwrap_err();
        assert!(error.is_fatal() && error.to_string().contains(says), "{error}");
    }
}
