//! Opens and closes the replicas of a node concurrently, while it starts or stops.

use parking_lot::Mutex;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Maximum replicas worked on at a time. Each waits for several syncs, so this helps even with few cores.
pub const THREADS_MAX: usize = 8;

/// Applies `work` to all items, and returns the results in the same order. No further item is begun after an error.
pub fn try_map<T: Sync, R: Send, E: Send>(items: &[T], work: impl Fn(&T) -> Result<R, E> + Sync) -> Result<Vec<R>, E> {
    let (waiting, has_failed) = (Mutex::new(items.iter().enumerate()), AtomicBool::new(false));
    let run = || {
        let mut results = Vec::new();
        while !has_failed.load(Ordering::Relaxed) {
            let next = waiting.lock().next();
            let Some((position, item)) = next else { break };
            let result = work(item);
            has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
            results.push((position, result));
        }
        results
    };
    let mut results = thread::scope(|scope| {
        // The caller takes part, so the work gets done even if no thread can be started.
        let helpers: Vec<_> = (1..items.len().min(THREADS_MAX))
            .filter_map(|_| thread::Builder::new().name("replicas".into()).spawn_scoped(scope, run).ok())
            .collect();
        let mut results = run();
        for helper in helpers {
            results.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic)));
        }
        results
    });
    results.sort_unstable_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;

    #[test]
    fn items_are_worked_on_together_and_keep_their_order() {
        let (items, together) = (Vec::from_iter(0..3 * THREADS_MAX), Barrier::new(THREADS_MAX));
        let results = try_map(&items, |item| {
            together.wait();
            Ok::<_, ()>(*item)
        });
        assert_eq!(results, Ok(items));
    }

    #[test]
    fn the_error_of_the_first_failed_item_is_returned() {
        let items: Vec<u32> = (0..100).collect();
        assert_eq!(try_map(&items, |&item| if item < 40 { Ok(()) } else { Err(item) }), Err(40));
    }
}
