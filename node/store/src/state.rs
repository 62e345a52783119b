//! The state of one replica: a RocksDB without WAL. After a crash it contains the effects of a prefix of the log.

use super::identity::make_folder;
use super::keys;
use super::log::Segments;
use super::rocks::{SharedRocks, at_once, open_error, read_error, write_error};
use super::value;
use bytes::Bytes;
use moso_base::error::{Error, Result};
use moso_base::limits::BODIES_READ_MAX;
use parking_lot::Mutex;
use raft::eraftpb::ConfState;
use rocksdb::{
    ColumnFamily, ColumnFamilyDescriptor, DB, DBRawIterator, FlushOptions, ReadOptions, ReadTier, WriteBatch,
    WriteOptions, properties,
};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

mod archive;
mod attempts;
mod batch;
mod bodies;
mod checkpoint;
mod compaction;
mod damage;
mod days;
mod expiry;
mod garbage;
mod index;
mod offline;
mod packs;
mod portion;
mod rows;
mod salvage;
mod scan;
mod series;
mod spared;
mod submissions;

pub use archive::HistoryRow;
pub use batch::StateBatch;
pub use bodies::{BodyFiles, Defect, split_body_file};
pub use checkpoint::Checkpoint;
pub use damage::{damage_mark, is_marked_damaged};
pub use expiry::Expiry;
pub use index::{Found, IndexKey, LAST_KEY, Total};
pub use packs::Direction;
pub use portion::Portion;
pub use series::Series;

const HOT: &str = "hot";
const BODY: &str = "body";
const HIST: &str = "hist";
const ARCH: &str = "arch";

/// Version of the format. Newer ones are refused.
pub const STATE_FORMAT: u32 = 4;
/// Format of a new store, which nodes of all versions can install as a snapshot.
const FIRST_FORMAT: u32 = 1;

/// All column families, including RocksDB's mandatory one.
fn families(shared: &SharedRocks) -> Vec<ColumnFamilyDescriptor> {
    let (hot, unused) = (shared.scanned(HOT), shared.scanned(rocksdb::DEFAULT_COLUMN_FAMILY_NAME));
    vec![hot, unused, shared.looked_up(BODY), shared.filed(HIST), shared.filed(ARCH)]
}

/// For checks of what is on the disk. A checkpoint shares its blocks in the node's cache with the original, and these
/// would hide damage.
fn uncached_families() -> Vec<ColumnFamilyDescriptor> {
    let mut table = rocksdb::BlockBasedOptions::default();
    table.set_block_cache(&rocksdb::Cache::new_lru_cache(4 << 20));
    let mut options = rocksdb::Options::default();
    options.set_block_based_table_factory(&table);
    let names = [HOT, rocksdb::DEFAULT_COLUMN_FAMILY_NAME, BODY, HIST, ARCH];
    names.map(|name| ColumnFamilyDescriptor::new(name, options.clone())).into()
}

/// Minimum number of neighbouring bodies that are read with an iterator, which takes longer to set up than a lookup.
const NEIGHBOURS_MIN: usize = 16;

/// Whether these are many numbers in rising order, with few others between them.
fn are_neighbours(seqs: &[u64]) -> bool {
    seqs.len() >= NEIGHBOURS_MIN
        && seqs.is_sorted_by(|a, b| a < b)
        && seqs[seqs.len() - 1] - seqs[0] < 2 * seqs.len() as u64
}

/// Position up to which the log is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    pub term: u64,
}

/// The state of one replica. Only one thread may commit; any thread may read or flush. Flushes and large reads wait for
/// the disk, so keep them off the threads that own shards.
pub struct StateStore {
    db: DB,
    dir: PathBuf,
    shard: u16,
    known: Mutex<Known>,
    damage: damage::Damage,
    logged: bodies::Logged,
    series: Mutex<series::SeriesMap>,
    days: Mutex<Option<days::Days>>,
    deletions: Mutex<garbage::Deletions>,
    garbage: Mutex<[garbage::Seen; 4]>,
}

