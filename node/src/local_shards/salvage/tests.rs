use super::{Opener, Salvage};
use crate::config::Config;
use crate::data_tools::tests::{ENTRIES, folder, plant};
use crate::local_shards::bootstrap::peer_of;
use moso_base::error::Error;
use moso_store::folders::{log_dir, replica_dir};
use moso_store::log::written;
use moso_store::{LogOptions, SegmentLog, SharedOptions, SharedRocks};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Opens the replica of shard 1. Returns its applied index, or `None` if it is damaged, and the damaged shards.
fn start(data: &Path) -> Result<(Option<u64>, Vec<u16>), Error> {
    let config = Config { node: 1, cluster: "grid".into(), ..Config::default() };
    let shared = SharedRocks::new(&SharedOptions::default())?;
    let log = Arc::new(SegmentLog::open(&log_dir(data), &LogOptions::default())?);
    let salvage = Salvage::new(Opener { config: &config, data, shared: &shared, log: &log })?;
    let opened = salvage.open(1, peer_of(1), None)?;
    let applied = opened.map(|(store, _group)| store.applied().map_or(0, |(applied, _)| applied.index));
    Ok((applied, if applied.is_none() { vec![1] } else { vec![] }))
}

fn node() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = folder(dir.path(), 1, ENTRIES);
    (dir, path)
}

fn files(data: &Path) -> Vec<PathBuf> {
    let dir = replica_dir(data, 1, peer_of(1));
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, to) = {
            let e = entry.unwrap();
            (e.path(), to.join(e.file_name()))
        };
        if path.is_dir() { copy(&path, &to) } else { assert!(fs::copy(&path, &to).is_ok()) }
    }
}

fn aside(data: &Path) -> usize {
    let names = fs::read_dir(data.join("shards")).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.starts_with("damaged-1-")).count()
}

#[test]
fn a_damaged_replica_is_set_aside_and_never_opened_again() {
    let (_dir, data) = node();
    assert_eq!(start(&data).unwrap(), (Some(ENTRIES), vec![]));
    plant(&data, 1, |batch| batch.put_job(3, b"nonsense"));
    assert_eq!(start(&data).unwrap(), (None, vec![1]));
    assert!(!replica_dir(&data, 1, peer_of(1)).exists() && aside(&data) == 1);
    assert_eq!(start(&data).unwrap(), (None, vec![1]));
    // It stays damaged even if its folder comes back.
    let healthy = tempfile::tempdir().unwrap();
    let other = folder(healthy.path(), 1, ENTRIES);
    copy(&replica_dir(&other, 1, peer_of(1)), &replica_dir(&data, 1, peer_of(1)));
    assert_eq!(start(&data).unwrap(), (None, vec![1]));
    assert_eq!(aside(&data), 2);
}

#[test]
fn a_flipped_bit_in_any_file_loses_no_applied_entry_silently() {
    let (dir, data) = node();
    let (mut whole, mut set_aside) = (0, 0);
    for (number, file) in files(&data).into_iter().enumerate() {
        let bytes = fs::read(&file).unwrap();
        for at in (0..bytes.len()).step_by(bytes.len().div_ceil(16).max(1)) {
            let image = dir.path().join(format!("image-{number}-{at}"));
            copy(&data, &image);
            let mut bad = bytes.clone();
            bad[at] ^= 0x08;
            fs::write(image.join(file.strip_prefix(&data).unwrap()), bad).unwrap();
            match start(&image) {
                Ok((Some(applied), _)) => {
                    assert_eq!(applied, ENTRIES, "byte {at} of {}", file.display());
                    whole += 1;
                }
                Ok((None, missing)) => {
                    assert_eq!((missing, aside(&image)), (vec![1], 1));
                    set_aside += 1;
                }
                Err(error) => {
                    assert!(matches!(error, Error::Folder { .. }), "byte {at} of {}: {error}", file.display())
                }
            }
            fs::remove_dir_all(&image).unwrap();
        }
    }
    assert!(whole > 0 && set_aside > 10, "{whole} {set_aside}");
}

#[test]
fn a_state_behind_the_cut_of_its_log_is_set_aside() {
    let (dir, data) = node();
    let earlier = folder(&dir.path().join("earlier"), 1, 10);
    let log = SegmentLog::open(&log_dir(&data), &LogOptions::default()).unwrap();
    log.truncate_prefix(1, 20, 3).unwrap();
    log.append(&[]).unwrap();
    drop(log);
    let place = replica_dir(&data, 1, peer_of(1));
    fs::remove_dir_all(&place).unwrap();
    copy(&replica_dir(&earlier, 1, peer_of(1)), &place);
    assert_eq!(start(&data).unwrap(), (None, vec![1]));
}

#[test]
fn a_log_behind_its_state_keeps_the_node_from_starting() {
    let (dir, data) = node();
    let earlier = folder(&dir.path().join("earlier"), 1, 10);
    let mut segments: Vec<_> = fs::read_dir(log_dir(&earlier)).unwrap().map(|e| e.unwrap().path()).collect();
    segments.retain(|file| file.extension().is_some());
    segments.sort();
    let last = segments.pop().unwrap();
    let bytes = written(&last);
    fs::remove_dir_all(log_dir(&data)).unwrap();
    copy(&log_dir(&earlier), &log_dir(&data));
    fs::write(log_dir(&data).join(last.file_name().unwrap()), &bytes[..bytes.len() - 60]).unwrap();
    let error = start(&data).unwrap_err().to_string();
    assert!(error.contains("the log ends at 59") && error.contains("a new node number"), "{error}");
    assert_eq!(aside(&data), 0);
}

#[test]
fn a_replica_that_is_recorded_as_damaged_is_not_opened() {
    let (_dir, data) = node();
    moso_store::DamagedReplicas::load(&data)
        .unwrap()
        .write_down(1, crate::local_shards::bootstrap::peer_of(1), "a block")
        .unwrap();
    assert_eq!(start(&data).unwrap(), (None, vec![1]));
    assert_eq!(aside(&data), 1);
    let list = data.join("DAMAGED");
    let mut bytes = fs::read(&list).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    fs::write(&list, bytes).unwrap();
    let error = start(&data).unwrap_err().to_string();
    assert!(error.contains("DAMAGED is damaged"), "{error}");
}

#[test]
fn a_snapshot_that_a_witness_has_restored_survives_a_restart() {
    let ((_dir, data), (_other, leader)) = (node(), node());
    plant(&data, 1, |batch| batch.put_job(3, b"nonsense"));
    assert_eq!(start(&data).unwrap().0, None);
    copy(&replica_dir(&leader, 1, peer_of(1)), &moso_store::snapshot_dir(&data, 1, peer_of(1), ENTRIES));
    let log = SegmentLog::open(&log_dir(&data), &LogOptions::default()).unwrap();
    let restart = Some((ENTRIES, log.term(1, ENTRIES).unwrap()));
    log.append(&[moso_store::ShardAppend { shard: 1, restart, ..Default::default() }]).unwrap();
    drop(log);
    assert_eq!(start(&data).unwrap().0, Some(ENTRIES));
}
