//! The queues as sites with storages in Rucio.

use moso_proto::object::{Queue, QueueState};
use moso_proto::pool::is_pool;
use moso_rucio::near::{self, Site};
use std::time::SystemTime;

/// The queues of a pool, or a single queue, with their storages.
pub(crate) fn of(queues: &[(String, Queue)], pool: &str) -> Vec<Site> {
    let now_ms = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
    let site = |(name, queue): &(String, Queue)| {
        let is_open =
            matches!(queue.state, QueueState::Online | QueueState::Standby) || (1..=now_ms).contains(&queue.until_ms);
        Site::new(name, queue, [], is_open)
    };
    near::in_pool(queues.iter().filter(|(name, _)| !is_pool(name)).map(site), pool)
}
