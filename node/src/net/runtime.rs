//! An event loop: a thread that runs tasks, and between them short blocking calls such as a sync of the log. Handing
//! such a call to another thread costs two wake-ups, which is more than the call itself.
//!
//! If a call hangs, a standby thread runs the tasks until it returns. So a node whose disk hangs still answers.
//!
//! A thread that is short of time leaves all syncs to the log writer, and so does a busy node without peers.

use crossbeam::channel::{Receiver, Sender, bounded};
use futures::task::AtomicWaker;
use moso_base::error::Error;
use moso_base::supervisor::EssentialThread;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

/// Maximum wait for tasks when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A blocking call counts as hanging after this time.
const HANGS_AFTER: Duration = Duration::from_millis(20);
/// How often the standby thread checks for a hanging call, while there are calls.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Tasks that run before sockets and timers are polled again. A task that yields waits for as many, so the requests of
/// one read reach the log together.
const TASKS_PER_POLL: u32 = 1_024;
/// Stack size, the same as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Returns the tasks to wake. From within the runtime that needs no system call.
type Call = Box<dyn FnOnce() -> Vec<Waker> + Send>;

/// The call in progress, for the standby thread.
#[derive(Default)]
struct Progress {
    began: Mutex<Option<Instant>>,
    standby: AtomicWaker,
}

impl Progress {
    fn during<T>(&self, call: impl FnOnce() -> T) -> T {
        *self.began.lock() = Some(Instant::now());
        let result = call();
        *self.began.lock() = None;
        self.standby.wake();
        result
    }

