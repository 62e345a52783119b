//! Measures how busy the generator's machine is, and how fast it works. A virtual machine's speed can change at any time.

use nix::time::ClockId;
use parking_lot::Mutex;
use serde::Serialize;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A calibration step takes about half a millisecond, so the steps use about 0.5 % of a core.
const PAUSE: Duration = Duration::from_millis(100);
/// Larger than a core's own caches.
const TABLE_WORDS: u64 = 1 << 20;

/// Counters that only rise.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Machine {
    /// Clock ticks of all cores. Time that the hypervisor has taken away counts as busy.
    pub busy_ticks: u64,
    pub all_ticks: u64,
    pub calibration_steps: u64,
    pub calibration_cpu_s: f64,
}

/// Reads the [`Machine`].
#[derive(Default)]
pub struct Gauge(Arc<Mutex<Machine>>);

impl Gauge {
    /// Repeats a fixed piece of work on a thread of its own, until this value is dropped.
    pub fn calibrate(&self) {
        let counters = Arc::downgrade(&self.0);
        std::thread::spawn(move || {
            calibrate(&counters).inspect_err(|error| tracing::warn!(%error, "cannot calibrate"))
        });
    }

    pub fn read(&self) -> Machine {
        let (busy_ticks, all_ticks) = ticks(&std::fs::read_to_string("/proc/stat").unwrap_or_default());
        Machine { busy_ticks, all_ticks, ..*self.0.lock() }
    }
}

/// Like a node, each step computes, misses the caches and makes system calls.
fn calibrate(counters: &Weak<Mutex<Machine>>) -> std::io::Result<()> {
    let table: Vec<u64> = (0..TABLE_WORDS).map(super::draw::scramble).collect();
    let ((mut near, mut far), mut message, mut value) = (UnixStream::pair()?, [0; 1_024], 0);
    while let Some(counters) = counters.upgrade() {
        let began = ClockId::CLOCK_THREAD_CPUTIME_ID.now()?;
        for round in 0..100 {
            value = (0..20).fold(value + round, |value, _| {
                super::draw::scramble(table[(value % TABLE_WORDS) as usize] ^ value) >> 1
            });
            message[..8].copy_from_slice(&value.to_le_bytes());
            near.write_all(&message)?;
            far.read_exact(&mut message)?;
        }
        let took = Duration::from(ClockId::CLOCK_THREAD_CPUTIME_ID.now()? - began);
        let mut machine = counters.lock();
        machine.calibration_steps += 1;
        machine.calibration_cpu_s += took.as_secs_f64();
        drop(machine);
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// The first line of /proc/stat counts user, nice, system, idle, iowait, irq, softirq and steal time. The guest times
/// that follow are already part of the first two.
fn ticks(stat: &str) -> (u64, u64) {
    let ticks: Vec<u64> = stat.split_whitespace().skip(1).take(8).map_while(|field| field.parse().ok()).collect();
    let all: u64 = ticks.iter().sum();
    (all - ticks.iter().skip(3).take(2).sum::<u64>(), all)
}

#[cfg(test)]
mod tests {
    #[test]
    fn stolen_time_is_busy_and_waiting_for_the_disk_is_not() {
        assert_eq!(super::ticks("cpu  50 0 20 20 5 0 0 5 9 0"), (75, 100));
    }
}
