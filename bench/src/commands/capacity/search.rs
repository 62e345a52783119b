//! Chooses the rates to try: doubles or halves the rate until one has passed and one has failed, and then bisects.

use std::ops::RangeInclusive;

/// The search ends when a rate that failed is within this factor of one that passed. Runs vary by more than that.
const PRECISION: f64 = 1.05;

#[derive(Debug)]
pub struct Search {
    allowed: RangeInclusive<f64>,
    highest_pass: Option<f64>,
    lowest_failure: Option<f64>,
}

impl Search {
    pub fn new(allowed: RangeInclusive<f64>) -> Search {
        Search { allowed, highest_pass: None, lowest_failure: None }
    }

    /// Records a trial, and returns the next rate unless the search is complete.
    pub fn after(&mut self, rate: f64, passed: bool) -> Option<f64> {
        *if passed { &mut self.highest_pass } else { &mut self.lowest_failure } = Some(rate);
        let next = match self.highest_pass.zip(self.lowest_failure) {
            Some((low, high)) if high <= low * PRECISION => return None,
            Some((low, high)) => (low * high).sqrt(),
            None if passed => rate * 2.0,
            None => rate / 2.0,
        };
        Some(next.clamp(*self.allowed.start(), *self.allowed.end())).filter(|next| *next != rate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rates that are tried on a cluster with this capacity.
    fn tried(capacity: f64, allowed: RangeInclusive<f64>) -> Vec<f64> {
        let mut search = Search::new(allowed);
        std::iter::successors(Some(1_000.0), |&rate| search.after(rate, rate <= capacity)).take(100).collect()
    }

    #[test]
    fn the_capacity_is_found_from_above_and_below_in_twelve_trials() {
        for capacity in [9.0, 999.0, 1_000.0, 7_777.0, 120_000.0] {
            let rates = tried(capacity, 0.1..=1e9);
            let found = rates.iter().copied().rfind(|rate| *rate <= capacity).unwrap();
            assert!(rates.len() <= 12 && found * PRECISION >= capacity, "{capacity}: {rates:?}");
        }
    }

    #[test]
    fn the_search_ends_at_the_allowed_rates() {
        assert_eq!(tried(1e6, 1.0..=3_000.0), [1_000.0, 2_000.0, 3_000.0]);
        assert_eq!(tried(0.0, 300.0..=1e9), [1_000.0, 500.0, 300.0]);
    }
}
