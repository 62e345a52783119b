//! The whole simulation: nodes, clients, faults, and the two phases of a run. First come the faults; then they end, and
//! all work must get done.

use super::calls::{Answer, Client, Owed};
use super::faults::{FAULTS, mend_all};
use super::group::check_machine;
use super::node::Node;
use super::operator::Operator;
use super::oracle::recount;
use super::plan::Plan;
use super::state::Key;
use super::submitter::Submitter;
use super::violation::{Check, Violation};
use super::watch::Watch;
use super::worker::Worker;
use super::{Env, World, clocks, node_of, placement, workflows};
use crate::ensure_that;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// Time limit for finishing all work after the faults, ms.
const SETTLE_MS: u64 = 240_000;
/// Interval of the checks whether everything is done, ms.
const LOOK_MS: u64 = 500;

impl World {
    pub fn new(rng: SmallRng, plan: Plan, verbose: bool) -> World {
        let mut env = Env::new(rng, plan, verbose);
        let nodes = (0..env.plan.nodes).map(|node| Node::new(&mut env, node)).collect();
        let watch = Watch::new(&env);
        let (submitters, workers) = (env.plan.submitters, env.plan.submitters + env.plan.workers);
        let client = |client: usize| -> Box<dyn Client> {
            match client {
                client if client < submitters => Box::new(Submitter::new(client, env.plan.tasks_max)),
                client if client < workers => Box::new(Worker::new(client)),
                client => Box::new(Operator::new(client)),
            }
        };
        let mut clients: Vec<_> = (0..workers + env.plan.operators).map(client).collect();
        if env.plan.workflows {
            clients.extend(workflows::clients(clients.len()));
        }
        if env.plan.schedules {
            clients.push(workflows::scheduler(clients.len()));
        }
        World { env, watch, nodes, clients, acked_before_calm: 0, over: false }
    }

    pub fn run(&mut self) -> Check {
        for node in 0..self.nodes.len() {
            self.env.start(0, node);
        }
        for client in 0..self.clients.len() {
            let delay_ms = self.env.within((0, 500));
            self.env.after(delay_ms, move |world| world.wake(client));
        }
        self.env.after(self.env.plan.faulty_ms, World::calm);
        self.plan_fault();
        self.plan_target_change();
        if self.env.plan.wrong_clocks {
            clocks::plan(&mut self.env);
        }
        if self.env.plan.slow_disks {
            super::slow_disks::plan(self);
        }
        while !self.over {
            let event = self.env.next().expect("clients never stop");
            event(self)?;
        }
        Ok(())
    }

    pub fn wake(&mut self, client: usize) -> Check {
        self.clients[client].wake(&mut self.env, &mut self.watch);
        Ok(())
    }

    pub fn answer(&mut self, owed: Owed, answer: Answer) -> Check {
        self.env.detail(format!("client {}, request {}: {answer:?}", owed.client, owed.request));
        self.clients[owed.client].answer(&mut self.env, &self.watch, owed.request, answer)
    }

    /// The node whose replica considers itself the shard's leader.
    pub fn leader(&self, shard: u16) -> Option<usize> {
        self.nodes.iter().position(|node| node.group(shard).is_some_and(|group| group.is_leader()))
    }

    /// Crashes nodes and schedules their restart.
    pub fn crash(&mut self, which: &[usize]) -> Check {
        let World { env, nodes, .. } = self;
        for &node in which {
            nodes[node].crash(env)?;
            for other in nodes.iter_mut() {
                if env.once_in(2) {
                    other.unreachable(env, node);
                }
            }
            let down_ms = if env.once_in(4) { env.within((3_000, 20_000)) } else { env.within((50, 3_000)) };
            env.start(down_ms, node);
        }
        Ok(())
    }

    fn plan_fault(&mut self) {
        let delay_ms = self.env.within(self.env.plan.fault_ms);
        self.env.after(delay_ms, |world| {
            let name = world.env.plan.faults.choose(&mut world.env.rng).copied();
            let fault = FAULTS.iter().find(|(known, _)| Some(*known) == name && !world.env.calm);
            let Some((name, strike)) = fault else { return Ok(()) };
            world.env.cover.count(name);
            strike(world)?;
            world.plan_fault();
            Ok(())
        });
    }

    fn plan_target_change(&mut self) {
        let Some(span) = self.env.plan.target_change_ms else { return };
        let delay_ms = self.env.within(span);
        self.env.after(delay_ms, |world| {
            if !world.env.calm {
                placement::change(world);
                world.plan_target_change();
            }
            Ok(())
        });
    }

    fn calm(&mut self) -> Check {
        self.env.calm = true;
        self.env.note("calm".into());
        self.acked_before_calm = self.env.history.acked.len();
        mend_all(self);
        self.settle(self.env.now_ms)
    }

    /// Ends the run once all work is done, after checking the final state.
    fn settle(&mut self, calm_ms: u64) -> Check {
        let calm_ms = if clocks::are_in_doubt(self) { self.env.now_ms } else { calm_ms };
        let took_ms = self.env.now_ms - calm_ms;
        if let Err(detail) = self.settled() {
            ensure_that!("all work gets done", took_ms <= SETTLE_MS, "{detail}");
            self.env.after(LOOK_MS, move |world| world.settle(calm_ms));
            return Ok(());
        }
        self.env.cover.count(match took_ms {
            0..15_000 => "settled within 15 s",
            15_000..60_000 => "settled within 60 s",
            _ => "settled later",
        });
        self.over = true;
        self.check_end()
    }

