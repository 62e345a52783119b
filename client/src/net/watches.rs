//! Lets any number of callers watch tasks. One loop for each shard reads all its watched tasks together, so a watch costs
//! the nodes neither memory nor a stream.

use crate::error::Result;
use futures::{StreamExt as _, stream};
use moso_proto::TaskId;
use moso_proto::v1::TaskView;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// The pause between two reads. It grows to a twentieth of the time since the last change.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The least pause for each task that the client watches, so that it reads at most 5,000 views a second.
const PAUSE_PER_TASK: Duration = Duration::from_micros(200);
/// Maximum number of tasks in one list.
const LISTED_MAX: usize = 1_000;
/// Maximum number of tasks that are read singly at a time.
const READS_AT_ONCE: usize = 16;

type Latest = Option<Result<TaskView>>;
pub(crate) type Watch = watch::Receiver<Latest>;
type Caller = (watch::Sender<Latest>, Arc<()>);
type Arrival = (u64, watch::Sender<Latest>);

/// Where the views of tasks come from.
pub(crate) trait Source: Clone + Send + Sync + 'static {
    fn task(&self, id: u64) -> impl Future<Output = Result<TaskView>> + Send;

    /// May leave out some of the tasks.
    fn tasks(&self, ids: &[u64]) -> impl Future<Output = Result<Vec<TaskView>>> + Send;
}

#[derive(Default)]
pub(crate) struct Watches {
    /// The channel to each shard's loop, which runs only while it has callers.
    loops: Mutex<HashMap<Option<u16>, mpsc::UnboundedSender<Arrival>>>,
    /// Each caller of a loop holds a clone, so that all loops can share one budget.
    callers: Arc<()>,
}

impl Watches {
    /// Waits for a view that differs from the last one of this watch.
    pub async fn next(&self, source: &impl Source, task: u64, watch: &mut Option<Watch>) -> Result<TaskView> {
        loop {
            let latest = watch.get_or_insert_with(|| self.register(source, task));
            if latest.changed().await.is_ok()
                && let Some(view) = latest.borrow_and_update().clone()
            {
                return view;
            }
            // The loop was just ending, or its runtime has shut down.
            *watch = None;
        }
    }

    fn register(&self, source: &impl Source, task: u64) -> Watch {
        let (sender, watch) = watch::channel(None);
        let mut loops = self.loops.lock().unwrap_or_else(PoisonError::into_inner);
        let shard = TaskId(task).shard().map(|shard| shard.0);
        if let Some(running) = loops.get(&shard).filter(|running| !running.is_closed()) {
            let _ = running.send((task, sender));
        } else {
            let (running, arrivals) = mpsc::unbounded_channel();
            loops.insert(shard, running);
            let poller = Poller { source: source.clone(), watched: BTreeMap::new(), callers: self.callers.clone() };
            tokio::spawn(poller.run((task, sender), arrivals));
        }
        watch
    }
}

/// Whether a watch ends with this view.
pub(crate) fn is_last(view: &Result<TaskView>) -> bool {
    use moso_proto::TaskState::{Aborted, Done, Failed, Finished};
    view.as_ref().map_or(true, |view| [Done, Finished, Failed, Aborted].iter().any(|state| state.name() == view.state))
}

struct Poller<S> {
    source: S,
    /// Callers join only between reads. One who has just retried a task therefore never gets its previous end.
    watched: BTreeMap<u64, Vec<Caller>>,
    callers: Arc<()>,
}

impl<S: Source> Poller<S> {
    async fn run(mut self, first: Arrival, mut arrivals: mpsc::UnboundedReceiver<Arrival>) {
        let (mut arrived, mut due, mut changed) = (Some(first), Instant::now(), Instant::now());
        loop {
            let mut tasks = BTreeSet::new();
            for (task, sender) in arrived.take().into_iter().chain(std::iter::from_fn(|| arrivals.try_recv().ok())) {
                self.watched.entry(task).or_default().push((sender, self.callers.clone()));
                tasks.insert(task);
            }
            let is_due = Instant::now() >= due;
            if is_due {
                self.watched.retain(|_, senders| {
                    senders.retain(|(sender, _)| !sender.is_closed() && !sender.borrow().as_ref().is_some_and(is_last));
                    !senders.is_empty()
                });
                if self.watched.is_empty() {
                    return;
                }
                tasks = self.watched.keys().copied().collect();
            }
            for page in Vec::from_iter(tasks).chunks(LISTED_MAX) {
                if self.read(page).await {
                    changed = Instant::now();
                }
            }
            let budget = PAUSE_PER_TASK * Arc::strong_count(&self.callers) as u32;
            let next = Instant::now() + (changed.elapsed() / 20).clamp(PAUSE_MIN, PAUSE_MAX).max(budget);
            due = if is_due { next } else { due.min(next) };
            tokio::select! {
                () = sleep_until(due) => {}
                Some(arrival) = arrivals.recv() => arrived = Some(arrival),
            }
        }
    }

