//! Writes rows to a Parquet file, and reads them back.

use crate::checksum::{self, Summed};
use crate::error::at;
use crate::row::Column::{self, Measure, Number, Text, Time};
use crate::row::{Key, Row, Table, key};
use crate::runs::{Runs, Value};
use moso_proto::history::column;
use parquet::basic::{Compression, Encoding};
use parquet::column::reader::get_typed_column_reader;
use parquet::data_type::{ByteArray, ByteArrayType, DataType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::metadata::RowGroupMetaData;
use parquet::file::properties::WriterProperties;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::statistics::Statistics;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::ColumnPath;
use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum rows in a row group, which is in memory until it is written.
const GROUP_ROWS: usize = 50_000;
/// Maximum strings passed to the writer at a time.
const TEXTS_AT_ONCE: usize = 1_024;

/// Called after each small piece of work. It may sleep, or end the work with an error.
pub type Pace<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// Stored files may lack the column for kinds.
fn schema(table: Table, has_kinds: bool) -> Arc<parquet::schema::types::Type> {
    let field = |(name, column): &(&str, Column)| match column {
        Number(_) | Measure(_) => format!("REQUIRED INT64 {name};"),
        Time(_) => format!("OPTIONAL INT64 {name} (TIMESTAMP(MILLIS,true));"),
        Text(_) => format!("REQUIRED BYTE_ARRAY {name} (STRING);"),
    };
    let fields: String =
        table.columns().iter().filter(|(name, _)| has_kinds || *name != column::KIND).map(field).collect();
    Arc::new(parse_message_type(&format!("message job {{ {fields} }}")).expect("the schema is valid"))
}

fn properties(table: Table) -> Arc<WriterProperties> {
    let mut properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
    for (name, _) in table.columns().iter().filter(|(_, column)| matches!(column, Time(_) | Measure(_))) {
        let column = ColumnPath::from(*name);
        properties = properties.set_column_dictionary_enabled(column.clone(), false);
        properties = properties.set_column_encoding(column, Encoding::DELTA_BINARY_PACKED);
    }
    Arc::new(properties.set_key_value_metadata(Some(vec![checksum::placeholder()])).build())
}

/// Keeps the system's errors, which may pass. All others are damage.
fn of_parquet(error: ParquetError) -> io::Error {
    let damaged = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    match error {
        ParquetError::External(error) => match error.downcast::<io::Error>() {
            Ok(error) if error.raw_os_error().is_some() => *error,
            Ok(error) => damaged(error.to_string()),
            Err(error) => damaged(error.to_string()),
        },
        error => damaged(error.to_string()),
    }
}

/// A file that is being written.
pub(crate) struct Writer {
    file: SerializedFileWriter<Summed>,
    table: Table,
    group: Vec<Row>,
}

impl Writer {
    pub fn new(file: File, table: Table) -> io::Result<Writer> {
        let file =
            SerializedFileWriter::new(Summed::new(file), schema(table, true), properties(table)).map_err(of_parquet)?;
        Ok(Writer { file, table, group: Vec::new() })
    }

    fn extend(&mut self, rows: impl IntoIterator<Item = Row>, pace: Pace) -> io::Result<()> {
        for row in rows {
            self.group.push(row);
            if self.group.len() == GROUP_ROWS {
                self.write_group(pace)?;
            }
        }
        Ok(())
    }

    /// Adds the file's last rows, which are sorted. They are copied only if they share a row group with earlier ones.
    pub fn end_with(&mut self, rows: &[Row], pace: Pace) -> io::Result<()> {
        if !self.group.is_empty() {
            return self.extend(rows.iter().cloned(), pace);
        }
        rows.chunks(GROUP_ROWS).try_for_each(|rows| self.write_sorted(rows, pace))
    }

    /// Adds all rows of another file.
    pub fn copy(&mut self, path: &Path, pace: Pace) -> io::Result<()> {
        self.copy_if(path, |_| true, pace)
    }

    /// Adds some rows of another file.
    pub fn copy_if(&mut self, path: &Path, is_kept: impl Fn(&Row) -> bool, pace: Pace) -> io::Result<()> {
        let reader = Reader::open(path)?;
        (0..reader.groups())
            .try_for_each(|group| self.extend(reader.rows(group, pace)?.into_iter().filter(&is_kept), pace))
    }

    /// Puts the whole file on disk.
    pub fn finish(mut self, pace: Pace) -> io::Result<std::fs::Metadata> {
        if !self.group.is_empty() {
            self.write_group(pace)?;
        }
        let file = self.file.into_inner().map_err(of_parquet)?.finish()?;
        file.sync_all()?;
        file.metadata()
    }

    fn write_group(&mut self, pace: Pace) -> io::Result<()> {
        // Sorting puts jobs of the same task next to each other, which compresses better.
        self.group.sort_unstable_by_key(Row::key);
        let mut rows = std::mem::take(&mut self.group);
        self.write_sorted(&rows, pace)?;
        rows.clear();
        self.group = rows;
        Ok(())
    }

    fn write_sorted(&mut self, rows: &[Row], pace: Pace) -> io::Result<()> {
        let descriptors = self.file.schema_descr().columns().to_vec();
        let mut group = self.file.next_row_group().map_err(of_parquet)?;
        let alike: Vec<&[Row]> = rows.chunk_by(Row::differs_only_in_job).collect();
        let (mut numbers, mut texts) = (0_usize, 0_usize);
        for ((name, column), descriptor) in self.table.columns().iter().zip(descriptors) {
            let seen = if let Text(_) = column { &mut texts } else { &mut numbers };
            let position = *seen;
            *seen += 1;
            let values = alike.iter().map(|same| (value(&same[0], column, position), same.len()));
            let runs = if *name == column::JOB { None } else { Runs::of(rows.len(), values) };
            let written = match runs {
                Some(runs) => runs.write(descriptor, &mut group),
                None => write_each(rows, column, position, &mut group),
            };
            written.map_err(of_parquet)?;
            pace()?;
        }
        group.close().map_err(of_parquet)?;
        Ok(())
    }
}

/// A row's value in a column, which has this position among the texts or the numbers.
fn value<'a>(row: &'a Row, column: &Column, position: usize) -> Option<Value<'a>> {
    match column {
        Text(_) => Some(Value::Text(row.texts[position].data())),
        Time(_) if row.numbers[position] == 0 => None,
        _ => Some(Value::Number(row.numbers[position])),
    }
}

