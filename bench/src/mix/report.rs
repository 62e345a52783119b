//! The report of a workload, as JSON, text and a chart.

use super::checks::{self, Check, Trend};
use super::operator::Operator;
use super::plan::Goal;
use super::readings::{Files, Reading, Used};
use super::record::Tally;
use super::shared::{Problems, Shared};
use crate::args::Workload;
use crate::harness::cluster::days::DAY;
use crate::harness::measure::budget::Budget;
use crate::harness::measure::histogram::{Histograms, Percentiles, Step, Times};
use crate::harness::picture::{self, Panel};
use anyhow::Result;
use moso_proto::setting::ARCHIVE_DAYS;
use serde::Serialize;
use std::collections::BTreeMap;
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
    ("operator ms", |_, to| to.operator_ms),
    ("history lag s", |_, to| to.history_lag_s),
    ("memory MiB", |_, to| to.memory_bytes as f64 / MIB),
    ("disk MiB", |_, to| to.disk_bytes as f64 / MIB),
];

pub(super) fn heading() -> String {
    FIGURES.iter().fold("minute".to_owned(), |line, (name, _)| format!("{line}{name:>14}"))
}

pub(super) fn line(from: &Reading, to: &Reading) -> String {
    FIGURES.iter().fold(format!("{:>6.1}", to.seconds / 60.0), |line, (_, figure)| match figure(from, to) {
        value if value.is_finite() => format!("{line}{value:>14.0}"),
        _ => format!("{line}{:>14}", "-"),
    })
}

pub(super) struct Measured {
    pub readings: Vec<Reading>,
    /// When the load ended.
    pub at_end: Reading,
    /// When the history had all jobs of the load.
    pub caught_up: Reading,
    /// Before the first job, and after the nodes have stopped.
    pub files: [Files; 2],
    pub nodes: u32,
    pub is_generator_saturated: bool,
}

/// Costs per ended job, of all nodes together.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Costs {
    pub nodes_cpu_us: f64,
    pub clients_cpu_us: f64,
    pub raft_entries: f64,
    pub peer_messages: f64,
    pub state_writes: f64,
    pub written_bytes: f64,
    /// Unknown if jobs have expired during the run.
    pub kept_bytes: Option<f64>,
    pub history_bytes: f64,
}

impl Costs {
    pub const NAMES: [&str; 8] = [
        "nodes_cpu_us",
        "clients_cpu_us",
        "raft_entries",
        "peer_messages",
        "state_writes",
        "written_bytes",
        "kept_bytes",
        "history_bytes",
    ];

    /// `all_jobs` includes those that ended after the load.
    fn new(measured: &Measured, all_jobs: u64, has_expired: bool) -> Costs {
        let (first, last, [empty, full]) = (measured.readings[0], measured.caught_up, measured.files);
        let per_job = |of: fn(Used) -> f64| (of(last.used) - of(first.used)) / (last.ended - first.ended) as f64;
        Costs {
            nodes_cpu_us: per_job(|used| used.nodes_cpu_s * 1e6),
            clients_cpu_us: per_job(|used| used.clients_cpu_s * 1e6),
            raft_entries: per_job(|used| used.raft_entries),
            peer_messages: per_job(|used| used.peer_messages),
            state_writes: per_job(|used| used.state_writes),
            written_bytes: per_job(|used| used.written_bytes),
            kept_bytes: (!has_expired).then(|| full.state.saturating_sub(empty.state) as f64 / all_jobs as f64),
            history_bytes: full.history as f64 / all_jobs as f64,
        }
    }
}

impl fmt::Display for Costs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lines = [
            ("nodes' CPU, µs", Some(self.nodes_cpu_us), 0),
            ("clients' CPU, µs", Some(self.clients_cpu_us), 0),
            ("Raft entries", Some(self.raft_entries), 3),
            ("peer messages", Some(self.peer_messages), 3),
            ("state writes", Some(self.state_writes), 3),
            ("bytes written", Some(self.written_bytes), 0),
            ("bytes kept", self.kept_bytes, 0),
            ("bytes of history", Some(self.history_bytes), 0),
        ];
        for (name, value, digits) in lines {
            if let Some(value) = value.filter(|value| value.is_finite()) {
                writeln!(f, "{name:>24}  {value:.digits$} per job")?;
            }
        }
        Ok(())
    }
}