    /// Returns whether any view has changed.
    async fn read(&self, tasks: &[u64]) -> bool {
        let listed = match if tasks.len() > 1 { self.source.tasks(tasks).await } else { Ok(Vec::new()) } {
            // Reading the tasks one by one would spend the retry budget again for each.
            Err(error) if error.is_retryable() => {
                return tasks.iter().fold(false, |changed, &task| self.publish(task, &Err(error.clone())) | changed);
            }
            listed => listed.unwrap_or_default(),
        };
        let (mut changed, mut unlisted) = (false, BTreeSet::from_iter(tasks.iter().copied()));
        for view in listed {
            unlisted.remove(&view.task_id);
            changed |= self.publish(view.task_id, &Ok(view));
        }
        // A single read tells why a task is missing.
        let read = |task| async move { self.publish(task, &self.source.task(task).await) };
        let singles = stream::iter(unlisted).map(read).buffer_unordered(READS_AT_ONCE);
        singles.fold(changed, |changed, this| std::future::ready(changed | this)).await
    }

    fn publish(&self, task: u64, view: &Result<TaskView>) -> bool {
        let replace = |latest: &mut Latest| {
            // A caller who reads late must still see the end, even if the task has been retried since.
            let is_new = latest.as_ref().is_none_or(|old| !is_last(old) && old.as_ref().ok() != view.as_ref().ok());
            if is_new {
                *latest = Some(view.clone());
            }
            is_new
        };
        let senders = self.watched.get(&task).into_iter().flatten();
        senders.fold(false, |changed, (sender, _)| sender.send_if_modified(replace) | changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use futures::future::join_all;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use tokio::time::{sleep, timeout};

    const FIRST: u64 = (1 << 40) + 1;
    const UNKNOWN: u64 = FIRST + 7;

    /// Counts its requests. All its tasks have the same end.
    #[derive(Clone, Default)]
    struct Shard {
        requests: Arc<AtomicU64>,
        ended_ms: Arc<AtomicU64>,
    }

    impl Shard {
        fn view(&self, task_id: u64) -> Option<TaskView> {
            (task_id != UNKNOWN).then(|| TaskView {
                task_id,
                ended_ms: self.ended_ms.load(Relaxed),
                ..Default::default()
            })
        }
    }

    impl Source for Shard {
        async fn task(&self, id: u64) -> Result<TaskView> {
            self.requests.fetch_add(1, Relaxed);
            self.view(id).ok_or_else(|| Error::invalid("there is no such task"))
        }

        async fn tasks(&self, ids: &[u64]) -> Result<Vec<TaskView>> {
            self.requests.fetch_add(1, Relaxed);
            Ok(ids.iter().filter_map(|&id| self.view(id)).collect())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_requests_and_an_unknown_task_affects_only_its_caller() {
        let (watches, shard) = (Watches::default(), Shard::default());
        let wait = async |task| {
            let mut watch = None;
            assert_eq!(watches.next(&shard, task, &mut watch).await.ok()?.ended_ms, 0);
            Some(watches.next(&shard, task, &mut watch).await.unwrap().ended_ms)
        };
        let end = async {
            sleep(Duration::from_secs(10)).await;
            shard.ended_ms.store(5, Relaxed);
        };
        let (ends, ()) = tokio::join!(join_all((FIRST..FIRST + 20_000).map(wait)), end);
        assert_eq!(ends.iter().position(Option::is_none), Some(7));
        assert_eq!(ends.iter().filter(|&&end| end == Some(5)).count(), 19_999);
        assert!(shard.requests.load(Relaxed) < 1_000, "{:?}", shard.requests);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_task_is_read_less_often_and_not_at_all_once_its_caller_has_left() {
        let (watches, shard, mut watch) = (Watches::default(), Shard::default(), None);
        watches.next(&shard, FIRST, &mut watch).await.unwrap();
        timeout(Duration::from_secs(1_000), watches.next(&shard, FIRST, &mut watch)).await.unwrap_err();
        assert!((1_000..1_100).contains(&shard.requests.load(Relaxed)), "{:?}", shard.requests);
        drop(watch);
        sleep(2 * PAUSE_MAX).await;
        assert_eq!(Arc::strong_count(&shard.requests), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_caller_does_not_get_a_view_from_before_its_call() {
        let (watches, shard, mut first) = (Watches::default(), Shard::default(), None);
        shard.ended_ms.store(5, Relaxed);
        assert_eq!(watches.next(&shard, FIRST, &mut first).await.unwrap().ended_ms, 5);
        shard.ended_ms.store(0, Relaxed);
        assert_eq!(watches.next(&shard, FIRST, &mut None).await.unwrap().ended_ms, 0);
    }
}
