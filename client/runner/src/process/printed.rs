//! Reads what a job prints, keeps its end, and writes all of it to the log.

use bytes::Bytes;
use moso_client::limits::OUTPUT_BYTES_MAX;
use std::fs::File;
use std::io::Write as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

/// Maximum size of a whole log, bytes. A job that prints more is out of control, and would fill everybody's disk.
const LOG_BYTES_MAX: usize = 1 << 30;
/// So many reads empty the largest pipe.
const PIPE_READS_MAX: usize = 64;

/// The last bytes of the output, and a file for all of it.
struct Tail {
    bytes: Vec<u8>,
    log: Option<File>,
    logged: usize,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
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

/// The pipe with the command's output.
pub struct Printed {
    pipe: pipe::Receiver,
    pub is_open: bool,
    buffer: Vec<u8>,
    tail: Tail,
}

impl Printed {
    pub fn new(pipe: pipe::Receiver, log: Option<File>) -> Printed {
        Printed { pipe, is_open: true, buffer: vec![0; 16 * 1024], tail: Tail { bytes: Vec::new(), log, logged: 0 } }
    }

    /// The end of the output.
    pub fn take(self) -> Bytes {
        self.tail.take()
    }

    /// The end of what has been printed up to now. What follows is kept apart from it, and goes to this log.
    pub fn take_so_far(&mut self, log: Option<File>) -> Bytes {
        // A thread that prints without end must not hold up the worker.
        for _ in 0..PIPE_READS_MAX {
            match rustix::io::read(&self.pipe, &mut self.buffer[..]) {
                Ok(count @ 1..) => self.tail.push(&self.buffer[..count]),
                _ => break,
            }
        }
        std::mem::replace(&mut self.tail, Tail { bytes: Vec::new(), log, logged: 0 }).take()
    }

    pub async fn read(&mut self) {
        match self.pipe.read(&mut self.buffer).await {
            Ok(0) | Err(_) => self.is_open = false,
            Ok(count) => self.tail.push(&self.buffer[..count]),
        }
    }

    /// Whether the pipe's end has not been seen yet. It is asked directly, since the runtime may not have heard of it.
    pub fn has_writers(&mut self) -> bool {
        // The first call may bring the last words.
        for _ in 0..2 {
            match self.is_open.then(|| rustix::io::read(&self.pipe, &mut self.buffer[..])) {
                Some(Ok(0)) => self.is_open = false,
                Some(Ok(count)) => self.tail.push(&self.buffer[..count]),
                _ => break,
            }
        }
        self.is_open
    }

    pub async fn drain(&mut self) {
        while self.is_open {
            self.read().await;
        }
    }
}
