//! `moso user`: the jobs and limits of users and groups.

mod offboard;
mod set;

use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::limits::{jobs_of, obstacles};
use crate::format::text;
use anyhow::Result;
use clap::{Args, Subcommand};
use moso_client::Client;
use moso_history::{DAY, Query};
use moso_proto::history::column;
use moso_proto::object::{self, Limits, Subject, kind};
use moso_proto::v1::{CountRequest, LiveCount, Selector};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct User {
    /// Show the jobs and usage of this user or group:NAME, and what is blocking the jobs.
    #[arg(required = true)]
    name: Option<String>,
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Change the settings of a user, or of a group as a whole (`group:NAME`).
    ///
    /// Limits (0 means unlimited): max_running (jobs assigned to workers), max_cores (cores used by those jobs),
    /// max_gpus (GPUs used by those jobs), max_live (jobs that have not ended), calls_per_s and jobs_per_s (per node),
    /// max_priority (0 means 1000). Access: banned=true (cannot start jobs), locked=true (no access at all),
    /// tokens_from_s (Unix time in seconds; tokens created earlier are revoked). Fair share: share (the assigned
    /// share), shares (additional shares that they may use), usage_factor (multiplier applied to their usage when
    /// scheduling between users). Workers: own_workers (queues in which they may run workers for their own jobs, or `*`).
    ///
    /// A field that is not set, or is cleared with KEY=, is inherited from the user `*` or the group `group:*`. Use
    /// `label:NAME` to set the share for jobs with that label.
    Set {
        name: String,
        #[arg(required = true, value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
        /// Change nothing, but show whose limits would change, and what would stop their jobs.
        #[arg(long)]
        dry_run: bool,
    },
    /// Lock out a person who leaves, revoke their tokens and those of their workers, and end their schedules.
    Offboard {
        name: String,
        /// Change nothing, but show what would end.
        #[arg(long)]
        dry_run: bool,
    },
    /// List users that have limits.
    List,
}

impl User {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        if let Some(Change::Set { fields, .. }) = &self.change {
            set::warn_of_share(client, fields, out).await?;
        }
        match (&self.change, self.name) {
            (Some(Change::Offboard { name, dry_run }), _) => return offboard::run(client, name, *dry_run, out).await,
            (None, Some(name)) => return show(client, &name, out).await,
            (Some(Change::Set { name, fields, dry_run: true }), _) => {
                return set::preview(client, name, fields, out).await;
            }
            (Some(Change::Set { name, fields, .. }), _) => set::set(client, name, fields).await?,
            _ => {}
        }
        let all = objects(client).await?;
        let names = all.keys().map(String::as_str).filter(|name| !Subject::of_key(name).is_limit());
        let users: Vec<(&str, Limits)> = names.map(|name| (name, Limits::of(name, &all))).collect();
        let rows: Vec<_> = users
            .iter()
            .map(|(name, user)| {
                let mut row = serde_json::to_value(user).unwrap_or_default();
                row["name"] = json!(name);
                row
            })
            .collect();
        out.show(&rows, |_| render(&users))
    }
}

fn render(users: &[(&str, Limits)]) -> String {
    let mut table = Table::new([
        "USER",
        "MAX RUNNING",
        "MAX CORES",
        "MAX GPUS",
        "MAX LIVE",
        "CALLS/S",
        "JOBS/S",
        "MAX PRIO",
        "SHARE",
        "BANNED",
        "OWN WORKERS",
        "INHERITS",
    ]);
    for (name, user) in users {
        let banned = match (user.locked, user.banned) {
            (true, _) => "locked",
            (false, true) => "yes",
            (false, false) => "",
        };
        let [calls, jobs, priority] =
            [user.calls_per_s, user.jobs_per_s, user.max_priority].map(u64::from).map(text::some);
        let [running, cores, gpus, live] =
            [user.max_running, user.max_cores, user.max_gpus, user.max_live].map(text::some);
        let (shares, inherits) = (shares(user), user.inherited.join(" "));
        table.row([
            name,
            &running,
            &cores,
            &gpus,
            &live,
            &calls,
            &jobs,
            &priority,
            &shares,
            &banned,
            &user.own_workers.join(","),
            &inherits,
        ]);
    }
    table.without_empty("OWN WORKERS").render()
}

