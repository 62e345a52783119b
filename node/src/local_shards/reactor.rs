//! A task that owns replicas. It handles messages, finished appends and requests, ticks, runs a turn of each group
//! that has work, and sleeps until woken.

use crate::local_shards::group::{AnyGroup, Context, each_kind};
use crate::local_shards::log_writer::LogWriter;
use crate::local_shards::mailbox::{MESSAGES, Mailbox, Task};
use crate::local_shards::maintenance::Maintenance;
use crate::local_shards::moves::Moves;
use crate::local_shards::outbound::Outbound;
use crate::local_shards::state_writer::StateWriter;
use crate::local_shards::ticks::{Alarm, Ticks};
use crate::net::runtime::Blocking;
use crate::shared_state::NodeState;
use crate::shared_state::inbox::Bell;
use moso_base::clock::Clock;
use moso_base::error::Error;
use moso_base::limits::HELD_BODY_BYTES;
use moso_base::process::slowdown;
use moso_store::disk::Level;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

/// A reactor is busy if its turns take this much of the time.
const BUSY_PERMILLE: u64 = 50;
/// From this much CPU time on, the reactor's thread limits the rate. It then leaves syncs to the log writer.
const HOT_PERMILLE: u64 = 500;
/// A busy reactor yields this often between turns, because a request passes several tasks on its way from the socket.
const YIELDS_BUSY: u32 = 3;

/// The memory for unwritten changes and cached entries is divided among the groups that have such changes, but at least
/// among as many as are open in a small cluster, and the meta group.
const SHARING_MIN: usize = 7;

#[derive(Clone, Copy, PartialEq)]
enum Load {
    Light,
    Busy,
    /// Busy, on a thread that has no time to wait for syncs.
    Hot,
    /// Busy, on the only node. With no followers to wait for during a sync, the reactor leaves syncs to the log writer
    /// and continues.
    BusyAlone,
}

pub struct Reactor {
    /// Its position among the node's reactors.
    pub number: usize,
    pub groups: BTreeMap<u16, AnyGroup>,
    pub mailbox: Arc<Mailbox>,
    /// For quick writes to the log.
    pub blocking: Blocking,
    /// Shared by all threads of the node.
    pub node_state: Arc<NodeState>,
    pub outbound: Outbound,
    pub log: LogWriter,
    pub states: StateWriter,
    pub data: PathBuf,
    /// Flushes, log truncation and leadership transfers.
    pub maintenance: Maintenance,
    pub moves: Moves,
    pub clock: Clock,
    pub ticks: Ticks,
    /// Version of the objects from which the groups' policy was derived.
    pub policy_version: u64,
    /// When each group needs a turn even without input, ms.
    pub due: BTreeMap<u16, u64>,
    /// Groups that are new or have reads left, of which the bell does not tell.
    pub unfinished: Vec<u16>,
}

impl Reactor {
    /// Runs until stopped.
    ///
    /// # Errors
    /// The node must stop.
    pub async fn run(mut self) -> Result<(), Error> {
        let mut dirty: Vec<u16> = self.groups.keys().copied().collect();
        let turn_time = metrics::histogram!("moso_stage_seconds", "stage" => "turn");
        let (mut worked_us, mut load, mut ticked_ms) = (0, Load::Light, 0);
        let (bell, mut alarm) = (self.mailbox.bell(), Alarm::new(self.clock));
        loop {
            // This turn takes everything for which the reactor was woken so far.
            bell.clear();
            if self.mailbox.is_stopped() {
                break;
            }
            let start = self.clock.read();
            let now = start.mono_ms;
            for _ in 0..self.ticks.take_slept(now, start.is_idle) {
                self.groups.values_mut().for_each(|group| each_kind!(group, group => group.replica().tick()));
            }
            self.run_tasks(&mut dirty);
            self.take_mail(&mut dirty);
            self.take_requests(&bell, &mut dirty);
            if self.ticks.take_due(now, start.is_idle) {
                load = self.load(std::mem::take(&mut worked_us), now - std::mem::replace(&mut ticked_ms, now));
                self.tick(now, &mut dirty)?;
            }
            if now >= self.moves.due_ms() {
                self.moves.advance(&mut self.groups, &self.node_state, now, &mut dirty)?;
            }
            if self.due.values().any(|due| *due <= now) {
                dirty.extend(self.due.extract_if(.., |_, due| *due <= now).map(|(shard, _)| shard));
            }
            if !dirty.is_empty() {
                self.turn(&mut dirty, load)?;
                let end = self.clock.read();
                if !end.is_idle {
                    self.ticks.end_rest();
                }
                let took_us = end.mono_us - start.mono_us;
                worked_us += took_us;
                turn_time.record(took_us as f64 / 1e6);
            }
            self.pause(&bell, &mut alarm, load).await;
        }
        // The node flushes the stores once its reactors have ended.
        self.groups.values_mut().try_for_each(|group| each_kind!(group, group => group.write_state(true)).map(drop))
    }

