//! Limits the CPU time of processes as a container's quota does, but with signals, which need no privileges.

use nix::sys::signal::{Signal, kill};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const STEP: Duration = Duration::from_millis(5);
/// Unused time is saved up for at most this long, s. It is the kernel's default period.
const PERIOD_S: f64 = 0.1;

/// The limit lasts until this is dropped. The process must not be reaped before that.
pub struct Throttle {
    stop: Sender<()>,
    thread: Option<JoinHandle<nix::Result<()>>>,
}

impl Throttle {
    pub fn start(pid: u32, cores: f64) -> Throttle {
        let ((stop, stopped), pid) = (channel(), Pid::from_raw(pid as i32));
        let thread = std::thread::spawn(move || {
            let clock = clock_getcpuclockid(pid)?;
            let read = || clock.now().map(|used| (Instant::now(), Duration::from(used)));
            let (mut last, mut credit_s, mut is_running) = (read()?, 0.0, true);
            while stopped.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout) {
                let before = std::mem::replace(&mut last, read()?);
                credit_s += (last.0 - before.0).as_secs_f64() * cores - (last.1 - before.1).as_secs_f64();
                credit_s = credit_s.min(PERIOD_S * cores);
                if is_running && credit_s < 0.0 || !is_running && credit_s >= PERIOD_S * cores / 2.0 {
                    is_running = !is_running;
                    kill(pid, if is_running { Signal::SIGCONT } else { Signal::SIGSTOP })?;
                }
            }
            kill(pid, Signal::SIGCONT)
        });
        Throttle { stop, thread: Some(thread) }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        self.thread.take().map(JoinHandle::join);
    }
}
