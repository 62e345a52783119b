//! Lists without the shards that have no leader, for callers who ask for that.

use crate::node_state::health::HealthState;
use moso_proto::{META_MISSING_SHARDS, META_PARTIAL};
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Request, Response};

/// The shards that a list leaves out.
#[derive(Default)]
pub struct Missing(BTreeSet<u16>);

impl Missing {
    pub fn allowed_by<T>(request: &Request<T>, health_state: &HealthState) -> Missing {
        match request.metadata().contains_key(META_PARTIAL) {
            true => Missing(health_state.outlook().health.leaderless.clone()),
            false => Missing::default(),
        }
    }

    /// Removes these shards from those that a list needs, and forgets the ones that it does not need.
    pub fn take_from<T>(&mut self, needed: &mut BTreeMap<u16, T>) {
        self.0.retain(|shard| needed.remove(shard).is_some());
    }

    pub fn add_to<T>(&self, mut reply: Response<T>) -> Response<T> {
        let shards: Vec<String> = self.0.iter().map(u16::to_string).collect();
        if !shards.is_empty() {
            reply
                .metadata_mut()
                .insert(META_MISSING_SHARDS, shards.join(",").parse().expect("digits and commas are ASCII"));
        }
        reply
    }
}
