//! Shows a run to people: as lines of progress, as the text of its report, and as a chart.

use super::latency::STEPS;
use super::meter::{COUNTS, CPU, Reading};
use super::picture::{self, Panel};
use super::report::{Report, Verdict, write_percentiles};
use super::setup::write_json;
use crate::args::Common;
use anyhow::Result;
use std::fmt;
use std::path::Path;

const MIB: f64 = 1_048_576.0;

/// A figure for the time between two readings.
type Figure = (&'static str, fn(&Reading, &Reading) -> f64);

/// The columns of the progress lines, and the panels of the chart.
const FIGURES: [Figure; 8] = [
    ("ended jobs/s", |from, to| (to.ended - from.ended) as f64 / (to.seconds - from.seconds)),
    ("waiting", |_, to| to.waiting as f64),
    ("running", |_, to| to.running as f64),
    ("CPU µs/job", |from, to| (to.used.nodes_cpu_s - from.used.nodes_cpu_s) * 1e6 / (to.ended - from.ended) as f64),
    ("operator ms", |_, to| to.watched.operator_ms),
    ("history lag s", |_, to| to.watched.history_lag_s),
    ("memory MiB", |_, to| to.memory_bytes as f64 / MIB),
    ("disk MiB", |_, to| to.disk_bytes as f64 / MIB),
];

pub fn heading() -> String {
    FIGURES.iter().fold("minute".to_owned(), |line, (name, _)| format!("{line}{name:>14}"))
}

pub fn line(from: &Reading, to: &Reading) -> String {
    FIGURES.iter().fold(format!("{:>6.1}", to.seconds / 60.0), |line, (_, figure)| match figure(from, to) {
        value if value.is_finite() => format!("{line}{value:>14.0}"),
        _ => format!("{line}{:>14}", "-"),
    })
}

/// Draws the figures that the run has.
fn draw(readings: &[Reading], path: &Path, title: &str) -> Result<()> {
    // The last interval may be too short for a rate.
    let intervals = || readings.windows(2).take(readings.len().saturating_sub(2).max(1));
    let panel = |(name, figure): Figure| {
        let points =
            intervals().map(|pair| (pair[1].seconds, figure(&pair[0], &pair[1]))).filter(|it| it.1.is_finite());
        points.clone().any(|point| point.1 > 0.0).then(|| Panel::new(name, points))
    };
    picture::write(
        path,
        title,
        |seconds| format!("{seconds} s"),
        &FIGURES.into_iter().filter_map(panel).collect::<Vec<_>>(),
    )
}

/// Prints three significant digits, or all before the point.
pub fn number(value: f64) -> String {
    let digits = if value.is_normal() { (2.0 - value.abs().log10().floor()).clamp(0.0, 6.0) } else { 0.0 };
    format!("{value:.*}", digits as usize)
}

impl Report {
    /// Adds a number to the JSON and to the text.
    pub fn figure(&mut self, key: &str, value: f64, label: &str) {
        self.add(key, value);
        self.show(label, number(value));
    }

    /// Prints the report, writes the files that the options ask for, and returns whether the run has passed.
    pub fn publish(&self, common: &Common, title: &str) -> Result<bool> {
        print!("{self}");
        self.write_files(common, title)
    }

    pub fn write_files(&self, common: &Common, title: &str) -> Result<bool> {
        write_json(common, self)?;
        common.svg.iter().try_for_each(|path| draw(&self.readings, path, title))?;
        common.hdr.iter().try_for_each(|path| write_percentiles(&self.histograms, path))?;
        Ok(self.ok)
    }

    /// The text without the verdicts.
    pub fn figures(&self) -> String {
        let mut lines = Vec::new();
        let mut add = |label: &str, value: String| lines.push(format!("{label:>26}  {value}\n"));
        let super::ledger::Tally { submitted, finished, failed, retried, in_killed_tasks, live, .. } = self.counts;
        let others = [(failed - retried, "failed"), (in_killed_tasks, "in killed tasks"), (live, "left")];
        let others = others.iter().filter(|other| other.0 > 0).map(|(count, what)| format!(", {count} {what}"));
        add("jobs", format!("{submitted}: {finished} finished{}", others.collect::<String>()));
        self.jobs_per_s.inspect(|rate| add("rate", format!("{} jobs/s for {:.1} s", number(*rate), self.seconds)));
        self.rate.inspect(|rate| add("schedule", rate.to_string()));
        add("peak running", self.counts.peak_running.to_string());
        for (step, percentiles) in STEPS.iter().filter_map(|step| Some((step, self.latency_ms.get(step)?))) {
            add(&format!("{step} latency"), percentiles.to_string());
        }
        if let Some(most) = self.readings.iter().max_by_key(|at| at.memory_bytes).filter(|most| most.nodes > 0) {
            add("nodes' memory", format!("{} MiB at most, {} nodes", most.memory_bytes >> 20, most.nodes));
        }
        if self.nodes_killed > 0 {
            add("nodes killed", self.nodes_killed.to_string());
        }
        lines.concat() + &self.costs_and_details()
    }

    pub fn costs_and_details(&self) -> String {
        let costs =
            CPU.iter().chain(&COUNTS).filter_map(|(key, label, _)| Some((*label, number(*self.costs.get(key)?))));
        let details = self.lines.iter().map(|(label, value)| (label.as_str(), value.clone()));
        costs.chain(details).map(|(label, value)| format!("{label:>26}  {value}\n")).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n{}", self.figures())?;
        for (check, Verdict { passed, inconclusive, problems }) in &self.checks {
            let verdict = match inconclusive {
                Some(doubt) => format!("inconclusive: {doubt}"),
                None if *passed => "passed".to_owned(),
                None => format!("FAILED (problems: {})", problems.count),
            };
            writeln!(f, "{:<10}{verdict}", format!("{check:?}"))?;
            for trend in self.trends.iter().filter(|it| it.check == *check && (it.earlier + it.later).is_finite()) {
                writeln!(f, "{:10}{}: from {} to {}", "", trend.name, number(trend.earlier), number(trend.later))?;
            }
            problems.examples.iter().try_for_each(|problem| writeln!(f, "{:10}{}", "", problem.trim_end()))?;
        }
        self.over_budget.iter().try_for_each(|name| writeln!(f, "OVER BUDGET: {name}"))?;
        if self.generator_limited {
            writeln!(f, "The generator was short of CPU, which may have delayed jobs.")?;
        }
        self.overload.iter().try_for_each(|reason| writeln!(f, "The load was not sustained: {reason}"))?;
        let Report { ended, lost, interrupted, doubled, .. } = self;
        let verdict = if self.ok { "ok" } else { "NOT OK" };
        writeln!(f, "{verdict}: {ended} jobs ended, {lost} lost, {interrupted} interrupted, {doubled} doubled")
    }
}
