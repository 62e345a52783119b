//! Waiting lease requests: while there are jobs and requests for them, at least one request is awake.

use super::{found_out, orders};
use moso_node::shared_state::waiting::WaitQueues;
use moso_queue::ReadyIndex;
use moso_queue::dispatch::ready::Wanted;
use moso_queue::records::class::{ClassId, ClassKey};
use moso_tests::model::{ordered, scheduled};
use shuttle::{future, thread};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const QUEUE: u32 = 1;

type Index = scheduled::ready::ReadyIndex;
type Queue = scheduled::waiting::WaitQueue;

fn key() -> Arc<ClassKey> {
    Arc::new(ClassKey { queue: QUEUE, ..Default::default() })
}

fn look(index: &Index) -> Option<u64> {
    let mut out = Vec::new();
    let wanted = scheduled::ready::Wanted::any(1);
    index.pop(QUEUE, &wanted, &mut out);
    out.first().map(|popped| popped.seq)
}

/// Like `Dispatcher::wake_next`.
fn wake_next(index: &Index, queue: &Queue) {
    if index.ready(QUEUE) > 0 {
        queue.wake_one();
    }
}

/// Like `Dispatcher::lease`, but without the timeout after which a request looks again on its own.
async fn lease(index: &Index, queue: &Arc<Queue>, passes_on: bool) -> u64 {
    let guard = queue.enter();
    loop {
        if let Some(seq) = look(index) {
            if passes_on {
                wake_next(index, queue);
            }
            return seq;
        }
        guard.woken().await;
    }
}

/// As many requests as jobs. Each job wakes one request.
fn requests<const JOBS: u64>(passes_on: bool) {
    let (index, queue) = (Arc::new(Index::default()), Arc::new(Queue::default()));
    let asking: Vec<_> = (0..JOBS)
        .map(|_| {
            let (index, queue) = (index.clone(), queue.clone());
            thread::spawn(move || future::block_on(lease(&index, &queue, passes_on)))
        })
        .collect();
    for seq in 1..=JOBS {
        index.push(seq, ClassId(0), &key(), 0);
        queue.wake_one();
    }
    let mut seqs: Vec<u64> = asking.into_iter().map(|request| request.join().unwrap()).collect();
    seqs.sort_unstable();
    assert_eq!(seqs, (1..=JOBS).collect::<Vec<_>>());
    assert_eq!(queue.waiting(), 0, "a request is still registered");
}

#[test]
fn no_request_sleeps_beside_a_job() {
    orders(20_000, || requests::<2>(true));
    orders(20_000, || requests::<3>(true));
}

/// The model can find the mistake: two notifications before anybody sleeps are kept as one. A request that does not
/// pass it on leaves another one asleep beside a job.
#[test]
#[should_panic(expected = "deadlock")]
fn a_request_that_wakes_no_other_is_found() {
    found_out(|| requests::<3>(false));
}

#[test]
fn a_request_that_gives_up_passes_its_notification_on() {
    orders(2_000, || {
        let (index, queue) = (Arc::new(Index::default()), Arc::new(Queue::default()));
        let stays = {
            let (index, queue) = (index.clone(), queue.clone());
            thread::spawn(move || future::block_on(lease(&index, &queue, true)))
        };
        let leaves = {
            let (index, queue) = (index.clone(), queue.clone());
            thread::spawn(move || {
                let guard = queue.enter();
                // It looks, sleeps for a moment, and ends without looking again.
                let found = look(&index);
                if found.is_none() {
                    future::block_on(async {
                        let mut woken = Box::pin(guard.woken());
                        std::future::poll_fn(|context| {
                            let _ = woken.as_mut().poll(context);
                            std::task::Poll::Ready(())
                        })
                        .await;
                    });
                }
                wake_next(&index, &queue);
                found
            })
        };
        (1..=2).for_each(|seq| {
            index.push(seq, ClassId(0), &key(), 0);
            queue.wake_one();
        });
        let stayed = stays.join().unwrap();
        assert!(leaves.join().unwrap() != Some(stayed));
    });
}

/// Two requests that create a wait queue at the same time get the same one.
#[test]
fn a_wait_queue_is_created_once() {
    orders(1_000, || {
        let queues = Arc::new(scheduled::waiting::WaitQueues::default());
        let making: Vec<_> = (0..3)
            .map(|queue| {
                let queues = queues.clone();
                thread::spawn(move || queues.of(queue % 2))
            })
            .collect();
        let made: Vec<_> = making.into_iter().map(|queue| queue.join().unwrap()).collect();
        assert!(Arc::ptr_eq(&made[0], &made[2]) && Arc::ptr_eq(&made[0], &queues.of(0)));
        assert!(Arc::ptr_eq(&made[1], &queues.of(1)) && !Arc::ptr_eq(&made[0], &made[1]));
    });
}

/// All orders, with weakly ordered memory. As in the index, the store and the load are relaxed, so that only the fences
/// of the wait queue keep a request from missing the job.
#[test]
fn fences_keep_requests_from_missing_a_job() {
    use loom::sync::atomic::AtomicUsize;
    loom::model(|| {
        let queue = loom::sync::Arc::new(Arc::new(ordered::waiting::WaitQueue::default()));
        let work = loom::sync::Arc::new(AtomicUsize::new(0));
        let (queue_there, work_there) = (queue.clone(), work.clone());
        let request = loom::thread::spawn(move || {
            let guard = queue_there.enter();
            if work_there.load(Relaxed) == 0 {
                loom::future::block_on(guard.woken());
            }
        });
        work.store(1, Relaxed);
        queue.wake_one();
        request.join().unwrap();
    });
}

fn real_look(index: &ReadyIndex) -> Option<u64> {
    let mut out = Vec::new();
    index.pop(QUEUE, &Wanted::any(1), &mut out);
    out.first().map(|popped| popped.seq)
}

/// Real threads with the real index and wait queues: many requests, and few jobs at a time.
#[test]
fn real_requests_are_woken() {
    const JOBS: u64 = 20_000;
    const REQUESTS: u64 = 16;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(3).enable_time().build().unwrap();
    let (index, queues) = (Arc::new(ReadyIndex::default()), Arc::new(WaitQueues::default()));
    let queue = queues.of(QUEUE);
    let asking: Vec<_> = (0..REQUESTS)
        .map(|_| {
            let (index, queue) = (index.clone(), queue.clone());
            runtime.spawn(async move {
                let mut taken = Vec::new();
                while (taken.len() as u64) < JOBS / REQUESTS {
                    let guard = queue.enter();
                    loop {
                        let found = real_look(&index);
                        if let Some(seq) = found {
                            taken.push(seq);
                            if index.ready(QUEUE) > 0 {
                                queue.wake_one();
                            }
                            break;
                        }
                        // Far longer than a thread waits on a busy machine.
                        let woken = tokio::time::timeout(Duration::from_secs(60), guard.woken()).await;
                        assert!(woken.is_ok() || index.ready(QUEUE) == 0, "a request sleeps beside a job");
                    }
                }
                taken
            })
        })
        .collect();
    for seq in 1..=JOBS {
        index.push(seq, ClassId(0), &key(), 0);
        queue.wake_one();
        if seq % 64 == 0 {
            index.tidy();
            std::thread::yield_now();
        }
    }
    let mut taken: Vec<u64> = asking.into_iter().flat_map(|request| runtime.block_on(request).unwrap()).collect();
    taken.sort_unstable();
    assert_eq!(taken, (1..=JOBS).collect::<Vec<_>>());
}
