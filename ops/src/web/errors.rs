//! What fails: which errors, where, whose jobs, and since when.

use super::chart::Chart;
use super::failed::{COLUMNS, Failed};
use super::filter::{Filter, address, pattern};
use super::history_cache::Groups;
use super::{PageError, PageRequest, Visit, history, history_cache, show};
use crate::format::{job, parse};
use askama::Template;
use moso_history::{Query, Sum};
use moso_proto::JobState;
use moso_proto::ListOrder;
use moso_proto::pool::is_pool;
use moso_proto::v1::{ListRequest, Selector};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of failed jobs that are read if there is no history.
const NEWEST: u32 = 300;
/// Maximum number of errors in a list, and of queues or users.
const ERRORS: usize = 50;
const PLACES: usize = 10;

/// Jobs that failed: groups of the history as all visitors share them, or a list for this visitor.
pub enum Failures {
    History(Arc<Groups>),
    Own(Vec<Failed>),
}

impl Deref for Failures {
    type Target = [Failed];

    fn deref(&self) -> &[Failed] {
        match self {
            Failures::History(groups) => groups.failed(),
            Failures::Own(failed) => failed,
        }
    }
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
    /// The job that failed last.
    pub example: u64,
    /// The address of the page that lists these jobs.
    pub address: String,
}

impl Visit<'_> {
    /// The failures in this time, if there is a history, or else the newest failed jobs.
    pub async fn failed(&self, selector: &Selector, since: Duration) -> Result<(Failures, bool), PageError> {
        if let Some(mut only) = columns(selector) {
            only.push(("state".into(), "failed".into()));
            let by = &COLUMNS[..if self.own { 5 } else { 4 }];
            let query = Query::by(by.iter().copied()).only_all(only).since(since);
            // The history may not have a task's last jobs yet.
            let groups =
                self.history_sums(&query).await?.filter(|groups| selector.tasks.is_empty() || !groups.is_empty());
            if let Some(groups) = groups {
                let failures =
                    if self.own { Failures::History(groups) } else { self.with_texts(groups.failed()).await? };
                return Ok((failures, true));
            }
        }
        let selector = Selector { states: vec![JobState::Failed.to_string()], ..selector.clone() };
        let request = ListRequest::first_page(selector, ListOrder::Newest, NEWEST);
        let failed = self.list_jobs(request).await?.jobs.into_iter().map(|job| {
            let error = job.errors.into_iter().next().unwrap_or_default();
            let (first_ms, last_ms, last_job) = (job.ended_ms, job.ended_ms, job.job_id);
            let mut sum = Sum::default();
            (sum.failures, sum.first_ms, sum.last_ms, sum.last_job) = (1, first_ms, last_ms, last_job);
            Failed::of(&[error.source, error.code.to_string(), job.queue, job.owner, error.text], sum)
        });
        Ok((Failures::Own(failed.collect()), false))
    }

    /// The history groups errors by a text in which `#` replaces numbers. Restores what each group's last job said.
    pub async fn verbatim(&self, mut failures: Vec<Failure>) -> Vec<Failure> {
        let mut reads = Vec::new();
        for failure in &mut failures {
            if failure.error.contains('#') {
                reads.push(self.restore_text(failure));
            }
        }
        futures::future::join_all(reads).await;
        failures
    }

    async fn restore_text(&self, failure: &mut Failure) {
        let errors = self.errors_of(failure.example, failure.last_ms).await;
        let mut texts = errors.iter().map(|error| job::error(&error.source, error.code, &error.text));
        let wanted = pattern("", "", &failure.error);
        if let Some(text) = texts.find(|text| pattern("", "", text) == wanted) {
            failure.error = text;
        }
    }

    /// Gives the largest groups the text of their last error. The nodes decide which of these the visitor may read.
    async fn with_texts(&self, groups: &[Failed]) -> Result<Failures, PageError> {
        let (mut all, user) = (groups.to_vec(), self.client.user());
        all.sort_by_key(|failed| Reverse((Some(&failed.owner) == user.as_ref(), failed.sum.failures)));
        let jobs: Vec<u64> = all.iter().take(ERRORS).map(|failed| failed.sum.last_job).collect();
        if jobs.is_empty() {
            return Ok(Failures::Own(all));
        }
        let selector = Some(Selector { jobs, ..Selector::default() });
        let found = self.list_jobs(ListRequest { selector, limit: ERRORS as u32, ..Default::default() }).await?.jobs;
        for failed in all.iter_mut().filter(|failed| !failed.pattern.is_empty()) {
            let errors =
                found.iter().filter(|job| job.job_id == failed.sum.last_job).flat_map(|job| job.errors.first());
            let mut same =
                errors.filter(|error| error.source == failed.source && error.code.to_string() == failed.code);
            failed.text = same.next().map(|error| error.text.clone()).unwrap_or_default();
            // The other jobs of the group have the same code, but may have other texts.
            failed.pattern.clone_from(&failed.code);
        }
        Ok(Failures::Own(all))
    }
}

