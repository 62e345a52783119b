//! Sums of the history of ended jobs, as pages need them: kept for a while, so that many readers cost no more than one.

use super::chart::{Chart, Series};
use super::failed::{COLUMNS, Failed};
use super::{PageError, Visit};
use crate::format::text;
use anyhow::Result;
use axum::http::StatusCode;
use moso_history::{DAY, HOUR, History, MINUTE, Query, Sum, period_name};
use std::collections::HashMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Sums are made again when they are this old, or ten times as old as they took to make.
const FRESH: Duration = Duration::from_secs(10);
const PAUSE: u32 = 10;
/// Older sums are still shown while new ones are made, up to this many times that age.
const STALE: u32 = 10;
/// Maximum time for which a chart has a bar for each hour.
const HOURS: Duration = Duration::from_secs(3 * 86_400);
/// And one for each minute.
const MINUTES: Duration = Duration::from_secs(2 * 3_600);

/// Groups of ended jobs, and when they were summed up.
pub struct Groups {
    pub at_ms: u64,
    groups: Vec<(Vec<String>, Sum)>,
    failed: OnceLock<Vec<Failed>>,
}

impl Groups {
    fn new(at_ms: u64, groups: Vec<(Vec<String>, Sum)>) -> Groups {
        Groups { at_ms, groups, failed: OnceLock::new() }
    }

    /// The groups as failures, if the query was by [`COLUMNS`].
    pub fn failed(&self) -> &[Failed] {
        let failed = self.groups.iter().filter(|(_, sum)| sum.failures > 0);
        self.failed.get_or_init(|| failed.map(|(group, sum)| Failed::of(group, *sum)).collect())
    }
}

impl Deref for Groups {
    type Target = [(Vec<String>, Sum)];

    fn deref(&self) -> &Self::Target {
        &self.groups
    }
}

#[derive(Clone)]
struct Known {
    made: Instant,
    fresh: Duration,
    /// Whether newer sums are being made.
    renewed: Arc<AtomicBool>,
    groups: Arc<Groups>,
}

pub struct HistoryCache {
    /// `None`: the cluster's folder, if it is on this machine.
    source: Option<History>,
    known: Mutex<HashMap<Query, Known>>,
    /// A query uses all cores, so only two run at a time: one over a day or less, and a longer one.
    turns: [tokio::sync::Mutex<()>; 2],
    /// Why the bucket could not be read.
    error: Mutex<String>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl HistoryCache {
    pub fn new(location: Option<PathBuf>) -> Result<Self> {
        let source = location.map(History::open).transpose()?;
        Ok(HistoryCache { source, known: Mutex::default(), turns: Default::default(), error: Mutex::default() })
    }

    pub fn error(&self) -> String {
        lock(&self.error).clone()
    }

    /// The folder with the files that a question needs. `None`: there is none.
    async fn folder(&self, of_cluster: PathBuf, query: &Query) -> Option<PathBuf> {
        let folder = match &self.source {
            None => of_cluster,
            Some(history) => {
                let fetched = history.fetch(query).await;
                *lock(&self.error) = fetched.map_or_else(|error| error.to_string(), |()| String::new());
                history.folder().to_owned()
            }
        };
        Some(folder).filter(|folder| folder.is_dir())
    }

    /// Sums that are not too old. `None`: there is no history.
    async fn sums(self: &Arc<Self>, of_cluster: PathBuf, query: &Query) -> Result<Option<Arc<Groups>>> {
        let known = lock(&self.known).get(query).cloned();
        let Some(known) = known.filter(|known| known.made.elapsed() < known.fresh * STALE) else {
            return self.make(of_cluster, query).await;
        };
        if known.made.elapsed() > known.fresh && !known.renewed.swap(true, Ordering::Relaxed) {
            let (history_cache, query) = (self.clone(), query.clone());
            tokio::spawn(async move { history_cache.make(of_cluster, &query).await.map(drop) });
        }
        Ok(Some(known.groups))
    }

    async fn make(&self, of_cluster: PathBuf, query: &Query) -> Result<Option<Arc<Groups>>> {
        let _turn = self.turns[usize::from(query.since > DAY)].lock().await;
        // Another visitor may have run the same query meanwhile.
        let known = lock(&self.known).get(query).cloned();
        if let Some(known) = known.filter(|known| known.made.elapsed() < known.fresh) {
            return Ok(Some(known.groups));
        }
        let (made, at_ms) = (Instant::now(), text::now_ms());
        let Some(folder) = self.folder(of_cluster, query).await else { return Ok(None) };
        let asked = query.clone();
        let work = move || {
            let groups = Groups::new(at_ms, asked.run(&folder)?);
            if asked.by.first().is_some_and(|column| column == COLUMNS[0]) {
                // Computed here, so that no reader waits for it.
                groups.failed();
            }
            anyhow::Ok(groups)
        };
        let groups = tokio::task::spawn_blocking(work).await??;
        let (groups, fresh) = (Arc::new(groups), FRESH.max(made.elapsed() * PAUSE));
        let mut known = lock(&self.known);
        known.retain(|_, known| known.made.elapsed() < known.fresh * STALE);
        known.insert(query.clone(), Known { made, fresh, renewed: Arc::default(), groups: groups.clone() });
        Ok(Some(groups))
    }
}

/// Asks about all queues and users instead of one, so that the readers of different pages share the answer. Also
/// returns which values of which columns are wanted.
fn widened(query: &Query) -> (Query, Vec<(usize, String)>) {
    let (mut wide, mut wanted) = (query.clone(), Vec::new());
    if query.since <= DAY {
        for (column, value) in wide.only.extract_if(.., |(column, _)| ["queue", "owner"].contains(&column.as_str())) {
            let at = wide.by.iter().position(|by| *by == column).unwrap_or_else(|| {
                wide.by.push(column);
                wide.by.len() - 1
            });
            wanted.push((at, value));
        }
    }
    (wide, wanted)
}

impl Visit<'_> {
    /// `None`: there is no history on this machine.
    pub async fn history_sums(&self, query: &Query) -> Result<Option<Arc<Groups>>, PageError> {
        let mut columns = query.by.iter().chain(query.only.iter().map(|(column, _)| column));
        if !self.own && columns.any(|column| column == "error" || column == "log_url") {
            let text = "only a job's owner can see its error messages and log URLs: use the error_source and \
             error_code columns instead";
            return Err(PageError::new(StatusCode::FORBIDDEN, text));
        }
        let (wide, wanted) = widened(query);
        let groups = self.history_cache.sums(self.cluster().await?.history.into(), &wide).await?;
        if wanted.is_empty() {
            return Ok(groups);
        }
        let Some(groups) = groups else { return Ok(None) };
        let fits = |group: &[String]| wanted.iter().all(|(at, value)| group[*at] == *value);
        let parts = groups.iter().filter(|(group, _)| fits(group));
        let parts = parts.map(|(group, sum)| (group[..query.by.len()].to_vec(), *sum)).collect();
        Ok(Some(Arc::new(Groups::new(groups.at_ms, parts))))
    }

