//! The report of a soak, as JSON, picture and text.

use crate::args::{Common, Soak};
use crate::harness::ledger::Balance;
use crate::harness::measure::rate::Rate;
use crate::harness::picture::{self, Panel};
use anyhow::Result;
use serde::Serialize;
use std::fmt::{Display, Formatter, Write};
use std::path::Path;

/// How much the peak may grow from the second third to the last.
const FLAT: f64 = 1.25;
/// How much the mean disk use may grow from the third quarter to the last. Steady growth from zero gives 1.4.
const FLAT_DISK: f64 = 1.05;
/// How much the median latency may grow.
const FLAT_LATENCY: f64 = 1.5;

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Row {
    /// Time since the load began.
    pub minutes: f64,
    pub jobs_per_s: f64,
    /// Jobs that were submitted and have not ended.
    pub queued: u64,
    /// Time from when a submission was due until it was acknowledged.
    pub submit_p50_ms: f64,
    pub submit_p99_ms: f64,
    /// Time from when a submission was due until the end of its job was acknowledged.
    pub whole_p50_ms: f64,
    pub whole_p99_ms: f64,
    pub cpu_us_per_job: Option<f64>,
    pub disk_bytes_per_job: Option<f64>,
    pub memory_mib: f64,
    /// The part for live jobs, tasks and indexes, by the nodes' own count.
    pub jobs_mib: f64,
    /// All files of the cluster, including the history and the text logs, which the nodes never delete.
    pub data_mib: f64,
    /// The part in the nodes' data directories.
    pub nodes_mib: f64,
}

