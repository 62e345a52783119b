//! Tables as spreadsheets save them. No row with a value is ever skipped: an ambiguous table is refused.

use super::in_line;
use crate::error::{Error, Result};
use std::ops::Range;

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The separator of a table with one column. Text does not contain it.
const NO_SEPARATOR: u8 = 0;
/// Labels of a row of totals, in lower case.
const TOTALS: [&str; 5] = ["total", "totals", "subtotal", "grand total", "sum"];
/// Usual values in a column of numbers, which are not mistaken for its unit.
const NOT_NUMBERS: [&str; 9] = ["", "none", "null", "na", "nan", "inf", "auto", "default", "all"];

struct Record<'a> {
    /// From 1.
    line: usize,
    raw: &'a str,
    cells: Vec<String>,
    /// The parser has split a value in quotes, because a blank stands before these.
    is_split: bool,
}

impl Record<'_> {
    /// The number of cells up to the last one with a value.
    fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1)
    }

    fn is_comment(&self) -> bool {
        self.cells[0].starts_with('#')
    }

    /// Whether there is a cell for each name in the header, and none beyond its end.
    fn fits(&self, header: &Record<'_>) -> bool {
        (header.width()..=header.cells.len()).contains(&self.cells.len())
    }

    /// The separators that occur outside quotes.
    fn separators(&self) -> impl Iterator<Item = u8> {
        // A single quotation mark, as in `5" disk`, encloses nothing.
        let step = if self.raw.matches('"').count() % 2 == 1 { 1 } else { 2 };
        let occurs = move |mark: &u8| self.raw.split('"').step_by(step).any(|part| part.as_bytes().contains(mark));
        SEPARATORS.into_iter().filter(occurs)
    }

    /// The parser reads anything, and would take the following rows into a cell whose quote is not closed.
    fn check_quotes(&self) -> Result<()> {
        let is_quoted = |cell: &String| self.raw.contains(&quoted(cell));
        let mut spanning = self.cells.iter().filter(|cell| cell.contains('\n'));
        let is_open = self.raw.matches('"').count() % 2 == 1 && !self.cells.iter().any(|cell| cell.contains('"'));
        if self.is_split {
            return Err(in_line(self.line, &"there is a space before a quoted value: remove the space"));
        }
        match is_open || !spanning.all(is_quoted) {
            true => Err(in_line(
                self.line,
                &"a quotation mark is not closed: close it, or write \"\" for a literal \
                     quotation mark inside a value",
            )),
            false => Ok(()),
        }
    }
}

fn quoted(cell: &str) -> String {
    format!("\"{}\"", cell.replace('"', "\"\""))
}

/// The number of lines that end in this part of the text. For the parser, a carriage return alone ends one too.
fn line_ends(text: &str, part: Range<usize>) -> usize {
    let bytes = text.as_bytes();
    part.filter(|&at| bytes[at] == b'\n' || bytes[at] == b'\r' && bytes.get(at + 1) != Some(&b'\n')).count()
}

/// The rows that are not empty. Blanks around a value count only within quotes.
fn records(text: &str, separator: u8) -> impl Iterator<Item = Record<'_>> {
    let mut builder = csv::ReaderBuilder::new();
    let mut reader = builder.delimiter(separator).has_headers(false).flexible(true).from_reader(text.as_bytes());
    let (mut record, mut done, mut line) = (csv::StringRecord::new(), 0, 1);
    let all = std::iter::from_fn(move || {
        // Text in memory is UTF-8, and rows may differ in length, so nothing can fail.
        reader.read_record(&mut record).ok().filter(|is_read| *is_read)?;
        let start = std::mem::replace(&mut done, reader.position().byte() as usize);
        let raw = text[start..done].trim_start_matches(['\n', '\r']);
        let first = line + line_ends(text, start..done - raw.len());
        line += line_ends(text, start..done);
        let cell = |cell: &str| match cell.trim() {
            bare if bare != cell && raw.contains(&quoted(cell)) => cell.to_owned(),
            // The parser knows a quote only right after the separator.
            bare if cell.starts_with(' ') && bare.len() > 1 && bare.starts_with('"') && bare.ends_with('"') => {
                bare[1..bare.len() - 1].replace("\"\"", "\"")
            }
            bare => bare.to_owned(),
        };
        let is_split = |cell: &str| {
            cell.starts_with(' ')
                && cell.trim().starts_with('"')
                && cell.matches('"').count() % 2 == 1
                && !raw.contains(&quoted(cell))
        };
        Some(Record {
            line: first,
            raw,
            is_split: record.iter().any(is_split),
            cells: record.iter().map(cell).collect(),
        })
    });
    all.filter(|record| record.width() > 0)
}

