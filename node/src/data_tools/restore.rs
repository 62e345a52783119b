//! Creates a node's data folder from a backup.

use crate::config::Config;
use crate::local_shards::bootstrap;
use crate::local_shards::group::META_RECORD;
use crate::local_shards::machine::{figures, load_machine};
use moso_base::error::{Error, Result};
use moso_migrate::MissingUploads;
use moso_proto::backup::{Backup, BackupFile, BackupShard, LIST, LIST_BYTES_MAX};
use moso_queue::machine::MetaRecord;
use moso_queue::meta::{MetaMachine, MetaView};
use moso_shard::{ConfState, HardState};
use moso_store::state::BodyFiles;
use moso_store::{Applied, DataFolder, LogOptions, SegmentLog, ShardAppend, SharedOptions, SharedRocks, StateStore};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

/// Bytes copied at a time.
const PART_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Name of the original cluster.
    pub from: String,
    /// Shards on this node, including the meta group.
    pub shards: usize,
    pub live_jobs: u64,
    pub ended_jobs: u64,
    pub missing: Option<MissingUploads>,
}

/// Creates the data folder of a node in a new cluster from the backup in `dir`: the states of its shards, with the new
/// cluster's members, and a log that continues after them. If this is interrupted, no node can start on the folder.
///
/// # Errors
/// `Backup` if the backup is damaged or does not fit this configuration; `Folder` if the data folder is not new;
/// `Damaged` if a state is; `Config`, `Io`, `Fatal`.
pub fn restore(config: &Config, dir: &Path) -> Result<Restored> {
    let backup = read(dir)?;
    check(config, &backup, dir)?;
    let table = bootstrap::shard_table(config, backup.shards);
    let holds = |part: &&BackupShard| match usize::from(part.shard).checked_sub(1) {
        None => true,
        Some(place) => table.replicas[place].contains(&config.node),
    };
    let parts: Vec<&BackupShard> = backup.parts.iter().filter(holds).collect();
    let positions =
        backup.parts.iter().flat_map(|part| [part.index, part.term, part.time_ms]).flat_map(u64::to_be_bytes);
    let id = moso_store::identity::StoreId::restored_from(crc32c::crc32c(&positions.collect::<Vec<_>>()));
    check_room(config, &parts)?;
    DataFolder::fill(&config.data, &config.cluster, config.node, id, |data| {
        let shared = SharedRocks::new(&SharedOptions::default())?;
        let mut states = Vec::new();
        for part in &parts {
            let members = match usize::from(part.shard).checked_sub(1) {
                None => bootstrap::initial_meta_members(config),
                Some(place) => bootstrap::initial_members(&table.replicas[place]),
            };
            let from = dir.join(Backup::folder(part.shard));
            let to = moso_store::replica_dir(data, part.shard, bootstrap::peer_of(config.node));
            copy_files(&from, &to, part)?;
            RestoredState { from: &from, to: &to, shared: &shared }.take_over(config, part, &backup, &members)?;
            tracing::info!(shard = part.shard, index = part.index, live = part.live_jobs, "restored");
            states.push((part.shard, part.index, hard_state(part)));
        }
        sync_folder(&data.join("shards"))?;
        let others = config.members.iter().map(|member| member.node).filter(|&node| node != config.node);
        moso_store::Seen::expect_restored(data, others)?;
        begin_log(config, data, &states)
    })?;
    Ok(Restored {
        from: backup.cluster.clone(),
        shards: parts.len(),
        live_jobs: parts.iter().map(|part| part.live_jobs).sum(),
        ended_jobs: parts.iter().map(|part| part.ended_jobs).sum(),
        missing: missing_uploads(dir)?,
    })
}

/// The uploads that an undamaged backup names but does not contain.
///
/// # Errors
/// If its meta group cannot be read.
pub fn missing_uploads(dir: &Path) -> Result<Option<MissingUploads>> {
    let shared = SharedRocks::new(&SharedOptions::default())?;
    let store = StateStore::open_read_only(&dir.join(Backup::folder(0)), 0, &shared)?;
    Ok(moso_migrate::missing_uploads(&MetaMachine::load(store.records()?.into_iter())?))
}

/// Reads the manifest of a backup.
pub fn read(dir: &Path) -> Result<Backup> {
    let path = dir.join(LIST);
    let refuse = |reason: String| Error::Backup { path: path.clone(), reason };
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(refuse("is missing: this is not a backup, or it was never completed".to_owned()));
        }
        Err(error) => return Err(refuse(format!("cannot be read: {error}"))),
    };
    let mut bytes = Vec::new();
    let most = LIST_BYTES_MAX as u64 + 1;
    file.take(most).read_to_end(&mut bytes).map_err(|error| refuse(format!("cannot be read: {error}")))?;
    Backup::parse(&bytes).map_err(refuse)
}

