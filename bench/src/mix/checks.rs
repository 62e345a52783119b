//! The rules of the checks. Each returns what is wrong, if anything.

use super::readings::Reading;
use super::record::{Digest, Failure, Tally};
use anyhow::{Context, Result, ensure};
use serde::Serialize;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

pub const HISTORY_LAG_MAX: Duration = Duration::from_mins(2);
const AGEING_MAX: f64 = 1.2;
/// Steady growth from zero gives at least 1.4.
const GROWTH_MAX: f64 = 1.1;
/// A day's jobs are deleted together, once the last of them is a day old.
const RETENTION_BEGINS_DAY: u32 = 2;
/// A new node's log grows until its states are first flushed, which takes up to five minutes however short the days are.
const LOG_FILLS: Duration = Duration::from_mins(6);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Check {
    Jobs,
    Answers,
    Recovery,
    History,
    Ageing,
    Growth,
}

pub fn jobs(tally: &Tally, lost: u64) -> Result<()> {
    let Tally { doubled, interrupted, void_leases, killable_attempts, .. } = tally;
    ensure!(
        lost + doubled + interrupted == 0,
        "{lost} jobs were lost, {doubled} doubled and {interrupted} interrupted"
    );
    // A kill ends a job at once if it is not yet known to run.
    ensure!(
        void_leases <= killable_attempts,
        "{void_leases} leases were lost or had their result refused, but kills explain at most {killable_attempts}"
    );
    Ok(())
}

/// A job or task in a list of failures.
#[derive(Clone, Copy)]
pub struct Listed {
    pub id: u64,
    pub ended_ms: u64,
}

/// A page of the newest failures may omit a known one only if it is full, and has nothing that ended earlier.
///
/// `ended_ms` asks the cluster when a failure ended. The bench's own times cannot decide that, because the time on which
/// busy nodes agree may lag behind the machine's clock by more than a job takes.
pub async fn newest_failures(
    (page, limit): (&[Listed], usize),
    known: &[Failure],
    id_of: fn(&Failure) -> u64,
    ended_ms: impl AsyncFn(Failure) -> Result<u64>,
) -> Result<()> {
    let ids: BTreeSet<u64> = page.iter().map(|listed| listed.id).collect();
    ensure!(ids.len() == page.len(), "it has {} entries twice", page.len() - ids.len());
    let oldest_ms = page.iter().map(|listed| listed.ended_ms).min().filter(|_| page.len() >= limit).unwrap_or(0);
    for failure in known {
        let id = id_of(failure);
        if failure.submitted_ms <= oldest_ms || ids.contains(&id) {
            continue;
        }
        let omits = format!("it has {} of {limit} possible entries, and omits {id}", page.len());
        let ended_ms = ended_ms(*failure).await.with_context(|| omits.clone())?;
        ensure!(ended_ms <= oldest_ms, "{omits}, which ended at {ended_ms} ms; the list goes back to {oldest_ms} ms");
    }
    Ok(())
}

pub fn all_failures(listed: Digest, known: Digest) -> Result<()> {
    count("failed jobs", listed.count, known.count..=known.count)?;
    ensure!(listed == known, "the cluster lists other jobs as failed than the record has");
    Ok(())
}

pub fn count(what: &str, found: u64, expected: RangeInclusive<u64>) -> Result<()> {
    let (least, most) = expected.into_inner();
    let expected = if least == most { least.to_string() } else { format!("{least} to {most}") };
    ensure!((least..=most).contains(&found), "the cluster reports {found} {what}, but the record has {expected}");
    Ok(())
}

pub fn recovery(tally: &Tally) -> Result<()> {
    let Tally { awaiting_retry, retried, .. } = *tally;
    ensure!(awaiting_retry == 0, "{awaiting_retry} of {} retried jobs did not run again", awaiting_retry + retried);
    Ok(())
}

/// Numbers of rows in the history.
#[derive(Clone, Copy, Default)]
pub struct Rows {
    pub finished: u64,
    pub unsuccessful: u64,
    pub in_killed_tasks: u64,
}

/// Before `is_final`, tasks that are yet to be killed have some rows too.
pub fn history_rows(rows: Rows, tally: &Tally, is_final: bool) -> Result<()> {
    count("finished jobs in its history", rows.finished, tally.finished..=tally.finished)?;
    count("failed jobs in its history", rows.unsuccessful, tally.failed..=tally.failed)?;
    let killed = tally.in_killed_tasks - tally.killed_in_arrays..=tally.in_killed_tasks;
    if is_final { count("jobs of killed tasks in its history", rows.in_killed_tasks, killed) } else { Ok(()) }
}

pub fn history_lag(lag_s: f64) -> Result<()> {
    let limit_s = HISTORY_LAG_MAX.as_secs_f64();
    ensure!(lag_s <= limit_s, "the history was {lag_s:.0} s behind, and the limit is {limit_s} s");
    Ok(())
}