/// Remembered between commits.
#[derive(Default)]
struct Known {
    applied: Option<(Applied, ConfState)>,
    /// Submissions with smaller ids are deleted. Each deletion begins where the last one ended, because nested range
    /// tombstones take RocksDB quadratic time.
    dedup_below: [u8; 16],
    /// All days before this one were empty or thinned when last checked.
    dropped_before: u16,
    /// While the spared tasks are being searched: the records of the tasks that have entered or left the archive.
    moved_tasks: Option<Vec<(u64, Bytes)>>,
    /// The store is known to have indexes, which may be incomplete.
    has_indexes: bool,
}

impl StateStore {
    /// Opens or creates the state of a replica of `shard` in `dir`.
    ///
    /// # Errors
    /// `Folder` if RocksDB cannot open it; `NewerFormat`; `Damaged`; `Read`.
    pub fn open(dir: &Path, shard: u16, shared: &SharedRocks) -> Result<StateStore> {
        if let Some(parent) = dir.parent() {
            make_folder(parent).map_err(|error| Error::io(format!("making {}", parent.display()), error))?;
        }
        // RocksDB would log an error before it creates the directory. If this fails, it reports the reason.
        let _ = std::fs::DirBuilder::new().mode(0o755).create(dir);
        let db = DB::open_cf_descriptors(shared.database(), dir, families(shared))
            .map_err(|error| open_error(dir, shard, error))?;
        let store = StateStore { damage: damage::Damage::kept_in(dir), ..StateStore::load(db, dir, shard)? };
        if store.applied().is_none() {
            // RocksDB syncs its own directory, but not the entry for it.
            let synced = dir.parent().map_or(Ok(()), super::folders::sync_folder);
            synced.map_err(|error| Error::io(format!("syncing the parent of {}", dir.display()), error))?;
        }
        Ok(store)
    }

    /// Opens the state of a replica of `shard` in `dir`, which must exist. Writing is refused. Bodies are read from the
    /// log of the data directory that contains `dir`.
    ///
    /// # Errors
    /// The same as [`StateStore::open`].
    pub fn open_read_only(dir: &Path, shard: u16, shared: &SharedRocks) -> Result<StateStore> {
        let store = StateStore::open_detached(dir, shard, shared)?;
        if !store.logged.is_empty() {
            store.attach(Segments::found_in(&super::folders::log_dir_of_state(dir)));
        }
        Ok(store)
    }

    fn open_detached(dir: &Path, shard: u16, shared: &SharedRocks) -> Result<StateStore> {
        let db = DB::open_cf_descriptors_read_only(shared.database(), dir, uncached_families(), false);
        StateStore::load(db.map_err(|error| open_error(dir, shard, error))?, dir, shard)
    }

    fn load(db: DB, dir: &Path, shard: u16) -> Result<StateStore> {
        let store = StateStore {
            db,
            dir: dir.to_owned(),
            shard,
            known: Mutex::default(),
            damage: damage::Damage::default(),
            logged: bodies::Logged::default(),
            series: Mutex::default(),
            days: Mutex::default(),
            deletions: Mutex::default(),
            garbage: Mutex::default(),
        };
        if let Some(applied) = store.read_applied(&ReadOptions::default())? {
            store.check_format(true)?;
            store.known.lock().applied = Some((applied, store.read_conf_state()?));
        }
        Ok(store)
    }

