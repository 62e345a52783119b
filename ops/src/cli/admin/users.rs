//! `moso user`: the jobs and limits of users.

use super::fields;
use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use anyhow::Result;
use clap::{Args, Subcommand};
use moso_client::Client;
use moso_history::{DAY, Query};
use moso_proto::history::column;
use moso_proto::object::{EVERYBODY, LIMIT, User as Limits, kind};
use moso_proto::v1::{CountRequest, LiveCount, Selector};
use serde::Serialize;
use serde_json::json;
use std::path::Path;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct User {
    /// Show this user's jobs, what they have used, and what holds them up.
    #[arg(required = true)]
    name: Option<String>,
    #[command(subcommand)]
    change: Option<Change>,
}

#[derive(Debug, Subcommand)]
enum Change {
    /// Change a user's fields. Limits, where 0 means none: max_running (jobs with workers), max_live (jobs that have
    /// not ended), calls_per_s and jobs_per_s (at each node), max_priority (0: 1000). Access: banned=true (may not
    /// submit), locked=true (may do nothing), tokens_from_s (Unix time in s; tokens created earlier are revoked).
    /// share: for jobs that name none. The user `*` sets the default for all, `group:NAME` that of a group, and
    /// `label:NAME` the share of jobs with a label.
    Set {
        name: String,
        #[arg(required = true, value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
    },
    /// List users that have limits.
    List,
}

impl User {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match (&self.change, self.name) {
            (None, Some(name)) => return show(client, &name, out).await,
            (Some(Change::Set { name, fields }), _) => set(client, name, fields).await?,
            _ => {}
        }
        let mut users = client.find_objects::<Limits>(kind::USER).await?;
        users.retain(|(name, _)| !name.starts_with(LIMIT));
        let rows: Vec<_> = users
            .iter()
            .map(|(name, user)| {
                let mut row = serde_json::to_value(user).unwrap_or_default();
                row["name"] = json!(name);
                row
            })
            .collect();
        out.show(&rows, |_| {
            let mut table =
                Table::new(["USER", "MAX RUNNING", "MAX LIVE", "CALLS/S", "JOBS/S", "MAX PRIO", "SHARE", "BANNED"]);
            for (name, user) in &users {
                let banned = match (user.locked, user.banned) {
                    (true, _) => "locked",
                    (false, true) => "yes",
                    (false, false) => "",
                };
                let rates = [user.calls_per_s, user.jobs_per_s].map(|rate| text::some(u64::from(rate)));
                let [calls, jobs] = rates;
                let [running, live, priority] =
                    [user.max_running, user.max_live, user.max_priority.into()].map(text::some);
                table.row([&name, &running, &live, &calls, &jobs, &priority, &user.share, &banned]);
            }
            table.render()
        })
    }
}

async fn set(client: &Client, name: &str, fields: &[(String, String)]) -> Result<()> {
    client
        .change_or_create_object::<_, anyhow::Error>(kind::USER, name, |user: &mut Limits| {
            let unused = [
                ("locked", json!(false)),
                ("tokens_from_s", json!(0)),
                ("calls_per_s", json!(0)),
                ("jobs_per_s", json!(0)),
                ("max_live", json!(0)),
                ("max_priority", json!(0)),
                ("share", json!("")),
            ];
            *user = fields::assign_also(user, &unused, fields)?;
            Ok(())
        })
        .await?;
    Ok(())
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

/// A user's own limits, or those of everybody.
async fn limits(client: &Client, name: &str) -> Result<Limits> {
    let own = client.find_object(kind::USER, name).await?;
    let found = if own.is_some() { own } else { client.find_object(kind::USER, EVERYBODY).await? };
    Ok(found.map(|(limits, _)| limits).unwrap_or_default())
}

async fn show(client: &Client, name: &str, out: &Output) -> Result<()> {
    let selector = Selector { owner: name.to_owned(), ..Selector::default() };
    let count = CountRequest { selector: Some(selector), ..CountRequest::default() };
    let live = client.count_live(count).await?.into_iter().next().unwrap_or_default();
    let limits = limits(client, name).await?;
    let history = client.cluster().await?.history;
    let cpu_hours = match Path::new(&history) {
        folder if !folder.is_dir() => None,
        folder => {
            let mut hours = [0.0; 3];
            for (hours, days) in hours.iter_mut().zip([1, 7, 30]) {
                let query = Query::default().only(column::OWNER, name).since(DAY * days);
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
                "  jobs      {} running on {}, {} ready, {} waiting",
                live.running,
                text::cores(live.cores),
                live.ready,
                live.waiting
            ),
        ];
        if let Some([day, week, month]) = shown.cpu_hours {
            lines.push(format!("  CPU time  {day:.1} h in a day, {week:.1} h in 7 days, {month:.1} h in 30 days"));
        }
        let most = |limit: u64| if limit == 0 { "any number".to_owned() } else { limit.to_string() };
        let priority = if limits.max_priority == 0 { 1_000 } else { limits.max_priority };
        let [running, live] = [limits.max_running, limits.max_live].map(most);
        lines.push(format!("  may have  {running} running, {live} in all, priority up to {priority}"));
        lines.extend(shown.stopped_by.iter().map(|reason| format!("  stopped   {reason}")));
        lines.join("\n")
    })
}

/// What keeps a user's jobs from being submitted or run, apart from the lack of workers.
fn obstacles(limits: &Limits, live: &LiveCount) -> Vec<String> {
    let all = live.running + live.ready + live.waiting;
    [
        (limits.locked, "they are locked and may do nothing".to_owned()),
        (limits.banned, "they are banned and may not submit".to_owned()),
        (
            limits.max_running > 0 && live.running >= limits.max_running && live.ready > 0,
            format!("{} jobs run, as many as they may", live.running),
        ),
        (limits.max_live > 0 && all >= limits.max_live, format!("they have {all} jobs, as many as they may")),
    ]
    .into_iter()
    .filter_map(|(holds, reason)| holds.then_some(reason))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stops_a_user_is_named() {
        let limits = Limits { max_running: 5, max_live: 9, ..Limits::default() };
        let live = |running, ready| LiveCount { running, ready, ..LiveCount::default() };
        assert_eq!(obstacles(&limits, &live(4, 1)), Vec::<String>::new());
        assert_eq!(obstacles(&limits, &live(5, 1)), ["5 jobs run, as many as they may"]);
        assert_eq!(obstacles(&limits, &live(5, 4)).len(), 2);
        assert!(obstacles(&Limits { banned: true, ..limits }, &live(0, 0))[0].contains("banned"));
    }
}
