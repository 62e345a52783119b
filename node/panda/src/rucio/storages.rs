//! Remembers which storages are closed for writing, so that a pilot's request rarely waits for Rucio.

use moso_rucio::Rucio;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long an answer is used.
const AGE_MAX: Duration = Duration::from_secs(10);
/// How long the one request that renews it waits.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The storages, and when Rucio was last asked.
#[derive(Default)]
pub struct ClosedStorages(Mutex<(BTreeSet<String>, Option<Instant>)>);

impl ClosedStorages {
    /// While Rucio does not respond, its last answer holds.
    pub async fn has(&self, rucio: &Rucio, storage: &str) -> bool {
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let renews = {
            let asked = &mut known().1;
            let is_old = asked.is_none_or(|asked| asked.elapsed() >= AGE_MAX);
            if is_old {
                *asked = Some(Instant::now());
            }
            is_old
        };
        if renews && let Ok(Ok(closed)) = timeout(WAIT_MAX, rucio.closed_for_writing()).await {
            known().0 = closed;
        }
        known().0.contains(storage)
    }
}
