//! Latencies, measured from when a step was due: if the cluster stalls, every step that it delays is charged for the
//! delay (no coordinated omission).

use super::counter::Counter;
use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer as _, V2DeflateSerializer};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::time::Duration;

const LONGEST_US: u64 = 3_600_000_000;

/// A step in the life of a job, and what its latency covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// From when a submission is due until it is acknowledged.
    Submit,
    /// From when a submission is due until the job starts in a worker.
    Dispatch,
    /// From the end of a job until its result is acknowledged.
    Finish,
    /// From when a submission is due until the result is acknowledged.
    Whole,
    /// The three calls of a PanDA pilot.
    Acquire,
    Running,
    Finished,
}

/// In the order of the variants.
pub const STEPS: [&str; 7] = ["submit", "dispatch", "finish", "whole", "acquire", "running", "finished"];

/// Percentiles of a step, ms.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Percentiles {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

impl std::fmt::Display for Percentiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Percentiles { p50, p90, p99, p999, max } = self;
        write!(f, "p50 {p50:.1}  p90 {p90:.1}  p99 {p99:.1}  p99.9 {p999:.1}  max {max:.1} ms")
    }
}

/// [Encoded](Times::encode) histograms by the name of their step.
pub type Histograms = BTreeMap<String, String>;

/// All times count from the beginning of the load.
#[derive(Debug, Default)]
pub struct Latencies {
    /// Only what is due in this period is measured.
    period: Range<Duration>,
    limit: Duration,
    steps: [Times; STEPS.len()],
    /// The latencies of starts in each half of the period.
    halves: [Times; 2],
    due: Counter,
    in_time: Counter,
}

/// How many jobs started within the latency limit.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Timeliness {
    pub jobs_due: u64,
    pub jobs_in_time: u64,
    /// Median latency in the second half of the measurement, less that in the first.
    pub latency_growth_ms: f64,
}

impl Latencies {
    pub fn new(period: Range<Duration>, limit: Duration) -> Latencies {
        Latencies { period, limit, ..Latencies::default() }
    }

    /// Counts jobs that should start now.
    pub fn expect(&self, due: Duration, jobs: u32) {
        self.due.add(if self.period.contains(&due) { jobs.into() } else { 0 });
    }

    pub fn record(&self, step: Step, due: Duration, now: Duration) {
        if !self.period.contains(&due) {
            return;
        }
        let latency = now.saturating_sub(due);
        self.steps[step as usize].record(latency);
        if step == Step::Dispatch {
            self.halves[usize::from(due - self.period.start >= self.period.end - due)].record(latency);
            self.in_time.add((latency <= self.limit).into());
        }
    }

    pub fn steps(&self) -> impl Iterator<Item = (&str, &Times)> {
        STEPS.into_iter().zip(&self.steps)
    }

    pub fn timeliness(&self) -> Timeliness {
        let [first, second] = self.halves.each_ref().map(|half| half.percentiles().map(|it| it.p50));
        let latency_growth_ms = second.map_or(0.0, |second| second - first.unwrap_or_default());
        Timeliness { jobs_due: self.due.get(), jobs_in_time: self.in_time.get(), latency_growth_ms }
    }
}

/// Leaves out the steps that were never recorded.
pub fn encode_all<'a>(steps: impl IntoIterator<Item = (&'a str, &'a Times)>) -> Histograms {
    let recorded = steps.into_iter().filter(|(_, times)| !times.0.lock().is_empty());
    recorded.map(|(name, times)| (name.to_owned(), times.encode())).collect()
}