fn check(config: &Config, backup: &Backup, dir: &Path) -> Result<()> {
    if config.join {
        let reason = "join = true: a joining node gets its data from the other nodes; restore only the cluster's \
             initial members";
        return Err(Error::Config(vec![reason.to_owned()]));
    }
    if config.shards > backup.shards {
        let reason = format!(
            "the backup has {} shards, but the configuration has shards = {}: it must be the same as in the old \
             cluster",
            backup.shards, config.shards
        );
        return Err(Error::Backup { path: dir.to_owned(), reason });
    }
    Ok(())
}

fn check_room(config: &Config, parts: &[&BackupShard]) -> Result<()> {
    // With this much, the node can start and run the restored jobs.
    let spare = (config.reserve_mib as u64 * 3).min(512) << 20;
    let needed = parts.iter().fold(spare, |sum, part| sum.saturating_add(part.bytes())).div_ceil(1 << 20);
    let existing = config.data.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new("."));
    let free = moso_base::process::disk_free_bytes(existing) >> 20;
    if free < needed {
        let reason = format!("its disk has {free} MiB free, but {needed} MiB are needed: free some space");
        return Err(Error::folder(&config.data, reason));
    }
    Ok(())
}

fn files(part: &BackupShard) -> Vec<(String, u64)> {
    part.files.iter().map(|file| (file.name.clone(), file.bytes)).collect()
}

fn hard_state(part: &BackupShard) -> HardState {
    HardState { term: part.term, commit: part.index, ..HardState::default() }
}

/// Copies a shard's files durably, and compares them with the manifest.
pub(super) fn copy_files(from: &Path, to: &Path, part: &BackupShard) -> Result<()> {
    fs::create_dir_all(to).map_err(|error| Error::io(format!("making {}", to.display()), error))?;
    part.files.iter().try_for_each(|file| copy_file(from, to, file))?;
    sync_folder(to)
}

fn copy_file(from: &Path, to: &Path, file: &BackupFile) -> Result<()> {
    let path = from.join(&file.name);
    let refuse = |reason: String| Error::Backup { path: path.clone(), reason };
    let write = |error| Error::io(format!("writing {}", to.join(&file.name).display()), error);
    let is_file = fs::symlink_metadata(&path).map(|found| found.is_file());
    match is_file {
        Ok(true) => {}
        Ok(false) => return Err(refuse("is not a file".to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(refuse("is missing".to_owned())),
        Err(error) => return Err(refuse(format!("cannot be read: {error}"))),
    }
    let mut source = File::open(&path).map_err(|error| refuse(format!("cannot be read: {error}")))?;
    let target = OpenOptions::new().create_new(true).write(true).open(to.join(&file.name));
    let mut target = target.map_err(write)?;
    let (mut buffer, mut bytes, mut crc) = (vec![0; PART_BYTES], 0, 0);
    loop {
        let read = source.read(&mut buffer).map_err(|error| refuse(format!("cannot be read: {error}")))?;
        bytes += read as u64;
        if read == 0 || bytes > file.bytes {
            break;
        }
        crc = crc32c::crc32c_append(crc, &buffer[..read]);
        target.write_all(&buffer[..read]).map_err(write)?;
    }
    if bytes != file.bytes {
        let than = if bytes > file.bytes { "more than" } else { "less than" };
        return Err(refuse(format!("the file has the wrong size: {than} the expected {} bytes", file.bytes)));
    }
    if crc != file.crc32c {
        return Err(refuse("is damaged: wrong checksum. Use another copy of the backup".to_owned()));
    }
    target.sync_all().map_err(write)
}

/// Reads every record of a backup as a restore does, without changing any file. Returns an error for each shard that a
/// restore would refuse.
///
/// # Errors
/// If RocksDB cannot be set up.
pub fn verify_states(dir: &Path, backup: &Backup) -> Result<Vec<Error>> {
    let shared = SharedRocks::new(&SharedOptions::default())?;
    let check = |part: &BackupShard| {
        let from = dir.join(Backup::folder(part.shard));
        check_state(&StateStore::open_read_only(&from, part.shard, &shared)?, part, &from)
    };
    Ok(backup.parts.iter().filter_map(|part| check(part).err()).collect())
}

/// Reads a whole state and compares it with the manifest. Errors name `from`, its directory in the backup.
fn check_state(store: &StateStore, part: &BackupShard, from: &Path) -> Result<Applied> {
    let refuse = |reason| Err(Error::Backup { path: from.to_owned(), reason });
    BodyFiles::check(store, &files(part))?;
    let applied = Applied { index: part.index, term: part.term };
    let found = store.applied().map(|(applied, _)| applied);
    if found != Some(applied) {
        return refuse(format!(
            "its last applied entry is {found:?}; expected index {} and term {}",
            part.index, part.term
        ));
    }
    let digest = figures(part.shard, store)?.digest;
    if part.digest() != Some(digest) {
        return refuse(format!(
            "its state does not match the original: digest {digest:016x}, expected {}",
            part.digest
        ));
    }
    Ok(applied)
}

/// Where a shard's state came from, and where it is now.
struct RestoredState<'a> {
    from: &'a Path,
    to: &'a Path,
    shared: &'a SharedRocks,
}

impl RestoredState<'_> {
    fn refuse(&self, reason: String) -> Error {
        Error::Backup { path: self.from.to_owned(), reason }
    }

    /// Opens a state, compares it with the manifest, and replaces its members.
    fn take_over(&self, config: &Config, part: &BackupShard, backup: &Backup, members: &ConfState) -> Result<()> {
        let shard = part.shard;
        let applied = check_state(&StateStore::open(self.to, shard, self.shared)?, part, self.from)?;
        BodyFiles::import(self.to, &files(part), shard, self.shared)?;
        let store = StateStore::open(self.to, shard, self.shared)?;
        let mut batch = store.writer();
        if shard == 0 {
            let mut machine = MetaMachine::load(store.records()?.into_iter())?;
            let founding = MetaView::new(&machine)?.growth().founding;
            if config.shards != founding {
                return Err(self.refuse(format!(
                    "its cluster was created with {founding} shards, but the configuration has shards = {}: set it to \
                     {founding}, empty {} and restore again",
                    config.shards,
                    config.data.display()
                )));
            }
            let (new, table) = (bootstrap::bootstrap(config), bootstrap::shard_table(config, backup.shards));
            machine.bootstrap_from_backup(backup.time_ms, &new.cluster, &new.nodes, &table).map_err(|reason| {
                self.refuse(format!("its configuration objects cannot be used in the new cluster: {reason}"))
            })?;
            for (key, value) in machine.take_dirty() {
                match value {
                    Some(value) => batch.put_record(&key, &value),
                    None => batch.delete_record(&key),
                }
            }
        } else {
            load_machine(shard, &store)?.mark_restored().iter().for_each(|row| batch.change_row(row));
            // The numbers to skip grow with the logarithm of the state's age. A shard that was never used has no time,
            // and counted from 1970, two restores would skip nearly the same.
            let record = store.meta(META_RECORD)?.and_then(|bytes| MetaRecord::decode(bytes).ok()).unwrap_or_default();
            if record.now_ms == 0 {
                batch.put_meta(META_RECORD, &MetaRecord { now_ms: backup.time_ms, ..record }.encode());
            }
        }
        store.commit(batch, applied, Some(members))?;
        store.flush()
    }
}

