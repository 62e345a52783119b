//! The figures of `scale-out`, what limited them, and their medians over the rounds.

use crate::harness::picture::{self, Panel};
use anyhow::Result;
use serde::Serialize;
use std::path::{Path, PathBuf};

/// The share from which a resource counts as exhausted. Work arrives in bursts, so it queues before the mean is 100 %.
const FULL: f64 = 0.9;
/// The share of a fixed rate that counts as reaching it, since batches straddle both ends of the measurement.
const REACHED: f64 = 0.95;

/// What one cluster did in one round. Shares are between 0 and 1.
#[derive(Debug, Default, Serialize)]
pub struct Figures {
    pub jobs_per_s: f64,
    pub cpu_us_per_job: f64,
    pub raft_messages_per_job: f64,
    /// `None` if this build of the node does not count frames.
    pub peer_frames_per_job: Option<f64>,
    pub budget_used: Option<f64>,
    pub busiest_budget_used: Option<f64>,
    pub node_cores: Vec<f64>,
    pub generator_cores: f64,
    /// Includes other programs.
    pub machine_used: f64,
}

/// What kept the rate from being higher.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    Rate,
    Budget,
    Machine,
    Generator,
    BusiestNode,
    Latency,
}

impl Limit {
    /// `rate` is the fixed rate of the whole cluster, and `threads` is the number of the generator's threads.
    pub fn of(figures: &Figures, rate: Option<f64>, threads: usize) -> Limit {
        if rate.is_some_and(|rate| figures.jobs_per_s >= REACHED * rate) {
            Limit::Rate
        } else if figures.budget_used >= Some(FULL) {
            Limit::Budget
        } else if figures.machine_used >= FULL {
            Limit::Machine
        } else if figures.generator_cores >= FULL * threads as f64 {
            Limit::Generator
        } else if figures.busiest_budget_used >= Some(FULL) {
            Limit::BusiestNode
        } else {
            Limit::Latency
        }
    }

    fn describe(self) -> &'static str {
        match self {
            Limit::Rate => "--rate",
            Limit::Budget => "the budget",
            Limit::Machine => "THE MACHINE: stop other programs, or lower --cpu or --rate",
            Limit::Generator => "THE GENERATOR: raise --threads",
            Limit::BusiestNode => "the budget of the busiest node",
            Limit::Latency => "LATENCY: raise --submitters and --workers, or use a faster disk",
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Trial {
    #[serde(flatten)]
    pub figures: Figures,
    pub limit: Limit,
    /// Empty if every job ended exactly once.
    pub problems: Vec<String>,
}

impl Trial {
    pub fn print(&self) {
        let Figures { jobs_per_s, cpu_us_per_job, generator_cores, machine_used, .. } = self.figures;
        let budget = self.figures.budget_used.zip(self.figures.busiest_budget_used).map(|(mean, busiest)| {
            format!("{:.0} % of the budget (busiest node {:.0} %), ", 100.0 * mean, 100.0 * busiest)
        });
        println!("  {jobs_per_s:.0} jobs/s at {cpu_us_per_job:.1} µs/job, limited by {}", self.limit.describe());
        let (budget, machine) = (budget.unwrap_or_default(), 100.0 * machine_used);
        println!("  {budget}generator {generator_cores:.2} cores, machine {machine:.0} % busy");
        for problem in &self.problems {
            println!("  WRONG: {problem}");
        }
    }
}

/// All rounds of one build at one size.
#[derive(Debug, Serialize)]
pub struct Series {
    pub program: Option<PathBuf>,
    pub nodes: u32,
    pub rounds: Vec<Trial>,
}

impl Series {
    pub fn name(&self) -> String {
        self.program.as_deref().unwrap_or(Path::new("moso-node")).display().to_string()
    }
}

/// The medians of a series.
#[derive(Debug, Serialize)]
pub struct Summary<'a> {
    #[serde(flatten)]
    series: &'a Series,
    jobs_per_s: f64,
    cpu_us_per_job: f64,
    /// The ratios compare with the smallest cluster of the same round, because the machine's speed drifts.
    rate_ratio: f64,
    cpu_ratio: f64,
    raft_messages_per_job: f64,
    peer_frames_per_job: Option<f64>,
    budget_used: Option<f64>,
    generator_cores: f64,
}

/// Summarizes the series of one build, which are ordered by size.
pub fn summarize(build: &[Series]) -> Vec<Summary<'_>> {
    build.iter().map(|series| summary(series, &build[0])).collect()
}

fn summary<'a>(series: &'a Series, smallest: &Series) -> Summary<'a> {
    let all = || series.rounds.iter().map(|trial| &trial.figures);
    let of = |figure: fn(&Figures) -> f64| median(all().map(figure)).unwrap_or_default();
    let ratio = |figure: fn(&Figures) -> f64| {
        median(all().zip(&smallest.rounds).map(|(own, base)| figure(own) / figure(&base.figures))).unwrap_or_default()
    };
    Summary {
        series,
        jobs_per_s: of(|figures| figures.jobs_per_s),
        cpu_us_per_job: of(|figures| figures.cpu_us_per_job),
        rate_ratio: ratio(|figures| figures.jobs_per_s),
        cpu_ratio: ratio(|figures| figures.cpu_us_per_job),
        raft_messages_per_job: of(|figures| figures.raft_messages_per_job),
        peer_frames_per_job: median(all().filter_map(|figures| figures.peer_frames_per_job)),
        budget_used: median(all().filter_map(|figures| figures.budget_used)),
        generator_cores: of(|figures| figures.generator_cores),
    }
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    Some(f64::midpoint(values[(values.len() - 1) / 2], upper))
}

