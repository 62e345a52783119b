//! Prints all results: aligned tables for people, JSON for programs.

use crate::format::terminal;
use anyhow::Result;
use console::measure_text_width;
use serde::Serialize;
use std::fmt::Display;
use std::io::{BufRead, IsTerminal as _, Read as _, Write};
use std::str::FromStr;

/// Maximum bytes that are made safe for a terminal at a time.
const LINE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// For people.
    Text,
    /// For programs.
    Json,
}

/// A value of `--output`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wanted {
    Format(Format),
    /// Where jobs write.
    Location(String),
}

/// Whether a word without a slash may mean a format, or a log file as in Slurm, rather than a place for outputs.
fn is_ambiguous(word: &str) -> bool {
    const FORMATS: [&str; 12] = ["", "-", "text", "txt", "json", "jsonl", "yaml", "xml", "csv", "tsv", "table", "wide"];
    let is_like_log = word.contains('%') || word.trim_start_matches('.').contains('.') && !word.contains('{');
    is_like_log || FORMATS.iter().any(|format| word.eq_ignore_ascii_case(format))
}

impl FromStr for Wanted {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Wanted::Format(Format::Text)),
            "json" => Ok(Wanted::Format(Format::Json)),
            location if location.contains(['/', ':']) => Ok(Wanted::Location(location.to_owned())),
            name if !is_ambiguous(name) => Ok(Wanted::Location(name.to_owned())),
            _ => Err("expected text or json, or (for `submit`) a directory such as ./out or file:/data/out".into()),
        }
    }
}

impl Wanted {
    /// The last of each kind.
    pub fn split(all: Vec<Wanted>) -> (Format, Option<String>) {
        all.into_iter().fold((Format::Text, None), |(format, location), wanted| match wanted {
            Wanted::Format(format) => (format, location),
            Wanted::Location(location) => (format, Some(location)),
        })
    }
}

/// Standard output in the requested format.
#[derive(Debug)]
pub struct Output {
    format: Format,
}

impl Output {
    pub fn new(format: Format) -> Self {
        Output { format }
    }

    /// Prints a result as JSON, or as the text that `text` makes of it.
    pub fn show<T: Serialize>(&self, value: &T, text: impl FnOnce(&T) -> String) -> Result<()> {
        let printed = match self.format {
            Format::Json => terminal::json(&serde_json::to_string_pretty(value)?),
            Format::Text => terminal::lines(&text(value)),
        };
        self.raw(with_newline(printed).as_bytes())
    }

    pub fn is_json(&self) -> bool {
        self.format == Format::Json
    }

    /// Prints a line that programs do not need: in text format only.
    pub fn note(&self, line: impl Into<String>) -> Result<()> {
        match self.format {
            Format::Json => Ok(()),
            Format::Text => self.raw(with_newline(terminal::lines(&line.into())).as_bytes()),
        }
    }

    /// Says that a list is not complete. Programs read the list alone, so for them this goes to standard error.
    pub fn cut(&self, line: impl Into<String>) -> Result<()> {
        match self.format {
            Format::Json => say(line.into()),
            Format::Text => self.note(line)?,
        }
        Ok(())
    }

    /// Prints bytes as they are, unless a terminal would get them.
    pub fn raw(&self, mut from: &[u8]) -> Result<()> {
        let (mut out, mut line) = (std::io::stdout().lock(), Vec::new());
        if !out.is_terminal() {
            std::io::copy(&mut from, &mut out)?;
        }
        while from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? > 0 {
            out.write_all(terminal::lines(&String::from_utf8_lossy(&line)).as_bytes())?;
            line.clear();
        }
        Ok(out.flush()?)
    }
}

/// Tells the user something that is not the result.
pub fn say(text: impl AsRef<str>) {
    // The terminal may be closed.
    let _ = writeln!(std::io::stderr(), "moso: {}", terminal::lines(text.as_ref()));
}

