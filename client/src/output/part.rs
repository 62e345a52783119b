//! The items of a stream of output.

use crate::error::Result;
use bytes::Bytes;
use tokio::sync::mpsc;

/// When a stream of output ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// After what has been printed so far.
    Once,
    /// When the job or task has ended. The stream continues through retries and outages of the cluster.
    Follow,
}

/// A part of a job's output, or a note about it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part {
    /// The job's ID, or 0 in a note about the whole stream.
    pub job: u64,
    /// The number of the attempt, or 0 in a note about the whole stream.
    pub attempt: u32,
    /// The output or the note.
    pub content: Content,
    /// A terminal would replace this line with the next, as in a progress bar. Set only in the output of a task.
    pub is_overwritten: bool,
}

/// What a [`Part`] contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Content {
    /// Bytes that the job printed.
    Data(Bytes),
    /// A message for the user, for example that output was skipped. It names the job that it is about.
    Note(String),
}

/// The sending end of a stream. Sending cannot fail, because the stream owns the future that sends.
pub(super) struct Sink(pub mpsc::Sender<Result<Part>>);

impl Sink {
    pub async fn send(&self, parts: Vec<Part>) {
        for part in parts {
            let _ = self.0.send(Ok(part)).await;
        }
    }

    pub async fn note(&self, text: String) {
        self.send(vec![Part { job: 0, attempt: 0, content: Content::Note(text), is_overwritten: false }]).await;
    }
}
