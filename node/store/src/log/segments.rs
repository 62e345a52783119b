//! The log, stored in segments: files of fixed size, which are reused once nothing in them is needed.
//!
//! A batch contains the changes of several shards in one turn. It is written with one call, and synced before the next
//! one. Overwriting files is faster than extending them, because a sync then needs no new blocks and no commit of the
//! file system. The first batch of a segment repeats what matters of the older ones: hard states, truncations, and
//! which segments still contain entries.

mod upkeep;

pub use upkeep::OldEntries;

use super::direct::{DIRECT_BYTES_MAX, Direct};
use super::format::{BATCH_HEAD_BYTES, HEAD_BYTES, Head, Item, slot_path};
use super::index::{Index, Location, Segment};
use super::last_block;
use super::pin::SegmentFile;
use super::recover::{Access, Recovered, recover};
use super::retained::Segments;
use super::space::{Space, SpaceReclaimer};
use super::spares::Spares;
use super::{INDEX_MAX, LogOptions, LogState, ShardAppend};
use crate::crc::Sum;
use crate::identity::make_folder;
use crate::presence::Present;
use crate::value;
use moso_base::error::{Error, Result};
use moso_base::limits::LOG_WRITE_BYTES_MAX;
use parking_lot::Mutex;
use raft::eraftpb::Entry;
use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The Raft log of all shards of a node.
///
/// For each shard, make only one change at a time, and do not read what is being changed. Changes wait for a sync in
/// progress, so do not make them where waiting does harm. After [`Error::Fatal`] the process must end.
///
/// Damage is detected by looking beyond the last valid batch: after an incomplete batch there is never a complete one,
/// and an incomplete batch is never just one bit off. The last block is restored from its copy. Only if the very last
/// batch before a crash is damaged in several places before that block, it looks as if it was never completed. Then the
/// state is ahead of the log, or another replica reports it.
pub struct SegmentLog {
    dir: PathBuf,
    segment_bytes: u64,
    /// Locked while a batch is written.
    writer: Mutex<Writer>,
    index: Arc<Mutex<Index>>,
    space: Space,
    /// The log of a stopped node.
    read_only: bool,
}

/// The newest segment.
struct Writer {
    head: Head,
    file: Option<Arc<File>>,
    present: Option<Present>,
    direct: Direct,
    /// Which block of the head gets the next copy of the last block: 0 or 1.
    turn: usize,
    /// Position of the next batch.
    at: u64,
    spares: Spares,
    /// Files that are no longer needed, but that the newest segment may still list. They can be reused once a newer one
    /// is on disk.
    retired: Vec<(u32, Arc<File>)>,
    next_slot: u32,
    /// Truncations to write with the next batch.
    cuts: BTreeSet<u16>,
    /// The batch is gathered here, from `from` on.
    batch: Vec<u8>,
    from: usize,
    /// The large payloads in the batch, by their ends.
    summed: Vec<(usize, Sum)>,
}

impl Writer {
    /// Begins a batch of about `bytes` bytes.
    fn begin_batch(&mut self, bytes: usize) {
        self.from = self.direct.prepare(&mut self.batch, bytes + BATCH_HEAD_BYTES);
        self.batch.resize(self.from + BATCH_HEAD_BYTES, 0);
        self.summed.clear();
    }

    /// Position in the segment at which the batch ends so far.
    fn end(&self) -> u64 {
        self.at + (self.batch.len() - self.from) as u64
    }

    /// Writes the batch and the copy of its last block, and syncs both. If the disk is full, the same bytes are written
    /// to the same place again.
    fn write(&mut self, space: &Space) -> Result<()> {
        while !last_block::fits(self.end()) {
            Item::Segment(self.head.number, 0).encode(0, &mut self.batch);
        }
        let Writer { head, file, present, direct, turn, at, batch, from, summed, .. } = self;
        head.seal_from(*at, batch, *from, summed);
        let file = file.as_ref().expect("a segment is begun before a batch is gathered");
        if batch.len() > DIRECT_BYTES_MAX || !direct.write(space, batch, *from, *at)? {
            space.write_at(file, &batch[*from..], *at)?;
        }
        *at += (batch.len() - *from) as u64;
        direct.wrote(&batch[*from..], *at);
        let (preface, place) = (last_block::preface(head, *at, direct.tail()), last_block::PLACES[*turn]);
        if !direct.copy_tail(space, &preface, place)? {
            space.write_at(file, &last_block::encode(head, *at, direct.tail()), place)?;
        }
        *turn = 1 - *turn;
        file.sync_data().map_err(|error| Error::fatal("syncing the Raft log", error))?;
        moso_base::process::LOG_SYNCS.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        present.iter().try_for_each(Present::check)
    }
}

