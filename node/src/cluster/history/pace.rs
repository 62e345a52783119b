//! Keeps work on the history from taking a core away from jobs.

use std::io;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Pause after a piece of work, as a multiple of the time it took: the work uses at most a tenth of a core.
const PAUSE: u32 = 9;
/// Maximum pause. What takes longer has waited for a disk.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Less work is not worth a pause.
const WORK_MIN: Duration = Duration::from_millis(2);

pub struct Pacer {
    stopping: watch::Receiver<bool>,
    begun: Instant,
}

impl Pacer {
    pub fn new(stopping: watch::Receiver<bool>) -> Pacer {
        Pacer { stopping, begun: Instant::now() }
    }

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
        if self.begun.elapsed() >= WORK_MIN && !self.is_stopping() {
            std::thread::sleep(PAUSE_MAX.min(self.begun.elapsed() * PAUSE));
            self.begun = Instant::now();
        }
        Ok(())
    }
}
