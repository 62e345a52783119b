//! Remembers which storages are closed, so that a pilot's request rarely waits for Rucio.

use moso_rucio::{Closed, Rucio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long an answer is used.
const AGE_MAX: Duration = Duration::from_secs(10);
/// How long the one request that renews it waits.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// An answer of Rucio.
#[derive(Clone, Default)]
pub struct Known {
    pub closed: Arc<Closed>,
    /// Those closed for writing, in the form of a pilot's offer.
    pub unwritable: Option<Arc<str>>,
}

/// The last answer, and when Rucio was last asked.
#[derive(Default)]
pub struct ClosedStorages(Mutex<(Known, Option<Instant>)>);

impl ClosedStorages {
    /// While Rucio does not respond, its last answer holds.
    pub async fn get(&self, rucio: &Rucio) -> Known {
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let renews = {
            let asked = &mut known().1;
            let is_old = asked.is_none_or(|asked| asked.elapsed() >= AGE_MAX);
            if is_old {
                *asked = Some(Instant::now());
            }
            is_old
        };
        if renews && let Ok(Ok(closed)) = timeout(WAIT_MAX, rucio.closed()).await {
            let names = Vec::from_iter(closed.for_writing.iter().map(String::as_str)).join(",");
            known().0 = Known { closed: closed.into(), unwritable: (!names.is_empty()).then(|| names.into()) };
        }
        known().0.clone()
    }
}
