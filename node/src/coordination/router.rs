//! Sends requests to the leaders of their shards, on this node or another. While a shard has no leader, requests that
//! are safe to repeat are retried until they time out.

mod heartbeats;
mod results;

use crate::local_shards::calls::{MetaQueryCall, Propose, ProposeAll, ProposeMeta, ProposeResult, Read, Write};
use crate::local_shards::local::{COMMAND_TIMEOUT, LocalShards, QUERY_TIMEOUT};
use crate::local_shards::query::{self, ShardCall};
use crate::model::lease;
use crate::model::rpc::{Call, decode_fault};
use crate::net::peer::{CallError, Peers};
use crate::shared_state::NodeState;
use crate::shared_state::names::BEHIND_MAX;
use bytes::Bytes;
use moso_migrate::Migration;
use moso_proto::Code;
use moso_proto::object::kind;
use moso_proto::pool::name_of;
use moso_queue::Fault;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::dispatch::caps::{QuotaCall, ShardQuota};
use moso_queue::meta::growth::{self, Growth};
use moso_queue::meta::{MetaView, Object};
use moso_queue::records::command::{Command, JobResult, Reply};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

pub use moso_queue::leader::admission::unknown;

/// Timeout of a call to another node.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between retries while a shard has no leader.
const PAUSE: Duration = Duration::from_millis(25);
/// Maximum number of tries of a change while others interfere.
const CONFLICTS_MAX: u64 = 100;

pub struct Router {
    pub node_state: Arc<NodeState>,
    pub local: Arc<LocalShards>,
    pub peers: Arc<Peers>,
    pub migration: Arc<Migration>,
}

/// Takes back the promise of [`Code::Busy`] that nothing was stored, also for each of several submissions.
fn in_doubt(mut outcome: Result<Reply, Fault>) -> Result<Reply, Fault> {
    let doubt = |code: &mut Code| *code = if *code == Code::Busy { Code::Unavailable } else { *code };
    match &mut outcome {
        Err(fault) => doubt(&mut fault.code),
        Ok(Reply::Each(replies)) => {
            for reply in replies {
                if let Reply::Refused(refusal) = reply {
                    doubt(&mut refusal.code);
                }
            }
        }
        Ok(_) => {}
    }
    outcome
}

impl Router {
    pub fn new(local: Arc<LocalShards>, peers: Arc<Peers>, migration: Arc<Migration>) -> Self {
        Router { node_state: local.node_state.clone(), local, peers, migration }
    }

    /// Calls another node.
    pub async fn send<C: Call>(&self, node: u32, shard: u16, call: &C) -> Result<C::Reply, Fault> {
        C::decode_reply(self.call(node, shard, C::KIND, call.encode()).await?)
    }

    pub async fn call(&self, node: u32, shard: u16, kind: u8, body: Bytes) -> Result<Bytes, Fault> {
        match Box::pin(self.peers.call(node, shard, kind, body, timeout_of(kind))).await {
            Ok(body) => Ok(body),
            Err(CallError::Refused { body, .. }) => Err(decode_fault(&body)),
            Err(CallError::Busy) => Err(Fault::busy(shard)),
            Err(CallError::Unreachable | CallError::Timeout) => Err(Fault::not_leader(shard)),
            Err(CallError::TooLarge) => Err(Fault::new(
                Code::TooLarge,
                "the request is too large to be forwarded to the shard's leader: split it into smaller requests",
            )),
        }
    }

