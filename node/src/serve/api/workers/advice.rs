//! Tells a busy worker which node its jobs come from. [`moso_queue::dispatch::locality`] has the rule.

use super::Session;
use moso_proto::{JobId, v1};
use moso_queue::dispatch::locality::Window;

impl Session {
    /// Counts the results that a frame accepts, and adds advice to it when they complete a window.
    pub(super) fn advise(&self, frame: &mut v1::NodeFrame, window: &mut Window) {
        let Some(ack) = &frame.results else { return };
        let state = &self.api.router.node_state;
        for jobs in ack.accepted.chunk_by(|a, b| JobId(*a).shard() == JobId(*b).shard()) {
            let leader = JobId(jobs[0]).shard().and_then(|shard| state.leader(shard.0));
            window.add(leader.unwrap_or(0), jobs.len() as u64);
        }
        let Some(origins) = window.turn(state.node, state.clock.mono_ms()) else { return };
        if origins.of(state.node) > 0 {
            self.api.sessions.note_local_work(self.number);
        }
        if !window.is_mostly_local()
            && let Some(advised) = origins.advice(state.node, |node| self.serves_workers(node), rand::random())
            && let Some(node) = state.meta.load().node(advised)
        {
            frame.advised_node = node.api.clone();
        }
    }

    /// Whether a node is up, and has no reason to send all its workers away.
    fn serves_workers(&self, node: u32) -> bool {
        let (state, peers) = (&self.api.router.node_state, &self.api.router.peers);
        let vitals = state.hints().get(&node).and_then(|report| report.vitals());
        let is_member = state.meta.load().node(node).is_some_and(|node| !node.drain);
        is_member
            && !state.is_draining(node)
            && (node == state.node || peers.is_connected(node))
            && vitals.is_none_or(|vitals| vitals.health.unreached_shards == 0)
    }
}
