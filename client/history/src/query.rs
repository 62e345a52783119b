//! Groups the rows of the history's files and sums them up.

use crate::column::Column;
use crate::error::{Error, Result};
use crate::files;
use crate::sum::{Figures, Part, Sum};
use crate::time::{DAY, unix_ms};
use moso_parquet::{Entry, Retried};
use moso_proto::JobState;
use moso_proto::history::{ATTEMPTS, column};
use parquet::file::reader::{FileReader, SerializedFileReader};
use std::collections::HashMap;
use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

/// Maximum number of cells in a table from values to groups: 16 MB.
const TABLE_MAX: usize = 2 << 20;
/// Maximum number of groups in an answer: a few hundred MB of memory.
const GROUPS_MAX: usize = 500_000;

/// Which jobs and attempts to sum up, and by what. Each counts with its own values: an attempt that failed at one queue
/// is in that queue's group, wherever its job ended. The default sums up all of the last seven days as one group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Query {
    /// Columns by which to group. Besides the files' columns there are `day`, `hour` (both in UTC) and `group`. The
    /// texts in `error` are grouped without their words with digits, which name single files and hosts.
    pub by: Vec<String>,
    /// Columns, each with the value that a job must have there.
    pub only: Vec<(String, String)>,
    /// How far to look back.
    pub since: Duration,
}

/// The values of a query's columns, and the sum of the jobs that have them.
pub type Group = (Vec<String>, Sum);

type Sums = HashMap<Vec<String>, Sum>;
/// The attempts that have rows in a day, as sorted pairs of job and number, and the day's rows that do not count.
type OfJobs<'a> = (&'a [(i64, i64)], &'a Retried);

impl Default for Query {
    fn default() -> Self {
        Query { by: Vec::new(), only: Vec::new(), since: 7 * DAY }
    }
}

impl Query {
    /// Groups the jobs of the last seven days by these columns.
    pub fn by(columns: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Query { by: columns.into_iter().map(Into::into).collect(), ..Query::default() }
    }

    /// Takes only jobs with this value in a column.
    #[must_use]
    pub fn only(self, column: impl Into<String>, value: impl ToString) -> Self {
        self.only_all([(column.into(), value.to_string())])
    }

    /// Like [`only`](Self::only), for several columns.
    #[must_use]
    pub fn only_all(mut self, conditions: impl IntoIterator<Item = (String, String)>) -> Self {
        self.only.extend(conditions);
        self
    }

    /// Takes only jobs that ended at most this long ago.
    #[must_use]
    pub fn since(mut self, since: Duration) -> Self {
        self.since = since;
        self
    }

    /// Refuses conditions that no job can meet.
    fn check_conditions(&self) -> Result<()> {
        let states: Vec<_> = JobState::ALL.iter().filter(|state| state.is_final()).map(|state| state.name()).collect();
        for (at, (name, value)) in self.only.iter().enumerate() {
            if name == column::STATE && !states.contains(&value.as_str()) {
                return Err(Error::Invalid(format!(
                    "{value:?} is not a final job state: use one of {}",
                    states.join(", ")
                )));
            }
            if let Some((_, other)) = self.only[..at].iter().find(|other| other.0 == *name && other.1 != *value) {
                return Err(Error::Invalid(format!(
                    "no job can match both {name}={other} and {name}={value}: remove these conditions and use \
                     `--by {name}` to get a row for each value"
                )));
            }
        }
        Ok(())
    }

    /// Sums up the files of a folder, on all cores, and blocks meanwhile. Returns the groups, those with the most jobs
    /// first.
    ///
    /// # Errors
    /// [`Error::Invalid`] for an unknown column, a value that a column cannot have, or more than 500,000 groups.
    pub fn run(&self, folder: &Path) -> Result<Vec<Group>> {
        self.check_conditions()?;
        let from_ms = self.begins_ms();
        let (mut days, future, next) = (files::days(folder, from_ms)?, files::future(folder)?, AtomicUsize::new(0));
        days.retain(|day| !future.contains(day));
        let work = || {
            let mut sums = Sums::new();
            while let Some(day) = days.get(next.fetch_add(1, Ordering::Relaxed)) {
                let of_day = self.sum_day(day, from_ms)?;
                of_day.into_iter().for_each(|(group, sum)| sums.entry(group).or_default().add(&sum));
                check_size(&sums)?;
            }
            Result::Ok(sums)
        };
        let mut total = Sums::new();
        std::thread::scope(|scope| {
            let cores = std::thread::available_parallelism().map_or(1, usize::from);
            let threads: Vec<_> = (0..cores.min(days.len())).map(|_| scope.spawn(work)).collect();
            // The decoders of `parquet` panic on some damaged pages.
            let ended: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
            for sums in ended {
                let sums = sums.map_err(|_| Error::Damaged(format!("a file in {} is damaged", folder.display())))??;
                sums.into_iter().for_each(|(group, sum)| total.entry(group).or_default().add(&sum));
            }
            Result::Ok(())
        })?;
        let mut groups: Vec<Group> = total.into_iter().collect();
        groups.sort_by(|(a, x), (b, y)| (y.jobs, y.attempts).cmp(&(x.jobs, x.attempts)).then_with(|| a.cmp(b)));
        Ok(groups)
    }

    /// The Unix time in ms from which on jobs count.
    pub(crate) fn begins_ms(&self) -> u64 {
        unix_ms(SystemTime::now()).saturating_sub(u64::try_from(self.since.as_millis()).unwrap_or(u64::MAX))
    }

