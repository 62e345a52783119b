//! Limits how many uploads a node receives at once, and how many wait for their turn.

use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

pub(crate) struct Slots {
    receiving: Semaphore,
    waiting: Semaphore,
    for_jobs: Semaphore,
}

impl Slots {
    pub fn new(receiving: usize, waiting: usize, for_jobs: usize) -> Self {
        Slots {
            receiving: Semaphore::new(receiving),
            waiting: Semaphore::new(waiting),
            for_jobs: Semaphore::new(for_jobs),
        }
    }

    pub fn take(&self) -> Option<SemaphorePermit<'_>> {
        self.receiving.try_acquire().ok()
    }

    /// Jobs have additional slots, because [`take`](Self::take) fails for as long as any upload is waiting.
    pub fn take_for_job(&self) -> Option<SemaphorePermit<'_>> {
        self.for_jobs.try_acquire().ok().or_else(|| self.take())
    }

    /// Waits for a slot, in order of arrival. Returns `None` after `time`, or at once if too many are waiting.
    pub async fn wait(&self, time: Duration) -> Option<SemaphorePermit<'_>> {
        let _place = self.waiting.try_acquire().ok()?;
        timeout(time, self.receiving.acquire()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use std::pin::pin;

    #[test]
    fn users_cannot_take_the_slots_of_jobs() {
        let slots = Slots::new(1, 0, 1);
        let user = slots.take();
        assert!(slots.take().is_none());
        let job = slots.take_for_job();
        assert!(job.is_some() && slots.take_for_job().is_none());
        drop(user);
        assert!(slots.take_for_job().is_some());
    }

    #[tokio::test]
    async fn uploads_wait_in_order_within_the_limits() {
        let (slots, long) = (Slots::new(1, 2, 0), Duration::from_secs(3_600));
        let held = slots.take();
        assert!(slots.wait(Duration::from_millis(1)).await.is_none());

        let (mut first, mut second) = (pin!(slots.wait(long)), pin!(slots.wait(long)));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        assert!(matches!(slots.wait(long).now_or_never(), Some(None)), "a third one is refused at once");

        drop(held);
        assert!(second.as_mut().now_or_never().is_none());
        assert!(first.await.is_some());
        assert!(second.await.is_some());
    }
}
