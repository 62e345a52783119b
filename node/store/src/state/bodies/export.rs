//! Copies of a state that has bodies in the log.

use super::pointers;
use crate::folders::remove_folder;
use crate::keys;
use crate::rocks::{SharedRocks, write_error};
use crate::state::{BODY, StateStore};
use moso_base::error::{Error, Result};
use moso_base::process::disk_free_bytes;
use rocksdb::{BlockBasedOptions, DBCompressionType, IngestExternalFileOptions, Options, SstFileWriter};
use std::path::{Path, PathBuf};

/// Size of a table of bodies, bytes. Compactions produce the same size.
const TABLE_BYTES: u64 = 64 << 20;
/// Free space is checked after this many bytes of bodies. One check in advance would not do: the compressed size is
/// unknown, and the log and other copies use the same disk.
const CHECK_BYTES: u64 = 1 << 20;
/// A copy stops this many bytes before the disk is nearly full, so that the node keeps accepting submissions.
const MARGIN_BYTES: u64 = 32 << 20;

impl StateStore {
    /// Like [`StateStore::checkpoint`], but leaves bodies in the log. The returned read-only copy pins their segments.
    pub fn linked_copy(&self, dir: &Path, shared: &SharedRocks) -> Result<StateStore> {
        let _lookup = self.logged.lookup.read();
        self.link_files(dir)?;
        let mut copy = StateStore::open_detached(dir, self.shard, shared).map_err(|error| self.noted(error))?;
        copy.attach_like(self);
        copy.logged.defects = self.logged.defects.clone();
        Ok(copy)
    }

    /// Replaces the files of a linked copy with those of a state whose bodies are all inline. If that fails, the
    /// copy is removed.
    pub(in crate::state) fn make_self_contained(self, shared: &SharedRocks) -> Result<()> {
        if self.logged.is_empty() {
            return Ok(());
        }
        let mut name = self.dir.clone().into_os_string();
        name.push(".work");
        let (dir, work) = (self.dir.clone(), PathBuf::from(name));
        let made = self.rebuild_in(&work, shared);
        let _ = remove_folder(&work);
        if made.is_err() {
            let _ = remove_folder(&dir);
        }
        made
    }

    fn rebuild_in(self, work: &Path, shared: &SharedRocks) -> Result<()> {
        let io = |error| Error::io(format!("making {}", work.display()), error);
        remove_folder(work).and_then(|()| std::fs::create_dir(work)).map_err(io)?;
        let tables = self.write_tables(work, shared.free_bytes_min + MARGIN_BYTES)?;
        let (dir, shard, state) = (self.dir.clone(), self.shard, work.join("state"));
        drop(self);
        std::fs::rename(&dir, &state).map_err(io)?;
        let store = StateStore::open(&state, shard, shared)?;
        store.replace_pointers(tables)?;
        store.link_files(&dir)
    }

    /// Adds tables with all the bodies that are in the log, and deletes their pointers. Reopen the store to read them.
    pub(super) fn replace_pointers(&self, tables: Vec<PathBuf>) -> Result<()> {
        // Otherwise the tables would land in level 0, and one compaction would need space for a copy of them all.
        self.compact(BODY);
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let ingested = self.db.ingest_external_file_cf_opts(self.family(BODY), &options, tables);
        ingested.map_err(|error| write_error(self.shard, "adding bodies to a snapshot", error))?;
        let mut batch = self.writer();
        batch.writes.delete_range_cf(batch.body, pointers::key(0), pointers::key(u64::MAX));
        batch.writes.delete_range_cf(batch.hot, [keys::PREFIX_SEGMENT], [keys::PREFIX_SEGMENT + 1]);
        // These set the lowest version that the remaining rows need.
        batch.allow_rows();
        batch.finish_series();
        self.write(batch.writes)
    }

    /// The error for a copy that began with `free` bytes on the disk of `dir`, and had to leave `keep_free` of them.
    fn does_not_fit(&self, dir: &Path, free: u64, keep_free: u64) -> Error {
        let bodies: u64 = self.logged.held.lock().segments.values().map(|segment| segment.usage.bytes).sum();
        let reason = format!(
            "shard {} needs up to {} MiB in {}, and another {} MiB must stay free, but the disk had {} MiB free; free \
             some space, enlarge the disk, or wait until fewer jobs are queued",
            self.shard,
            bodies.div_ceil(1 << 20),
            dir.parent().unwrap_or(dir).display(),
            keep_free >> 20,
            free >> 20,
        );
        Error::NoSpace { what: "copying job bodies for a snapshot or backup", reason }
    }

    /// Writes the bodies that are in the log to tables in `dir`. Fails once fewer than `keep_free` bytes are free.
    fn write_tables(&self, dir: &Path, keep_free: u64) -> Result<Vec<PathBuf>> {
        let failed = |error: rocksdb::Error| write_error(self.shard, "copying bodies for a snapshot", error);
        let options = table_options();
        let mut paths: Vec<PathBuf> = Vec::new();
        let mut unfinished: Option<SstFileWriter<'_>> = None;
        let (free_at_start, mut unchecked) = (disk_free_bytes(dir), 0_u64);
        self.for_each_logged(|seq, body| {
            unchecked += body.len() as u64;
            if unchecked >= CHECK_BYTES {
                unchecked = 0;
                if disk_free_bytes(dir) < keep_free {
                    return Err(self.does_not_fit(dir, free_at_start, keep_free));
                }
            }
            let mut table = match unfinished.take() {
                Some(table) => table,
                None => {
                    let (table, path) = (SstFileWriter::create(&options), dir.join(format!("{}.sst", paths.len())));
                    table.open(&path).map_err(failed)?;
                    paths.push(path);
                    table
                }
            };
            table.put(keys::body_key(seq), body).map_err(failed)?;
            if table.file_size() >= TABLE_BYTES {
                return table.finish().map_err(failed);
            }
            unfinished = Some(table);
            Ok(())
        })?;
        if let Some(mut table) = unfinished {
            table.finish().map_err(failed)?;
        }
        Ok(paths)
    }
}

pub(super) fn table_options() -> Options {
    let (mut options, mut blocks) = (Options::default(), BlockBasedOptions::default());
    blocks.set_block_size(16 << 10);
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::Lz4);
    options
}
