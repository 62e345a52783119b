//! The history of ended jobs: any two columns against time, as a chart, a table and a file for spreadsheets.

use super::chart::{Chart, Series};
use super::filter::{Filter, address};
use super::history_cache::{Groups, chart, over_time, step, times};
use super::reply_cache::TaskNames;
use super::{PageError, PageRequest, Visit, show};
use crate::format::{conditions, parse};
use askama::Template;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use moso_history::{Query, Sum};
use moso_proto::history::column;
use moso_proto::pool::is_pool;
use serde::Serialize;
use serde_json::{Map, Value};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of series in a chart, one for each colour.
const SERIES: usize = 7;
/// Rows of the table.
const ROWS: usize = 200;

/// What can be shown: its name, what it is, and how it follows from a sum.
pub type Figure = (&'static str, &'static str, fn(&Sum) -> f64);
pub const FIGURES: [Figure; 8] = [
    ("jobs", "Ended jobs", |sum| sum.jobs as f64),
    ("unsuccessful", "Unsuccessful jobs", |sum| (sum.jobs - sum.finished) as f64),
    ("run_hours", "Run time in hours", |sum| sum.run_ms as f64 / 3_600_000.0),
    ("core_hours", "Core hours", |sum| sum.core_ms as f64 / 3_600_000.0),
    ("attempts", "Attempts", |sum| sum.attempts as f64),
    ("failed_attempts", "Failed attempts", |sum| sum.failed_attempts as f64),
    ("failures", "Failures", |sum| sum.failures as f64),
    ("cpu_hours", "CPU hours", |sum| sum.cpu_ms as f64 / 3_600_000.0),
];

/// Columns to choose from. The address may name others.
const COLUMNS: [&str; 17] = [
    "state",
    "queue",
    "owner",
    "share",
    "working_group",
    "label",
    "kind",
    "error",
    "error_source",
    "error_code",
    "exit_code",
    "reason",
    "worker",
    "machine",
    "task",
    "cores",
    "attempt",
];

#[derive(Default, Template, Serialize)]
#[template(path = "history.html")]
struct History {
    line: String,
    by: String,
    and: String,
    figure: &'static str,
    since: String,
    /// Why the history is missing or old.
    #[serde(rename = "trouble")]
    error: String,
    notes: Vec<&'static str>,
    /// `None`: there is no history here.
    chart: Option<Chart>,
    /// The sums over the whole time.
    #[serde(skip)]
    totals: Vec<(Vec<String>, Sum)>,
    more: usize,
    /// Those of the last jobs of these that the cluster still has.
    #[serde(skip)]
    existing: Vec<u64>,
    /// The chart's values. Each row has a time, and a value for each part.
    #[serde(skip)]
    values: Vec<(String, Vec<String>)>,
    /// A group for each day or hour, as `moso history --output json` prints them.
    groups: Vec<Map<String, Value>>,
    /// The names of the tasks among the groups.
    #[serde(skip)]
    tasks: TaskNames,
    /// The address of this page.
    #[serde(skip)]
    address: String,
}

/// How far back a page looks, such as `7d`: as the filter says, or else the page's menu.
pub fn since(filter: &Filter, ask: &PageRequest, default: &str) -> String {
    [&*filter.since, ask.field("since")].into_iter().find(|since| !since.is_empty()).unwrap_or(default).to_owned()
}

/// That time, or as long as it takes to reach a day that the filter names.
pub fn time(filter: &Filter, since: &str) -> Result<Duration, PageError> {
    let time = parse::offset(since).map_err(PageError::bad_request)?;
    Ok(time.max(conditions::reach(&filter.columns).unwrap_or_default()))
}

pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Response, PageError> {
    let by = Some(ask.field("by")).filter(|by| !by.is_empty()).unwrap_or("state");
    let and = Some(ask.field("and")).filter(|and| *and != by).unwrap_or_default();
    if !visit.own && [by, and].iter().any(|name| [column::ERROR, column::LOG_URL].contains(name)) {
        let text = "only a job's owner can see its error messages and log URLs: use the error_source and error_code \
                    columns instead";
        return Err(PageError::new(StatusCode::FORBIDDEN, text));
    }
    let filter = visit.filter(ask).await?;
    if is_pool(&filter.selector.queue) {
        let text = "the history has the queue at which each job ended: specify a single queue, or group by queue";
        return Err(PageError::bad_request(text));
    }
    let (since, line) = (since(&filter, ask, "7d"), filter.to_string());
    let time = time(&filter, &since)?;
    let &(figure, title, value) = FIGURES.iter().find(|(name, ..)| *name == ask.field("show")).unwrap_or(&FIGURES[0]);
    let columns: Vec<&str> = [step(time), by, and].into_iter().filter(|column| !column.is_empty()).collect();
    let (table, groups) = (Query::by(columns.clone()), visit.history(&filter, &columns, time).await?);
    if let Some(groups) = &groups {
        let file = |kind: &str, ending: &str, bytes: Vec<u8>| {
            let name = format!("attachment; filename=\"moso-history.{ending}\"");
            Ok(([(CONTENT_TYPE, kind), (CONTENT_DISPOSITION, name.as_str())], bytes).into_response())
        };
        if ask.fields.contains_key("csv") {
            return file("text/csv; charset=utf-8", "csv", table.csv(groups).into());
        }
        if ask.fields.contains_key("parquet") {
            let bytes = table.parquet(groups).map_err(PageError::bad_request)?;
            return file("application/vnd.apache.parquet", "parquet", bytes);
        }
    }
    let mut page = History {
        address: address("/history", [("q", &*line), ("by", by), ("and", and), ("show", figure), ("since", &since)]),
        notes: visit.history_notes(&filter),
        line,
        by: by.to_owned(),
        and: and.to_owned(),
        figure,
        since,
        ..History::default()
    };
    if let Some((groups, (fine, time))) = groups.zip(visit.finest(&filter, &columns, time).await?) {
        let (chart, values) = draw(&format!("{title} by {}", columns[1..].join(" and ")), fine, time, value);
        (page.chart, page.values, page.error) = (Some(chart), values, groups.error.clone());
        page.totals = totals(&groups);
        page.more = page.totals.len().saturating_sub(ROWS);
        page.totals.truncate(ROWS);
        let last_jobs = visit.existing_jobs(page.totals.iter().map(|(_, sum)| sum.last_job)).await;
        page.existing = last_jobs.iter().map(|job| job.job_id).collect();
        if let Some(at) = columns[1..].iter().position(|name| *name == column::TASK) {
            page.tasks = visit.task_names(page.totals.iter().filter_map(|(group, _)| group[at].parse().ok())).await;
        }
        if ask.json {
            page.groups = table.objects(&groups);
        }
    }
    ask.show(&page)
}

impl History {
    fn has_last_job(&self, sum: &Sum) -> bool {
        self.existing.contains(&sum.last_job)
    }
}

/// The columns to choose from, with the chosen one.
pub fn columns(chosen: &str) -> Vec<&str> {
    let other = Some(chosen).filter(|chosen| !chosen.is_empty() && !COLUMNS.contains(chosen));
    COLUMNS.into_iter().chain(other).collect()
}

/// The sums of all times together.
fn totals(groups: &[(Vec<String>, Sum)]) -> Vec<(Vec<String>, Sum)> {
    let mut totals: BTreeMap<&[String], Sum> = BTreeMap::new();
    groups.iter().for_each(|(group, sum)| totals.entry(&group[1..]).or_default().add(sum));
    let mut totals: Vec<_> = totals.into_iter().map(|(group, sum)| (group.to_vec(), sum)).collect();
    totals.sort_by_key(|(_, sum)| Reverse(sum.jobs));
    totals
}

/// A chart of groups whose first column is the time, and its values. The smallest series are merged.
pub fn draw(
    title: &str,
    groups: Arc<Groups>,
    since: Duration,
    value: fn(&Sum) -> f64,
) -> (Chart, Vec<(String, Vec<String>)>) {
    let mut series = over_time(&groups, since, value);
    if series.len() > SERIES {
        let rest = series.split_off(SERIES - 1);
        let mut values = vec![0.0; rest[0].values.len()];
        rest.iter().for_each(|series| series.values.iter().zip(&mut values).for_each(|(more, sum)| *sum += more));
        series.push(Series { name: format!("{} others", rest.len()), class: String::new(), values });
    }
    for (at, series) in series.iter_mut().enumerate() {
        // A state has the same colour everywhere.
        let is_state = series.name.parse::<moso_proto::JobState>().is_ok();
        series.class = if is_state { series.name.clone() } else { format!("c{at}") };
    }
    let row = |(at, time)| (time, series.iter().map(|series| number(series.values[at])).collect());
    let has_jobs = |(at, _): &(usize, String)| series.iter().any(|series| series.values[*at] > 0.0);
    let values = times(since).into_iter().enumerate().filter(has_jobs).map(row).collect();
    (chart(title.to_owned(), series, &groups, since), values)
}

fn number(value: f64) -> String {
    if value.fract() == 0.0 { format!("{value:.0}") } else { format!("{value:.1}") }
}
