//! `merge`: combines the reports of several generators. Percentiles cannot be averaged, so it adds up the histograms.

use crate::args::{Common, Merge};
use crate::driver::latency::{Histograms, Times, encode_all};
use crate::driver::meter::{COUNTS as COSTS, CPU};
use crate::driver::rate::Rate;
use crate::driver::report::write_percentiles;
use crate::driver::setup::write_json;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The keys whose values are added up, if all reports have them.
const COUNTS: [&str; 7] = ["jobs", "ended", "lost", "doubled", "interrupted", "wrong_payloads", "stale_refused"];
const RATES: [&str; 2] = ["jobs_per_s", "calls_per_s"];

#[derive(Default)]
struct Merged {
    reports: Vec<Value>,
    steps: BTreeMap<String, Times>,
}

impl Merged {
    fn add(&mut self, report: Value) -> Result<()> {
        let histograms = Histograms::deserialize(&report["histograms"])
            .ok()
            .context("it has no histograms: use a report of capacity, lifecycle, latency, running, replay or panda")?;
        ensure!(!self.reports.contains(&report), "the same report was given twice");
        ensure!(
            report["trials"][1].is_null(),
            "searches reach their highest rates at different times: run each generator at a fixed --rate"
        );
        let (command, first) = (&report["command"], &self.reports.first().unwrap_or(&report)["command"]);
        ensure!(command == first, "it is a report of {command}, but the first one is of {first}");
        for (step, encoded) in histograms {
            self.steps.entry(step).or_default().add_encoded(&encoded).context("a histogram is damaged")?;
        }
        self.reports.push(report);
        Ok(())
    }

    fn steps(&self) -> impl Iterator<Item = (&str, &Times)> {
        self.steps.iter().map(|(name, times)| (name.as_str(), times))
    }

    fn values(&self, key: &'static str) -> impl Iterator<Item = &Value> {
        self.reports.iter().map(move |report| &report[key])
    }

    /// Whether there was a moment at which all generators were running.
    fn overlap(&self) -> bool {
        let times = |key: &'static str| self.values("setup").map(move |setup| setup[key].as_u64());
        times("started_ms").max() < times("ended_ms").min()
    }

    fn share_a_cluster(&self) -> bool {
        let first = &self.reports[0]["setup"]["cluster"];
        self.values("setup")
            .all(|setup| setup["cluster"]["local"] == false && setup["cluster"]["name"] == first["name"])
    }

    fn report(&self) -> Value {
        let latencies: BTreeMap<_, _> = self.steps().map(|(name, times)| (name, times.percentiles())).collect();
        let mut report = json!({
            "command": "merge", "ok": self.values("ok").all(|ok| ok.as_bool() == Some(true)),
            "latency_ms": latencies, "histograms": encode_all(self.steps()), "reports": self.reports,
        });
        for key in COUNTS {
            if let Some(sum) = self.values(key).map(Value::as_u64).sum::<Option<u64>>() {
                report[key] = sum.into();
            }
        }
        for key in RATES {
            if let Some(sum) = self.values(key).map(Value::as_f64).sum::<Option<f64>>().filter(|_| self.overlap()) {
                report[key] = sum.into();
            }
        }
        for (key, ..) in CPU.into_iter().chain(COSTS).filter(|_| self.overlap()) {
            // Each generator has divided all that the nodes used among its own jobs.
            let totals = self.reports.iter().map(|it| Some(it["costs"][key].as_f64()? * it["ended"].as_f64()?));
            let views =
                if key == "clients_cpu_us" || !self.share_a_cluster() { 1.0 } else { self.reports.len() as f64 };
            if let Some((total, jobs)) = totals.sum::<Option<f64>>().zip(report["ended"].as_f64()) {
                report["costs"][key] = json!(total / views / jobs);
            }
        }
        report
    }
}

