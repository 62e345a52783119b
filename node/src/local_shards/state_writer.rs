//! Writes large batches to the shards' states on a thread of its own, so that reactors keep replying.
//!
//! A state is written after 2 s, after 144 MiB of log for each reactor, when 8,192 live records have changed, or when 512
//! have ended and hardly any are live. The reactor only encodes the live records. Reads wait for the write. The reactor
//! blocks only if the writer falls a whole write behind, reads have waited 200 ms, or a worker repeats a result.

use crossbeam::channel::{Sender, bounded};
use moso_base::error::Error;
use parking_lot::Mutex;
use std::sync::Arc;

/// Maximum queued writes. Each shard has at most one write in progress.
const QUEUE: usize = 8_192;

/// `Ok(false)`: the store takes no writes at the moment.
pub type Outcome = Result<bool, Error>;
type Commit = Box<dyn Fn() -> Outcome + Send>;

/// A write that any thread may attempt. It takes effect once.
#[derive(Clone)]
pub struct StateWrite(Arc<Mutex<Attempts>>);

struct Attempts {
    /// `None` once the write has succeeded, or failed permanently.
    commit: Option<Commit>,
    /// Result of the last write attempt, until the reactor collects it.
    outcome: Option<Outcome>,
}

impl StateWrite {
    pub fn new(commit: impl Fn() -> Outcome + Send + 'static) -> StateWrite {
        StateWrite(Arc::new(Mutex::new(Attempts { commit: Some(Box::new(commit)), outcome: None })))
    }

    /// Attempts the write, unless another thread's attempt has made that unnecessary.
    pub fn attempt(&self) {
        self.0.lock().attempt();
    }

    /// The outcome of an attempt that has ended since the last call. With `wait`, makes one if necessary.
    pub fn outcome(&self, wait: bool) -> Option<Outcome> {
        if !wait {
            return self.0.try_lock()?.outcome.take();
        }
        let mut attempts = self.0.lock();
        attempts.attempt();
        attempts.outcome.take()
    }
}

impl Attempts {
    fn attempt(&mut self) {
        let Some(commit) = self.commit.take() else { return };
        let outcome = commit();
        if outcome.as_ref().map_or_else(Error::is_no_space, |written| !written) {
            self.commit = Some(commit);
        }
        self.outcome = Some(outcome);
    }
}

#[derive(Clone)]
pub struct StateWriter(Sender<StateWrite>);

impl StateWriter {
    /// Starts the thread. It ends when all handles are dropped.
    pub fn start() -> std::io::Result<(Self, std::thread::JoinHandle<()>)> {
        let (writes, queued) = bounded::<StateWrite>(QUEUE);
        let thread = std::thread::Builder::new().name("state-writer".into()).spawn(move || {
            let _guard = moso_base::supervisor::EssentialThread("state writer");
            queued.into_iter().for_each(|write| write.attempt());
        })?;
        Ok((StateWriter(writes), thread))
    }

    pub fn begin(&self, write: StateWrite) {
        // Sending cannot fail: the process ends before the thread does.
        let _ = self.0.send(write);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    #[test]
    fn a_write_is_repeated_until_it_succeeds_and_then_never_again() {
        let attempts = Arc::new(AtomicU32::new(0));
        let counted = attempts.clone();
        let write = StateWrite::new(move || match counted.fetch_add(1, Relaxed) {
            0 => Ok(false),
            1 => Err(Error::NoSpace { what: "writing", reason: String::new() }),
            _ => Ok(true),
        });
        assert!(write.outcome(false).is_none());
        assert!(matches!(write.outcome(true), Some(Ok(false))));
        assert!(matches!(write.outcome(true), Some(Err(_))));
        let (writer, thread) = StateWriter::start().unwrap();
        (0..2).for_each(|_| writer.begin(write.clone()));
        assert!(matches!(write.outcome(true), Some(Ok(true))));
        drop(writer);
        thread.join().unwrap();
        assert_eq!((attempts.load(Relaxed), Arc::strong_count(&attempts)), (3, 1), "its memory is freed");
    }
}
