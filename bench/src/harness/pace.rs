//! The clock of open loops. Its thread sleeps for all submitters, because tokio's timers are up to two milliseconds
//! late, which would be charged to the cluster: many submissions take no longer.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, mpsc};

/// Maximum number of items that are due and not taken yet. Beyond that the thread waits; later items leave late, but
/// keep their times.
const OPEN_MAX: usize = 64;

/// Hands out items when they are due, each with its time.
pub struct Pace<T>(Mutex<mpsc::Receiver<(u64, T)>>);

impl<T: Send + 'static> Pace<T> {
    /// Times are in µs since `started`, ascending. Each item is made while the one before it is awaited.
    pub fn start(started: Instant, items: impl Iterator<Item = (u64, T)> + Send + 'static) -> Arc<Self> {
        let (sender, receiver) = mpsc::channel(OPEN_MAX);
        std::thread::spawn(move || {
            for (due_us, item) in items {
                sleep((started + Duration::from_micros(due_us)).saturating_duration_since(Instant::now()));
                if sender.blocking_send((due_us, item)).is_err() {
                    return;
                }
            }
        });
        Arc::new(Pace(Mutex::new(receiver)))
    }

    /// `None` after the last item.
    pub async fn next(&self) -> Option<(u64, T)> {
        self.0.lock().await.recv().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_item_comes_once_and_not_before_its_time() {
        let started = Instant::now();
        let pace = Pace::start(started, (0..20).map(|n| (n / 2 * 2_000, n)));
        let takers = [(); 3].map(|()| {
            let pace = pace.clone();
            tokio::spawn(async move {
                let mut taken = Vec::new();
                while let Some((due_us, item)) = pace.next().await {
                    assert!(started.elapsed() >= Duration::from_micros(due_us));
                    taken.push(item);
                }
                taken
            })
        });
        let mut all = Vec::new();
        for taker in takers {
            all.extend(taker.await.unwrap());
        }
        all.sort_unstable();
        assert_eq!(all, (0..20).collect::<Vec<u64>>());
    }
}
