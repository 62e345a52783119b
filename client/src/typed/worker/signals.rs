//! Shuts a worker down on Ctrl-C and SIGTERM.

use crate::worker::WorkerHandle;
use futures::{Stream, StreamExt as _};
use std::io;

/// The exit code by which shells recognise an interrupted program.
const INTERRUPTED: i32 = 130;

/// Installs the signal handlers, and returns the future that reacts to them.
pub(super) fn listen(worker: WorkerHandle) -> io::Result<impl Future<Output = ()>> {
    let mut signals = signals()?;
    Ok(async move {
        signals.next().await;
        tracing::info!("shutting down after the running jobs; repeat the signal to cancel them");
        worker.drain();
        signals.next().await;
        worker.abort();
        if signals.next().await.is_some() {
            std::process::exit(INTERRUPTED);
        }
    })
}

#[cfg(unix)]
fn signals() -> io::Result<impl Stream<Item = ()> + Unpin> {
    use tokio::signal::unix::{SignalKind, signal};
    let stream = |kind| signal(kind).map(|mut signal| futures::stream::poll_fn(move |cx| signal.poll_recv(cx)));
    Ok(futures::stream::select(stream(SignalKind::interrupt())?, stream(SignalKind::terminate())?))
}

#[cfg(windows)]
fn signals() -> io::Result<impl Stream<Item = ()> + Unpin> {
    tokio::signal::windows::ctrl_c().map(|mut signal| futures::stream::poll_fn(move |cx| signal.poll_recv(cx)))
}
