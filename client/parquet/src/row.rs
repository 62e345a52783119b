//! The columns of the history, and the values that a job has in them.

use moso_proto::history::{ATTEMPTS, ATTEMPTS_EXTENSION, EXTENSION, RETRIED, RETRIED_EXTENSION, column};
use moso_proto::id::SEQ_BITS;
use moso_proto::v1::JobView;
use parquet::data_type::ByteArray;
use std::path::Path;
use std::sync::{Arc, LazyLock};

pub(crate) enum Column {
    /// A number that many jobs share.
    Number(fn(&JobView) -> i64),
    /// A number that hardly any two jobs share.
    Measure(fn(&JobView) -> i64),
    /// Unix ms; 0: none.
    Time(fn(&JobView) -> u64),
    Text(fn(&JobView) -> &str),
}
use Column::{Measure, Number, Text, Time};

/// Which rows a file has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Table {
    Jobs,
    Attempts,
    Retried,
}

impl Table {
    /// The table of the files in a folder.
    pub fn of(folder: &Path) -> Table {
        match folder.file_name().and_then(|name| name.to_str()) {
            Some(ATTEMPTS) => Table::Attempts,
            Some(RETRIED) => Table::Retried,
            _ => Table::Jobs,
        }
    }

    pub fn extension(self) -> &'static str {
        match self {
            Table::Jobs => EXTENSION,
            Table::Attempts => ATTEMPTS_EXTENSION,
            Table::Retried => RETRIED_EXTENSION,
        }
    }

    pub fn columns(self) -> &'static [(&'static str, Column)] {
        if self == Table::Attempts { &COLUMNS } else { &COLUMNS[..JOB_COLUMNS] }
    }
}

/// The other columns are only in the files of attempts.
const JOB_COLUMNS: usize = 28;

const COLUMNS: [(&str, Column); 32] = [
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
    (column::KIND, Text(|job| &job.body_type)),
    (column::MACHINE, Text(|job| job.attempts.last().map_or("", |attempt| &attempt.machine))),
    (column::LOG_URL, Text(|job| job.attempts.last().map_or("", |attempt| &attempt.log_url))),
    (column::COUNTED, Number(|job| job.attempts.last().is_some_and(|attempt| attempt.counted).into())),
    (column::LATE, Number(|job| job.attempts.last().is_some_and(|attempt| attempt.late).into())),
];

fn between(from_ms: u64, to_ms: u64) -> i64 {
    to_ms.saturating_sub(from_ms) as i64
}

/// Number of columns of texts.
pub(crate) const TEXTS: usize = 13;
/// Positions among the other columns.
const JOB: usize = 0;
const ATTEMPT: usize = 3;
const ENDED: usize = 10;
const LATE: usize = 18;

/// An empty text that points to mapped memory. Ordinary ones have a dangling pointer, for which the masked loads in
/// glibc's `memcmp` are very slow, and Parquet compares each value several times for its dictionary and statistics.
static EMPTY: LazyLock<ByteArray> = LazyLock::new(|| {
    static MAPPED: LazyLock<Vec<u8>> = LazyLock::new(|| vec![1; 64]);
    let bytes: &'static [u8] = &MAPPED[..0];
    let mut empty = ByteArray::new();
    empty.set_data(bytes.into());
    empty
});

/// Compares without passing an empty text to `memcmp`: see [`EMPTY`].
fn is_same(stored: &ByteArray, text: &str) -> bool {
    if text.is_empty() { stored.data().is_empty() } else { stored.data() == text.as_bytes() }
}

/// What names a row: see [`Row::key`].
pub(crate) type Key = (i64, i64, i64);

pub(crate) fn key(job: i64, ended: i64, attempt: i64, late: i64) -> Key {
    (job, ended, attempt << 1 | late)
}

/// One end of a job or of an attempt. It takes about 170 bytes, plus its texts if they differ from those of the row before it.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    pub(crate) numbers: [i64; COLUMNS.len() - TEXTS],
    pub(crate) texts: Arc<[ByteArray; TEXTS]>,
}

impl Row {
    /// Appends the row of a job that has ended. For the row of an attempt, the view is that of the job as the attempt has
    /// left it, with that one in `attempts`.
    pub fn push(rows: &mut Vec<Row>, job: &JobView) {
        let mut numbers = COLUMNS.iter().filter_map(|(_, column)| match column {
            Number(get) | Measure(get) => Some(get(job)),
            Time(get) => Some(get(job) as i64),
            Text(_) => None,
        });
        let mut texts =
            COLUMNS.iter().filter_map(|(_, column)| if let Text(get) = column { Some(get(job)) } else { None });
        let texts: [&str; TEXTS] = std::array::from_fn(|_| texts.next().unwrap_or_default());
        let texts = match rows.last().map(|last| &last.texts) {
            Some(last) if last.iter().zip(texts).all(|(last, text)| is_same(last, text)) => last.clone(),
            last => Arc::new(std::array::from_fn(|at| match last {
                Some(last) if is_same(&last[at], texts[at]) => last[at].clone(),
                _ if texts[at].is_empty() => EMPTY.clone(),
                _ => texts[at].into(),
            })),
        };
        rows.push(Row { numbers: std::array::from_fn(|_| numbers.next().unwrap_or_default()), texts });
    }

    /// The row of another job that has the same values in all other columns.
    #[must_use]
    pub fn with_job(&self, job_id: u64) -> Row {
        let mut row = self.clone();
        row.numbers[JOB] = job_id as i64;
        row
    }

    /// The job's id, the Unix time of the end in ms, and a number that tells the job's ends in one ms apart.
    pub fn key(&self) -> (i64, i64, i64) {
        key(self.numbers[JOB], self.numbers[ENDED], self.numbers[ATTEMPT], self.numbers[LATE])
    }

    /// A quick test, which misses equal texts that are stored twice.
    pub(crate) fn differs_only_in_job(&self, other: &Row) -> bool {
        Arc::ptr_eq(&self.texts, &other.texts) && self.numbers[JOB + 1..] == other.numbers[JOB + 1..]
    }

    pub(crate) fn shard(&self) -> u16 {
        shard_of(self.numbers[JOB])
    }
}

pub(crate) fn shard_of(job: i64) -> u16 {
    (job >> SEQ_BITS) as u16
}
