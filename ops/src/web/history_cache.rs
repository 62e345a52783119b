//! Sums of the history of ended jobs, as pages need them: kept for a while, so that many readers cost no more than one.

use super::cache::{Cache, at_least};
use super::chart::{Chart, Series};
use super::filter::{Filter, rows};
use super::{PageError, Visit, show};
use crate::format::text;
use moso_history::{DAY, Group, HOUR, History, MINUTE, Query, Sum, period_name};
use moso_proto::history::column;
use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Sums are made again when they are this old.
const FRESH: Duration = Duration::from_secs(10);
/// Maximum time for which a chart has a bar for each hour.
const HOURS: Duration = Duration::from_secs(3 * 86_400);
/// And one for each minute.
const MINUTES: Duration = Duration::from_secs(2 * 3_600);
/// Maximum number of jobs that are read to find out whose error messages a visitor may see.
const PROBES: usize = 100;
/// The columns on which that depends.
const ACCOUNT: [&str; 2] = [column::OWNER, column::WORKING_GROUP];

/// Groups of ended jobs, and when they were summed up.
pub struct Groups {
    pub at_ms: u64,
    /// Why newer files could not be fetched from the bucket. Empty: they were.
    pub error: String,
    groups: Vec<Group>,
}

impl Deref for Groups {
    type Target = [Group];

    fn deref(&self) -> &[Group] {
        &self.groups
    }
}

pub struct HistoryCache {
    /// `None`: the cluster's folder, if it is on this machine.
    source: Option<History>,
    sums: Cache,
    /// A query uses all cores, so only two run at a time: one over a day or less, and a longer one.
    turns: [tokio::sync::Mutex<()>; 2],
}

impl HistoryCache {
    pub fn new(location: Option<PathBuf>) -> anyhow::Result<Self> {
        let source = location.map(History::open).transpose()?;
        Ok(HistoryCache { source, sums: Cache::new(), turns: Default::default() })
    }

    /// `None`: there is no history.
    async fn run(&self, mut folder: PathBuf, query: Query) -> Result<Option<Arc<Groups>>, PageError> {
        let _turn = self.turns[usize::from(query.since > DAY)].lock().await;
        let (at_ms, mut error) = (text::now_ms(), String::new());
        if let Some(history) = &self.source {
            error = history.fetch(&query).await.err().map(|error| error.to_string()).unwrap_or_default();
            folder = history.folder().to_owned();
        }
        if !folder.is_dir() {
            return Ok(None);
        }
        let groups = tokio::task::spawn_blocking(move || query.run(&folder)).await.map_err(anyhow::Error::new)?;
        Ok(Some(Arc::new(Groups { at_ms, error, groups: groups.map_err(anyhow::Error::new)? })))
    }
}

/// The values of a group as a row. `columns` are those by which it was grouped.
pub fn row_of(columns: &[impl AsRef<str>], values: &[String]) -> impl rows::Row {
    move |name: &str| {
        columns.iter().position(|column| column.as_ref() == name).map(|at| values[at].clone()).unwrap_or_default()
    }
}

/// The filter's conditions on single columns, each with the values that it allows.
fn conditions(filter: &Filter) -> Vec<(&str, BTreeSet<String>)> {
    let (selector, code) = (&filter.selector, filter.error_code().map(|code| code.to_string()).unwrap_or_default());
    let texts = [
        (column::QUEUE, &selector.queue),
        (column::OWNER, &selector.owner),
        (column::WORKING_GROUP, &selector.group),
        (column::SHARE, &selector.share),
        (column::LABEL, &selector.label),
        (column::KIND, &filter.kind),
        (column::ERROR_CODE, &code),
    ];
    let texts = texts.into_iter().chain(filter.columns.iter().map(|(name, value)| (name.as_str(), value)));
    let mut all: Vec<_> =
        texts.filter(|(_, value)| !value.is_empty()).map(|(name, value)| (name, [value.clone()].into())).collect();
    for (name, ids) in [(column::JOB, &selector.jobs[..]), (column::TASK, filter.tasks())] {
        all.extend((!ids.is_empty()).then(|| (name, ids.iter().map(u64::to_string).collect())));
    }
    if !selector.states.is_empty() || filter.names_error() {
        let ended = filter.states().into_iter().filter(|state| state.is_final());
        all.push((column::STATE, ended.map(|state| state.to_string()).collect()));
    }
    all
}

fn searches_messages(filter: &Filter) -> bool {
    !filter.failure.is_empty() || !filter.error.is_empty() && filter.error_code().is_none()
}

