//! Steps whose jobs read *slices* of other jobs' outputs: so many files, bytes or events.
//!
//! Unlike [`Batches`](super::Batches), slices depend on what the jobs have reported, which the machine does not
//! interpret. The shard's leader reads the reports and proposes the next slices. The machine accepts them only if they
//! continue at the step's cursor, so repeated and late proposals cannot give an event to two jobs. Each slice is a row,
//! and takes no memory.

use moso_proto::step::Role;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Maximum number of slices in a command. Each writes a row, and other commands must not wait long for that.
pub const SLICES_MAX: usize = 2_000;
/// Maximum number of secondary inputs, each of which has a number in every slice. Pile-up needs about four.
pub const SECONDARIES_MAX: usize = 8;

/// A place in the files of finished jobs, which are in the order in which the jobs finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    /// The number of finished jobs before it.
    pub output: u32,
    /// The number of files before it, of the next finished job.
    pub file: u32,
    /// The number of events before it, in the next file.
    pub event: u64,
    /// The number of all files before it.
    pub total_files: u64,
    /// The number of events in all slices before it.
    pub total_events: u64,
    /// For each of the step's secondary inputs, the number of files that the jobs of those slices have got.
    pub secondary_files: [u32; SECONDARIES_MAX],
}

/// What one job reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slice {
    pub start: Cursor,
    /// The first finished job after those whose files it has.
    pub end: u32,
    pub files: u32,
    /// `None`: some file's number of events is unknown.
    pub events: Option<u64>,
}

impl Slice {
    /// The finished jobs whose files it has.
    pub fn outputs(&self) -> Range<u32> {
        self.start.output..self.end
    }
}

/// How far a step's input has been sliced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slicing {
    pub next: Cursor,
    /// The finished jobs below this number are known to be too few for another full slice.
    pub examined: u32,
    /// The work has all the input that it has asked for, whatever else its parent writes.
    pub has_enough: bool,
}

/// Adds a job for each slice, if the step's cursor is still at `from`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sliced {
    pub from: Cursor,
    pub slices: Vec<Slice>,
    pub to: Slicing,
}

/// Outputs that the leader must slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsliced {
    /// The step that reads them.
    pub role: Role,
    /// The ID of the task whose last step has written them. `None`: the task's own work has.
    pub parent: Option<u64>,
    pub from: Cursor,
    /// The number of finished jobs that can be read, including those before `from`.
    pub outputs: u32,
    /// No more outputs are expected, so the last slice may be short.
    pub is_last: bool,
    /// The number of the step's jobs.
    pub jobs: u32,
    /// Retried jobs wait until their [groups](super::groups) are checked. That comes before new outputs.
    pub regroups: bool,
}