/// Changes to make to the index once a batch is on disk.
enum Done<'a> {
    Drop(u16, u64),
    Push(u16, Location),
    Move(u16, u64, Location),
    HardState(u16, &'a raft::eraftpb::HardState),
    Cut(u16, u64, u64),
    Remove(u16),
}

impl SegmentLog {
    /// Opens the log in `dir`, or creates it. No existing state may have bodies in it.
    ///
    /// # Errors
    /// `Folder` if a segment is missing or damaged; `Damaged` if entries of a shard are missing; `Io`.
    pub fn open(dir: &Path, options: &LogOptions) -> Result<SegmentLog> {
        Self::open_retaining(dir, options).inspect(SegmentLog::reclaim)
    }

    /// Like [`SegmentLog::open`], but keeps all segments until the first call of [`SegmentLog::reclaim`].
    pub fn open_retaining(dir: &Path, options: &LogOptions) -> Result<SegmentLog> {
        make_folder(dir).map_err(|error| Error::io(format!("making {}", dir.display()), error))?;
        Ok(Self::build(dir, options, recover(dir, Access::Append)?))
    }

    /// Opens the log in `dir` for reading, without changing anything.
    pub fn open_read_only(dir: &Path) -> Result<SegmentLog> {
        let log = Self::build(dir, &LogOptions::default(), recover(dir, Access::Read)?);
        Ok(SegmentLog { read_only: true, ..log })
    }

    pub fn segments(&self) -> Segments {
        Segments(self.index.clone())
    }

    /// Sets the hook that frees space when the disk is full.
    pub fn with_reclaimer(self, reclaimer: Arc<dyn SpaceReclaimer>) -> SegmentLog {
        SegmentLog { space: Space::new(reclaimer), ..self }
    }

    /// Marks the end of the log, which proves that the last batch was complete. Write nothing after this.
    pub fn close(&self) -> Result<()> {
        let mut writer = self.writer.lock();
        if writer.file.is_none() {
            return Ok(());
        }
        writer.begin_batch(0);
        self.commit(&mut writer, Vec::new())
    }

    fn build(dir: &Path, options: &LogOptions, found: Recovered) -> SegmentLog {
        let writer = Writer {
            head: Head { number: found.highest, salt: 0 },
            // The first batch begins a new segment, so nothing overwrites an incomplete batch.
            file: None,
            present: None,
            direct: Direct::none(),
            turn: 0,
            at: 0,
            spares: Spares::new(found.spare),
            retired: Vec::new(),
            next_slot: found.next_slot,
            cuts: BTreeSet::new(),
            batch: Vec::new(),
            from: 0,
            summed: Vec::new(),
        };
        SegmentLog {
            dir: dir.to_owned(),
            segment_bytes: options.segment_bytes.max(2 * HEAD_BYTES as usize) as u64,
            writer: Mutex::new(writer),
            index: Arc::new(Mutex::new(found.index)),
            space: Space::default(),
            read_only: false,
        }
    }

    /// All shards that were ever written.
    pub fn shards(&self) -> Vec<u16> {
        self.index.lock().shards.keys().copied().collect()
    }

    /// Number of files in use and not in use.
    #[cfg(test)]
    pub fn files(&self) -> (usize, usize) {
        (self.index.lock().segments.len(), self.writer.lock().spares.len())
    }

    /// Number of files that can soon be reused.
    #[cfg(test)]
    pub fn retired(&self) -> usize {
        self.writer.lock().retired.len()
    }

    /// Segment and position of an entry.
    #[cfg(test)]
    pub fn location(&self, shard: u16, at: u64) -> Option<(u64, u64)> {
        let index = self.index.lock();
        let location = index.shards.get(&shard)?.location(at)?;
        Some((location.segment, location.at))
    }

    /// Limits how many more bytes can be written.
    #[cfg(test)]
    pub fn leave_space(&self, bytes: Option<u64>) {
        self.space.leave(bytes);
    }

    /// Makes all further writes fail.
    #[cfg(test)]
    pub fn break_disk(&self) {
        let mut writer = self.writer.lock();
        let path = self.dir.join("read-only");
        std::fs::write(&path, b"").unwrap();
        writer.file = Some(Arc::new(File::open(path).unwrap()));
        writer.direct = Direct::none();
    }

