//! A table with a row of values for each job, from a list, a spreadsheet, JSON or a range.

pub mod csv;
mod json;
mod range;

use crate::error::{Error, IoContext as _, Result};
use crate::stamp;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

/// Maximum number of jobs, as in the cluster. Checked here too, because a list of them could fill the memory.
pub(crate) const JOBS_MAX: usize = 10_000_000;
/// Maximum number of columns, and of characters in their names. They are in the manifest's first line.
const COLUMNS_MAX: usize = 200;
const NAME_CHARS_MAX: usize = 64;
/// Maximum size of a job's values, bytes. Each is a variable and may be an argument, of which Linux allows 128 KiB.
const ROW_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a file of parameters, and of all values, bytes. Nodes keep them, and are not meant to carry data.
const BYTES_MAX: usize = 256 << 20;
/// The column that takes the place of the job's number.
pub(crate) const INDEX: &str = "index";

/// The names and values of one job's parameters.
pub type Row = Vec<(String, String)>;

/// A row of named values for each job of a task. In the command and in the names of outputs, `{NAME}` stands for the
/// job's value, which its program also finds in `$MOSO_PARAM_NAME`. Values are text, and are passed on as they are.
///
/// ```
/// let table = moso_data::Parameters::from_csv("Sample;Learning rate\r\nttbar;1e-3\r\n")?;
/// assert_eq!(table.row(0), [("Sample".into(), "ttbar".into()), ("Learning_rate".into(), "1e-3".into())]);
/// # Ok::<(), moso_data::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameters {
    names: Vec<String>,
    /// All values, row after row, and where each ends. A string for each would take several times the memory.
    text: String,
    ends: Vec<u32>,
    /// The file that it was read from, which no output may replace.
    pub(crate) file: Option<PathBuf>,
}

impl Parameters {
    /// A table without rows. In the names, `_` replaces all but letters and digits.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a name is given twice or does not begin with a letter, or if there are over 200.
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Self> {
        let mut table = Parameters::default();
        for given in names {
            let (given, name) = (given.as_ref(), as_name(given.as_ref()));
            let why = if !name.starts_with(char::is_alphabetic) {
                "it does not begin with a letter. The first row must contain the column names".into()
            } else if name.chars().count() > NAME_CHARS_MAX {
                format!("the maximum is {NAME_CHARS_MAX} characters")
            } else if table.names.contains(&name) {
                format!("another column already uses the placeholder {{{name}}}")
            } else if table.names.len() == COLUMNS_MAX {
                format!("the maximum is {COLUMNS_MAX} columns")
            } else {
                table.names.push(name);
                continue;
            };
            return Err(Error::Invalid(format!("cannot use {given:?} as a column name: {why}")));
        }
        if table.names.is_empty() { Err(Error::Invalid("there are no columns".into())) } else { Ok(table) }
    }

    /// Adds a job with these values, in the order of the names.
    ///
    /// # Errors
    /// [`Error::Invalid`] if their number is wrong, or beyond 64 KiB in a row, 256 MiB in all or ten million rows.
    pub fn push(&mut self, values: &[impl AsRef<str>]) -> Result<()> {
        let bytes: usize = values.iter().map(|value| value.as_ref().len()).sum();
        let why = if values.len() != self.names.len() {
            format!(
                "found {} values, but expected {}, one for each column ({})",
                values.len(),
                self.names.len(),
                self.names.join(", ")
            )
        } else if values.iter().any(|value| value.as_ref().contains('\0')) {
            "a value contains a NUL character, which cannot be passed to a command".into()
        } else if bytes > ROW_BYTES_MAX {
            format!(
                "a job has {bytes} bytes of parameters, but the maximum is {ROW_BYTES_MAX}: use an input file \
                 instead"
            )
        } else if self.text.len() + bytes > BYTES_MAX || self.len() == JOBS_MAX {
            format!(
                "a task can have at most {JOBS_MAX} jobs and {} MiB of parameters: submit several tasks",
                BYTES_MAX >> 20
            )
        } else {
            for value in values {
                self.text += value.as_ref();
                self.ends.push(self.text.len() as u32);
            }
            return Ok(());
        };
        Err(Error::Invalid(why))
    }