/// The disk space that the run's rate needs in the long term.
#[derive(Clone, Copy, Debug, Serialize)]
struct DiskNeed {
    archive_days: u64,
    bytes_per_node: f64,
    history_bytes_per_day: f64,
}

impl DiskNeed {
    fn new(measured: &Measured, costs: &Costs, rate: f64) -> Option<DiskNeed> {
        let (jobs_per_day, archive_days) = (rate * DAY.as_secs_f64(), ARCHIVE_DAYS.default);
        // Jobs are deleted a whole day at a time.
        let archive = costs.kept_bytes? * jobs_per_day * (archive_days + 1) as f64;
        let bytes_per_node = (archive + measured.files[1].logs as f64) / f64::from(measured.nodes);
        Some(DiskNeed { archive_days, bytes_per_node, history_bytes_per_day: costs.history_bytes * jobs_per_day })
    }
}

#[derive(Debug, Serialize)]
pub struct Verdict {
    pub passed: bool,
    pub problems: Problems,
}

/// What only `capacity` reports.
#[derive(Debug)]
pub struct Timeliness {
    pub due: u64,
    pub in_time: u64,
    pub latency_growth_ms: f64,
}

#[derive(Debug, Serialize)]
pub struct Report {
    pub ok: bool,
    workload: Workload,
    mix: BTreeMap<&'static str, f64>,
    seed: u64,
    seconds: f64,
    /// Jobs that ended per second of the load.
    pub jobs_per_s: f64,
    pub overload: Option<String>,
    pub generator_limited: bool,
    pub counts: Tally,
    /// The fewest jobs that ran at once outside incidents, in the `grid` workload.
    running_min: Option<u64>,
    nodes_killed: u64,
    /// Has only the checks that apply to this kind of run.
    pub checks: BTreeMap<Check, Verdict>,
    trends: Vec<Trend>,
    pub history_lag_max_s: f64,
    /// For how long after the load the nodes' costs were still counted.
    catching_up_s: f64,
    pub costs: Costs,
    over_budget: Vec<String>,
    disk_need: Option<DiskNeed>,
    pub submit_ms: Option<Percentiles>,
    pub dispatch_ms: Option<Percentiles>,
    pub histograms: Histograms,
    pub readings: Vec<Reading>,
    #[serde(skip)]
    pub timeliness: Timeliness,
}

impl Report {
    pub(super) fn new(shared: &Shared, operator: &Operator, mut measured: Measured) -> Report {
        use Check::{Ageing, Answers, Growth, History, Jobs, Recovery};
        let (plan, starts, counts) = (&shared.plan, &shared.starts, shared.tally());
        let medians = operator.quarters.each_ref().map(|times| times.percentiles().map(|it| it.p50));
        let (applicable, trends): (&[Check], Vec<Trend>) = match plan.goal {
            Goal::Soak => (
                &[Jobs, Answers, Recovery, History, Ageing],
                checks::ageing(&measured.readings, plan.length, medians).into(),
            ),
            Goal::Growth { day } => (&[Jobs, Growth], checks::growth(&measured.readings, day).into()),
            Goal::Capacity { .. } | Goal::Peak { .. } => (&[Jobs, History], Vec::new()),
        };
        trends.iter().for_each(|trend| shared.note(trend.check, trend.judge()));
        let verdict = |check: &Check| {
            let problems = shared.problems.lock().remove(check).unwrap_or_default();
            (*check, Verdict { passed: problems.count == 0, problems })
        };
        let checks: BTreeMap<_, _> = applicable.iter().map(verdict).collect();
        let costs = Costs::new(&measured, counts.ended, plan.day().is_some());
        measured.readings.push(measured.at_end);
        Report {
            ok: shared.overload.get().is_none() && checks.values().all(|verdict| verdict.passed),
            workload: plan.mix.workload,
            mix: plan.mix.values(),
            seed: plan.seed,
            seconds: measured.at_end.seconds,
            jobs_per_s: measured.at_end.ended as f64 / measured.at_end.seconds,
            overload: shared.overload.get().cloned(),
            generator_limited: measured.is_generator_saturated,
            counts,
            running_min: shared.running_min.get().copied(),
            nodes_killed: shared.restart_edges.get() / 2,
            checks,
            trends,
            history_lag_max_s: *operator.history_lag_max_s.lock(),
            catching_up_s: measured.caught_up.seconds - measured.at_end.seconds,
            costs,
            over_budget: Vec::new(),
            disk_need: DiskNeed::new(&measured, &costs, plan.rate),
            submit_ms: starts.latencies.percentiles(Step::Submit),
            dispatch_ms: starts.latencies.percentiles(Step::Dispatch),
            histograms: starts.latencies.histograms(),
            readings: measured.readings,
            timeliness: Timeliness {
                due: starts.due.get(),
                in_time: starts.in_time.get(),
                latency_growth_ms: Times::growth_ms(&starts.halves),
            },
        }
    }

