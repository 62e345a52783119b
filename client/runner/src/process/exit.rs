//! Waits for the end of a child process without reaping it.

use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::io;
use std::process::Child;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub enum Exit {
    /// A descriptor of the process. It becomes readable like a pipe, but is never read.
    Own(Receiver),
    /// Before Linux 5.3, the end of any child wakes all jobs.
    Any(Signal),
}

impl Exit {
    /// The caller must check afterwards whether the child has already ended.
    pub fn of(child: &Child) -> io::Result<Exit> {
        match pidfd_open(Pid::from_child(child), PidfdFlags::empty()).map(Receiver::from_owned_fd_unchecked) {
            Ok(Ok(own)) => Ok(Exit::Own(own)),
            _ => signal(SignalKind::child()).map(Exit::Any),
        }
    }

    /// Completes when the child may have ended.
    pub async fn possible(&mut self) -> io::Result<()> {
        match self {
            Exit::Own(own) => {
                own.readable().await?;
                // Clears the readiness: a debugger may delay the notice of the end.
                let _ = own.try_io::<()>(|| Err(io::ErrorKind::WouldBlock.into()));
            }
            Exit::Any(any) => drop(any.recv().await),
        }
        Ok(())
    }
}
