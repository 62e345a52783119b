//! Lets the lease requests of a queue share its ledger without blocking a thread.
//!
//! The value has one owner at a time. A request that finds it free takes it, and so needs no other task. Otherwise the
//! request leaves its step in a lock-free queue, and a task then serves the waiting steps in rounds.

use crossbeam::queue::{ArrayQueue, SegQueue};
use moso_proto::Code;
use moso_queue::Fault;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use tokio::sync::oneshot;

type Step<T> = Box<dyn FnOnce(&mut T) + Send>;

pub struct Rounds<T> {
    /// Empty while the value has an owner.
    value: ArrayQueue<Box<T>>,
    /// Each lease request has at most one step here.
    waiting: SegQueue<Step<T>>,
}

impl<T: Default> Default for Rounds<T> {
    fn default() -> Self {
        let value = ArrayQueue::new(1);
        value.force_push(Box::default());
        Rounds { value, waiting: SegQueue::new() }
    }
}

/// Passes the value on when it is dropped, even after a panic.
struct Owner<T: Send + 'static> {
    rounds: Arc<Rounds<T>>,
    value: Option<Box<T>>,
}

impl<T: Send + 'static> Owner<T> {
    fn value(&mut self) -> &mut T {
        self.value.as_mut().expect("it is only taken when the owner is dropped")
    }
}

impl<T: Send + 'static> Drop for Owner<T> {
    fn drop(&mut self) {
        self.value.take().map(|value| self.rounds.value.force_push(value));
        // Either this sees a new step, or its request sees the value.
        fence(Ordering::SeqCst);
        if !self.rounds.waiting.is_empty() {
            let rounds = self.rounds.clone();
            tokio::spawn(async move { rounds.serve() });
        }
    }
}

impl<T: Send + 'static> Rounds<T> {
    fn own(self: &Arc<Self>) -> Option<Owner<T>> {
        self.value.pop().map(|value| Owner { rounds: self.clone(), value: Some(value) })
    }

    /// Serves one round, unless the value has an owner.
    fn serve(self: &Arc<Self>) {
        let Some(mut owner) = self.own() else { return };
        (0..self.waiting.len()).map_while(|_| self.waiting.pop()).for_each(|step| step(owner.value()));
    }

    pub async fn run<R: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&mut T) -> R + Send + 'static,
    ) -> Result<R, Fault> {
        if self.waiting.is_empty()
            && let Some(mut owner) = self.own()
        {
            return Ok(step(owner.value()));
        }
        let (reply, result) = oneshot::channel();
        self.waiting.push(Box::new(move |value| drop(reply.send(step(value)))));
        fence(Ordering::SeqCst);
        self.serve();
        result.await.map_err(|_| Fault::new(Code::Internal, "the choice of jobs failed: see the node's log"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn every_step_runs_once_even_after_a_panic() {
        let rounds = Arc::new(Rounds::<u32>::default());
        let request = async |rounds: Arc<Rounds<u32>>| {
            for _ in 0..2_000 {
                rounds.run(|count| *count += 1).await.unwrap();
            }
            rounds.run::<()>(|_| panic!("a faulty step")).await
        };
        let faulty = tokio::spawn(request(rounds.clone())).await;
        let add = |rounds: Arc<Rounds<u32>>| tokio::spawn(async move { rounds.run(|count| *count += 1).await });
        futures::future::join_all((0..8_000).map(|_| add(rounds.clone()))).await;
        assert_eq!((faulty.is_err(), rounds.run(|count| *count).await), (true, Ok(10_000)));
    }
}
