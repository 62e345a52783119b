//! Resources that all RocksDB instances of a node share: memory, and threads for flushes and compactions.
//!
//! Rust and RocksDB share jemalloc (`node/build.rs`), without huge pages: on a virtual machine, the first use of one stops a
//! reactor for milliseconds. Blob files for bodies and direct I/O for tables would gain nothing that can be measured.

use moso_base::error::Error;
use moso_base::limits;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ChecksumType, ColumnFamilyDescriptor, DBCompressionType, Env,
    ErrorKind, InfoLogger, LogLevel, Options, WriteBufferManager, WriteOptions,
};
use std::path::Path;

const MIB: usize = 1 << 20;
/// RocksDB splits larger compactions where it can, because each needs free space for all of its output.
pub(super) const COMPACTION_BYTES: u64 = 128 << 20;
/// The memtable of bodies is doubled only up to this size: after a full disk, RocksDB needs as much space to go on.
const DOUBLED_BYTES_MAX: usize = 32 * MIB;
/// LZ4 skips faster over bytes that do not compress. With 4, bodies of JSON get a tenth larger; with 16, by half.
const BODY_ACCELERATION: i32 = 4;
/// RocksDB's default, which LZ4 ignores.
const WINDOW_BITS: i32 = -14;

/// Limits for a node's state stores, bytes unless the name says otherwise.
#[derive(Clone, Copy, Debug)]
pub struct SharedOptions {
    /// Cache of blocks, for all stores.
    pub block_cache_bytes: usize,
    /// Memtables of all stores. If they exceed this, the store that is written to is flushed in the background.
    pub memtable_bytes: usize,
    /// Memtable of the archive; those of other column families follow from it. Up to four may wait to be flushed.
    pub write_buffer_bytes: usize,
    /// Maximum open files of a store, so that a node with many shards stays below its limit.
    pub open_files: i32,
    /// Threads that flush memtables, for all stores.
    pub flush_threads: u16,
    /// Threads that compact tables, for all stores.
    pub compaction_threads: u16,
    /// Disk space that copies for snapshots and backups must leave free.
    pub free_bytes_min: u64,
}

impl Default for SharedOptions {
    fn default() -> Self {
        SharedOptions {
            block_cache_bytes: 64 * MIB,
            memtable_bytes: 192 * MIB,
            write_buffer_bytes: 16 * MIB,
            open_files: 128,
            flush_threads: 1,
            compaction_threads: 1,
            free_bytes_min: 0,
        }
    }
}

/// Resources that all state stores of a node share.
pub struct SharedRocks {
    database: Options,
    scanned: Options,
    looked_up: Options,
    filed: Options,
    memtables: WriteBufferManager,
    pub(super) free_bytes_min: u64,
}

impl SharedRocks {
    /// Create only one in a process, because RocksDB's threads are global.
    ///
    /// # Errors
    /// `Fatal` if RocksDB cannot create its environment.
    pub fn new(options: &SharedOptions) -> Result<SharedRocks, Error> {
        let mut env = Env::new().map_err(|error| Error::fatal("creating RocksDB's environment", error))?;
        env.set_high_priority_background_threads(options.flush_threads.into());
        env.set_background_threads(options.compaction_threads.into());
        // Most bodies are read once, and would push everything else out of a common cache.
        let bodies = Cache::new_lru_cache(options.block_cache_bytes / 4);
        let cache = Cache::new_lru_cache(options.block_cache_bytes / 4 * 3);
        let memtables = WriteBufferManager::new_write_buffer_manager(options.memtable_bytes, false);

        let mut database = base_options(&env);
        database.create_missing_column_families(true);
        // There are several column families and no WAL, so only atomic flushes keep them consistent.
        database.set_atomic_flush(true);
        // Otherwise the buffer of each new table is copied into fresh memory four times, as it grows to 1 MiB.
        database.set_writable_file_max_buffer_size(64 << 10);
        database.set_write_buffer_manager(&memtables);
        database.set_max_open_files(options.open_files);

        let scanned = scanned_options(options, &cache);
        let looked_up = body_options(options, &bodies);
        let filed = filed_options(options, &cache);
        Ok(SharedRocks { database, scanned, looked_up, filed, memtables, free_bytes_min: options.free_bytes_min })
    }

