//! What everything simulated shares: virtual time, the only random number generator, scheduled events, and the record
//! of past ones.

use super::coverage::Coverage;
use super::group::{Around, Group};
use super::history::History;
use super::meta::Meta;
use super::network::Network;
use super::node::Node;
use super::plan::Plan;
use super::state::Folders;
use super::time::{EPOCH_MS, Span};
use super::trace::Trace;
use super::violation::Check;
use super::watch::Watch;
use super::{Env, Event, World};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

impl Env {
    pub fn new(rng: SmallRng, plan: Plan, verbose: bool) -> Env {
        Env {
            now_ms: 0,
            rng,
            net: Network::new(plan.nodes),
            meta: Meta::new(plan.nodes, plan.shards, plan.replicas),
            plan,
            reports: Default::default(),
            calm: false,
            id_offset_ms: 0,
            trace: Trace::new(verbose),
            cover: Coverage::default(),
            history: History::default(),
            queue: BTreeMap::new(),
            number: 0,
        }
    }

    /// A new, unique number.
    pub fn number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Schedules an event in `delay_ms`, after those already scheduled for the same time.
    pub fn after(&mut self, delay_ms: u64, event: impl FnOnce(&mut World) -> Check + 'static) {
        let key = (self.now_ms + delay_ms, self.number());
        self.queue.insert(key, Box::new(event));
    }

    /// Schedules an event in a node's process. It does not happen if the process has ended by then.
    pub fn after_in(
        &mut self,
        delay_ms: u64,
        (node, process): (usize, u32),
        event: impl FnOnce(&mut Node, &mut Env, &mut Watch) -> Check + 'static,
    ) {
        self.after(delay_ms, move |world| match &mut world.nodes[node] {
            node if node.runs(process) => event(node, &mut world.env, &mut world.watch),
            _ => Ok(()),
        });
    }

    /// Sends something to a shard's replica on a node, which handles it when its reactor runs.
    pub fn tell(
        &mut self,
        delay_ms: u64,
        node: usize,
        shard: u16,
        task: impl FnOnce(&mut Group, &mut Around<'_>, &mut Folders) -> Check + 'static,
    ) {
        self.after(delay_ms, move |world| {
            world.nodes[node].tell(&mut world.env, shard, task);
            Ok(())
        });
    }

    /// Like [`tell`](Self::tell), from the node's own process, with which it is lost.
    pub fn tell_self(
        &mut self,
        delay_ms: u64,
        here: (usize, u32),
        shard: u16,
        task: impl FnOnce(&mut Group, &mut Around<'_>, &mut Folders) -> Check + 'static,
    ) {
        self.after_in(delay_ms, here, move |node, env, _| {
            node.tell(env, shard, task);
            Ok(())
        });
    }

    /// Starts a node unless it runs by then.
    pub fn start(&mut self, delay_ms: u64, node: usize) {
        self.after(delay_ms, move |world| world.nodes[node].start(&mut world.env, &mut world.watch));
    }

    /// Advances time to the next event and returns it.
    pub fn next(&mut self) -> Option<Event> {
        let ((time_ms, _), event) = self.queue.pop_first()?;
        self.now_ms = time_ms;
        Some(event)
    }

    /// A random duration within the span.
    pub fn within(&mut self, span: Span) -> u64 {
        self.rng.random_range(span.0..=span.1)
    }

    /// True with probability 1/`times`; never if 0.
    pub fn once_in(&mut self, times: u32) -> bool {
        times > 0 && self.rng.random_range(0..times) == 0
    }

    /// True with probability `part`.
    pub fn chance(&mut self, part: f64) -> bool {
        part > 0.0 && self.rng.random_bool(part)
    }

    /// A random shard.
    pub fn shard(&mut self) -> u16 {
        self.rng.random_range(1..=self.plan.shards)
    }

    /// The true Unix time, by which clients choose dates, ms.
    pub fn client_wall_ms(&self) -> u64 {
        EPOCH_MS + self.now_ms
    }

    /// Records an event.
    pub fn note(&mut self, text: String) {
        self.trace.add(self.now_ms, text, true);
    }

    /// Records an event that says little about the cause of a failure: reports leave it out.
    pub fn detail(&mut self, text: String) {
        self.trace.add(self.now_ms, text, false);
    }
}