    /// A job for each line that is not blank, as `{line}`.
    ///
    /// # Errors
    /// As for [`push`](Self::push), and if there is no such line.
    pub fn from_lines(text: &str) -> Result<Self> {
        let mut table = Parameters::new(["line"])?;
        for (number, line) in (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
            table.push(&[line]).map_err(|error| in_line(number, &error))?;
        }
        table.with_rows()
    }

    /// A job for each row of a table whose first row names the columns. Commas, semicolons, tabs or bars separate them.
    /// Empty rows and columns without a name are left out. See [`csv::Table`] for what is refused as ambiguous.
    ///
    /// # Errors
    /// [`Error::Invalid`], naming the line that does not fit the table.
    pub fn from_csv(text: &str) -> Result<Self> {
        let csv = csv::Table::new(text)?;
        let mut table = Parameters::new(csv.names()).map_err(|error| in_line(csv.line(), &error))?;
        let mut has_commas = false;
        for row in csv.rows() {
            let (line, values) = row?;
            if let Some(value) = values.iter().find(|value| !has_commas && csv::is_number_with_comma(value)) {
                tracing::warn!("line {line}: {value} is passed to jobs unchanged, including the comma");
                has_commas = true;
            }
            table.push(&values).map_err(|error| in_line(line, &error))?;
        }
        table.with_rows()
    }

    /// A job for each entry of a JSON array, or for each line of JSON. The keys of objects name the columns; any other
    /// entry is `{value}`. Strings lose their quotes, `null` is empty, and all else stays as it is written.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the text is not JSON, or if its objects have different keys.
    pub fn from_json(text: &str) -> Result<Self> {
        json::read(text)?.with_rows()
    }

    /// A job for each number of a list such as `1-100:5,200`, as `{index}`. `001-100` keeps its zeros.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the text is something else, or has a number twice.
    pub fn from_range(text: &str) -> Result<Self> {
        range::read(text).map_err(|why| Error::Invalid(format!("invalid range {text:?}: {why}")))
    }

    /// Like [`from_lines`](Self::from_lines), for a file in UTF-8 or UTF-16. `-` is the standard input.
    ///
    /// # Errors
    /// The same, with the file's name.
    pub fn read_lines(path: &Path) -> Result<Self> {
        Parameters::of_file(Parameters::from_lines(&text_of(path)?), path)
    }

    /// Like [`read_lines`](Self::read_lines), for [CSV](Self::from_csv) or [JSON](Self::from_json).
    ///
    /// # Errors
    /// The same as these, with the file's name.
    pub fn read(path: &Path) -> Result<Self> {
        let text = text_of(path)?;
        let ending = path.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let looks_like_json = text.trim_start().starts_with(['[', '{']) && !["csv", "tsv"].contains(&&*ending);
        let is_json = looks_like_json || ending.contains("json");
        Parameters::of_file(if is_json { Self::from_json(&text) } else { Self::from_csv(&text) }, path)
    }

    fn of_file(table: Result<Self>, path: &Path) -> Result<Self> {
        Ok(Parameters { file: std::path::absolute(path).ok(), ..table.map_err(|error| in_file(path, &error))? })
    }

    /// Refuses a column `index` from which jobs would get the same seed.
    pub(crate) fn check_numbers(&self) -> Result<()> {
        let Some(at) = position(&self.row(0), INDEX) else { return Ok(()) };
        let mut seen = std::collections::HashSet::new();
        let mut values = (0..self.len()).filter_map(|index| self.values(index).nth(at));
        match values.find(|value| !value.parse::<u64>().is_ok_and(|number| seen.insert(number))) {
            Some(value) => Err(Error::Invalid(format!(
                "cannot derive seeds from the column `index`: the value {value:?} is a duplicate or not a whole \
                 number. Rename the column"
            ))),
            None => Ok(()),
        }
    }

