//! The work of the meta group's leader: it decides when homes move, and hands their ranges over.

use crate::coordination::placement::newest_statuses;
use crate::coordination::router::Router;
use crate::local_shards::calls::GetLoad;
use crate::local_shards::mailbox::reactor_of;
use crate::model::hints::ShardStatus;
use crate::shared_state::load::LoadReport;
use futures::future::join_all;
use moso_proto::Code;
use moso_proto::homes::{Homes, NAME, Range};
use moso_proto::object::kind;
use moso_queue::Fault;
use moso_queue::leader::homes::{forget, hand_over};
use moso_queue::meta::homes::{Led, Planner};
use moso_queue::meta::{MetaCommand, MetaView};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

const LOOK: Duration = Duration::from_secs(1);
/// The busiest node is the slowest to answer, and its home can be relieved only if it does.
const LOAD_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause before a handover that has failed is carried out again.
const RETRY: Duration = Duration::from_millis(100);
/// The author that is recorded for changes of the table.
const AUTHOR: &str = "placement";

pub async fn run(router: Arc<Router>) {
    let (node_state, mut look_at) = (&router.node_state, Instant::now());
    let mut controller = Controller { router: &router, planner: Planner::default(), jobs: 0 };
    loop {
        let (changed, view) = (node_state.meta.changed(), node_state.meta.load_full());
        let (leads, is_moving) =
            (view.version() > 0 && node_state.meta.leader() == node_state.node, view.homes().handover.is_some());
        let result = match (leads, is_moving) {
            (true, true) => controller.complete(view.homes()).await,
            (true, false) if Instant::now() >= look_at => controller.look(&view).await,
            _ => Ok(()),
        };
        if let Err(fault) = result {
            tracing::info!(error = %fault.message, "a home cannot move yet");
        }
        if Instant::now() >= look_at {
            look_at = node_state.clock.beat_after(LOOK);
        }
        let _ = timeout_at(if is_moving { Instant::now() + RETRY } else { look_at }, changed).await;
    }
}

struct Controller<'a> {
    router: &'a Router,
    planner: Planner,
    /// The number of jobs that had been submitted or had ended at the last look.
    jobs: u64,
}

impl Controller<'_> {
    async fn complete(&self, homes: &Homes) -> Result<(), Fault> {
        hand_over(self.router, homes, self.router.node_state.meta.load().growth().usable).await?;
        self.put(&homes.settled()).await?;
        metrics::counter!("moso_home_moves_total").increment(1);
        forget(self.router, homes).await
    }

    /// The meta group refuses a table that does not follow from its own.
    async fn put(&self, homes: &Homes) -> Result<(), Fault> {
        let json = serde_json::to_string(homes).expect("numbers and lists are JSON");
        let (kind, name, author) = (kind::HOMES.into(), NAME.into(), AUTHOR.into());
        let command = MetaCommand::Put { kind, name, json, expected_version: None, author };
        self.router.meta_command(command.encode().into()).await.map(drop)
    }

    async fn look(&mut self, view: &MetaView) -> Result<(), Fault> {
        let (node_state, statuses) = (&self.router.node_state, newest_statuses(&self.router.node_state));
        let jobs = statuses.values().map(|status| status.live + 2 * status.ended).sum();
        // An idle cluster is not woken.
        let is_idle = std::mem::replace(&mut self.jobs, jobs) == jobs;
        let loads = if is_idle { BTreeMap::new() } else { self.loads(view).await };
        let led = node_state.shards.iter().filter(|slot| slot.shard <= view.growth().usable).filter_map(|slot| {
            let (shard, node, status) = (slot.shard, slot.leader(), statuses.get(&slot.shard)?);
            let is_up = node == node_state.node || self.router.peers.is_connected(node);
            let (reactor, busy, has_idle_cores) = match loads.get(&node) {
                Some(load) => {
                    let reactor = reactor_of(shard, load.busy.len().max(1));
                    (reactor, *load.busy.get(reactor)?, load.has_idle_cores)
                }
                None if is_idle && is_up => (0, 0, true),
                None => return None,
            };
            let lacks_space = slot.replicas.load().iter().any(|node| node_state.is_nearly_full(*node));
            let &ShardStatus { live, ended, classes, .. } = status;
            Some(Led { shard, thread: (node, reactor), busy, has_idle_cores, lacks_space, live, ended, classes })
        });
        let (led, mut homes) = (led.collect::<Vec<_>>(), view.homes().clone());
        for (range, to) in self.planner.look(view, &led, loads.into_values().flat_map(|load| load.samples).collect()) {
            homes = self.move_range(&homes, range, to).await?;
        }
        Ok(())
    }

    async fn move_range(&self, homes: &Homes, range: Range, to: u16) -> Result<Homes, Fault> {
        let moved = homes.moved(range, to).map_err(|text| Fault::new(Code::WrongState, text))?;
        tracing::info!(range.first, range.last, from = homes.of(range.first), to, "moving a home");
        self.put(&moved).await?;
        self.complete(&moved).await?;
        Ok(moved.settled())
    }

    /// The reports of the nodes that answer in time.
    async fn loads(&self, view: &MetaView) -> BTreeMap<u32, LoadReport> {
        let node_state = &self.router.node_state;
        let ask = async |&node: &u32| match node == node_state.node {
            true => Some((node, node_state.load.report(node_state.clock.mono_us()))),
            false => Some((node, timeout(LOAD_TIMEOUT, self.router.send(node, 0, &GetLoad {})).await.ok()?.ok()?)),
        };
        let mut calls = Vec::new();
        for node in view.nodes().keys() {
            calls.push(ask(node));
        }
        join_all(calls).await.into_iter().flatten().collect()
    }
}
