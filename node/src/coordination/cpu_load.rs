//! How many cores this node keeps busy.

/// The minimum time between two samples, µs.
const SAMPLE_US: u64 = 500_000;
/// After a peak, the load halves in this time, µs. Shards therefore stay open between bursts.
const HALF_LIFE_US: f64 = 60e6;

#[derive(Default)]
pub struct CpuLoad {
    /// The monotonic time and the CPU time of the last sample.
    sampled: Option<(u64, u64)>,
    cores: f64,
}

impl CpuLoad {
    pub fn busy_cores(&mut self, now_us: u64, cpu_us: impl Fn() -> u64) -> u32 {
        let (then_us, used_us) = *self.sampled.get_or_insert_with(|| (now_us, cpu_us()));
        if now_us >= then_us + SAMPLE_US {
            let (span_us, cpu_us) = ((now_us - then_us) as f64, cpu_us());
            let faded = self.cores * 0.5_f64.powf(span_us / HALF_LIFE_US);
            self.cores = faded.max(cpu_us.saturating_sub(used_us) as f64 / span_us);
            self.sampled = Some((now_us, cpu_us));
        }
        self.cores as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_rises_at_once_and_falls_slowly() {
        let mut load = CpuLoad::default();
        let samples = [(0, 9), (2, 10), (4, 19), (5, 19), (64, 19), (200, 19)];
        let cores = samples.map(|(now_s, cpu_s)| load.busy_cores(now_s * 1_000_000, || cpu_s * 1_000_000));
        assert_eq!(cores, [0, 0, 4, 4, 2, 0]);
    }
}
