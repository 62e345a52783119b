//! How PanDA splits a task that sets both `nEventsPerJob` and `nFilesPerJob`.
//!
//! It cuts the input into *ranges*, which end with each file and after every `nEventsPerJob` events of the input.
//! `nFilesPerJob` then counts these ranges. They are whole files if a whole number of files has `nEventsPerJob` events.

use crate::job::body::Rules;
use crate::job::params::TaskParams;

/// The number of events after which the input is cut. `None`: jobs get whole files.
pub fn events_per_range(task: &TaskParams<'_>, rules: Rules) -> Option<u64> {
    let has_counts = task.n_events_per_file.or(task.n_events_per_input_file).is_some() || task.use_real_num_events.0;
    task.n_events_per_job.filter(|_| has_counts || task.n_files_per_job.is_none() || rules != Rules::V0_5)
}

/// The number of ranges in a job, if that determines its size.
pub fn per_job(task: &TaskParams<'_>, rules: Rules) -> Option<u64> {
    events_per_range(task, rules).and(task.n_files_per_job).filter(|_| rules == Rules::V0_5)
}

/// A position in an input that is cut after every `length` events.
#[derive(Clone, Copy)]
pub struct Position {
    length: u64,
    /// The events since the last such cut.
    begun: u64,
}

impl Position {
    pub fn after(events: u64, length: u64) -> Position {
        let length = length.max(1);
        Position { length, begun: events % length }
    }

    /// The events in the next `ranges` ranges, if the file does not end earlier.
    pub fn events_in(self, ranges: u64) -> u64 {
        self.length.saturating_mul(ranges).saturating_sub(self.begun)
    }

    /// The number of ranges that the next `events` events of a file make. An empty file is one range.
    pub fn ranges_in(self, events: u64) -> u64 {
        self.begun.saturating_add(events).div_ceil(self.length).max(1)
    }

    /// Shortens the next `events` events to the last cut among them.
    pub fn round_down(self, events: u64) -> u64 {
        self.events_in(self.begun.saturating_add(events) / self.length)
    }
}
