//! Completes the uploads in a backup, and checks them.
//!
//! An upload is in the shard that its name chooses. If that was copied before the shard of its task, the copy may lack the
//! upload, or the mark that keeps it for the task. So once all shards are copied, each copy is brought up to date with the
//! uploads of the running cluster. Those of tasks that the backup lacks expire after a restore.

use crate::local_shards::machine::{figures, load_machine};
use crate::local_shards::snapshot::receiver::checksum;
use bytes::Bytes;
use moso_base::error::{Error, Result, damaged_record};
use moso_proto::ShardId;
use moso_proto::backup::{Backup, BackupFile, BackupShard};
use moso_queue::Machine;
use moso_queue::base::codec::decode_value;
use moso_queue::records::blob::Blob;
use moso_queue::records::rows::{self, Row};
use moso_store::{Applied, SharedOptions, SharedRocks, StateStore};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File, Permissions};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

/// The start of the name under which content arrives, until it is complete.
const UNFINISHED: &str = "/";
const UNFLUSHED_BYTES_MAX: usize = 16 << 20;

/// A shard's state in a backup that is not sealed yet.
pub struct OpenCopy {
    folder: PathBuf,
    shard: u16,
    applied: Applied,
    store: StateStore,
    /// Loaded by the first change. Until then, the store is read-only and its files stay as they are.
    machine: Option<Machine>,
    /// By their content.
    unfinished: HashMap<[u8; 16], Blob>,
    unflushed: usize,
    shared: SharedRocks,
}

/// An upload that a copy lacks, or has in an outdated form.
pub struct Change {
    remove: Vec<Blob>,
    add: Blob,
    has_content: bool,
}

impl Change {
    /// The keys and the number of the chunks that must be [added](OpenCopy::add_chunk) first.
    pub fn missing_chunks(&self) -> (Range<Vec<u8>>, u32) {
        let (content, chunks) = (&self.add.content, if self.has_content { 0 } else { self.add.chunks() });
        (rows::chunk(content, 0)..rows::chunk(content, chunks), chunks)
    }
}

impl OpenCopy {
    /// The keys of the descriptions of all uploads.
    pub fn descriptions() -> Range<Vec<u8>> {
        rows::all_blobs()
    }

    pub fn open(dir: &Path, part: &BackupShard) -> Result<OpenCopy> {
        let (folder, shard) = (dir.join(Backup::folder(part.shard)), part.shard);
        let shared = SharedRocks::new(&SharedOptions::default())?;
        let (store, mut unfinished) = (StateStore::open_read_only(&folder, shard, &shared)?, HashMap::new());
        // In ASCII, 0 follows the slash.
        for (_, row) in store.first_keyed(rows::blob(UNFINISHED)..rows::blob("0"), usize::MAX)? {
            let blob = decode(shard, &row)?;
            unfinished.insert(blob.content, blob);
        }
        let applied = Applied { index: part.index, term: part.term };
        Ok(OpenCopy { folder, shard, applied, store, machine: None, unfinished, unflushed: 0, shared })
    }

    /// Compares the description of an upload in the running cluster with the copy. `None`: nothing is missing.
    pub fn compare(&self, description: &[u8]) -> Result<Option<Change>> {
        let mut new = decode(self.shard, description)?;
        let old = self.store.keyed(&rows::blob(&new.name))?.map(|row| decode(self.shard, &row)).transpose()?;
        if let Some(old) = &old {
            // A task that the backup has may have ended since, and stopped keeping it.
            let dropped: Vec<u16> = old.shards.iter().copied().filter(|shard| !new.shards.contains(shard)).collect();
            new.shards.splice(..0, dropped);
            new.expires_ms = new.expires_ms.max(old.expires_ms);
        }
        if new.name.starts_with(UNFINISHED) || old.as_ref() == Some(&new) {
            return Ok(None);
        }
        let has_content = old.as_ref().is_some_and(|old| old.content == new.content);
        // Otherwise the unfinished upload would expire, and take the content with it.
        let remove = old.into_iter().chain(self.unfinished.get(&new.content).cloned()).collect();
        Ok(Some(Change { remove, add: new, has_content }))
    }

    pub fn add_chunk(&mut self, key: Vec<u8>, bytes: Bytes) -> Result<()> {
        self.write(|_| vec![Row::Put(key, bytes)])
    }

