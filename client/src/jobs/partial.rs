//! Lists that leave out the shards without a leader.

use crate::client::Client;
use moso_proto::{META_MISSING_SHARDS, META_PARTIAL};
use tonic::{Request, Response};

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

    pub(crate) fn allow_partial<T>(&self, mut call: Request<T>) -> Request<T> {
        if self.missing.is_some() {
            call.metadata_mut().insert(META_PARTIAL, 1.into());
        }
        call
    }

    pub(crate) fn note_missing<T>(&self, page: &Response<T>) {
        let told = page.metadata().get(META_MISSING_SHARDS).and_then(|shards| shards.to_str().ok());
        if let (Some(told), Some(Ok(mut missing))) = (told, self.missing.as_ref().map(|shards| shards.lock())) {
            missing.extend(told.split(',').filter_map(|shard| shard.parse::<u16>().ok()));
        }
    }
}
