//! The node's log writer. All appends that reactors queue during a sync go into the next write, so one sync serves all
//! shards. Votes and acknowledgements are sent, and replicas are told that their appends are on disk, only after the
//! sync.
//!
//! A failed write or sync ends the process (law 1), because the contents of the disk are unknown then. Only writes that
//! fail because the disk is full are retried: see [`moso_store::disk`].

use crate::local_shards::outbound::Outbound;
use crate::net::runtime::Blocking;
use crate::shared_state::health::HealthState;
use crossbeam::channel::{Receiver, Sender, bounded};
use metrics::Histogram;
use moso_base::clock::Clock;
use moso_base::process::slowdown;
use moso_shard::Append;
use moso_shard::pace::WriteTimes;
use moso_store::disk::Disk;
use moso_store::log::{SegmentLog, ShardAppend};
use parking_lot::Mutex;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Waker;
use tokio::sync::mpsc;

/// Maximum queued tasks. Each shard has few appends in flight, so the queue fills only if the disk hangs. Reactors then
/// block, and other nodes take over their leaderships.
const QUEUE: usize = 65_536;
/// Maximum bytes of entries in one write. More would delay the first of them.
const WRITE_BYTES_MAX: usize = 8 << 20;

pub enum LogTask {
    Append {
        shard: u16,
        /// The entries to write, and the messages to send afterwards.
        append: Append,
    },
    /// Truncates the oldest entries.
    Cut {
        shard: u16,
        /// The last entry to remove.
        index: u64,
        term: u64,
    },
    /// Removes the log of a destroyed replica.
    Remove { shard: u16 },
}

/// Maximum average duration of a write and its sync, µs, at which an event loop still makes the write itself.
const QUICK_US: u64 = 1_500;
/// Maximum bytes of such a write.
const QUICK_BYTES_MAX: usize = 64 << 10;

/// Writes appends, on a thread of its own or on that of the caller.
#[derive(Clone)]
pub struct LogWriter {
    /// Boxed, because the channel allocates its full capacity from the start.
    tasks: Sender<Box<LogTask>>,
    /// Wakes the thread. A channel of crossbeam would spin after each write, although the next is a commit away.
    wake: mpsc::Sender<()>,
    shared: Arc<Shared>,
}

struct Shared {
    log: Arc<SegmentLog>,
    disk: Arc<Disk>,
    outbound: Outbound,
    persisted: Box<dyn Fn(u16, u64) -> Option<Waker> + Send + Sync>,
    clock: Clock,
    write_time: Histogram,
    times: Arc<Mutex<WriteTimes>>,
    /// Locked from taking tasks until they are reported, which keeps them in order.
    tasks: Mutex<Receiver<Box<LogTask>>>,
    /// Bytes of entries in these tasks.
    bytes: AtomicUsize,
    /// Average duration of recent writes, µs.
    usual_us: AtomicU64,
}

impl LogWriter {
    /// Starts the writer, which reports the shard and number of each append on disk to `persisted`, and wakes the
    /// task that this returns. It ends when all handles are dropped.
    pub fn start(
        log: Arc<SegmentLog>,
        outbound: Outbound,
        persisted: impl Fn(u16, u64) -> Option<Waker> + Send + Sync + 'static,
        health: &HealthState,
        clock: Clock,
    ) -> std::io::Result<(Self, std::thread::JoinHandle<()>)> {
        let ((tasks, queued), (wake, mut woken)) = (bounded(QUEUE), mpsc::channel(1));
        let shared = Arc::new(Shared {
            log,
            disk: health.disk().clone(),
            times: health.write_times.clone(),
            outbound,
            persisted: Box::new(persisted),
            clock,
            write_time: metrics::histogram!("moso_stage_seconds", "stage" => "log"),
            tasks: Mutex::new(queued),
            bytes: AtomicUsize::new(0),
            usual_us: AtomicU64::new(0),
        });
        shared.try_disk();
        let writer = shared.clone();
        let thread = std::thread::Builder::new().name("log-writer".into()).spawn(move || {
            let _guard = moso_base::supervisor::EssentialThread("log writer");
            while woken.blocking_recv().is_some() {
                while writer.write_next(&writer.tasks.lock(), &mut Waker::wake) {}
            }
        })?;
        Ok((LogWriter { tasks, wake, shared }, thread))
    }

    /// Passes a task to the writer's thread.
    pub fn write(&self, task: LogTask) {
        self.queue(task);
        self.wake();
    }

    /// Queues a task until [`LogWriter::begin`].
    pub fn queue(&self, task: LogTask) {
        self.shared.bytes.fetch_add(size(&task), Ordering::Relaxed);
        if let Err(full) = self.tasks.try_send(Box::new(task)) {
            self.wake();
            // Sending cannot fail, because this handle keeps the receiver.
            let _ = self.tasks.send(full.into_inner());
        }
    }

    /// Begins to write what is queued: on the given event loop if that will be quick.
    pub fn begin(&self, blocking: Option<&Blocking>) {
        if self.tasks.is_empty() {
            return;
        }
        let writer = self.clone();
        if !blocking.is_some_and(|blocking| self.is_quick() && blocking.call(move || writer.write_here())) {
            self.wake();
        }
    }

