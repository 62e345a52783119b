//! The record of a run: a hash of all events, and the newest ones.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Events in a failure's report.
const KEPT: usize = 80;

#[derive(Default)]
pub struct Trace {
    hasher: DefaultHasher,
    pub events: u64,
    newest: VecDeque<String>,
    verbose: bool,
}

impl Trace {
    /// `verbose` prints each event as it happens.
    pub fn new(verbose: bool) -> Trace {
        Trace { verbose, ..Trace::default() }
    }

    /// Only events that matter are kept for a failure's report.
    pub fn add(&mut self, time_ms: u64, text: String, matters: bool) {
        let line = format!("{:>10.3} s  {text}\n", time_ms as f64 / 1e3);
        self.events += 1;
        line.hash(&mut self.hasher);
        if self.verbose {
            print!("{line}");
        }
        if matters {
            self.newest.push_back(line);
            self.newest.drain(..self.newest.len().saturating_sub(KEPT));
        }
    }

    /// Hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.hasher.finish()
    }

    /// The newest events, one per line.
    pub fn tail(&self) -> String {
        self.newest.iter().map(String::as_str).collect()
    }
}
