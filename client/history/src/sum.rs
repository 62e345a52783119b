//! What a row of a job or of an attempt adds to its group.

use crate::column::Column;
use crate::error::Result;
use moso_proto::JobState;
use moso_proto::history::column;
use parquet::file::reader::RowGroupReader;
use parquet::schema::types::SchemaDescriptor;

/// The jobs and attempts of a group. It may have attempts and no jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sum {
    /// Number of jobs.
    pub jobs: u64,
    /// Number of jobs that succeeded.
    pub finished: u64,
    /// Time that the jobs waited for their last worker, ms.
    pub wait_ms: u64,
    /// Time that their last attempts took, ms. Jobs that ended while they waited add nothing.
    pub last_run_ms: u64,
    /// Number of attempts.
    pub attempts: u64,
    /// Number of attempts that failed, were lost or timed out.
    pub failed_attempts: u64,
    /// These, and the jobs that failed while they waited.
    pub failures: u64,
    /// Time that the attempts took, ms.
    pub run_ms: u64,
    /// That time, times the cores that they asked for, ms.
    pub core_ms: u64,
    /// Their CPU time, ms.
    pub cpu_ms: u64,
    /// Memory that they asked for, times the time that they ran, MiB s.
    pub memory_mib_s: u64,
    /// When the first job or attempt ended, Unix ms.
    pub first_ms: u64,
    /// When the last one ended, Unix ms.
    pub last_ms: u64,
    /// The id of its job.
    pub last_job: u64,
}

impl Sum {
    /// Adds the jobs and attempts of another group.
    pub fn add(&mut self, more: &Sum) {
        self.first_ms = if self.last_ms == 0 { more.first_ms } else { self.first_ms.min(more.first_ms) };
        if more.last_ms >= self.last_ms {
            (self.last_ms, self.last_job) = (more.last_ms, more.last_job);
        }
        self.jobs += more.jobs;
        self.finished += more.finished;
        self.attempts += more.attempts;
        self.failed_attempts += more.failed_attempts;
        self.failures += more.failures;
        // Workers may report anything.
        self.wait_ms = self.wait_ms.saturating_add(more.wait_ms);
        self.last_run_ms = self.last_run_ms.saturating_add(more.last_run_ms);
        self.run_ms = self.run_ms.saturating_add(more.run_ms);
        self.core_ms = self.core_ms.saturating_add(more.core_ms);
        self.cpu_ms = self.cpu_ms.saturating_add(more.cpu_ms);
        self.memory_mib_s = self.memory_mib_s.saturating_add(more.memory_mib_s);
    }
}

/// A row group of a file.
pub struct Part<'a> {
    pub group: &'a dyn RowGroupReader,
    pub schema: &'a SchemaDescriptor,
}

impl Part<'_> {
    pub fn column(&self, name: &str) -> Result<Column> {
        Column::read(self.group, self.schema, name)
    }
}

/// The columns that sums are made of.
pub struct Figures {
    job: Vec<i64>,
    attempt: Vec<i64>,
    state: Vec<i64>,
    late: Vec<i64>,
    ready: Vec<i64>,
    leased: Vec<i64>,
    ended: Vec<i64>,
    wait_ms: Vec<i64>,
    run_ms: Vec<i64>,
    cpu_ms: Vec<i64>,
    cores: Vec<i64>,
    memory_mib: Vec<i64>,
    /// The numbers of these states in `state`.
    finished: Option<i64>,
    failed: Option<i64>,
}

impl Figures {
    pub fn read(part: &Part<'_>, ended: Vec<i64>) -> Result<Figures> {
        let numbers = |name| part.column(name).map(|column| column.rows);
        let state = part.column(column::STATE)?;
        Ok(Figures {
            finished: state.number_of(JobState::Finished.name())?,
            failed: state.number_of(JobState::Failed.name())?,
            job: numbers(column::JOB)?,
            attempt: numbers(column::ATTEMPT)?,
            state: state.rows,
            late: numbers(column::LATE)?,
            ready: Column::times(part.group, part.schema, column::READY)?,
            leased: Column::times(part.group, part.schema, column::LEASED)?,
            ended,
            wait_ms: numbers(column::WAIT_MS)?,
            run_ms: numbers(column::RUN_MS)?,
            cpu_ms: numbers(column::CPU_MS)?,
            cores: numbers(column::CORES)?,
            memory_mib: numbers(column::MEMORY_MIB)?,
        })
    }

    /// What the row of an attempt adds.
    pub fn attempt(&self, at: usize) -> Sum {
        let (is_new, run_ms) = (self.late[at] == 0, self.run_ms[at] as u64);
        let failed = u64::from(is_new && Some(self.state[at]) == self.failed);
        Sum {
            attempts: is_new.into(),
            failed_attempts: failed,
            failures: failed,
            run_ms,
            core_ms: run_ms.saturating_mul(self.cores[at].max(1) as u64),
            cpu_ms: self.cpu_ms[at] as u64,
            memory_mib_s: (self.memory_mib[at] as u64).saturating_mul(run_ms) / 1_000,
            ..self.end(at)
        }
    }

    /// What the row of a job adds. It stands for its last attempt too, unless that is among the `known` ones: older
    /// versions wrote no rows of attempts, and the two rows are not written in the same moment.
    pub fn job(&self, at: usize, known: &[(i64, i64)]) -> Sum {
        let finished = Some(self.state[at]) == self.finished;
        let was_running = finished || self.leased[at] >= self.ready[at].max(1);
        let rest = match was_running {
            true if known.binary_search(&(self.job[at], self.attempt[at])).is_ok() => self.end(at),
            true => self.attempt(at),
            false => Sum { failures: u64::from(Some(self.state[at]) == self.failed), ..self.end(at) },
        };
        // If the job ended between attempts, the time since its last lease includes the wait for the next one.
        let last_run_ms = if was_running { self.run_ms[at] as u64 } else { 0 };
        Sum { jobs: 1, finished: finished.into(), wait_ms: self.wait_ms[at] as u64, last_run_ms, ..rest }
    }

    fn end(&self, at: usize) -> Sum {
        let ended_ms = self.ended[at] as u64;
        Sum { first_ms: ended_ms, last_ms: ended_ms, last_job: self.job[at] as u64, ..Sum::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_retry_is_not_counted_as_run_time() {
        // Both jobs were leased at 1 s and cancelled at 21 s. The second had failed and was to run again at 60 s.
        let both = |value| vec![value; 2];
        let figures = Figures {
            job: vec![1, 2],
            attempt: both(1),
            state: both(0),
            late: both(0),
            ready: vec![1_000, 60_000],
            leased: both(1_000),
            ended: both(21_000),
            wait_ms: both(0),
            run_ms: both(20_000),
            cpu_ms: both(0),
            cores: both(1),
            memory_mib: both(0),
            finished: None,
            failed: None,
        };
        let sums = [0, 1].map(|at| figures.job(at, &[]));
        assert_eq!(sums.map(|sum| (sum.jobs, sum.last_run_ms, sum.run_ms)), [(1, 20_000, 20_000), (1, 0, 0)]);
    }
}
