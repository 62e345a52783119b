//! Seeded random choices. Everything about a job follows from its number, so that submitters, workers and checks agree
//! without storing it.

use crate::args::Mix;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use std::time::Duration;

/// Much larger than the window of any compressor in a server, so that overlapping texts do not help it.
pub const NOISE_BYTES: usize = 4 << 20;
/// Jobs have at least three attempts, and the last one must not fail by chance.
const FAILED_ATTEMPTS_MAX: u8 = 2;

/// SplitMix64's finaliser.
pub fn scramble(value: u64) -> u64 {
    let value = (value ^ value >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ value >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ value >> 31
}

/// A number from 0 to below 1. Steps of the golden ratio spread those of any consecutive `number`s evenly.
pub fn evenly(seed: u64, number: u64) -> f64 {
    (scramble(seed).wrapping_add(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) >> 11) as f64 / (1_u64 << 53) as f64
}

/// A quantile of a bounded Pareto distribution. A smaller `shape` gives more large values.
pub fn pareto(quantile: f64, least: u32, most: u32, shape: f64) -> u32 {
    let range = 1.0 - (f64::from(least) / f64::from(most + 1)).powf(shape);
    ((f64::from(least) / (1.0 - quantile * range).powf(1.0 / shape)) as u32).clamp(least, most)
}

pub fn mean_attempts(mix: &Mix) -> f64 {
    (0..=FAILED_ATTEMPTS_MAX).map(|failed| mix.failures.powi(failed.into())).sum()
}

pub struct Dice(SmallRng);

impl Dice {
    pub fn new(seed: u64, subject: &[u64]) -> Dice {
        Dice(SmallRng::seed_from_u64(subject.iter().fold(seed, |seed, part| scramble(seed).wrapping_add(!part))))
    }

    /// A number from 0 to below 1. Each choice uses exactly one, so a change to one property leaves the others alone.
    pub fn unit(&mut self) -> f64 {
        self.0.random()
    }

    pub fn chance(&mut self, part: f64) -> bool {
        self.unit() < part
    }

    pub fn below(&mut self, count: u32) -> u32 {
        (self.unit() * f64::from(count)) as u32
    }

    /// A number below `count`, whose probability is about inversely proportional to its rank.
    pub fn skewed(&mut self, count: u32) -> u32 {
        (f64::from(count + 1).powf(self.unit()) as u32).clamp(1, count) - 1
    }

    pub fn mostly_small(&mut self, least: u32, most: u32, shape: f64) -> u32 {
        pareto(self.unit(), least, most, shape)
    }

    pub fn exponential(&mut self, mean: Duration) -> Duration {
        mean.mul_f64(-(1.0 - self.unit()).ln())
    }

    pub fn fate(&mut self, mix: &Mix) -> Fate {
        let luck = self.unit();
        let failed_attempts = (1..=FAILED_ATTEMPTS_MAX).filter(|&n| luck < mix.failures.powi(n.into())).count() as u8;
        Fate { failed_attempts, fails_permanently: self.chance(mix.permanent) }
    }

    pub fn text(&mut self, bytes: u32) -> Text {
        Text { start: self.below(NOISE_BYTES as u32 - bytes), bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub struct Fate {
    /// Attempts that fail before the one that ends the job.
    pub failed_attempts: u8,
    pub fails_permanently: bool,
}

/// A part of the [`Noise`].
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub struct Text {
    start: u32,
    pub bytes: u32,
}

/// Random characters that JSON need not escape.
pub struct Noise(pub String);

impl Noise {
    pub fn new(seed: u64) -> Noise {
        let mut bytes = vec![0; NOISE_BYTES];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        for byte in &mut bytes {
            *byte = b'#' + *byte % 91;
            *byte += u8::from(*byte >= b'\\');
        }
        Noise(String::from_utf8(bytes).expect("all bytes are ASCII"))
    }

    pub fn get(&self, text: Text) -> &str {
        &self.0[text.start as usize..][..text.bytes as usize]
    }
}
