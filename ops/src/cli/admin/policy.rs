//! `moso limit`, `moso timeouts`: how many jobs may use something at once, and for how long.

use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use anyhow::Result;
use clap::{Subcommand, ValueEnum};
use moso_client::Client;
use moso_proto::JobState;
use moso_proto::object::{self as types, LIMIT, TimeoutAction, TimeoutSince, kind};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum Limit {
    /// Let at most N jobs use something at once, such as the seats of a licence. Jobs use it with
    /// `moso submit --uses NAME`.
    Set {
        name: String,
        #[arg(value_parser = clap::value_parser!(u64).range(1..), value_name = "N", required_unless_present = "per_minute")]
        max_running: Option<u64>,
        /// Let at most this many of them start in a minute.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..), value_name = "N")]
        per_minute: Option<u64>,
    },
    /// List limits, with the jobs that use them.
    List,
    /// Remove a limit; jobs that use it then run without one.
    Remove { name: String },
}

impl Limit {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Limit::Set { name, max_running, per_minute } => {
                // Fields that the user does not name keep their values.
                client
                    .change_or_create_object::<_, anyhow::Error>(
                        kind::USER,
                        &format!("{LIMIT}{name}"),
                        |limit: &mut types::User| {
                            limit.max_running = max_running.unwrap_or(limit.max_running);
                            limit.starts_per_min = per_minute.unwrap_or(limit.starts_per_min);
                            Ok(())
                        },
                    )
                    .await?;
            }
            Limit::Remove { name } => {
                client.delete_object(kind::USER, &format!("{LIMIT}{name}"), None).await?;
            }
            Limit::List => {}
        }
        let known = client.cluster().await?.limits;
        let rows: Vec<_> = client.find_objects::<types::User>(kind::USER).await?.into_iter().collect();
        let rows = rows.iter().filter_map(|(name, user)| Some((name.strip_prefix(LIMIT)?, user)));
        let running = |name: &str| known.iter().find(|limit| limit.name == name).map_or(0, |limit| limit.running);
        let row = |(name, limit): (&str, &types::User)| {
            let (max, starts) = (limit.max_running, limit.starts_per_min);
            json!({ "name": name, "running": running(name), "max_running": max, "starts_per_min": starts })
        };
        let rows: Vec<_> = rows.map(row).collect();
        out.show(&rows, |rows| {
            let mut table = Table::new(["LIMIT", "RUNNING", "MOST", "STARTS/MIN"]);
            rows.iter().for_each(|row| {
                let most = |key: &str| text::some(row[key].as_u64().unwrap_or(0));
                let [max, starts] = [most("max_running"), most("starts_per_min")];
                table.row([&row["name"].as_str().unwrap_or_default(), &row["running"], &max, &starts]);
            });
            table.render()
        })
    }
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Since {
    Change,
    Creation,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Action {
    Close,
    Fail,
}

#[derive(Debug, Subcommand)]
pub enum Timeouts {
    /// Show the table; the first matching row applies.
    Show,
    /// Change the row for a state, label and queue, or add one at the top.
    Set {
        /// Job state, such as `activated`.
        state: JobState,
        /// Maximum time, such as 12h; 0s: no limit.
        #[arg(value_parser = input::duration)]
        limit: std::time::Duration,
        /// Only for jobs with this label.
        #[arg(long, default_value = "")]
        label: String,
        /// Only for jobs in this queue.
        #[arg(long, default_value = "")]
        queue: String,
        /// Count the time from the last change of state, or from when the job became ready or started (creation).
        #[arg(long, value_enum, default_value_t = Since::Change)]
        since: Since,
        /// Close the job, or fail its attempt. Default: unchanged; close for a new row.
        #[arg(long, value_enum)]
        action: Option<Action>,
        /// Code recorded with the job. Default: unchanged; 2 for a new row.
        #[arg(long)]
        code: Option<u32>,
    },
}

/// Name of the only object of this kind.
const TIMEOUTS: &str = "default";
/// PanDA's kill code for a timeout.
const CODE: u32 = 2;

impl Timeouts {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let table = match self {
            Timeouts::Show => client
                .find_object(kind::TIMEOUTS, TIMEOUTS)
                .await?
                .map_or_else(types::Timeouts::default, |(table, _): (types::Timeouts, _)| table.in_force()),
            set => {
                client
                    .change_or_create_object::<_, anyhow::Error>(
                        kind::TIMEOUTS,
                        TIMEOUTS,
                        |table: &mut types::Timeouts| {
                            *table = std::mem::take(table).in_force();
                            set.apply(table);
                            Ok(())
                        },
                    )
                    .await?
            }
        };
        out.show(&table, render)
    }

    /// Changes the matching row, or inserts a new one at the top.
    fn apply(&self, table: &mut types::Timeouts) {
        let Timeouts::Set { state, limit, label, queue, since, action, code } = self else {
            return;
        };
        let since = match since {
            Since::Change => TimeoutSince::Change,
            Since::Creation => TimeoutSince::Creation,
        };
        let is_same = |row: &&mut types::Timeout| {
            row.state == *state && row.label == *label && row.queue == *queue && row.since == since
        };
        let row = match table.rows.iter_mut().find(is_same) {
            Some(row) => row,
            None => {
                let row = types::Timeout {
                    state: *state,
                    label: label.clone(),
                    queue: queue.clone(),
                    limit_s: 0,
                    since,
                    action: TimeoutAction::Close,
                    code: CODE,
                };
                table.rows.insert(0, row);
                &mut table.rows[0]
            }
        };
        row.limit_s = limit.as_secs();
        match action {
            Some(Action::Close) => row.action = TimeoutAction::Close,
            Some(Action::Fail) => row.action = TimeoutAction::Fail,
            None => {}
        }
        row.code = code.unwrap_or(row.code);
    }
}

fn render(timeouts: &types::Timeouts) -> String {
    let mut table = Table::new(["STATE", "LABEL", "QUEUE", "LIMIT", "SINCE", "ACTION", "CODE"]);
    for row in &timeouts.rows {
        let limit = match row.limit_s {
            0 => "none".to_owned(),
            seconds => text::span_ms(seconds * 1_000),
        };
        table.row([
            &row.state,
            &row.label,
            &row.queue,
            &limit,
            &format!("{:?}", row.since).to_lowercase(),
            &format!("{:?}", row.action).to_lowercase(),
            &row.code,
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn set(label: &str, hours: u64) -> Timeouts {
        Timeouts::Set {
            state: JobState::Activated,
            limit: Duration::from_secs(hours * 3600),
            label: label.into(),
            queue: String::new(),
            since: Since::Change,
            action: None,
            code: None,
        }
    }

    #[test]
    fn a_known_row_changes_and_a_new_one_comes_first() {
        let mut table = types::Timeouts::default();
        assert!(table.rows.iter().all(|row| row.action == TimeoutAction::Fail), "waiting is no reason to close a job");
        let rows = table.rows.len();
        for (label, hours, added) in [("user", 1, 1), ("test", 1, 2), ("test", 2, 2)] {
            set(label, hours).apply(&mut table);
            assert_eq!(table.rows.len(), rows + added);
            let row = &table.rows[0];
            assert_eq!((row.label.as_str(), row.limit_s, row.code), (label, hours * 3600, CODE));
        }
        assert!(render(&table).contains("2h"));
    }
}
