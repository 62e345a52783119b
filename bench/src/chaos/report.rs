//! The report of a chaos run, as JSON and text.

use super::checker::{Rule, Verdict, Violation};
use super::gaps::{Impact, KindImpact, by_kind, impacts};
use super::history::{Event, What};
use super::load::Operations;
use super::usage::Usage;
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
pub(super) struct Report {
    pub command: String,
    pub seed: u64,
    pub nodes: u32,
    pub shards: u16,
    /// Time from the start of the load until the last submission.
    pub seconds: f64,
    /// Time from then until every job had ended.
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
    /// Acknowledged jobs or tasks that are missing at the end.
    pub lost: u64,
    /// Jobs with two successes or two records, and submissions with two tasks.
    pub doubled: u64,
    /// Jobs that ran in healthy workers of the client crate.
    pub healthy_jobs: u64,
    /// Those of them that were stopped or run again.
    pub interrupted: u64,
    /// Results accepted although a later attempt had been leased.
    pub stale_accepted: u64,
    /// `None`: the history was not compared.
    pub usage: Option<Usage>,
    pub verdict: Verdict,
    pub problems: Vec<String>,
    pub ok: bool,
}

impl Report {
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

    pub fn judge(&mut self, verdict: Verdict) {
        self.lost = verdict.broken(Rule::Lost);
        self.doubled = verdict.broken(Rule::Doubled) + verdict.broken(Rule::SubmissionDoubled);
        self.interrupted = verdict.broken(Rule::Interrupted);
        self.stale_accepted = verdict.broken(Rule::StaleAccepted);
        if self.calm.per_s < self.calm.least_per_s {
            let Calm { per_s, least_per_s, .. } = self.calm;
            let text = format!("only {per_s:.1} operations/s between faults, below --min-rate {least_per_s}");
            self.problems.push(text);
        }
        self.ok = verdict.violations.is_empty() && self.problems.is_empty();
        self.verdict = verdict;
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = self.write(&mut text);
        text
    }

    fn write(&self, out: &mut String) -> std::fmt::Result {
        let Report { seed, nodes, shards, seconds, drain_seconds, submits_refused, results_refused, .. } = self;
        let Report { submits_unknown, leases_unknown, results_unknown, workers_died, chains, typed_jobs, .. } = self;
        let Operations { submits, leases, heartbeats, results } = self.operations;
        let Calm { times, seconds: calm_seconds, per_s, slowest_per_s, .. } = self.calm;
        let Verdict { jobs, jobs_unacknowledged, successes, successes_unseen, leases_again, .. } = self.verdict;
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
drained     every job ended {drain_seconds:.1} s after the load
"
        )?;
        if let Some(Usage { acknowledged_ms, unacknowledged_ms, recorded_ms, .. }) = &self.usage {
            let reported = format!("{acknowledged_ms} ms acknowledged, and {unacknowledged_ms} ms without an answer");
            writeln!(out, "CPU time    {recorded_ms} ms in the history; workers reported {reported}")?;
        }
        self.write_faults(out)?;
        writeln!(out, "lost {}, doubled {}, stale accepted {}", self.lost, self.doubled, self.stale_accepted)?;
        let (Report { interrupted, healthy_jobs, .. }, apart) = (self, self.verdict.interrupted_without_grace);
        writeln!(
            out,
            "interrupted {interrupted} of {healthy_jobs} jobs of healthy workers, and {apart} without a grace period in outages"
        )?;
        self.write_violations(out)?;
        writeln!(out, "{}", if self.ok { "ok: no rule was broken" } else { "NOT OK" })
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

    #[test]
    fn an_idle_run_is_not_ok() {
        let mut report = Report { calm: Calm { least_per_s: 50.0, ..Calm::default() }, ..Report::default() };
        report.calm.add(2.0, 140);
        report.calm.add(2.0, 40);
        assert_eq!((report.calm.per_s, report.calm.slowest_per_s), (45.0, 20.0));
        report.judge(Verdict::default());
        assert!(!report.ok && report.text().contains("45.0 operations/s"), "{}", report.text());
        let mut report = Report::default();
        report.judge(Verdict::default());
        assert!(report.ok);
    }

    #[test]
    fn a_violation_is_not_ok_and_is_said() {
        let violation = |rule| Violation { rule, ns: 1_500_000_000, text: "job 7".to_owned() };
        let rules = [Rule::Lost, Rule::Doubled, Rule::SubmissionDoubled, Rule::StaleAccepted];
        let verdict = Verdict { violations: rules.map(violation).to_vec(), ..Verdict::default() };
        let mut report = Report::default();
        report.judge(verdict);
        assert_eq!((report.lost, report.doubled, report.stale_accepted, report.ok), (1, 2, 1, false));
        assert!(report.text().contains("VIOLATION submission_doubled at 1.500 s: job 7"), "{}", report.text());
    }
}
