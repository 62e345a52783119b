//! The meta group: the operator's objects, replicated to every node.

use super::{Context, Group, Kind, Turned};
use crate::local_shards::bootstrap::{Bootstrap, peer_of};
use crate::local_shards::snapshot::Loaded;
use crate::net::peer::Peers;
use crate::shared_state::NodeState;
use crate::shared_state::metadata::Metadata;
use crate::shared_state::request::Request;
use crate::shared_state::shards::Shards;
use moso_base::error::Error;
use moso_proto::shards::node_of;
use moso_queue::Fault;
use moso_queue::meta::voters::Membership;
use moso_queue::meta::{AuditEvent, MetaCommand, MetaMachine, MetaReply, MetaView, Object};
use moso_shard::Floors;
use moso_shard::core::{Answer, Rejected};
use moso_shard::members::Members;
use moso_shard::objects::{Changed, Objects};
use tokio::sync::oneshot;

/// The state is flushed after this many entries, but at most once per [`FLUSH_MS`].
const FLUSH_ENTRIES: u64 = 1_024;
const FLUSH_MS: u64 = 10_000;
/// Entries kept for lagging replicas.
const KEEP_ENTRIES: u64 = 4_096;

/// What this node keeps for the meta group besides its replica.
pub struct MetaGroup {
    /// `None` on a node that joined an existing cluster.
    bootstrap: Option<Bootstrap>,
    /// Whether other threads know that this node leads.
    serves: bool,
}

impl MetaGroup {
    /// Creates the cluster from `bootstrap`, unless it exists.
    pub fn new(bootstrap: Option<Bootstrap>) -> Self {
        MetaGroup { bootstrap, serves: false }
    }
}

impl Kind for MetaGroup {
    type Machine = Objects;
    type Waiter = oneshot::Sender<Result<Object, Fault>>;

    const RETURNS: bool = false;

    fn take_requests(group: &mut Group<Self>, cx: &Context<'_>) -> bool {
        let Some(inbox) = cx.node_state.meta.inbox() else { return false };
        let mut any = false;
        while let Some((request, _)) = inbox.take() {
            any = true;
            match request {
                Request::Command { bytes, reply } => {
                    if let Err(fault) = group.check_removal(&bytes, cx) {
                        let _ = reply.send(Err(fault));
                    } else if let Err((rejected, reply)) = group.raft.core().command(&bytes, reply) {
                        let fault = match rejected {
                            Rejected::NotLeader => Fault::not_leader(0),
                            Rejected::Busy => Fault::busy(0),
                        };
                        let _ = reply.send(Err(fault));
                    }
                }
                Request::Query(query) => group.raft.read(query),
                Request::Own(never) => match never {},
            }
        }
        any
    }

    fn answer(_group: &mut Group<Self>, reply: Self::Waiter, answer: Answer<MetaReply>) {
        let _ = reply.send(match answer {
            Answer::Reply(MetaReply::Ok(object)) => Ok(object),
            Answer::Reply(MetaReply::Refused { code, message }) => Err(Fault::new(code, message)),
            Answer::Unknown => Err(Fault::not_leader(0)),
        });
    }

    /// Also bootstraps the cluster if this node is its first leader.
    fn publish(group: &mut Group<Self>, turned: &Turned, changed: &mut Changed, cx: &Context<'_>) -> Result<(), Error> {
        group.publish_voters(&cx.node_state.meta);
        if std::mem::take(&mut changed.0) || turned.restored {
            group.publish_objects(&cx.node_state.meta, &cx.node_state.shards)?;
        }
        if !group.kind.serves && group.core().serves() {
            group.kind.serves = true;
            // The leader's own state is the shard table.
            let term = group.core().replica_ref().term();
            group.raft.table_read(term);
            cx.node_state.set_leader(0, cx.node_state.node);
        }
        if group.kind.serves
            && group.core().state().version() == 0
            && group.core().is_settled()
            && let Some(Bootstrap { cluster, nodes, shards }) = group.kind.bootstrap.clone()
            && cx.node_state.check_founding(cx.outbound.peers()).is_ok()
        {
            // If this is refused, the next turn tries again.
            let command = MetaCommand::found(cluster, nodes, shards).encode();
            let _ = group.raft.core().command(&command, oneshot::channel().0);
        }
        Ok(())
    }

