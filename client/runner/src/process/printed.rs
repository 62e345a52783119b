//! Reads what a job prints, keeps its end, and writes all of it to the log.

use bytes::Bytes;
use moso_client::LiveOutput;
use moso_client::limits::OUTPUT_BYTES_MAX;
use std::fs::File;
use std::io::{self, Write as _};
use tokio::net::unix::pipe;

/// Maximum size of a whole log, bytes. A job that prints more is out of control, and would fill everybody's disk.
const LOG_BYTES_MAX: usize = 1 << 30;
/// So many reads empty the largest pipe.
const PIPE_READS_MAX: usize = 64;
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

/// Indexes of the pipes. The first also carries the standard error if that has no pipe of its own.
const STDOUT: usize = 0;
const STDERR: usize = 1;

/// The pipes with the command's output.
pub struct Printed {
    /// A pipe is removed when its end has been read.
    pipes: [Option<pipe::Receiver>; 2],
    pub is_open: bool,
    buffer: Vec<u8>,
    tail: Tail,
    stderr: Vec<u8>,
}

impl Printed {
    pub fn new(pipe: pipe::Receiver, log: Option<File>) -> Printed {
        let tail = Tail { log, ..Tail::default() };
        Printed { pipes: [Some(pipe), None], is_open: true, buffer: vec![0; 16 * 1024], tail, stderr: Vec::new() }
    }

    pub fn with_stderr(mut self, pipe: Option<pipe::Receiver>) -> Printed {
        self.pipes[STDERR] = pipe;
        self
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
        self.read_available(STDOUT);
        std::mem::replace(&mut self.tail, Tail { log, ..Tail::default() }).take()
    }

    pub async fn read(&mut self) {
        // Waiting for readiness does not yield to other tasks while a job prints without a pause.
        tokio::task::consume_budget().await;
        let stream = tokio::select! {
            () = readable(self.pipes[STDOUT].as_ref()) => STDOUT,
            () = readable(self.pipes[STDERR].as_ref()) => STDERR,
        };
        self.read_once(stream, pipe::Receiver::try_read);
    }

    /// Returns whether there was anything to read.
    fn read_once(&mut self, stream: usize, read: fn(&pipe::Receiver, &mut [u8]) -> io::Result<usize>) -> bool {
        let Some(pipe) = &self.pipes[stream] else { return false };
        match read(pipe, &mut self.buffer) {
            Ok(count @ 1..) if stream == STDOUT => self.tail.push(&self.buffer[..count]),
            Ok(count @ 1..) => {
                let start = self.stderr.len();
                self.stderr.extend_from_slice(&self.buffer[..count]);
                // An error message must not appear before the output that led up to it.
                self.read_available(STDOUT);
                self.tail.push(&self.stderr[start..]);
                self.stderr.drain(..self.stderr.len().saturating_sub(STDERR_BYTES_MAX));
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            Ok(0) | Err(_) => {
                self.pipes[stream] = None;
                self.is_open = self.pipes.iter().any(Option::is_some);
                return false;
            }
        }
        true
    }

    /// Asks the pipe directly, since the runtime may not have noticed yet that it is readable.
    fn read_available(&mut self, stream: usize) {
        // A process that prints without end must not hold up the worker.
        for _ in 0..PIPE_READS_MAX {
            if !self.read_once(stream, |pipe, buffer| Ok(rustix::io::read(pipe, buffer)?)) {
                break;
            }
        }
    }

    /// Whether a process still has one of the pipes open.
    pub fn has_writers(&mut self) -> bool {
        self.read_available(STDOUT);
        self.read_available(STDERR);
        self.is_open
    }

    pub async fn drain(&mut self) {
        while self.is_open {
            self.read().await;
        }
    }
}

async fn readable(pipe: Option<&pipe::Receiver>) {
    match pipe {
        // The read that follows reports any error.
        Some(pipe) => drop(pipe.readable().await),
        None => std::future::pending().await,
    }
}