    /// The same groups with bars as fine as their age allows, so that a young cluster fills a chart. Also returns the time
    /// that they cover. The first column of the query is its [`step`].
    pub async fn finest(&self, query: &Query, groups: Arc<Groups>) -> Result<(Arc<Groups>, Duration), PageError> {
        let (mut found, now_ms) = ((groups, query.since), text::now_ms());
        for (since, period, column) in [(HOURS, HOUR, "hour"), (MINUTES, MINUTE, "minute")] {
            let coarse = if period == HOUR { DAY } else { HOUR };
            let first = period_name(now_ms.saturating_sub(since.as_millis() as u64), coarse);
            let is_young = query.since <= since || found.0.iter().all(|(group, _)| group[0] > first);
            if !is_young {
                break;
            }
            let mut finer = query.clone().since(since.min(query.since));
            finer.by[0] = column.into();
            if finer.by != query.by
                // The cache may still hold the finer answer from before the first job ended.
                && let Some(groups) = self.history_sums(&finer).await?.filter(|groups| !groups.is_empty())
            {
                found = (groups, finer.since);
            }
        }
        Ok(found)
    }

    /// How the jobs of the last day ended. `None`: there is no history, or nothing ended.
    pub async fn day(&self, only: &[(String, String)]) -> Result<Option<Chart>, PageError> {
        let query = Query::by(["hour", "state"]).only_all(only.to_vec()).since(DAY);
        let Some(groups) = self.history_sums(&query).await?.filter(|groups| !groups.is_empty()) else {
            return Ok(None);
        };
        let (groups, since) = self.finest(&query, groups).await?;
        let mut series = over_time(&groups, since, |sum| sum.jobs as f64);
        series.sort_by_key(|series| series.name != "finished");
        series.iter_mut().for_each(|series| series.class.clone_from(&series.name));
        Ok(Some(chart("Jobs that ended in the last 24 hours".into(), series, &groups, since)))
    }
}

/// The history's column for the times in a table of this length.
pub fn step(since: Duration) -> &'static str {
    if since <= HOURS { "hour" } else { "day" }
}

/// The time of one bar in a chart of this length, and its name.
fn bar(since: Duration) -> (Duration, &'static str) {
    match step(since) {
        _ if since <= MINUTES => (MINUTE, "minute"),
        "hour" => (HOUR, "hour"),
        day => (DAY, day),
    }
}

/// All bars in this time, as groups name them.
pub fn times(since: Duration) -> Vec<String> {
    let (step, now) = (bar(since).0, text::now_ms());
    let length = step.as_millis() as u64;
    let first = now.saturating_sub(since.as_millis() as u64) / length;
    (first..=now / length).map(|at| period_name(at * length, step)).collect()
}

/// A chart from its first bar until its groups were summed up.
pub fn chart(title: String, series: Vec<Series>, groups: &Groups, since: Duration) -> Chart {
    let title = format!("{title}, per {}", bar(since).1);
    Chart::over_time(title, series, &times(since), text::time(groups.at_ms)[11..].to_owned())
}

/// A series for each group, whose first column must be the time. The largest comes first.
pub fn over_time(groups: &[(Vec<String>, Sum)], since: Duration, value: impl Fn(&Sum) -> f64) -> Vec<Series> {
    let times = times(since);
    let places: HashMap<&str, usize> = times.iter().enumerate().map(|(at, time)| (time.as_str(), at)).collect();
    let mut all: HashMap<String, Vec<f64>> = HashMap::new();
    for (group, sum) in groups {
        let Some(&at) = places.get(group[0].as_str()) else { continue };
        all.entry(group[1..].join(" · ")).or_insert_with(|| vec![0.0; times.len()])[at] += value(sum);
    }
    let series = |(name, values)| Series { name, class: String::new(), values };
    let mut all: Vec<Series> = all.into_iter().map(series).collect();
    let size = |series: &Series| series.values.iter().sum::<f64>();
    all.sort_by(|a, b| size(b).total_cmp(&size(a)).then_with(|| a.name.cmp(&b.name)));
    all
}