    pub fn check_budget(&mut self, budget: &Budget) {
        let costs = serde_json::json!(self.costs);
        let describe = |name: &String| format!("{name} is {}, and the limit is {}", costs[name], budget.0[name]);
        self.over_budget = budget.exceeded(|name| costs[name].as_f64()).iter().map(describe).collect();
        self.ok &= self.over_budget.is_empty();
    }

    pub fn draw(&self, path: &Path, title: &str) -> Result<()> {
        // The last interval may be too short for a rate.
        let intervals = || self.readings.windows(2).take(self.readings.len() - 2);
        let panel = |(name, figure): Figure| {
            let points = intervals().map(|pair| (pair[1].seconds / 60.0, figure(&pair[0], &pair[1])));
            Panel::new(name, points.filter(|point| point.1.is_finite()))
        };
        picture::write(path, title, |minutes| format!("{minutes} min"), &FIGURES.map(panel))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { submitted, finished, failed, retried, in_killed_tasks, postponed, .. } = self.counts;
        writeln!(f, "\n{:.0} jobs ended per second, for {:.0} s", self.jobs_per_s, self.seconds)?;
        writeln!(
            f,
            "{submitted} jobs in all: {finished} finished ({retried} after a retry by hand), {} failed, \
             {in_killed_tasks} in killed tasks, {postponed} delayed beyond the run\n",
            failed - retried
        )?;
        self.running_min
            .iter()
            .try_for_each(|jobs| writeln!(f, "{:>24}  at least {jobs} outside incidents", "running jobs"))?;
        write!(f, "{}", self.costs)?;
        for (name, latency) in [("submit latency", self.submit_ms), ("dispatch latency", self.dispatch_ms)] {
            latency.iter().try_for_each(|latency| writeln!(f, "{name:>24}  {latency}"))?;
        }
        let (lag_s, after_s) = (self.history_lag_max_s, self.catching_up_s);
        writeln!(f, "{:>24}  at most {lag_s:.0} s; the costs include {after_s:.0} s after the load\n", "history lag")?;
        if let Some(DiskNeed { archive_days, bytes_per_node, history_bytes_per_day }) = self.disk_need {
            let [node, history] = [bytes_per_node, history_bytes_per_day].map(|bytes| bytes / MIB / 1024.0);
            writeln!(
                f,
                "With archive_days = {archive_days}, this rate needs {node:.1} GiB on each node, and {history:.1} GiB a \
                 day for the history.\n"
            )?;
        }
        for (check, Verdict { passed, problems }) in &self.checks {
            let verdict = if *passed { "passed".to_owned() } else { format!("FAILED (problems: {})", problems.count) };
            writeln!(f, "{:<10}{verdict}", format!("{check:?}"))?;
            for trend in self.trends.iter().filter(|trend| trend.check == *check) {
                let Some((earlier, later)) = trend.earlier.zip(trend.later) else { continue };
                writeln!(f, "{:10}{}: from {earlier:.1} to {later:.1}", "", trend.name)?;
            }
            problems.examples.iter().try_for_each(|problem| writeln!(f, "{:10}{}", "", problem.trim_end()))?;
        }
        self.over_budget.iter().try_for_each(|name| writeln!(f, "OVER BUDGET: {name}"))?;
        if self.generator_limited {
            writeln!(f, "The generator was short of CPU, which may have delayed jobs.")?;
        }
        self.overload.iter().try_for_each(|reason| writeln!(f, "The rate was not sustained: {reason}"))?;
        writeln!(f, "{}", if self.ok { "ok: all checks of this run passed" } else { "NOT OK" })
    }
}
