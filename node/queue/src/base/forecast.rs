//! Estimates when a shrinking amount of space will be used up.

use std::collections::VecDeque;

const SAMPLE_S: u64 = 30;
/// The periods over which a rate is measured, and how far ahead each one is trusted, s.
const WINDOWS: [(u64, u64); 3] = [(120, 1_800), (900, 6 * 3_600), (KEPT_S, 365 * 86_400)];
const KEPT_S: u64 = 7_200;

#[derive(Default)]
pub struct Forecast {
    /// Times in seconds, and the space that was left.
    samples: VecDeque<(u64, u64)>,
}

impl Forecast {
    pub fn add(&mut self, now_s: u64, left: u64) {
        if self.samples.back().is_none_or(|(last_s, _)| now_s >= last_s + SAMPLE_S) {
            self.samples.push_back((now_s, left));
        }
        while self.samples.get(1).is_some_and(|(at_s, _)| at_s + KEPT_S <= now_s) {
            self.samples.pop_front();
        }
    }

    /// `None`: the space is not shrinking steadily.
    pub fn seconds_left(&self) -> Option<u64> {
        let &now = self.samples.back()?;
        let before = |age_s: u64| self.samples.iter().rfind(|(at_s, _)| at_s + age_s <= now.0).copied();
        let rate =
            |from: (u64, u64), to: (u64, u64)| from.1.saturating_sub(to.1) as f64 / (to.0 - from.0).max(1) as f64;
        let estimate = |(window_s, horizon_s): (u64, u64)| {
            let (first, middle) = (before(window_s)?, before(window_s / 2)?);
            // The slower half counts, so that a single large submission is not taken for a trend.
            let seconds = now.1 as f64 / rate(first, middle).min(rate(middle, now));
            (seconds <= horizon_s as f64).then_some(seconds as u64)
        };
        WINDOWS.into_iter().filter_map(estimate).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(seconds: u64, left: impl Fn(u64) -> u64) -> Option<u64> {
        let mut forecast = Forecast::default();
        (0..=seconds).for_each(|now_s| forecast.add(now_s, left(now_s)));
        forecast.seconds_left()
    }

    #[test]
    fn slow_and_sudden_growth_are_forecast_but_a_single_step_is_not() {
        assert_eq!(after(9_000, |now_s| 109_000 - now_s), Some(100_000));
        assert_eq!(after(9_120, |now_s| 720 - now_s.saturating_sub(9_000)), Some(600));
        assert_eq!(after(9_000, |now_s| if now_s < 8_950 { 1_000 } else { 10 }), None);
        assert_eq!(after(9_000, |now_s| now_s), None);
    }
}
