//! The counts by kind that are shown with a queue.

use moso_client::Client;
use moso_proto::v1::LiveCount;
use serde::Serialize;
use std::time::Duration;

/// How long a shard without a leader may delay the rest of what is shown.
const PATIENCE: Duration = Duration::from_secs(7);

#[derive(Clone, Debug, Default, Serialize)]
pub struct KindCounts {
    pub kinds: Vec<LiveCount>,
    /// Why jobs are missing from the counts. Empty: none are.
    pub incomplete: String,
}

/// The rest of a queue is worth showing even during an outage, so a failure only makes this incomplete.
pub async fn count(client: &Client, queue: &str) -> KindCounts {
    let incomplete = match tokio::time::timeout(PATIENCE, client.count_kinds(queue)).await {
        Ok(Ok(reply)) => return KindCounts { kinds: reply.counts, incomplete: reply.incomplete },
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("not all shards answered within {PATIENCE:?}"),
    };
    KindCounts { incomplete, ..KindCounts::default() }
}