    fn sum_day(&self, day: &Path, from_ms: u64) -> Result<Sums> {
        let attempts = day.join(ATTEMPTS);
        let (mut sums, mut known) = files::read_counted(&attempts, |files| {
            let (mut sums, mut known) = (Sums::new(), Vec::new());
            each_group(&attempts, files, |part| {
                known.extend(part.column(column::JOB)?.rows.into_iter().zip(part.column(column::ATTEMPT)?.rows));
                self.add_group(part, None, from_ms, &mut sums)
            })?;
            Ok((sums, known))
        })?;
        // Each row group is sorted, of which only the stable sort makes use.
        known.sort();
        let of_jobs = files::read_counted(day, |files| {
            // These are read after the listing, which may have the next ends of their jobs.
            let (retried, mut sums) = (Retried::of(day).map_err(Error::of_files)?, Sums::new());
            each_group(day, files, |part| self.add_group(part, Some((&known, &retried)), from_ms, &mut sums))?;
            Ok(sums)
        })?;
        of_jobs.into_iter().for_each(|(group, sum)| sums.entry(group).or_default().add(&sum));
        Ok(sums)
    }

    /// `of_jobs` is set for the rows of jobs.
    fn add_group(&self, part: &Part<'_>, of_jobs: Option<OfJobs<'_>>, from_ms: u64, sums: &mut Sums) -> Result<()> {
        let ended = part.column(column::ENDED)?;
        let mut rows: Vec<usize> = (0..ended.rows.len()).filter(|&at| ended.rows[at] >= from_ms as i64).collect();
        if let Some((_, retried)) = of_jobs.filter(|(_, retried)| !retried.is_empty()) {
            let (jobs, attempts) = (part.column(column::JOB)?.rows, part.column(column::ATTEMPT)?.rows);
            rows.retain(|&at| !retried.contains(jobs[at], ended.rows[at], attempts[at]));
        }
        for (name, value) in &self.only {
            let column = part.column(name)?;
            let wanted = column.number_of(value)?;
            rows.retain(|&at| Some(column.rows[at]) == wanted);
        }
        if rows.is_empty() {
            return Ok(());
        }
        let by = self.by.iter().map(|name| part.column(name)).collect::<Result<Vec<_>>>()?;
        let figures = Figures::read(part, ended.rows)?;
        let (groups, examples) = alike(&by, &rows);
        let mut found = vec![Sum::default(); examples.len()];
        for (&at, group) in rows.iter().zip(groups) {
            found[group].add(&of_jobs.map_or_else(|| figures.attempt(at), |(known, _)| figures.job(at, known)));
        }
        for (sum, example) in found.iter().zip(examples) {
            let group = by.iter().map(|column| column.text(column.rows[example])).collect();
            sums.entry(group).or_default().add(sum);
        }
        check_size(sums)
    }
}

/// Calls `f` with each row group of these files.
fn each_group(folder: &Path, files: &[Entry], mut f: impl FnMut(&Part<'_>) -> Result<()>) -> Result<()> {
    let mut read = |path: &Path| {
        let file = File::open(path).map_err(Error::io(path.display()))?;
        let reader =
            SerializedFileReader::new(file.try_clone().map_err(Error::io(path.display()))?).map_err(Error::damaged)?;
        moso_parquet::checksum::verify(&file, reader.metadata().file_metadata()).map_err(Error::damaged)?;
        let schema = reader.metadata().file_metadata().schema_descr();
        (0..reader.num_row_groups())
            .try_for_each(|number| f(&Part { group: &*reader.get_row_group(number).map_err(Error::damaged)?, schema }))
    };
    files.iter().map(|file| folder.join(&file.name)).try_for_each(|path| {
        read(&path).map_err(|error| match error {
            Error::Damaged(why) => Error::Damaged(format!(
                "{}: {why}. Delete it; the nodes will rewrite the records they still have",
                path.display()
            )),
            error => error,
        })
    })
}

fn check_size(sums: &Sums) -> Result<()> {
    if sums.len() > GROUPS_MAX {
        return Err(Error::Invalid(format!(
            "there are more than {GROUPS_MAX} groups: choose columns with fewer values"
        )));
    }
    Ok(())
}

/// Numbers the groups of rows that are alike in all columns. Returns the group of each row, and a row of each group.
fn alike(by: &[Column], rows: &[usize]) -> (Vec<usize>, Vec<usize>) {
    let (mut groups, mut examples) = (vec![0; rows.len()], vec![rows[0]]);
    for column in by {
        // Most columns have few values: a table is several times as fast as a map.
        let cells = column.values().and_then(|values| values.checked_mul(examples.len())).filter(|n| *n <= TABLE_MAX);
        examples.clear();
        let mut number = |at: usize| {
            examples.push(at);
            examples.len() - 1
        };
        if let Some((cells, values)) = cells.zip(column.values()) {
            let mut table = vec![usize::MAX; cells];
            for (group, &at) in groups.iter_mut().zip(rows) {
                let cell = &mut table[*group * values + column.rows[at] as usize];
                if *cell == usize::MAX {
                    *cell = number(at);
                }
                *group = *cell;
            }
            continue;
        }
        let (mut known, mut last) = (HashMap::new(), None);
        for (group, &at) in groups.iter_mut().zip(rows) {
            let key = (*group, column.rows[at]);
            // Neighbours are often of the same task.
            *group = match last {
                Some((same, number)) if same == key => number,
                _ => *known.entry(key).or_insert_with(|| number(at)),
            };
            last = Some((key, *group));
        }
    }
    (groups, examples)
}
