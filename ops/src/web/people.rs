//! Users and shares: who uses how much, and who gets less than their part.

use super::chart::Chart;
use super::failures::{FEW, FailedJobs};
use super::filter::Filter;
use super::{PageError, PageRequest, Visit, show};
use crate::format::limits::{jobs_of, obstacles};
use crate::format::shares::{self, Part, parts, usage};
use askama::Template;
use moso_history::Group;
use moso_proto::object::{EVERYBODY, Limits, Subject, User, kind};
use moso_proto::v1::{CountRequest, LiveCount, TaskView};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Rows in lists.
const USERS: usize = 200;
const TASKS: u32 = 20;
const BELOW: usize = 50;

#[derive(Template, Serialize)]
#[template(path = "users.html")]
pub struct Users {
    line: String,
    users: Vec<Row>,
    more: usize,
}

#[derive(Serialize)]
struct Row {
    name: String,
    live: LiveCount,
    limits: Limits,
    stopped_by: Vec<String>,
}

async fn user_objects(visit: &Visit<'_>) -> Result<BTreeMap<String, User>, PageError> {
    Ok(visit.objects(kind::USER).await?.into_iter().collect())
}

pub async fn users(visit: &Visit<'_>, ask: &PageRequest) -> Result<Users, PageError> {
    let line = ask.field("q").trim().to_owned();
    let live = visit.count_live(CountRequest { by_owner: true, ..CountRequest::default() }).await?;
    let all = user_objects(visit).await?;
    let with_jobs: BTreeSet<&str> = live.iter().map(|live| live.owner.as_str()).collect();
    let others = all.keys().map(String::as_str).filter(|name| *name != EVERYBODY && !with_jobs.contains(name));
    let users =
        live.iter().map(|live| (&*live.owner, live.clone())).chain(others.map(|name| (name, LiveCount::default())));
    let row = |(name, live): (&str, _)| Row {
        name: name.to_owned(),
        live,
        limits: Limits::of(name, &all),
        stopped_by: Vec::new(),
    };
    let mut users: Vec<Row> = users.map(row).collect();
    users.retain(|user| {
        !Subject::of_key(&user.name).is_limit() && user.name.to_lowercase().contains(&line.to_lowercase())
    });
    let more = users.len().saturating_sub(USERS);
    users.truncate(USERS);
    for row in &mut users {
        if Subject::of_key(&row.name).is_group() {
            let count = CountRequest { selector: Some(jobs_of(&row.name)), ..CountRequest::default() };
            row.live = visit.count_live(count).await?.into_iter().next().unwrap_or_default();
        }
        row.stopped_by = obstacles(&row.limits, &row.live);
    }
    Ok(Users { line, users, more })
}

#[derive(Template, Serialize)]
#[template(path = "user.html")]
pub struct UserPage {
    name: String,
    live: Vec<LiveCount>,
    total: LiveCount,
    limits: Limits,
    stopped_by: Vec<String>,
    /// Whether these are the default limits, because the user has none of their own.
    common: bool,
    day: Option<Chart>,
    failures: FailedJobs,
    tasks: Vec<TaskView>,
}

pub async fn user(visit: &Visit<'_>, name: &str) -> Result<UserPage, PageError> {
    if name.is_empty() {
        return Err(PageError::bad_request("specify a user, for example /user?name=ann"));
    }
    let selector = jobs_of(name);
    let count =
        CountRequest { selector: Some(selector.clone()), by_queue: true, by_share: true, ..CountRequest::default() };
    let (live, (tasks, _)) = tokio::try_join!(visit.count_live(count), visit.newest_tasks(selector.clone(), TASKS))?;
    let all = user_objects(visit).await?;
    let (limits, common) = (Limits::of(name, &all), !all.contains_key(name));
    let filter = Filter::from(selector);
    let mut total = LiveCount::default();
    live.iter().for_each(|row| total += row);
    Ok(UserPage {
        stopped_by: obstacles(&limits, &total),
        total,
        live,
        limits,
        common,
        day: visit.day(&filter).await?,
        failures: visit.failed_jobs(&filter, FEW).await?,
        tasks,
        name: name.to_owned(),
    })
}

#[derive(Template, Serialize)]
#[template(path = "shares.html")]
pub struct Shares {
    shares: Vec<Part>,
    /// Users whose jobs wait and who have fewer cores than others of their share.
    below: Vec<Below>,
}

#[derive(Debug, Serialize)]
struct Below {
    live: LiveCount,
    /// The user's fair share of the cores, among the share's users who want some.
    part: u64,
}

pub async fn shares(visit: &Visit<'_>) -> Result<Shares, PageError> {
    let targets = visit.objects(kind::SHARE).await?;
    let live = visit.count_live(shares::count()).await?;
    let week = visit.history_sums(&shares::week()).await?.map(|groups| {
        let cpu = |(group, sum): &Group| (group[0].clone(), sum.cpu_ms);
        groups.iter().map(cpu).collect()
    });
    let below = below(&live);
    Ok(Shares { shares: parts(targets, &live, week), below })
}

fn below(live: &[LiveCount]) -> Vec<Below> {
    let wants = |count: &&LiveCount| count.startable() + count.running > 0;
    let mut shares: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for count in live.iter().filter(wants) {
        let (cores, users) = shares.entry(&count.share).or_default();
        (*cores, *users) = (*cores + usage(count), *users + 1);
    }
    let part = |count: &LiveCount| shares.get(&*count.share).map_or(0, |(cores, users)| cores / users);
    let below = live.iter().filter(|count| count.startable() > 0 && usage(count) < part(count));
    let mut below: Vec<Below> = below.map(|count| Below { part: part(count), live: count.clone() }).collect();
    below.sort_by_key(|below| usage(&below.live) * 1_000 / below.part);
    below.truncate(BELOW);
    below
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(share: &str, owner: &str, ready: u64, cores: u64) -> LiveCount {
        LiveCount { share: share.into(), owner: owner.into(), ready, running: cores, cores, ..LiveCount::default() }
    }

    #[test]
    fn users_below_their_part_are_found() {
        let live = [count("A", "ann", 5, 10), count("A", "bob", 5, 30), count("B", "cid", 0, 60)];
        let below: Vec<_> = below(&live).into_iter().map(|below| (below.live.owner, below.part)).collect();
        assert_eq!(below, [("ann".to_owned(), 20)]);
    }
}
