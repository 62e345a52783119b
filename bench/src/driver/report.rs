//! The report of a run.

use super::Measured;
use super::budget::Budget;
use super::latency::{Histograms, Percentiles, STEPS, Timeliness, Times, encode_all, write_tables};
use super::ledger::Tally;
use super::meter::{Costs, Reading, costs};
use super::plan::{Check, Goal};
use super::rate::Rate;
use super::run::{Problems, Run};
use super::trends::{self, Trend};
use anyhow::{Context, Result, anyhow};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;

#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    pub passed: bool,
    /// Why the check proves nothing, although it has not failed.
    pub inconclusive: Option<String>,
    pub problems: Problems,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    pub command: &'static str,
    pub ok: bool,
    pub seed: u64,
    /// The length of the measurement, and the jobs that ended in each second of it.
    pub seconds: f64,
    pub jobs_per_s: Option<f64>,
    /// These counts cover the whole run, including its warm-up.
    pub jobs: u64,
    pub ended: u64,
    pub lost: u64,
    pub doubled: u64,
    pub interrupted: u64,
    pub wrong_payloads: u64,
    pub stale_refused: u64,
    pub counts: Tally,
    /// Set if the submissions followed a schedule.
    pub rate: Option<Rate>,
    /// Why the load was not sustained.
    pub overload: Option<String>,
    pub generator_limited: bool,
    pub nodes_killed: u64,
    pub checks: BTreeMap<Check, Verdict>,
    pub trends: Vec<Trend>,
    pub costs: Costs,
    pub over_budget: Vec<String>,
    pub latency_ms: BTreeMap<&'static str, Percentiles>,
    pub histograms: Histograms,
    pub readings: Vec<Reading>,
    /// The figures that only this command has.
    #[serde(flatten)]
    pub details: Map<String, Value>,
    /// Their labels and values in the text.
    #[serde(skip)]
    pub(super) lines: Vec<(String, String)>,
    /// The readings between which the costs were counted.
    #[serde(skip)]
    pub period: [Reading; 2],
    #[serde(skip)]
    pub timeliness: Timeliness,
}

impl Report {
    pub(super) fn new(run: &Run, measured: Measured, lost: u64) -> Report {
        let Measured { readings, warmup, caught_up, is_generator_saturated } = measured;
        let (counts, rate) = (run.tally(), run.pacing.rate(is_generator_saturated));
        let [first, at_end] = [readings.first(), readings.last()].map(|at| at.copied().unwrap_or_default());
        let (seconds, period) = (at_end.seconds - warmup.0, [first, caught_up.unwrap_or(at_end)]);
        let trends = match &run.plan.goal {
            // The server's part of the last reading is taken later than the generator's.
            Goal::Ageing => trends::ageing(&readings[..readings.len() - 1], run.plan.length),
            Goal::Growth(days) => trends::growth(&readings, days.day),
            Goal::Measure | Goal::Capacity(_) => Vec::new(),
        };
        for trend in &trends {
            run.note(trend.check, trend.problem().map_or(Ok(()), |problem| Err(anyhow!(problem))));
        }
        let percentiles =
            STEPS.into_iter().zip(run.latencies.steps()).filter_map(|(name, step)| Some((name, step.1.percentiles()?)));
        let mut report = Report {
            command: run.plan.command,
            seed: run.seed,
            seconds,
            jobs_per_s: Some((at_end.ended - warmup.1) as f64 / seconds),
            jobs: counts.submitted,
            ended: counts.ended,
            lost,
            doubled: counts.doubled,
            interrupted: counts.interrupted,
            wrong_payloads: counts.wrong_payloads,
            stale_refused: counts.stale_refused,
            counts,
            rate,
            overload: run.why_given_up().cloned(),
            generator_limited: is_generator_saturated || rate.is_some_and(|rate| rate.generator_limited),
            nodes_killed: run.restart_edges.get() / 2,
            trends,
            costs: costs(&period, period[1].ended - first.ended),
            latency_ms: percentiles.collect(),
            histograms: encode_all(run.latencies.steps()),
            readings,
            period,
            timeliness: run.latencies.timeliness(),
            ..Report::default()
        };
        report.judge(run);
        report
    }

    pub fn unmeasured(command: &'static str) -> Report {
        Report { command, ..Report::default() }
    }

    /// For a program that has checked its own jobs.
    pub fn of_program(jobs_per_s: f64) -> Report {
        Report { ok: true, jobs_per_s: Some(jobs_per_s), ..Report::default() }
    }

    /// Gives each check its verdict. A command that notes further problems calls this again.
    pub fn judge(&mut self, run: &Run) {
        for &check in &run.plan.checks {
            let problems = run.problems.lock().get(&check).cloned().unwrap_or_default();
            let doubt = self.trends.iter().filter(|trend| trend.check == check).find_map(|trend| trend.doubt.clone());
            let passed = problems.count == 0;
            self.checks.insert(check, Verdict { passed, inconclusive: doubt.filter(|_| passed), problems });
        }
        self.ok = self.overload.is_none() && self.checks.values().all(|verdict| verdict.passed);
    }

    /// Leaves out the bulk, for a report that is one of several.
    pub fn brief(self) -> Report {
        Report { readings: Vec::new(), histograms: Histograms::new(), ..self }
    }

    /// Adds a figure to the JSON.
    pub fn add(&mut self, key: &str, value: impl Serialize) {
        self.details.insert(key.to_owned(), json!(value));
    }

    /// Adds a line to the text.
    pub fn show(&mut self, label: &str, value: String) {
        self.lines.push((label.to_owned(), value));
    }

    pub fn check_budget(&mut self, budget: &Budget, costs: &Costs) {
        let cost = |name: &str| costs.get(name).copied();
        let describe = |name: &String| format!("{name} is {}, and the limit is {}", json!(cost(name)), budget.0[name]);
        self.over_budget = budget.exceeded(cost).iter().map(describe).collect();
        self.ok &= self.over_budget.is_empty();
    }
}

pub fn write_percentiles(histograms: &Histograms, path: &Path) -> Result<()> {
    let steps: Vec<_> = histograms.iter().map(|(name, encoded)| (name, Times::default(), encoded)).collect();
    steps.iter().try_for_each(|(_, times, encoded)| times.add_encoded(encoded))?;
    let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
    write_tables(steps.iter().map(|(name, times, _)| (name.as_str(), times)), file)
}
