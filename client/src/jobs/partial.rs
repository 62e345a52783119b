//! Lists that leave out the shards without a leader.

use crate::client::Client;

impl Client {
    /// A clone whose lists of jobs and tasks leave out the shards that have no leader, instead of failing. Check
    /// [`missing_shards`](Self::missing_shards) after reading them.
    pub fn with_partial_lists(&self) -> Client {
        let mut client = self.clone();
        client.missing = Some(Default::default());
        client
    }

    /// The shards that any list has left out since [`with_partial_lists`](Self::with_partial_lists) made this client.
    pub fn missing_shards(&self) -> Vec<u16> {
        self.missing.iter().flat_map(|shards| shards.lock()).flat_map(|shards| shards.clone()).collect()
    }

    pub(crate) fn note_missing(&self, shards: &[u32]) {
        if let Some(Ok(mut missing)) = self.missing.as_ref().map(|shards| shards.lock()) {
            missing.extend(shards.iter().filter_map(|&shard| u16::try_from(shard).ok()));
        }
    }
}
