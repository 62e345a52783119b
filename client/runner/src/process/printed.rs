//! Reads what a job prints, keeps its end, and writes all of it to the log.

use super::pipes::{PIPE_READS_MAX, Pipes, READ_BYTES, Stream};
use bytes::Bytes;
use moso_client::LiveOutput;
use moso_client::limits::OUTPUT_BYTES_MAX;
use std::fs::File;
use std::io::Write as _;

/// Maximum size of a whole log, bytes. A job that prints more is out of control, and would fill everybody's disk.
const LOG_BYTES_MAX: usize = 1 << 30;
/// How much of the standard error is kept apart, in bytes. That is the limit on the text of an error.
const STDERR_BYTES_MAX: usize = 1024;

/// The last bytes of the output, and a file for all of it.
#[derive(Default)]
struct Tail {
    live: Option<LiveOutput>,
    bytes: Vec<u8>,
    log: Option<File>,
    logged: usize,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.live.iter().for_each(|live| live.append(bytes));
        self.logged += bytes.len();
        if self.logged > LOG_BYTES_MAX || self.log.as_mut().is_some_and(|log| log.write_all(bytes).is_err()) {
            self.log = None;
        }
        if self.bytes.len() > 4 * OUTPUT_BYTES_MAX {
            self.cut();
        }
    }

    fn cut(&mut self) {
        let start = self.bytes.len().saturating_sub(OUTPUT_BYTES_MAX);
        self.bytes.drain(..start);
    }

    fn take(mut self) -> Bytes {
        self.cut();
        self.bytes.into()
    }
}

/// The command's output.
pub struct Printed {
    pipes: Pipes,
    buffer: Vec<u8>,
    tail: Tail,
    stderr: Vec<u8>,
}

impl Printed {
    pub fn new(pipes: Pipes, log: Option<File>) -> Printed {
        Printed { pipes, buffer: vec![0; READ_BYTES], tail: Tail { log, ..Tail::default() }, stderr: Vec::new() }
    }

    /// Whether the end of the output is still to be read.
    pub fn is_open(&self) -> bool {
        self.pipes.readers().next().is_some()
    }

    /// Also copies what is printed to a job's live output, until it is [taken](Self::take_so_far).
    pub fn copy_to(&mut self, live: Option<LiveOutput>) {
        self.tail.live = live;
    }

    /// The end of the whole output, and the end of the standard error if that has its own pipe.
    pub fn take(self) -> (Bytes, Bytes) {
        (self.tail.take(), self.stderr.into())
    }

    /// The end of what has been printed up to now. What follows is kept apart from it, and goes to this log.
    pub fn take_so_far(&mut self, log: Option<File>) -> Bytes {
        self.read_available();
        std::mem::replace(&mut self.tail, Tail { log, ..Tail::default() }).take()
    }

    pub async fn read(&mut self) {
        // Waiting for readiness does not yield to other tasks while a job prints without a pause.
        tokio::task::consume_budget().await;
        if let Some((stream, count)) = self.pipes.read(&mut self.buffer).await {
            self.keep(stream, count);
        }
    }

    fn keep(&mut self, stream: Stream, count: usize) {
        self.tail.push(&self.buffer[..count]);
        if stream == Stream::Stderr {
            self.stderr.extend_from_slice(&self.buffer[..count]);
            self.stderr.drain(..self.stderr.len().saturating_sub(STDERR_BYTES_MAX));
        }
    }

    fn read_available(&mut self) {
        // A process that prints without end must not hold up the worker.
        for _ in 0..2 * PIPE_READS_MAX {
            let Some((stream, count)) = self.pipes.try_read(&mut self.buffer) else { break };
            self.keep(stream, count);
        }
    }

    /// Whether a process still has one of the pipes open.
    pub fn has_writers(&mut self) -> bool {
        self.read_available();
        self.is_open()
    }

    pub async fn drain(&mut self) {
        while self.is_open() {
            self.read().await;
        }
    }
}
