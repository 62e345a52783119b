//! Reads bodies from the log.

use super::pointers::{Pointer, ROW_SEQS, place};
use crate::crc;
use crate::log::Pin;
use crate::state::StateStore;
use bytes::Bytes;
use moso_base::error::{Error, Result};
use std::io::{self, ErrorKind};

/// Bodies with at most this many bytes between them are read together, which is cheaper than another disk access.
const GAP_BYTES_MAX: usize = 16 << 10;
/// Runs of at least this many bytes bypass the page cache. Smaller ones share much of their pages with other bodies.
const DIRECT_BYTES_MIN: usize = 64 << 10;

impl StateStore {
    /// The bodies with these numbers, wherever they are stored.
    pub(in crate::state) fn logged_or_inline(&self, seqs: &[u64]) -> Result<Vec<Option<Bytes>>> {
        let lookup = self.logged.lookup.read();
        let mut found = Vec::with_capacity(seqs.len());
        for same in seqs.chunk_by(|a, b| a / ROW_SEQS == b / ROW_SEQS) {
            let row = self.pointer_row(same[0])?;
            found.extend(same.iter().map(|seq| row[place(*seq)]));
        }
        let pointers: Vec<Pointer> = found.iter().flatten().copied().collect();
        let runs = self.pin_runs(&pointers)?;
        drop(lookup);
        let mut logged = self.read_runs(&runs)?.into_iter();
        let others: Vec<u64> = seqs.iter().zip(&found).filter(|(_, at)| at.is_none()).map(|(seq, _)| *seq).collect();
        let mut inline = if others.is_empty() { Vec::new() } else { self.inline_bodies(&others)? }.into_iter();
        Ok(found.iter().map(|at| if at.is_some() { logged.next() } else { inline.next().flatten() }).collect())
    }

    /// The size of a body. One that is in the log is not read.
    pub(in crate::state) fn body_bytes(&self, seq: u64) -> Result<Option<usize>> {
        match self.pointer_row(seq)?[place(seq)] {
            Some(pointer) => Ok(Some(pointer.bytes as usize)),
            None => Ok(self.inline_bodies(&[seq])?.pop().flatten().map(|body| body.len())),
        }
    }

    /// Calls `f` with the number and content of each body in the log, by number.
    pub(in crate::state) fn for_each_logged(&self, mut f: impl FnMut(u64, &[u8]) -> Result<()>) -> Result<()> {
        if self.logged.is_empty() {
            return Ok(());
        }
        let _lookup = self.logged.lookup.read();
        let mut outcome = Ok(());
        self.scan_pointers(0..=u64::MAX, |pointers| {
            match self.read_runs(&self.pin_runs(&pointers)?) {
                // One pass finds all damaged bodies.
                Err(error) if error.is_damaged_body() => outcome = Err(error),
                bodies => pointers.iter().zip(bodies?).try_for_each(|(pointer, body)| f(pointer.seq, &body))?,
            }
            Ok(true)
        })?;
        outcome
    }

    /// Splits pointers into runs that take one read each. The jobs of an array repeat the same pointer.
    pub(super) fn pin_runs<'a>(&self, pointers: &'a [Pointer]) -> Result<Vec<(Pin, &'a [Pointer])>> {
        let are_close = |a: &Pointer, b: &Pointer| {
            let gap = b.range().start.checked_sub(a.range().end);
            a == b || (a.segment == b.segment && gap.is_some_and(|gap| gap <= GAP_BYTES_MAX))
        };
        let mut runs = Vec::new();
        for run in pointers.chunk_by(are_close) {
            let Pointer { segment, seq, .. } = run[0];
            runs.push((self.logged.pin(segment).ok_or_else(|| self.missing_segment(segment, seq))?, run));
        }
        Ok(runs)
    }

    pub(super) fn read_runs(&self, runs: &[(Pin, &[Pointer])]) -> Result<Vec<Bytes>> {
        let mut bodies = Vec::new();
        for (pin, run) in runs {
            let range = run[0].range().start..run[run.len() - 1].range().end;
            // A single body may belong to an array, whose leases read it again and again.
            let is_read_once = range.len() >= DIRECT_BYTES_MIN && range != run[0].range();
            let bytes =
                if is_read_once { pin.read_once(range.clone()) } else { pin.read(range.clone()).map(Bytes::from) };
            let mut read = bytes.and_then(|bytes| split(bytes, run));
            if read.is_err() && !self.is_damaged() && !run.iter().any(|pointer| self.has_defect(pointer.seq)) {
                read = pin.reread(range).and_then(|bytes| split(bytes.into(), run));
            }
            match read {
                Ok(read) => bodies.extend(read),
                Err(error) if run[0] == run[run.len() - 1] => return Err(self.unreadable(pin, run[0].seq, &error)),
                Err(_) => {
                    let singly: Vec<_> = run.chunks(1).map(|one| self.read_runs(&[(pin.clone(), one)])).collect();
                    singly.into_iter().try_for_each(|read| read.map(|read| bodies.extend(read)))?;
                }
            }
        }
        Ok(bodies)
    }

    fn unreadable(&self, pin: &Pin, seq: u64, error: &io::Error) -> Error {
        let reason = format!("{}: {error}", pin.path.display());
        if error.kind() == ErrorKind::InvalidData || error.raw_os_error() == Some(nix::libc::EIO) {
            if let Some(log) = self.logged.log.get().filter(|_| !self.has_defect(seq)) {
                log.condemn(pin);
            }
            self.note_defect(seq, super::Defect::Certain);
            return Error::damaged(self.shard, moso_base::error::JOB_BODY, seq, reason);
        }
        if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
            return self.noted(Error::damaged(self.shard, "body", seq, reason));
        }
        Error::Read { what: "the body of a job", reason }
    }
}

/// Cuts the bodies out of the bytes of a run, and verifies them.
fn split(bytes: Bytes, run: &[Pointer]) -> io::Result<Vec<Bytes>> {
    // A few small bodies must not keep a large buffer in memory.
    let is_dense = 2 * run.iter().map(|pointer| pointer.bytes as usize).sum::<usize>() >= bytes.len();
    let mut bodies = Vec::with_capacity(run.len());
    for same in run.chunk_by(|a, b| a == b) {
        let Pointer { offset, bytes: length, crc: expected, .. } = same[0];
        let body = &bytes[(offset - run[0].offset) as usize..][..length as usize];
        if crc::of(body) != expected {
            return Err(io::Error::new(ErrorKind::InvalidData, format!("wrong checksum at byte {offset}")));
        }
        let body = if is_dense { bytes.slice_ref(body) } else { Bytes::copy_from_slice(body) };
        bodies.extend(std::iter::repeat_n(body, same.len()));
    }
    Ok(bodies)
}
