//! Names the files of attempts that begin after a restore.
//!
//! A restored cluster repeats attempt numbers, and cannot know which names were written after the backup. In the tasks
//! that it has taken over, names therefore end with a stamp of the lease's time. That also keeps two restores of one
//! backup apart. Once an attempt has ended, the names in its report tell whether it had a stamp.

use crate::job::body::Body;
use crate::job::generate::Generator;
use crate::job::report;
use crate::job::spec::{self, Spec};
use moso_proto::v1::JobView;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The lowest stamp, which is far above any attempt number.
pub const STAMP_MIN: u32 = 1_000_000_000;

/// The attempt number is added because two attempts may begin within a second.
pub fn stamp(leased_ms: u64, attempt: u32) -> u32 {
    u32::try_from(leased_ms / 1_000).unwrap_or(u32::MAX).max(STAMP_MIN).saturating_add(attempt)
}

/// The name of a file without what may be the number or the stamp of an attempt, and that number.
pub fn attempt_of(name: &str) -> Option<(&str, u32)> {
    let (base, attempt) = name.rsplit_once('.')?;
    Some((base, attempt.parse().ok().filter(|&number| attempt.len() <= 3 || number >= STAMP_MIN)?))
}

/// Returns a function that gives the original name and the attempt for each of these names. As in PanDA, other names with
/// numbers, such as `part.1` and `part.2`, are different files.
pub fn versions(names: &BTreeSet<String>) -> impl Fn(&str) -> (String, u32) {
    let bases = |is_stamp: bool| -> BTreeSet<&str> {
        let numbered = names.iter().filter_map(|name| attempt_of(name));
        numbered.filter(|(_, number)| (*number >= STAMP_MIN) == is_stamp).map(|(base, _)| base).collect()
    };
    let restored = &bases(true) & &bases(false);
    move |name| {
        let numbered = attempt_of(name)
            .filter(|(base, _)| base.ends_with(".root") || names.contains(*base) || restored.contains(base));
        numbered.map_or((name.to_owned(), 0), |(base, attempt)| (base.to_owned(), attempt))
    }
}

impl Body {
    /// Whether the task comes from a backup. `backup_ms` identifies the cluster's last restored backup.
    pub fn is_restored(&self, backup_ms: Option<u64>) -> bool {
        matches!(self, Body::Task(task) if task.backup_ms != backup_ms)
    }

    /// Whether an attempt that begins now gets a stamp.
    pub fn needs_stamp(&self, backup_ms: Option<u64>) -> bool {
        self.is_restored(backup_ms) && matches!(self, Body::Task(task) if !task.facts().keeps_attempt_numbers)
    }
}

impl Generator<'_> {
    /// The specification of the attempt that has sent this report.
    pub fn reported(&self, task: u64, index: u32, attempt: u32, base: &str, report: &Map<String, Value>) -> Spec {
        let writes =
            |job: &Spec, name: &str| spec::files(job, &["output", "log"]).any(|file| spec::text(file, "lfn") == name);
        let plain = self.spec(task, index, attempt, base);
        let stamped = report::outputs(report).find_map(|(name, _)| {
            let stamp =
                name.rsplit_once('.')?.1.parse().ok().filter(|end| *end >= STAMP_MIN && !writes(&plain, name))?;
            Some(self.stamped(task, index, attempt, base, Some(stamp))).filter(|job| writes(job, name))
        });
        stamped.unwrap_or(plain)
    }

    /// The specification of a job's latest attempt, for display.
    pub fn shown(&self, task: u64, index: u32, job: &JobView, base: &str, backup_ms: Option<u64>) -> Spec {
        if !self.body.needs_stamp(backup_ms) {
            return self.spec(task, index, job.attempt, base);
        }
        let report = report::of_job(job);
        if report::outputs(&report).next().is_some() {
            return self.reported(task, index, job.attempt, base, &report);
        }
        let stamp = (Some(job.leased_ms) > backup_ms).then(|| stamp(job.leased_ms, job.attempt));
        self.stamped(task, index, job.attempt, base, stamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::body::TaskBody;
    use serde_json::json;

    fn body(name: &str, backup_ms: Option<u64>) -> Body {
        let output = json!({"type": "template", "param_type": "output", "value": name, "dataset": "mc.out"});
        let params = json!({"jobParameters": [output, {"type": "constant", "value": "try=${ATTEMPTNR}"}]});
        Body::Task(TaskBody { params: params.as_object().unwrap().clone(), backup_ms, ..TaskBody::default() })
    }

    #[test]
    fn only_a_task_from_a_backup_gets_stamps() {
        for (then, now, needs) in
            [(None, None, false), (None, Some(5), true), (Some(5), Some(5), false), (Some(5), Some(9), true)]
        {
            assert_eq!(body("a", then).needs_stamp(now), needs);
        }
    }

    #[test]
    fn an_attempt_has_the_same_names_while_it_runs_and_after_its_report() {
        for (template, leased_ms, attempt, name) in [
            ("${SN}.root", 4, 1, "000001.root"),
            ("${SN}.root", 4, 2, "000001.root.2"),
            ("${SN}.1700000000", 4, 1, "000001.1700000000"),
            ("${SN}.root", 1_800_000_000_000, 1, "000001.root.1800000001"),
            ("${SN}.root.1", 1_800_000_000_000, 2, "000001.root.1800000002"),
            ("a.${SN}", 1_800_000_060_000, 1, "a.000001.1800000061"),
        ] {
            let body = body(template, None);
            let job = JobView { leased_ms, attempt, ..JobView::default() };
            let running = body.generator().shown(7, 0, &job, "", Some(5));
            assert_eq!(running["jobParameters"], format!("{name} try={attempt}"));
            let report = json!({"job_output_report": {name: {}, "0.1900000000": {}}});
            assert_eq!(body.generator().reported(7, 0, attempt, "", report.as_object().unwrap()), running);
        }
    }
}