type Column = (&'static str, usize, usize, fn(&Row) -> Option<f64>);

/// Heads, widths, decimal places and figures of the printed rows.
const COLUMNS: [Column; 13] = [
    ("minute", 7, 1, |row| Some(row.minutes)),
    ("jobs/s", 9, 0, |row| Some(row.jobs_per_s)),
    ("queued", 9, 0, |row| Some(row.queued as f64)),
    ("sub p50", 10, 1, |row| Some(row.submit_p50_ms)),
    ("sub p99", 10, 1, |row| Some(row.submit_p99_ms)),
    ("all p50", 10, 1, |row| Some(row.whole_p50_ms)),
    ("all p99", 10, 1, |row| Some(row.whole_p99_ms)),
    ("CPU µs", 9, 1, |row| row.cpu_us_per_job),
    ("written", 9, 0, |row| row.disk_bytes_per_job),
    ("RSS MiB", 9, 0, |row| Some(row.memory_mib)),
    ("jobs", 8, 0, |row| Some(row.jobs_mib)),
    ("data MiB", 9, 0, |row| Some(row.data_mib)),
    ("in nodes", 9, 0, |row| Some(row.nodes_mib)),
];

impl Row {
    pub fn head() -> String {
        COLUMNS.iter().map(|(name, width, ..)| format!("{name:>width$}")).collect()
    }
}

impl Display for Row {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        COLUMNS.iter().try_for_each(|(_, width, digits, figure)| match figure(self) {
            Some(figure) => write!(f, "{figure:>width$.digits$}"),
            None => write!(f, "{:>width$}", "-"),
        })
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Report {
    pub asked: String,
    pub seed: u64,
    pub seconds: f64,
    pub jobs: u64,
    pub ended: u64,
    pub lost: u64,
    pub doubled: u64,
    pub stale_refused: u64,
    pub problems: Vec<String>,
    pub rows: Vec<Row>,
    pub rate: Option<Rate>,
    pub disk: Option<DiskUse>,
}

/// Disk use in the second half of the run. These are means, because files are removed in large steps.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct DiskUse {
    third_quarter_mib: f64,
    last_quarter_mib: f64,
    flat: bool,
}

impl DiskUse {
    fn of(rows: &[Row]) -> Option<DiskUse> {
        let quarter = std::num::NonZeroUsize::new(rows.len() / 4)?.get();
        let mut means =
            rows.rchunks(quarter).map(|rows| rows.iter().map(|row| row.nodes_mib).sum::<f64>() / quarter as f64);
        let (last_quarter_mib, third_quarter_mib) = (means.next()?, means.next()?);
        Some(DiskUse { third_quarter_mib, last_quarter_mib, flat: last_quarter_mib <= third_quarter_mib * FLAT_DISK })
    }
}

impl Report {
    pub fn new(args: &Soak, common: &Common) -> Report {
        Report { asked: args.describe(), seed: common.seed, ..Report::default() }
    }

    /// Every job ended once, and nothing grew.
    pub fn ok(&self) -> bool {
        self.problems.is_empty()
    }

    /// Compares the ledger with the jobs left in the cluster, and checks whether anything grew.
    pub fn balanced(&mut self, balance: &Balance, left: u64) {
        self.disk = DiskUse::of(&self.rows);
        self.jobs = balance.submitted;
        self.ended = balance.ended();
        (self.lost, self.doubled, self.stale_refused) = (balance.lost, balance.doubled, balance.stale);
        self.problems.extend(balance.problems());
        if left > 0 {
            self.problems.push(format!("{left} jobs are still in the cluster"));
        }
        for trend in Self::trends() {
            let Some((second, last)) = trend.thirds(&self.rows) else { continue };
            if last > second * trend.flat {
                self.problems.push(format!(
                    "{}: grew from {second:.1} in the middle third of the run to {last:.1} in the last third",
                    trend.name
                ));
            }
        }
    }

    fn trends() -> [Trend; 4] {
        let trend = |name, value, most, flat| Trend { name, value, most, flat };
        [
            trend("memory, MiB", |row| row.memory_mib, true, FLAT),
            trend("data, MiB", |row| row.nodes_mib, true, FLAT),
            trend("submit p99, ms", |row| row.submit_p99_ms, false, FLAT_LATENCY),
            trend("whole p99, ms", |row| row.whole_p99_ms, false, FLAT_LATENCY),
        ]
    }

    pub fn draw(&self, path: &Path) -> Result<()> {
        let panel =
            |name, value: fn(&Row) -> f64| Panel::new(name, self.rows.iter().map(|row| (row.minutes, value(row))));
        let panels = [
            panel("jobs a second", |row| row.jobs_per_s),
            panel("submit p99, ms", |row| row.submit_p99_ms),
            panel("memory of all nodes, MiB", |row| row.memory_mib),
            panel("data of all nodes, MiB", |row| row.nodes_mib),
        ];
        picture::write(path, &format!("soak: {}", self.asked), |minutes| format!("{minutes} min"), &panels)
    }

    pub fn text(&self) -> String {
        let mut out = format!(
            "\n{} jobs in {:.0} s, {:.0} a second; {} ended, lost {}, doubled {}, stale results refused {}\n",
            self.jobs,
            self.seconds,
            self.ended as f64 / self.seconds.max(1e-6),
            self.ended,
            self.lost,
            self.doubled,
            self.stale_refused
        );
        out.extend(self.rate.map(|rate| format!("{rate}\n")));
        for trend in Self::trends() {
            if let Some((second, last)) = trend.thirds(&self.rows) {
                let what = if trend.most { "most" } else { "median" };
                // Writing to a string cannot fail.
                let _ = writeln!(out, "{}: {what} {second:.1} in the second third, {last:.1} in the last", trend.name);
            }
        }
        if let Some(DiskUse { third_quarter_mib, last_quarter_mib, flat }) = self.disk {
            let _ = writeln!(
                out,
                "disk use is {} in the second half: {third_quarter_mib:.0} MiB on average in the third quarter, \
                 {last_quarter_mib:.0} MiB in the last",
                if flat { "flat" } else { "still rising" }
            );
        }
        for problem in &self.problems {
            let _ = writeln!(out, "WRONG: {problem}");
        }
        out + if self.ok() { "ok: every job ended once, and nothing grew beyond its limit\n" } else { "NOT OK\n" }
    }
}

struct Trend {
    name: &'static str,
    value: fn(&Row) -> f64,
    /// Compare peaks instead of medians.
    most: bool,
    /// Growth factor that is still accepted.
    flat: f64,
}

impl Trend {
    /// The trend's value in the second and the last third of the run; the first third fills what has a fixed size.
    fn thirds(&self, rows: &[Row]) -> Option<(f64, f64)> {
        let third = rows.len() / 3;
        let of = |rows: &[Row]| {
            let mut values: Vec<f64> = rows.iter().map(self.value).collect();
            values.sort_unstable_by(f64::total_cmp);
            let at = if self.most { values.len().checked_sub(1)? } else { values.len() / 2 };
            values.get(at).copied()
        };
        Some((of(rows.get(third..third * 2)?)?, of(rows.get(third * 2..)?)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(memory: impl Fn(u32) -> f64) -> Report {
        let row = |n: u32| Row { minutes: n.into(), memory_mib: memory(n), submit_p99_ms: 10.0, ..Row::default() };
        let mut report = Report { rows: (0..60).map(row).collect(), ..Report::default() };
        report.balanced(&Balance { submitted: 5, finished: 5, ..Balance::default() }, 0);
        report
    }

    #[test]
    fn what_grows_is_named() {
        let flat = report(|n| 500.0 + f64::from(n % 7));
        assert!(flat.ok(), "{:?}", flat.problems);
        let grown = report(|n| 100.0 + 10.0 * f64::from(n));
        assert!(!grown.ok());
        assert!(grown.text().contains("WRONG: memory"), "{}", grown.text());
        // The first third may grow.
        assert!(report(|n| f64::from(n.min(20))).ok());
    }

    #[test]
    fn slow_growth_of_disk_use_is_told_from_a_sawtooth() {
        let is_flat = |mib: fn(u32) -> u32| {
            let rows: Vec<Row> = (0..60)
                .map(|n| Row { nodes_mib: mib(n).into(), data_mib: (100 * n).into(), ..Row::default() })
                .collect();
            DiskUse::of(&rows).unwrap().flat
        };
        assert!(is_flat(|n| 30 * n.min(30) + 50 * (n % 7)));
        assert!(!is_flat(|n| 1_000 + 10 * n));
        assert!(DiskUse::of(&[Row::default(); 3]).is_none());
    }

    #[test]
    fn a_job_that_is_left_is_a_problem() {
        let mut report = Report::default();
        report.balanced(&Balance { submitted: 5, finished: 4, lost: 1, ..Balance::default() }, 1);
        assert_eq!(report.problems.len(), 2, "{:?}", report.problems);
        // The run is too short to be divided into thirds.
        assert!(report.text().contains("NOT OK"));
    }

    #[test]
    fn the_picture_has_a_panel_for_each_line() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("soak.svg");
        report(|_| 5.0).draw(&path).unwrap();
        let svg = std::fs::read_to_string(path).unwrap();
        for text in ["jobs a second", "submit p99, ms", "data of all nodes, MiB"] {
            assert!(svg.contains(text), "no {text:?}");
        }
        assert!(Report::default().draw(&folder.path().join("empty.svg")).is_ok());
    }
}
