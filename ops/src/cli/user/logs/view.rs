//! Prints a log as it arrives: unchanged into a file or pipe, and cleaned up on a terminal.

use crate::format::terminal;
use std::collections::VecDeque;
use std::io::{self, Write};

/// A longer line is shown in pieces, so that it cannot fill the memory.
const LINE_BYTES_MAX: usize = 1 << 20;

pub struct View<W> {
    out: W,
    is_terminal: bool,
    /// How many of the last lines to keep, and those lines. Nothing is printed while this is set.
    tail: Option<(usize, VecDeque<Vec<u8>>)>,
    /// The unfinished line, and what the terminal shows of it.
    line: Vec<u8>,
    shown: String,
}

impl<W: Write> View<W> {
    pub fn new(out: W, is_terminal: bool, last_lines: Option<usize>) -> Self {
        View {
            out,
            is_terminal,
            tail: last_lines.map(|max| (max, VecDeque::new())),
            line: Vec::new(),
            shown: String::new(),
        }
    }

    pub fn is_holding(&self) -> bool {
        self.tail.is_some()
    }

    /// Prints the last lines so far, and from now on everything.
    pub fn release(&mut self) -> io::Result<()> {
        self.tail.take().into_iter().flat_map(|(_, lines)| lines).try_for_each(|line| self.write_all(&line))
    }

    fn show(&mut self, piece: &[u8]) -> io::Result<()> {
        self.line.extend_from_slice(piece);
        let text = terminal::log(&String::from_utf8_lossy(&self.line));
        match text.strip_prefix(&self.shown) {
            Some(more) => self.out.write_all(more.as_bytes())?,
            None => write!(self.out, "\r\u{1b}[K{text}")?,
        }
        self.shown = text;
        if piece.ends_with(b"\n") || self.shown.len() > LINE_BYTES_MAX {
            (self.line, self.shown) = Default::default();
        } else if self.line.len() > self.shown.len() + LINE_BYTES_MAX / 16 {
            // The earlier states of a progress bar are no longer needed.
            self.line = [self.shown.as_bytes(), if piece.ends_with(b"\r") { b"\r" } else { b"" }].concat();
        }
        Ok(())
    }
}

impl<W: Write> Write for View<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let mut pieces = data.split_inclusive(|byte| *byte == b'\n');
        match &mut self.tail {
            Some((max, lines)) => {
                for piece in pieces {
                    match lines.back_mut().filter(|line| !line.ends_with(b"\n") && line.len() < LINE_BYTES_MAX) {
                        Some(line) => line.extend_from_slice(piece),
                        None => lines.push_back(piece.to_vec()),
                    }
                    lines.drain(..lines.len().saturating_sub(*max));
                }
            }
            None if self.is_terminal => pieces.try_for_each(|piece| self.show(piece))?,
            None => self.out.write_all(data)?,
        }
        self.flush().map(|()| data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(is_terminal: bool, last_lines: Option<usize>) -> String {
        let mut view = View::new(Vec::new(), is_terminal, last_lines);
        ["a\nb", "c\n1%\r2%", "\r3%\n"].iter().for_each(|part| view.write_all(part.as_bytes()).unwrap());
        view.release().unwrap();
        String::from_utf8(view.out).unwrap()
    }

    #[test]
    fn a_progress_bar_is_redrawn_and_a_pipe_gets_the_bytes() {
        assert_eq!(printed(true, None), "a\nbc\n2%\r\u{1b}[K3%\n");
        assert_eq!(printed(false, Some(2)), "bc\n1%\r2%\r3%\n");
        assert_eq!([printed(true, Some(1)), printed(true, Some(0))], ["3%\n", ""]);
    }
}
