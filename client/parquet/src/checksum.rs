//! A checksum of a whole file, which other readers of Parquet ignore. The crate `parquet` writes none for its pages.
//!
//! It is the value of a key in the footer, and is computed with zeros in its own place.

use parquet::file::metadata::{FileMetaData, KeyValue};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt as _;

const KEY: &str = "moso.checksum";
const LABEL: &str = "crc32c=";
const ZEROS: &str = "00000000";
/// The value is within this many bytes of the file's end, and no user's text comes after it.
const TAIL_BYTES: usize = 4_096;

pub(crate) fn placeholder() -> KeyValue {
    KeyValue::new(KEY.to_owned(), format!("{LABEL}{ZEROS}"))
}

fn position(tail: &[u8]) -> io::Result<usize> {
    let found = tail.windows(LABEL.len() + ZEROS.len()).rposition(|bytes| bytes.starts_with(LABEL.as_bytes()));
    found.map(|at| at + LABEL.len()).ok_or_else(wrong)
}

fn wrong() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file is damaged: wrong checksum")
}

/// A new file, and the checksum of what has been written to it.
pub(crate) struct Summed {
    file: File,
    crc: u32,
    tail: Vec<u8>,
}

impl Summed {
    pub fn new(file: File) -> Summed {
        Summed { file, crc: 0, tail: Vec::new() }
    }

    /// Replaces the placeholder.
    pub fn finish(self) -> io::Result<File> {
        let at = self.file.metadata()?.len() - (self.tail.len() - position(&self.tail)?) as u64;
        self.file.write_all_at(format!("{:08x}", self.crc).as_bytes(), at).map(|()| self.file)
    }
}

impl Write for Summed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = &bytes[..self.file.write(bytes)?];
        self.crc = crc32c::crc32c_append(self.crc, written);
        self.tail.extend(&written[written.len().saturating_sub(TAIL_BYTES)..]);
        self.tail.drain(..self.tail.len().saturating_sub(TAIL_BYTES));
        Ok(written.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Reads a file and compares its checksum. Files of versions before 0.4 and of other programs have none.
///
/// # Errors
/// Of the kind [`io::ErrorKind::InvalidData`] if it differs.
pub fn verify(file: &File, footer: &FileMetaData) -> io::Result<()> {
    // Some programs copy the keys when they rewrite a file.
    let is_own = footer.created_by().is_some_and(|program| program.starts_with("parquet-rs"));
    if !is_own || !footer.key_value_metadata().into_iter().flatten().any(|pair| pair.key == KEY) {
        return Ok(());
    }
    let length = file.metadata()?.len();
    let (tail_at, mut crc, mut part) = (length.saturating_sub(TAIL_BYTES as u64), 0, vec![0; 64 * TAIL_BYTES]);
    for at in (0..tail_at).step_by(part.len()) {
        part.truncate((tail_at - at) as usize);
        file.read_exact_at(&mut part, at)?;
        crc = crc32c::crc32c_append(crc, &part);
    }
    let mut tail = vec![0; (length - tail_at) as usize];
    file.read_exact_at(&mut tail, tail_at)?;
    let at = position(&tail)?;
    let stored: Vec<u8> = tail.splice(at..at + ZEROS.len(), ZEROS.bytes()).collect();
    if stored == format!("{:08x}", crc32c::crc32c_append(crc, &tail)).as_bytes() { Ok(()) } else { Err(wrong()) }
}
