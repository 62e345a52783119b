//! Gathers the hints for a [`Search`], and asks the shards that it chooses.

use super::{Dispatcher, LeaseAttempt, WorkRequest};
use moso_queue::Fault;
use moso_queue::dispatch::choice::{Dice, Ledger, Search};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use std::sync::Arc;

impl Dispatcher {
    pub(super) async fn search(
        &self,
        queue: u32,
        request: &WorkRequest,
        facts: &Arc<Facts>,
        attempt: &mut LeaseAttempt,
    ) -> Result<(), Fault> {
        let wide = *request.wide.lock();
        if wide.is_none() && !self.has_work(queue) {
            return Ok(());
        }
        let query = Arc::new(request.query(queue));
        let mut search =
            Box::new(Search::new(query.clone(), request.capacity.as_ref(), facts.clone(), Dice(rand::random())));
        search.fillers_max = self.router.local.fillers_max();
        self.each_hint(queue, facts, |shard, is_local, hint| {
            attempt.unfit = true;
            search.add(shard, is_local, hint);
        });
        let ledger = self.ledgers.get_or_insert_with(queue, Default::default).value().clone();
        let begin = move |ledger: &mut Ledger| {
            wide.into_iter().for_each(|wide| search.resume(wide, ledger));
            (search.next(ledger), search)
        };
        let (mut step, mut search) = ledger.run(begin).await?;
        while let Some(parts) = step {
            let (mut leased, mut findings, mut fault) = (Vec::new(), Vec::with_capacity(parts.len()), None);
            for mut answer in self.ask_shards(&query, parts, facts).await {
                findings.push(answer.as_mut().map(|(_, findings)| std::mem::take(findings)).unwrap_or_default());
                leased.push(answer.as_ref().map_or(0, |(leases, _)| leases.len() as u32));
                fault = fault.or(attempt.found(answer.map(|(leases, _)| leases)).err());
            }
            search.sort_by_rank(&mut attempt.leased.leases.leases, &leased);
            let has_none = attempt.leased.leases.is_empty();
            // Quota that cannot move to the shard whose turn it is must be used where it is.
            if !findings[0].full.is_empty() && !self.reaches_all_shards() {
                findings[0].full.clear();
            }
            let continues = has_none && fault.is_none();
            let go_on = move |ledger: &mut Ledger| {
                search.answered(&leased, &findings, ledger);
                (continues.then(|| search.next(ledger)).flatten(), search)
            };
            (step, search) = ledger.run(go_on).await?;
            fault.filter(|_| has_none).map_or(Ok(()), Err)?;
        }
        if request.capacity.is_some() {
            let started: Vec<_> = attempt.leased.leases.iter().map(|lease| lease.needs.unwrap_or_default()).collect();
            let wide = request.wide.clone();
            attempt.keeps_room =
                ledger.run(move |ledger| search.end(started.into_iter(), &mut wide.lock(), ledger)).await?;
        }
        Ok(())
    }

    fn reaches_all_shards(&self) -> bool {
        let node_state = self.node_state();
        let is_reached = |leader| leader == node_state.node || self.router.peers.is_connected(leader);
        node_state.health.outlook().health.leaderless.is_empty()
            && node_state.shards.iter().all(|slot| is_reached(slot.leader()))
    }

    /// Calls `found` with each shard that has work in a queue or its pools, and with whether this node leads it.
    pub(in crate::coordination) fn each_hint(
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
        for (&node, hints) in node_state.hints().iter() {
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
}