    /// The rows at the positions in the column `index` of `numbers`, counted from 0. They keep that column, so that
    /// their jobs have the same `{index}` and seed as with the whole table.
    ///
    /// # Errors
    /// [`Error::Invalid`] if there is no such row, or this table has a column `index` of its own.
    pub fn select(&self, numbers: &Parameters) -> Result<Self> {
        if position(&self.row(0), INDEX).is_some() {
            return Err(Error::Invalid("cannot select rows by number: rename the table's column `index`".into()));
        }
        let mut table = Parameters::new(self.names.iter().map(String::as_str).chain([INDEX]))?;
        for row in (0..numbers.len()).map(|at| numbers.row(at as u32)) {
            let number = value(&row, INDEX).unwrap_or_default();
            let at = number.parse::<usize>().ok().filter(|at| *at < self.len()).ok_or_else(|| {
                Error::Invalid(format!("there is no row {number}: the table has {} rows, counted from 0", self.len()))
            })?;
            table.push(&self.values(at).chain([number]).collect::<Vec<_>>())?;
        }
        Ok(Parameters { file: self.file.clone(), ..table })
    }

    /// The names of the columns.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// The number of rows.
    pub fn len(&self) -> usize {
        self.ends.len().checked_div(self.names.len()).unwrap_or(0)
    }

    /// Whether there are no rows.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The parameters of the job at this position. Empty: there is no such row.
    pub fn row(&self, index: u32) -> Row {
        self.names.iter().cloned().zip(self.values(index as usize).map(str::to_owned)).collect()
    }

    pub(crate) fn values(&self, index: usize) -> impl Iterator<Item = &str> {
        let cells = (index * self.names.len()..(index + 1) * self.names.len()).take_while(|at| *at < self.ends.len());
        let start = |at: usize| at.checked_sub(1).map_or(0, |before| self.ends[before] as usize);
        cells.map(move |at| &self.text[start(at)..self.ends[at] as usize])
    }

    pub(crate) fn digest(&self) -> u64 {
        let values = (0..self.len()).flat_map(|index| self.values(index));
        stamp::digest(&self.names.iter().map(String::as_str).chain(values).collect::<Vec<_>>())
    }

    fn with_rows(self) -> Result<Self> {
        if self.is_empty() {
            Err(Error::Invalid("there are no values, so the task would have no jobs".into()))
        } else {
            Ok(self)
        }
    }
}

/// The position of the parameter that a word in braces names. Letter case matters only if it tells two apart.
pub(crate) fn position(row: &[(String, String)], word: &str) -> Option<usize> {
    row.iter().position(|(name, _)| name == word).or_else(|| {
        let mut alike = (0..row.len()).filter(|&at| row[at].0.to_lowercase() == word.to_lowercase());
        alike.next().filter(|_| alike.next().is_none())
    })
}

/// The value for a word in braces.
pub fn value<'a>(row: &'a [(String, String)], word: &str) -> Option<&'a str> {
    position(row, word).map(|at| &*row[at].1)
}

/// The environment variable of the parameter at this position. Shells know only ASCII names.
pub fn variable(row: &[(String, String)], at: usize) -> String {
    match &row[at].0 {
        name if name.is_ascii() => format!("MOSO_PARAM_{name}"),
        _ => format!("MOSO_PARAM_{}", at + 1),
    }
}

/// A column's heading as it is written in braces.
pub(crate) fn as_name(heading: &str) -> String {
    let words = heading.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("_").trim_start_matches('_').to_owned()
}

/// The placeholders of a row, for a message.
pub(crate) fn listed(row: &[(String, String)]) -> String {
    row.iter().map(|(name, _)| format!("{{{name}}}")).collect::<Vec<_>>().join(", ")
}

fn text_of(path: &Path) -> Result<String> {
    let (mut bytes, most) = (Vec::new(), BYTES_MAX as u64 + 1);
    let read = match path.to_str() {
        Some("-") => std::io::stdin().take(most).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes)),
    };
    read.context(|| format!("cannot read {}", path.display()))?;
    if bytes.len() > BYTES_MAX {
        return Err(in_file(path, &format!("the maximum is {} MiB: submit several tasks", BYTES_MAX >> 20)));
    }
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err(in_file(path, &"this is a workbook or an archive: save the sheet as CSV in UTF-8"));
    }
    moso_fs::text::decode(&bytes).map_err(|why| in_file(path, &why))
}

fn in_file(path: &Path, why: &impl ToString) -> Error {
    Error::Invalid(format!("{}: {}", path.display(), why.to_string()))
}

fn in_line(number: usize, why: &impl ToString) -> Error {
    Error::Invalid(format!("line {number}: {}", why.to_string()))
}

#[cfg(test)]
mod tests;