    /// Changes the number of flush threads of the process. A stopping node has no requests to leave the cores to.
    pub fn set_flush_threads(threads: usize) {
        if let Ok(mut env) = Env::new() {
            env.set_high_priority_background_threads(threads as i32);
        }
    }

    /// Memory of all stores' memtables, bytes.
    pub fn memtable_bytes(&self) -> usize {
        self.memtables.get_usage()
    }

    pub(super) fn database(&self) -> &Options {
        &self.database
    }

    /// A column family that is read completely at the start.
    pub(super) fn scanned(&self, name: &str) -> ColumnFamilyDescriptor {
        ColumnFamilyDescriptor::new(name, self.scanned.clone())
    }

    /// A column family whose keys begin with the day.
    pub(super) fn filed(&self, name: &str) -> ColumnFamilyDescriptor {
        ColumnFamilyDescriptor::new(name, self.filed.clone())
    }

    /// The column family of bodies, which are read by key.
    pub(super) fn looked_up(&self, name: &str) -> ColumnFamilyDescriptor {
        ColumnFamilyDescriptor::new(name, self.looked_up.clone())
    }
}

/// Each new table spans all keys, from the applied position to the machine's counters, so its compaction rewrites the
/// whole first level. That level is kept small, or the cost of each compaction would grow with the backlog. Many tables
/// are compacted together, because hardly anything reads them.
fn scanned_options(shared: &SharedOptions, cache: &Cache) -> Options {
    let mut options = table_options(shared, cache, false);
    // Every lease writes a record again, so these memtables stay half full for as long as jobs run.
    options.set_write_buffer_size(shared.write_buffer_bytes / 4);
    options.set_level_zero_file_num_compaction_trigger(24);
    options.set_max_bytes_for_level_base(8 * MIB as u64);
    options.set_target_file_size_base(MIB as u64 / 2);
    options.set_target_file_size_multiplier(4);
    // Records live only for minutes. Compacting away deleted ones keeps scans at the start fast.
    options.add_compact_on_deletion_collector_factory(4_096, 2_048, 0.5);
    options
}

/// Most bodies are deleted soon, and then need not be written or compacted.
fn body_options(shared: &SharedOptions, cache: &Cache) -> Options {
    let mut options = table_options(shared, cache, true);
    let doubled = (shared.write_buffer_bytes * 2).min(DOUBLED_BYTES_MAX).min(shared.memtable_bytes / 2);
    options.set_write_buffer_size(doubled.max(shared.write_buffer_bytes));
    options.set_level_zero_file_num_compaction_trigger(8);
    // A flush spans all keys, so its compaction needs space for a copy of the first level.
    options.set_max_bytes_for_level_base(COMPACTION_BYTES / 2);
    options.set_compression_options(WINDOW_BITS, -BODY_ACCELERATION, 0, 0);
    options
}

/// Records with keys by day and number arrive nearly in order. A compaction of new tables then only involves the last
/// table written before, and those with the day's ended tasks, which are sorted after its jobs. Small tables and a
/// small first level keep such compactions short.
fn filed_options(shared: &SharedOptions, cache: &Cache) -> Options {
    let mut options = table_options(shared, cache, false);
    options.set_level_zero_file_num_compaction_trigger(12);
    options.set_target_file_size_base(8 * MIB as u64);
    options.set_target_file_size_multiplier(2);
    options.set_max_bytes_for_level_base(64 * MIB as u64);
    // Otherwise deleted jobs would keep their space, and slow down searches, until their day expires.
    options.add_compact_on_deletion_collector_factory(4_096, 2_048, 0.0);
    options
}