    fn open_slot(&self, slot: u32) -> io::Result<File> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(slot_path(&self.dir, slot))?;
        File::open(&self.dir)?.sync_all()?;
        Ok(file)
    }

    /// Begins a segment with its head, and the items that repeat the older ones. Returns the changes to the index.
    fn begin(&self, writer: &mut Writer, sparse_max: u64) -> Result<Vec<Done<'static>>> {
        let (slot, file) = match writer.spares.take() {
            Some(spare) => spare,
            None => {
                let slot = writer.next_slot;
                writer.next_slot += 1;
                let file = self.space.retrying("creating a Raft log file", || self.open_slot(slot))?;
                (slot, Arc::new(file))
            }
        };
        writer.head = Head { number: writer.head.number + 1, salt: rand::random() };
        writer.at = HEAD_BYTES;
        self.space.write_at(&file, &writer.head.encode(), 0)?;
        let path = slot_path(&self.dir, slot);
        writer.direct = Direct::open(&path, self.segment_bytes);
        let present = file.try_clone().and_then(|file| Present::new(path, file));
        writer.present = Some(present.map_err(|error| Error::fatal("opening a Raft log file", error))?);
        let mut index = self.index.lock();
        let pin = SegmentFile::pin(&self.dir, writer.head.number, slot);
        let segment = Segment { file: file.clone(), pin, end: HEAD_BYTES, live: 0 };
        index.segments.insert(writer.head.number, segment);
        writer.file = Some(file);
        writer.begin_batch(0);
        for (&number, segment) in index.segments.iter().filter(|(_, segment)| segment.live > 0) {
            Item::Segment(number, segment.end).encode(0, &mut writer.batch);
        }
        for (&shard, held) in &index.shards {
            let state = &held.hard_state;
            Item::Shard(held.last()).encode(shard, &mut writer.batch);
            Item::Cut(held.cut.0, held.cut.1).encode(shard, &mut writer.batch);
            Item::HardState(state.term, state.vote, state.commit).encode(shard, &mut writer.batch);
        }
        writer.cuts.clear();
        Ok(self.move_forward(&mut index, writer, sparse_max))
    }

    /// Writes and syncs the batch, then updates the index.
    fn commit(&self, writer: &mut Writer, done: Vec<Done<'_>>) -> Result<()> {
        let is_first = writer.at == HEAD_BYTES;
        writer.write(&self.space)?;
        let Writer { head, at, batch, spares, retired, .. } = &mut *writer;
        if is_first {
            super::newest::record(&self.dir, head.number)
                .map_err(|error| Error::fatal("recording a new segment of the Raft log", error))?;
        }
        if batch.capacity() as u64 > self.segment_bytes {
            *batch = Vec::new();
        }
        let mut index = self.index.lock();
        if let Some(segment) = index.segments.get_mut(&head.number) {
            if segment.end == HEAD_BYTES {
                // The newest segment does not list these.
                spares.add(retired);
            }
            segment.end = *at;
        }
        done.into_iter().for_each(|done| done.apply(&mut index));
        // These are no longer needed, because the newest segment repeats their hard states and truncations.
        retired.extend(index.retire(head.number));
        drop(index);
        self.delete_files(spares.give_up(self.space.is_low()));
        Ok(())
    }

    /// Prepares for a batch of about `bytes` bytes. Begins a new segment if the newest has no room.
    fn gather(&self, writer: &mut Writer, bytes: usize) -> Result<Vec<Done<'static>>> {
        if self.read_only {
            return Err(Error::contract(0, "the log was opened read-only"));
        }
        let room = self.segment_bytes.saturating_sub(writer.at);
        // A segment's first batch repeats the older ones.
        let begun = writer.file.is_some() && writer.at > HEAD_BYTES;
        if !begun || (bytes + BATCH_HEAD_BYTES) as u64 > room {
            return self.begin(writer, upkeep::SPARSE_SEGMENTS);
        }
        writer.begin_batch(bytes);
        let index = self.index.lock();
        while let Some(shard) = writer.cuts.pop_first() {
            if let Some(held) = index.shards.get(&shard) {
                Item::Cut(held.cut.0, held.cut.1).encode(shard, &mut writer.batch);
            }
        }
        Ok(Vec::new())
    }

    /// Checks the changes, before anything is written. Returns their approximate size.
    fn check(&self, batch: &[ShardAppend<'_>]) -> Result<usize> {
        let index = self.index.lock();
        // By shard.
        let mut lasts: Vec<(u16, u64)> = Vec::with_capacity(batch.len());
        let mut bytes = 0;
        for append in batch {
            let held = index.shards.get(&append.shard);
            let mut cut = held.map_or(0, |held| held.cut.0);
            let at = lasts.binary_search_by_key(&append.shard, |(shard, _)| *shard).unwrap_or_else(|at| {
                lasts.insert(at, (append.shard, held.map_or(0, |held| held.last())));
                at
            });
            let last = &mut lasts[at].1;
            if let Some((index, _)) = append.restart {
                if index <= cut || index > INDEX_MAX {
                    let reason = format!("cannot restart the log at {index}: it is already truncated to {cut}");
                    return Err(Error::contract(append.shard, reason));
                }
                (cut, *last) = (index, index);
            }
            *last = check_append(append, cut, *last)?;
            let values = append.entries.iter().map(|entry| entry.data.len() + entry.context.len() + 64);
            bytes += 64 + values.sum::<usize>();
        }
        if bytes > LOG_WRITE_BYTES_MAX {
            let shard = batch.first().map_or(0, |append| append.shard);
            return Err(Error::contract(shard, "too many entries for one write"));
        }
        Ok(bytes)
    }
}