    pub fn apply(&mut self, change: &Change) -> Result<()> {
        self.write(|machine| machine.add_backed_up_blob(&change.remove, &change.add))
    }

    /// Deletes the chunks of an upload that was deleted or replaced while they were read.
    pub fn abandon(&mut self, change: &Change) -> Result<()> {
        self.write(|_| vec![Row::DeleteRange(change.missing_chunks().0)])
    }

    fn write(&mut self, rows: impl FnOnce(&mut Machine) -> Vec<Row>) -> Result<()> {
        let machine = match &mut self.machine {
            Some(machine) => machine,
            none => {
                self.store = StateStore::open(&self.folder, self.shard, &self.shared)?;
                none.insert(load_machine(self.shard, &self.store)?)
            }
        };
        let mut batch = self.store.writer();
        rows(machine).iter().for_each(|row| batch.change_row(row));
        let bytes = batch.bytes();
        self.store.commit(batch, self.applied, None)?;
        // A commit fails rather than wait for room in memory.
        self.unflushed += bytes;
        if self.unflushed >= UNFLUSHED_BYTES_MAX {
            self.unflushed = 0;
            self.store.flush()?;
        }
        Ok(())
    }

    /// Puts the changes on disk, and describes the state anew.
    pub fn close(self, part: &mut BackupShard) -> Result<()> {
        let OpenCopy { folder, shard, store, machine, shared, .. } = self;
        if machine.is_none() {
            return Ok(());
        }
        drop(machine);
        store.flush()?;
        drop(store);
        let digest = figures(shard, &StateStore::open_read_only(&folder, shard, &shared)?)?.digest;
        let io = |error| Error::io(format!("adding uploads to {}", folder.display()), error);
        let mut files = Vec::new();
        for entry in fs::read_dir(&folder).map_err(io)? {
            let entry = entry.map_err(io)?;
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            // These are not part of the state.
            if name == "LOCK" || name.starts_with("LOG") {
                fs::remove_file(&path).map_err(io)?;
                continue;
            }
            // Only `CURRENT` is replaced by a file of the same name and size.
            let bytes = entry.metadata().map_err(io)?.len();
            if let Some(same) =
                part.files.iter().find(|file| file.name == name && file.bytes == bytes && name != "CURRENT")
            {
                files.push(same.clone());
                continue;
            }
            // Not every file system has modes, and the folder is private anyway.
            let _ = fs::set_permissions(&path, Permissions::from_mode(0o600));
            File::open(&path).and_then(|file| file.sync_all()).map_err(io)?;
            files.push(BackupFile { name, bytes, crc32c: checksum(&path)? });
        }
        files.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        (part.files, part.digest) = (files, format!("{digest:016x}"));
        super::restore::sync_folder(&folder)
    }
}

fn decode(shard: u16, description: &[u8]) -> Result<Blob> {
    decode_value(description, "uploaded file's metadata").map_err(|error| damaged_record(shard, 0, &error))
}

/// Names the tasks and schedules that list an upload which an undamaged backup lacks.
///
/// # Errors
/// If a state cannot be read.
pub fn lacking_uploads(dir: &Path, backup: &Backup) -> Result<BTreeSet<String>> {
    let shared = SharedRocks::new(&SharedOptions::default())?;
    let open = |shard| StateStore::open_read_only(&dir.join(Backup::folder(shard)), shard, &shared);
    let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for shard in 1..=backup.shards {
        let store = open(shard)?;
        for (key, _) in store.first_keyed(rows::all_by_blob(), usize::MAX)? {
            let task = format!("task {}", ShardId(shard).id(rows::last_number(&key)));
            users.entry(rows::kept_name(&key).to_owned()).or_default().push(task);
        }
        for schedule in load_machine(shard, &store)?.schedules() {
            for name in &schedule.definition.files {
                let user = format!("schedule {} of {}", schedule.key.name, schedule.key.owner);
                users.entry(name.to_string()).or_default().push(user);
            }
        }
    }
    for shard in 1..=backup.shards {
        let store = open(shard)?;
        for (name, of_name) in std::mem::take(&mut users) {
            if store.keyed(&rows::blob(&name))?.is_none() {
                users.insert(name, of_name);
            }
        }
    }
    Ok(users.into_values().flatten().collect())
}
