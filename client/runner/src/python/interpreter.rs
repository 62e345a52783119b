//! The worker's side of the conversation with one interpreter. `serve.py` is the other side, and describes the messages.

use crate::process::Ended;
use crate::process::printed::Printed;
use crate::process::suspension::Suspension;
use bytes::{Buf as _, BufMut as _, Bytes};
use moso_client::v1::Resources;
use moso_client::{Job, Stop};
use moso_proto::call::VALUE_BYTES_MAX;
use moso_proto::counts::Counts;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const REPLY_HEAD_BYTES: usize = 22;

/// What the calls of one interpreter have in common.
#[derive(Clone, Debug, PartialEq)]
pub struct Purpose {
    pub owner: Box<str>,
    pub queue: String,
    pub needs: Resources,
    pub counts: Counts,
    pub gpus: Vec<usize>,
    /// JSON with the version of Python, the variables, the working folder and the module path.
    pub setup: Bytes,
}

pub enum Reply {
    /// `error`: the call has raised this exception, which is then its value. `has_children`: it has left processes behind.
    /// `files`: an archive of what it has written in a private directory, which is usually empty.
    Ended { value: Bytes, files: Bytes, error: Option<String>, cpu: Duration, has_children: bool },
    /// A module has changed since the interpreter has loaded it, so the call has not begun.
    Outdated,
    /// This installation cannot read the call, for this reason.
    Unsuitable(String),
}

/// What an interpreter has used so far: CPU time in ms, and the most memory in KiB.
#[derive(Default)]
pub struct Usage(pub AtomicU64, pub AtomicU64);

/// Killed when dropped.
pub struct Interpreter {
    pub purpose: Purpose,
    pub line: Line,
    pub printed: Printed,
    pub usage: Arc<Usage>,
    pub suspension: Suspension,
    pub stop: Option<oneshot::Sender<Stop>>,
    /// The one task that watches its processes.
    pub process: JoinSet<io::Result<Ended>>,
}

impl Interpreter {
    pub fn memory_peak_kib(&self) -> u64 {
        self.usage.1.load(Ordering::Relaxed)
    }

    /// Lets Python end as after a script, so that libraries clean up. Whatever is left then, or after `wait`, is killed.
    pub async fn end(self, wait: Duration) {
        let Interpreter { line, mut process, stop: _stop, printed: _printed, .. } = self;
        drop(line);
        let _ = tokio::time::timeout(wait, process.join_next()).await;
        process.shutdown().await;
    }

    pub fn has_ended(&mut self) -> bool {
        self.process.try_join_next().is_some() || self.process.is_empty()
    }
}

pub struct Line {
    socket: BufReader<UnixStream>,
    /// The interpreter keeps the last one.
    function: Bytes,
}

impl Line {
    pub fn new(socket: UnixStream) -> Self {
        Line { socket: BufReader::new(socket), function: Bytes::new() }
    }

    pub async fn call(&mut self, job: &Job, function: &Bytes, arguments: &Bytes) -> io::Result<Reply> {
        let is_known = std::ptr::eq(&self.function[..], &function[..]) || self.function == *function;
        self.function = function.clone();
        let (function, mut head) = (if is_known { &[][..] } else { function }, Vec::with_capacity(32));
        [job.id, job.task].into_iter().for_each(|id| head.put_u64_le(id));
        [job.index, job.attempt, function.len() as u32, arguments.len() as u32]
            .into_iter()
            .for_each(|n| head.put_u32_le(n));
        self.socket.write_all_buf(&mut bytes::Buf::chain(&head[..], function).chain(&arguments[..])).await?;

        let mut head = [0; REPLY_HEAD_BYTES];
        self.socket.read_exact(&mut head).await?;
        let mut head = &head[..];
        let (kind, has_children, cpu) = (head.get_u8(), head.get_u8() > 0, Duration::from_micros(head.get_u64_le()));
        let (text, value) = (head.get_u32_le() as usize, head.get_u32_le() as usize);
        let files = head.get_u32_le() as usize;
        if kind > 3 || text.max(value).max(files) > VALUE_BYTES_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the Python function wrote unexpected data to the worker's internal socket",
            ));
        }
        let mut rest = vec![0; text + value + files];
        self.socket.read_exact(&mut rest).await?;
        let line = String::from_utf8_lossy(&rest[..text]).into_owned();
        let rest = Bytes::from(rest);
        Ok(match kind {
            2 => Reply::Outdated,
            3 => Reply::Unsuitable(line),
            _ => Reply::Ended {
                value: rest.slice(text..text + value),
                files: rest.slice(text + value..),
                error: (kind == 1).then_some(line),
                cpu,
                has_children,
            },
        })
    }
}
