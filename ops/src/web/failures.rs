//! The failed jobs that the cluster still has, grouped by their error. Each count is the length of the list that it
//! links to, which the counts of the history are not: jobs are retried and deleted.

use super::filter::{Filter, SEARCHED, rows};
use super::{PageError, PageRequest, Visit, show};
use crate::format::job;
use askama::Template;
use moso_proto::v1::{FailureGroup, JobView};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum number of groups on the page about something else, such as a queue.
pub const FEW: usize = 10;
/// Maximum number of groups whose latest message is read.
const MESSAGES: usize = 100;

#[derive(Default, Serialize)]
pub struct FailedJobs {
    /// The filter for all of them.
    pub line: String,
    /// The largest first.
    pub groups: Vec<Group>,
    /// The number of further groups.
    pub more: usize,
    /// Why jobs are missing from the counts. Empty: none are.
    pub incomplete: String,
}

#[derive(Serialize)]
pub struct Group {
    #[serde(flatten)]
    pub of: FailureGroup,
    /// The error of the job that failed last, if it says more than the group's name.
    pub latest: String,
    /// The filter for its jobs.
    pub line: String,
}

impl Visit<'_> {
    /// The largest groups of the filter's failed jobs.
    pub async fn failed_jobs(&self, filter: &Filter, limit: usize) -> Result<FailedJobs, PageError> {
        let Some(filter) = filter.only_failed() else { return Ok(FailedJobs::default()) };
        let (mut groups, incomplete) = if filter.needs_search() || !filter.selector.jobs.is_empty() {
            let (jobs, has_older) = self.search(&filter).await?;
            (group(&jobs), if has_older { SEARCHED.into() } else { String::new() })
        } else {
            let all = self.failure_groups(filter.selection()).await?;
            let why = Some(all.incomplete).filter(|why| !why.is_empty());
            (all.groups, why.map(|why| format!("The counts are incomplete: {why}.")).unwrap_or_default())
        };
        let more = groups.len().saturating_sub(limit);
        groups.truncate(limit);
        let last_jobs = self.existing_jobs(groups.iter().take(MESSAGES).map(|group| group.last_job_id)).await;
        let describe = |of: FailureGroup| {
            let error = last_jobs.iter().find(|job| job.job_id == of.last_job_id).and_then(|job| job.errors.first());
            let latest = error.map(|error| job::error(&error.source, error.code, &error.text));
            let line = Filter { failure: of.failure.clone(), ..filter.clone() }.to_string();
            Group { latest: latest.filter(|latest| *latest != of.failure).unwrap_or_default(), line, of }
        };
        Ok(FailedJobs {
            groups: groups.into_iter().map(describe).collect(),
            line: filter.to_string(),
            more,
            incomplete,
        })
    }
}

fn group(jobs: &[JobView]) -> Vec<FailureGroup> {
    let mut groups = BTreeMap::<String, FailureGroup>::new();
    for job in jobs {
        let group = groups.entry(rows::failure(&rows::of_job(job))).or_default();
        group.jobs += 1;
        (group.last_ms, group.last_job_id) = (job.ended_ms, job.job_id).max((group.last_ms, group.last_job_id));
    }
    let mut groups: Vec<_> = groups.into_iter().map(|(failure, group)| FailureGroup { failure, ..group }).collect();
    groups.sort_by_key(|group| Reverse((group.jobs, group.last_ms)));
    groups
}

#[derive(Template, Serialize)]
#[template(path = "failures.html")]
pub struct Failures {
    #[serde(skip)]
    filter: Filter,
    #[serde(flatten)]
    all: FailedJobs,
}

pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Failures, PageError> {
    let filter = visit.filter(ask).await?;
    Ok(Failures { all: visit.failed_jobs(&filter, usize::MAX).await?, filter })
}
