//! Waiting for work that may be slow, but must not be waited for if it cannot advance.

use std::pin::pin;
use std::time::Duration;

/// Runs `work`, and asks after each `interval` whether it still `may_advance`. `None`: it may not, and was dropped.
///
/// A fixed timeout in a loop would instead restart, for ever, work that always takes a little longer.
pub async fn wait_while<T>(
    interval: Duration,
    may_advance: impl Fn() -> bool,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = pin!(work);
    loop {
        match tokio::time::timeout(interval, &mut work).await {
            Ok(done) => return Some(done),
            Err(_) if may_advance() => {}
            Err(_) => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn slow_work_ends_and_hopeless_work_is_dropped() {
        assert_eq!(wait_while(INTERVAL, || true, tokio::time::sleep(20 * INTERVAL)).await, Some(()));
        assert_eq!(wait_while(INTERVAL, || false, std::future::pending::<()>()).await, None);
    }
}