pub fn print(build: &[Summary<'_>]) {
    println!("\nmedians of {}", build[0].series.name());
    println!("nodes    jobs/s  ratio  CPU µs/job  ratio  Raft messages/job  frames/job  budget used  generator cores");
    for row in build {
        println!(
            "{:>5}{:>10.0}{:>7.2}{:>12.1}{:>7.2}{:>19.3}{:>12}{:>13}{:>17.2}",
            row.series.nodes,
            row.jobs_per_s,
            row.rate_ratio,
            row.cpu_us_per_job,
            row.cpu_ratio,
            row.raft_messages_per_job,
            row.peer_frames_per_job.map_or_else(|| "-".to_owned(), |frames| format!("{frames:.3}")),
            row.budget_used.map_or_else(|| "-".to_owned(), |used| format!("{:.0} %", 100.0 * used)),
            row.generator_cores,
        );
    }
    for Series { nodes, rounds, .. } in build.iter().map(|row| row.series) {
        for limit in [Limit::Machine, Limit::Generator, Limit::Latency] {
            let count = rounds.iter().filter(|trial| trial.limit == limit).count();
            if count > 0 {
                println!("{nodes} nodes: {count} of {} rounds were limited by {}", rounds.len(), limit.describe());
            }
        }
    }
}

/// Draws a panel for each build: the rate if the nodes had a budget, and the cost of a job otherwise.
pub fn draw(path: &Path, builds: &[Vec<Summary<'_>>], budget: Option<f64>) -> Result<()> {
    let (title, unit) = match budget {
        Some(cores) => (format!("Highest rate on one machine, {cores} cores per node (grey: linear)"), "jobs/s"),
        None => ("CPU per job on one machine, at equal load per node (grey: constant)".to_owned(), "µs/job"),
    };
    let mut panels = Vec::new();
    for (index, build) in builds.iter().enumerate() {
        let figure = |row: &Summary<'_>| if budget.is_some() { row.jobs_per_s } else { row.cpu_us_per_job };
        let points: Vec<(f64, f64)> = build.iter().map(|row| (f64::from(row.series.nodes), figure(row))).collect();
        let (fewest, base) = points[0];
        let ideal =
            points.iter().map(|&(nodes, _)| (nodes, if budget.is_some() { base * nodes / fewest } else { base }));
        let name = if builds.len() > 1 { format!("{unit}, build {}", index + 1) } else { unit.to_owned() };
        panels.push(Panel::new(name, points.iter().copied()).beside(ideal));
    }
    let label = |nodes: f64| if nodes.fract() == 0.0 { format!("{nodes} nodes") } else { String::new() };
    picture::write(path, &title, label, &panels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_budget_is_explained() {
        for (mean, busiest, machine_used, generator_cores, expected) in [
            (0.97, 1.0, 0.95, 0.3, Limit::Budget),
            (0.7, 1.0, 0.95, 0.3, Limit::Machine),
            (0.7, 0.8, 0.5, 1.9, Limit::Generator),
            (0.7, 1.0, 0.5, 0.3, Limit::BusiestNode),
            (0.7, 0.8, 0.5, 0.3, Limit::Latency),
        ] {
            let (budget_used, busiest_budget_used) = (Some(mean), Some(busiest));
            let figures =
                Figures { budget_used, busiest_budget_used, machine_used, generator_cores, ..Figures::default() };
            assert_eq!(Limit::of(&figures, None, 2), expected);
        }
        let paced = Figures { jobs_per_s: 590.0, machine_used: 1.0, ..Figures::default() };
        assert_eq!([600.0, 900.0].map(|rate| Limit::of(&paced, Some(rate), 2)), [Limit::Rate, Limit::Machine]);
    }

    #[test]
    fn sizes_are_compared_within_each_round() {
        let trial = |jobs_per_s: f64| Trial {
            figures: Figures { jobs_per_s, cpu_us_per_job: 40.0, ..Figures::default() },
            limit: Limit::Budget,
            problems: Vec::new(),
        };
        let series = |nodes: u32, rates: [f64; 3]| Series { program: None, nodes, rounds: rates.map(trial).into() };
        let build = [series(3, [100.0, 200.0, 300.0]), series(12, [400.0, 500.0, 900.0])];
        let rows = summarize(&build);
        assert_eq!((rows[1].jobs_per_s, rows[1].rate_ratio, rows[1].cpu_ratio), (500.0, 3.0, 1.0));
        assert_eq!(serde_json::to_value(&rows).unwrap()[1]["rounds"][2]["limit"], "budget");

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("nodes.svg");
        draw(&path, &[rows], Some(0.08)).unwrap();
        assert!(std::fs::read_to_string(path).unwrap().contains("6 nodes"));
    }
}
