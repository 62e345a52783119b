//! Columns of the history's files. Texts are read as the numbers by which the files' dictionaries know them: the reader
//! of `parquet` makes a value for each row, which would take most of a query's time.

use crate::error::{Error, Result};
use crate::time::{DAY, HOUR, MINUTE, period_name, period_start};
use moso_proto::history::column;
use moso_proto::worker::machine_of;
use parquet::basic::{Encoding, Type};
use parquet::column::page::Page;
use parquet::column::reader::get_typed_column_reader;
use parquet::data_type::Int64Type;
use parquet::file::reader::RowGroupReader;
use parquet::schema::types::SchemaDescriptor;
use std::collections::HashMap;
use std::time::Duration;

/// A column of a row group. Texts are replaced by their positions in `texts`.
pub struct Column {
    pub rows: Vec<i64>,
    texts: Vec<String>,
    /// For days and hours: their length.
    span: Option<Duration>,
}

impl Column {
    pub fn read(group: &dyn RowGroupReader, schema: &SchemaDescriptor, name: &str) -> Result<Column> {
        let name = if name == "group" { column::WORKING_GROUP } else { name };
        let span = match name {
            "day" => Some(DAY),
            "hour" => Some(HOUR),
            "minute" => Some(MINUTE),
            _ => None,
        };
        let names = schema.columns().iter().map(|column| column.name());
        let at = names.clone().position(|found| found == if span.is_some() { column::ENDED } else { name });
        let Some(at) = at else {
            let same =
                |value, texts| Ok(Column { rows: vec![value; group.metadata().num_rows() as usize], texts, span });
            // The files of jobs lack the columns of attempts, and older files lack the kind.
            return match name {
                column::MACHINE => {
                    Ok(Column::read(group, schema, column::WORKER)?.by_kind(|worker| machine_of(worker).to_owned()))
                }
                column::LOG_URL | column::KIND => same(0, vec![String::new()]),
                column::COUNTED => same(1, Vec::new()),
                column::LATE => same(0, Vec::new()),
                _ => {
                    let names: Vec<_> = names.collect();
                    Err(Error::Invalid(format!(
                        "there is no column {name}; valid columns are day, hour, minute, {}",
                        names.join(", ")
                    )))
                }
            };
        };
        if schema.column(at).physical_type() == Type::BYTE_ARRAY {
            let (rows, texts) = texts(group, at)?;
            let column = Column { rows, texts, span };
            return Ok(if name == column::ERROR { column.by_kind(kind) } else { column });
        }
        if schema.column(at).physical_type() != Type::INT64 {
            return Err(Error::damaged(format!("column {name} is not a text or integer column")));
        }
        let mut rows = numbers(group, at)?;
        if let Some(span) = span {
            rows.iter_mut().for_each(|ms| *ms -= *ms % span.as_millis() as i64);
        }
        Ok(Column { rows, texts: Vec::new(), span })
    }

    /// A column of times, with 0 for those that are missing.
    pub fn times(group: &dyn RowGroupReader, schema: &SchemaDescriptor, name: &str) -> Result<Vec<i64>> {
        let at = schema.columns().iter().position(|found| found.name() == name && found.physical_type() == Type::INT64);
        let at = at.ok_or_else(|| Error::damaged(format!("there is no timestamp column named {name}")))?;
        let mut reader = get_typed_column_reader::<Int64Type>(group.get_column_reader(at).map_err(Error::damaged)?);
        let (rows, mut values, mut levels) = (group.metadata().num_rows() as usize, Vec::new(), Vec::new());
        if reader.read_records(rows, Some(&mut levels), None, &mut values).map_err(Error::damaged)?.0 != rows {
            return Err(Error::damaged(format!("column {name} is truncated")));
        }
        if values.len() == rows {
            return Ok(values);
        }
        let mut values = values.into_iter();
        Ok(levels.iter().map(|level| if *level > 0 { values.next() } else { None }.unwrap_or(0)).collect())
    }

    /// Merges texts of the same kind, such as errors that differ only in the files, hosts or jobs that they name.
    /// Otherwise there would be as many groups as jobs.
    fn by_kind(mut self, kind: fn(&str) -> String) -> Column {
        let (mut known, mut kinds) = (HashMap::new(), Vec::new());
        let number = |text: &String| {
            *known.entry(kind(text)).or_insert_with_key(|kind| {
                kinds.push(kind.clone());
                kinds.len() as i64 - 1
            })
        };
        let numbers: Vec<i64> = self.texts.iter().map(number).collect();
        self.rows.iter_mut().for_each(|row| *row = numbers[*row as usize]);
        Column { texts: kinds, ..self }
    }

    /// How many values there are. `None`: any number.
    pub fn values(&self) -> Option<usize> {
        (!self.texts.is_empty()).then_some(self.texts.len())
    }

