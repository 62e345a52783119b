//! Asks shards for leases, with one call to each other node.

use super::{Dispatcher, Leases};
use crate::coordination::router::Router;
use crate::local_shards::gather::{STRAGGLER_WAIT, gather};
use crate::model::lease::{self, decode_answers, encode_parts};
use crate::shared_state::ShardSlot;
use moso_queue::Fault;
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::query::{Findings, LeaseQuery, Part};
use std::sync::Arc;

type Answer = Result<(Leases, Findings), Fault>;

impl Dispatcher {
    /// Leaves the choice of jobs to the shard.
    pub(super) async fn ask_shard(&self, shard: u16, query: LeaseQuery, facts: &Facts) -> Answer {
        let part = Part { shard, max: query.max, total: query.total, ..Part::default() };
        self.ask_shards(&query, vec![part], facts).await.remove(0)
    }

    /// Returns an answer for each part, in the same order.
    pub(super) async fn ask_shards(&self, query: &LeaseQuery, parts: Vec<Part>, facts: &Facts) -> Vec<Answer> {
        // A call has its node and its parts. Each local shard has its own, so that a stalled one can be left behind.
        let (mut calls, mut places) = (Vec::<(u32, Vec<Part>)>::new(), Vec::with_capacity(parts.len()));
        for part in parts {
            let leader = self.node_state().shard(part.shard).map_or(0, ShardSlot::leader);
            let is_remote = leader != self.node_state().node && leader != 0;
            let at = calls.iter().position(|(node, _)| is_remote && *node == leader).unwrap_or(calls.len());
            places.push((at, part.shard));
            match calls.get_mut(at) {
                Some((_, parts)) => parts.push(part),
                None => calls.push((leader, vec![part])),
            }
        }
        let calls = calls.into_iter().map(|(node, parts)| Box::pin(self.ask_node(node, query, parts, facts))).collect();
        let has_jobs = |answers: &Vec<Answer>| answers.iter().flatten().any(|(leases, _)| !leases.is_empty());
        let answers = gather(calls, has_jobs, STRAGGLER_WAIT).await;
        let mut answers: Vec<_> = answers.into_iter().map(|of_call| of_call.unwrap_or_default().into_iter()).collect();
        places
            .into_iter()
            .map(|(at, shard)| answers[at].next().unwrap_or_else(|| Err(Fault::not_leader(shard))))
            .collect()
    }

    async fn ask_node(&self, node: u32, query: &LeaseQuery, mut parts: Vec<Part>, facts: &Facts) -> Vec<Answer> {
        let (session, first) = (query.session, parts[0].shard);
        if node == 0 {
            return vec![Err(Fault::busy(first))];
        } else if node == self.node_state().node {
            let answer = self.router.local.lease(first, parts.remove(0).into_query(query), facts, false).await;
            return vec![owned(answer, session, &self.router)];
        }
        let (router, shards) = (self.router.clone(), parts.iter().map(|part| part.shard).collect::<Vec<_>>());
        let (queue, body) = (query.queue, encode_parts(query, &parts));
        let call = async move {
            let version = router.node_state.hints().get(&node).map_or(0, |report| report.version());
            let answers = router.call(node, first, lease::KIND, body).await.and_then(decode_answers);
            let answers = answers.unwrap_or_else(|fault| vec![Err(fault); shards.len()]);
            if let Some(report) = router.node_state.hints().get(&node) {
                for (shard, answer) in shards.into_iter().zip(&answers) {
                    let Ok((_, Findings { left: Some(left), .. })) = answer else { continue };
                    left.iter().for_each(|hint| report.refine(shard, hint));
                    if left.iter().all(|hint| hint.queue != queue) {
                        report.found_empty(shard, queue, version);
                    }
                }
            }
            answers.into_iter().map(|answer| owned(answer, session, &router)).collect()
        };
        // The task outlives this future. If that is dropped, the reply still arrives, and its leases are returned.
        tokio::spawn(call).await.unwrap_or_default()
    }
}

fn owned(answer: lease::Answer, session: u64, router: &Arc<Router>) -> Answer {
    answer.map(|(leases, findings)| (Leases { leases, session, router: Arc::downgrade(router) }, findings))
}
