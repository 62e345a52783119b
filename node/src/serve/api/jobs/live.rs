//! Counts live jobs of all shards, by queue, share and owner.

use super::JobsApi;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use crate::shards::calls::{By, CountLive, Counts, Group};
use futures::{StreamExt as _, stream};
use moso_proto::{setting, v1};
use moso_queue::Fault;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Maximum shards queried concurrently.
const SHARDS: usize = 8;
/// Maximum rows in a reply.
const ROWS_MAX: usize = 10_000;

impl JobsApi {
    pub(super) async fn live(&self, request: v1::CountRequest) -> Result<v1::CountReply, Fault> {
        let by = By { queue: request.by_queue, share: request.by_share, owner: request.by_owner };
        let selector = request.selector.unwrap_or_default();
        if !(selector.jobs.is_empty() && selector.tasks.is_empty() && selector.states.is_empty()) {
            return Err(invalid(
                "live jobs can be counted by queue, owner, group, share and label, not by ID or state",
            ));
        }
        let scope = self.scope(&selector, Of::Jobs).await?;
        let meta = self.meta();
        let ask = async |(shard, filter)| self.router.query(shard, &CountLive { filter, by }).await;
        let mut answers = stream::iter(scope.filters).map(ask).buffer_unordered(SHARDS);
        let mut groups: BTreeMap<Group, Counts> = BTreeMap::new();
        while let Some(answer) = answers.next().await {
            for (group, counts) in answer? {
                *groups.entry(group).or_default() += counts;
            }
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_key(|(_, Counts { waiting, ready, running, .. })| Reverse(waiting + ready + running));
        let counts = groups.into_iter().take(ROWS_MAX).map(|((queue, share, owner), counts)| {
            let Counts { waiting, ready, running, cores, gpus } = counts;
            let gpu_cores = gpus.saturating_mul(meta.setting(&setting::CORES_PER_GPU));
            let queue = meta.queue_by_id(queue).map(|queue| queue.name.clone()).unwrap_or_default();
            let share = meta.share_by_id(share).map(|share| share.name.clone()).unwrap_or_default();
            v1::LiveCount { queue, owner: owner.to_string(), share, waiting, ready, running, cores, gpus, gpu_cores }
        });
        Ok(v1::CountReply { counts: counts.collect() })
    }
}