/// The query from whose groups those of the filter follow. It has a column for each condition that it does not apply.
fn query(filter: &Filter, by: &[&str], since: Duration) -> Result<Query, PageError> {
    // The history's groups keep only short numbers, which are mostly codes.
    let is_lost = |word: &&str| {
        word.contains(|c: char| c.is_ascii_digit()) && (word.len() > 3 || word.contains(char::is_alphabetic))
    };
    let mut words = filter.error.split(|c: char| !c.is_alphanumeric());
    if let Some(word) = words.find(is_lost).filter(|_| filter.error_code().is_none()) {
        return Err(PageError::bad_request(format!(
            "the history cannot be searched for {word:?}, because it groups messages without their words that have \
             digits: write # in its place, or search on the Jobs or Failures page"
        )));
    }
    let (mut query, mut columns) = (Query::default().since(since), by.to_vec());
    for (name, values) in conditions(filter) {
        // The pages of all queues and users share the answer for the last day.
        let is_shared = since <= DAY && [column::QUEUE, column::OWNER].contains(&name);
        match values.first().filter(|_| values.len() == 1 && !is_shared) {
            Some(value) => query = query.only(name, value),
            None => columns.push(name),
        }
    }
    columns.extend(filter.error_code().map(|_| column::ERROR_CODE));
    columns.extend((!filter.worker.is_empty()).then_some(column::WORKER));
    if searches_messages(filter) || by.contains(&column::ERROR) {
        columns.extend(rows::OF_ERROR.into_iter().chain(ACCOUNT));
    }
    query.by = BTreeSet::from_iter(columns).into_iter().map(str::to_owned).collect();
    Ok(query)
}

/// Sums up those groups of the [`query`] that match the filter. Messages count as empty unless the visitor `may_read`
/// those of the account, so that a filter cannot reveal them either.
fn narrow(all: &Groups, query: &Query, filter: &Filter, by: &[&str], may_read: impl Fn([String; 2]) -> bool) -> Groups {
    let mut wanted = conditions(filter);
    wanted.retain(|(name, _)| query.by.iter().any(|column| column == name));
    let mut sums = BTreeMap::<Vec<String>, Sum>::new();
    for (values, sum) in all.iter() {
        let whole = row_of(&query.by, values);
        let row = |name: &str| match name {
            column::ERROR if !may_read(ACCOUNT.map(&whole)) => String::new(),
            name => whole(name),
        };
        if wanted.iter().all(|(name, values)| values.contains(&row(name)))
            && filter.matches(&row)
            && (filter.failure.is_empty() || rows::failure(&row) == filter.failure)
        {
            sums.entry(by.iter().map(|name| row(name)).collect()).or_default().add(sum);
        }
    }
    let mut groups = Vec::from_iter(sums);
    groups.sort_by_key(|(_, sum)| Reverse((sum.jobs, sum.attempts)));
    Groups { at_ms: all.at_ms, error: all.error.clone(), groups }
}

