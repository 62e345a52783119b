//! Lists of jobs, and a job: why it waits, what each attempt did, and what it said last.

use super::filter::{Filter, SEARCHED};
use super::reply_cache::TaskNames;
use super::{PageError, PageRequest, Visit, buttons, show};
use crate::format::payload::Payload;
use crate::format::{job as jobs, panda, states, text};
use askama::Template;
use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse as _, Response};
use bytes::BytesMut;
use moso_data::{JobFiles, LogStore};
use moso_proto::JobState;
use moso_proto::ListOrder;
use moso_proto::v1::ListRequest;
use moso_proto::v1::{Explanation, JobView, OutputChunk, Selector, StatusChange};
use serde::{Serialize, Serializer};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

/// Rows on a page.
const ROWS: usize = 100;
/// Maximum number of values of each field by which a list offers to narrow it.
const FACETS: usize = 4;
/// Maximum number of input files that are shown. Only a merge can have more.
const FILES: usize = moso_data::JOB_FILES_MAX as usize;
/// Bytes of a log that are sent at a time.
const LOG_PART: usize = 64 << 10;

#[derive(Template, Serialize)]
#[template(path = "jobs.html")]
pub struct Jobs {
    line: String,
    #[serde(serialize_with = "as_json")]
    jobs: Vec<JobView>,
    /// Where the next page starts. The newest jobs come first, then all by their numbers.
    next: String,
    /// The cluster could not select the jobs, so the newest were searched.
    searched: bool,
    notes: Vec<&'static str>,
    /// The cluster has stopped its search for the newest jobs before the page was full.
    stopped_early: bool,
    /// The number of jobs that the facets count.
    #[serde(skip)]
    found: usize,
    #[serde(skip)]
    facets: Vec<Facet>,
    #[serde(skip)]
    actions: Vec<&'static str>,
    #[serde(skip)]
    tasks: TaskNames,
    #[serde(skip)]
    indices: BTreeMap<u64, String>,
    #[serde(skip)]
    left_out: Option<&'static str>,
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Jobs, PageError> {
    let filter = visit.filter(ask).await?;
    let mut notes = Vec::from_iter(filter.has_older_tasks.then_some(show::OLDER_TASKS));
    let (mut next, mut stopped_early, searched) = (String::new(), false, filter.needs_search());
    let mut jobs = if searched {
        let (jobs, has_older) = visit.search(&filter).await?;
        notes.extend(has_older.then_some(SEARCHED));
        jobs
    } else {
        let order = if ask.field("from").is_empty() { filter.first_order() } else { ListOrder::ByShard };
        let request = ListRequest::first_page(filter.selection(), order, ROWS as u32);
        let list = visit.list_jobs(ListRequest { cursor: cursor(ask).into(), ..request }).await?;
        stopped_early = order == ListOrder::Newest && !list.cursor.is_empty();
        next = if order == ListOrder::Newest && list.jobs.len() == ROWS { "first".to_owned() } else { list.cursor };
        list.jobs
    };
    let (found, facets) = (jobs.len(), facets(&filter, &jobs));
    let actions = buttons::of_list(&jobs, next.is_empty() && ask.field("from").is_empty());
    if searched {
        let skipped = ask.field("from").parse().unwrap_or(0).min(found);
        jobs.drain(..skipped);
        next = if jobs.len() > ROWS { (skipped + ROWS).to_string() } else { next };
        jobs.truncate(ROWS);
    }
    let left_out = states::left_out(&filter.selection());
    let tasks = visit.task_names(jobs.iter().map(|job| job.task_id)).await;
    let (line, indices) = (filter.to_string(), crate::format::indices::of(&visit.client, &jobs).await);
    Ok(Jobs { line, indices, jobs, next, searched, notes, stopped_early, found, facets, actions, tasks, left_out })
}

/// The cursor for the field `from`. The newest come first, then all by their numbers.
pub fn cursor(ask: &PageRequest) -> &str {
    match ask.field("from") {
        "first" => "",
        cursor => cursor,
    }
}

/// A value that some of the listed jobs have.
struct Facet {
    name: String,
    jobs: usize,
    /// The list of only those.
    address: String,
}

/// The most frequent states, queues and owners, unless all jobs have the same.
fn facets(filter: &Filter, jobs: &[JobView]) -> Vec<Facet> {
    type Field = (fn(&JobView) -> &str, fn(&mut Selector, String));
    let fields: [Field; 3] = [
        (|job| job.stage().map_or("", moso_proto::JobStage::name), |selector, state| selector.states = vec![state]),
        (|job| &job.queue, |selector, queue| selector.queue = queue),
        (|job| &job.owner, |selector, owner| selector.owner = owner),
    ];
    let mut facets = Vec::new();
    for (of, narrow) in fields {
        let mut counts = BTreeMap::<&str, usize>::new();
        jobs.iter().map(of).filter(|name| !name.is_empty()).for_each(|name| *counts.entry(name).or_default() += 1);
        let mut counts = Vec::from_iter(counts.into_iter().filter(|(_, count)| *count < jobs.len()));
        counts.sort_by_key(|(_, count)| Reverse(*count));
        facets.extend(counts.into_iter().take(FACETS).map(|(name, jobs)| {
            let mut filter = filter.clone();
            narrow(&mut filter.selector, name.to_owned());
            Facet { name: name.to_owned(), jobs, address: filter.at("/jobs") }
        }));
    }
    facets
}

#[derive(Template, Serialize)]
#[template(path = "job.html")]
pub struct JobPage {
    #[serde(serialize_with = "one_as_json")]
    job: JobView,
    explanation: Explanation,
    attempts: Vec<Attempt>,
    #[serde(skip)]
    history: Vec<StatusChange>,
    /// Whether whole logs are kept.
    logs: bool,
    #[serde(skip)]
    live: Option<OutputChunk>,
    files: Option<JobFiles>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    panda_files: Vec<panda::FileRow>,
    #[serde(skip)]
    panda_lines: Vec<(&'static str, String)>,
    typed: Option<Payload>,
    #[serde(skip)]
    tasks: TaskNames,
}

/// What a worker did with the job.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct Attempt {
    number: u32,
    worker: String,
    sent_ms: u64,
    /// 0: the attempt never ran.
    started_ms: u64,
    /// 0: the attempt has not ended.
    ended_ms: u64,
    state: String,
    reason: String,
}

pub async fn one(visit: &Visit<'_>, id: u64) -> Result<JobPage, PageError> {
    let (job, explanation) = tokio::try_join!(visit.job(id), visit.explain(id))?;
    let (files, typed, tasks) = tokio::join!(visit.files(&job), visit.payload(&job), visit.task_names([job.task_id]));
    let (history, live) = (jobs::history(&job), visit.live_output(&job).await);
    let (attempts, logs) =
        (attempts(&history), !LogStore::of_job(&visit.client, &job).await.map_err(anyhow::Error::from)?.is_empty());
    let listed = visit.panda_files(&job).await?;
    let (panda_files, panda_lines) = (listed.iter().map(Into::into).collect(), panda::job_lines(&listed, FILES));
    Ok(JobPage {
        job,
        explanation,
        attempts,
        history,
        logs,
        live,
        files: files?,
        panda_files,
        panda_lines,
        typed: typed?,
        tasks,
    })
}

/// The whole output of an attempt, as text.
pub async fn log(visit: &Visit<'_>, ask: &PageRequest, id: u64) -> Result<Response, PageError> {
    // Those who may read a job's body may read its output.
    let job = visit.client.job_with_body(id).await?;
    let missing = |text: String| PageError::new(StatusCode::NOT_FOUND, text);
    let stores = LogStore::of_job(&visit.client, &job).await.map_err(anyhow::Error::from)?;
    let attempt = ask.field("attempt").parse().unwrap_or(job.attempt);
    let log = LogStore::open_any(&stores, &job, attempt).await.map_err(|error| missing(error.to_string()))?;
    let log = log.ok_or_else(|| missing(format!("the queue of job {id} does not store logs")))?;
    let parts = futures::stream::try_unfold(File::from_std(log), async |mut log| {
        let mut part = BytesMut::with_capacity(LOG_PART);
        Ok::<_, io::Error>((log.read_buf(&mut part).await? > 0).then(|| (part.freeze(), log)))
    });
    let headers: [(HeaderName, &str); 4] = [
        (CONTENT_TYPE, "text/plain; charset=utf-8"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, "default-src 'none'"),
        (CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, Body::from_stream(parts)).into_response())
}

/// The attempts in a job's log.
fn attempts(log: &[StatusChange]) -> Vec<Attempt> {
    let mut attempts: Vec<Attempt> = Vec::new();
    for row in log {
        let current = attempts.last_mut().filter(|attempt| attempt.ended_ms == 0);
        let state = row.state.parse::<JobState>().ok();
        match (state, current) {
            (Some(JobState::Sent), _) => attempts.push(Attempt {
                number: row.attempt,
                worker: row.who.clone(),
                sent_ms: row.time_ms,
                state: row.state.clone(),
                ..Attempt::default()
            }),
            (Some(state), Some(attempt)) => {
                if state == JobState::Running {
                    attempt.started_ms = row.time_ms;
                } else if !state.is_leased() {
                    (attempt.ended_ms, attempt.reason) = (row.time_ms, row.reason.clone());
                }
                attempt.state.clone_from(&row.state);
            }
            _ => {}
        }
    }
    attempts
}

/// A part of the drawing of a job's life.
pub struct Span<'a> {
    from: u64,
    length: u64,
    class: &'a str,
    text: String,
}

