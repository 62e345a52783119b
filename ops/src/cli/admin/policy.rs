//! `moso limit`, `moso timeouts`: how many jobs may use something at once, and for how long.

use super::dry_run::Consequences;
use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::fields::put;
use crate::format::text;
use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use moso_client::{Client, Code, Error};
use moso_proto::JobState;
use moso_proto::object::{self as types, Subject, TimeoutAction, TimeoutSince, kind};
use moso_proto::pool::{is_pool, name_of};
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Limit {
    /// Limit how many jobs can use a resource at once, such as licence seats. Jobs request the resource with `moso
    /// submit --uses NAME`.
    Set {
        name: String,
        #[arg(value_parser = clap::value_parser!(u64).range(1..), value_name = "N", required_unless_present = "per_minute")]
        max_running: Option<u64>,
        /// Maximum number of these jobs that can start per minute.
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
                        &Subject::Limit(&name).key(),
                        |limit: &mut types::User| {
                            limit.max_running = max_running.unwrap_or(limit.max_running);
                            limit.starts_per_min = per_minute.unwrap_or(limit.starts_per_min);
                            Ok(())
                        },
                    )
                    .await?;
            }
            Limit::Remove { name } => {
                client.delete_object(kind::USER, &Subject::Limit(&name).key(), None).await?;
            }
            Limit::List => {}
        }
        let known = client.cluster().await?.limits;
        let rows: Vec<_> = client.find_objects::<types::User>(kind::USER).await?.into_iter().collect();
        let rows = rows.iter().filter_map(|(key, user)| match Subject::of_key(key) {
            Subject::Limit(name) => Some((name, user)),
            _ => None,
        });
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
    /// Show the timeout table. The first matching row applies: queue-specific rows come first, then label-specific
    /// rows.
    Show,
    /// Add or change the timeout for a state, label and queue.
    Set {
        #[command(flatten)]
        row: RowKey,
        /// Maximum time, such as 12h, or 0s for no limit.
        #[arg(value_parser = limit)]
        limit: Duration,
        /// Close the job, or fail its attempt. Default: unchanged; close for a new row.
        #[arg(long, value_enum)]
        action: Option<Action>,
        /// Code recorded with the job, at most 255. Default: unchanged; 2 for a new row.
        #[arg(long)]
        code: Option<u8>,
    },
    /// Remove the timeout for a state, label and queue.
    Remove(RowKey),
}

/// The row that a command changes.
#[derive(Debug, Args)]
pub struct RowKey {
    /// Job state, such as `ready` or `running`.
    #[arg(value_parser = crate::format::states::of_job)]
    state: JobState,
    /// Only for jobs with this label.
    #[arg(long, default_value = "")]
    label: String,
    /// Only for jobs in this queue.
    #[arg(long, default_value = "")]
    queue: String,
    /// Count the time from the last change of state, or from when the job became ready or started (creation).
    #[arg(long, value_enum, default_value_t = Since::Change)]
    since: Since,
    /// Only show the resulting table and the jobs that would time out immediately.
    #[arg(long)]
    dry_run: bool,
}

/// Name of the only object of this kind.
const TIMEOUTS: &str = "default";
/// PanDA's kill code for a timeout.
const CODE: u32 = 2;

/// Less than a second would be stored as no limit.
fn limit(text: &str) -> Result<Duration, String> {
    let limit = input::duration(text)?;
    if limit.is_zero() || limit.as_secs() > 0 {
        Ok(limit)
    } else {
        Err("must be at least 1s, or 0s for no limit".into())
    }
}

impl RowKey {
    /// The row as it is added, without a limit.
    fn row(&self) -> types::Timeout {
        let since = match self.since {
            Since::Change => TimeoutSince::Change,
            Since::Creation => TimeoutSince::Creation,
        };
        let (state, label, queue) = (self.state, self.label.clone(), name_of(&self.queue).into_owned());
        types::Timeout { state, label, queue, limit_s: 0, since, action: TimeoutAction::Close, code: CODE }
    }

