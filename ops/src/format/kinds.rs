//! The counts by kind that are shown with a queue.

use moso_client::Client;
use moso_proto::v1::KindCounts;
use std::time::Duration;

/// Somewhat more than a node spends on counting.
const PATIENCE: Duration = Duration::from_secs(7);

/// The rest of a queue is worth showing even during an outage, so a failure only makes this incomplete.
pub async fn count(client: &Client, queue: &str) -> KindCounts {
    let incomplete = match tokio::time::timeout(PATIENCE, client.count_kinds(queue)).await {
        Ok(Ok(counts)) => return counts,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("not all shards answered within {PATIENCE:?}"),
    };
    KindCounts { incomplete, ..KindCounts::default() }
}
