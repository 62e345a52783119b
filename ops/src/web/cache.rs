//! A cache for answers of any type, in which each answer has a lifetime of its own.

use moka::Expiry;
use std::any::{Any, TypeId};
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Maximum number of answers: several pages for each of a thousand visitors.
const ANSWERS_MAX: u64 = 20_000;
/// A slow answer is kept this many times as long as it took, so that readers cannot keep its source busy.
const PAUSE: u32 = 10;

type Key = (u64, TypeId, String);
type Answer = (Arc<dyn Any + Send + Sync>, Duration);

pub struct Cache {
    answers: moka::future::Cache<Key, Answer>,
    /// Part of each key, so that clearing the cache also covers the answers that are still being loaded.
    generation: AtomicU64,
}

struct Lifetime;

impl Expiry<Key, Answer> for Lifetime {
    fn expire_after_create(&self, _: &Key, (_, lifetime): &Answer, _: Instant) -> Option<Duration> {
        Some(*lifetime)
    }
}

/// The lifetime of an answer that is fresh for this long, or longer if it was slow.
pub fn at_least(fresh: Duration) -> impl FnOnce(Duration) -> Duration {
    move |took| fresh.max(took * PAUSE)
}

impl Cache {
    pub fn new() -> Cache {
        let answers = moka::future::Cache::builder().max_capacity(ANSWERS_MAX).expire_after(Lifetime).build();
        Cache { answers, generation: AtomicU64::new(0) }
    }

    pub fn clear(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }

    /// Concurrent readers share one `load`, and errors are not kept. `lifetime` gets the time that `load` took.
    pub async fn get<T, E>(
        &self,
        question: impl Debug,
        lifetime: impl FnOnce(Duration) -> Duration,
        load: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E>
    where
        T: Clone + Send + Sync + 'static,
        E: Clone + Send + Sync + 'static,
    {
        let key = (self.generation.load(Ordering::Relaxed), TypeId::of::<T>(), format!("{question:?}"));
        let load = Box::pin(async {
            let began = Instant::now();
            let answer: Arc<dyn Any + Send + Sync> = Arc::new(load.await?);
            Ok((answer, lifetime(began.elapsed())))
        });
        let (answer, _) = self.answers.try_get_with(key, load).await.map_err(Arc::<E>::unwrap_or_clone)?;
        Ok(answer.downcast_ref::<T>().expect("the key includes the type").clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_answer_is_kept_until_it_expires_or_the_cache_is_cleared() {
        let (cache, hour) = (Cache::new(), Duration::from_hours(1));
        let get = async |question, lifetime, answer: Result<u32, ()>| {
            cache.get(question, move |_| lifetime, std::future::ready(answer)).await
        };
        assert_eq!([get("a", hour, Err(())).await, get("a", hour, Ok(1)).await], [Err(()), Ok(1)]);
        assert_eq!([get("a", hour, Ok(2)).await, get("b", Duration::ZERO, Ok(3)).await], [Ok(1), Ok(3)]);
        assert_eq!(get("b", hour, Ok(4)).await, Ok(4));
        cache.clear();
        assert_eq!(get("a", hour, Ok(5)).await, Ok(5));
    }
}