/// Begins each shard's log after its state, in the state's term, without a vote.
fn begin_log(config: &Config, data: &Path, states: &[(u16, u64, HardState)]) -> Result<()> {
    let options = LogOptions { segment_bytes: config.log_segment_mib << 20 };
    let log = SegmentLog::open(&moso_store::log_dir(data), &options)?;
    let mut appends = Vec::new();
    for (shard, index, state) in states {
        let restart = Some((*index, state.term));
        appends.push(ShardAppend { shard: *shard, restart, hard_state: Some(state), ..ShardAppend::default() });
    }
    log.append(&appends)?;
    sync_folder(&moso_store::log_dir(data))
}

pub(super) fn sync_folder(dir: &Path) -> Result<()> {
    let sync = File::open(dir).and_then(|dir| dir.sync_all());
    sync.map_err(|error| Error::io(format!("syncing {}", dir.display()), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(prepare: impl Fn(&Path)) -> String {
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        fs::create_dir(&from).unwrap();
        fs::write(from.join("CURRENT"), "as it was").unwrap();
        prepare(&from);
        let file = BackupFile { name: "CURRENT".into(), bytes: 9, crc32c: crc32c::crc32c(b"as it was") };
        fs::create_dir(&to).unwrap();
        let copied = copy_file(&from, &to, &file);
        match copied {
            Ok(()) => {
                assert_eq!(fs::read(to.join("CURRENT")).unwrap(), b"as it was");
                String::new()
            }
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains("from/CURRENT"), "{text}");
                text
            }
        }
    }

    #[test]
    fn only_a_file_that_is_as_it_was_is_copied() {
        assert_eq!(copy(|_| ()), "");
        assert!(copy(|from| fs::write(from.join("CURRENT"), "as it wAs").unwrap()).contains("wrong checksum"));
        assert!(copy(|from| fs::write(from.join("CURRENT"), "as it was, and more").unwrap()).contains("more than"));
        assert!(copy(|from| fs::write(from.join("CURRENT"), "as it").unwrap()).contains("less than"));
        assert!(copy(|from| fs::remove_file(from.join("CURRENT")).unwrap()).contains("is missing"));
        let link = |from: &Path| {
            fs::rename(from.join("CURRENT"), from.join("elsewhere")).unwrap();
            std::os::unix::fs::symlink("elsewhere", from.join("CURRENT")).unwrap();
        };
        assert!(copy(link).contains("is not a file"));
        let folder = |from: &Path| {
            fs::remove_file(from.join("CURRENT")).unwrap();
            fs::create_dir(from.join("CURRENT")).unwrap();
        };
        assert!(copy(folder).contains("is not a file"));
    }

    #[test]
    fn a_folder_without_a_sound_list_is_no_backup() {
        let dir = tempfile::tempdir().unwrap();
        assert!(read(dir.path()).unwrap_err().to_string().contains("never completed"));
        fs::write(dir.path().join(LIST), "{").unwrap();
        assert!(read(dir.path()).unwrap_err().to_string().contains("damaged"));
    }
}
