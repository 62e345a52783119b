//! Pools of queues, which are created when somebody first submits to them, and deleted once no task needs them.

use crate::coordination::router::Router;
use crate::local_shards::calls::{MetaQueryCall, QueuesInUse};
use moso_proto::object::kind;
use moso_proto::pool::{Patterns, is_pool, name_of};
use moso_proto::{Code, setting};
use moso_queue::Fault;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::meta::{MetaCommand, Object};
use std::collections::BTreeSet;

/// Maximum pools in a cluster, because each lease request looks at all pools of its queue.
const POOLS_MAX: usize = 1_000;
/// Maximum queues listed in an error message.
const NAMES_MAX: usize = 20;

/// The author of the pools that no operator has touched.
const AUTHOR: &str = "moso";

impl Router {
    /// Creates the pool with this name if there is none. Does nothing for the name of a queue.
    pub async fn make_pool(&self, name: &str) -> Result<(), Fault> {
        let meta = self.node_state.meta.load_full();
        let known = |name| meta.queue(name).is_some_and(|pool| meta.queues_of(pool.id).next().is_some());
        if !is_pool(name) || name.len() > NAME_BYTES_MAX || known(name) {
            return Ok(());
        }
        // This node may not have heard of new queues yet.
        let objects = self.meta_query(&MetaQueryCall::List { kind: kind::QUEUE.into() }).await?;
        let names = objects.iter().filter(|object| !object.json.is_empty()).map(|object| object.name.as_str());
        let (pools, queues): (Vec<&str>, Vec<&str>) = names.partition(|name| is_pool(name));
        let name = name_of(name);
        if let Some(pattern) = without_queue(&name, &queues) {
            let shown = queues[..queues.len().min(NAMES_MAX)].join(", ");
            let more = if queues.len() > NAMES_MAX { " and others" } else { "" };
            return Err(Fault::new(
                Code::NotFound,
                format!("no queue matches {pattern:?}; available queues: {shown}{more}"),
            ));
        }
        if pools.contains(&&*name) {
            return Ok(());
        }
        if pools.len() >= POOLS_MAX {
            let text = format!(
                "the limit of {POOLS_MAX} different queue lists has been reached: use an existing list, \
                     such as *, or specify a single queue"
            );
            return Err(Fault::new(Code::TooLarge, text));
        }
        let put = MetaCommand::Put {
            kind: kind::QUEUE.to_owned(),
            name: name.into_owned(),
            json: "{}".to_owned(),
            expected_version: Some(0),
            author: AUTHOR.to_owned(),
        };
        match self.meta_command(put.encode().into()).await {
            Err(fault) if fault.code != Code::VersionMismatch => Err(fault),
            // Success, or another request has just created the pool.
            _ => Ok(()),
        }
    }

    /// Deletes the pools that moso has made, and in which no task has been live for `kept_ms`.
    pub async fn sweep_pools(&self, kept_ms: u64) -> Result<(), Fault> {
        let since_ms = self.node_state.clock.wall_ms().saturating_sub(kept_ms);
        let level = MetaQueryCall::Get { kind: kind::SETTING.into(), name: setting::FEATURE_LEVEL.name.into() };
        // Before its upgrade, a shard may not have noted which queues were used.
        if self.meta_query(&level).await?.iter().any(|level| level.time_ms >= since_ms) {
            return Ok(());
        }
        let mut pools = self.meta_query(&MetaQueryCall::List { kind: kind::QUEUE.into() }).await?;
        pools.retain(|pool| is_pool(&pool.name) && pool.author == AUTHOR && pool.time_ms < since_ms);
        let call = QueuesInUse { since_ms };
        for slot in self.node_state.shards.iter() {
            if !pools.is_empty() {
                let used: BTreeSet<u32> = self.query(slot.shard, &call).await?;
                pools.retain(|pool| !used.contains(&pool.id));
            }
        }
        for Object { kind, name, version, author, .. } in pools {
            let delete = MetaCommand::Delete { kind, name, expected_version: Some(version), author };
            self.meta_command(delete.encode().into()).await?;
        }
        Ok(())
    }
}

/// The first pattern that matches no queue, or the whole name if it excludes all that the others match.
fn without_queue<'a>(pool: &'a str, queues: &[&str]) -> Option<&'a str> {
    let wanted = pool.split(',').filter(|part| !part.starts_with('!'));
    wanted.chain([pool]).find(|part| {
        let patterns = Patterns::new(part);
        !queues.iter().any(|queue| patterns.have(queue))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_that_matches_nothing_is_named() {
        for (pool, found) in [
            ("CERN*,BNL", None),
            ("CERN*,BNX,RAL", Some("BNX")),
            ("*", None),
            ("BNL,!B*", Some("BNL,!B*")),
            ("!*", Some("!*")),
        ] {
            assert_eq!(without_queue(pool, &["CERN_1", "BNL"]), found, "{pool}");
        }
    }
}
