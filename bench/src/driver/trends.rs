//! Decides from the readings of a soak whether jobs become more expensive, and whether memory and disk use level off.

use super::meter::{COUNTS, CPU, Cost, Reading};
use super::plan::Check;
use serde::Serialize;
use std::time::Duration;

const AGEING_MAX: f64 = 1.2;
/// Flushes and compactions write in bursts, and a store that grows has more levels to compact.
const WRITING_MAX: f64 = 1.5;
/// Work queues up on a machine that is this busy, so that jobs share entries and wake-ups.
const SATURATED: f64 = 0.9;
/// The calibration does not slow down exactly as the nodes do, so it can correct only for small changes of speed.
const SPEED_CHANGE_MAX: f64 = 1.15;
/// What a period needs for its mean and its scatter to be meaningful.
const PERIOD_MIN_S: f64 = 30.0;
const INTERVALS_MIN: usize = 8;
/// Steady growth from zero gives at least 1.4.
const GROWTH_MAX: f64 = 1.1;
/// A day's jobs are deleted together, once the last of them is a day old.
const RETENTION_BEGINS_DAY: u32 = 2;
/// A new node's log grows until its states are first flushed, which takes up to five minutes however short the days are.
const LOG_FILLS: Duration = Duration::from_mins(6);

/// A figure in an earlier and a later period of the run.
#[derive(Clone, Debug, Serialize)]
pub struct Trend {
    pub check: Check,
    pub name: &'static str,
    pub earlier: f64,
    pub later: f64,
    pub ratio_max: f64,
    /// Why the two figures prove nothing.
    pub doubt: Option<String>,
}

impl Trend {
    pub fn problem(&self) -> Option<String> {
        let Trend { name, earlier, later, ratio_max, .. } = self;
        if self.doubt.is_some() || *later <= earlier * ratio_max {
            None
        } else if (later + earlier).is_nan() {
            Some(format!("{name}: a day has no measurement, because the nodes' clocks fell behind"))
        } else {
            Some(format!("{name}: grew by a factor of {:.2}, and the limit is {ratio_max}", later / earlier))
        }
    }
}

/// The intervals between readings that lie in one quarter of the run, and have no incident.
struct Quarter<'a>(Vec<&'a [Reading]>);

