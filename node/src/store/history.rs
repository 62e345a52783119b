//! The history: ended jobs in Parquet files, which DuckDB, pandas and `moso history` read.
//!
//! There is one file for each day and shard: `day=2030-01-31/shard-7.parquet`. It is always written as a whole and then
//! renamed, so a repeated or interrupted write neither loses nor doubles a job.

use crate::model::error::{Error, Result};
use moso_proto::history::{column, day_folder, shard_file};
use moso_proto::v1::JobView;
use moso_queue::meta::limits::DAY_MS;
use parquet::basic::{Compression, Encoding};
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::ColumnPath;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

/// Maximum jobs in a row group. Until it is written, each job takes about 150 bytes of memory, plus the strings in
/// which it differs from the previous job.
const GROUP_JOBS: usize = 50_000;
/// Maximum strings passed to the writer at a time.
const TEXTS: usize = 1_024;

enum Column {
    /// A number that many jobs share.
    Number(fn(&JobView) -> i64),
    /// A number that hardly any two jobs share.
    Measure(fn(&JobView) -> i64),
    /// Unix ms; 0: none.
    Time(fn(&JobView) -> u64),
    Text(fn(&JobView) -> &str),
}
use Column::{Measure, Number, Text, Time};

const COLUMNS: [(&str, Column); 27] = [
    (column::JOB, Measure(|job| job.job_id as i64)),
    (column::TASK, Number(|job| job.task_id as i64)),
    (column::STATE, Text(|job| &job.state)),
    (column::REASON, Text(|job| &job.reason)),
    (column::QUEUE, Text(|job| &job.queue)),
    (column::OWNER, Text(|job| &job.owner)),
    (column::WORKING_GROUP, Text(|job| &job.group)),
    (column::SHARE, Text(|job| &job.share)),
    (column::LABEL, Text(|job| &job.label)),
    (column::WORKER, Text(|job| &job.worker)),
    (column::PRIORITY, Number(|job| job.priority.into())),
    (column::ATTEMPT, Number(|job| job.attempt.into())),
    (column::CORES, Number(|job| job.needs.as_ref().map_or(1, |needs| needs.cores.into()))),
    (column::MEMORY_MIB, Number(|job| job.needs.as_ref().map_or(0, |needs| needs.memory_mib.into()))),
    (column::CREATED, Time(|job| job.created_ms)),
    (column::READY, Time(|job| job.ready_ms)),
    (column::LEASED, Time(|job| job.leased_ms)),
    (column::STARTED, Time(|job| job.started_ms)),
    (column::ENDED, Time(|job| job.ended_ms)),
    (column::WAIT_MS, Measure(|job| between(job.ready_ms, job.leased_ms))),
    (column::RUN_MS, Measure(|job| between(job.leased_ms, if job.leased_ms > 0 { job.ended_ms } else { 0 }))),
    (column::CPU_MS, Measure(|job| job.cpu_ms as i64)),
    (column::MEMORY_PEAK_KIB, Measure(|job| job.memory_peak_kib as i64)),
    (column::EXIT_CODE, Number(|job| job.exit_code.into())),
    (column::ERROR_SOURCE, Text(|job| job.errors.first().map_or("", |error| &error.source))),
    (column::ERROR_CODE, Number(|job| job.errors.first().map_or(0, |error| error.code.into()))),
    (column::ERROR, Text(|job| job.errors.first().map_or("", |error| &error.text))),
];

fn between(from_ms: u64, to_ms: u64) -> i64 {
    to_ms.saturating_sub(from_ms) as i64
}

/// The file for the jobs of a shard that ended on a day.
pub fn path(folder: &Path, day: u16, shard: u16) -> PathBuf {
    folder.join(day_folder(u64::from(day) * DAY_MS)).join(shard_file(shard))
}