/// `true`: every run passed its own checks.
pub fn run(common: &Common, args: &Merge) -> Result<bool> {
    let mut merged = Merged::default();
    for path in &args.reports {
        let mut add = || merged.add(serde_json::from_slice(&std::fs::read(path)?)?);
        add().with_context(|| format!("cannot merge {}", path.display()))?;
    }
    for (path, report) in args.reports.iter().zip(&merged.reports) {
        let verdict = if report["ok"].as_bool() == Some(true) { "passed" } else { "FAILED" };
        let rate = Rate::deserialize(&report["rate"]).map(|rate| format!(", {rate}")).unwrap_or_default();
        println!("{:>24}  {verdict}{rate}", path.display());
    }
    if !merged.overlap() {
        eprintln!("moso-bench: warning: the runs did not overlap in time, so their rates are not added up");
    }
    let report = merged.report();
    for (key, sum) in COUNTS.into_iter().chain(RATES).filter_map(|key| Some((key, report[key].as_f64()?))) {
        println!("{key:>24}  {sum:.0}");
    }
    for (label, cost) in CPU.into_iter().chain(COSTS).filter_map(|it| Some((it.1, report["costs"][it.0].as_f64()?))) {
        println!("{label:>24}  {cost:.3}");
    }
    for (step, percentiles) in merged.steps().filter_map(|(step, times)| Some((step, times.percentiles()?))) {
        println!("{step:>16} latency  {percentiles}");
    }
    write_json(common, &report)?;
    common.hdr.iter().try_for_each(|path| write_percentiles(&encode_all(merged.steps()), path))?;
    Ok(report["ok"].as_bool() == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn report(jobs: u64, latency_ms: u64, started_ms: u64) -> Value {
        let times = Times::default();
        (0..jobs).for_each(|_| times.record(Duration::from_millis(latency_ms)));
        json!({
            "command": "latency", "ok": true, "jobs": jobs, "jobs_per_s": 10.0, "histograms": {"submit": times.encode()},
            "ended": jobs, "costs": {"syncs": 200.0 / jobs as f64},
            "setup": {"started_ms": started_ms, "ended_ms": started_ms + 100, "cluster": {"local": false}},
        })
    }

    #[test]
    fn percentiles_cover_all_samples_and_only_concurrent_rates_add_up() {
        let mut merged = Merged::default();
        merged.add(report(95, 1, 0)).unwrap();
        merged.add(report(5, 2, 10)).unwrap();
        let both = merged.report();
        assert_eq!(both["latency_ms"]["submit"], json!({"p50": 1.0, "p90": 1.0, "p99": 2.0, "p999": 2.0, "max": 2.0}));
        assert_eq!(json!([both["jobs"], both["jobs_per_s"], both["ok"]]), json!([100, 20.0, true]));
        assert_eq!(both["costs"], json!({"syncs": 2.0}));
        merged.reports[1]["setup"]["cluster"]["local"] = true.into();
        assert_eq!(merged.report()["costs"], json!({"syncs": 4.0}));
        let mut later = report(1, 1, 500);
        later["ok"] = false.into();
        merged.add(later).unwrap();
        let all = merged.report();
        assert_eq!(json!([all["jobs"], all["jobs_per_s"], all["ok"]]), json!([101, null, false]));
    }

    #[test]
    fn reports_that_cannot_be_merged_are_refused() {
        let mut merged = Merged::default();
        merged.add(report(1, 1, 0)).unwrap();
        for (bad, reason) in [
            (report(1, 1, 0), "twice"),
            (json!({"command": "capacity", "histograms": {}, "trials": [{}, {}]}), "fixed --rate"),
            (json!([]), "no histograms"),
            (json!({"command": "panda", "histograms": {}}), "the first one"),
            (json!({"command": "latency", "histograms": {"submit": "AAAA"}}), "damaged"),
        ] {
            assert!(merged.add(bad).unwrap_err().to_string().contains(reason), "{reason}");
        }
    }
}