    /// Checks the version, and loads what a store of that version keeps in memory.
    fn check_format(&self, has_data: bool) -> Result<()> {
        let what = "state format";
        let bytes = self.get(HOT, keys::FORMAT, what, 0, &ReadOptions::default())?;
        match bytes.as_deref().map(<[u8; 4]>::try_from) {
            Some(Ok(format)) if u32::from_be_bytes(format) > STATE_FORMAT => Err(Error::NewerFormat {
                what: format!("the state in {}", self.dir.display()),
                found: u32::from_be_bytes(format),
                known: STATE_FORMAT,
            }),
            Some(Ok(format)) if u32::from_be_bytes(format) >= bodies::FORMAT => {
                self.load_usage().and_then(|()| self.load_series())
            }
            Some(Ok(_)) => Ok(()),
            Some(Err(_)) => Err(Error::damaged(self.shard, what, 0, "the value is not 4 bytes long")),
            None if has_data => Err(Error::damaged(self.shard, what, 0, "missing")),
            None => {
                let mut writes = WriteBatch::default();
                writes.put_cf(self.family(HOT), keys::FORMAT, FIRST_FORMAT.to_be_bytes());
                self.write(writes)
            }
        }
    }

    /// The position and members of the last commit, or when the store was opened. `None` if nothing was ever committed.
    pub fn applied(&self) -> Option<(Applied, ConfState)> {
        self.known.lock().applied.clone()
    }

    /// The position that would survive a crash at this moment. The log may be truncated up to here.
    pub fn durable_applied(&self) -> Result<Option<Applied>> {
        let mut options = ReadOptions::default();
        // Without WAL, this reads only what has been flushed.
        options.set_read_tier(ReadTier::Persisted);
        self.read_applied(&options)
    }

    fn read_applied(&self, options: &ReadOptions) -> Result<Option<Applied>> {
        let what = "applied position";
        let Some(bytes) = self.get(HOT, keys::APPLIED, what, 0, options)? else {
            return Ok(None);
        };
        let (index, term) = value::decode_position(&keys::APPLIED, &bytes)
            .map_err(|reason| Error::damaged(self.shard, what, 0, reason))?;
        Ok(Some(Applied { index, term }))
    }

    fn read_conf_state(&self) -> Result<ConfState> {
        let what = "configuration";
        let damaged = |reason| Error::damaged(self.shard, what, 0, reason);
        let bytes = self.get(HOT, keys::CONF_STATE, what, 0, &ReadOptions::default())?;
        value::decode_conf_state(&keys::CONF_STATE, &bytes.ok_or_else(|| damaged("missing"))?).map_err(damaged)
    }

