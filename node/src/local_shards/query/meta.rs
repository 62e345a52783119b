//! Queries to the meta group led here, confirmed by a quorum.

use crate::local_shards::calls::MetaQueryCall;
use crate::local_shards::local::{LocalShards, QUERY_TIMEOUT, in_time};
use crate::shared_state::request::{ConfirmedState, Request};
use moso_queue::Fault;
use moso_queue::meta::{AuditEntry, Object};
use moso_shard::objects::Objects;
use tokio::sync::oneshot;

/// Wraps an entry of the audit log in an object.
fn audited(entry: &AuditEntry) -> Object {
    Object {
        kind: "audit".to_owned(),
        name: String::new(),
        version: entry.seq,
        json: serde_json::to_string(&entry.event).expect("texts and a number are JSON"),
        author: entry.event.actor.clone(),
        time_ms: entry.time_ms,
        id: 0,
    }
}

pub async fn run_meta(local: &LocalShards, query: MetaQueryCall) -> Result<Vec<Object>, Fault> {
    let (send, answer) = oneshot::channel();
    let run = Box::new(move |snapshot: Option<ConfirmedState<'_, Objects>>| {
        let _ = send.send(snapshot.map(|ConfirmedState { machine, .. }| match &query {
            MetaQueryCall::Get { kind, name } => machine.get(kind, name).cloned().into_iter().collect(),
            MetaQueryCall::List { kind } => machine.list(kind).cloned().collect::<Vec<_>>(),
            MetaQueryCall::History { kind, name } => machine.history(kind, name).into_iter().cloned().collect(),
            MetaQueryCall::Audit { since_ms, user, before, limit } => {
                let wanted = |entry: &&AuditEntry| user.is_empty() || entry.event.actor == *user;
                let entries = machine.audit().skip_while(|entry| *before > 0 && entry.seq >= *before);
                let entries = entries.take_while(|entry| entry.time_ms >= *since_ms).filter(wanted);
                entries.take(*limit).map(audited).collect()
            }
        }));
    });
    local.meta_request(Request::Query(run))?;
    in_time(answer, QUERY_TIMEOUT, 0).await?.ok_or_else(|| Fault::not_leader(0))
}