/// A figure in an earlier and a later period of the run.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Trend {
    pub check: Check,
    pub name: &'static str,
    pub earlier: Option<f64>,
    pub later: Option<f64>,
    pub ratio_max: f64,
}

impl Trend {
    pub fn judge(&self) -> Result<()> {
        let Trend { name, ratio_max, .. } = self;
        let (earlier, later) = self.earlier.zip(self.later).with_context(|| {
            format!("{name}: a period has no measurement, because the run was too short or did not recover in time")
        })?;
        let ratio = later / earlier;
        ensure!(ratio <= *ratio_max, "{name}: grew by a factor of {ratio:.2}, and the limit is {ratio_max}");
        Ok(())
    }
}

/// Compares the second and the last quarter. `operator_ms` has the medians of all four.
pub fn ageing(readings: &[Reading], length: Duration, operator_ms: [Option<f64>; 4]) -> [Trend; 2] {
    let cpu_us = |quarter: u32| {
        let period = (length * quarter / 4).as_secs_f64()..(length * (quarter + 1) / 4).as_secs_f64();
        let (mut cpu_s, mut jobs) = (0.0, 0);
        for (from, to) in readings.iter().zip(readings.iter().skip(1)) {
            if period.contains(&from.seconds.midpoint(to.seconds)) && !to.has_incident {
                cpu_s += to.used.nodes_cpu_s - from.used.nodes_cpu_s;
                jobs += to.ended - from.ended;
            }
        }
        (jobs > 0).then(|| cpu_s * 1e6 / jobs as f64)
    };
    let trend = |name, earlier, later| Trend { check: Check::Ageing, name, earlier, later, ratio_max: AGEING_MAX };
    [
        trend("nodes' CPU per job, µs", cpu_us(1), cpu_us(3)),
        trend("operator's median latency, ms", operator_ms[1], operator_ms[3]),
    ]
}

/// The time after which a cluster should no longer grow, if its days last for `day`.
fn until_steady(day: Duration) -> Duration {
    day.saturating_mul(RETENTION_BEGINS_DAY).max(LOG_FILLS)
}

/// The shortest run in which [`growth`] has two whole days to compare.
pub fn growth_length_min(day: Duration) -> Duration {
    until_steady(day).saturating_add(day.saturating_mul(2))
}

