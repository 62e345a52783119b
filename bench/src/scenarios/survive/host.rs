//! A child process with workers. One process could not open enough connections for all of them.
//!
//! The parent writes one line of JSON for each request, and the child answers each with its counts. The child exits when
//! its standard input is closed.

use crate::harness::cluster::access::Access;
use crate::harness::workers::fleet::{self, Counts, Fleet};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// With a connection from each to three nodes, this many fit the old hard limit of 4,096 open files.
pub const WORKERS_MAX: u32 = 1_000;

#[derive(Clone, Serialize, Deserialize)]
pub enum Request {
    Start { access: Access, queue: String, numbers: Range<u32>, slots: u32 },
    Count { confirmed_within: Option<Duration> },
    Finish(bool),
}

pub struct Host {
    _child: Child,
    requests: ChildStdin,
    replies: Lines<BufReader<ChildStdout>>,
}

impl Host {
    pub fn spawn() -> Result<Host> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["worker-host", "--threads", "1"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Otherwise thousands of workers would warn that they reconnect.
        command.env("RUST_LOG", std::env::var("RUST_LOG").unwrap_or("error".into()));
        let mut child = command.process_group(0).kill_on_drop(true).spawn().context("cannot start a worker process")?;
        let (requests, replies) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        Ok(Host { _child: child, requests, replies: BufReader::new(replies).lines() })
    }

    pub async fn ask(&mut self, request: Request) -> Result<Counts> {
        let ended = "a worker process has exited";
        self.requests.write_all((serde_json::to_string(&request)? + "\n").as_bytes()).await.context(ended)?;
        Ok(serde_json::from_str(&self.replies.next_line().await?.context(ended)?)?)
    }
}

/// The child's side.
pub async fn serve() -> Result<bool> {
    fleet::raise_open_files_limit()?;
    let mut fleet = Fleet::default();
    // This blocks only the main thread, on which no task runs.
    for line in std::io::stdin().lines() {
        let mut since = None;
        match serde_json::from_str(&line?)? {
            Request::Start { access, queue, numbers, slots } => {
                for number in numbers {
                    let worker = fleet::worker(&access.client().await?, number, slots);
                    fleet.add(worker.queue(&queue), |_| std::future::pending());
                }
            }
            Request::Count { confirmed_within } => since = confirmed_within.map(|time| Instant::now() - time),
            Request::Finish(finish) => drop(fleet.handlers.finish.send_replace(finish)),
        }
        fleet.check()?;
        println!("{}", serde_json::to_string(&fleet.handlers.counts(since))?);
    }
    Ok(true)
}