    /// Sleeps until there is work. The other tasks of this thread run in any case.
    async fn pause(&mut self, bell: &Bell, alarm: &mut Alarm, load: Load) {
        let wake_ms = self.due.values().copied().fold(self.ticks.wake_ms().min(self.moves.due_ms()), u64::min);
        let has_slept = self.unfinished.is_empty() && !bell.has_news() && alarm.sleep(wake_ms, bell).await;
        // Under load, more requests and messages then share the next turn.
        let yields = match load {
            Load::Light => u32::from(!has_slept),
            Load::BusyAlone => 1,
            Load::Busy | Load::Hot => YIELDS_BUSY,
        };
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
    }

    /// `worked_us`: duration of the turns in the `passed_ms` since the last tick.
    fn load(&self, worked_us: u64, passed_ms: u64) -> Load {
        let is_hot = self.node_state.load.note_reactor(self.number) / slowdown() >= passed_ms * HOT_PERMILLE;
        let busy = worked_us / slowdown() >= self.ticks.tick_ms * BUSY_PERMILLE;
        match (busy, self.node_state.hints().is_empty()) {
            (false, _) => Load::Light,
            (true, false) if is_hot => Load::Hot,
            (true, false) => Load::Busy,
            (true, true) => Load::BusyAlone,
        }
    }

    fn take_mail(&mut self, dirty: &mut Vec<u16>) {
        while let Some((shard, number)) = self.mailbox.persisted.pop() {
            if let Some(group) = self.groups.get_mut(&shard) {
                each_kind!(group, group => group.persisted(number));
                dirty.extend(group.has_work().then_some(shard));
            }
        }
        for _ in 0..MESSAGES {
            let Some((shard, message)) = self.mailbox.messages.pop() else { break };
            if let Some(group) = self.groups.get_mut(&shard) {
                each_kind!(group, group => group.step(*message));
                dirty.extend(group.has_work().then_some(shard));
            }
        }
        while let Some((shard, index)) = self.mailbox.flushed.pop() {
            if let Some(group) = self.groups.get_mut(&shard) {
                each_kind!(group, group => self.maintenance.flushed(group, &self.node_state, index));
            }
        }
        while let Some(node) = self.mailbox.unreachable.pop() {
            for group in self.groups.values_mut() {
                each_kind!(group, group => group.unreachable(node));
            }
        }
    }

    fn take_requests(&mut self, bell: &Bell, dirty: &mut Vec<u16>) {
        let cx = Context {
            node_state: &self.node_state,
            outbound: &self.outbound,
            log: &self.log,
            states: &self.states,
            clock: self.clock,
        };
        bell.take(self.groups.last_key_value().map_or(0, |(shard, _)| *shard), &mut self.unfinished);
        self.unfinished.sort_unstable();
        self.unfinished.dedup();
        let has_work = |group: &mut AnyGroup| each_kind!(group, group => group.take_requests(&cx));
        dirty.extend(self.unfinished.drain(..).filter(|shard| self.groups.get_mut(shard).is_some_and(has_work)));
    }

    fn tick(&mut self, now: u64, dirty: &mut Vec<u16>) -> Result<(), Error> {
        self.refresh_policy();
        self.end_retired();
        let draining = self.mailbox.is_draining();
        let yields = draining || self.node_state.health.disk().is_unwilling();
        let is_active = |group: &&AnyGroup| each_kind!(group, group => group.core().has_unwritten());
        let sharing = self.groups.values().filter(is_active).count().max(self.groups.len().clamp(1, SHARING_MIN));
        let is_leader = |group: &&AnyGroup| matches!(group, AnyGroup::Jobs(group) if group.core().serves());
        let held_bytes = HELD_BODY_BYTES / self.groups.values().filter(is_active).filter(is_leader).count().max(1);
        // Leaders that were elected at different ticks would otherwise each wake their followers separately.
        if self.groups.values_mut().any(|group| each_kind!(group, group => group.replica().is_heartbeat_due())) {
            self.groups.values_mut().for_each(|group| each_kind!(group, group => group.replica().advance_heartbeat()));
        }
        let health = &self.node_state.health;
        let is_starved = health.starvation.is_starved(now) || health.outlook().are_many_starved;
        for group in self.groups.values_mut() {
            // The meta group always takes entries, because they may order the rebuild that frees space.
            if let AnyGroup::Jobs(group) = group {
                group.replica().set_out_of_space(health.disk().level() == Level::Exhausted);
                group.raft.core().set_starved(is_starved);
                group.raft.core().set_held_bytes(held_bytes);
            }
            each_kind!(group, group => {
                group.tick(self.clock, sharing);
                if yields || group.replica().leader().is_none() {
                    self.clock.note_work(now);
                }
                self.maintenance.steer(group, &self.node_state, yields, now);
                if !draining {
                    self.maintenance.tick(group, &self.node_state, now)?;
                }
                dirty.extend((!group.rests(now)).then_some(group.shard));
            });
        }
        Ok(())
    }