/// Writes the next column of the group, value by value.
fn write_each(
    rows: &[Row],
    column: &Column,
    position: usize,
    group: &mut SerializedRowGroupWriter<'_, Summed>,
) -> Result<(), ParquetError> {
    let mut out = group.next_column()?.expect("the schema has these columns");
    if let Text(_) = column {
        for some in rows.chunks(TEXTS_AT_ONCE) {
            let some: Vec<ByteArray> = some.iter().map(|row| row.texts[position].clone()).collect();
            out.typed::<ByteArrayType>().write_batch(&some, None, None)?;
        }
    } else {
        let mut numbers: Vec<i64> = rows.iter().map(|row| row.numbers[position]).collect();
        let mut levels: Option<Vec<i16>> = None;
        if let Time(_) = column {
            levels = Some(numbers.iter().map(|time| i16::from(*time != 0)).collect());
            numbers.retain(|time| *time != 0);
        }
        out.typed::<Int64Type>().write_batch(&numbers, levels.as_deref(), None)?;
    }
    out.close()
}

/// A file of the history. Damage is an error of the kind [`io::ErrorKind::InvalidData`].
pub struct Reader {
    file: SerializedFileReader<File>,
    path: PathBuf,
}

impl Reader {
    /// Reads the file's footer, and verifies its checksum.
    ///
    /// # Errors
    /// If the file cannot be read, or is damaged.
    pub fn open(path: &Path) -> io::Result<Reader> {
        let file = File::open(path).and_then(|file| {
            let reader = decoded(|| SerializedFileReader::new(file.try_clone()?))?;
            checksum::verify(&file, reader.metadata().file_metadata()).map(|()| reader)
        });
        Ok(Reader { file: file.map_err(at(path))?, path: path.to_owned() })
    }

    /// The number of row groups.
    pub fn groups(&self) -> usize {
        self.file.num_row_groups()
    }