/// The conditions as columns of the history. `None`: the history has no such columns.
fn columns(selector: &Selector) -> Option<Vec<(String, String)>> {
    let Selector { jobs, tasks, queue, states: _, owner, group, share, label, .. } = selector;
    let task = tasks.first().map(u64::to_string).unwrap_or_default();
    let fields = [
        ("task", &task),
        ("queue", queue),
        ("owner", owner),
        ("working_group", group),
        ("share", share),
        ("label", label),
    ];
    let given = fields.into_iter().filter(|(_, value)| !value.is_empty());
    let known = jobs.is_empty() && tasks.len() <= 1 && !is_pool(queue);
    known.then(|| given.map(|(column, value)| (column.to_owned(), value.clone())).collect())
}

/// Groups failed jobs by what `key` says, the largest group first. `of` is the filter for a group's jobs.
fn group<'a>(
    failed: impl IntoIterator<Item = &'a Failed>,
    key: fn(&Failed) -> &str,
    of: impl Fn(String) -> Filter,
) -> Vec<Failure> {
    let mut groups: HashMap<&str, Vec<&Failed>> = HashMap::new();
    failed.into_iter().for_each(|failed| groups.entry(key(failed)).or_default().push(failed));
    let failure = |(key, mut group): (&str, Vec<&Failed>)| {
        let mut sum = Sum::default();
        group.iter().for_each(|failed| sum.add(&failed.sum));
        group.sort_by_key(|failed| Reverse(failed.sum.failures));
        let latest = group.iter().max_by_key(|failed| (!failed.text.is_empty(), failed.sum.last_ms));
        let mut filter = of(key.to_owned());
        filter.selector.states = vec![JobState::Failed.to_string()];
        Failure {
            jobs: sum.failures,
            error: latest.map(|failed| failed.error()).unwrap_or_default(),
            queues: distinct(group.iter().map(|failed| &failed.queue)),
            owners: distinct(group.iter().map(|failed| &failed.owner)),
            first_ms: sum.first_ms,
            last_ms: sum.last_ms,
            example: sum.last_job,
            address: address("/jobs", [("q", filter.to_string().as_str())]),
        }
    };
    let mut failures: Vec<Failure> = groups.into_iter().map(failure).collect();
    failures.sort_by(|a, b| (b.jobs, b.last_ms, &a.error).cmp(&(a.jobs, a.last_ms, &b.error)));
    failures
}

fn distinct<'a>(names: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut known = HashSet::new();
    names.filter(|name| known.insert(*name)).cloned().collect()
}

/// The most frequent errors.
pub fn by_error<'a>(failed: impl IntoIterator<Item = &'a Failed>, selector: &Selector, most: usize) -> Vec<Failure> {
    let of = |error| Filter { error, ..selector.clone().into() };
    let mut failures = group(failed, |failed| &failed.pattern, of);
    failures.truncate(most);
    failures
}

