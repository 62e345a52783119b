//! Waits out outages, and ends transfers that make no progress.

use crate::error::{Error, Result};
use humantime::{format_duration, format_rfc3339_seconds};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// The first and the maximum wait between two tries, before jitter is added.
const WAIT_FIRST: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long somebody who waits for an answer bears with a server that is busy or restarts.
const BRIEF: Duration = Duration::from_secs(5);
/// A transfer that has not moved for this long is ended, and begun or resumed on a new connection.
const STALL: Duration = Duration::from_secs(60);
/// The same once an upload has been handed over. It may still be in buffers, and servers sum a file before they answer.
const STALL_AT_END: Duration = Duration::from_secs(300);
/// How often a transfer is looked at. If it has not moved in between, the listener is told.
const LOOK: Duration = Duration::from_secs(10);

type Listener = dyn Fn(Option<&str>) + Send + Sync;

/// How long an outage of a server is waited out, and who is told of it. Errors that are not
/// [temporary](Error::is_temporary) are never waited out.
pub struct Patience {
    limit: Duration,
    listener: Arc<Listener>,
    /// What cannot be done meanwhile, for the listener.
    subject: String,
    outage: Mutex<Option<Outage>>,
}

#[derive(Clone, Copy)]
struct Outage {
    began: Instant,
    shown: SystemTime,
    wait: Duration,
}

/// How far a transfer has come.
#[derive(Debug, Default)]
pub(super) struct Motion {
    pub bytes: AtomicU64,
    /// All of an upload has been handed over.
    pub is_sent: AtomicBool,
}

impl Patience {
    /// Waits up to this long for each outage. With [`Duration::MAX`], until the work is dropped.
    pub fn new(limit: Duration) -> Patience {
        Patience { limit, listener: Arc::new(|_| {}), subject: String::new(), outage: Mutex::default() }
    }

    /// For work that somebody is waiting for: a few seconds.
    pub fn brief() -> Patience {
        Patience::new(BRIEF)
    }

    /// Calls a function with what is waited for and why, and with `None` once the work goes on.
    #[must_use]
    pub fn on_wait(mut self, listener: impl Fn(Option<&str>) + Send + Sync + 'static) -> Patience {
        self.listener = Arc::new(listener);
        self
    }

    /// The same for a part of the work, whose outages are its own.
    pub(crate) fn during(&self, subject: String) -> Patience {
        Patience {
            limit: self.limit,
            listener: self.listener.clone(),
            subject: subject + ": ",
            outage: Mutex::default(),
        }
    }

    /// Repeats work that fails because a server is down.
    ///
    /// # Errors
    /// The first error that is not temporary, or the last one.
    pub async fn retry<T, F: Future<Output = Result<T>>>(&self, mut work: impl FnMut() -> F) -> Result<T> {
        loop {
            match work().await {
                Err(error) => self.wait(error).await?,
                done => return done.inspect(|_| self.goes_on()),
            }
        }
    }

    /// Waits before the next try, or gives the error back.
    pub(super) async fn wait(&self, error: Error) -> Result<()> {
        if !error.is_temporary() {
            return Err(error);
        }
        let Outage { began, wait, .. } = self.tell(&error.to_string());
        // Jobs that failed together should not all return to a recovering server at the same moment.
        let pause = wait.mul_f64(rand::random_range(1.0..1.25));
        if began.elapsed().saturating_add(pause) > self.limit {
            let waited = format_duration(Duration::from_secs(began.elapsed().as_secs()));
            return Err(if self.limit > BRIEF {
                error.during(format!("gave up after the storage was unavailable for {waited}"))
            } else {
                error
            });
        }
        tracing::warn!("trying again in {} s: {}{error}", pause.as_secs(), self.subject);
        self.outage().iter_mut().for_each(|outage| outage.wait = (wait * 2).min(WAIT_MAX));
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Notes that the work has come further, which ends an outage.
    pub(super) fn goes_on(&self) {
        if self.outage().take().is_some() {
            (self.listener)(None);
        }
    }

    /// Runs a request to a server, however long that takes, unless it stops moving.
    pub(super) async fn watch<T>(
        &self,
        server: &str,
        motion: &Motion,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (mut work, mut seen, mut still) = (std::pin::pin!(work), 0, Duration::ZERO);
        loop {
            if let Ok(done) = tokio::time::timeout(LOOK, &mut work).await {
                return done;
            }
            let bytes = motion.bytes.load(Relaxed);
            still = if std::mem::replace(&mut seen, bytes) == bytes { still + LOOK } else { Duration::ZERO };
            let text = format!("{server} has not responded for {} s", still.as_secs());
            if still >= if motion.is_sent.load(Relaxed) { STALL_AT_END } else { STALL } {
                return Err(Error::Storage { text, is_temporary: true });
            }
            match still.is_zero() {
                true => self.goes_on(),
                false => _ = self.tell(&text),
            }
        }
    }

    fn tell(&self, why: &str) -> Outage {
        let new = || Outage { began: Instant::now(), shown: SystemTime::now(), wait: WAIT_FIRST };
        let outage = *self.outage().get_or_insert_with(new);
        let since = format_rfc3339_seconds(outage.shown);
        (self.listener)(Some(&format!("waiting for storage, unavailable since {since}: {}{why}", self.subject)));
        outage
    }

    fn outage(&self) -> MutexGuard<'_, Option<Outage>> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Patience {
    fn drop(&mut self) {
        self.goes_on();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(is_temporary: bool) -> Result<()> {
        Err(Error::Storage { text: "down".into(), is_temporary })
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_is_told_and_waited_out_and_a_refusal_is_not() {
        let (tell, told) = std::sync::mpsc::channel();
        let patience = Patience::new(Duration::from_secs(600)).on_wait(move |why| tell.send(why.is_some()).unwrap());
        let mut outages = 0..2;
        patience.retry(|| std::future::ready(outages.next().map_or(Ok(()), |_| failure(true)))).await.unwrap();
        assert_eq!(patience.retry(|| async { failure(false) }).await.unwrap_err().to_string(), "down");
        assert_eq!(told.try_iter().collect::<Vec<_>>(), [true, true, false]);
        let began = Instant::now();
        let error = patience.retry(|| async { failure(true) }).await.unwrap_err().to_string();
        assert!(error.starts_with("gave up after the storage was unavailable for ") && error.ends_with(": down"));
        assert!((560..=600).contains(&began.elapsed().as_secs()), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_ends_by_standing_still_and_not_by_its_length() {
        let (patience, motion) = (Patience::brief(), Motion::default());
        let transfer = async |pause| {
            for _ in 0..1_000 {
                motion.bytes.fetch_add(1, Relaxed);
                tokio::time::sleep(Duration::from_secs(pause)).await;
            }
            Ok(())
        };
        patience.watch("x", &motion, transfer(55)).await.unwrap();
        assert!(patience.watch("x", &motion, transfer(75)).await.unwrap_err().is_temporary());
    }
}
