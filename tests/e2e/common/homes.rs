//! Moves the homes of queues.

use super::{Cluster, eventually, until};
use moso_client::Code;
use moso_client::proto::homes::{Homes, NAME, Range};
use moso_client::proto::object::kind;

impl Cluster {
    /// Waits until no range is being handed over. Returns the table of homes and its version.
    pub async fn settled_homes(&self) -> (Homes, u64) {
        eventually("the handover is complete", async || {
            let found = self.client.find_object::<Homes>(kind::HOMES, NAME).await.unwrap();
            found.filter(|(homes, _)| homes.handover.is_none())
        })
        .await
    }

    /// Makes a shard the home of these positions, and waits until it serves them.
    pub async fn move_home(&self, range: Range, to: u16) {
        until("the range has moved", async || {
            let (homes, version) = self.settled_homes().await;
            // Each move takes positions from only one home.
            let part = homes
                .iter()
                .filter(|(_, shard)| *shard != to)
                .map(|(own, _)| Range { first: own.first.max(range.first), last: own.last.min(range.last) })
                .find(|part| part.first <= part.last);
            let Some(part) = part else { return true };
            let moved = homes.moved(part, to).unwrap();
            // The cluster may have begun a move of its own.
            if let Err(error) = self.client.put_object(kind::HOMES, NAME, &moved, Some(version)).await {
                assert_eq!(error.code(), Some(Code::VersionMismatch), "{error}");
            }
            false
        })
        .await;
    }

    /// Divides a queue evenly among these shards.
    pub async fn set_homes(&self, queue: &str, shards: &[u16]) {
        let whole = Range::of_queue(queue);
        let size = (whole.last - whole.first + 1) / shards.len() as u32;
        for (nth, &shard) in shards.iter().enumerate() {
            self.move_home(Range { first: whole.first + nth as u32 * size, ..whole }, shard).await;
        }
    }
}
