//! Writes a column whose values repeat, at a cost for each run of equal values.
//!
//! The writer of the crate `parquet` takes one value for each row, and hashes and compares each of them. Most columns
//! of the history change only from task to task, or never, so their two pages are built here: a dictionary, and
//! run-length encoded indexes into it. See <https://parquet.apache.org/docs/file-format/data-pages/encodings/>.

use bytes::Bytes;
use parquet::basic::{Compression, Encoding};
use parquet::column::page::{CompressedPage, Page, PageWriter as _};
use parquet::column::writer::ColumnCloseResult;
use parquet::errors::Result;
use parquet::file::metadata::{ColumnChunkMetaData, OffsetIndexBuilder};
use parquet::file::statistics::Statistics;
use parquet::file::writer::{SerializedPageWriter, SerializedRowGroupWriter, TrackedWrite};
use parquet::schema::types::ColumnDescPtr;
use std::collections::BTreeMap;
use std::io::Write;

/// Minimum average length of the runs, in rows. Shorter ones take less space when they are bit-packed.
const RUN_ROWS_MIN: usize = 32;
/// The dictionary is not compressed, so it may take only one byte for this many rows.
const ROWS_PER_DICTIONARY_BYTE: usize = 4;
/// Maximum bytes of a text. The footer has the smallest and the largest one, and `parquet` truncates longer ones there.
const TEXT_BYTES_MAX: usize = 64;

/// A value that is not null. The order is that of Parquet's statistics.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Value<'a> {
    Number(i64),
    Text(&'a [u8]),
}

/// A column of a row group.
#[derive(Default)]
pub(crate) struct Runs<'a> {
    rows: usize,
    /// The index in the dictionary (`None`: null) and the number of rows.
    runs: Vec<(Option<u32>, usize)>,
    indexes: BTreeMap<Value<'a>, u32>,
    dictionary: Vec<u8>,
}

impl<'a> Runs<'a> {
    /// Takes values with their numbers of rows, `rows` in all. Returns `None` if the general writer suits them better.
    pub fn of(rows: usize, values: impl Iterator<Item = (Option<Value<'a>>, usize)>) -> Option<Runs<'a>> {
        let mut runs: Vec<(Option<Value<'a>>, usize)> = Vec::new();
        for (value, count) in values {
            match runs.last_mut() {
                Some(last) if last.0 == value => last.1 += count,
                _ => runs.push((value, count)),
            }
            if runs.len() * RUN_ROWS_MIN > rows {
                return None;
            }
        }
        let mut column = Runs { rows, ..Runs::default() };
        for (value, count) in runs {
            if matches!(value, Some(Value::Text(text)) if text.len() > TEXT_BYTES_MAX) {
                return None;
            }
            let index = value.map(|value| column.index_of(value));
            column.runs.push((index, count));
        }
        (1..=rows / ROWS_PER_DICTIONARY_BYTE).contains(&column.dictionary.len()).then_some(column)
    }

    fn index_of(&mut self, value: Value<'a>) -> u32 {
        let next = self.indexes.len() as u32;
        let index = *self.indexes.entry(value).or_insert(next);
        if index == next {
            match value {
                Value::Number(number) => self.dictionary.extend(number.to_le_bytes()),
                Value::Text(text) => {
                    self.dictionary.extend((text.len() as u32).to_le_bytes());
                    self.dictionary.extend_from_slice(text);
                }
            }
        }
        index
    }

    /// Writes the next column of the group.
    pub fn write<W: Write + Send>(
        self,
        column: ColumnDescPtr,
        group: &mut SerializedRowGroupWriter<'_, W>,
    ) -> Result<()> {
        let statistics = self.statistics();
        let data = Page::DataPage {
            buf: self.data(column.max_def_level() > 0).into(),
            num_values: self.rows as u32,
            encoding: Encoding::RLE_DICTIONARY,
            def_level_encoding: Encoding::RLE,
            rep_level_encoding: Encoding::RLE,
            statistics: None,
        };
        let dictionary = Page::DictionaryPage {
            buf: self.dictionary.into(),
            num_values: self.indexes.len() as u32,
            encoding: Encoding::PLAIN,
            is_sorted: false,
        };
        let mut chunk = TrackedWrite::new(Vec::<u8>::new());
        let mut write = |page: Page| {
            let size = page.buffer().len();
            SerializedPageWriter::new(&mut chunk).write_page(CompressedPage::new(page, size))
        };
        write(dictionary)?;
        let data_offset = write(data)?.offset;
        let chunk = chunk.into_inner()?;
        let metadata = ColumnChunkMetaData::builder(column)
            .set_compression(Compression::UNCOMPRESSED)
            .set_encodings(vec![Encoding::PLAIN, Encoding::RLE, Encoding::RLE_DICTIONARY])
            .set_num_values(self.rows as i64)
            .set_total_compressed_size(chunk.len() as i64)
            .set_total_uncompressed_size(chunk.len() as i64)
            .set_dictionary_page_offset(Some(0))
            .set_data_page_offset(data_offset as i64)
            .set_statistics(statistics)
            .build()?;
        let mut offsets = OffsetIndexBuilder::new();
        offsets.append_row_count(self.rows as i64);
        offsets.append_offset_and_size(data_offset as i64, chunk.len() as i32 - data_offset as i32);
        let closed = ColumnCloseResult {
            bytes_written: chunk.len() as u64,
            rows_written: self.rows as u64,
            metadata,
            bloom_filter: None,
            column_index: None,
            offset_index: Some(offsets.build()),
        };
        group.append_column(&Bytes::from(chunk), closed)
    }

    /// The data page: which rows have a value, and the indexes of the values.
    fn data(&self, is_optional: bool) -> Vec<u8> {
        let mut page: Vec<u8> = Vec::new();
        if is_optional {
            let mut levels: Vec<u8> = Vec::new();
            for runs in self.runs.chunk_by(|a, b| a.0.is_some() == b.0.is_some()) {
                put_run(&mut levels, runs.iter().map(|run| run.1).sum(), u32::from(runs[0].0.is_some()), 1);
            }
            page.extend((levels.len() as u32).to_le_bytes());
            page.extend(levels);
        }
        let bits = self.indexes.len().ilog2() + 1;
        page.push(bits as u8);
        for &(index, count) in &self.runs {
            if let Some(index) = index {
                put_run(&mut page, count, index, bits);
            }
        }
        page
    }

    /// Readers use these to skip row groups.
    fn statistics(&self) -> Statistics {
        let nulls: u64 = self.runs.iter().filter(|run| run.0.is_none()).map(|run| run.1 as u64).sum();
        match (self.indexes.keys().next(), self.indexes.keys().next_back()) {
            (Some(Value::Number(min)), Some(Value::Number(max))) => {
                Statistics::int64(Some(*min), Some(*max), None, Some(nulls), false)
            }
            (Some(Value::Text(min)), Some(Value::Text(max))) => {
                Statistics::byte_array(Some(min.to_vec().into()), Some(max.to_vec().into()), None, Some(nulls), false)
            }
            _ => unreachable!("the dictionary is not empty, and a column has one type"),
        }
    }
}

/// Appends twice the length as a varint, and then the value in as many bytes as its bits need.
fn put_run(page: &mut Vec<u8>, count: usize, value: u32, bits: u32) {
    let mut header = count << 1;
    while header >= 0x80 {
        page.push(header as u8 | 0x80);
        header >>= 7;
    }
    page.push(header as u8);
    page.extend_from_slice(&value.to_le_bytes()[..bits.div_ceil(8) as usize]);
}
