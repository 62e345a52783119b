//! The threads that check the disk. There are two, because asking for free space may hang too.

use super::Disk;
use crate::presence::{self, Present};
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use moso_base::clock::Clock;
use moso_base::supervisor::EssentialThread;
use std::io;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

/// How often to check free space, and that the data folder is still there.
const SPACE_EVERY: Duration = Duration::from_secs(1);
/// How often to check the log's write.
const PULSE_EVERY: Duration = Duration::from_millis(500);

/// Keeps the threads running. They end when this is dropped, which does not wait for them.
pub struct Watch {
    _stop: Sender<()>,
}

impl Watch {
    /// The process ends if one of `parts` vanishes.
    pub fn start(disk: Arc<Disk>, parts: Vec<Present>, clock: Clock) -> io::Result<Watch> {
        let (stop, stopped) = bounded(0);
        let (of_space, until) = (disk.clone(), stopped.clone());
        Builder::new().name("disk-space".into()).spawn(move || {
            let _guard = EssentialThread("disk space check");
            while wait(&until, SPACE_EVERY) {
                if let Err(error) = parts.iter().try_for_each(Present::check) {
                    tracing::error!(%error, "the node is exiting");
                    // A clean shutdown would write into whatever is there now.
                    presence::end_after(&error);
                }
                of_space.check_space();
            }
        })?;
        Builder::new().name("disk-pulse".into()).spawn(move || {
            let _guard = EssentialThread("disk latency check");
            while wait(&stopped, PULSE_EVERY) {
                if !disk.check_pulse(clock.mono_ms()) {
                    tracing::error!("the disk has not responded for a minute: the node is exiting");
                    // A clean shutdown would wait for the disk.
                    std::process::abort();
                }
            }
        })?;
        Ok(Watch { _stop: stop })
    }
}

/// Waits for `time`. `false`: the thread must end.
fn wait(stopped: &Receiver<()>, time: Duration) -> bool {
    stopped.recv_timeout(time) == Err(RecvTimeoutError::Timeout)
}
