//! Gives up on a handler that does not stop when it is told to.

use super::signal::Signal;
use std::time::Duration;

/// Runs `work` until it completes, or until `grace` has passed since the job was told to stop at once.
pub(crate) async fn unless_stopped<T>(
    signal: &Signal,
    grace: Duration,
    work: impl Future<Output = T> + Unpin,
) -> Option<T> {
    let overdue = async {
        signal.wait_for(|state| state.at_once()).await;
        tokio::time::sleep(grace).await;
    };
    tokio::select! {
        // Work that completes in its first poll then registers no waker.
        biased;
        output = work => Some(output),
        () = overdue => None,
    }
}