    fn run_tasks(&mut self, dirty: &mut Vec<u16>) {
        if self.mailbox.tasks.is_empty() {
            return;
        }
        for _ in 0..self.mailbox.tasks.len() {
            let Some(task) = self.mailbox.tasks.pop() else { break };
            self.run_task(task);
        }
        dirty.extend(self.groups.keys());
        self.end_retired();
    }

    fn end_retired(&mut self) {
        let is_gone = |group: &AnyGroup| each_kind!(group, group => group.raft.is_gone());
        let gone: Vec<u16> = self.groups.iter().filter(|(_, group)| is_gone(group)).map(|(shard, _)| *shard).collect();
        for shard in gone {
            self.end(shard);
        }
    }

    fn run_task(&mut self, task: Task) {
        let now = self.clock.mono_ms();
        match task {
            Task::Add(group) => {
                self.unfinished.push(group.shard());
                self.groups.insert(group.shard(), *group);
                // So that the next tick gives the new group the policy too.
                self.policy_version = u64::MAX;
            }
            Task::Retire { shard, peer } => {
                if let Some(group) = self.groups.get_mut(&shard) {
                    each_kind!(group, group => group.retire(peer));
                }
            }
            Task::TableChanged => self.moves.hurry(now),
            Task::TableRead { shard, term } => {
                self.moves.hurry(now);
                if let Some(group) = self.groups.get_mut(&shard) {
                    each_kind!(group, group => group.raft.table_read(term));
                }
            }
            Task::Transfer { shard, peer, progress } => {
                self.moves.hurry(now);
                if let Some(group) = self.groups.get_mut(&shard) {
                    each_kind!(group, group => group.raft.transfer_progress(peer, progress, now));
                }
            }
            Task::Prepared { shard, snapshot, taken } => {
                let useful = match self.groups.get_mut(&shard) {
                    Some(group) => each_kind!(group, group => group.prepare(snapshot, now)),
                    None => {
                        crate::local_shards::group::remove(snapshot.store);
                        false
                    }
                };
                let _ = taken.send(useful);
            }
        }
    }

    fn end(&mut self, shard: u16) {
        let Some(group) = self.groups.remove(&shard) else { return };
        let (peer, store) = each_kind!(group, group => group.end(&self.node_state));
        self.maintenance.forget(shard);
        let replica = (self.data.clone(), shard, peer);
        crate::local_shards::replicas::destroy(
            self.node_state.clone(),
            self.log.clone(),
            self.maintenance.log().clone(),
            replica,
            store,
        );
    }

    fn refresh_policy(&mut self) {
        let meta = self.node_state.meta.load();
        if meta.version() == self.policy_version {
            return;
        }
        self.policy_version = meta.version();
        let policy = crate::local_shards::maintenance::policy(&meta);
        for group in self.groups.values_mut() {
            if let AnyGroup::Jobs(group) = group {
                group.raft.core().set_policy(policy.clone());
            }
        }
    }

    fn turn(&mut self, dirty: &mut Vec<u16>, load: Load) -> Result<(), Error> {
        let cx = Context {
            node_state: &self.node_state,
            outbound: &self.outbound,
            log: &self.log,
            states: &self.states,
            clock: self.clock,
        };
        dirty.sort_unstable();
        dirty.dedup();
        for shard in dirty.drain(..) {
            if let Some(group) = self.groups.get_mut(&shard) {
                let due = each_kind!(group, group => group.turn(&cx).map(|()| group.raft.due_ms()))?;
                if each_kind!(group, group => group.raft.has_reads()) {
                    self.unfinished.push(shard);
                }
                match due {
                    Some(due) => self.due.insert(shard, due),
                    None => self.due.remove(&shard),
                };
            }
        }
        self.outbound.flush();
        self.log.begin(matches!(load, Load::Light | Load::Busy).then_some(&self.blocking));
        Ok(())
    }
}
