//! What a chaos run adds to the report.

use super::checker::{Rule, Verdict, Violation};
use super::gaps::{Impact, KindImpact, by_kind, impacts};
use super::history::{Event, What};
use super::load::Operations;
use super::usage::Usage;
use crate::args::Common;
use crate::driver::meter::costs;
use crate::driver::report::Report;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

const SHOWN: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Calm {
    pub times: u64,
    pub seconds: f64,
    pub operations: u64,
    pub per_s: f64,
    pub slowest_per_s: f64,
    /// What `--min-rate` asked for.
    pub least_per_s: f64,
}

impl Calm {
    pub fn add(&mut self, seconds: f64, operations: u64) {
        let rate = operations as f64 / seconds.max(f64::EPSILON);
        self.slowest_per_s = if self.times == 0 { rate } else { self.slowest_per_s.min(rate) };
        self.times += 1;
        self.seconds += seconds;
        self.operations += operations;
        self.per_s = self.operations as f64 / self.seconds.max(f64::EPSILON);
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Findings {
    pub nodes: u32,
    pub shards: u16,
    /// Time from the last submission until every job had ended.
    pub drain_seconds: f64,
    pub operations: Operations,
    pub calm: Calm,
    pub faults: BTreeMap<String, KindImpact>,
    pub each_fault: Vec<Impact>,
    /// For each loss of a zone, the time until all shards served again.
    pub zone_failovers_ms: Vec<u64>,
    /// Kinds left out, with the reason.
    pub skipped: BTreeMap<String, String>,
    /// Attempts that were not answered.
    pub submits_unknown: u64,
    pub submits_refused: BTreeMap<String, u64>,
    pub leases_unknown: u64,
    pub results_unknown: u64,
    pub results_refused: BTreeMap<String, u64>,
    pub workers_died: u64,
    /// Tasks with steps whose follower has read each input once.
    pub chains: u64,
    /// Jobs of the typed API whose output was read.
    pub typed_jobs: u64,
    /// Jobs that ran in healthy workers of the client crate.
    pub healthy_jobs: u64,
    /// `None`: the history was not compared.
    pub usage: Option<Usage>,
    pub verdict: Verdict,
    pub problems: Vec<String>,
}

impl Findings {
    pub fn take_history(&mut self, events: &[Event]) {
        self.each_fault = impacts(events);
        self.faults = by_kind(&self.each_fault);
        for event in events {
            match &event.what {
                What::SubmitUnknown { .. } => self.submits_unknown += 1,
                What::SubmitFail { code, .. } => *self.submits_refused.entry(code.clone()).or_default() += 1,
                What::LeaseUnknown { .. } => self.leases_unknown += 1,
                What::ResultUnknown { .. } => self.results_unknown += 1,
                What::ResultFail { code, .. } => *self.results_refused.entry(code.clone()).or_default() += 1,
                What::WorkerDied { .. } => self.workers_died += 1,
                What::OutputRead { .. } => self.typed_jobs += 1,
                _ => {}
            }
        }
    }

    /// Adds the checker's verdict to the report on the jobs in the driver's ledger.
    fn judge(&mut self, report: &mut Report) {
        if self.calm.per_s < self.calm.least_per_s {
            let Calm { per_s, least_per_s, .. } = self.calm;
            self.problems.push(format!("only {per_s:.1} operations/s between faults, below --min-rate {least_per_s}"));
        }
        self.problems.extend(report.checks.values().flat_map(|check| check.problems.examples.clone()));
        let (verdict, other_jobs) = (&self.verdict, self.verdict.jobs + self.healthy_jobs);
        (report.jobs, report.ended) =
            (report.jobs + other_jobs, report.ended + other_jobs - verdict.broken(Rule::NotEnded).min(other_jobs));
        report.lost += verdict.broken(Rule::Lost);
        let doubling = [Rule::Doubled, Rule::SubmissionDoubled, Rule::KeyDoubled];
        report.doubled += doubling.into_iter().map(|rule| verdict.broken(rule)).sum::<u64>();
        report.interrupted += verdict.broken(Rule::Interrupted);
        report.wrong_payloads += verdict.broken(Rule::WrongJob);
        report.ok = verdict.violations.is_empty() && self.problems.is_empty();
        report.jobs_per_s = None;
        report.costs = costs(&report.period, if report.readings.is_empty() { 0 } else { report.ended });
    }

    pub fn publish(mut self, common: &Common, mut report: Report) -> anyhow::Result<bool> {
        self.judge(&mut report);
        let mut text = String::new();
        self.write(&report, &mut text)?;
        print!("{text}");
        report.details = serde_json::from_value(serde_json::to_value(self)?)?;
        report.write_files(common, "chaos")
    }

    fn write(&self, report: &Report, out: &mut String) -> std::fmt::Result {
        let Findings { nodes, shards, drain_seconds, submits_refused, results_refused, .. } = self;
        let Report { seed, seconds, lost, doubled, interrupted, .. } = report;
        let Findings { submits_unknown, leases_unknown, results_unknown, workers_died, chains, typed_jobs, .. } = self;
        let Operations { submits, leases, heartbeats, results } = self.operations;
        let Calm { times, seconds: calm_seconds, per_s, slowest_per_s, .. } = self.calm;
        let Verdict { jobs, jobs_unacknowledged, successes, successes_unseen, leases_again, .. } = self.verdict;
        let Verdict { home_moves, duplicates, repeats, keyed_retries, .. } = self.verdict;
        let all = self.operations.sum();
        write!(
            out,
            "
seed {seed}, {nodes} nodes, {shards} shards, {seconds:.1} s under load
operations  {all} ({submits} submissions, {leases} leases, {heartbeats} heartbeats, {results} results)
calm        {times} times, {calm_seconds:.1} s: {per_s:.1} operations/s, {slowest_per_s:.1} in the slowest
jobs        {jobs} acknowledged, {jobs_unacknowledged} more of abandoned submissions
successes   {successes} acknowledged, {successes_unseen} recorded but never acknowledged; {leases_again} repeated leases
no reply   {submits_unknown} submissions, {leases_unknown} lease requests, {results_unknown} results; {workers_died} workers died
refused     submissions {submits_refused:?}, results {results_refused:?}
chains      {chains} tasks with steps, each with a follower that has read every input once
typed API   {typed_jobs} jobs whose output was read
homes       {home_moves} moves
repeats     {repeats} recognised
keys        {duplicates} duplicates, {keyed_retries} failed jobs retried
drained     every job ended {drain_seconds:.1} s after the load
"
        )?;
        if let Some(Usage { acknowledged_ms, unacknowledged_ms, recorded_ms, .. }) = &self.usage {
            let reported = format!("{acknowledged_ms} ms acknowledged, and {unacknowledged_ms} ms without an answer");
            writeln!(out, "CPU time    {recorded_ms} ms in the history; workers reported {reported}")?;
        }
        self.write_faults(out)?;
        writeln!(out, "{}", report.costs_and_details())?;
        writeln!(out, "lost {lost}, doubled {doubled}, stale accepted {}", self.verdict.broken(Rule::StaleAccepted))?;
        let (healthy_jobs, apart) = (self.healthy_jobs, self.verdict.interrupted_without_grace);
        writeln!(
            out,
            "interrupted {interrupted} of {healthy_jobs} jobs of healthy workers, and {apart} without a grace period in outages"
        )?;
        self.write_violations(out)?;
        writeln!(out, "{}", if report.ok { "ok: no rule was broken" } else { "NOT OK" })
    }

    fn write_faults(&self, out: &mut String) -> std::fmt::Result {
        writeln!(out, "\nfaults, and the longest time of each without a lease, ms (median / longest):")?;
        writeln!(out, "{:18}{:>5}{:>20}{:>20}{:>16}", "", "", "any shard", "the worst shard", "live again")?;
        for (kind, impact) in &self.faults {
            writeln!(
                out,
                "{kind:18}{:>5}{:>20}{:>20}{:>16.0}",
                impact.faults,
                format!("{:.0} / {:.0}", impact.gap_median_ms, impact.gap_longest_ms),
                format!("{:.0} / {:.0}", impact.shard_gap_median_ms, impact.shard_gap_longest_ms),
                impact.recovered_longest_ms
            )?;
        }
        for (kind, reason) in &self.skipped {
            writeln!(out, "{kind:18} skipped: {reason}")?;
        }
        writeln!(out)
    }

    fn write_violations(&self, out: &mut String) -> std::fmt::Result {
        for Violation { rule, ns, text } in self.verdict.violations.iter().take(SHOWN) {
            writeln!(out, "VIOLATION {rule} at {:.3} s: {text}", *ns as f64 / 1e9)?;
        }
        let count = self.verdict.violations.len();
        if count > SHOWN {
            writeln!(out, "… {} more violations; --json has all", count - SHOWN)?;
        }
        self.problems.iter().try_for_each(|problem| writeln!(out, "PROBLEM {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(mut findings: Findings) -> (Report, String) {
        let (mut report, mut text) = (Report::default(), String::new());
        findings.judge(&mut report);
        findings.write(&report, &mut text).unwrap();
        (report, text)
    }

    #[test]
    fn an_idle_run_is_not_ok() {
        let mut calm = Calm { least_per_s: 50.0, ..Calm::default() };
        calm.add(2.0, 140);
        calm.add(2.0, 40);
        assert_eq!((calm.per_s, calm.slowest_per_s), (45.0, 20.0));
        let (report, text) = judged(Findings { calm, ..Findings::default() });
        assert!(!report.ok && text.contains("only 45.0 operations/s") && judged(Findings::default()).0.ok, "{text}");
    }

    #[test]
    fn a_violation_is_not_ok_and_is_said() {
        let violation = |rule| Violation { rule, ns: 1_500_000_000, text: "job 7".to_owned() };
        let rules = [Rule::Lost, Rule::Doubled, Rule::SubmissionDoubled, Rule::StaleAccepted];
        let verdict = Verdict { violations: rules.map(violation).to_vec(), ..Verdict::default() };
        let (report, text) = judged(Findings { verdict, ..Findings::default() });
        assert_eq!((report.lost, report.doubled, report.ok), (1, 2, false));
        assert!(text.contains("VIOLATION submission_doubled at 1.500 s: job 7"), "{text}");
    }
}
