//! Joins the chunks from a worker and the stored end of the output into one text, and reports any gaps.

use super::part::{Content, Part};
use crate::limits::OUTPUT_BYTES_MAX;
use bytes::Bytes;
use moso_proto::v1::OutputChunk;

/// How many of the last bytes are used to find the reader's place in the stored output.
const OVERLAP_BYTES: usize = 256;
/// A longer line is split, so that output without line ends does not accumulate. In bytes.
const LINE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Transcript {
    pub job: u64,
    pub attempt: u32,
    /// How far the attempt has been read, in bytes.
    pub offset: u64,
    /// What has not been passed on yet.
    pub parts: Vec<Part>,
    overlap: Vec<u8>,
    /// The incomplete last line. `None` if the output is not split into lines.
    line: Option<Vec<u8>>,
}

impl Transcript {
    pub fn new(job: u64, attempt: u32) -> Self {
        Transcript { job, attempt, ..Transcript::default() }
    }

    pub fn in_lines(self) -> Self {
        Transcript { line: Some(Vec::new()), ..self }
    }

    pub fn note(&mut self, text: &str) {
        self.push(Content::Note(format!("job {}: {text}", self.job)));
    }

    pub fn add_chunk(&mut self, chunk: OutputChunk) {
        if let skipped @ 1.. = chunk.offset.saturating_sub(self.offset) {
            self.end_line();
            self.overlap.clear();
            self.note(&format!("skipped {skipped} bytes that the worker no longer has; --stdout keeps all output"));
        }
        self.offset = chunk.offset.saturating_add(chunk.data.len() as u64);
        self.overlap.extend_from_slice(&chunk.data[chunk.data.len().saturating_sub(OVERLAP_BYTES)..]);
        self.overlap.drain(..self.overlap.len().saturating_sub(OVERLAP_BYTES));
        self.add(chunk.data);
    }

    /// Adds whatever part of the stored output has not come from the worker already.
    pub fn add_stored(&mut self, stored: Bytes) {
        let is_whole = stored.len() < OUTPUT_BYTES_MAX;
        let known = usize::try_from(self.offset).ok().and_then(|offset| stored.get(..offset));
        if let Some(known) = known.filter(|known| is_whole && known.ends_with(&self.overlap)) {
            return self.add(stored.slice(known.len()..));
        }
        if self.overlap.is_empty() {
            self.note("showing only the last 4 KiB of output");
            return self.add(stored);
        }
        self.note("the worker can no longer be asked, so some output may be missing or repeated here");
        match stored.windows(self.overlap.len()).position(|window| window == self.overlap) {
            Some(at) => self.add(stored.slice(at + self.overlap.len()..)),
            None => {
                self.end_line();
                self.add(stored);
            }
        }
    }

    pub fn next_attempt(&mut self) {
        self.end_line();
        self.overlap.clear();
        (self.attempt, self.offset) = (self.attempt + 1, 0);
    }

    fn add(&mut self, data: Bytes) {
        if self.line.is_none() && !data.is_empty() {
            return self.push(Content::Data(data));
        }
        for piece in data.split_inclusive(|&byte| matches!(byte, b'\n' | b'\r')) {
            // A progress bar separates its updates with carriage returns, and may not end its line for hours.
            if piece != b"\n" && self.line.as_mut().and_then(|line| line.pop_if(|last| *last == b'\r')).is_some() {
                let before = self.parts.len();
                self.end_line();
                self.parts[before..].iter_mut().for_each(|part| part.is_overwritten = piece != b"\r");
            }
            let line = self.line.get_or_insert_default();
            line.extend_from_slice(piece);
            if line.ends_with(b"\n") || line.len() >= LINE_BYTES_MAX {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        if let Some(mut line) = self.line.as_mut().filter(|line| !line.is_empty()).map(std::mem::take) {
            if !line.ends_with(b"\n") {
                line.push(b'\n');
            }
            self.push(Content::Data(line.into()));
        }
    }

    fn push(&mut self, content: Content) {
        self.parts.push(Part { job: self.job, attempt: self.attempt, content, is_overwritten: false });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parts that result, with `!` for a note.
    fn joined(mut transcript: Transcript, chunks: &[(u64, &'static str)], stored: Option<&str>) -> Vec<String> {
        for &(offset, data) in chunks {
            transcript.add_chunk(OutputChunk { offset, data: data.into(), ..OutputChunk::default() });
        }
        stored.into_iter().for_each(|stored| transcript.add_stored(stored.to_owned().into()));
        transcript.next_attempt();
        let text = |part: Part| match part.content {
            Content::Data(data) => String::from_utf8(data.into()).unwrap(),
            Content::Note(_) => "!".into(),
        };
        transcript.parts.into_iter().map(text).collect()
    }

    #[test]
    fn the_stored_output_continues_where_the_worker_stopped() {
        let join = |chunks: &[(u64, &'static str)], stored: &str| joined(Transcript::new(7, 1), chunks, Some(stored));
        let long = format!("{:>OUTPUT_BYTES_MAX$}", "one two");
        assert_eq!(join(&[], "one"), ["one"]);
        assert_eq!(join(&[(0, "a a "), (4, "")], "a a a"), ["a a ", "a"]);
        assert_eq!(join(&[], &long), ["!", &long]);
        assert_eq!(join(&[(0, "one")], &long), ["one", "!", " two"]);
        assert_eq!(join(&[(0, "zero")], &long), ["zero", "!", &long]);
        assert_eq!(join(&[(0, "lost")], ""), ["lost", "!"]);
    }

    #[test]
    fn each_update_of_a_progress_bar_is_a_line() {
        let lines = joined(Transcript::new(7, 1).in_lines(), &[(0, "\r1%\r"), (4, "2%\r3%\r"), (10, "\n")], None);
        assert_eq!(lines, ["1%\n", "2%\n", "3%\r\n"]);
    }

    #[test]
    fn lines_span_chunks_but_not_gaps() {
        let lines = joined(Transcript::new(7, 1).in_lines(), &[(0, "a\n\nb"), (4, "c\nd"), (90, "e")], None);
        assert_eq!(lines, ["a\n", "\n", "bc\n", "d\n", "!", "e\n"]);
    }

    #[test]
    fn only_the_earlier_updates_of_a_progress_bar_are_overwritten() {
        let mut transcript = Transcript::new(7, 1).in_lines();
        transcript.add_stored("a\r\r\n1%\r2%".into());
        transcript.next_attempt();
        transcript.parts.retain(|part| part.is_overwritten);
        assert_eq!(joined(transcript, &[], None), ["1%\n"]);
    }
}
