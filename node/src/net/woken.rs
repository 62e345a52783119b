//! Avoids needless polls. A task that waits for several futures polls all of them whenever one is ready; this skips a
//! costly future that has not woken the task.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Whether one particular future has woken its task. Only that task may use this.
pub struct Woken {
    flag: Arc<Flag>,
    waker: Waker,
}

struct Flag {
    set: AtomicBool,
    task: Waker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl Woken {
    pub async fn new() -> Woken {
        let task = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let flag = Arc::new(Flag { set: AtomicBool::new(true), task });
        Woken { waker: flag.clone().into(), flag }
    }

    /// Forces the next poll. Call this when the future is replaced.
    pub fn set(&self) {
        self.flag.set.store(true, Ordering::Release);
    }

    /// Calls `poll`, unless it was pending the last time and has not woken the task since.
    pub fn poll<T>(&self, poll: impl FnOnce(&mut Context<'_>) -> Poll<T>) -> Poll<T> {
        if !self.flag.set.swap(false, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let polled = self.force(poll);
        if polled.is_ready() {
            self.set();
        }
        polled
    }

    /// Calls `poll` in any case.
    pub fn force<T>(&self, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        poll(&mut Context::from_waker(&self.waker))
    }
}

/// Polls a future only when it has woken its task.
pub async fn when_woken<T>(future: impl Future<Output = T>) -> T {
    let (woken, mut future) = (Woken::new().await, pin!(future));
    poll_fn(|_| woken.poll(|context| future.as_mut().poll(context))).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn only_what_may_be_ready_is_polled() {
        let (woken, (send, mut received)) = (Woken::new().await, mpsc::unbounded_channel());
        assert!(woken.poll(|context| received.poll_recv(context)).is_pending());
        assert!(woken.poll(|_| -> Poll<()> { panic!("nothing has happened") }).is_pending());
        tokio::spawn(async move { [1, 2].map(|number| send.send(number)) });
        for wanted in [Some(1), Some(2), None] {
            assert_eq!(poll_fn(|_| woken.poll(|context| received.poll_recv(context))).await, wanted);
        }
    }
}