/// Checks the changes of one shard. Returns the index of its last entry afterwards.
fn check_append(append: &ShardAppend<'_>, cut: u64, mut last: u64) -> Result<u64> {
    let shard = append.shard;
    if let Some(from) = append.truncate_suffix_from {
        if from <= cut {
            return Err(Error::contract(shard, format!("entry {from} was already removed from the log")));
        }
        last = last.min(from - 1);
    }
    let Some(first) = append.entries.first().map(|entry| entry.index) else { return Ok(last) };
    if first <= cut || first > last + 1 || last > INDEX_MAX - append.entries.len() as u64 {
        let reason = format!("cannot append entry {first}: the log contains entries {}..{}", cut + 1, last + 1);
        return Err(Error::contract(shard, reason));
    }
    for (entry, index) in append.entries.iter().zip(first..) {
        if entry.index != index {
            return Err(Error::contract(shard, format!("log entries are missing before entry {}", entry.index)));
        }
        value::check_entry(entry).map_err(|reason| Error::contract(shard, format!("entry {index}: {reason}")))?;
    }
    Ok(first + append.entries.len() as u64 - 1)
}

impl Done<'_> {
    fn apply(self, index: &mut Index) {
        match self {
            Done::Drop(shard, from) => index.drop_from(shard, from),
            Done::Push(shard, location) => index.push(shard, location),
            Done::Move(shard, at, to) => index.relocate(shard, at, to),
            Done::HardState(shard, state) => index.shards.entry(shard).or_default().hard_state = state.clone(),
            Done::Cut(shard, at, term) => index.cut(shard, at, term),
            Done::Remove(shard) => index.remove(shard),
        }
    }
}