    /// # Errors
    /// Something that is not done yet.
    fn settled(&self) -> Result<(), String> {
        if !self.clients.iter().all(|client| client.is_done()) {
            return Err("a submission has no answer".into());
        }
        if self.env.history.acked.len() == self.acked_before_calm {
            return Err("nothing new was submitted".into());
        }
        for (&shard, oracle) in &self.watch.oracles {
            let machine = oracle.machine();
            if let Some(reopened) = machine.reopened().next() {
                return Err(format!("shard {shard}: the readers of {reopened:?} are not resumed"));
            }
            if machine.live() > 0 {
                let (first, task) = (machine.jobs().from(0).next(), machine.tasks_from(0).next());
                return Err(format!("shard {shard}: {} jobs live, such as {first:?} of {task:?}", machine.live()));
            }
            if let Some(steps) = machine.workflows_below("", u64::MAX).next().and_then(|task| machine.steps(task)) {
                return Err(format!("shard {shard}: a workflow has not ended: {steps:?}"));
            }
            if let Some(schedule) = machine.schedules().next() {
                return Err(format!("shard {shard}: a schedule has not fired since the faults ended: {schedule:?}"));
            }
            if let Some(reopened) = machine.reopened().next() {
                return Err(format!("shard {shard}: downstream tasks were not resumed: {reopened:?}"));
            }
            if let Some(notices) = machine.due_notices().next() {
                return Err(format!("shard {shard}: a notification is due: {notices:?}"));
            }
            self.settled_members(shard).map_err(|why| format!("shard {shard}: {why}"))?;
        }
        Ok(())
    }

    /// # Errors
    /// A difference between the members and the newest target.
    fn settled_members(&self, shard: u16) -> Result<(), String> {
        let (oracle, target) = (self.watch.oracle(shard), self.env.meta.newest(shard));
        let (committed, members) = (oracle.committed(), oracle.members.newest());
        let others = [&members.outgoing, &members.learners, &members.learners_next];
        let whole = self.env.meta.is_whole(shard) && others.iter().all(|others| others.is_empty());
        if !whole || members.voters != target.members.voters {
            return Err(format!("it has {members:x?}, and should have {target:x?}"));
        }
        let mut leaders = 0;
        for (at, node) in self.nodes.iter().enumerate() {
            let wanted = target.members.voters.iter().find(|peer| node_of(**peer) == at);
            let (local, group) = (node.replicas.get(&shard), node.group(shard));
            let there = local.map(|local| &local.peer) == wanted && group.is_some() == wanted.is_some();
            if !node.is_up() || !there {
                return Err(format!("node {at} is down, or does not have just replica {wanted:x?}"));
            }
            let Some(core) = group.map(|group| group.core()) else { continue };
            leaders += usize::from(core.serves());
            let applied = core.replica_ref().applied_index();
            if applied != committed {
                return Err(format!("node {at} has applied {applied} of {committed}"));
            }
        }
        if leaders == 1 { Ok(()) } else { Err(format!("it has {leaders} leaders")) }
    }

    /// Checks that every replica has everything that was acknowledged.
    fn check_end(&mut self) -> Check {
        let ledgers = self.watch.oracles.iter().map(|(shard, oracle)| (*shard, &oracle.ledger)).collect();
        workflows::check_followers(&ledgers)?;
        workflows::check_caught_up(&self.watch)?;
        for shard in 1..=self.env.plan.shards {
            self.watch.oracle(shard).ledger.check_told()?;
            recount(self.watch.oracle(shard))?;
            for peer in self.env.meta.newest(shard).members.voters.clone() {
                let at = node_of(peer);
                self.check_replica(at, shard)
                    .map_err(|why| why.at(format_args!("node {at} shard {shard} at the end")))?;
            }
        }
        Ok(())
    }

    fn check_replica(&mut self, at: usize, shard: u16) -> Check {
        let oracle = self.watch.oracle(shard);
        let digest = oracle.machine().digest();
        let local = self.nodes[at].replicas.get_mut(&shard);
        let Some((group, folders)) = local.and_then(|local| Some((local.group.as_mut()?, &mut local.folders))) else {
            return Err(Violation { invariant: "a member runs", detail: String::new() });
        };
        check_machine(group.core().state())?;
        ensure_that!("I8 equal digests", group.core().state().digest() == digest, "in memory");
        group.write_out(folders);
        folders.store().flush(u64::MAX);
        ensure_that!("old snapshots are removed", folders.len() <= 3, "there are {} state folders", folders.len());
        let records = &folders.store().durable;
        let loaded = records.load(shard);
        let loaded = loaded.map_err(|error| Violation { invariant: "state loads", detail: error.to_string() })?;
        ensure_that!("I8 equal digests", loaded.digest() == digest, "what is stored differs from what is in memory");
        let ended = records.rows.iter().filter_map(|(key, record)| match key {
            Key::EndedJob(seq) => Some((seq, &record[..])),
            _ => None,
        });
        let equal = ended.eq(oracle.ended.iter().map(|(seq, (_, _, record))| (seq, &record[..])));
        ensure_that!("I1 archive is complete", equal, "{} jobs have ended", oracle.ended.len());
        ensure_that!("I8 equal rows", records.keyed == *oracle.rows(), "it has {} rows", records.keyed.len());
        let left = records.rows.keys().find(|key| match key {
            Key::Body(seq) => !records.rows.contains_key(&Key::Kept(*seq)) && !oracle.ledger.has(*seq),
            key => matches!(key, Key::Job(_) | Key::Task(_)),
        });
        ensure_that!("bodies end with their jobs", left.is_none(), "{left:?} is left");
        Ok(())
    }
}