impl JobPage {
    /// All that is kept of an attempt. Of those that version 0.2 has stored, only the job's log tells.
    fn kept(&self, attempt: &Attempt) -> Option<&moso_proto::v1::Attempt> {
        self.job.attempts.iter().find(|kept| kept.number == attempt.number)
    }

    fn notes(&self) -> Vec<String> {
        moso_data::outputs::Outputs::decode(&self.job.details).notes
    }

    /// The time from the job's creation until its end or now.
    fn life_ms(&self) -> u64 {
        let end = if self.job.ended_ms > 0 { self.job.ended_ms } else { text::now_ms() };
        end.saturating_sub(self.job.created_ms).max(1)
    }

    fn spans(&self) -> Vec<Span<'_>> {
        let life_ms = self.life_ms();
        let spans = self.attempts.iter().map(|attempt| {
            let Attempt { number, worker, sent_ms, ended_ms, state, .. } = attempt;
            let end = if *ended_ms > 0 { *ended_ms } else { text::now_ms() };
            // A short attempt must be visible.
            let length = end.saturating_sub(*sent_ms).max(life_ms / 200).clamp(1, life_ms);
            let from = sent_ms.saturating_sub(self.job.created_ms).min(life_ms - length);
            Span { from, length, class: state, text: format!("Attempt {number} on {worker}: {state}") }
        });
        spans.collect()
    }
}

fn one_as_json<S: Serializer>(job: &JobView, out: S) -> Result<S::Ok, S::Error> {
    jobs::to_json(job).serialize(out)
}

pub fn as_json<S: Serializer>(list: &[JobView], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(list.iter().map(jobs::to_json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_follow_from_the_log() {
        let row = |time_ms, attempt, state: &str, who: &str| StatusChange {
            time_ms,
            attempt,
            state: state.into(),
            who: who.into(),
            ..StatusChange::default()
        };
        let log = [
            row(1, 0, "defined", "ann"),
            row(2, 1, "activated", "moso"),
            row(3, 1, "sent", "wn1"),
            row(4, 1, "running", "wn1"),
            row(9, 1, "failed", "wn1"),
            row(9, 1, "activated", "moso"),
            row(12, 2, "sent", "wn2"),
        ];
        let found = attempts(&log);
        let times: Vec<_> = found.iter().map(|a| (a.number, a.sent_ms, a.started_ms, a.ended_ms)).collect();
        assert_eq!(times, [(1, 3, 4, 9), (2, 12, 0, 0)]);
        assert_eq!((found[0].state.as_str(), found[1].worker.as_str()), ("failed", "wn2"));
    }
}
