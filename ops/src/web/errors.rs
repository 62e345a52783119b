//! The failures in the history: which errors, where, whose jobs, and since when. They stay when their jobs are retried
//! or deleted, so their counts link to the History page.

use super::chart::Chart;
use super::filter::{Filter, SEARCHED, address, rows};
use super::history_cache::{row_of, step};
use super::{PageError, PageRequest, Visit, history, show};
use crate::format::job;
use askama::Template;
use moso_history::Sum;
use moso_proto::history::column;
use moso_proto::pool::is_pool;
use moso_proto::result::error_pattern;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// Maximum number of errors in a list, and of queues or users.
const ERRORS: usize = 50;
const PLACES: usize = 10;

/// Attempts of one user that failed in one queue with the same error.
struct Failed {
    failure: String,
    queue: String,
    owner: String,
    sum: Sum,
}

/// The failures of some time.
pub struct Recent {
    filter: Filter,
    since: String,
    all: Vec<Failed>,
    /// `false`: these are the newest failed jobs, because the history cannot tell.
    is_history: bool,
    /// There are more of these jobs.
    has_older: bool,
}

/// Failures that have something in common.
#[derive(Serialize)]
pub struct Failure {
    /// Attempts that failed, and jobs that failed while they waited.
    pub jobs: u64,
    /// The latest.
    pub error: String,
    /// The queues of these jobs, those with the most jobs first.
    pub queues: Vec<String>,
    pub owners: Vec<String>,
    pub first_ms: u64,
    pub last_ms: u64,
    /// The job that failed last; 0: the cluster no longer has it.
    pub example: u64,
    /// The address of the page that has these failures.
    pub address: String,
    /// The address of the page with those of the jobs that are failed now.
    pub failed_jobs: String,
}

impl Visit<'_> {
    /// The failures in this time, such as `24h`.
    pub async fn recent_failures(&self, filter: &Filter, since: &str) -> Result<Recent, PageError> {
        let time = history::time(filter, since)?;
        let mut recent =
            Recent { filter: filter.clone(), since: since.into(), all: Vec::new(), is_history: true, has_older: false };
        let Some(mut failed) = filter.only_failed() else { return Ok(recent) };
        recent.filter = failed.clone();
        let by = [&rows::OF_ERROR[..], &[column::QUEUE, column::OWNER]].concat();
        // The history has the queue at which a job ran, and not those for which it waited.
        let groups = if is_pool(&filter.selector.queue) { None } else { self.history(&failed, &by, time).await? };
        if let Some(groups) = groups {
            for (values, sum) in groups.iter().filter(|(_, sum)| sum.failures > 0) {
                let row = row_of(&by, values);
                let (failure, queue, owner) = (rows::failure(&row), row(column::QUEUE), row(column::OWNER));
                recent.all.push(Failed { failure, queue, owner, sum: *sum });
            }
            return Ok(recent);
        }
        failed.since = format!("{}s", time.as_secs());
        let (jobs, has_older) = self.search(&failed).await?;
        for job in jobs {
            let mut sum = Sum::default();
            (sum.failures, sum.first_ms, sum.last_ms, sum.last_job) = (1, job.ended_ms, job.ended_ms, job.job_id);
            let failure = rows::failure(&rows::of_job(&job));
            recent.all.push(Failed { failure, queue: job.queue, owner: job.owner, sum });
        }
        Ok(Recent { filter: failed, is_history: false, has_older, ..recent })
    }

    /// The most frequent errors.
    pub async fn by_error(&self, recent: &Recent, limit: usize) -> Vec<Failure> {
        self.with_examples(recent.group(|failed| &failed.failure, |filter| &mut filter.failure, limit)).await
    }

    /// A group's name has `#` for numbers. This restores what its last job said, if the cluster still has that job.
    async fn with_examples(&self, failures: Vec<Failure>) -> Vec<Failure> {
        let mut reads = Vec::new();
        for failure in failures {
            reads.push(self.with_example(failure));
        }
        futures::future::join_all(reads).await
    }

    async fn with_example(&self, mut failure: Failure) -> Failure {
        let Some(errors) = self.errors_of(failure.example, failure.last_ms).await else {
            return Failure { example: 0, ..failure };
        };
        let is_meant = |source, code, text| error_pattern(source, code, text).starts_with(&failure.error);
        if let Some(error) = errors.iter().find(|error| is_meant(&error.source, error.code, &error.text)) {
            failure.error = job::error(&error.source, error.code, &error.text);
        }
        failure
    }
}

