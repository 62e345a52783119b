//! The report of a maintenance run, as JSON and text.

use super::traffic::PhaseReport;
use serde::Serialize;
use std::fmt::Write;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Report {
    pub jobs: u32,
    pub body_bytes: usize,
    pub nodes: u32,
    pub shards: u16,
    /// Time to submit the jobs.
    pub fill_s: f64,
    /// Time to restart all nodes, one after the other.
    pub restart_s: f64,
    /// Time until a new node had all the replicas of one that had lost its disk.
    pub replace_s: f64,
    pub backup_s: f64,
    pub backup_bytes: u64,
    pub restore_s: Vec<f64>,
    /// Time from the start of the restored nodes until all were ready.
    pub start_s: f64,
    pub restored_jobs: u64,
    /// Running jobs that were stopped or run again.
    pub interrupted: u64,
    pub phases: Vec<PhaseReport>,
}

impl Report {
    /// No request failed, no running job was interrupted, and the restored cluster holds every job.
    pub fn ok(&self) -> bool {
        self.is_unnoticed() && self.restored_jobs == u64::from(self.jobs)
    }

    /// No request failed, and no running job was interrupted.
    pub fn is_unnoticed(&self) -> bool {
        self.interrupted == 0 && self.phases.iter().all(|phase| phase.failed == 0)
    }

    pub fn text(&self) -> String {
        let Report { restart_s, replace_s, backup_s, start_s, restored_jobs, jobs, interrupted, .. } = self;
        let backup_mib = self.backup_bytes >> 20;
        let restore_s = self.restore_s.iter().map(|s| format!("{s:.1}")).collect::<Vec<_>>().join(" / ");
        let mut out = format!(
            "restart of all nodes      {restart_s:.1} s
disk lost, node replaced  {replace_s:.1} s
backup                    {backup_s:.1} s, {backup_mib} MiB
restore                   {restore_s} s a node, ready {start_s:.1} s after the start, {restored_jobs} of {jobs} jobs
running jobs interrupted  {interrupted}

phase                                    s  requests  failed   p50 ms   p99 ms   max ms
"
        );
        for PhaseReport { phase, seconds, requests, failed, failures, p50_ms, p99_ms, max_ms, rate } in &self.phases {
            // Writing to a string cannot fail.
            let _ = writeln!(
                out,
                "{phase:<34}{seconds:>8.1}{requests:>10}{failed:>8}{p50_ms:>9.1}{p99_ms:>9.1}{max_ms:>9.1}"
            );
            out.extend(rate.filter(|rate| rate.missed).map(|rate| format!("    {rate}\n")));
            for failure in failures {
                let _ = writeln!(out, "    {failure}");
            }
        }
        out + if self.ok() { "\nok: no request failed, every job was restored\n" } else { "\nNOT OK\n" }
    }
}