    /// The number that stands for a value. `None`: no row has it.
    pub fn number_of(&self, value: &str) -> Result<Option<i64>> {
        let (number, expected) = match self.span {
            Some(DAY) => (period_start(value, DAY).map(|ms| ms as i64), "a day such as 2030-01-31"),
            Some(MINUTE) => (period_start(value, MINUTE).map(|ms| ms as i64), "a minute such as \"2030-01-31 12:05\""),
            Some(span) => (period_start(value, span).map(|ms| ms as i64), "an hour such as \"2030-01-31 12\""),
            None if self.texts.is_empty() && !self.rows.is_empty() => (value.parse().ok(), "an integer"),
            None => return Ok(self.texts.iter().position(|text| text == value).map(|at| at as i64)),
        };
        number
            .map(Some)
            .ok_or_else(|| Error::Invalid(format!("invalid value {value:?} for this column: expected {expected}")))
    }

    pub fn text(&self, number: i64) -> String {
        match self.span {
            Some(span) => period_name(number as u64, span),
            None if self.texts.is_empty() => number.to_string(),
            None => self.texts[number as usize].clone(),
        }
    }
}

/// A text without what names a single file, host or job: words with digits. Short numbers stay, because they are mostly
/// codes.
fn kind(text: &str) -> String {
    let mut kind = String::with_capacity(text.len());
    let mut rest = text;
    while !rest.is_empty() {
        let length = rest.find(|c: char| !c.is_alphanumeric()).unwrap_or(rest.len());
        let (word, after) = rest.split_at(length);
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        kind += if digits == 0 || digits == word.len() && digits <= 3 { word } else { "#" };
        let next = after.find(char::is_alphanumeric).unwrap_or(after.len());
        kind += &after[..next];
        rest = &after[next..];
    }
    kind
}

/// All numbers of a column in which none is missing.
fn numbers(group: &dyn RowGroupReader, at: usize) -> Result<Vec<i64>> {
    let rows = group.metadata().num_rows() as usize;
    let mut reader = get_typed_column_reader::<Int64Type>(group.get_column_reader(at).map_err(Error::damaged)?);
    let (mut values, mut levels) = (Vec::with_capacity(rows), Vec::new());
    while values.len() < rows {
        let (read, ..) =
            reader.read_records(rows - values.len(), Some(&mut levels), None, &mut values).map_err(Error::damaged)?;
        if read == 0 || levels.contains(&0) {
            let help = "cannot use a column with missing values: to group by time, use day or hour";
            return Err(Error::Invalid(help.into()));
        }
        levels.clear();
    }
    Ok(values)
}

/// The texts of a column, and for each row the position of its text.
fn texts(group: &dyn RowGroupReader, at: usize) -> Result<(Vec<i64>, Vec<String>)> {
    let damaged = || Error::damaged("a text column is damaged or was written by another program");
    let (mut rows, mut texts) = (Vec::with_capacity(group.metadata().num_rows() as usize), Vec::new());
    let mut pages = group.get_column_page_reader(at).map_err(Error::damaged)?;
    // The position of each text, once the file's dictionary is full.
    let mut positions = HashMap::new();
    while let Some(page) = pages.get_next_page().map_err(Error::damaged)? {
        let (buf, count) = (page.buffer(), page.num_values() as usize);
        match (&page, page.encoding()) {
            (Page::DictionaryPage { .. }, _) => texts = plain(buf, count).ok_or_else(damaged)?,
            (Page::DataPage { .. }, Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY) => {
                unpack(buf, count, &mut rows).ok_or_else(damaged)?;
            }
            // The dictionary was full.
            (Page::DataPage { .. }, Encoding::PLAIN) => {
                if positions.is_empty() {
                    positions = texts.iter().cloned().zip(0..).collect();
                }
                for text in plain(buf, count).ok_or_else(damaged)? {
                    rows.push(*positions.entry(text).or_insert_with_key(|text| {
                        texts.push(text.clone());
                        texts.len() as i64 - 1
                    }));
                }
            }
            (_, encoding) => {
                let why = format!("a text column uses the unsupported encoding {encoding}");
                return Err(Error::Damaged(why));
            }
        }
    }
    let is_whole = rows.len() as i64 == group.metadata().num_rows();
    if is_whole && rows.iter().all(|&row| row < texts.len() as i64) { Ok((rows, texts)) } else { Err(damaged()) }
}

