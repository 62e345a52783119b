//! `moso rules`: what follows when an attempt fails in a certain way.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use anyhow::{Context, Result};
use clap::Subcommand;
use futures::{StreamExt as _, TryStreamExt as _};
use moso_client::{Client, Code};
use moso_proto::JobState;
use moso_proto::object::{self as types, kind::RULES};
use moso_proto::rules::{Failure, FaultRule, FaultThen};
use moso_proto::v1::JobView;
use moso_proto::v1::Selector;
use serde_json::json;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name of the only object of this kind.
const NAME: &str = "default";

#[derive(Debug, Subcommand)]
pub enum Rules {
    /// Show the retry rules. The first rule that matches a failure applies. `--output json` prints them in the format
    /// that `set` reads.
    Show,
    /// Replace the rules with those in a file.
    Set {
        /// JSON as printed by `moso rules --output json`.
        file: PathBuf,
    },
    /// Restore the default rules.
    Reset,
    /// Show how many failed attempts each rule would have matched. Changes nothing.
    Test {
        /// Rules to try out. Default: the cluster's current rules.
        file: Option<PathBuf>,
        /// Only attempts that ended within this time.
        #[arg(long, default_value = "1d", value_parser = input::offset)]
        since: Duration,
    },
}

impl Rules {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Rules::Show => {}
            Rules::Set { file } => drop(client.put_object(RULES, NAME, &read(&file)?, None).await?),
            Rules::Reset => match client.delete_object(RULES, NAME, None).await {
                Err(error) if error.code() != Some(Code::NotFound) => return Err(error.into()),
                _ => {}
            },
            Rules::Test { file: Some(file), since } => return test(client, out, read(&file)?, since).await,
            Rules::Test { file: None, since } => return test(client, out, in_force(client).await?, since).await,
        }
        out.show(&in_force(client).await?, table)
    }
}

async fn in_force(client: &Client) -> Result<types::Rules> {
    Ok(client.find_object(RULES, NAME).await?.map(|(rules, _)| rules).unwrap_or_default())
}

fn read(file: &Path) -> Result<types::Rules> {
    let json = moso_fs::text::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_str(&json).map_err(|error| Usage(format!("{}: {error}", file.display())).into())
}

/// How many failures a rule matches, and the job of one.
type Matches = (u64, u64);

async fn test(client: &Client, out: &Output, rules: types::Rules, since: Duration) -> Result<()> {
    let from_ms = text::now_ms().saturating_sub(since.as_millis() as u64);
    let mut matches = vec![Matches::default(); rules.rows.len()];
    let (mut failed, mut decided) = (0, 0);
    let selector = Selector { states: vec![JobState::Failed.to_string()], ..Selector::default() };
    let mut failures = client.stream_attempts(selector.clone(), from_ms).chain(client.stream_jobs(selector));
    // The last attempt of a job may be in both lists.
    let mut seen = HashSet::new();
    while let Some(job) = failures.try_next().await? {
        let is_late = job.attempts.iter().any(|attempt| attempt.late);
        if job.ended_ms >= from_ms && !is_late && seen.insert((job.job_id, job.attempt, job.ended_ms)) {
            let (then, matching) = rules.judge(&failure(&job));
            (failed, decided) = (failed + 1, decided + u64::from(then.is_some()));
            matching.into_iter().for_each(|row| matches[row] = (matches[row].0 + 1, job.job_id));
        }
    }
    let rows = rules.rows.iter().zip(&matches);
    let rows: Vec<_> = rows.map(|(rule, (jobs, job))| json!({ "rule": rule, "jobs": jobs, "example": job })).collect();
    out.show(&json!({ "failed": failed, "decided": decided, "rules": rows }), |_| {
        let mut table = Table::new(["RULE", "ATTEMPTS", "EXAMPLE", "THEN"]);
        for (rule, (jobs, example)) in rules.rows.iter().zip(&matches) {
            table.row([&rule.name, jobs, &text::some(*example), &then(rule)]);
        }
        format!("{}\nThe rules apply to {decided} of {}.\n", table.render(), text::counted(failed, "failed attempt"))
    })
}

fn failure(job: &JobView) -> Failure<'_> {
    let errors = job.errors.iter().map(|error| (error.source.as_str(), error.code, error.text.as_str()));
    Failure { queue: &job.queue, label: &job.label, exit_code: job.exit_code, errors: errors.collect() }
}

fn table(rules: &types::Rules) -> String {
    let mut table = Table::new(["RULE", "SOURCE", "TEXT", "QUEUE", "LABEL", "THEN", "CODES"]);
    for rule in &rules.rows {
        let codes: Vec<String> = rule.codes.iter().map(i32::to_string).collect();
        let FaultRule { name, source, text, queue, label, .. } = rule;
        table.row([name, source, text, queue, label, &then(rule), &codes.join(" ")]);
    }
    table.render()
}

fn then(rule: &FaultRule) -> String {
    let then = match rule.then {
        FaultThen::Stop => "not tried again".to_owned(),
        FaultThen::Free => "attempt does not count".to_owned(),
        FaultThen::Elsewhere => "retry in another queue".to_owned(),
        FaultThen::Memory { percent, most_mib: 0 } => format!("retry with {percent} % of the memory"),
        FaultThen::Memory { percent, most_mib } => {
            format!("retry with {percent} % of the memory, at most {most_mib} MiB")
        }
    };
    if rule.dry_run { format!("only counted: {then}") } else { then }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::ErrorPair;

    #[test]
    fn a_failed_job_is_compared_with_the_rules() {
        let error = ErrorPair { source: "pilot".into(), code: 1137, text: "Failed to stage-out file".into() };
        let job = JobView { queue: "CERN".into(), errors: vec![error], ..JobView::default() };
        let rules = types::Rules::default();
        assert_eq!(rules.judge(&failure(&job)), (Some(FaultThen::Free), vec![0]));
        assert!(table(&rules).contains("150 % of the memory"));
    }
}