pub(super) fn base_options(env: &Env) -> Options {
    // The manifest has the instance's ID too, and a separate file would cost syncs. The crate has no setter for this.
    let mut options =
        Options::default().get_options_from_string("write_identity_file=false").expect("RocksDB knows this option");
    options.create_if_missing(true);
    options.set_env(env);
    // One flush and one compaction at a time for each instance.
    options.set_max_background_jobs(2);
    options.set_bytes_per_sync(MIB as u64);
    options.set_log_level(LogLevel::Warn);
    // To a log file of its own, each instance would write all its options when it opens, one system call per line.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log));
    options.set_stats_dump_period_sec(0);
    // By default, opening an instance starts 15 threads for each column family.
    options.set_max_file_opening_threads(1);
    // By default even an unused shard would take 4 MiB of the disk for this file.
    options.set_manifest_preallocation_size(64 << 10);
    // It grows with each flush, by default to 1 GiB. RocksDB raises this limit for a store with many tables.
    options.set_max_manifest_file_size(MIB);
    never_stall(&mut options);
    options
}

/// Passes a message to the node's log. Its level is lowered, because the node itself reports failures that affect it.
fn log(level: LogLevel, text: &str) {
    match level {
        LogLevel::Error | LogLevel::Fatal => tracing::warn!("RocksDB: {}", text.trim_end()),
        LogLevel::Warn => tracing::info!("RocksDB: {}", text.trim_end()),
        LogLevel::Debug | LogLevel::Info | LogLevel::Header => {}
    }
}

/// Never stall writes: that would stop the reactor, and with it the heartbeats of all its shards. Load is limited
/// before commands enter the log: see [`super::disk::DebtLimit`].
fn never_stall(options: &mut Options) {
    options.set_level_zero_slowdown_writes_trigger(1 << 20);
    options.set_level_zero_stop_writes_trigger(1 << 20);
    options.set_soft_pending_compaction_bytes_limit(512 << 30);
    options.set_hard_pending_compaction_bytes_limit(2 << 40);
}

/// Options for writes by a reactor, which must not wait for a flush either: such a write fails instead, and is retried.
pub(super) fn at_once() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.set_no_slowdown(true);
    options
}

fn table_options(shared: &SharedOptions, cache: &Cache, point_reads: bool) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    // Most reads are of neighbouring records, and each block costs a fixed time to compress and to look up.
    table.set_block_size(16 << 10);
    table.set_cache_index_and_filter_blocks(true);
    // Unlike CRC32, fast even if this was not compiled for processors with an instruction for it.
    table.set_checksum_type(ChecksumType::XXH3);
    if point_reads {
        table.set_bloom_filter(10.0, false);
        // The filter of a whole table can be larger than a shard of the cache, and each read would then load it again.
        table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        table.set_partition_filters(true);
    }
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_write_buffer_size(shared.write_buffer_bytes);
    options.set_max_write_buffer_number(4);
    options.set_max_compaction_bytes(COMPACTION_BYTES);
    // Each memtable takes a block with its first record, and most stay small.
    options.set_arena_block_size(128 << 10);
    options.set_compression_type(DBCompressionType::Lz4);
    never_stall(&mut options);
    options
}

/// The error for an instance that cannot be opened. With damaged or missing files the replica is lost; otherwise the
/// operator must act.
pub(super) fn open_error(path: &Path, shard: u16, error: rocksdb::Error) -> Error {
    let missing = error.to_string().contains("No such file or directory");
    if missing || matches!(error.kind(), ErrorKind::Corruption) {
        return Error::damaged(shard, crate::rocks::STATE_STORE, 0, format!("{}: {error}", path.display()));
    }
    if error.as_ref().contains("No space left on device") {
        return failed_write("opening a shard's state", error.to_string());
    }
    Error::folder(path, format!("RocksDB cannot open it: {error}"))
}

