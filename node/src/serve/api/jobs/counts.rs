//! Counts the jobs of all shards by queue, kind, share and owner.

use super::JobsApi;
use crate::local_shards::calls::CountJobs;
use crate::serve::api::selector::Of;
use crate::serve::status::invalid;
use futures::{StreamExt as _, stream};
use moso_proto::{Code, JobStage, setting, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Filter;
use moso_queue::leader::select::counts::{By, Counts, Group, Rows};
use moso_queue::meta::MetaView;
use std::cmp::Reverse;

/// Maximum shards queried concurrently.
const SHARDS: usize = 8;
/// Maximum rows in a reply, which then has about 10 MB.
const ROWS_MAX: usize = 100_000;

pub(super) const NOT_INDEXED: &str =
    "jobs that failed before the upgrade are still being indexed: try again in a few minutes";

impl JobsApi {
    pub(super) async fn count(&self, who: &Principal, request: v1::CountRequest) -> Result<v1::CountReply, Fault> {
        let v1::CountRequest { selector, by_queue, by_owner, by_share, by_kind, unsuccessful } = request;
        let by = By { queue: by_queue, share: by_share, owner: by_owner, kind: by_kind };
        let Some(selector) = self.resolve(who, selector.unwrap_or_default()).await? else {
            return Ok(Default::default());
        };
        let scope = self.scope_of(&selector, Of::Jobs, who).await?;
        scope.filters.values().try_for_each(|filter| check(filter, by, unsuccessful))?;
        let ask = async |(shard, filter)| self.router.query(shard, &CountJobs { filter, by, unsuccessful }).await;
        let mut answers = stream::iter(scope.filters).map(ask).buffer_unordered(SHARDS);
        let (mut rows, mut is_indexed) = (Rows::new(), true);
        while let Some(answer) = answers.next().await {
            let answer = answer?;
            is_indexed &= answer.is_indexed;
            answer.rows.into_iter().for_each(|(group, counts)| *rows.entry(group).or_default() += counts);
            if rows.len() > ROWS_MAX {
                let text =
                    format!("the counts have more than {ROWS_MAX} rows: select a queue, or group by fewer fields");
                return Err(Fault::new(Code::TooLarge, text));
            }
        }
        let meta = self.meta();
        let mut counts: Vec<_> = rows.iter().map(|(group, counts)| row(group, counts, &meta)).collect();
        counts.sort_by_key(|count| Reverse(count.live()));
        Ok(v1::CountReply { counts, incomplete: if is_indexed { String::new() } else { NOT_INDEXED.into() } })
    }
}

/// Refuses what the counters cannot tell.
fn check(filter: &Filter, by: By, unsuccessful: bool) -> Result<(), Fault> {
    if filter.by_id || !filter.states.is_empty() || filter.failure.is_some() || filter.ending.is_some() {
        return Err(invalid(
            "jobs can be counted by queue, kind, owner, group, share and label, but not by other conditions: list them instead",
        ));
    }
    let names_account =
        filter.share.is_some() || [&filter.owner, &filter.group, &filter.label].iter().any(|name| !name.is_empty());
    if unsuccessful && (by.owner || by.share || names_account) {
        return Err(invalid("unsuccessful jobs can be counted only by queue and kind: list them instead"));
    }
    Ok(())
}

fn row(group: &Group, counts: &Counts, meta: &MetaView) -> v1::LiveCount {
    v1::LiveCount {
        queue: meta.queue_by_id(group.queue).map(|queue| queue.name.clone()).unwrap_or_default(),
        owner: group.owner.to_string(),
        share: meta.share_by_id(group.share).map(|share| share.name.clone()).unwrap_or_default(),
        kind: group.kind.to_string(),
        scheduled: counts.of(JobStage::Scheduled),
        retrying: counts.of(JobStage::Retrying),
        waiting: counts.of(JobStage::Waiting),
        held: counts.of(JobStage::Held),
        ready: counts.of(JobStage::Ready),
        running: counts.of(JobStage::Running),
        failed: counts.of(JobStage::Failed),
        cancelled: counts.of(JobStage::Cancelled),
        closed: counts.of(JobStage::Closed),
        cores: counts.cores,
        gpus: counts.gpus,
        gpu_cores: counts.gpus.saturating_mul(meta.setting(&setting::CORES_PER_GPU)),
        limited: counts.limited,
        oldest_ms: counts.oldest_ms.unwrap_or(0),
    }
}
