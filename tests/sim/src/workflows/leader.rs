//! What the leader of a shard does outside the log, and then records: it follows parents, resumes downstream tasks,
//! registers outputs, sends notifications, and forgets old tasks.

use crate::Env;
use crate::objects::{USUAL, WITH_BAN};
use crate::oracle::Oracle;
use crate::watch::Watch;
use moso_proto::step::Role;
use moso_proto::{ShardId, TaskId};
use moso_queue::dispatch::usage::Usage;
use moso_queue::leader::duties::{self, Facts, LastStep};
use moso_queue::meta::MetaView;
use moso_queue::records::command::{Command, Rerun, Update};
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;
use moso_queue::records::workflow::{Outputs, Steps};
use rand::Rng;
use std::convert::Infallible;

/// Stands for the weeks for which an ended task is kept, ms.
const KEPT_MS: u64 = 8_000;

pub fn decide(env: &mut Env, watch: &mut Watch, shard: u16) -> Vec<Command> {
    let machine = watch.oracle(shard).machine();
    let meta: &MetaView = if !env.calm && env.once_in(8) { &WITH_BAN } else { &USUAL };
    let work = duties::due(machine, Facts { meta, usage: &usage(watch) });
    let news = work.following.iter().filter_map(|task| task.update(outputs(watch, task.parent, task.seen)));
    let resumed = work.reopened.iter().filter(|parent| {
        let id = ShardId(shard).id(parent.task);
        watch.oracles.values().all(|oracle| resume(watch, oracle, id, meta).is_none())
    });
    let mut updates: Vec<Update> = news.chain(resumed.copied().map(Update::Resumed)).collect();
    // The parents' leaders ask this shard. One rerun at a time, because each outdates the others.
    let rerun = watch.oracles.iter().find_map(|(&other, oracle)| {
        let mut parents = oracle.machine().reopened().map(|parent| ShardId(other).id(parent.task));
        parents.find_map(|id| resume(watch, watch.oracle(shard), id, meta))
    });
    if rerun.is_some() {
        env.cover.count("workflows: downstream tasks resumed");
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
    let updates = updates.into_iter().map(|update| Command::Update(Box::new(update)));
    updates.chain(rerun.map(|rerun| Command::Rerun(Box::new(rerun)))).collect()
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

fn outputs(watch: &Watch, parent: u64, seen: Outputs) -> Option<Outputs> {
    let oracle = watch.oracle(TaskId(parent).shard().expect("a parent's ID is valid").0);
    let last = oracle.workflow(TaskId(parent).seq()).and_then(|task| task.steps().map(LastStep::from));
    let Ok(now) = duties::outputs(last, seen, |key| Ok::<_, Infallible>(oracle.rows().get(key).cloned()));
    now
}

/// The tasks of a shard that read this parent's outputs.
fn downstream(oracle: &Oracle, parent: u64) -> impl Iterator<Item = u64> {
    let keys = rows::by_parent(parent, 0)..rows::by_parent(parent, u64::MAX);
    oracle.rows().range(keys).map(|(key, _)| rows::last_number(key))
}

fn resume(watch: &Watch, oracle: &Oracle, parent: u64, meta: &MetaView) -> Option<Rerun> {
    let (now, round) = (outputs(watch, parent, Outputs::default())?, oracle.machine().rounds());
    downstream(oracle, parent).find_map(|task| {
        let record = oracle.workflow(task)?;
        // This leader does not remember what it has proposed, so it would resume a task that is still reading forever.
        let saw_end = record.steps()?.workflow.parent.as_ref()?.seen.succeeded.is_some();
        duties::resume(record, now, round, meta).filter(|_| saw_end)
    })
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