impl Visit<'_> {
    /// All groups of a query, whoever asks. `None`: there is no history on this machine.
    pub async fn history_sums(&self, query: &Query) -> Result<Option<Arc<Groups>>, PageError> {
        let (cache, query, folder) = (self.history_cache.clone(), query.clone(), self.cluster().await?.history.into());
        // The query must be completed and kept even if the browser stops waiting for it.
        let sums = async move { cache.sums.get(&query, at_least(FRESH), cache.run(folder, query.clone())).await };
        tokio::spawn(Box::pin(sums)).await.map_err(anyhow::Error::new)?
    }

    /// The filter's jobs and attempts, as the visitor may see them. `None`: there is no history on this machine.
    pub async fn history(
        &self,
        filter: &Filter,
        by: &[&str],
        since: Duration,
    ) -> Result<Option<Arc<Groups>>, PageError> {
        let query = query(filter, by, since)?;
        let Some(all) = self.history_sums(&query).await? else { return Ok(None) };
        let is_private = !self.own && query.by.iter().any(|name| name == column::ERROR);
        let readable = if is_private { Some(self.readable_accounts(filter, since).await?) } else { None };
        let may_read = |account| readable.as_ref().is_none_or(|readable| readable.contains(&account));
        let groups = async { Ok(Some(Arc::new(narrow(&all, &query, filter, by, may_read)))) };
        self.history_cache.sums.get((filter, by, since, all.at_ms, &readable), at_least(FRESH), groups).await
    }

    /// The accounts whose messages the visitor may read. Only the nodes know, so this reads some failed jobs.
    async fn readable_accounts(&self, filter: &Filter, since: Duration) -> Result<BTreeSet<[String; 2]>, PageError> {
        // Which jobs these are must not depend on a message that the visitor is searching for.
        let any_error = Filter { error: String::new(), failure: String::new(), ..filter.clone() };
        let Some(failed) = any_error.only_failed() else { return Ok(BTreeSet::new()) };
        let query = query(&failed, &[column::ERROR], since)?;
        let Some(all) = self.history_sums(&query).await? else { return Ok(BTreeSet::new()) };
        let (mut probes, user) = (Vec::new(), self.client.user());
        for (values, sum) in all.iter() {
            let row = row_of(&query.by, values);
            if !row(column::ERROR).is_empty() {
                probes.push((Some(row(column::OWNER)) == user, sum.failures, sum.last_job));
            }
        }
        probes.sort_by_key(|&probe| Reverse(probe));
        let ids: Vec<u64> = probes.iter().take(PROBES).map(|&(.., job)| job).collect();
        let mut verdicts = BTreeMap::new();
        for job in self.existing_jobs(ids).await {
            let Entry::Vacant(account) = verdicts.entry([job.owner, job.group]) else { continue };
            // A list lacks the errors of a job that has been retried since.
            let errors = self.errors_of(job.job_id, job.ended_ms);
            let errors = if job.errors.is_empty() { errors.await.unwrap_or_default() } else { job.errors };
            if !errors.is_empty() {
                account.insert(errors.iter().any(|error| !error.text.is_empty()));
            }
        }
        Ok(verdicts.into_iter().filter_map(|(account, may_read)| may_read.then_some(account)).collect())
    }

    /// What a page of the history may lack with this filter.
    pub fn history_notes(&self, filter: &Filter) -> Vec<&'static str> {
        let private = "Messages are searched only for owners of whom the cluster still has a job that you may read.";
        let notes = [(!self.own && searches_messages(filter), private), (filter.has_older_tasks, show::OLDER_TASKS)];
        notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
    }

    /// Like [`history`](Self::history), with bars as fine as the groups' age allows, so that a young cluster fills a
    /// chart. Also returns the time that they cover. The first column is the [`step`] of `since`.
    pub async fn finest(
        &self,
        filter: &Filter,
        by: &[&str],
        since: Duration,
    ) -> Result<Option<(Arc<Groups>, Duration)>, PageError> {
        let Some(groups) = self.history(filter, by, since).await? else { return Ok(None) };
        let (mut found, now_ms) = ((groups, since), text::now_ms());
        for (time, coarse, name) in [(HOURS, DAY, "hour"), (MINUTES, HOUR, "minute")] {
            let first = period_name(now_ms.saturating_sub(time.as_millis() as u64), coarse);
            let is_young = since <= time || found.0.iter().all(|(group, _)| group[0] > first);
            if !is_young || found.0.is_empty() {
                break;
            }
            let (finer, time) = ([&[name], &by[1..]].concat(), time.min(since));
            // The cache may still hold the finer answer from before the first job ended.
            if let Some(groups) = self.history(filter, &finer, time).await?.filter(|groups| !groups.is_empty()) {
                found = (groups, time);
            }
        }
        Ok(Some(found))
    }

    /// How the jobs of the last day ended. `None`: there is no history, or nothing ended.
    pub async fn day(&self, filter: &Filter) -> Result<Option<Chart>, PageError> {
        let found = self.finest(filter, &["hour", column::STATE], DAY).await?;
        let Some((groups, since)) = found.filter(|(groups, _)| !groups.is_empty()) else { return Ok(None) };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::filter::parse;

    /// The owners of the matching jobs, for a visitor who may read only Ann's messages.
    fn owners(line: &str) -> Vec<String> {
        let filter = parse(line).unwrap();
        let query = query(&filter, &[column::OWNER], 7 * DAY).unwrap();
        let group = |owner: &str, state: &str| {
            let value = |name: &String| match &**name {
                column::OWNER => owner.to_owned(),
                column::STATE => state.to_owned(),
                column::ERROR_SOURCE => "exe".to_owned(),
                column::ERROR => "no calibration for #".to_owned(),
                _ => "7".to_owned(),
            };
            (query.by.iter().map(value).collect(), Sum::default())
        };
        let all =
            Groups { at_ms: 0, error: String::new(), groups: vec![group("ann", "failed"), group("bob", "closed")] };
        let found = narrow(&all, &query, &filter, &[column::OWNER], |[owner, _]| owner == "ann");
        found.iter().map(|(values, _)| values[0].clone()).collect()
    }

    #[test]
    fn a_condition_may_have_several_values() {
        assert_eq!(owners("state:failed,cancelled task:7,8"), ["ann"]);
        assert_eq!(owners("state:closed,failed error:7"), ["ann", "bob"]);
        assert!(owners("task:8,9").is_empty() && owners("state:running").is_empty());
    }

    #[test]
    fn a_filter_does_not_reveal_the_messages_of_others() {
        assert_eq!(owners("error:Calibration"), ["ann"]);
        assert_eq!(owners("failure:\"exe 7: no calibration for #\""), ["ann"]);
        assert_eq!(owners("failure:\"exe 7\""), ["bob"]);
    }

    #[test]
    fn a_word_that_the_groups_have_lost_is_refused() {
        let is_refused = |line| query(&parse(line).unwrap(), &[], DAY).is_err();
        assert_eq!(["error:run17", "error:1305", "error:\"code 137\""].map(is_refused), [true, false, false]);
    }
}