/// The error for a failed write. If a compaction found a damaged block, the replica is lost.
pub(super) fn write_error(shard: u16, what: &'static str, error: rocksdb::Error) -> Error {
    let reason = error.to_string();
    match error.kind() {
        ErrorKind::Corruption => Error::damaged(shard, crate::rocks::STATE_STORE, 0, reason),
        // The write would have to wait for a flush.
        ErrorKind::Incomplete => Error::NoSpace { what, reason },
        _ => failed_write(what, reason),
    }
}

/// After the disk was full, RocksDB refuses writes until there is space for its largest memtable, which it checks every
/// 5 s. After a quota was used up, it refuses them until it is opened again.
fn failed_write(what: &'static str, reason: String) -> Error {
    let says = |words| reason.contains(words);
    if says("No space left on device") || says("Space limit reached") {
        Error::NoSpace { what, reason }
    } else if says("Disk quota exceeded") {
        Error::fatal(what, format!("{reason}; raise the quota of the data directory, then start the node again"))
    } else {
        Error::fatal(what, reason)
    }
}

/// The error for a failed read. With damaged blocks the replica is lost.
pub(super) fn read_error(shard: u16, what: &'static str, at: u64, error: rocksdb::Error) -> Error {
    match error.kind() {
        ErrorKind::Corruption => Error::damaged(shard, what, at, error.to_string()),
        // A bad sector, or a table that has disappeared.
        _ if ["Input/output error", "No such file"].iter().any(|words| error.as_ref().contains(words)) => {
            Error::damaged(shard, what, at, error.to_string())
        }
        _ => Error::Read { what, reason: error.to_string() },
    }
}

/// Limits the number of rows in one call.
pub(super) fn rows(limit: usize) -> usize {
    limit.min(limits::ROWS_READ_MAX)
}

/// The subject of the `Damaged` error if RocksDB found the damage.
pub const STATE_STORE: &str = "state store";

#[cfg(test)]
mod tests {
    use super::*;
    use rocksdb::DB;

    #[test]
    fn a_full_disk_is_waited_for_and_a_quota_ends_the_node() {
        let failed = |words: &str| failed_write("flushing", format!("IO error: {words}: While appending to file"));
        assert!(failed("No space left on device").is_no_space());
        let quota = failed("Disk quota exceeded");
        assert!(quota.is_fatal() && quota.to_string().contains("raise the quota"), "{quota}");
        assert!(failed("Input/output error").is_fatal());
    }

    #[test]
    fn an_empty_store_takes_little_of_the_disk() {
        use std::os::unix::fs::MetadataExt;
        let folder = tempfile::tempdir().unwrap();
        let _store = DB::open(&base_options(&Env::new().unwrap()), folder.path()).unwrap();
        let blocks = folder.path().read_dir().unwrap().map(|file| file.unwrap().metadata().unwrap().blocks());
        let bytes = blocks.sum::<u64>() * 512;
        assert!(bytes < MIB as u64, "{bytes}");
        assert_eq!(["LOG", "IDENTITY"].map(|name| folder.path().join(name).exists()), [false; 2]);
    }

    #[test]
    fn a_write_that_would_wait_for_a_flush_fails_at_once() {
        let (folder, mut env) = (tempfile::tempdir().unwrap(), Env::new().unwrap());
        let mut options = base_options(&env);
        options.set_write_buffer_size(64 << 10);
        let store = DB::open(&options, folder.path()).unwrap();
        // Stop all flushes.
        env.set_background_threads(0);
        env.set_high_priority_background_threads(0);
        let error = (0_u32..10_000).find_map(|key| store.put_opt(key.to_be_bytes(), [0; 1_024], &at_once()).err());
        assert!(write_error(1, "writing", error.unwrap()).is_no_space());
    }
}
