//! `moso history`.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table, say};
use crate::cli::{connect, input};
use crate::format::conditions;
use crate::format::text;
use anyhow::{Result, bail};
use clap::Args;
use moso_client::Discovery;
use moso_history::{Query, Snapshot};
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Groups that are shown by default: about a screen.
const GROUPS: usize = 30;

/// Summarize ended jobs and attempts.
///
/// Includes jobs that are no longer stored in the cluster. A job that was retried counts once, with its last end.
/// The history files can also be read with DuckDB (`read_parquet('DIR/*/*.parquet', union_by_name = true)`).
#[derive(Debug, Args)]
pub struct History {
    /// Columns to group by, such as `day,queue` or `error`. Accepts any column of the history files, plus `day`,
    /// `hour`, `minute` and `group`.
    #[arg(long, value_delimiter = ',', default_value = "queue", value_name = "COLUMN,…")]
    by: Vec<String>,
    /// Only jobs with this value in a column; may be repeated for other columns.
    #[arg(long = "where", value_parser = condition, value_name = "COLUMN=VALUE")]
    only: Vec<(String, String)>,
    /// Only jobs of this kind. The same as --where kind=KIND.
    #[arg(long, conflicts_with_all = ["sql", "copy"])]
    kind: Option<String>,
    /// How far to look back, such as 24h or 30d. Default: 7d, or back to the day specified in --where.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    since: Option<Duration>,
    /// Maximum number of groups to show; those with the most jobs are kept. Default: 30, or all with --csv or --json.
    #[arg(long)]
    limit: Option<usize>,
    /// Print comma-separated values.
    #[arg(long)]
    csv: bool,
    /// History directory, or s3://BUCKET/KEY. Default: the cluster's history directory, if it is on this machine.
    #[arg(long, env = "MOSO_HISTORY")]
    folder: Option<PathBuf>,
    /// Run this SQL query on the tables `jobs` and `attempts`. Requires the `duckdb` program.
    #[arg(long = "query", value_name = "SQL", conflicts_with_all = ["by", "only", "since", "limit"])]
    sql: Option<String>,
    /// Copy the history to a bucket, such as s3://BUCKET/history, skipping jobs that are already there.
    #[arg(long, value_name = "LOCATION", conflicts_with_all = ["by", "only", "since", "limit", "csv", "sql"])]
    copy: Option<String>,
    /// Repeat --copy at this interval.
    #[arg(long, value_parser = input::duration, value_name = "TIME", requires = "copy")]
    every: Option<Duration>,
}

impl History {
    pub async fn run(mut self, cluster: &Discovery, out: &Output) -> Result<()> {
        self.only.extend(self.kind.take().map(|kind| ("kind".to_owned(), kind)));
        for (_, task) in self.only.iter_mut().filter(|(column, task)| column == "task" && task.parse::<u64>().is_err())
        {
            *task = input::task(task).map_err(Usage)?.to_read(&connect::client(cluster).await?).await?.to_string();
        }
        let history = match &self.folder {
            Some(location) => moso_history::History::open(location)?,
            None => moso_history::History::of_cluster(&connect::client(cluster).await?).await?,
        };
        match (&self.copy, &self.sql) {
            (Some(bucket), _) => self.copy(&history, bucket, out).await,
            // DuckDB would look for a bucket at Amazon, and fails if a file changes while it reads.
            (_, Some(sql)) => tokio::select! {
                answered = async { self.ask_duckdb(&history.snapshot().await?, sql, out).await } => answered,
                // Ending at once would leave the temporary copies behind.
                _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            },
            _ => self.sum(&history, out).await,
        }
    }

    async fn sum(self, history: &moso_history::History, out: &Output) -> Result<()> {
        let since = self.since.or(conditions::reach(&self.only)).unwrap_or(Query::default().since);
        let query =
            Query::by(self.by.iter().map(|column| column.trim().to_lowercase())).only_all(self.only).since(since);
        let mut groups = history.sum(&query).await?;
        if groups.is_empty() {
            check_spelling(history, &query).await?;
        }
        if let Some(day) = history.future_days()?.first() {
            say(format!(
                "ignoring jobs dated {day:?} or later, which is in the future: either the clock was ahead \
             when they were recorded, or this machine's clock is behind"
            ));
        }
        let limit = self.limit.unwrap_or(if self.csv || out.is_json() { usize::MAX } else { GROUPS });
        let cut = (groups.len() > limit)
            .then(|| format!("… and {} more: raise --limit (currently {limit})", groups.len() - limit));
        groups.truncate(limit);
        if self.csv {
            cut.into_iter().for_each(say);
            return out.raw(query.csv(&groups).as_bytes());
        }
        out.show(&query.objects(&groups), |_| {
            Table::of(query.headings().into_iter().map(str::to_uppercase).collect(), query.rows(&groups)).render()
        })?;
        cut.map_or(Ok(()), |cut| out.cut(cut))
    }

    async fn copy(&self, history: &moso_history::History, bucket: &str, out: &Output) -> Result<()> {
        loop {
            let copied = history.copy_to(bucket).await;
            let Some(pause) = self.every else {
                return out.show(&serde_json::json!({ "copied": copied? }), |value| {
                    format!("{} copied", text::counted(&value["copied"], "file"))
                });
            };
            if let Err(error) = copied {
                say(format!("trying again: {error}"));
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn ask_duckdb(&self, snapshot: &Snapshot, sql: &str, out: &Output) -> Result<()> {
        let format = if self.csv {
            "-csv"
        } else if out.is_json() {
            "-json"
        } else {
            "-box"
        };
        let view = snapshot.views();
        // What jobs have printed must not control a terminal.
        let stdout = if std::io::stdout().is_terminal() { Stdio::piped() } else { Stdio::inherit() };
        let mut program = Command::new("duckdb");
        program.args([format, "-cmd", &view, "-c", sql]).stdout(stdout).kill_on_drop(true);
        let ended = async { program.spawn()?.wait_with_output().await }.await.map_err(|error| {
            Usage(format!("cannot start duckdb, which --query requires ({error}): install it, or use --by and --where"))
        })?;
        out.raw(&ended.stdout)?;
        match ended.status.success() {
            true => Ok(()),
            false if snapshot.is_outdated() => bail!("a history file was replaced during the query: run it again"),
            false => bail!("duckdb failed to run the query"),
        }
    }
}

fn condition(text: &str) -> Result<conditions::Condition, String> {
    conditions::plain(input::assignment(text)?)
}

/// Refuses a name that has found nothing, but would in another letter case.
async fn check_spelling(history: &moso_history::History, query: &Query) -> Result<()> {
    let names =
        ["queue", "owner", "group", "working_group", "share", "label", "kind", "machine", "error", "error_source"];
    for (column, value) in query.only.iter().filter(|(column, _)| names.contains(&column.as_str())) {
        let known: Vec<String> = history
            .sum(&Query::by([column]).since(query.since))
            .await?
            .into_iter()
            .flat_map(|(group, _)| group)
            .collect();
        if let Some(other) =
            known.iter().find(|other| other.to_lowercase() == value.to_lowercase() && !known.contains(value))
        {
            return Err(Usage(format!("no job has {column}={value}; did you mean {column}={other}?")).into());
        }
    }
    Ok(())
}
