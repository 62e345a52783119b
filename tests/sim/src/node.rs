//! A simulated node: its disk and clocks, which survive a crash, and its process, which does not. As in the real node,
//! the process has one reactor for all shards and a log writer.

use super::calls::{Answer, Ask, Owed, answer};
use super::group::{Around, Group};
use super::local::{Local, manage};
use super::log::{Disk, Key, LogWriter};
use super::state::Folders;
use super::time::EPOCH_MS;
use super::violation::Check;
use super::watch::Watch;
use super::{Env, node_of};
use moso_queue::records::command::Reply;
use moso_shard::ConfState;
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, VecDeque};

/// Start value of monotonic clocks, ms.
const MONO_START_MS: u64 = 1_000_000;
/// Longer pauses count as time without contact to followers; a leader does not notice shorter ones.
const PAUSE_COUNTED_MS: u64 = 700;
/// Tasks handled in one run of the reactor.
const TASKS_PER_RUN: usize = 64;

/// Something for a shard's replica.
type Task = Box<dyn FnOnce(&mut Group, &mut Around<'_>, &mut Folders) -> Check>;

struct Process {
    writer: LogWriter,
    /// Finished appends, which the reactor handles first.
    persisted: Vec<(u16, Task)>,
    inbox: VecDeque<(u16, Task)>,
    next_tick_ms: u64,
    /// When replicas are next opened or destroyed.
    manage_ms: u64,
    /// When the reactor runs next, true time.
    planned_ms: u64,
}

pub struct Node {
    node: usize,
    pub disk: Disk,
    /// The replicas on its disk.
    pub replicas: BTreeMap<u16, Local>,
    process: Option<Process>,
    /// Number of the process: changes with every restart.
    number: u32,
    started_ms: u64,
    drift_ppm: i64,
    pub wall_offset_ms: i64,
    /// When the process was paused, and until when.
    paused_ms: Option<(u64, u64)>,
}

impl Node {
    /// A node that has not started yet.
    pub fn new(env: &mut Env, node: usize) -> Node {
        let (mut replicas, mut disk) = (BTreeMap::new(), Disk::new(1));
        for shard in 1..=env.plan.shards - u16::from(env.plan.last_is_added) {
            let initial_voters = env.meta.initial_voters(shard);
            let members = ConfState { voters: initial_voters.iter().copied().collect(), ..ConfState::default() };
            if let Some(peer) = initial_voters.iter().find(|peer| node_of(**peer) == node) {
                replicas.insert(shard, Local::new(*peer, Some(members)));
                disk.newest.insert(shard, *peer);
            }
        }
        let drift = env.plan.drift_ppm;
        let drift_ppm = env.rng.random_range(-drift..=drift);
        let (process, paused_ms, wall_offset_ms) = (None, None, 0);
        Node { node, disk, replicas, process, number: 0, started_ms: 0, drift_ppm, wall_offset_ms, paused_ms }
    }

    /// Whether the process is running, perhaps paused.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether this process is still running.
    pub fn runs(&self, number: u32) -> bool {
        self.is_up() && self.number == number
    }

    fn here(&self) -> (usize, u32) {
        (self.node, self.number)
    }

    /// A shard's replica, if the process runs.
    pub fn group(&self, shard: u16) -> Option<&Group> {
        self.replicas.get(&shard)?.group.as_ref()
    }

    pub fn keys(&self) -> Vec<Key> {
        self.replicas.iter().map(|(shard, local)| (*shard, local.peer)).collect()
    }

    /// Commit index that the replica would find on disk after a crash; 0 for a replica without state.
    pub fn known_committed(&mut self, key: Key) -> u64 {
        let Some(local) = self.replicas.get_mut(&key.0).filter(|local| local.peer == key.1) else { return 0 };
        let logged = self.disk.with(key, |log| log.hard_state.commit.max(log.truncated().index));
        logged.max(local.folders.store().durable.applied.index)
    }

    /// A crashed node loses its disk and gets a new, empty one.
    pub fn wipe(&mut self, watch: &mut Watch) {
        self.keys().into_iter().for_each(|key| watch.lost(key));
        self.replicas.clear();
        self.disk = Disk::new(self.disk.number + 1);
    }

    /// A starting node may read an old view of the target members.
    fn forget_views(&self, env: &mut Env) {
        for shard in 1..=env.plan.shards {
            let newest = env.meta.newest(shard).version;
            if newest > 1 && !env.calm && env.once_in(4) {
                let version = env.within((1, newest));
                env.meta.forget(self.node, shard, version);
                super::meta::learn(env, self.node, shard);
            }
        }
    }

    fn mono_ms(&self, now_ms: u64) -> u64 {
        let passed = (now_ms - self.started_ms) as i64;
        let drifted = passed + passed * self.drift_ppm / 1_000_000;
        MONO_START_MS + drifted.max(0) as u64
    }

    /// Lends the replicas of the running process, and what they need.
    fn with(
        &mut self,
        env: &mut Env,
        watch: &mut Watch,
        work: impl FnOnce(&mut Around<'_>, &mut BTreeMap<u16, Local>) -> Check,
    ) -> Check {
        let (here, mono_ms) = (self.here(), self.mono_ms(env.now_ms));
        let wall_ms = ((EPOCH_MS + env.now_ms) as i64 + self.wall_offset_ms) as u64;
        let Some(Process { writer, .. }) = &mut self.process else { return Ok(()) };
        let mut around = Around { env, watch, disk: &mut self.disk, writer, here, mono_ms, wall_ms };
        work(&mut around, &mut self.replicas)
    }

    /// Starts the process from what is on disk, unless it runs.
    pub fn start(&mut self, env: &mut Env, watch: &mut Watch) -> Check {
        if self.is_up() {
            return Ok(());
        }
        self.number += 1;
        self.started_ms = env.now_ms;
        self.forget_views(env);
        let offset_ms = env.within((0, env.plan.tick_ms));
        let writer = LogWriter::new(&self.disk, env.now_ms);
        env.reports.tell(self.node, &writer.times, env.now_ms);
        self.process = Some(Process {
            writer,
            persisted: Vec::new(),
            inbox: VecDeque::new(),
            next_tick_ms: MONO_START_MS + offset_ms,
            manage_ms: MONO_START_MS,
            planned_ms: u64::MAX,
        });
        self.with(env, watch, |around, replicas| {
            replicas.iter_mut().try_for_each(|(shard, local)| local.open(around, *shard))?;
            replicas.retain(|_, local| !local.damaged);
            Ok(())
        })?;
        self.plan_run(env, offset_ms);
        Ok(())
    }

    /// Kills the process. Data that was not synced or flushed is lost.
    pub fn crash(&mut self, env: &mut Env) -> Check {
        let Some(process) = self.process.take() else { return Ok(()) };
        self.paused_ms = None;
        env.reports.forget(self.node);
        for local in self.replicas.values_mut() {
            local.group = None;
            local.folders.crash();
        }
        process.writer.crash(env, &mut self.disk, self.node)
    }

    /// Pauses the process, as SIGSTOP does.
    pub fn pause(&mut self, env: &mut Env, ms: u64) {
        if self.is_up() && self.paused_ms.is_none() {
            self.paused_ms = Some((env.now_ms, env.now_ms + ms));
        }
    }

    /// Resumes the process.
    pub fn resume(&mut self, env: &mut Env, watch: &mut Watch) {
        let Some((since_ms, _)) = self.paused_ms.take() else { return };
        let paused_ms = env.now_ms - since_ms;
        if paused_ms > PAUSE_COUNTED_MS {
            watch.leaderships.paused_ms[self.node] += paused_ms;
        }
        if let Some(process) = &mut self.process {
            process.planned_ms = u64::MAX;
        }
        self.plan_run(env, 0);
    }

    /// Schedules a run of the reactor in `delay_ms`, unless an earlier one is scheduled.
    fn plan_run(&mut self, env: &mut Env, delay_ms: u64) {
        let (here, planned_ms) = (self.here(), env.now_ms + delay_ms);
        if let Some(process) = self.process.as_mut().filter(|process| planned_ms < process.planned_ms) {
            process.planned_ms = planned_ms;
            env.after_in(delay_ms, here, move |node, env, watch| node.run(env, watch, planned_ms));
        }
    }

    fn wake(&mut self, env: &mut Env) {
        let delay_ms = env.within(env.plan.reaction_ms);
        self.plan_run(env, delay_ms);
    }

    /// Queues a task for the reactor, if the process runs.
    pub fn tell(
        &mut self,
        env: &mut Env,
        shard: u16,
        task: impl FnOnce(&mut Group, &mut Around<'_>, &mut Folders) -> Check + 'static,
    ) {
        if let Some(process) = &mut self.process {
            process.inbox.push_back((shard, Box::new(task)));
            self.wake(env);
        }
    }

    /// This node cannot reach another one.
    pub fn unreachable(&mut self, env: &mut Env, node: usize) {
        self.replicas.values_mut().flat_map(|local| &mut local.group).for_each(|group| group.report_unreachable(node));
        self.wake(env);
    }

    /// A log write has finished.
    pub fn synced(&mut self, env: &mut Env) -> Check {
        let here = self.here();
        if let Some((_, until_ms)) = self.paused_ms {
            env.after_in(until_ms.saturating_sub(env.now_ms) + 1, here, |node, env, _| node.synced(env));
            return Ok(());
        }
        if std::mem::take(&mut self.disk.fails) {
            // Law 1: a failed write ends the process.
            env.cover.count("sync failed");
            self.crash(env)?;
            let delay_ms = env.within((100, 3_000));
            env.start(delay_ms, self.node);
            return Ok(());
        }
        let Some(process) = &mut self.process else { return Ok(()) };
        for (key, number) in process.writer.synced(env, &mut self.disk, here)? {
            let task = move |group: &mut Group, around: &mut Around<'_>, folders: &mut Folders| {
                group.persisted(around, folders, key, number)
            };
            process.persisted.push((key.0, Box::new(task)));
        }
        self.wake(env);
        Ok(())
    }

    /// A client's request arrives. One of the node's threads prepares it and passes it to the reactor after some delay.
    pub fn request(&mut self, env: &mut Env, shard: u16, owed: Owed, ask: Ask) -> Check {
        if self.paused_ms.is_some() {
            // A paused process does not answer: the client will time out.
            return Ok(());
        }
        let (node, here, is_up) = (self.node, self.here(), self.is_up());
        let Some(group) = self.replicas.get_mut(&shard).and_then(|local| local.group.as_mut()) else {
            let (target, _) = env.meta.view(node, shard);
            let member = target.members.voters.iter().copied().choose(&mut env.rng).map(node_of);
            answer(env, node, owed, if is_up { Answer::NotLeader(member) } else { Answer::Down });
            return Ok(());
        };
        let popped = group.prepare(env, &ask)?;
        if matches!(ask, Ask::Lease { .. }) && popped.is_empty() && group.core().serves() {
            answer(env, node, owed, Answer::Reply(Reply::Leased(Vec::new())));
            return Ok(());
        }
        let delay_ms = if !env.calm && env.once_in(50) { env.within((1, 3_000)) } else { 0 };
        env.tell_self(delay_ms, here, shard, move |group, around, _| group.take(around, owed, ask, &popped));
        Ok(())
    }

    /// Transfers a shard's leadership to another node.
    pub fn transfer(&mut self, env: &mut Env, shard: u16, to: usize) -> bool {
        let group = self.replicas.get_mut(&shard).and_then(|local| local.group.as_mut());
        let begun = group.is_some_and(|group| group.transfer(to));
        if begun {
            self.wake(env);
        }
        begun
    }

    /// Runs the reactor: it handles its tasks, ticks, and gives each shard a turn.
    fn run(&mut self, env: &mut Env, watch: &mut Watch, planned_ms: u64) -> Check {
        let (mono_ms, paused) = (self.mono_ms(env.now_ms), self.paused_ms.is_some());
        let Some(process) = self.process.as_mut().filter(|process| process.planned_ms == planned_ms && !paused) else {
            return Ok(());
        };
        process.planned_ms = u64::MAX;
        let count = process.inbox.len().min(TASKS_PER_RUN);
        let mut tasks = std::mem::take(&mut process.persisted);
        tasks.extend(process.inbox.drain(..count));
        let (ticks, manages) = (mono_ms >= process.next_tick_ms, mono_ms >= process.manage_ms);
        if ticks {
            process.next_tick_ms = mono_ms + env.plan.tick_ms;
        }
        if manages {
            process.manage_ms = mono_ms + env.within((500, 1_500));
            env.reports.tell(self.node, &process.writer.times, env.now_ms);
        }
        // A fast clock is early by less than this.
        let until_tick_ms = process.next_tick_ms.saturating_sub(mono_ms) + 1;
        let sleep_ms = if process.inbox.is_empty() { until_tick_ms } else { 0 };
        self.with(env, watch, |around, replicas| {
            for (shard, task) in tasks {
                visit(around, replicas, shard, task)?;
            }
            if manages {
                manage(around, replicas)?;
            }
            for shard in 1..=around.env.plan.shards {
                visit(around, replicas, shard, |group, around, folders| {
                    if ticks {
                        group.tick(around, folders)?;
                    }
                    group.turn(around, folders)
                })?;
            }
            Ok(())
        })?;
        self.plan_run(env, sleep_ms);
        Ok(())
    }
}

/// Runs a task with a shard's replica, if there is one.
fn visit(
    around: &mut Around<'_>,
    replicas: &mut BTreeMap<u16, Local>,
    shard: u16,
    task: impl FnOnce(&mut Group, &mut Around<'_>, &mut Folders) -> Check,
) -> Check {
    match replicas.get_mut(&shard) {
        Some(Local { group: Some(group), folders, .. }) => task(group, around, folders)
            .map_err(|violation| violation.at(format_args!("node {} shard {shard}", around.here.0))),
        _ => Ok(()),
    }
}