/// The text format of HdrHistogram's plotters, in ms.
pub fn write_tables<'a>(steps: impl IntoIterator<Item = (&'a str, &'a Times)>, mut to: impl Write) -> Result<()> {
    let write = |to: &mut dyn Write| -> std::io::Result<()> {
        for (name, times) in steps {
            let histogram = times.0.lock();
            if histogram.is_empty() {
                continue;
            }
            writeln!(to, "# {name}, ms")?;
            writeln!(to, "{:>12} {:>14} {:>10} {:>14}", "Value", "Percentile", "TotalCount", "1/(1-Percentile)")?;
            let mut total = 0;
            for point in histogram.iter_quantiles(5) {
                total += point.count_since_last_iteration();
                let value = point.value_iterated_to() as f64 / 1_000.0;
                let quantile = point.quantile_iterated_to();
                let inverse = 1.0 / (1.0 - quantile);
                writeln!(to, "{value:>12.3} {quantile:>14.12} {total:>10} {inverse:>14.2}")?;
            }
            writeln!(
                to,
                "#[Mean = {:.3}, StdDeviation = {:.3}]",
                histogram.mean() / 1_000.0,
                histogram.stdev() / 1_000.0
            )?;
            writeln!(to, "#[Max = {:.3}, Total count = {}]\n", histogram.max() as f64 / 1_000.0, histogram.len())?;
        }
        Ok(())
    };
    write(&mut to).context("cannot write the percentiles")
}

#[derive(Debug)]
pub struct Times(Mutex<Histogram<u64>>);

impl Default for Times {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, LONGEST_US, 3);
        Times(Mutex::new(histogram.expect("1 µs to an hour at 3 digits is a valid range")))
    }
}

impl Times {
    pub fn record(&self, took: Duration) {
        self.0.lock().saturating_record((took.as_micros() as u64).clamp(1, LONGEST_US));
    }

    /// The times in µs, in HdrHistogram's compressed V2 format and Base64, as in its log files.
    pub fn encode(&self) -> String {
        let mut bytes = Vec::new();
        V2DeflateSerializer::new().serialize(&*self.0.lock(), &mut bytes).expect("the counts fit in 63 bits");
        BASE64_STANDARD.encode(bytes)
    }

    pub fn add_encoded(&self, encoded: &str) -> Result<()> {
        let other: Histogram<u64> =
            Deserializer::new().deserialize(&mut BASE64_STANDARD.decode(encoded)?.as_slice())?;
        Ok(self.0.lock().add(other)?)
    }

    /// `None` if nothing was recorded.
    pub fn percentiles(&self) -> Option<Percentiles> {
        let histogram = self.0.lock();
        let ms = |quantile: f64| histogram.value_at_quantile(quantile) as f64 / 1_000.0;
        (!histogram.is_empty()).then(|| Percentiles {
            p50: ms(0.5),
            p90: ms(0.9),
            p99: ms(0.99),
            p999: ms(0.999),
            max: histogram.max() as f64 / 1_000.0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_stall_is_charged_to_all_that_were_due() {
        let latencies = Latencies::new(ms(0)..ms(100), ms(10));
        // A job is due each ms. The cluster stalls from 0 to 100 ms, and then starts all at once.
        for due in (0..120).map(ms) {
            latencies.expect(due, 1);
            latencies.record(Step::Dispatch, due, ms(100));
        }
        let found = latencies.steps[Step::Dispatch as usize].percentiles().unwrap();
        assert!((50.0..=51.5).contains(&found.p50) && (100.0..=100.2).contains(&found.max), "{found:?}");
        let Timeliness { jobs_due, jobs_in_time, latency_growth_ms } = latencies.timeliness();
        assert_eq!((jobs_due, jobs_in_time, latency_growth_ms.round()), (100, 10, -50.0));
    }

    #[test]
    fn the_text_has_one_table_for_each_recorded_step() {
        let latencies = Latencies::new(ms(0)..Duration::MAX, ms(0));
        latencies.record(Step::Submit, ms(10), ms(5));
        latencies.record(Step::Whole, ms(0), Duration::from_hours(9));
        let mut text = Vec::new();
        write_tables(latencies.steps(), &mut text).unwrap();
        assert_eq!(String::from_utf8(text).unwrap().matches("Total count = 1]").count(), 2);
    }
}
