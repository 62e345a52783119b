//! How busy this node is, and where its submissions go. The meta group's leader moves homes by these figures.

use moso_base::process;
use moso_queue::meta::homes::Sample;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// Number of submissions that represent all others. That shows the part of each busy queue and frequent key.
const SAMPLES: usize = 256;
/// Once there are enough samples, only one submission in this many replaces one, so that they cover more than a few frames.
const STRIDE: u64 = 16;
/// A submission costs about as much as this many of its jobs.
const SUBMISSION_JOBS: u64 = 4;
/// The jobs of a large array run over a long time, so only this many count.
const JOBS_MAX: u32 = 1_000;

/// A node's load since it was last asked.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LoadReport {
    /// For each reactor: how much it has used of its thread or of the node's cores, whichever is more, in thousandths.
    pub busy: Vec<u32>,
    /// Whether the machine has had enough idle cores for another busy reactor.
    pub has_idle_cores: bool,
    pub samples: Vec<Sample>,
}

/// CPU times since the start, µs.
#[derive(Default)]
struct Times {
    wall: u64,
    process: u64,
    idle: u64,
    reactors: Vec<u64>,
}

pub struct Load {
    submissions: AtomicU64,
    /// Each has a position in its upper half, and a number of jobs.
    samples: [AtomicU64; SAMPLES],
    reactors_us: Vec<AtomicU64>,
    reported: Mutex<Times>,
}

impl Load {
    pub fn new(reactors: usize) -> Self {
        let (samples, reactors_us) = (std::array::from_fn(|_| 0.into()), (0..reactors).map(|_| 0.into()).collect());
        Load { submissions: 0.into(), samples, reactors_us, reported: Mutex::default() }
    }

    pub fn note_submission(&self, position: u32, jobs: u32) {
        let nth = self.submissions.fetch_add(1, Relaxed);
        let place = if nth < SAMPLES as u64 { Some(nth) } else { nth.is_multiple_of(STRIDE).then_some(nth / STRIDE) };
        if let Some(place) = place {
            self.samples[place as usize % SAMPLES]
                .store(u64::from(position) << 32 | u64::from(jobs.min(JOBS_MAX)), Relaxed);
        }
    }

    /// Call this regularly on the reactor's thread. Returns the CPU time of that thread since the last call, µs.
    pub fn note_reactor(&self, reactor: usize) -> u64 {
        let used_us = process::thread_cpu_us();
        self.reactors_us.get(reactor).map_or(0, |before| used_us.saturating_sub(before.swap(used_us, Relaxed)))
    }

    pub fn report(&self, now_us: u64) -> LoadReport {
        let reactors = self.reactors_us.iter().map(|used| used.load(Relaxed)).collect();
        let now = Times { wall: now_us, process: process::cpu_us(), idle: process::machine_idle_us(), reactors };
        let mut reported = self.reported.lock();
        let (busy, has_idle_cores) = compare(&reported, &now, process::usable_cores());
        *reported = now;
        LoadReport { busy, has_idle_cores, samples: self.take_samples() }
    }

    fn take_samples(&self) -> Vec<Sample> {
        let submissions = self.submissions.swap(0, Relaxed);
        let taken = submissions.min(SAMPLES as u64);
        let sample =
            |stored: u64| ((stored >> 32) as u32, (u64::from(stored as u32) + SUBMISSION_JOBS) * submissions / taken);
        self.samples[..taken as usize].iter().map(|stored| sample(stored.load(Relaxed))).collect()
    }
}

/// `cores` may be a fraction, because of a quota.
fn compare(before: &Times, now: &Times, cores: f64) -> (Vec<u32>, bool) {
    let span = now.wall.saturating_sub(before.wall).max(1) as f64;
    let share = |before: u64, now: u64| now.saturating_sub(before) as f64 / span;
    let process = share(before.process, now.process) / cores;
    let busy = now.reactors.iter().enumerate().map(|(at, used)| {
        let thread = share(before.reactors.get(at).copied().unwrap_or(0), *used);
        (thread.max(process).min(1.0) * 1_000.0) as u32 / process::slowdown() as u32
    });
    (busy.collect(), share(before.idle, now.idle) >= 0.75 * cores.min(1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reactor_is_limited_by_its_thread_or_by_the_nodes_cores() {
        let now = Times { wall: 1_000, process: 1_000, idle: 500, reactors: vec![750, 0] };
        assert_eq!(compare(&Times::default(), &now, 8.0), (vec![750, 125], false));
        let throttled = Times { process: 62, reactors: vec![50], ..now };
        assert_eq!(compare(&Times::default(), &throttled, 0.125), (vec![496], true));
    }

    #[test]
    fn samples_stand_for_all_submissions_since_the_last_report() {
        let load = Load::new(1);
        for count in [0, 3, 25_600] {
            (0..count).for_each(|_| load.note_submission(7, 1));
            let samples = load.take_samples();
            assert!(samples.len() <= SAMPLES && samples.iter().all(|(position, _)| *position == 7));
            assert_eq!(samples.iter().map(|(_, work)| work).sum::<u64>(), count * (1 + SUBMISSION_JOBS));
        }
    }
}
