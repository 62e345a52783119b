//! Latencies, measured from when a step was due: if the cluster stalls, every step that it delays is charged for the
//! delay (no coordinated omission).

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer as _, V2DeflateSerializer};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

const LONGEST_US: u64 = 3_600_000_000;

/// A step in the life of a job, and what its latency covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// From when a submission is due until it is acknowledged.
    Submit,
    /// From when a submission is due until a worker receives the lease.
    Dispatch,
    /// From when a report is due until it is acknowledged.
    Finish,
    /// From when a submission is due until the report is acknowledged.
    Whole,
}

impl Step {
    /// In the order of a job's life.
    pub const ALL: [Step; 4] = [Step::Submit, Step::Dispatch, Step::Finish, Step::Whole];

    pub fn name(self) -> &'static str {
        match self {
            Step::Submit => "submit",
            Step::Dispatch => "dispatch",
            Step::Finish => "finish",
            Step::Whole => "whole",
        }
    }
}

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

#[derive(Debug, Default)]
pub struct Latencies {
    steps: [Times; 4],
}

impl Latencies {
    /// Records a step that was due at `intended_us` and done at `now_us`.
    pub fn record(&self, step: Step, intended_us: u64, now_us: u64) {
        self.of(step).record(Duration::from_micros(now_us.saturating_sub(intended_us)));
    }

    pub fn of(&self, step: Step) -> &Times {
        &self.steps[step as usize]
    }

    /// `None` if the step was never recorded.
    pub fn percentiles(&self, step: Step) -> Option<Percentiles> {
        self.of(step).percentiles()
    }

    pub fn histograms(&self) -> Histograms {
        encode_all(Step::ALL.map(|step| (step.name(), self.of(step))))
    }

    pub fn reset(&self) {
        self.steps.iter().for_each(|step| step.0.lock().reset());
    }

    pub fn write_text(&self, to: impl Write) -> Result<()> {
        write_tables(Step::ALL.map(|step| (step.name(), self.of(step))), to)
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Spread {
    pub count: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub max_ms: f64,
}

impl Default for Times {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, LONGEST_US, 3);
        Times(Mutex::new(histogram.expect("1 µs to an hour at 3 digits is a valid range")))
    }
}

impl Times {
    /// How much the median has risen from the first half of a measurement to the second.
    pub fn growth_ms(halves: &[Times; 2]) -> f64 {
        let [first, second] = halves.each_ref().map(Times::spread);
        if second.count == 0 { 0.0 } else { second.p50_ms - first.p50_ms }
    }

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

    pub fn mean_s(&self) -> f64 {
        self.0.lock().mean() / 1e6
    }

    pub fn spread(&self) -> Spread {
        let times = self.0.lock();
        let ms = |us: u64| us as f64 / 1_000.0;
        let at = |quantile| ms(times.value_at_quantile(quantile));
        Spread { count: times.len(), p50_ms: at(0.5), p99_ms: at(0.99), max_ms: ms(times.max()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_charged_to_all_that_were_due() {
        let latencies = Latencies::default();
        // A step is due each ms; the cluster stalls from 0 to 100 ms and then answers all at once.
        for n in 0..100 {
            latencies.record(Step::Submit, n * 1_000, 100_000);
        }
        let p = latencies.percentiles(Step::Submit).expect("recorded");
        assert!((50.0..=51.5).contains(&p.p50), "{p:?}");
        assert!((99.0..=101.0).contains(&p.p99), "{p:?}");
        assert!((100.0..=100.2).contains(&p.max), "{p:?}");
        assert_eq!(latencies.percentiles(Step::Finish), None);
    }

    #[test]
    fn odd_times_are_kept_in_range() {
        let latencies = Latencies::default();
        latencies.record(Step::Whole, 10, 5);
        latencies.record(Step::Whole, 0, u64::MAX);
        let p = latencies.percentiles(Step::Whole).expect("recorded");
        assert!(p.max >= 3_599_000.0, "{p:?}");
        latencies.reset();
        assert_eq!(latencies.percentiles(Step::Whole), None);
    }

    #[test]
    fn the_text_has_one_table_per_step() {
        let latencies = Latencies::default();
        for _ in 0..10 {
            latencies.record(Step::Submit, 0, 2_000);
            latencies.record(Step::Dispatch, 0, 4_000);
        }
        let mut text = Vec::new();
        latencies.write_text(&mut text).expect("memory takes it");
        let text = String::from_utf8(text).expect("text");
        assert_eq!(text.matches("1/(1-Percentile)").count(), 2);
        assert!(text.contains("Total count = 10]"), "{text}");
    }
}