/// The assigned share, and after a plus each further one.
fn shares(limits: &Limits) -> String {
    let further: String = limits.shares.iter().map(|share| format!(" +{share}")).collect();
    format!("{}{further}", limits.share).trim_start().to_owned()
}

/// The objects of all users and groups, by name.
pub async fn objects(client: &Client) -> Result<BTreeMap<String, object::User>> {
    Ok(client.find_objects(kind::USER).await?.into_iter().collect())
}

async fn live(client: &Client, selector: Selector) -> Result<LiveCount> {
    let count = CountRequest { selector: Some(selector), ..CountRequest::default() };
    Ok(client.count_live(count).await?.into_iter().next().unwrap_or_default())
}

#[derive(Serialize)]
struct Shown {
    name: String,
    live: LiveCount,
    limits: Limits,
    /// CPU hours of jobs that ended in the last day, week and month. Absent: there is no history on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_hours: Option<[f64; 3]>,
    stopped_by: Vec<String>,
}

async fn show(client: &Client, name: &str, out: &Output) -> Result<()> {
    let (live, limits) = (live(client, jobs_of(name)).await?, Limits::of(name, &objects(client).await?));
    let (by, whose) = match Subject::of_key(name) {
        Subject::Group(group) => (column::WORKING_GROUP, group),
        _ => (column::OWNER, name),
    };
    let history = client.cluster().await?.history;
    let cpu_hours = match Path::new(&history) {
        folder if !folder.is_dir() => None,
        folder => {
            let mut hours = [0.0; 3];
            for (hours, days) in hours.iter_mut().zip([1, 7, 30]) {
                let query = Query::default().only(by, whose).since(DAY * days);
                *hours = query.run(folder)?.iter().map(|(_, sum)| sum.cpu_ms).sum::<u64>() as f64 / 3_600_000.0;
            }
            Some(hours)
        }
    };
    let shown = Shown { name: name.to_owned(), stopped_by: obstacles(&limits, &live), live, limits, cpu_hours };
    out.show(&shown, |shown| {
        let Shown { live, limits, .. } = shown;
        let mut lines = vec![
            format!("user {}", shown.name),
            format!(
                "  jobs      {} running on {}{}, {} ready, {} deferred",
                live.running,
                text::cores(live.cores),
                with_gpus(live.gpus),
                live.ready,
                live.deferred()
            ),
        ];
        if let Some([day, week, month]) = shown.cpu_hours {
            lines.push(format!("  CPU time  {day:.1} h in a day, {week:.1} h in 7 days, {month:.1} h in 30 days"));
        }
        let most = |limit: u64| if limit == 0 { "any number".to_owned() } else { limit.to_string() };
        let priority = if limits.max_priority == 0 { 1_000 } else { limits.max_priority };
        let [running, live] = [limits.max_running, limits.max_live].map(most);
        let cores = if limits.max_cores > 0 { format!(" on {}", text::cores(limits.max_cores)) } else { String::new() };
        let gpus = with_gpus(limits.max_gpus);
        lines.push(format!("  may have  {running} running{cores}{gpus}, {live} in total, priority up to {priority}"));
        let factor = if limits.usage_factor > 0.0 { format!("{} times", limits.usage_factor) } else { String::new() };
        let workers = match &limits.own_workers[..] {
            [] => String::new(),
            queues => format!("may run their own in {}", queues.join(", ")),
        };
        let more = [
            ("shares  ", shares(limits)),
            ("workers ", workers),
            ("counts  ", factor),
            ("inherits", limits.inherited.join(", ")),
        ];
        lines.extend(more.iter().filter(|(_, text)| !text.is_empty()).map(|(what, text)| format!("  {what}  {text}")));
        lines.extend(shown.stopped_by.iter().map(|reason| format!("  stopped   {reason}")));
        lines.join("\n")
    })
}

fn with_gpus(gpus: u64) -> String {
    if gpus > 0 { format!(" with {}", text::counted(gpus, "GPU")) } else { String::new() }
}
