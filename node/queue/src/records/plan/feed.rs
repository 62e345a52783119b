//! The input files of a task, and the slices of them that its jobs read.
//!
//! A *source* appends files to the task's lists: a listing, a parent task or an open dataset. Files and slices are rows,
//! so they take no memory, and a job reads only its own. The task's outputs are the rows of its finished jobs.
//!
//! Files arrive in *turns*. A turn writes rows beyond the ends of the lists, in as many commands as it needs, and its last
//! command commits them and adds the jobs. The next turn overwrites the rows of one that was interrupted.

use crate::records::near::Run;
use crate::records::plan::InputSizes;
use serde::{Deserialize, Serialize};
use std::ops::Range;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum List {
    /// The files by which the task is split.
    Primary,
    /// The files of all other inputs.
    Secondary,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InputFile {
    pub bytes: Option<u64>,
    pub events: Option<u64>,
    /// Where this changes, such as with the dataset or the luminosity block, splitting starts afresh.
    pub section: u64,
    /// Where this changes, a job ends, but the ranges of events continue.
    pub group: u64,
    /// The storages that had the file when it was listed.
    pub storages: Vec<String>,
    /// What the API through which the task was submitted tells a job about the file.
    pub description: Box<str>,
}

/// What one job reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobSlice {
    pub files: Range<u32>,
    /// The number of events to skip in its first file.
    pub skip: u64,
    /// The number of events that the task reads before it.
    pub events_before: u64,
    /// `None`: some file's number of events is unknown.
    pub events: Option<u64>,
    /// Parts of the secondary list, each with the number of its input.
    pub secondary: Vec<(u16, Range<u32>)>,
}

/// A place in the primary list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub file: u32,
    /// The number of events before it in that file.
    pub event: u64,
    /// The number of events in all slices before it.
    pub events: u64,
    /// The number of events since the last full range ended, and the section that they are in.
    pub begun: (u64, u64),
}

/// A part of the secondary list from which each job gets some files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Supply {
    pub input: u16,
    pub files: Range<u32>,
    /// The number of files that jobs have got.
    pub used: u64,
    pub total_bytes: u64,
    pub largest_bytes: u64,
}

/// The committed part of the lists, and how far it has been split.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lists {
    /// The length of the primary list.
    pub files: u32,
    pub next: Position,
    pub supplies: Vec<Supply>,
    /// Jobs that share a primary file also share its secondary files, because there are too few for each job.
    pub shares_secondary: bool,
    pub largest: Largest,
    /// What the owner must know about files that arrived after the submission.
    pub warning: Box<str>,
}

impl Lists {
    /// The rows of the current supplies. Those before them are shorter copies, to which older slices refer.
    pub fn secondary(&self) -> Range<u32> {
        self.supplies.first().zip(self.supplies.last()).map_or(0..0, |(first, last)| first.files.start..last.files.end)
    }
}

/// The most events, and the most input to copy, that any job has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Largest {
    pub events: u64,
    pub input_mib: u32,
}

/// When an open source is asked for files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    #[default]
    Time,
    ParentsOutput,
    ParentsEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceState {
    #[default]
    Open,
    /// All its files are in slices. Whether a parent has succeeded is recorded separately.
    Complete,
    /// The task has as many files or events as it has asked for, whatever else the source may have.
    Enough,
    /// It cannot be read or split any further. A retry opens it again.
    Incomplete,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Feed {
    pub trigger: Trigger,
    pub source: SourceState,
    pub lists: Lists,
    /// [`Fed::to`] of the last command.
    pub token: u64,
    /// No leader starts a turn for `pause_s` seconds after `since_ms`.
    pub since_ms: u64,
    pub pause_s: u32,
    /// Why the source is open or incomplete, for people.
    pub note: Box<str>,
}

/// One command of a turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Fed {
    /// It is refused unless the feed has this token, so the commands of two turns cannot mix.
    pub from: u64,
    pub to: u64,
    pub pause_s: u32,
    pub files: Vec<(List, u32, InputFile)>,
    /// Each with the position of its job.
    pub slices: Vec<(u32, JobSlice)>,
    pub commit: Option<Commit>,
}

/// The result of a turn.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Commit {
    pub source: SourceState,
    pub lists: Lists,
    pub note: Box<str>,
    /// The number of the parent's finished jobs that the lists account for.
    pub taken: u32,
    /// The number of new jobs. The remaining fields describe them.
    pub jobs: u32,
    pub near: Vec<Run>,
    pub sizes: Option<InputSizes>,
    /// This and the next field count only for the task's first jobs. 0: unknown.
    pub expected_s: u32,
    pub transfer: Option<Destination>,
}

/// The storage to which input is copied, and the half-open ranges of the jobs that wait for it.
pub type Destination = (Box<str>, Vec<(u32, u32)>);
