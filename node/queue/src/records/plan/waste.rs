//! Recognises scouts that have succeeded, but show that the task would waste resources.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WasteLimits {
    /// Memory above this amount for each core must have been requested, MiB.
    pub core_mib: u32,
    /// The part of their cores that scouts must use, if they run for at least `judged_from_s` seconds.
    pub cpu_percent: u32,
    pub judged_from_s: u32,
}

/// Sums over the scouts whose CPU efficiency counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CpuUse {
    used_ms: u64,
    available_ms: u64,
}

impl WasteLimits {
    /// A CPU time of 0 was not measured.
    pub(crate) fn count(self, sum: &mut CpuUse, cores: u32, run_ms: u64, cpu_ms: u64) {
        if cpu_ms > 0 && run_ms >= u64::from(self.judged_from_s) * 1_000 {
            sum.used_ms = sum.used_ms.saturating_add(cpu_ms);
            sum.available_ms = sum.available_ms.saturating_add(run_ms.saturating_mul(cores.into()));
        }
    }

    /// Why the task must pause, if it must. `used_mib` is the median of the scouts.
    pub(crate) fn verdict(self, cpu: CpuUse, cores: u32, requested_mib: u32, used_mib: u64) -> Option<String> {
        let memory = (used_mib > self.core_mib.saturating_mul(cores).max(requested_mib).into()).then(|| {
            format!("{used_mib} MiB of memory on {cores} core(s), although they requested {requested_mib} MiB")
        });
        let percent = cpu.used_ms.saturating_mul(100).checked_div(cpu.available_ms);
        let cpu = percent
            .filter(|&percent| percent < self.cpu_percent.into())
            .map(|percent| format!("only {percent}% of their cores' time (the minimum is {}%)", self.cpu_percent));
        let reasons = memory.into_iter().chain(cpu).reduce(|first, second| format!("{first}, and {second}"))?;
        Some(format!("its first jobs used {reasons}, so the others are held"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unrequested_memory_and_long_idle_scouts_are_waste() {
        let limits = WasteLimits { core_mib: 4_000, cpu_percent: 10, judged_from_s: 600 };
        for (cores, requested_mib, used_mib, run_s, cpu_s, is_waste) in [
            (1, 2_000, 12_000, 1, 1, true),
            (1, 12_000, 12_000, 1, 1, false),
            (8, 2_000, 12_000, 1, 1, false),
            (8, 0, 0, 600, 400, true),
            (1, 0, 0, 600, 400, false),
            (8, 0, 0, 599, 1, false),
            (8, 0, 0, 600, 0, false),
        ] {
            let mut cpu = CpuUse::default();
            limits.count(&mut cpu, cores, run_s * 1_000, cpu_s * 1_000);
            assert_eq!(
                limits.verdict(cpu, cores, requested_mib, used_mib).is_some(),
                is_waste,
                "{cores} {used_mib} {cpu:?}"
            );
        }
    }
}