/// A table in CSV format. Its first row that is not empty is the header, which also shows the separator: a comma,
/// semicolon, tab or vertical bar. Empty rows and columns without a name are left out.
///
/// A row that may be a title, a comment, units, totals or a second header is an error. If the text begins with a line
/// such as `sep=,`, that is the separator, and every row below the header is data.
pub struct Table<'a> {
    text: &'a str,
    separator: u8,
    is_declared: bool,
    header: Record<'a>,
}

impl<'a> Table<'a> {
    /// Reads the header.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is none, or if it is unclear which line it is or what separates its cells.
    pub fn new(text: &'a str) -> Result<Self> {
        let declared = declared_separator(text);
        let separator = declared.map_or_else(|| header_separator(text), Ok)?;
        let header = records(text, separator).find(|row| declared.is_none() || row.line > 1);
        let header = header.ok_or_else(|| Error::Invalid("the file is empty".into()))?;
        header.check_quotes()?;
        let table = Table { text, separator, is_declared: declared.is_some(), header };
        if !table.is_declared {
            table.check_header()?;
        }
        Ok(table)
    }

    /// The line of the header, from 1.
    pub fn line(&self) -> usize {
        self.header.line
    }

    /// The names of the columns.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.header.cells.iter().map(String::as_str).filter(|name| !name.is_empty())
    }

    /// Whether commas separate the cells.
    pub fn is_comma_separated(&self) -> bool {
        self.separator == b','
    }

    /// Each row's line and its values, one for each name, or [`Error::Invalid`] with the line and the remedy.
    pub fn rows(&self) -> impl Iterator<Item = Result<(usize, Vec<String>)>> {
        let mut rows = self.body().peekable();
        std::iter::from_fn(move || {
            let row = rows.next()?;
            Some(self.check(&row, rows.peek().is_none()).map(|()| {
                let named = row.cells.into_iter().zip(&self.header.cells).filter(|(_, name)| !name.is_empty());
                (row.line, named.map(|(value, _)| value).collect())
            }))
        })
    }

    fn body(&self) -> impl Iterator<Item = Record<'a>> {
        let header = self.header.line;
        records(self.text, self.separator).filter(move |row| row.line > header)
    }

    /// Refuses a table whose second row may be the real header, or a part of it.
    fn check_header(&self) -> Result<()> {
        let (header, Some(next)) = (&self.header, self.body().next()) else { return Ok(()) };
        let has_number = next.cells.iter().any(|cell| is_number(cell));
        // NumPy writes the header as a comment, but has numbers below it.
        if header.is_comment() && !has_number {
            return Err(self.ambiguous(header, "this may be a comment rather than the header"));
        }
        if next.width() > header.width() && (header.width() == 1 || !has_number) {
            let why = format!("this may be a title, because line {} has values in columns without a name", next.line);
            return Err(self.ambiguous(header, &why));
        }
        let is_unit = |at: &usize| {
            let below = || self.body().skip(1).map(|row| row.cells.get(*at).is_some_and(|cell| is_number(cell)));
            !is_one_of(&next.cells[*at], &NOT_NUMBERS) && below().nth(1).is_some() && below().all(|is| is)
        };
        if !has_number && let Some(at) = (0..next.cells.len()).find(is_unit) {
            let why = format!(
                "{:?} stands above a column of numbers, so this may be a row of units, or the header below a title",
                next.cells[at]
            );
            return Err(in_line(next.line, &format!("{why}: keep a single header, or {}", self.literally(&next))));
        }
        Ok(())
    }

    fn check(&self, row: &Record<'_>, is_last: bool) -> Result<()> {
        row.check_quotes()?;
        if !self.is_declared {
            self.check_is_data(row, is_last)?;
        }
        if row.fits(&self.header) {
            return Ok(());
        }
        let why = format!(
            "the row has {} cells, but the header on line {} has {} columns: separate cells with {:?}, quote values \
             that contain it, and delete any title or note",
            row.cells.len(),
            self.header.line,
            self.header.width(),
            char::from(self.separator)
        );
        Err(in_line(row.line, &why))
    }

    fn check_is_data(&self, row: &Record<'_>, is_last: bool) -> Result<()> {
        let named = || row.cells.iter().zip(&self.header.cells).filter(|(_, name)| !name.is_empty());
        let label = row.cells.iter().find(|cell| !cell.is_empty()).map_or("", |cell| cell.trim_end_matches(':'));
        let why = if row.is_comment() {
            "this may be a comment"
        } else if self.separator == NO_SEPARATOR && row.separators().next().is_some() && !is_number_with_comma(label) {
            let why = format!("this may be a title, because it has one cell and line {} may have several", row.line);
            let remedy = format!("delete it, quote the values, or {}", self.literally(row));
            return Err(in_line(self.header.line, &format!("{why}: {remedy}")));
        } else if named().all(|(value, _)| value.is_empty()) {
            "this row has values only in columns without a name"
        } else if named().all(|(value, name)| value.eq_ignore_ascii_case(name)) {
            "this row repeats the header"
        // Further up, `sum` is more often the name of an operation.
        } else if is_one_of(label, &TOTALS) && (is_last || !label.eq_ignore_ascii_case("sum")) {
            "this may be a row of totals"
        } else {
            return Ok(());
        };
        Err(self.ambiguous(row, why))
    }

    fn ambiguous(&self, row: &Record<'_>, why: &str) -> Error {
        in_line(row.line, &format!("{why}: delete the line, or {}", self.literally(row)))
    }

    /// How to have a row accepted as it is.
    fn literally(&self, row: &Record<'_>) -> String {
        let unused = || SEPARATORS.into_iter().find(|mark| row.separators().all(|used| used != *mark));
        let separator = Some(self.separator).filter(|mark| *mark != NO_SEPARATOR).or_else(unused);
        format!("add {} as the first line to use every row as it is", declaration(separator.unwrap_or(b',')))
    }
}