    fn position(&self, table: &types::Timeouts) -> Option<usize> {
        let key = |row: &types::Timeout| (row.state, row.label.clone(), name_of(&row.queue).into_owned(), row.since);
        let own = key(&self.row());
        table.rows.iter().position(|row| key(row) == own)
    }
}

impl Timeouts {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let stored = client.find_object::<types::Timeouts>(kind::TIMEOUTS, TIMEOUTS).await?;
        let mut table = stored.unwrap_or_default().0.in_force().by_precedence();
        let (Timeouts::Set { row, .. } | Timeouts::Remove(row)) = &self else { return out.show(&table, render) };
        // A pool exists only while it has jobs, but a row for a queue that does not is a typing error.
        if matches!(self, Timeouts::Set { .. }) && !row.queue.is_empty() && !is_pool(&row.queue) {
            client.require_object::<types::Queue>(kind::QUEUE, &row.queue).await?;
        }
        let fails = |other: &types::Timeout| other.state == row.state && other.action == TimeoutAction::Fail;
        let is_new = matches!(self, Timeouts::Set { action: None, limit, .. } if !limit.is_zero())
            && row.position(&table).is_none();
        if is_new && table.rows.iter().any(fails) {
            out.cut(
                "warning: unlike other timeouts for this state, the new one closes jobs without retrying them: \
                 use `--action fail` to retry them",
            )?;
        }
        if !row.dry_run {
            let changed = client.change_or_create_object(kind::TIMEOUTS, TIMEOUTS, |table| self.apply(table)).await?;
            return out.show(&changed, render);
        }
        self.apply(&mut table)?;
        let consequences = Consequences::of(client, vec![put(kind::TIMEOUTS, TIMEOUTS, &table)?]).await?;
        let all = json!({"dry_run": true, "rows": table.rows, "consequences": consequences});
        out.show(&all, |_| render(&table) + &consequences.render())
    }

    /// Changes, adds or removes a row. The rows are stored by precedence, so that they are shown in the order in which they apply.
    fn apply(&self, table: &mut types::Timeouts) -> Result<()> {
        *table = std::mem::take(table).in_force();
        match self {
            Timeouts::Show => {}
            Timeouts::Remove(row) => {
                let message =
                    "no timeout matches this state, --label, --queue and --since: see `moso timeouts show`".into();
                table.rows.remove(row.position(table).ok_or(Error::Refused { code: Code::NotFound, message })?);
            }
            Timeouts::Set { row, limit, action, code } => {
                let at = row.position(table).unwrap_or_else(|| {
                    table.rows.insert(0, row.row());
                    0
                });
                let row = &mut table.rows[at];
                row.limit_s = limit.as_secs();
                match action {
                    Some(Action::Close) => row.action = TimeoutAction::Close,
                    Some(Action::Fail) => row.action = TimeoutAction::Fail,
                    None => {}
                }
                row.code = code.map_or(row.code, u32::from);
            }
        }
        *table = std::mem::take(table).by_precedence();
        Ok(())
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

    fn set(label: &str, hours: u64) -> Timeouts {
        let (label, queue) = (label.into(), String::new());
        let row = RowKey { state: JobState::Activated, label, queue, since: Since::Change, dry_run: false };
        Timeouts::Set { row, limit: Duration::from_secs(hours * 3600), action: None, code: None }
    }

    #[test]
    fn a_known_row_changes_and_a_new_one_comes_first() {
        let mut table = types::Timeouts::default();
        assert!(table.rows.iter().all(|row| row.action == TimeoutAction::Fail), "waiting is no reason to close a job");
        let rows = table.rows.len();
        for (label, hours, added) in [("user", 1, 1), ("test", 1, 2), ("test", 2, 2)] {
            set(label, hours).apply(&mut table).unwrap();
            assert_eq!(table.rows.len(), rows + added);
            let row = &table.rows[0];
            assert_eq!((row.label.as_str(), row.limit_s, row.code), (label, hours * 3600, CODE));
        }
        assert!(render(&table).contains("2h"));
    }
}