    /// The rows of a row group.
    ///
    /// # Errors
    /// If the file cannot be read, is damaged, or has other columns, which a copy would lose.
    pub fn rows(&self, group: usize, pace: Pace) -> io::Result<Vec<Row>> {
        if self.file.metadata().file_metadata().schema().get_fields()
            != schema(self.table(), self.has_kinds()).get_fields()
        {
            let why = "its columns do not match those written by this version of moso";
            return Err(at(&self.path)(io::Error::new(io::ErrorKind::InvalidData, why)));
        }
        let (mut numbers, mut texts) = (Vec::<Vec<i64>>::new(), Vec::new());
        for (name, column) in self.table().columns() {
            match column {
                Text(_) if *name == column::KIND && !self.has_kinds() => {
                    texts.push(vec![ByteArray::from(""); numbers[0].len()])
                }
                Text(_) => texts.push(self.values::<ByteArrayType>(group, name)?),
                _ => numbers.push(self.values::<Int64Type>(group, name)?),
            }
            pace()?;
        }
        let mut rows: Vec<Row> = Vec::with_capacity(numbers[0].len());
        for row in 0..numbers[0].len() {
            let texts = match rows.last() {
                Some(last) if texts.iter().zip(&*last.texts).all(|(texts, last)| texts[row] == *last) => {
                    last.texts.clone()
                }
                _ => Arc::new(std::array::from_fn(|at| {
                    texts.get(at).map_or_else(|| "".into(), |texts| texts[row].clone())
                })),
            };
            rows.push(Row {
                numbers: std::array::from_fn(|at| numbers.get(at).map_or(0, |numbers| numbers[row])),
                texts,
            });
        }
        Ok(rows)
    }

    fn has_kinds(&self) -> bool {
        self.file.metadata().file_metadata().schema().get_fields().iter().any(|field| field.name() == column::KIND)
    }

    /// The IDs between which the jobs of each row group lie.
    pub(crate) fn jobs_of_groups(&self) -> Vec<RangeInclusive<i64>> {
        spans(&self.file, column::JOB)
    }

    pub(crate) fn keys(&self, group: usize) -> io::Result<Vec<Key>> {
        let read = |name| self.values::<Int64Type>(group, name);
        let (jobs, ended, attempts) = (read(column::JOB)?, read(column::ENDED)?, read(column::ATTEMPT)?);
        let late = if self.table() == Table::Attempts { read(column::LATE)? } else { vec![0; jobs.len()] };
        Ok((0..jobs.len()).map(|at| key(jobs[at], ended[at], attempts[at], late[at])).collect())
    }

    fn table(&self) -> Table {
        self.path.parent().map_or(Table::Jobs, Table::of)
    }

    /// A value for each row; the default where there is none.
    fn values<T: DataType>(&self, group: usize, name: &str) -> io::Result<Vec<T::T>> {
        let read = || {
            let group = self.file.get_row_group(group)?;
            let rows = usize::try_from(group.metadata().num_rows())?;
            let column = group.metadata().columns().iter().position(|column| column.column_descr().name() == name);
            let column = column.ok_or_else(|| ParquetError::General(format!("there is no column {name}")))?;
            let mut reader = get_typed_column_reader::<T>(group.get_column_reader(column)?);
            let (mut values, mut levels) = (Vec::new(), Vec::new());
            if reader.read_records(rows, Some(&mut levels), None, &mut values)?.0 != rows {
                return Err(ParquetError::General(format!("column {name} is truncated")));
            }
            if values.len() == rows {
                return Ok(values);
            }
            let mut values = values.into_iter();
            Ok(levels.iter().map(|level| if *level > 0 { values.next() } else { None }.unwrap_or_default()).collect())
        };
        decoded(read).map_err(at(&self.path))
    }
}

/// The times between which the jobs of each row group have ended. This reads only the file's footer.
pub(crate) fn ends_of_groups(path: &Path) -> io::Result<Vec<RangeInclusive<i64>>> {
    let file = File::open(path).and_then(|file| decoded(|| SerializedFileReader::new(file))).map_err(at(path))?;
    Ok(spans(&file, column::ENDED))
}

/// The least and greatest value of a column in each row group, according to the footer.
fn spans(file: &SerializedFileReader<File>, name: &str) -> Vec<RangeInclusive<i64>> {
    let span = |group: &RowGroupMetaData| {
        let column = group.columns().iter().find(|column| column.column_descr().name() == name)?;
        let Statistics::Int64(values) = column.statistics()? else { return None };
        Some(*values.min_opt()?..=*values.max_opt()?)
    };
    file.metadata().row_groups().iter().map(|group| span(group).unwrap_or(i64::MIN..=i64::MAX)).collect()
}

/// The decoders of `parquet` panic on some damaged pages.
fn decoded<T>(decode: impl FnOnce() -> Result<T, ParquetError>) -> io::Result<T> {
    let panicked = |_| Err(ParquetError::General("a Parquet page is damaged".into()));
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(panicked).map_err(of_parquet)
}
