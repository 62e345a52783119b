//! The report of an overload run, as JSON and text.

use super::nodes::Memory;
use super::tally::Tally;
use crate::harness::measure::histogram::Spread;
use crate::harness::measure::rate::Rate;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    pub command: &'static str,
    pub nodes: u32,
    pub connections: usize,
    pub open_peak: u64,
    pub seconds: f64,
    pub capacity_per_s: f64,
    /// Submissions that were to be offered.
    pub asked_per_s: f64,
    pub offered_per_s: f64,
    pub rate: Option<Rate>,
    pub carried_per_s: f64,
    pub refused_per_s: f64,
    /// Share of the refusals that named a time to retry after.
    pub told_when: f64,
    pub unanswered: u64,
    /// Closed by a node.
    pub connections_ended: u64,
    /// Times that a connection could not be opened.
    pub unconnected: u64,
    /// Times from when a submission was due to its reply.
    pub answers: Spread,
    pub held: u64,
    pub leases_lost: u64,
    pub streams_broken: u64,
    /// Times from heartbeat to reply.
    pub heartbeats: Spread,
    /// Times from result to acknowledgement.
    pub results: Spread,
    pub heartbeats_before: Spread,
    pub memory: Vec<Memory>,
    pub refused: BTreeMap<String, u64>,
    /// Time from the end of the load until the cluster was back to normal; `None`: it took too long.
    pub normal_after_s: Option<f64>,
    pub ok: bool,
    pub problems: Vec<String>,
}

impl Report {
    pub fn take(&mut self, tally: &Tally) {
        let per_s = |count: u64| count as f64 / self.seconds.max(1e-6);
        let (later, refused) = (tally.later.get(), tally.refused.get());
        self.offered_per_s = per_s(tally.offered.get());
        self.carried_per_s = per_s(tally.carried.get());
        self.refused_per_s = per_s(later + refused);
        self.told_when = if later + refused == 0 { 1.0 } else { later as f64 / (later + refused) as f64 };
        self.unanswered = tally.lost.get();
        self.connections_ended = tally.ended.get();
        self.unconnected = tally.unconnected.get();
        self.rate = Some(tally.pacing.judge(self.asked_per_s, self.offered_per_s));
        self.answers = tally.times.spread();
    }

    pub fn judge(&mut self, recover_s: f64) {
        let mut problems = Vec::new();
        if self.leases_lost > 0 {
            problems.push(format!("{} leases were lost", self.leases_lost));
        }
        for Memory { node, peak_mib, limit_mib } in &self.memory {
            if peak_mib > limit_mib {
                problems
                    .push(format!("node {node} used {peak_mib} MiB of memory, exceeding its limit of {limit_mib} MiB"));
            }
        }
        if self.told_when < 1.0 {
            problems
                .push(format!("only a fraction ({:.4}) of the refusals included a 'retry after' time", self.told_when));
        }
        if self.normal_after_s.is_none() {
            problems.push(format!("the cluster did not recover within {recover_s} s after the load stopped"));
        }
        self.problems.extend(problems);
        self.ok = self.problems.is_empty();
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        let mut line = |name: &str, value: String| {
            let _ = writeln!(text, "{name:<22} {value}");
        };
        let spread = |spread: &Spread| {
            let Spread { count, p50_ms, p99_ms, max_ms } = spread;
            format!("{p50_ms:.1} / {p99_ms:.1} / {max_ms:.1} ms p50/p99/max of {count}")
        };
        let Report { connections, open_peak, capacity_per_s, asked_per_s, offered_per_s, .. } = self;
        let Report { connections_ended, unconnected, held, leases_lost, streams_broken, .. } = self;
        let (factor, told) = (offered_per_s / capacity_per_s.max(1e-6), 100.0 * self.told_when);
        line("carried before", format!("{capacity_per_s:.0} submissions/s"));
        line("asked for", format!("{asked_per_s:.0}/s from {connections} connections"));
        line("offered", format!("{offered_per_s:.0}/s ({factor:.1}-fold), {open_peak} connections at most"));
        if let Some(rate) = self.rate.filter(|rate| rate.missed) {
            line("schedule", rate.to_string());
        }
        line("carried", format!("{:.0}/s", self.carried_per_s));
        line("refused", format!("{:.0}/s, {told:.2} % with a time to retry after", self.refused_per_s));
        line("without reply", self.unanswered.to_string());
        line("replies", spread(&self.answers));
        line("connections", format!("{connections_ended} ended by a node, {unconnected} failed to open"));
        line("jobs held", format!("{held}, {leases_lost} leases lost, {streams_broken} streams broken"));
        line("heartbeats", spread(&self.heartbeats));
        line("heartbeats before", spread(&self.heartbeats_before));
        line("results", spread(&self.results));
        for Memory { node, peak_mib, limit_mib } in &self.memory {
            line("memory", format!("node {node}: {peak_mib} MiB at most, limit {limit_mib}"));
        }
        for (reason, count) in self.refused.iter().filter(|(_, count)| **count > 0) {
            line("nodes refused", format!("{reason}: {count}"));
        }
        let after = self.normal_after_s.map_or("not in time".to_owned(), |s| format!("after {s:.1} s"));
        line("back to normal", after);
        for problem in &self.problems {
            line("wrong", problem.clone());
        }
        line("", if self.ok { "ok" } else { "FAILED" }.to_owned());
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_must_hold_is_judged() {
        let good = Report {
            told_when: 1.0,
            normal_after_s: Some(1.0),
            memory: vec![Memory { node: 1, peak_mib: 10, limit_mib: 20 }],
            ..Report::default()
        };
        let wrong = |change: fn(&mut Report)| {
            let mut report = good.clone();
            change(&mut report);
            report.judge(10.0);
            assert_eq!(report.ok, report.problems.is_empty());
            report.problems.join("; ")
        };
        assert_eq!(wrong(|_| {}), "");
        assert!(wrong(|r| r.leases_lost = 1).contains("leases"));
        assert!(wrong(|r| r.memory[0].peak_mib = 21).contains("limit of 20"));
        assert!(wrong(|r| r.told_when = 0.999).contains("retry after"));
        assert!(wrong(|r| r.normal_after_s = None).contains("10 s"));
    }
}
