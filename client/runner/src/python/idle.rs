//! Interpreters between two calls. The cluster takes their memory and GPUs to be free, so they give way to other jobs.

use super::interpreter::{Interpreter, Purpose};
use moso_client::v1::Resources;
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// An interpreter ends after this time without a call.
const IDLE_MAX: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// When another process starts, idle interpreters may keep this part of the worker's memory.
const MEMORY_PART: u64 = 10;

pub struct Idle {
    /// With the end of their last call, the latest last.
    all: Mutex<Vec<(Interpreter, Instant)>>,
    most: usize,
    most_kib: u64,
}

impl Idle {
    pub fn new(machine: Resources, slots: Option<u32>) -> Self {
        let most = 2 * slots.unwrap_or(machine.cores).max(1) as usize;
        Idle { all: Mutex::default(), most, most_kib: (u64::from(machine.memory_mib) << 10) / MEMORY_PART }
    }

    fn all(&self) -> MutexGuard<'_, Vec<(Interpreter, Instant)>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(&self, purpose: &Purpose) -> Option<Interpreter> {
        let mut all = self.all();
        loop {
            let at = all.iter().rposition(|(interpreter, _)| interpreter.purpose == *purpose)?;
            let (mut interpreter, _) = all.remove(at);
            if !interpreter.has_ended() {
                return Some(interpreter);
            }
        }
    }

    pub fn put(&self, interpreter: Interpreter) {
        self.all().push((interpreter, Instant::now()));
    }

    /// Ends those that are in the way of a new process with these GPUs.
    pub async fn make_room(&self, gpus: &[usize]) {
        let ending: Vec<_> = {
            let mut all = self.all();
            let mut kib: u64 = all.iter().map(|(interpreter, _)| interpreter.memory_peak_kib()).sum();
            let mut count = all.len();
            let must_end = |(interpreter, _): &mut (Interpreter, Instant)| {
                let ends = count > self.most
                    || kib > self.most_kib
                    || interpreter.purpose.gpus.iter().any(|own| gpus.contains(own));
                if ends {
                    (count, kib) = (count - 1, kib.saturating_sub(interpreter.memory_peak_kib()));
                }
                ends
            };
            all.extract_if(.., must_end).collect()
        };
        for (mut interpreter, _) in ending {
            interpreter.process.shutdown().await;
        }
    }

    /// Ends those that have waited for long, and all when this is dropped.
    pub async fn tend(&self) -> Infallible {
        struct EndsAll<'a>(&'a Idle);
        impl Drop for EndsAll<'_> {
            fn drop(&mut self) {
                self.0.all().clear();
            }
        }
        let _ends_all = EndsAll(self);
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            self.all().retain(|(_, since)| since.elapsed() < IDLE_MAX);
        }
    }
}
