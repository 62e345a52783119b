//! Waits for the shards that answer one lease request.

use futures::FutureExt as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long leased jobs wait for slower shards. It is far below the shortest lease, but above the stalls of a healthy
/// shard, because its late leases go back and leave a gap in their jobs' attempt numbers.
pub const STRAGGLER_WAIT: Duration = Duration::from_secs(2);

/// Returns the answers in order. Calls that are still open `wait` after the first answer with jobs are dropped.
pub async fn gather<F: Future>(
    mut calls: Vec<F>,
    has_jobs: fn(&F::Output) -> bool,
    wait: Duration,
) -> Vec<Option<F::Output>> {
    if calls.len() == 1 {
        return vec![Some(calls.remove(0).await)];
    }
    let (mut open, mut answers, mut deadline) = (FuturesUnordered::new(), Vec::new(), None);
    for (at, call) in calls.into_iter().enumerate() {
        open.push(call.map(move |answer| (at, answer)));
        answers.push(None);
    }
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, open.next()).await.unwrap_or(None),
            None => open.next().await,
        };
        let Some((at, answer)) = next else { return answers };
        deadline = deadline.or_else(|| has_jobs(&answer).then(|| Instant::now() + wait));
        answers[at] = Some(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_answer_with_jobs_ends_the_wait_for_a_stalled_shard() {
        let shard = |(seconds, jobs): (u64, u32)| tokio::time::sleep(Duration::from_secs(seconds)).map(move |()| jobs);
        let shards = [(15, 1), (0, 0), (6, 2), (5, 3)].map(shard).into();
        assert_eq!(gather(shards, |jobs| *jobs > 0, STRAGGLER_WAIT).await, [None, Some(0), Some(2), Some(3)]);
    }
}
