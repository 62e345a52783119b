//! The latest things that a client has done, of which it later takes one up again.

use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::VecDeque;

/// These cover some seconds, in which homes move many times.
const KEPT: usize = 64;

pub(super) struct Recent<T>(VecDeque<T>);

impl<T: Clone> Recent<T> {
    pub fn new() -> Self {
        Recent(VecDeque::new())
    }

    pub fn add(&mut self, item: T) {
        self.0.push_front(item);
        self.0.truncate(KEPT);
    }

    pub fn draw(&self, rng: &mut StdRng) -> Option<T> {
        self.0.get(rng.random_range(0..self.0.len().max(1))).cloned()
    }

    /// One of the latest with this probability, and otherwise a new one.
    pub fn again_or(&mut self, probability: f64, rng: &mut StdRng, make: impl FnOnce(&mut StdRng) -> T) -> T {
        if let Some(earlier) = self.draw(rng).filter(|_| rng.random_bool(probability)) {
            return earlier;
        }
        let new = make(rng);
        self.add(new.clone());
        new
    }
}