#[derive(Template, Serialize)]
#[template(path = "errors.html")]
pub struct Errors {
    line: String,
    since: String,
    /// Whether the page counts all jobs that failed in that time.
    complete: bool,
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
    let Filter { selector, error, worker, since, kind, failure, .. } = visit.filter(ask).await?;
    if !kind.is_empty() || !failure.is_empty() {
        return Err(PageError::bad_request(
            "the kind and failure filters apply only on the Jobs page and at /failures",
        ));
    }
    if !worker.is_empty() || !since.is_empty() {
        return Err(PageError::bad_request(
            "this page cannot filter by `since` or `worker`: use the Since menu, or filter by worker on the \
             History page",
        ));
    }
    let since = if ask.field("since").is_empty() { "24h" } else { ask.field("since") };
    let time = parse::offset(since).map_err(PageError::bad_request)?;
    let (failed, complete) = visit.failed(&selector, time).await?;
    let wanted = |failed: &&Failed| error.is_empty() || failed.pattern == error || failed.code == error;
    let failed: Vec<&Failed> = failed.iter().filter(wanted).collect();
    let all = || failed.iter().copied();
    let of_queue = |queue| Selector { queue, ..selector.clone() }.into();
    let of_owner = |owner| Selector { owner, ..selector.clone() }.into();
    let mut queues = group(all(), |failed| &failed.queue, of_queue);
    let mut owners = group(all(), |failed| &failed.owner, of_owner);
    queues.truncate(PLACES);
    owners.truncate(PLACES);
    let errors = by_error(all(), &selector, ERRORS);
    Ok(Errors {
        errors: visit.verbatim(errors).await,
        queues: visit.verbatim(queues).await,
        owners: visit.verbatim(owners).await,
        complete,
        machines: if complete && error.is_empty() { machines(visit, &selector, time).await? } else { Vec::new() },
        chart: if complete && error.is_empty() { chart(visit, &selector, time).await? } else { None },
        line: Filter { error, ..selector.into() }.to_string(),
        since: since.to_owned(),
    })
}

/// The machines with the most failed attempts.
async fn machines(visit: &Visit<'_>, selector: &Selector, since: Duration) -> Result<Vec<Machine>, PageError> {
    let query = Query::by(["machine", "queue"]).only_all(columns(selector).unwrap_or_default()).since(since);
    let Some(groups) = visit.history_sums(&query).await? else { return Ok(Vec::new()) };
    let mut failing: Vec<_> =
        groups.iter().filter(|(group, sum)| !group[0].is_empty() && sum.failed_attempts > 0).collect();
    failing.sort_by_key(|(_, sum)| Reverse(sum.failed_attempts));
    let machine = |(group, sum): &(Vec<String>, Sum)| Machine {
        name: group[0].clone(),
        queue: group[1].clone(),
        attempts: sum.attempts,
        failed: sum.failed_attempts,
    };
    Ok(failing.into_iter().take(PLACES).map(machine).collect())
}

/// A chart of the errors over time.
async fn chart(visit: &Visit<'_>, selector: &Selector, since: Duration) -> Result<Option<Chart>, PageError> {
    let mut only = columns(selector).unwrap_or_default();
    only.push(("state".into(), "failed".into()));
    let query = Query::by([history_cache::step(since), "error_source", "error_code"]).only_all(only).since(since);
    let Some(groups) = visit.history_sums(&query).await?.filter(|groups| !groups.is_empty()) else { return Ok(None) };
    let (groups, since) = visit.finest(&query, groups).await?;
    Ok(Some(history::draw("Failures by error".into(), &groups, since, |sum| sum.failures as f64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_grouped_by_what_they_have_in_common() {
        let failed = |code: i32, text: &str, queue: &str, last_ms| {
            let mut sum = Sum::default();
            (sum.failures, sum.first_ms, sum.last_ms, sum.last_job) = (2, last_ms - 5, last_ms, last_ms);
            Failed::of(&["exe".into(), code.to_string(), queue.into(), "ann".into(), text.into()], sum)
        };
        let all = [failed(1, "no file 7", "A", 10), failed(1, "no file 8", "B", 20), failed(2, "", "A", 30)];
        let errors = by_error(&all, &Selector::default(), 9);
        let found: Vec<_> = errors.iter().map(|e| (e.jobs, e.error.as_str(), e.first_ms, e.example)).collect();
        assert_eq!(found, [(4, "exe 1: no file 8", 5, 20), (2, "exe 2", 25, 30)]);
        assert_eq!(errors[0].queues, ["A", "B"]);
        assert_eq!(errors[0].address, "/jobs?q=state%3Afailed+error%3A%22exe+1%3A+no+file+%23%22");
    }
}
