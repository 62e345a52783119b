//! What the leader of a shard does outside the log, and then records: it follows parents, slices outputs,
//! registers outputs, sends notifications, and forgets old tasks.

use super::upstream::{downstream, follow};
use crate::Env;
use crate::objects::{USUAL, WITH_BAN};
use crate::oracle::Oracle;
use crate::watch::Watch;
use moso_proto::ShardId;
use moso_proto::step::Role;
use moso_queue::dispatch::usage::Usage;
use moso_queue::leader::duties::{self, Facts};
use moso_queue::leader::upstream::{Dependencies, Follower, News};
use moso_queue::meta::MetaView;
use moso_queue::records::command::{Command, Update};
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;
use moso_queue::records::workflow::Steps;
use moso_queue::records::workflow::slices::{Slice, Sliced, Slicing, Unsliced};
use rand::RngExt;

/// Stands for the weeks for which an ended task is kept, ms.
const KEPT_MS: u64 = 5_000;

pub fn decide(env: &mut Env, watch: &mut Watch, shard: u16) -> Vec<Command> {
    let machine = watch.oracle(shard).machine();
    let meta: &MetaView = if !env.calm && env.once_in(8) { &WITH_BAN } else { &USUAL };
    let work = duties::due(machine, Facts { meta, usage: &usage(watch) });
    let dependencies = Dependencies { shard, readers: work.following, ..Dependencies::default() };
    let mut updates: Vec<Update> = machine.due_workflows().filter_map(|steps| slice(env, steps)).collect();
    for news in follow(&mut Follower::default(), dependencies, watch) {
        if let News::Update(update) = news {
            updates.push(*update);
        }
    }
    let unregistered = machine.due_workflows().filter(Steps::needs_registration).map(|steps| steps.work.seq);
    let (unregistered, due): (Vec<u64>, Vec<Notices>) =
        (unregistered.collect(), machine.due_notices().cloned().collect());
    let oracle = watch.oracle_mut(shard);
    updates.extend(unregistered.into_iter().filter_map(|task| register(env, oracle, task)));
    updates.extend(due.iter().flat_map(|notices| notify(env, oracle, notices)));
    if !env.calm && env.once_in(4) {
        updates.extend(forget(watch, shard));
    }
    updates.into_iter().map(|update| Command::Update(Box::new(update))).collect()
}

/// Stands for PanDA's splitter: each of the next slices has a few whole outputs.
fn slice(env: &mut Env, steps: Steps<'_>) -> Option<Update> {
    let Unsliced { role, from, outputs, is_last, .. } = steps.unsliced()?;
    let (size, mut next, mut slices) = (env.rng.random_range(1..=3), from, Vec::new());
    while next.output + size <= outputs || is_last && next.output < outputs {
        let end = outputs.min(next.output + size);
        slices.push(Slice { start: next, end, files: end - next.output, events: None });
        next.output = end;
    }
    env.cover.count_n("workflows: slices proposed", slices.len() as u64);
    let to = Slicing { next, examined: outputs, has_enough: false };
    Some(Update::Sliced { task: steps.work.seq, role, sliced: Sliced { from, slices, to } })
}

fn usage(watch: &Watch) -> Usage {
    let mut usage = Usage::default();
    for machine in watch.oracles.values().map(Oracle::machine) {
        for task in machine.tasks_from(0) {
            let owner = machine.classes().get(task.class).key.owner.to_string();
            *usage.user_live.entry(owner).or_default() += u64::from(task.jobs - task.ended());
        }
    }
    usage
}

/// Registers the next outputs, as far as the catalogue takes them.
fn register(env: &mut Env, oracle: &mut Oracle, task: u64) -> Option<Update> {
    let record = oracle.workflow(task)?;
    let (steps, fails) = (record.steps()?, !env.calm && env.once_in(4));
    let mut jobs = steps.workflow.registration.as_ref()?.jobs;
    for step in steps.iter() {
        let known = &mut jobs[step.role.unwrap_or(Role::Work) as usize];
        let upto = if fails { env.rng.random_range(*known..=step.finished()) } else { step.finished() };
        for n in std::mem::replace(known, upto)..upto {
            let job = rows::last_number(oracle.rows().get(&rows::finished(step.seq, n))?);
            oracle.ledger.register(task, job);
        }
    }
    let closed = !fails && steps.is_over();
    if closed {
        oracle.ledger.close(task);
    }
    Some(Update::Registered { task, jobs, closed, error: if fails { "down" } else { "" }.into(), refused: "".into() })
}

fn notify(env: &mut Env, oracle: &mut Oracle, notices: &Notices) -> Vec<Update> {
    let (task, event, Some(state)) = (notices.task, notices.events, notices.state) else { return Vec::new() };
    let send = |address: Box<str>| {
        let is_final = env.calm || !env.once_in(3);
        if is_final && state.is_final() {
            env.cover.count("workflows: ends notified");
            oracle.ledger.tell(task, &address);
        }
        Update::Notified { task, address, event, state, is_final, error: if is_final { "" } else { "down" }.into() }
    };
    notices.due().map(|target| target.address.clone()).map(send).collect()
}

fn forget(watch: &Watch, shard: u16) -> Option<Update> {
    let (oracle, machine) = (watch.oracle(shard), watch.oracle(shard).machine());
    let ended = oracle.rows().range(rows::by_end("", 0, 0)..rows::by_end("", u64::MAX, 0));
    // In weeks, notifications would have arrived.
    let ended = ended.map(|(key, _)| rows::last_number(key)).filter(|task| machine.notices(*task).is_none());
    let ended = ended.filter_map(|task| oracle.workflow(task)).collect();
    let is_read =
        |task| watch.oracles.values().any(|other| downstream(other, ShardId(shard).id(task)).next().is_some());
    duties::forget(ended, is_read, machine.before_ms(KEPT_MS), machine.rounds())
}
