//! The threads on which blocking handlers run.
//!
//! A runtime waits for its blocking threads when it is dropped. On those of the caller's runtime, a handler that never
//! returns would therefore keep a `#[tokio::main]` program from exiting.

use std::io;
use std::sync::{OnceLock, mpsc};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// The worker's slots are the real limit.
const THREADS_MAX: usize = 1 << 20;

/// A pool of threads for which nobody waits.
#[derive(Default)]
pub(super) struct Threads(OnceLock<io::Result<Runtime>>);

impl Threads {
    /// Runs a function in the context of the caller's runtime, so that it can spawn tasks and block on futures.
    pub fn spawn<T: Send + 'static>(
        &self,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> Result<JoinHandle<T>, &io::Error> {
        let build =
            || Builder::new_current_thread().thread_name("moso-handler").max_blocking_threads(THREADS_MAX).build();
        let caller = Handle::current();
        Ok(self.0.get_or_init(build).as_ref()?.spawn_blocking(move || {
            let _context = caller.enter();
            run()
        }))
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(Ok(runtime)) = self.0.take() {
            // `shutdown_background` would detach the threads while they exit, which can crash the process (glibc bug
            // 19951). So another thread waits for them, and is itself detached before it can exit.
            let (send, receive) = mpsc::channel();
            drop(std::thread::Builder::new().spawn(move || drop(receive.recv())));
            // If it could not start, they end once they have been idle for a while.
            std::mem::forget(send.send(runtime));
        }
    }
}
