//! Keeps work on the history from taking a core away from jobs.

use nix::time::{ClockId, clock_gettime};
use std::io;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Pause after a piece of work, as a multiple of its CPU time: the work uses at most a tenth of a core.
const PAUSE: u32 = 9;
/// Maximum pause, for which a stopping node may have to wait.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Less work is not worth a pause.
const WORK_MIN: Duration = Duration::from_millis(2);

pub struct Pacer {
    stopping: watch::Receiver<bool>,
    /// When the last pause ended, and the thread's CPU time then.
    begun: (Instant, Duration),
}

/// Runs work on a thread of its own. Returns its result and its CPU time; `None` if the runtime has ended.
pub async fn run<T: Send + 'static>(
    stopping: watch::Receiver<bool>,
    work: impl FnOnce(&mut Pacer) -> T + Send + 'static,
) -> Option<(T, Duration)> {
    let paced = move || {
        let start = cpu_time();
        let result = work(&mut Pacer { stopping, begun: (Instant::now(), start) });
        (result, cpu_time().saturating_sub(start))
    };
    crate::supervisor::propagate_panic(tokio::task::spawn_blocking(paced).await)
}

/// Time spent waiting for a disk or a core takes nothing from jobs, and must not delay the history further.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux has this clock").into()
}

impl Pacer {
    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Called after each piece of work. A stopping node does not pause.
    ///
    /// # Errors
    /// The node waits no longer.
    pub fn pause(&mut self) -> io::Result<()> {
        if self.stopping.has_changed().is_err() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        if self.begun.0.elapsed() >= WORK_MIN && !self.is_stopping() {
            std::thread::sleep(PAUSE_MAX.min(cpu_time().saturating_sub(self.begun.1) * PAUSE));
            self.begun = (Instant::now(), cpu_time());
        }
        Ok(())
    }
}