/// Writes the jobs of all pages as one file, replacing an earlier one. Returns the time of writing. Nodes may share the
/// folder, so each writes under a temporary name of its own until the file is complete.
pub fn write(path: &Path, node: u32, page: impl FnMut() -> Result<Vec<JobView>>) -> Result<SystemTime> {
    let failed = |source| Error::Io { what: format!("the history file {}", path.display()), source };
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(failed)?;
    }
    // The name is hidden, because readers of the whole folder would fail on an incomplete file.
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let unfinished = path.with_file_name(format!(".{name}.{}", unfinished(node)));
    let written = File::create(&unfinished).map_err(failed).and_then(|file| fill(file, &failed, page));
    let placed = written.and_then(|time| std::fs::rename(&unfinished, path).map_err(failed).map(|()| time));
    if placed.is_err() {
        let _ = std::fs::remove_file(&unfinished);
    }
    placed
}

fn unfinished(node: u32) -> String {
    format!("unfinished-{node}")
}

/// Removes files that this node had not finished when it was killed.
pub fn remove_unfinished(folder: &Path, node: u32) {
    let list = |folder: &Path| std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = list(folder).flat_map(|day| list(&day).collect::<Vec<_>>());
    for file in files.filter(|file| file.extension().is_some_and(|end| *end == *unfinished(node))) {
        let _ = std::fs::remove_file(file);
    }
}

/// Returns when the file was written.
fn fill(
    file: File,
    failed: &impl Fn(std::io::Error) -> Error,
    mut page: impl FnMut() -> Result<Vec<JobView>>,
) -> Result<SystemTime> {
    let of_parquet = |error: ParquetError| failed(std::io::Error::other(error));
    let mut writer = SerializedFileWriter::new(file, schema(), properties()).map_err(of_parquet)?;
    let mut group = Group::default();
    loop {
        let mut jobs = page()?;
        // Sorting puts jobs of the same task next to each other, which compresses better.
        jobs.sort_unstable_by_key(|job| (job.job_id, job.ended_ms));
        jobs.iter().for_each(|job| group.push(job));
        if group.jobs >= GROUP_JOBS || jobs.is_empty() && group.jobs > 0 {
            group.write(&mut writer).map_err(of_parquet)?;
        }
        if jobs.is_empty() {
            break;
        }
    }
    let file = writer.into_inner().map_err(of_parquet)?;
    file.sync_all().map_err(failed)?;
    file.metadata().and_then(|file| file.modified()).map_err(failed)
}

fn schema() -> Arc<parquet::schema::types::Type> {
    let field = |(name, column): &(&str, Column)| match column {
        Number(_) | Measure(_) => format!("REQUIRED INT64 {name};"),
        Time(_) => format!("OPTIONAL INT64 {name} (TIMESTAMP(MILLIS,true));"),
        Text(_) => format!("REQUIRED BYTE_ARRAY {name} (STRING);"),
    };
    let fields: String = COLUMNS.iter().map(field).collect();
    Arc::new(parse_message_type(&format!("message job {{ {fields} }}")).expect("the schema is valid"))
}

fn properties() -> Arc<WriterProperties> {
    let mut properties = WriterProperties::builder().set_compression(Compression::SNAPPY);
    for (name, _) in COLUMNS.iter().filter(|(_, column)| matches!(column, Time(_) | Measure(_))) {
        let column = ColumnPath::from(*name);
        properties = properties.set_column_dictionary_enabled(column.clone(), false);
        properties = properties.set_column_encoding(column, Encoding::DELTA_BINARY_PACKED);
    }
    Arc::new(properties.build())
}

/// The jobs of a row group that is not written yet, by column.
#[derive(Default)]
struct Group {
    jobs: usize,
    columns: [Values; COLUMNS.len()],
}

#[derive(Default)]
struct Values {
    numbers: Vec<i64>,
    /// Run-length encoded: each string with the number of consecutive jobs that have it.
    texts: Vec<(ByteArray, usize)>,
}