impl<'a> Quarter<'a> {
    fn of(readings: &'a [Reading], length: Duration, number: u32) -> Quarter<'a> {
        let period = (length * number / 4).as_secs_f64()..(length * (number + 1) / 4).as_secs_f64();
        let is_inside = |pair: &&[Reading]| period.contains(&pair[0].seconds.midpoint(pair[1].seconds));
        Quarter(readings.windows(2).filter(is_inside).filter(|pair| !pair[1].has_incident).collect())
    }

    fn rises(&self, of: impl Fn(&Reading) -> f64) -> impl Iterator<Item = f64> {
        self.0.iter().map(move |pair| of(&pair[1]) - of(&pair[0]))
    }

    fn sum(&self, of: impl Fn(&Reading) -> f64) -> f64 {
        self.rises(of).sum()
    }

    fn is_too_short(&self) -> bool {
        self.0.len() < INTERVALS_MIN
            || self.sum(|at| at.seconds) < PERIOD_MIN_S
            || self.sum(|at| at.ended as f64) == 0.0
    }

    fn busy(&self) -> f64 {
        self.sum(|at| at.machine.busy_ticks as f64) / self.sum(|at| at.machine.all_ticks as f64)
    }

    fn calibration_step_s(&self) -> f64 {
        self.sum(|at| at.machine.calibration_cpu_s) / self.sum(|at| at.machine.calibration_steps as f64)
    }

    /// The cost of a job, and the standard error that follows from the scatter among the intervals.
    fn per_job(&self, (_, _, of): Cost) -> (f64, f64) {
        let (used, ended) = (|at: &Reading| of(&at.used), |at: &Reading| at.ended as f64);
        let mean = self.sum(used) / self.sum(ended);
        let squares: f64 =
            self.rises(used).zip(self.rises(ended)).map(|(used, jobs)| (used - mean * jobs).powi(2)).sum();
        (mean, squares.sqrt() / self.sum(ended))
    }
}

/// Compares the costs of a job in the second and the last quarter of the run.
pub fn ageing(readings: &[Reading], length: Duration) -> Vec<Trend> {
    let [early, late] = [1, 3].map(|number| Quarter::of(readings, length, number));
    let slowdown = late.calibration_step_s() / early.calibration_step_s();
    let change = slowdown.max(1.0 / slowdown);
    let saturation = |quarter: &Quarter<'_>| {
        let percent = 100.0 * quarter.busy();
        (quarter.busy() >= SATURATED).then(|| format!("the machine was {percent:.0} % busy: lower --rate"))
    };
    let trend = |cost: Cost, ratio_max: f64, correction: f64| {
        let ((earlier, early_error), (later, late_error)) = (early.per_job(cost), late.per_job(cost));
        let (later, error) = (later / correction, (late_error / correction).hypot(early_error * ratio_max));
        let excess = later - earlier * ratio_max;
        let doubt = if early.is_too_short() || late.is_too_short() {
            Some("a quarter of the run had too little time without incidents: raise --minutes".to_owned())
        } else if change > SPEED_CHANGE_MAX && later <= earlier * ratio_max * change * change {
            Some(format!("the machine changed its speed by a factor of {:.2}", 1.0 / slowdown))
        } else if excess.abs() < 2.0 * error {
            Some("a cost varied too much to tell on which side of its limit it is: raise --minutes".to_owned())
        } else {
            // Saturation makes jobs cheaper, so it can only feign growth if it is early, and only hide it if it is late.
            saturation(&early).or(saturation(&late).filter(|_| excess <= 0.0))
        };
        Trend { check: Check::Ageing, name: cost.1, earlier, later, ratio_max, doubt }
    };
    let limit = |(key, ..): Cost| if key == "written_bytes" { WRITING_MAX } else { AGEING_MAX };
    [trend(CPU[0], AGEING_MAX, slowdown)].into_iter().chain(COUNTS.map(|cost| trend(cost, limit(cost), 1.0))).collect()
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
pub fn growth(readings: &[Reading], day: Duration) -> Vec<Trend> {
    let first = until_steady(day).div_duration_f64(day);
    // The clocks wait for slow submissions, so the days may overlap a little.
    let last = readings.last().map(|last| last.days - 1.0).filter(|last| *last >= first + 0.8);
    // The bodies of a backlog that was submitted at once need less disk than those that replace them.
    let backlog = readings.first().map_or(0, |at| at.waiting + at.running);
    let is_early = readings.iter().find(|at| at.days >= first).is_some_and(|at| at.ended < backlog);
    let early = is_early.then(|| format!("the first {backlog} jobs were not replaced within two days: raise --day"));
    let trend = |name, bytes: fn(&Reading) -> u64, doubt| {
        let mean = |from: f64| {
            let day = readings.iter().filter(|reading| reading.days > from && reading.days <= from + 1.0);
            let mib: Vec<f64> = day.map(|reading| bytes(reading) as f64 / f64::from(1 << 20)).collect();
            mib.iter().sum::<f64>() / mib.len() as f64
        };
        let (earlier, later) = (mean(first), last.map_or(f64::NAN, mean));
        Trend { check: Check::Growth, name, earlier, later, ratio_max: GROWTH_MAX, doubt }
    };
    vec![
        trend("nodes' memory, MiB", |at| at.memory_bytes, None),
        trend("nodes' disk use, MiB", |at| at.disk_bytes, early),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What happens in one of a run's 120 intervals, relative to the usual.
    #[derive(Clone, Copy)]
    struct Interval {
        cpu: f64,
        entries: f64,
        slowness: f64,
        busy_percent: u64,
        has_incident: bool,
    }

    const USUAL: Interval = Interval { cpu: 1.0, entries: 1.0, slowness: 1.0, busy_percent: 50, has_incident: false };

    fn verdict(seconds: u64, course: impl Fn(u32) -> Interval) -> &'static str {
        let mut at = Reading::default();
        let readings = (0..=120).map(|number| {
            let Interval { cpu, entries, slowness, busy_percent, has_incident } = course(number);
            (at.seconds, at.ended, at.has_incident) =
                (f64::from(number) * seconds as f64 / 120.0, at.ended + 100, has_incident);
            at.used.nodes_cpu_s += cpu * slowness;
            at.used.raft_entries += entries;
            (at.machine.busy_ticks, at.machine.all_ticks) =
                (at.machine.busy_ticks + busy_percent, at.machine.all_ticks + 100);
            at.machine.calibration_steps += 1;
            at.machine.calibration_cpu_s += slowness;
            at
        });
        let trends = ageing(&readings.collect::<Vec<_>>(), Duration::from_secs(seconds));
        match (trends.iter().any(|it| it.problem().is_some()), trends.iter().any(|it| it.doubt.is_some())) {
            (true, _) => "failed",
            (false, true) => "inconclusive",
            (false, false) => "passed",
        }
    }

    fn late(interval: Interval) -> impl Fn(u32) -> Interval {
        move |number| if number > 80 { interval } else { USUAL }
    }

    #[test]
    fn a_cost_that_grows_with_the_ended_jobs_fails() {
        let grown = |number| 1.0 + f64::from(number) / 120.0;
        assert_eq!(verdict(600, |number| Interval { cpu: grown(number), ..USUAL }), "failed");
        assert_eq!(verdict(600, |number| Interval { entries: grown(number), ..USUAL }), "failed");
        assert_eq!(verdict(600, late(Interval { cpu: 2.0, busy_percent: 100, ..USUAL })), "failed");
        assert_eq!(verdict(600, late(Interval { cpu: 1.3, slowness: 0.9, ..USUAL })), "failed");
        assert_eq!(verdict(600, late(Interval { cpu: 3.0, slowness: 1.3, ..USUAL })), "failed");
    }

    #[test]
    fn incidents_and_a_slightly_slower_machine_are_no_ageing() {
        assert_eq!(verdict(600, late(Interval { cpu: 1.15, slowness: 1.1, ..USUAL })), "passed");
        let incident = Interval { cpu: 9.0, has_incident: true, ..USUAL };
        assert_eq!(verdict(600, |number| if (60..100).contains(&number) { incident } else { USUAL }), "passed");
    }

    #[test]
    fn what_chance_could_have_decided_is_inconclusive() {
        let saturated = Interval { cpu: 0.5, busy_percent: 95, ..USUAL };
        for found in [
            verdict(600, late(Interval { slowness: 1.6, ..USUAL })),
            verdict(600, late(Interval { cpu: 1.5, slowness: 0.6, ..USUAL })),
            verdict(600, late(saturated)),
            verdict(600, |number| if number > 80 { USUAL } else { saturated }),
            verdict(600, |number| Interval { cpu: if number == 100 { 12.0 } else { 1.0 }, ..USUAL }),
            verdict(600, late(Interval { has_incident: true, ..USUAL })),
            verdict(60, |_| USUAL),
        ] {
            assert_eq!(found, "inconclusive");
        }
    }

    fn levels_off(day: Duration, hours: u64, memory: fn(u64) -> u64, disk: fn(u64) -> u64) -> Vec<bool> {
        let reading = |at| Reading {
            days: at as f64 / 24.0,
            memory_bytes: memory(at),
            disk_bytes: disk(at),
            ..Reading::default()
        };
        growth(&(0..=hours).map(reading).collect::<Vec<_>>(), day).iter().map(|it| it.problem().is_none()).collect()
    }

    #[test]
    fn disk_use_proves_nothing_until_the_first_backlog_is_replaced() {
        let fails = |waiting| {
            let reading = |at: u32| Reading {
                days: f64::from(at) / 10.0,
                ended: at.into(),
                disk_bytes: at.into(),
                waiting,
                ..Reading::default()
            };
            growth(&Vec::from_iter((0..=60).map(reading)), Duration::from_mins(5))[1].problem().is_some()
        };
        assert_eq!([20, 21].map(fails), [true, false]);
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
