//! Token issuers' keys that are fetched over https, from a given URL or from the one in the issuer's discovery document
//! (OpenID Connect Discovery).
//!
//! No call waits for a fetch. Keys are fetched at the start, every [`Pace::fresh`], and when a token names an unknown
//! key. Each issuer has one fetch at a time, and unknown keys cause at most one every [`Pace::again`]. While keys are
//! missing or such a fetch is in progress, the caller is told to retry. If fetching fails, the old keys remain valid
//! for [`Pace::kept`]. After that they are dropped, together with all tokens that were verified by them.

mod fetch;

#[cfg(test)]
mod tests;

use arc_swap::ArcSwapOption;
use fetch::Source;
pub use fetch::jwks_uri;
use moso_credentials::token::KeySet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// When to fetch keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// Age at which keys are fetched again.
    pub fresh: Duration,
    /// Pause after a failed fetch.
    pub retry: Duration,
    /// Minimum time between the starts of two fetches for unknown keys.
    pub again: Duration,
    /// Age at which keys are dropped if they cannot be fetched again.
    pub kept: Duration,
    /// Time limit of a fetch.
    pub time: Duration,
}

impl Default for Pace {
    fn default() -> Self {
        Pace {
            fresh: Duration::from_secs(3_600),
            retry: Duration::from_secs(15),
            again: Duration::from_secs(10),
            kept: Duration::from_secs(24 * 3_600),
            time: Duration::from_secs(10),
        }
    }
}

/// The result of looking for a token's key.
#[derive(Debug)]
pub(super) enum Found {
    /// Look in this set. If the set does not contain the key, the token is invalid.
    Set(Arc<KeySet>),
    /// Try again once the keys have been fetched.
    Soon,
}

#[derive(Debug)]
pub(super) struct RemoteKeys {
    source: Source,
    pace: Pace,
    set: ArcSwapOption<KeySet>,
    /// Start of the last successful fetch, ms since `created`, plus 1; 0: none.
    fetched_ms: AtomicU64,
    wanted: Arc<Notify>,
    served: AtomicBool,
    created: Instant,
}

impl RemoteKeys {
    /// Keys of `issuer` at the URL `keys`, or as given in its discovery document if that is `None`. The server must
    /// have a certificate trusted by the file `ca`, or by the system.
    ///
    /// # Errors
    /// A message if the URL is not a valid https URL.
    pub fn new(issuer: &str, keys: Option<&str>, ca: Option<PathBuf>, pace: Pace) -> Result<Self, String> {
        Ok(RemoteKeys {
            source: Source::new(issuer, keys, ca)?,
            pace,
            set: ArcSwapOption::empty(),
            fetched_ms: AtomicU64::new(0),
            wanted: Arc::default(),
            served: AtomicBool::new(false),
            created: Instant::now(),
        })
    }

    /// Whether `self` and `other` fetch the same issuer's keys from the same URL.
    pub fn is_as(&self, other: &RemoteKeys) -> bool {
        self.source == other.source
    }

    /// Finds the keys for a token that names the key `id`. Requests a fetch if the key is unknown.
    pub fn find(&self, id: &str) -> Found {
        match self.set.load_full() {
            Some(set) if set.has(id) => Found::Set(set),
            // The keys were just fetched, and would not differ now. Invented key ids must not cause a fetch each.
            Some(set) if self.age_ms() < self.pace.again.as_millis() as u64 => Found::Set(set),
            _ => {
                self.wanted.notify_one();
                Found::Soon
            }
        }
    }

    /// Age of the keys; `u64::MAX` if there are none.
    fn age_ms(&self) -> u64 {
        match self.fetched_ms.load(Ordering::Acquire) {
            0 => u64::MAX,
            at => self.now_ms().saturating_sub(at - 1),
        }
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    /// Fetches once, and returns whether the keys have changed.
    async fn fetch(&self) -> bool {
        let began_ms = self.now_ms();
        let fetched = tokio::time::timeout(self.pace.time, self.source.fetch()).await;
        let fetched = fetched.unwrap_or_else(|_| Err(format!("no reply within {:?}", self.pace.time)));
        match fetched {
            Ok(set) => {
                let new = self.set.load().as_ref().is_none_or(|old| **old != set);
                self.set.store(Some(Arc::new(set)));
                self.fetched_ms.store(began_ms + 1, Ordering::Release);
                if new {
                    tracing::info!(issuer = self.source.issuer(), "fetched new token keys");
                }
                metrics::counter!("moso_issuer_keys_fetched_total").increment(1);
                new
            }
            Err(error) => {
                metrics::counter!("moso_issuer_keys_failed_total").increment(1);
                let age_s = self.age_ms() / 1_000;
                let here = self.set.load().is_some();
                if here && age_s >= self.pace.kept.as_secs() {
                    self.set.store(None);
                    tracing::error!(%error, issuer = self.source.issuer(), age_s, "cannot fetch the issuer's token keys; the old ones have expired");
                    return true;
                }
                tracing::warn!(%error, issuer = self.source.issuer(), here, "cannot fetch the issuer's token keys");
                false
            }
        }
    }

    /// Fetches keys until the last other reference to them is dropped. Calls `changed` when they change.
    async fn run(keys: Weak<RemoteKeys>, changed: impl Fn()) {
        loop {
            let Some(held) = keys.upgrade() else { return };
            let (pace, wanted, began) = (held.pace, held.wanted.clone(), Instant::now());
            let before_ms = held.fetched_ms.load(Ordering::Acquire);
            if held.fetch().await {
                changed();
            }
            let failed = held.fetched_ms.load(Ordering::Acquire) == before_ms;
            drop(held);
            let pause = if failed { pace.retry } else { pace.fresh };
            // Requests made during the fetch are still pending, although the fetch may have served them.
            let _ = tokio::time::timeout(pause, wanted.notified()).await;
            tokio::time::sleep_until(began + pace.again).await;
        }
    }
}

/// Fetches the keys returned by `current`, which may change over time. Never completes.
pub(super) async fn run(current: impl Fn() -> Vec<Arc<RemoteKeys>>, changed: impl Fn() + Clone + Send + 'static) {
    let mut fetchers = JoinSet::new();
    // After a restart of this task, the earlier fetchers are gone.
    current().iter().for_each(|keys| keys.served.store(false, Ordering::Relaxed));
    loop {
        for keys in current() {
            if !keys.served.swap(true, Ordering::Relaxed) {
                fetchers.spawn(RemoteKeys::run(Arc::downgrade(&keys), changed.clone()));
            }
        }
        while let Some(ended) = fetchers.try_join_next() {
            moso_base::supervisor::propagate_panic(ended);
        }
        tokio::time::sleep(crate::net::tls::LOOK_EVERY).await;
    }
}