impl Group {
    fn push(&mut self, job: &JobView) {
        self.jobs += 1;
        for ((_, column), Values { numbers, texts }) in COLUMNS.iter().zip(&mut self.columns) {
            match column {
                Number(get) | Measure(get) => numbers.push(get(job)),
                Time(get) => numbers.push(get(job) as i64),
                Text(get) => match texts.last_mut() {
                    Some((last, jobs)) if last.data() == get(job).as_bytes() => *jobs += 1,
                    _ => texts.push((get(job).into(), 1)),
                },
            }
        }
    }

    /// Writes the row group, and leaves it empty.
    fn write(&mut self, writer: &mut SerializedFileWriter<File>) -> parquet::errors::Result<()> {
        let mut group = writer.next_row_group()?;
        for ((_, column), Values { numbers, texts }) in COLUMNS.iter().zip(&mut self.columns) {
            let mut out = group.next_column()?.expect("the schema has these columns");
            match column {
                Number(_) | Measure(_) => drop(out.typed::<Int64Type>().write_batch(numbers, None, None)?),
                Time(_) => {
                    let levels: Vec<i16> = numbers.iter().map(|time| i16::from(*time != 0)).collect();
                    numbers.retain(|time| *time != 0);
                    out.typed::<Int64Type>().write_batch(numbers, Some(&levels), None)?;
                }
                Text(_) => {
                    let mut all = texts.drain(..).flat_map(|(text, jobs)| std::iter::repeat_n(text, jobs)).peekable();
                    while all.peek().is_some() {
                        let some: Vec<ByteArray> = all.by_ref().take(TEXTS).collect();
                        out.typed::<ByteArrayType>().write_batch(&some, None, None)?;
                    }
                }
            }
            numbers.clear();
            out.close()?;
        }
        self.jobs = 0;
        group.close().map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parquet::file::reader::{FileReader, SerializedFileReader};
    use parquet::record::RowAccessor;

    #[test]
    fn a_file_is_replaced_as_a_whole_and_small() {
        let folder = tempfile::tempdir().unwrap();
        let path = path(folder.path(), 21_915, 7);
        assert!(path.ends_with("day=2030-01-01/shard-7.parquet"), "{}", path.display());
        let job = |job_id| JobView {
            job_id,
            state: "finished".into(),
            queue: format!("Q{}", job_id % 50),
            worker: format!("W{}", job_id / 3_001),
            created_ms: 1_893_456_000_000 + job_id,
            leased_ms: if job_id % 2 == 0 { 1_893_456_100_000 + job_id } else { 0 },
            ended_ms: 1_893_456_200_000 + job_id,
            ..JobView::default()
        };
        for jobs in [10, 120_000] {
            let mut left = (0..jobs).map(job);
            write(&path, 1, || Ok(left.by_ref().take(7_000).collect())).unwrap();
        }
        let reader = SerializedFileReader::new(File::open(&path).unwrap()).unwrap();
        assert_eq!(reader.metadata().file_metadata().num_rows(), 120_000);
        let rows: Vec<_> = reader.get_row_iter(None).unwrap().take(2).map(|row| row.unwrap()).collect();
        assert_eq!((rows[1].get_long(0).unwrap(), &**rows[1].get_string(4).unwrap()), (1, "Q1"));
        assert!(rows[0].get_timestamp_millis(16).is_ok() && rows[1].get_timestamp_millis(16).is_err());
        for (row, job_id) in reader.get_row_iter(None).unwrap().zip(0..) {
            let (row, wanted) = (row.unwrap(), job(job_id));
            assert_eq!((row.get_long(0).unwrap() as u64, row.get_string(9).unwrap()), (job_id, &wanted.worker));
            assert_eq!(row.get_timestamp_millis(16).unwrap_or(0) as u64, wanted.leased_ms);
        }
        assert!(path.metadata().unwrap().len() < 40 * 120_000);

        let broken = || Err(Error::Io { what: "a page".into(), source: std::io::ErrorKind::Other.into() });
        assert!(write(&path, 1, broken).is_err());
        File::create(path.with_extension("unfinished-1")).unwrap();
        remove_unfinished(folder.path(), 1);
        assert_eq!(std::fs::read_dir(path.parent().unwrap()).unwrap().count(), 1);
    }
}