/// Compares the first steady day with the last day. Means over whole days hide the daily deletion.
pub fn growth(readings: &[Reading], day: Duration) -> [Trend; 2] {
    let first = until_steady(day).div_duration_f64(day);
    // The clocks wait for slow submissions, so the days may overlap a little.
    let last = readings.last().map(|last| last.days - 1.0).filter(|last| *last >= first + 0.8);
    let trend = |name, bytes: fn(&Reading) -> u64| {
        let mean = |from: f64| {
            let day = readings.iter().filter(|reading| reading.days > from && reading.days <= from + 1.0);
            let mib: Vec<f64> = day.map(|reading| bytes(reading) as f64 / f64::from(1 << 20)).collect();
            (!mib.is_empty()).then(|| mib.iter().sum::<f64>() / mib.len() as f64)
        };
        let (earlier, later) = (mean(first), last.and_then(mean));
        Trend { check: Check::Growth, name, earlier, later, ratio_max: GROWTH_MAX }
    };
    [trend("nodes' memory, MiB", |at| at.memory_bytes), trend("nodes' disk use, MiB", |at| at.disk_bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn jobs_fails_for_a_lost_doubled_or_interrupted_job() {
        let sound = Tally::default();
        assert!(jobs(&sound, 0).is_ok());
        let killed = Tally { in_killed_tasks: 1_000, killable_attempts: 2, ..sound };
        assert_eq!([2, 3].map(|void_leases| jobs(&Tally { void_leases, ..killed }, 0).is_ok()), [true, false]);
        for (tally, lost) in [(sound, 1), (Tally { doubled: 1, ..sound }, 0), (Tally { interrupted: 1, ..sound }, 0)] {
            assert!(jobs(&tally, lost).is_err());
        }
    }

    #[test]
    fn answers_fails_for_a_short_stale_or_repetitive_page() {
        let known = [1, 2, 3].map(|id| Failure { id, task_id: 0, submitted_ms: 100 + id * 10, failed_ms: 0 });
        for lag_ms in [0, 15] {
            let ended_ms = |id: u64| 100 + id * 10 + 1 - lag_ms;
            let passes = |ids: &[u64], is_recorded: bool| {
                let page: Vec<_> = ids.iter().map(|&id| Listed { id, ended_ms: ended_ms(id) }).collect();
                let ask = async |failure: Failure| is_recorded.then(|| ended_ms(failure.id)).context("it is live");
                newest_failures((&page, 2), &known, |failure| failure.id, ask).now_or_never().unwrap().is_ok()
            };
            assert!(passes(&[3, 2], true) && passes(&[4, 3], true));
            assert!([&[][..], &[3], &[3, 1], &[3, 3]].iter().all(|ids| !passes(ids, true)));
            assert!(!passes(&[2, 1], false));
        }
    }

    #[test]
    fn answers_fails_for_other_failures_or_counts() {
        let digest = |ids: &[u64]| {
            let mut digest = Digest::default();
            ids.iter().for_each(|id| digest.add(*id));
            digest
        };
        let passes = |ids: &[u64]| all_failures(digest(ids), digest(&[1, 4])).is_ok();
        assert!(passes(&[4, 1]) && !passes(&[1]) && !passes(&[2, 3]));
        assert_eq!([4, 5, 6, 7].map(|found| count("jobs", found, 5..=6).is_ok()), [false, true, true, false]);
    }

    #[test]
    fn recovery_fails_if_a_job_does_not_run_again() {
        let left = |awaiting_retry| recovery(&Tally { retried: 9, awaiting_retry, ..Tally::default() });
        assert!(left(0).is_ok() && left(1).unwrap_err().to_string().starts_with("1 of 10"));
    }

    #[test]
    fn history_fails_for_missing_extra_or_late_rows() {
        let tally = Tally { finished: 9, failed: 2, in_killed_tasks: 5, killed_in_arrays: 2, ..Tally::default() };
        let passes = |[finished, unsuccessful, in_killed_tasks]: [u64; 3]| {
            history_rows(Rows { finished, unsuccessful, in_killed_tasks }, &tally, true).is_ok()
        };
        assert!(passes([9, 2, 3]) && passes([9, 2, 5]));
        assert_eq!([[8, 2, 5], [10, 2, 5], [9, 1, 5], [9, 2, 2]].map(passes), [false; 4]);
        assert!(history_lag(120.0).is_ok() && history_lag(121.0).is_err());
    }

    #[test]
    fn ageing_fails_for_rising_costs_outside_incidents() {
        let passes = |cpu_s: fn(u32) -> f64, incident: RangeInclusive<u32>, last_ms: f64| {
            let reading = |at: u32| {
                let mut reading = Reading { seconds: at.into(), ended: at.into(), ..Reading::default() };
                (reading.used.nodes_cpu_s, reading.has_incident) = ((0..=at).map(cpu_s).sum(), incident.contains(&at));
                reading
            };
            let readings: Vec<_> = (0..=100).map(reading).collect();
            let trends = ageing(&readings, Duration::from_secs(100), [None, Some(10.0), None, Some(last_ms)]);
            trends.map(|trend| trend.judge().is_ok())
        };
        assert_eq!(passes(|at| if (60..=80).contains(&at) { 9.0 } else { 1.0 }, 60..=80, 12.0), [true, true]);
        assert_eq!(passes(|at| if at > 75 { 1.25 } else { 1.0 }, 60..=70, 12.5), [false, false]);
        assert_eq!(passes(|_| 1.0, 60..=100, 10.0), [false, true], "the incident never ended");
    }

    fn levels_off(day: Duration, hours: u64, memory: fn(u64) -> u64, disk: fn(u64) -> u64) -> [bool; 2] {
        let reading = |at| Reading {
            days: at as f64 / 24.0,
            memory_bytes: memory(at),
            disk_bytes: disk(at),
            ..Reading::default()
        };
        growth(&(0..=hours).map(reading).collect::<Vec<_>>(), day).map(|trend| trend.judge().is_ok())
    }

    #[test]
    fn growth_fails_unless_memory_and_disk_use_level_off() {
        let passes = |hours, memory, disk| levels_off(Duration::from_mins(5), hours, memory, disk);
        let sawtooth = |hour: u64| hour.min(24 + hour % 24);
        assert_eq!(passes(110, |hour| hour.min(48), sawtooth), [true, true]);
        assert_eq!(passes(110, |hour| 100 + hour, sawtooth), [false, true]);
        assert_eq!(passes(110, |_| 5, |hour| hour), [true, false]);
        assert_eq!(passes(80, |_| 5, |_| 5), [false, false], "too few days have passed");
    }

    #[test]
    fn growth_waits_for_the_first_flush_if_days_are_short() {
        let days = [2, 5].map(Duration::from_mins);
        let fills_for_three_days = |day| levels_off(day, 120, |_| 5, |hour| hour.min(72))[1];
        assert_eq!(days.map(fills_for_three_days), [true, false]);
        assert_eq!(days.map(growth_length_min), [10, 20].map(Duration::from_mins));
        assert_eq!([Duration::ZERO, Duration::MAX].map(growth_length_min), [LOG_FILLS, Duration::MAX]);
    }
}