    /// Whether the write may block an event loop. Never on a disk that may fill up, because a write then waits.
    fn is_quick(&self) -> bool {
        let Shared { tasks, bytes, usual_us, disk, .. } = &*self.shared;
        usual_us.load(Ordering::Relaxed) <= QUICK_US
            && bytes.load(Ordering::Relaxed) <= QUICK_BYTES_MAX
            && !tasks.is_locked()
            && disk.level() == moso_store::disk::Level::Enough
    }

    fn write_here(&self) -> Vec<Waker> {
        let mut woken = Vec::new();
        if let Some(tasks) = self.shared.tasks.try_lock() {
            self.shared.write_next(&tasks, &mut |reactor| woken.push(reactor));
        }
        if !self.tasks.is_empty() {
            self.wake();
        }
        woken
    }

    fn wake(&self) {
        // If the channel is full, the thread will look at the queue anyway.
        let _ = self.wake.try_send(());
    }
}

impl Shared {
    /// Times one write, so that a node knows whether its disk is slow before it campaigns or is handed a leadership.
    fn try_disk(&self) {
        let path = self.disk.folder().join("write-test");
        // If this fails, so will the log, which reports it.
        let Ok(mut file) = std::fs::File::create(&path) else { return };
        self.times.lock().begin(self.clock.mono_ms());
        let _ = file.write_all(b"moso").and_then(|()| file.sync_data());
        self.times.lock().end(self.clock.mono_ms());
        let _ = std::fs::remove_file(path);
    }

    /// Makes one write of the oldest tasks, and reports them. `false`: there are none.
    fn write_next(&self, queued: &Receiver<Box<LogTask>>, wake: &mut dyn FnMut(Waker)) -> bool {
        let (mut tasks, mut bytes) = (Vec::with_capacity(queued.len()), 0);
        while bytes < WRITE_BYTES_MAX
            && let Ok(task) = queued.try_recv()
        {
            bytes += size(&task);
            tasks.push(*task);
        }
        if tasks.is_empty() {
            return false;
        }
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.write(&tasks);
        for task in tasks {
            let LogTask::Append { shard, append } = task else { continue };
            // Raft repeats votes and acknowledgements that are dropped.
            self.outbound.raft(shard, append.messages.into_iter());
            (self.persisted)(shard, append.number).into_iter().for_each(&mut *wake);
        }
        self.outbound.flush();
        self.disk.wrote(bytes as u64);
        true
    }

    fn write(&self, tasks: &[LogTask]) {
        let start = self.clock.read();
        self.disk.pulse.begin(start.mono_ms);
        if tasks.iter().any(|task| matches!(task, LogTask::Append { append, .. } if append.must_sync())) {
            self.times.lock().begin(start.mono_ms);
        }
        if let Err(error) = write(&self.log, tasks) {
            tracing::error!(%error, "cannot write the log; stopping the node because its data on disk may be incomplete");
            moso_store::presence::end_after(&error);
        }
        self.disk.pulse.end();
        let took_us = self.clock.mono_us() - start.mono_us;
        self.times.lock().end(start.mono_ms + took_us / 1_000);
        self.write_time.record(took_us as f64 / 1e6);
        let usual = self.usual_us.load(Ordering::Relaxed);
        self.usual_us.store((usual * 15 + took_us / slowdown()) / 16, Ordering::Relaxed);
    }
}

fn size(task: &LogTask) -> usize {
    match task {
        LogTask::Append { append, .. } => append.entries.iter().map(|e| e.data.len() + 64).sum(),
        LogTask::Cut { .. } | LogTask::Remove { .. } => 0,
    }
}

/// Splits the tasks at removals: later appends may belong to a new replica of the same shard, and must be written
/// afterwards.
fn write(log: &SegmentLog, tasks: &[LogTask]) -> Result<(), moso_base::error::Error> {
    for part in tasks.split_inclusive(|task| matches!(task, LogTask::Remove { .. })) {
        write_part(log, part)?;
    }
    Ok(())
}

fn write_part(log: &SegmentLog, tasks: &[LogTask]) -> Result<(), moso_base::error::Error> {
    let batch: Vec<ShardAppend<'_>> = tasks
        .iter()
        .filter_map(|task| match task {
            LogTask::Append { shard, append } if append.must_sync() => Some(ShardAppend {
                shard: *shard,
                entries: &append.entries,
                hard_state: append.hard_state.as_ref(),
                truncate_suffix_from: None,
                restart: append.restart.map(|at| (at.index, at.term)),
            }),
            _ => None,
        })
        .collect();
    if !batch.is_empty() {
        log.append(&batch)?;
    }
    for task in tasks {
        match *task {
            LogTask::Cut { shard, index, term } => log.truncate_prefix(shard, index, term)?,
            LogTask::Remove { shard } => log.remove(shard)?,
            LogTask::Append { .. } => {}
        }
    }
    Ok(())
}