/// The separator in a first line such as `sep=;`, which Excel knows too.
fn declared_separator(text: &str) -> Option<u8> {
    match text.lines().next()?.trim_start_matches('"').strip_prefix("sep=")? {
        rest if rest.starts_with("\\t") => Some(b'\t'),
        rest => rest.bytes().next().filter(u8::is_ascii),
    }
}

fn declaration(separator: u8) -> String {
    format!("`sep={}`", separator.escape_ascii())
}

/// The separator in the header. If that has several, it is the only one with which all rows fit.
fn header_separator(text: &str) -> Result<u8> {
    let has_value =
        |row: &Record<'_>| row.raw.bytes().any(|byte| !b" \"\r\n".contains(&byte) && !SEPARATORS.contains(&byte));
    let Some(header) = records(text, NO_SEPARATOR).find(has_value) else { return Ok(b',') };
    let mut found: Vec<u8> = header.separators().collect();
    if found.len() < 2 {
        return Ok(found.pop().unwrap_or(NO_SEPARATOR));
    }
    let all_fit = |separator: &u8| {
        let mut rows = records(text, *separator);
        rows.next().is_some_and(|header| rows.all(|row| row.fits(&header)))
    };
    if let [only] = found.iter().copied().filter(all_fit).collect::<Vec<_>>()[..] {
        return Ok(only);
    }
    let choices = found.into_iter().map(declaration).collect::<Vec<_>>().join(" or ");
    let why = format!("the header has several separators: add {choices} as the first line, or delete a title");
    Err(in_line(header.line, &why))
}

fn is_one_of(cell: &str, words: &[&str]) -> bool {
    words.iter().any(|word| cell.eq_ignore_ascii_case(word))
}

/// Whether a cell begins like a number, in any spelling.
fn is_number(cell: &str) -> bool {
    cell.trim_start_matches(['+', '-', '.']).starts_with(|c: char| c.is_ascii_digit())
}

pub(super) fn is_number_with_comma(value: &str) -> bool {
    value.contains(',') && value.replace(['.', ' '], "").replace(',', ".").parse::<f64>().is_ok()
}