    fn role_changed(&mut self) {
        self.serves = false;
    }

    /// Every node has a replica, and an odd number of them vote.
    fn members(group: &Group<Self>, view: &MetaView, peers: &Peers) -> Members {
        let voters = group.membership(view, peers).wanted();
        let learners = view.nodes().keys().copied().filter(|node| !voters.contains(node)).map(peer_of).collect();
        Members { voters: voters.into_iter().map(peer_of).collect(), learners }
    }

    fn preferred(group: &Group<Self>, _node_state: &NodeState) -> Option<u32> {
        group.voters().into_iter().min()
    }

    fn needs_flush(group: &Group<Self>, age_ms: u64, _keep_bytes: u64) -> bool {
        let replica = group.core().replica_ref();
        replica.applied_index().saturating_sub(replica.first_index()) >= FLUSH_ENTRIES && age_ms >= FLUSH_MS
    }

    /// Ignores `by_bytes`: the state is small, and followers do not learn how far other replicas are.
    fn floors(_by_bytes: Floors, durable: u64) -> Floors {
        let laggards = durable.saturating_sub(KEEP_ENTRIES);
        Floors { laggards, transfers: laggards.saturating_sub(KEEP_ENTRIES) }
    }

    fn loaded(machine: Loaded) -> Option<MetaMachine> {
        match machine {
            Loaded::Objects(machine) => Some(*machine),
            Loaded::Jobs(_) => None,
        }
    }
}

impl Group<MetaGroup> {
    /// Nodes that vote, as far as this replica knows.
    pub fn voters(&self) -> Vec<u32> {
        self.core().replica_ref().conf_state().voters.into_iter().map(node_of).collect()
    }

    pub fn publish_voters(&self, metadata: &Metadata) {
        let (voters, outgoing) = (self.voters(), self.core().replica_ref().conf_state().voters_outgoing);
        metadata.set_voters(voters, outgoing.into_iter().map(node_of));
    }

    fn membership<'a>(&self, view: &'a MetaView, peers: &Peers) -> Membership<'a> {
        let replica = self.core().replica_ref();
        let up =
            view.nodes().keys().copied().filter(|&node| peer_of(node) == replica.peer() || peers.is_connected(node));
        Membership { nodes: view.nodes(), voters: self.voters().into_iter().collect(), up: up.collect() }
    }

    /// Refuses a command that would remove a node which the majority needs. The state machine cannot do this, because it
    /// knows neither who votes nor who is up.
    fn check_removal(&mut self, command: &[u8], cx: &Context<'_>) -> Result<(), Fault> {
        let Ok(command) = MetaCommand::decode(command) else { return Ok(()) };
        let Some(node) = command.removed_node().filter(|_| self.core().serves()) else { return Ok(()) };
        // Otherwise two removals could each count on the other's node.
        if !self.core().is_settled() {
            return Err(Fault::busy(0));
        }
        let checked = self.membership(&cx.node_state.meta.load(), cx.outbound.peers()).check_removal(node);
        // The state machine would have recorded its own refusal in the audit log.
        if let (Err(fault), MetaCommand::Change { event, .. }) = (&checked, command)
            && !fault.code.is_retryable()
        {
            let events = vec![AuditEvent { outcome: format!("refused: {}", fault.message), ..event }.cut()];
            let _ = self.raft.core().command(&MetaCommand::Audit { events }.encode(), oneshot::channel().0);
        }
        checked
    }

    /// Builds the typed view of the objects and publishes it to all threads.
    ///
    /// # Errors
    /// The objects are inconsistent.
    pub fn publish_objects(&self, metadata: &Metadata, shards: &Shards) -> Result<(), Error> {
        let view = metadata.load().follow(self.core().state())?;
        shards.extend(view.shards().replicas.len() as u16);
        shards.know(view.growth().usable);
        metadata.set_store(self.store().clone());
        metadata.publish(view);
        Ok(())
    }
}
