//! Adds and removes pointers, and moves bodies out of the log.

use super::FORMAT;
use super::edits::Edit;
use super::held::Usage;
use super::pointers::{self, Pointer, ROW_SEQS, place};
use crate::keys;
use crate::rocks::at_once;
use crate::state::batch::Table;
use crate::state::{StateBatch, StateStore};
use moso_base::error::Result;
use moso_shard::core::sources::Source;
use rocksdb::WriteOptions;
use std::collections::BTreeMap;

/// Approximate bytes of bodies that are moved out of the log in one write. Commits wait meanwhile.
const MOVED_BYTES: u64 = 512 << 10;

impl StateBatch<'_> {
    /// Stores a pointer if the body is part of the entry that created its number, and that entry is on disk. Otherwise
    /// stores the body inline.
    pub fn put_body_from(&mut self, seq: u64, body: &[u8], sources: &[Source]) {
        if let Some(pointer) = self.edits.locate(seq, body, sources) {
            self.edits.record(seq, Edit::Point(pointer));
        } else {
            self.put_body(seq, body);
        }
    }
}

impl StateStore {
    /// Writes a batch with its changes to pointers. The caller must hold the lock on `known`.
    pub(in crate::state) fn write_batch(&self, mut batch: StateBatch<'_>, options: WriteOptions) -> Result<()> {
        let usages = self.edit_rows(&mut batch)?;
        batch.end_run();
        self.deletions.lock().add(batch.deletions);
        let StateBatch { mut writes, edits, hot, .. } = batch;
        if !edits.has_pointers {
            return self.write_as(writes, options);
        }
        // This comes last, because other parts of the batch set the lower versions that they need.
        writes.put_cf(hot, keys::FORMAT, FORMAT.to_be_bytes());
        let mut held = self.logged.held.lock();
        let this_write = held.written + 1;
        for (number, usage) in &usages {
            let key = keys::seq_key(keys::PREFIX_SEGMENT, *number);
            match usage.bytes {
                0 => writes.delete_cf(hot, key),
                _ => writes.put_cf(hot, key, usage.encode()),
            }
            // Readers need the pin as soon as they can see a pointer.
            let segment = held.segments.entry(*number).or_default();
            segment.changed = this_write;
            if let Some(pin) = edits.pins.get(number) {
                segment.pin = Some(pin.clone());
            }
        }
        drop(held);
        let written = self.write_as(writes, options);
        let mut held = self.logged.held.lock();
        held.written = this_write;
        written?;
        for (number, usage) in usages {
            held.segments.entry(number).or_default().usage = usage;
        }
        Ok(())
    }

    /// Adds the changed rows of pointers to the batch. Returns the new usage of the segments that they affect.
    fn edit_rows(&self, batch: &mut StateBatch<'_>) -> Result<BTreeMap<u64, Usage>> {
        let mut usages: BTreeMap<u64, Usage> = BTreeMap::new();
        let mut edits = std::mem::take(&mut batch.edits.list);
        edits.sort_by_key(|(seq, _)| *seq);
        for of_row in edits.chunk_by(|a, b| a.0 / ROW_SEQS == b.0 / ROW_SEQS) {
            let before = self.pointer_row(of_row[0].0)?;
            let mut row = before;
            for of_body in of_row.chunk_by(|a, b| a.0 == b.0) {
                let (seq, edit) = of_body[of_body.len() - 1];
                let old = row[place(seq)].take();
                if let Some(old) = old {
                    let usage = usages.entry(old.segment).or_insert_with(|| self.logged.usage(old.segment));
                    usage.bytes = usage.bytes.saturating_sub(u64::from(old.bytes));
                }
                match edit {
                    Edit::Point(new) => {
                        usages.entry(new.segment).or_insert_with(|| self.logged.usage(new.segment)).add(seq, new.bytes);
                        row[place(seq)] = Some(new);
                    }
                    // The body is inline, or an earlier edit of this batch may have put it there.
                    Edit::Delete if old.is_none() || of_body.len() > 1 => batch.delete(Table::Bodies, seq),
                    Edit::Delete | Edit::Inline => {}
                }
            }
            if row != before {
                let key = pointers::key(of_row[0].0 / ROW_SEQS);
                match row.iter().any(Option::is_some) {
                    true => batch.writes.put_cf(batch.body, key, pointers::encode(&row)),
                    false => batch.writes.delete_cf(batch.body, key),
                }
            }
        }
        Ok(usages)
    }

    /// Stores some of the bodies in a segment inline. Returns their size in bytes, which is 0 once none are left.
    ///
    /// # Errors
    /// `NoSpace`: try again; `Damaged`, `Read`, `Fatal`.
    pub fn move_bodies_from(&self, segment: u64) -> Result<u64> {
        let lookup = self.logged.lookup.read();
        let usage = self.logged.usage(segment);
        if usage.bytes == 0 {
            return Ok(0);
        }
        let (mut found, mut bytes) = (Vec::<Pointer>::new(), 0_u64);
        self.scan_pointers(usage.first..=usage.last, |pointers| {
            for pointer in pointers {
                if pointer.segment == segment && bytes < MOVED_BYTES {
                    bytes += u64::from(pointer.bytes);
                    found.push(pointer);
                }
            }
            Ok(bytes < MOVED_BYTES)
        })?;
        let runs = self.pin_runs(&found)?;
        drop(lookup);
        let mut bodies = self.read_runs(&runs)?.into_iter();
        let mut batch = self.writer_for(bytes as usize);
        let _known = self.known.lock();
        for same in found.chunk_by(|a, b| a.seq / ROW_SEQS == b.seq / ROW_SEQS) {
            let row = self.pointer_row(same[0].seq)?;
            for (pointer, body) in same.iter().zip(&mut bodies) {
                // A commit may have deleted or replaced the body while it was being read.
                if row[place(pointer.seq)] == Some(*pointer) {
                    batch.put_body(pointer.seq, &body);
                }
            }
        }
        self.write_batch(batch, at_once())?;
        Ok(bytes)
    }
}
