//! Gathers the hints for a [`Search`], and asks the shards that it chooses.

use super::{Dispatcher, LeaseAttempt, Leases, WorkRequest};
use crate::model::lease::{decode_reply, encode_query};
use crate::node_state::ShardSlot;
use moso_queue::Fault;
use moso_queue::dispatch::choice::{Dice, Search};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::query::{Findings, LeaseQuery};
use std::sync::Arc;

impl Dispatcher {
    pub(super) async fn search(
        &self,
        queue: u32,
        request: &WorkRequest,
        facts: &Facts,
        attempt: &mut LeaseAttempt,
    ) -> Result<(), Fault> {
        let wide = *request.wide.lock();
        if wide.is_none() && !self.has_work(queue) {
            return Ok(());
        }
        let query = request.query(queue);
        let mut search = Search::new(&query, request.capacity.as_ref(), facts, Dice(rand::random()));
        self.each_hint(queue, facts, |shard, is_local, hint| {
            attempt.unfit = true;
            search.add(shard, is_local, hint);
        });
        let ledger = self.ledgers.lock().entry(queue).or_default().clone();
        if let Some(wide) = wide {
            search.resume(wide, &ledger.lock());
        }
        while attempt.leased.leases.is_empty() {
            let Some((shard, selection)) = search.next(&mut ledger.lock()) else { break };
            let mut answer = self.ask_shard(shard, LeaseQuery { selection, ..query.clone() }, facts).await;
            // Quota that cannot move to the shard whose turn it is must be used where it is.
            if let Ok((_, findings)) = &mut answer
                && !findings.full.is_empty()
                && !self.reaches_all_shards()
            {
                findings.full.clear();
            }
            match &answer {
                Ok((leases, findings)) => search.answered(leases.len(), findings, &mut ledger.lock()),
                Err(_) => search.answered(0, &Findings::default(), &mut ledger.lock()),
            }
            attempt.found(answer.map(|(leases, _)| leases))?;
        }
        let started = attempt.leased.leases.iter().map(|lease| lease.needs.unwrap_or_default());
        attempt.keeps_room = search.end(started, &mut request.wide.lock(), &mut ledger.lock());
        Ok(())
    }

    fn reaches_all_shards(&self) -> bool {
        let node_state = self.node_state();
        let is_reached = |leader| leader == node_state.node || self.router.peers.is_connected(leader);
        node_state.outlook.load().health.leaderless.is_empty()
            && node_state.shards.iter().all(|slot| is_reached(slot.leader()))
    }

    /// Calls `found` with each shard that has work in a queue or its pools, and with whether this node leads it.
    pub(in crate::cluster) fn each_hint(
        &self,
        queue: u32,
        facts: &Facts,
        mut found: impl FnMut(u16, bool, &QueueHint),
    ) {
        for source in self.sources(queue) {
            for slot in self.node_state().used_here() {
                let hint = slot.index.load().as_ref().and_then(|index| slot.view.hint(source, index, facts));
                if let Some(hint) = hint.filter(|hint| hint.ready > 0) {
                    found(slot.shard, true, &hint);
                }
            }
            self.hinted(source, |shard, hint| found(shard, false, hint));
        }
    }

    /// Calls `found` for each shard of another node that has work for a queue according to hints.
    pub(super) fn hinted(&self, queue: u32, mut found: impl FnMut(u16, &QueueHint)) {
        let node_state = self.node_state();
        for (&node, hints) in node_state.hints.load().iter() {
            let mut is_up = None;
            hints.work(queue, |shard, hint| {
                // The node may have lost the leadership since.
                if node_state.shard(shard).is_some_and(|slot| slot.leader() == node)
                    && *is_up.get_or_insert_with(|| self.router.peers.is_up(node))
                {
                    found(shard, hint);
                }
            });
        }
    }

    pub(super) async fn ask_shard(
        &self,
        shard: u16,
        query: LeaseQuery,
        facts: &Facts,
    ) -> Result<(Leases, Findings), Fault> {
        let (session, router) = (query.session, Arc::downgrade(&self.router));
        let leader = self.node_state().shard(shard).map_or(0, ShardSlot::leader);
        if leader == self.node_state().node {
            let (leases, findings) = self.router.local.lease(shard, query, facts, false).await?;
            return Ok((Leases { leases, session, router }, findings));
        }
        if leader == 0 {
            return Err(Fault::busy(shard));
        }
        let (caller, (kind, body)) = (self.router.clone(), encode_query(query, facts.meta.level()));
        let call = async move {
            let (leases, findings) = decode_reply(caller.call(leader, shard, kind, body).await?)?;
            if let Some(report) = caller.node_state.hints.load().get(&leader) {
                findings.left.iter().flatten().for_each(|hint| report.refine(shard, hint));
            }
            Ok((Leases { leases, session, router }, findings))
        };
        // Run the call in a task, which outlives this future: if the future is dropped, the reply still arrives, and
        // its leases are returned.
        tokio::spawn(call).await.unwrap_or_else(|_| Err(Fault::not_leader(shard)))
    }
}