fn with_newline(mut text: String) -> String {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// Rows under headings. Columns of numbers are right-aligned.
#[derive(Debug, Default)]
pub struct Table {
    rows: Vec<Vec<String>>,
    columns: usize,
}

impl Table {
    pub fn new<const N: usize>(headings: [&str; N]) -> Self {
        Table { rows: vec![headings.map(str::to_owned).to_vec()], columns: N }
    }

    pub fn of(headings: Vec<String>, rows: Vec<Vec<String>>) -> Self {
        let rows = rows.into_iter().map(|row| row.iter().map(|cell| terminal::line(cell)).collect());
        Table { columns: headings.len(), rows: std::iter::once(headings).chain(rows).collect() }
    }

    pub fn row<const N: usize>(&mut self, cells: [&dyn Display; N]) {
        debug_assert_eq!(N, self.columns);
        self.rows.push(cells.map(|cell| terminal::line(&cell.to_string())).to_vec());
    }

    /// Leaves out the column with this heading if none of its cells has text.
    pub fn without_empty(mut self, heading: &str) -> Self {
        let column = self.rows[0].iter().position(|found| found == heading);
        if let Some(column) = column.filter(|&column| self.rows[1..].iter().all(|row| row[column].is_empty())) {
            self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
            self.columns -= 1;
        }
        self
    }

    pub fn render(&self) -> String {
        let mut text = String::new();
        let widths: Vec<usize> = (0..self.columns).map(|c| self.width(c)).collect();
        let right: Vec<bool> = (0..self.columns).map(|c| self.is_number(c)).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (column, cell) in row.iter().enumerate() {
                let pad = " ".repeat(widths[column] - measure_text_width(cell));
                line += if column > 0 { "  " } else { "" };
                line += &match right[column] {
                    true => pad + cell,
                    false => cell.clone() + &pad,
                };
            }
            text += line.trim_end();
            text.push('\n');
        }
        text
    }

    fn width(&self, column: usize) -> usize {
        let widths = self.rows.iter().map(|row| measure_text_width(&row[column]));
        widths.max().unwrap_or(0)
    }

    fn is_number(&self, column: usize) -> bool {
        let mut cells = self.rows[1..].iter().map(|row| &row[column]);
        // "12", "1.5 GiB", "93 %" and "-" for none; but no addresses or times, which contain a colon.
        self.rows.len() > 1
            && cells.all(|cell| {
                let cell = cell.strip_prefix('-').unwrap_or(cell);
                cell.is_empty() || (cell.starts_with(|c: char| c.is_ascii_digit()) && !cell.contains(':'))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bare_output_name_is_a_location_unless_it_is_ambiguous() {
        for name in ["fit", ".", "{mass}.txt", "./csv"] {
            assert!(matches!(name.parse(), Ok(Wanted::Location(location)) if location == name), "{name}");
        }
        for name in ["", "JSON", "yaml", "job.log", "slurm-%j"] {
            assert!(name.parse::<Wanted>().is_err(), "{name}");
        }
    }

    #[test]
    fn columns_are_aligned_and_numbers_to_the_right() {
        let mut table = Table::new(["QUEUE", "READY", "NOTE"]);
        table.row([&"CERN", &7, &""]);
        table.row([&"Überlingen", &1234, &"paused"]);
        let expected = "\
QUEUE       READY  NOTE
CERN            7
Überlingen   1234  paused
";
        assert_eq!(table.render(), expected);
    }

    #[test]
    fn an_empty_table_still_has_headings() {
        assert_eq!(Table::new(["A", "B"]).render(), "A  B\n");
    }

    #[test]
    fn addresses_and_dates_are_left_aligned() {
        let mut table = Table::new(["NODE", "API"]);
        table.row([&1, &"127.0.0.1:1"]);
        table.row([&10, &"127.0.0.1:10001"]);
        assert_eq!(table.render(), "NODE  API\n   1  127.0.0.1:1\n  10  127.0.0.1:10001\n");
    }
}