    pub fn writer(&self) -> StateBatch<'_> {
        self.writer_for(0)
    }

    /// An empty batch with memory for `bytes` bytes, so that it is not moved while it grows.
    pub fn writer_for(&self, bytes: usize) -> StateBatch<'_> {
        StateBatch {
            writes: WriteBatch::with_capacity_bytes(bytes),
            submissions: Default::default(),
            run: None,
            edits: bodies::Edits::new(self),
            series: series::SeriesEdits::new(&self.series),
            deleted: Default::default(),
            days: Default::default(),
            indexed: None,
            deletions: Default::default(),
            erased: Vec::new(),
            hot: self.family(HOT),
            body: self.family(BODY),
            hist: self.family(HIST),
            arch: self.family(ARCH),
        }
    }

    /// Writes the effects of all entries up to `applied` atomically, with the position and the members if they changed.
    /// They are on disk only after a [`flush`](StateStore::flush). The first commit must include the members.
    ///
    /// # Errors
    /// `Contract` if `applied` goes back or the first members are missing, `NoSpace` if the disk is full or the write
    /// would have to wait for it: nothing was written. `Damaged`, `Read`, `Fatal`.
    pub fn commit(&self, mut batch: StateBatch<'_>, applied: Applied, conf_state: Option<&ConfState>) -> Result<()> {
        if conf_state.is_some() && self.applied().is_none() {
            // Written only now, so that the empty store of a joining replica has nothing to flush when it is replaced.
            self.check_format(false)?;
        }
        let (writes, hot) = (&mut batch.writes, batch.hot);
        self.erase_logs(&batch.erased, writes)?;
        let mut known = self.known.lock();
        let deleted = self.unpack(&batch.deleted, writes)?;
        let dedup_below = self.edit_submissions(std::mem::take(&mut batch.submissions), known.dedup_below, writes)?;
        match (&known.applied, conf_state) {
            (None, None) => {
                return Err(Error::contract(self.shard, "the first commit has no configuration"));
            }
            (Some((last, _)), _) if applied.index < last.index => {
                let reason = format!("out-of-order commit: index {} follows index {}", applied.index, last.index);
                return Err(Error::contract(self.shard, reason));
            }
            _ => {}
        }
        if let Some(conf_state) = conf_state {
            let bytes = value::encode_conf_state(&keys::CONF_STATE, conf_state)
                .map_err(|reason| Error::contract(self.shard, reason))?;
            writes.put_cf(hot, keys::CONF_STATE, bytes);
        }
        writes.put_cf(hot, keys::APPLIED, value::encode_position(&keys::APPLIED, applied.index, applied.term));
        if let Some(moved) = &mut known.moved_tasks {
            let added = batch.indexed.iter().flatten().map(|change| (&change.key, &change.record));
            let tasks = added.chain(&deleted).filter(|(key, _)| key.1 == keys::EndedKind::Task);
            moved.extend(tasks.filter(|(_, record)| !record.is_empty()).map(|(key, record)| (key.2, record.clone())));
        }
        let is_indexed = batch.indexed.is_some();
        if let Some(changes) = batch.indexed.take() {
            self.update_indexes(changes, deleted, known.has_indexes, writes)?;
        }
        self.add_days(&batch.days)?;
        let series = batch.finish_series();
        self.write_batch(batch, at_once())?;
        known.has_indexes |= is_indexed;
        self.series_written(series);
        known.dedup_below = dedup_below;
        match (&mut known.applied, conf_state) {
            (Some((last, conf)), changed) => {
                *last = applied;
                if let Some(changed) = changed {
                    conf.clone_from(changed);
                }
            }
            (first, changed) => *first = changed.map(|conf| (applied, conf.clone())),
        }
        Ok(())
    }

    /// Puts everything that was committed on disk, and waits for it.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Fatal`.
    pub fn flush(&self) -> Result<()> {
        let families = [HOT, BODY, HIST, ARCH].map(|name| self.family(name));
        self.logged.flushing(|| {
            self.db
                .flush_cfs_opt(&families, &FlushOptions::default())
                .map_err(|error| self.noted(write_error(self.shard, "flushing a shard's state", error)))
        })
    }

    pub fn for_each_task(&self, f: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
        self.for_each(keys::PREFIX_TASK, "task key", |key| Some(u64::from_be_bytes(key.try_into().ok()?)), f)
    }

    pub fn for_each_class(&self, f: impl FnMut(u32, &[u8]) -> Result<()>) -> Result<()> {
        self.for_each(keys::PREFIX_CLASS, "class key", |key| Some(u32::from_be_bytes(key.try_into().ok()?)), f)
    }

    fn for_each<K>(
        &self,
        prefix: u8,
        what: &'static str,
        key_of: impl Fn(&[u8]) -> Option<K>,
        mut f: impl FnMut(K, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(1 << 20);
        let mut iter = self.iter(HOT, &[prefix], &[prefix + 1], options);
        iter.seek_to_first();
        while let Some((key, value)) = iter.item() {
            let key = key_of(&key[1..]).ok_or_else(|| Error::damaged(self.shard, what, 0, "wrong length"))?;
            f(key, value)?;
            iter.next();
        }
        iter.status().map_err(|error| self.read_error(what, 0, error))
    }

    /// A small record of the machine.
    pub fn meta(&self, kind: u8) -> Result<Option<Bytes>> {
        self.get(HOT, keys::meta_key(kind), "meta record", u64::from(kind), &ReadOptions::default())
    }

    pub fn body(&self, seq: u64) -> Result<Option<Bytes>> {
        Ok(self.bodies(&[seq])?.pop().flatten())
    }

    /// The bodies with these numbers, in this order. At most [`BODIES_READ_MAX`].
    ///
    /// # Errors
    /// `Contract` for too many; `Damaged`, `Read`.
    pub fn bodies(&self, seqs: &[u64]) -> Result<Vec<Option<Bytes>>> {
        if seqs.len() > BODIES_READ_MAX {
            return Err(Error::contract(self.shard, format!("more than {BODIES_READ_MAX} bodies requested")));
        }
        if self.logged.is_empty() { self.inline_bodies(seqs) } else { self.logged_or_inline(seqs) }
    }

    fn inline_bodies(&self, seqs: &[u64]) -> Result<Vec<Option<Bytes>>> {
        if are_neighbours(seqs) {
            return self.neighbouring_bodies(seqs);
        }
        let keys: Vec<_> = seqs.iter().map(|seq| keys::body_key(*seq)).collect();
        let found = self.db.batched_multi_get_cf(self.family(BODY), &keys, false);
        let mut bodies = Vec::with_capacity(seqs.len());
        for (found, seq) in found.into_iter().zip(seqs) {
            let found = found.map_err(|error| self.read_error("body", *seq, error))?;
            bodies.push(found.map(|slice| Bytes::copy_from_slice(&slice)));
        }
        Ok(bodies)
    }

    /// One search finds them all. Their blocks are not cached, because hardly any other body of them will be read.
    fn neighbouring_bodies(&self, seqs: &[u64]) -> Result<Vec<Option<Bytes>>> {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        let mut iter = self.iter(BODY, &keys::body_key(seqs[0]), &keys::body_key(seqs[seqs.len() - 1] + 1), options);
        iter.seek_to_first();
        let body = |seq: &u64| {
            let key = keys::body_key(*seq);
            while iter.key().is_some_and(|found| found < &key[..]) {
                iter.next();
            }
            iter.item().filter(|(found, _)| *found == key).map(|(_, body)| Bytes::copy_from_slice(body))
        };
        let bodies = seqs.iter().map(body).collect();
        iter.status().map(|()| bodies).map_err(|error| self.read_error("body", seqs[0], error))
    }

    fn family(&self, name: &str) -> &ColumnFamily {
        self.db.cf_handle(name).expect("the store was opened with this column family")
    }

    fn get(
        &self,
        family: &str,
        key: impl AsRef<[u8]>,
        what: &'static str,
        at: u64,
        options: &ReadOptions,
    ) -> Result<Option<Bytes>> {
        let found = self.db.get_pinned_cf_opt(self.family(family), key, options);
        let found = found.map_err(|error| self.read_error(what, at, error))?;
        Ok(found.map(|slice| Bytes::copy_from_slice(&slice)))
    }

    fn iter(&self, family: &str, first: &[u8], end: &[u8], mut options: ReadOptions) -> DBRawIterator<'_> {
        options.set_iterate_lower_bound(first);
        options.set_iterate_upper_bound(end);
        self.db.raw_iterator_cf_opt(self.family(family), options)
    }

    /// Whether RocksDB refuses writes until a flush has finished.
    pub fn is_stopped(&self) -> bool {
        matches!(self.db.property_int_value(properties::IS_WRITE_STOPPED), Ok(Some(1..)))
    }

    fn write(&self, writes: WriteBatch) -> Result<()> {
        self.write_as(writes, WriteOptions::default())
    }

    fn write_as(&self, writes: WriteBatch, mut options: WriteOptions) -> Result<()> {
        options.disable_wal(true);
        self.db
            .write_opt(writes, &options)
            .map_err(|error| self.noted(write_error(self.shard, "writing a shard's state", error)))
    }

    fn read_error(&self, what: &'static str, at: u64, error: rocksdb::Error) -> Error {
        self.noted(read_error(self.shard, what, at, error))
    }
}
