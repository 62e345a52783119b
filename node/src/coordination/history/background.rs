//! Runs work on the history at a low priority, so that it does not delay heartbeats or replication.

use rustix::process::{getpriority_process, setpriority_process};
use std::{io, panic, thread};
use tokio::sync::watch;

/// How much nicer the work is than the node. It then gets a quarter of a core that it shares with a busy thread. The
/// lowest priority would get a seventieth, and fall behind for as long as the node is busy.
const NICENESS: i32 = 5;

/// Tells running work about the node's shutdown.
pub struct Shutdown(pub watch::Receiver<bool>);

impl Shutdown {
    pub fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    /// Fails once the node has stopped waiting for the work.
    pub fn check(&self) -> io::Result<()> {
        self.0.has_changed().map(drop).map_err(|_| io::ErrorKind::Interrupted.into())
    }
}

/// Returns the result of the work, or `None` if the runtime has ended.
pub async fn run<T: Send + 'static>(
    stopping: watch::Receiver<bool>,
    work: impl FnOnce(&Shutdown) -> T + Send + 'static,
) -> Option<T> {
    let lowered = move || {
        // On Linux, these calls affect only the calling thread.
        if let Err(error) = getpriority_process(None).and_then(|nice| setpriority_process(None, nice + NICENESS)) {
            tracing::debug!(%error, "cannot lower the priority of the history's thread");
        }
        work(&Shutdown(stopping))
    };
    // A thread cannot raise its priority again, so the runtime's own thread only waits.
    let wait = move || {
        let thread = thread::Builder::new().name("history".into()).spawn(lowered);
        thread.expect("the history's thread can be started").join().unwrap_or_else(|panic| panic::resume_unwind(panic))
    };
    moso_base::supervisor::propagate_panic(tokio::task::spawn_blocking(wait).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_work_gets_a_lower_priority() {
        let niceness = || getpriority_process(None).unwrap();
        let before = niceness();
        assert_eq!(run(watch::channel(false).1, move |_| niceness()).await, Some((before + NICENESS).min(19)));
        assert_eq!([niceness(), tokio::task::spawn_blocking(niceness).await.unwrap()], [before; 2]);
    }
}