impl Recent {
    /// The largest groups with the same `key`, which is the value of a `field` of the filter.
    fn group(&self, key: fn(&Failed) -> &str, field: fn(&mut Filter) -> &mut String, limit: usize) -> Vec<Failure> {
        let mut groups: HashMap<&str, Vec<&Failed>> = HashMap::new();
        self.all.iter().for_each(|failed| groups.entry(key(failed)).or_default().push(failed));
        let failure = |(key, mut group): (&str, Vec<&Failed>)| {
            let mut sum = Sum::default();
            group.iter().for_each(|failed| sum.add(&failed.sum));
            group.sort_by_key(|failed| Reverse(failed.sum.failures));
            let latest = group.iter().find(|failed| failed.sum.last_job == sum.last_job);
            let mut filter = self.filter.clone();
            key.clone_into(field(&mut filter));
            let fields = [("q", &*filter.to_string()), ("show", "failures"), ("by", "queue"), ("since", &self.since)];
            Failure {
                jobs: sum.failures,
                error: latest.map(|failed| failed.failure.clone()).unwrap_or_default(),
                queues: distinct(group.iter().map(|failed| &failed.queue)),
                owners: distinct(group.iter().map(|failed| &failed.owner)),
                first_ms: sum.first_ms,
                last_ms: sum.last_ms,
                example: sum.last_job,
                address: if self.is_history { address("/history", fields) } else { filter.at("/jobs") },
                failed_jobs: filter.at("/failures"),
            }
        };
        let mut failures: Vec<Failure> = groups.into_iter().map(failure).collect();
        failures.sort_by(|a, b| (b.jobs, b.last_ms, &a.error).cmp(&(a.jobs, a.last_ms, &b.error)));
        failures.truncate(limit);
        failures
    }
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut known = HashSet::new();
    names.filter(|name| known.insert(*name)).cloned().collect()
}

#[derive(Template, Serialize)]
#[template(path = "errors.html")]
pub struct Errors {
    line: String,
    since: String,
    /// Whether the page counts all attempts that failed in that time.
    complete: bool,
    notes: Vec<&'static str>,
    chart: Option<Chart>,
    errors: Vec<Failure>,
    queues: Vec<Failure>,
    owners: Vec<Failure>,
    machines: Vec<Machine>,
}

/// A machine at which attempts have failed.
#[derive(Serialize)]
struct Machine {
    name: String,
    queue: String,
    attempts: u64,
    failed: u64,
}

pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Errors, PageError> {
    let filter = visit.filter(ask).await?;
    let since = history::since(&filter, ask, "24h");
    let recent = visit.recent_failures(&filter, &since).await?;
    let (mut machines, mut chart) = (Vec::new(), None);
    if recent.is_history && !recent.all.is_empty() {
        let time = history::time(&filter, &since)?;
        machines = failing_machines(visit.history(&filter, &[column::MACHINE, column::QUEUE], time).await?.as_deref());
        let by = [step(time), column::ERROR_SOURCE, column::ERROR_CODE];
        let groups = visit.finest(&recent.filter, &by, time).await?;
        let draw = |(groups, time): (_, _)| history::draw("Failures by error", groups, time, |sum| sum.failures as f64);
        chart = groups.map(draw).map(|(chart, _)| chart);
    }
    let queues = recent.group(|failed| &failed.queue, |filter| &mut filter.selector.queue, PLACES);
    let owners = recent.group(|failed| &failed.owner, |filter| &mut filter.selector.owner, PLACES);
    let mut notes = visit.history_notes(&filter);
    notes.extend(recent.has_older.then_some(SEARCHED));
    Ok(Errors {
        errors: visit.by_error(&recent, ERRORS).await,
        queues: visit.with_examples(queues).await,
        owners: visit.with_examples(owners).await,
        complete: recent.is_history,
        notes,
        machines,
        chart,
        line: filter.to_string(),
        since,
    })
}

/// The machines with the most failed attempts.
fn failing_machines(groups: Option<&super::history_cache::Groups>) -> Vec<Machine> {
    let all = groups.into_iter().flat_map(|groups| groups.iter());
    let mut failing: Vec<_> = all.filter(|(group, sum)| !group[0].is_empty() && sum.failed_attempts > 0).collect();
    failing.sort_by_key(|(_, sum)| Reverse(sum.failed_attempts));
    let machine = |(group, sum): &(Vec<String>, Sum)| Machine {
        name: group[0].clone(),
        queue: group[1].clone(),
        attempts: sum.attempts,
        failed: sum.failed_attempts,
    };
    failing.into_iter().take(PLACES).map(machine).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_grouped_by_what_they_have_in_common() {
        let failed = |failure: &str, queue: &str, last_ms| {
            let mut sum = Sum::default();
            (sum.failures, sum.first_ms, sum.last_ms, sum.last_job) = (2, last_ms - 5, last_ms, last_ms);
            Failed { failure: failure.into(), queue: queue.into(), owner: "ann".into(), sum }
        };
        let all = vec![failed("exe 1: x", "A", 10), failed("exe 1: x", "B", 20), failed("exe 2", "A", 30)];
        let recent = Recent { filter: Filter::default(), since: "1h".into(), all, is_history: true, has_older: false };
        let errors = recent.group(|failed| &failed.failure, |filter| &mut filter.failure, 9);
        let found: Vec<_> = errors.iter().map(|e| (e.jobs, e.error.as_str(), e.first_ms, e.example)).collect();
        assert_eq!(found, [(4, "exe 1: x", 5, 20), (2, "exe 2", 25, 30)]);
        assert_eq!(errors[0].queues, ["A", "B"]);
        assert_eq!(errors[1].address, "/history?q=failure%3A%22exe+2%22&show=failures&by=queue&since=1h");
    }
}