    async fn ended(&self, began: Instant) {
        poll_fn(|context| {
            self.standby.register(context.waker());
            if *self.began.lock() == Some(began) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }
}

/// Dropping it ends the loop, without waiting for its tasks.
pub struct EventLoop {
    handle: Handle,
    blocking: Blocking,
    stop: oneshot::Sender<()>,
    thread: std::thread::JoinHandle<()>,
}

/// Makes blocking calls on the thread of an [`EventLoop`].
#[derive(Clone)]
pub struct Blocking(mpsc::Sender<Call>);

impl Blocking {
    /// Makes the call after the tasks that are ready have run. `false`: another call is waiting, or the loop has ended.
    pub fn call(&self, call: impl FnOnce() -> Vec<Waker> + Send + 'static) -> bool {
        self.0.try_send(Box::new(call)).is_ok()
    }
}

impl EventLoop {
    pub fn start(name: &str) -> Result<EventLoop, Error> {
        Self::spawn(name).map_err(|source| Error::io(format!("starting the thread {name}"), source))
    }

    fn spawn(name: &str) -> std::io::Result<EventLoop> {
        let runtime = Arc::new(Builder::new_current_thread().event_interval(TASKS_PER_POLL).enable_all().build()?);
        let handle = runtime.handle().clone();
        let (blocking, calls) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let progress = Arc::new(Progress::default());
        let watched = progress.clone();
        let (alert, alerts) = bounded(1);
        let shared = runtime.clone();
        let standby = std::thread::Builder::new().name("standby".into()).stack_size(STACK_BYTES);
        let standby = standby.spawn(move || {
            let _guard = EssentialThread("standby event loop");
            stand_by(&shared, &alerts, &watched);
        })?;
        let thread = std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(move || {
            let _guard = EssentialThread("event loop");
            run(&runtime, calls, stopped, alert, &progress);
            standby.thread().unpark();
            let _ = standby.join();
            if let Some(runtime) = Arc::into_inner(runtime) {
                runtime.shutdown_timeout(STOP_TIMEOUT);
            }
        })?;
        Ok(EventLoop { handle, blocking: Blocking(blocking), stop, thread })
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    pub fn blocking(&self) -> Blocking {
        self.blocking.clone()
    }

    /// Ends all tasks and waits for them. They hold stores, and if those are still open when the process ends, RocksDB
    /// aborts it.
    pub async fn stop(self) {
        drop(self.stop);
        let _ = tokio::task::spawn_blocking(move || self.thread.join()).await;
    }
}

/// Runs tasks and calls. The runtime is free during a call, which lets the standby thread take it.
fn run(
    runtime: &Runtime,
    mut calls: mpsc::Receiver<Call>,
    mut stopped: oneshot::Receiver<()>,
    alert: Sender<()>,
    progress: &Progress,
) {
    let mut next = async |woken: Vec<Waker>| {
        woken.into_iter().for_each(Waker::wake);
        let call = tokio::select! {
            biased;
            call = calls.recv() => call,
            _ = &mut stopped => None,
        };
        // Connections that have put off a flush must not wait for the call.
        tokio::task::yield_now().await;
        call
    };
    let mut woken = Vec::new();
    while let Some(call) = runtime.block_on(next(woken)) {
        woken = progress.during(|| {
            let _ = alert.try_send(());
            call()
        });
    }
}

fn stand_by(runtime: &Runtime, alerts: &Receiver<()>, progress: &Progress) {
    loop {
        let current = *progress.began.lock();
        match current {
            Some(since) if since.elapsed() >= HANGS_AFTER => runtime.block_on(progress.ended(since)),
            None if alerts.recv().is_err() => return,
            _ => std::thread::park_timeout(CHECK_EVERY),
        }
    }
}

/// Runs `make` in the context of a runtime, so that tasks which it spawns run there.
pub fn within<T>(runtime: &Handle, make: impl FnOnce() -> T) -> T {
    let _entered = runtime.enter();
    make()
}

/// Maximum connections that wait to be accepted; the system may allow fewer (`net.core.somaxconn`). When another node
/// fails, thousands of workers connect at once, and each that does not fit waits a second or more.
const BACKLOG: u32 = 16_384;

/// Binds a port that `runtime` serves.
pub async fn listen(runtime: &Handle, what: &str, address: &str) -> Result<TcpListener, Error> {
    let failed = |source| Error::io(format!("listening on {what} address {address}"), source);
    let mut error = std::io::Error::new(std::io::ErrorKind::NotFound, "the host has no address");
    for address in tokio::net::lookup_host(address).await.map_err(failed)? {
        match within(runtime, || bind(address)) {
            Ok(listener) => return Ok(listener),
            Err(refused) => error = refused,
        }
    }
    Err(failed(error))
}

fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn more_connections_wait_than_the_default_backlog_allows() {
        let listener = listen(&Handle::current(), "the test's", "127.0.0.1:0").await.unwrap();
        let allowed: usize = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap().trim().parse().unwrap();
        let connect =
            |_| std::net::TcpStream::connect_timeout(&listener.local_addr().unwrap(), Duration::from_secs(30));
        (0..allowed.min(300)).map(connect).collect::<Result<Vec<_>, _>>().unwrap();
    }

    #[tokio::test]
    async fn tasks_and_timers_go_on_while_a_call_hangs() {
        let events = EventLoop::start("events").unwrap();
        let thread = || std::thread::current().name().unwrap().to_owned();
        for _ in 0..3 {
            let ((begin, begun), (release, released)) = (oneshot::channel(), bounded::<()>(0));
            assert!(events.blocking().call(move || {
                begin.send(thread()).unwrap();
                released.recv().unwrap();
                Vec::new()
            }));
            assert_eq!(begun.await.unwrap(), "events");
            let task = events.handle().spawn(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                thread()
            });
            assert_eq!(task.await.unwrap(), "standby");
            release.send(()).unwrap();
            while events.handle().spawn(async move { thread() }).await.unwrap() != "events" {}
        }
        let held = Arc::new(());
        let moved = held.clone();
        events.handle().spawn(async move { (moved, std::future::pending::<()>().await) });
        events.stop().await;
        assert_eq!(Arc::strong_count(&held), 1, "tasks have ended");
    }
}