impl SegmentLog {
    /// Writes the changes of several shards, all or nothing. When this returns, they and all earlier ones are on disk.
    ///
    /// # Errors
    /// `Contract` for gaps between entries, truncated indexes, or an unexpected context. Nothing was written then.
    /// `Fatal` if the write or the sync failed, or the file is no longer in its folder.
    pub fn append(&self, batch: &[ShardAppend<'_>]) -> Result<()> {
        let mut writer = self.writer.lock();
        let writer = &mut *writer;
        let bytes = self.check(batch)?;
        let mut done = self.gather(writer, bytes)?;
        done.reserve(batch.iter().map(|append| append.entries.len() + 2).sum());
        for append in batch {
            let shard = append.shard;
            if let Some((index, term)) = append.restart {
                Item::Dropped(0).encode(shard, &mut writer.batch);
                Item::Cut(index, term).encode(shard, &mut writer.batch);
                done.extend([Done::Drop(shard, 0), Done::Cut(shard, index, term)]);
            }
            if let Some(from) = append.truncate_suffix_from {
                Item::Dropped(from).encode(shard, &mut writer.batch);
                done.push(Done::Drop(shard, from));
            }
            if let Some(first) = append.entries.first() {
                done.push(Done::Drop(shard, first.index));
            }
            for entry in append.entries {
                let sum = Sum::of(&entry.data);
                let bytes = Item::encode_entry(shard, entry, sum, &mut writer.batch)
                    .map_err(|reason| Error::contract(shard, format!("entry {}: {reason}", entry.index)))?;
                writer.summed.extend(sum.map(|sum| (writer.batch.len(), sum)));
                let at = writer.end() - bytes as u64;
                let location = Location { segment: writer.head.number, at, bytes: bytes as u32, term: entry.term };
                done.push(Done::Push(shard, location));
            }
            if let Some(state) = append.hard_state {
                Item::HardState(state.term, state.vote, state.commit).encode(shard, &mut writer.batch);
                done.push(Done::HardState(shard, state));
            }
        }
        self.commit(writer, done)
    }

    /// The state of a shard's log.
    pub fn load(&self, shard: u16) -> LogState {
        self.index.lock().shards.get(&shard).map_or_else(LogState::none, |held| held.state())
    }

    /// Reads entries `low..high`, which must exist, up to `bytes_max` of payload but at least one.
    ///
    /// # Errors
    /// `Contract` if they do not exist; `Damaged`, `Read`.
    pub fn entries(&self, shard: u16, low: u64, high: u64, bytes_max: u64) -> Result<Vec<Entry>> {
        // Locked while reading, so that no file is reused in the meantime. Only replicas that are far behind need this.
        let index = self.index.lock();
        let held = index.shards.get(&shard);
        let (cut, last) = held.map_or((0, 0), |held| (held.cut.0, held.last()));
        let Some(held) = held.filter(|_| low > cut && low < high && high <= last + 1) else {
            let reason = format!("cannot read entries {low}..{high}: the log contains only {}..{}", cut + 1, last + 1);
            return Err(Error::contract(shard, reason));
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for at in low..high {
            let entry = read(&index, shard, at, held.location(at).expect("within the bounds"))?;
            bytes += entry.data.len() as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// The term of the entry at `index`, which must exist or be the last truncated one.
    ///
    /// # Errors
    /// `Contract` otherwise; `Damaged`, `Read`.
    pub fn term(&self, shard: u16, at: u64) -> Result<u64> {
        let index = self.index.lock();
        let held = index.shards.get(&shard);
        match held {
            Some(held) if at == held.cut.0 => Ok(held.cut.1),
            None if at == 0 => Ok(0),
            _ => held
                .and_then(|held| held.location(at))
                .map(|location| location.term)
                .ok_or_else(|| Error::contract(shard, format!("the log does not contain entry {at}"))),
        }
    }

    /// Drops the entries up to and including `to_index`, whose term is `term`. This is written with the next append, so
    /// after a crash they may be back. Does nothing if they are dropped already. If `to_index` is beyond the last
    /// entry, the log begins anew after it, as after a snapshot.
    pub fn truncate_prefix(&self, shard: u16, to_index: u64, term: u64) -> Result<()> {
        if to_index > INDEX_MAX {
            return Err(Error::contract(shard, format!("log index {to_index} is out of range")));
        }
        let mut writer = self.writer.lock();
        self.index.lock().cut(shard, to_index, term);
        writer.cuts.insert(shard);
        Ok(())
    }

    /// Drops a shard durably, because its replica was removed. If it comes back, it has a new id.
    pub fn remove(&self, shard: u16) -> Result<()> {
        let mut writer = self.writer.lock();
        let mut done = self.gather(&mut writer, Item::OVERHEAD)?;
        Item::Removed.encode(shard, &mut writer.batch);
        done.push(Done::Remove(shard));
        self.commit(&mut writer, done)
    }
}

fn read(index: &Index, shard: u16, at: u64, location: &Location) -> Result<Entry> {
    let key = value::entry_key(shard, at);
    let value = read_value(index, shard, at, location)?;
    value::decode_entry(&key, at, value.into()).map_err(|reason| Error::damaged(shard, "log entry", at, reason))
}

/// Reads an entry's value. Fails if it is damaged.
fn read_value(index: &Index, shard: u16, at: u64, location: &Location) -> Result<Vec<u8>> {
    let damaged = |reason| Error::damaged(shard, "log entry", at, reason);
    let segment = index.segments.get(&location.segment).ok_or_else(|| damaged("its segment is missing"))?;
    let mut bytes = vec![0; location.bytes as usize];
    match segment.file.read_exact_at(&mut bytes, location.at) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            return Err(damaged("its log segment is too short to contain it"));
        }
        Err(error) => return Err(Error::Read { what: "the Raft log", reason: error.to_string() }),
    }
    match value::is_whole(&value::entry_key(shard, at), &bytes) {
        true => Ok(bytes),
        false => Err(damaged("wrong checksum")),
    }
}