/// Texts with their lengths before them.
fn plain(mut bytes: &[u8], count: usize) -> Option<Vec<String>> {
    let text = |_| {
        let (length, rest) = bytes.split_first_chunk()?;
        let (text, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        bytes = rest;
        Some(String::from_utf8_lossy(text).into_owned())
    };
    (0..count).map(text).collect()
}

/// Reads numbers as Parquet packs them: repeated ones once, and others with as few bits as the largest needs.
fn unpack(packed: &[u8], count: usize, numbers: &mut Vec<i64>) -> Option<()> {
    let (&bits, mut packed) = packed.split_first()?;
    let (bits, end) = (u32::from(bits).min(32), numbers.len() + count);
    if bits == 0 {
        numbers.resize(end, 0);
    }
    while numbers.len() < end {
        let (mut head, mut shift) = (0, 0);
        loop {
            let (&byte, rest) = packed.split_first()?;
            (packed, head) = (rest, head | usize::from(byte & 127).checked_shl(shift)?);
            shift += 7;
            if byte < 128 {
                break;
            }
        }
        let (left, length) = (end - numbers.len(), head >> 1);
        if head & 1 == 0 {
            let (bytes, rest) = packed.split_at_checked(bits.div_ceil(8) as usize)?;
            let number = bytes.iter().rev().fold(0, |number, &byte| number << 8 | i64::from(byte));
            numbers.extend(std::iter::repeat_n(number, length.min(left)));
            packed = rest;
            continue;
        }
        // Groups of eight numbers, the last of which may be filled up.
        let (bytes, rest) = packed.split_at_checked(length.checked_mul(bits as usize)?)?;
        let (mut pool, mut filled) = (0_u64, 0);
        for &byte in bytes {
            pool |= u64::from(byte) << filled;
            filled += 8;
            while filled >= bits {
                numbers.push((pool & ((1 << bits) - 1)) as i64);
                (pool, filled) = (pool >> bits, filled - bits);
            }
        }
        numbers.truncate(end);
        packed = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use parquet::data_type::ByteArrayType;
    use parquet::file::properties::WriterProperties;
    use parquet::file::reader::{FileReader as _, SerializedFileReader};
    use parquet::file::writer::SerializedFileWriter;
    use parquet::schema::parser::parse_message_type;
    use proptest::test_runner::{Config, RngSeed};
    use proptest::{collection::vec, prelude::any};

    #[test]
    fn errors_of_the_same_kind_have_the_same_text() {
        for (text, expected) in [
            (
                "cannot stage in data18_13TeV/AOD.539437.root.1: timed out",
                "cannot stage in #_#/AOD.#.root.1: timed out",
            ),
            ("exit code 137", "exit code 137"),
            ("Größe 12345 µs, host wn-0042", "Größe # µs, host wn-#"),
            ("", ""),
            ("…", "…"),
        ] {
            assert_eq!(kind(text), expected);
        }
    }

    #[test]
    fn packed_numbers_are_read() {
        // Three bits each: five times 6, then 0 to 7, of which the last three are not wanted.
        let packed = [3, 10, 6, 3, 0b1000_1000, 0b1100_0110, 0b1111_1010];
        let mut numbers = vec![9];
        unpack(&packed, 10, &mut numbers).unwrap();
        assert_eq!(numbers, [9, 6, 6, 6, 6, 6, 0, 1, 2, 3, 4]);
        for cut in 0..packed.len() {
            assert!(unpack(&packed[..cut], 10, &mut Vec::new()).is_none(), "{cut}");
        }
        unpack(&[0, 3], 2, &mut numbers).unwrap();
        assert_eq!(numbers[11..], [0, 0], "all are the same");
    }

    proptest::proptest! {
        #![proptest_config(Config { cases: 2_000, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn any_bytes_give_as_many_values_as_asked_or_none(bytes in vec(any::<u8>(), 0..40), bits in 0_u8..40, count in 0_usize..99) {
            let mut numbers = Vec::new();
            if unpack(&[&[bits], &bytes[..]].concat(), count, &mut numbers).is_some() {
                assert!(numbers.len() == count && numbers.iter().all(|number| *number >= 0));
            }
            assert!(plain(&bytes, count).is_none_or(|texts| texts.len() == count));
        }
    }

    proptest::proptest! {
        #![proptest_config(Config { cases: 64, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        /// With a small limit the dictionary is full early, and plain pages follow.
        #[test]
        fn texts_are_read_as_parquet_wrote_them(written in vec("[a-d]{0,3}", 1..600), limit in 8_usize..600) {
            let schema = parse_message_type("message job { REQUIRED BYTE_ARRAY text (STRING); }").unwrap();
            let properties = WriterProperties::builder().set_dictionary_page_size_limit(limit).set_write_batch_size(50);
            let file = tempfile::tempfile().unwrap();
            let mut writer = SerializedFileWriter::new(file, schema.into(), properties.build().into()).unwrap();
            let mut group = writer.next_row_group().unwrap();
            let mut column = group.next_column().unwrap().unwrap();
            let values: Vec<_> = written.iter().map(|text| text.as_str().into()).collect();
            column.typed::<ByteArrayType>().write_batch(&values, None, None).unwrap();
            column.close().unwrap();
            group.close().unwrap();
            let reader = SerializedFileReader::new(writer.into_inner().unwrap()).unwrap();
            let (rows, texts) = texts(&*reader.get_row_group(0).unwrap(), 0).unwrap();
            assert_eq!(rows.iter().map(|row| texts[*row as usize].clone()).collect::<Vec<_>>(), written);
        }
    }
}
