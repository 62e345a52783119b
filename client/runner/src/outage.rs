//! Keeps a job from doing harm while its lease is unconfirmed, when another attempt may be running elsewhere.

use crate::process::suspension::Suspension;
use moso_client::Job;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::task::Poll;

/// Waits until the lease is confirmed. Returns `false` if the job must stop at once instead.
pub async fn may_go_on(job: &Job) -> bool {
    tokio::select! {
        biased;
        _ = job.stopped_at_once() => false,
        () = job.confirmed() => true,
    }
}

/// Like [`may_go_on`], for a thread of the runtime's blocking pool.
pub fn may_go_on_blocking(job: &Job) -> bool {
    tokio::runtime::Handle::current().block_on(may_go_on(job))
}

/// Does work only while the lease is confirmed. Otherwise the work is dropped, and begun again later. The caller must
/// also wait for the job's stop.
pub async fn while_confirmed<F: Future>(job: &Job, begin: impl Fn() -> F) -> F::Output {
    loop {
        job.confirmed().await;
        let mut work = pin!(begin());
        // If this process was stopped, the work's sockets may be ready before the timer below has fired.
        let checked =
            poll_fn(|cx| if job.is_confirmed() { work.as_mut().poll(cx).map(Some) } else { Poll::Ready(None) });
        tokio::select! {
            output = checked => if let Some(output) = output {
                return output;
            },
            () = job.unconfirmed() => {}
        }
    }
}

/// Suspends the job's processes whenever its lease is unconfirmed.
pub async fn suspend_when_unconfirmed(job: &Job, suspension: &Suspension) -> Infallible {
    // A job that runs only once cannot meet another attempt, and one without a grace period is stopped instead.
    if job.runs_once() || job.allows_overlap() || job.outage_grace().is_zero() {
        pending::<()>().await;
    }
    loop {
        job.unconfirmed().await;
        if job.stop().is_some() {
            pending::<()>().await;
        }
        tracing::warn!("job {} is suspended until the cluster confirms its lease", job.id);
        suspension.set(true);
        job.confirmed().await;
        tracing::warn!("job {} has resumed", job.id);
        suspension.set(false);
    }
}