    /// Repeats a call while its shard has no leader, until `time` is up. If the shard has had none for longer than that,
    /// the caller is told so at once, and can try another node.
    async fn retry<T, F>(&self, shard: u16, time: Duration, call: impl Fn() -> F) -> Result<T, Fault>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let deadline = Instant::now() + time;
        loop {
            let fault = match call().await {
                Err(fault) if fault.code == Code::NotLeader && Instant::now() + PAUSE < deadline => fault,
                result => return result,
            };
            if let Some(age) = self.node_state.health.outlook().unreached.age(shard).filter(|age| *age >= time) {
                let (node, seconds) = (self.node_state.node, age.as_secs());
                let message = format!(
                    "node {node} has been unable to reach the leader of shard {shard} for {seconds} s: see \
                         `moso status`"
                );
                return Err(Fault { message, ..fault });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn leader(&self, shard: u16) -> Result<u32, Fault> {
        let slot = self.node_state.shard(shard);
        let slot = slot.ok_or_else(|| Fault::new(Code::NotFound, format!("there is no shard {shard}")))?;
        match slot.leader() {
            0 => Err(Fault::not_leader(shard)),
            leader => Ok(leader),
        }
    }

    /// Proposes an encoded command, and retries while the leadership changes. The command must be safe to repeat.
    pub async fn command(&self, shard: u16, bytes: Bytes) -> Result<Reply, Fault> {
        self.retry(shard, COMMAND_TIMEOUT, || self.command_once(shard, bytes.clone())).await
    }

    /// Like [`command`](Self::command), but [`Code::Busy`] guarantees that this call has not stored the submission.
    /// Clients rely on that when they switch to another shard.
    pub async fn submit(&self, shard: u16, bytes: Bytes) -> Result<Reply, Fault> {
        match self.command_once(shard, bytes.clone()).await {
            Err(fault) if fault.code == Code::NotLeader => {}
            result => return result,
        }
        in_doubt(Box::pin(self.command(shard, bytes)).await)
    }

    /// Proposes an encoded command without retries.
    pub async fn command_once(&self, shard: u16, bytes: Bytes) -> Result<Reply, Fault> {
        let leader = self.leader(shard)?;
        if leader != self.node_state.node {
            return self.send(leader, shard, &Propose(bytes)).await;
        }
        self.local.command(shard, bytes).await
    }

    /// Ends an attempt for a worker without a session, and retries while the leadership changes.
    pub async fn result(&self, shard: u16, result: JobResult) -> Result<Reply, Fault> {
        self.retry(shard, COMMAND_TIMEOUT, || self.result_once(shard, result.clone())).await
    }

    async fn result_once(&self, shard: u16, result: JobResult) -> Result<Reply, Fault> {
        let leader = self.leader(shard)?;
        if leader == self.node_state.node {
            return self.local.result(shard, result).await;
        }
        let bytes = Command::Results { session: 0, results: vec![result] }.to_bytes();
        self.send(leader, shard, &ProposeResult(bytes.into())).await
    }

    /// Sends one step of a quota collection to the shard's leader. `None`: the leader refuses, or there is none.
    pub async fn quota(&self, shard: u16, call: &QuotaCall) -> Option<ShardQuota> {
        let leader = self.leader(shard).ok()?;
        if leader == self.node_state.node {
            return self.local.quota(shard, call.clone()).await;
        }
        self.send(leader, shard, call).await.ok()?
    }

    /// Runs a query at the shard's leader, and retries while the leadership changes.
    pub async fn query<C: ShardCall + Read>(&self, shard: u16, query: &C) -> Result<C::Reply, Fault> {
        self.retry(shard, QUERY_TIMEOUT, || self.at_leader(shard, query)).await
    }

    /// Lets the shard's leader read and then propose. Repeats the call if another such change came in between.
    pub async fn write<C: ShardCall + Write>(&self, shard: u16, call: &C) -> Result<C::Reply, Fault> {
        Ok(self.write_tracked(shard, call).await?.0)
    }

    /// Like [`write`](Self::write). Also returns whether an earlier attempt may have taken effect.
    pub async fn write_tracked<C: ShardCall + Write>(&self, shard: u16, call: &C) -> Result<(C::Reply, bool), Fault> {
        let interrupted = &AtomicBool::new(false);
        let attempt = || async move {
            self.leader(shard)?;
            let reply = self.at_leader(shard, call).await;
            interrupted.fetch_or(reply.as_ref().is_err_and(|fault| fault.code == Code::NotLeader), Ordering::Relaxed);
            reply
        };
        let mut tries = 1;
        loop {
            match self.retry(shard, QUERY_TIMEOUT, attempt).await {
                Err(fault) if fault.code == Code::VersionMismatch && tries < CONFLICTS_MAX => {}
                reply => return reply.map(|reply| (reply, interrupted.load(Ordering::Relaxed))),
            }
            tokio::time::sleep(Duration::from_millis(rand::random_range(0..tries.min(40)))).await;
            tries += 1;
        }
    }

    async fn at_leader<C: ShardCall>(&self, shard: u16, call: &C) -> Result<C::Reply, Fault> {
        let leader = self.leader(shard)?;
        if leader == self.node_state.node {
            query::run(&self.local, shard, call.clone()).await
        } else {
            self.send(leader, shard, call).await
        }
    }

    /// Waits for a call to a shard, or to the meta group, for `least` and then for as long as its leader is reachable.
    pub async fn while_led<T>(&self, shard: u16, least: Duration, call: impl Future<Output = T>) -> Option<T> {
        let is_reachable = |node| node == self.node_state.node || self.peers.is_connected(node);
        moso_base::patience::wait_while(least, || self.node_state.leader(shard).is_some_and(is_reachable), call).await
    }

    fn meta_leader(&self) -> Result<u32, Fault> {
        match self.node_state.meta.leader() {
            0 => Err(Fault::not_leader(0)),
            leader => Ok(leader),
        }
    }

    /// Proposes an encoded meta command.
    pub async fn meta_command(&self, bytes: Bytes) -> Result<Object, Fault> {
        let leader = self.meta_leader()?;
        if leader != self.node_state.node {
            return self.send(leader, 0, &ProposeMeta(bytes)).await;
        }
        self.local.meta_command(bytes).await
    }

    /// Reads objects at the meta group's leader.
    pub async fn meta_query(&self, query: &MetaQueryCall) -> Result<Vec<Object>, Fault> {
        self.retry(0, QUERY_TIMEOUT, || self.meta_query_once(query)).await
    }

    /// Reads one object at the meta group's leader.
    pub async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        let found = self.meta_query(&MetaQueryCall::Get { kind: kind.into(), name: name.into() }).await?;
        Ok(found.into_iter().find(|object| !object.json.is_empty()))
    }

    /// What the meta group's leader says about added shards.
    pub async fn growth(&self) -> Result<Growth, Fault> {
        let found =
            self.meta_query(&MetaQueryCall::Get { kind: growth::KIND.into(), name: growth::NAME.into() }).await?;
        let stored = found.first().and_then(|object| serde_json::from_str(&object.json).ok());
        Ok(stored.unwrap_or_else(|| Growth::of(self.node_state.shards.founding())))
    }

    /// Returns the cluster's objects once they include those named (kind, name). This node may lag behind after a
    /// restart or a change made elsewhere, so only the meta group can tell whether an object is missing.
    pub async fn meta_with(&self, named: &[(&str, &str)]) -> Result<Arc<MetaView>, Fault> {
        let deadline = Instant::now() + BEHIND_MAX;
        let knows = |meta: &MetaView, kind: &str, name: &str| match kind {
            kind::QUEUE => meta.queue(name).is_some(),
            kind::USER => meta.limit(name) + meta.starts_per_min(name) > 0,
            _ => meta.share(name).is_some(),
        };
        for &(kind, name) in named {
            if name.len() > NAME_BYTES_MAX {
                let message = format!("the name of a {kind} is longer than {NAME_BYTES_MAX} bytes");
                return Err(Fault::new(Code::TooLarge, message));
            }
            if knows(&self.node_state.meta.load(), kind, name) {
                continue;
            }
            let query = MetaQueryCall::Get { kind: kind.into(), name: name_of(name).into() };
            // Boxed, like other rare steps, because every request would otherwise carry its size.
            if Box::pin(self.meta_query(&query)).await?.iter().all(|object| object.json.is_empty()) {
                return Err(unknown(kind, name));
            }
            loop {
                let changed = self.node_state.meta.changed();
                if knows(&self.node_state.meta.load(), kind, name) {
                    break;
                }
                if tokio::time::timeout_at(deadline, changed).await.is_err() {
                    let message =
                        format!("node {} does not know about the {kind} {name:?} yet: try again", self.node_state.node);
                    return Err(Fault { retry_after_ms: 100, ..Fault::new(Code::Unavailable, message) });
                }
            }
        }
        Ok(self.node_state.meta.load_full())
    }

    async fn meta_query_once(&self, query: &MetaQueryCall) -> Result<Vec<Object>, Fault> {
        let leader = self.meta_leader()?;
        if leader == self.node_state.node {
            query::run_meta(&self.local, query.clone()).await
        } else {
            self.send(leader, 0, query).await
        }
    }
}

/// A call that waits for a commit gets as long as the leader gives it. A repeat would be just as slow, and the jobs of a
/// lease whose reply comes too late are lost until it expires. A dead leader is noticed sooner, by its connection.
fn timeout_of(kind: u8) -> Duration {
    let commits = [lease::KIND, Propose::KIND, ProposeAll::KIND, ProposeMeta::KIND, ProposeResult::KIND];
    if commits.contains(&kind) { COMMAND_TIMEOUT } else { CALL_TIMEOUT }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_never_says_that_nothing_was_stored() {
        let each = |code| {
            Ok(Reply::Each(vec![Reply::Done, Reply::Refused(moso_queue::base::error::Refusal::new(code, "full"))]))
        };
        assert_eq!(in_doubt(each(Code::Busy)), each(Code::Unavailable));
        assert_eq!(in_doubt(each(Code::Conflict)), each(Code::Conflict));
        assert_eq!(in_doubt(Err(Fault::busy(1))).unwrap_err().code, Code::Unavailable);
    }

    #[test]
    fn a_forwarded_command_is_not_repeated_while_its_leader_still_waits() {
        let kinds = [Propose::KIND, ProposeMeta::KIND, MetaQueryCall::KIND];
        assert_eq!(kinds.map(timeout_of), [COMMAND_TIMEOUT, COMMAND_TIMEOUT, CALL_TIMEOUT]);
    }
}
