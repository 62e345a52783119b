//! A client that kills, holds, releases, retries and re-prioritises jobs, and runs ended ones again.

use super::Env;
use super::calls::{Answer, Ask, Calls, Client};
use super::violation::Check;
use super::watch::Watch;
use crate::ensure_that;
use moso_proto::{Code, JobState, TaskState};
use moso_queue::records::command::{Action, Command, Reply, Target};
use moso_queue::records::job::Job;
use moso_queue::records::task::Task;
use rand::RngExt;
use rand::seq::IteratorRandom;

/// Time between two steps of an operator, ms.
const STEP_MS: (u64, u64) = (300, 3_000);
/// PanDA's kill codes, with and without force.
const KILLS: [u8; 6] = [2, 9, 51, 55, 60, 91];

pub struct Operator {
    client: usize,
    calls: Calls<()>,
}

impl Operator {
    pub fn new(client: usize) -> Operator {
        Operator { client, calls: Calls::new(client) }
    }

    fn act(&mut self, env: &mut Env, shard: u16, action: Action, targets: Vec<Target>) {
        env.cover.count(match action {
            Action::Kill(_) => "operators: kill",
            Action::Finish(_) => "operators: finish",
            Action::Hold(_) => "operators: hold",
            Action::Release | Action::ReleaseHeld | Action::Resume | Action::StartNow | Action::Reschedule(_) => {
                "operators: release"
            }
            Action::Retry(_) => "operators: retry",
            Action::Priority(_) => "operators: priority",
            Action::Move(_) => "operators: move",
        });
        let command = Command::Act { action, targets, actor: "operator".into() };
        self.calls.send(env, shard, Ask::Command(command.to_bytes().into()), ());
    }
}

impl Client for Operator {
    fn wake(&mut self, env: &mut Env, watch: &mut Watch) {
        let (client, hurried) = (self.client, env.plan.floods && !env.calm);
        let step_ms = env.within(STEP_MS) / if hurried { 4 } else { 1 };
        env.after(step_ms, move |world| world.wake(client));
        self.calls.timed_out(env);
        if !env.calm && env.once_in(4) {
            // The change is based on what is committed at present. Other clients may do the same.
            let acked = env.history.acked.iter().rev().take(12).choose(&mut env.rng).copied();
            let command = acked.and_then(|acked| Some((acked.shard, watch.oracle(acked.shard).retry(acked.task)?)));
            if let Some((shard, command)) = command {
                self.calls.send(env, shard, Ask::Command(command.to_bytes().into()), ());
            }
            return;
        }
        let drawn = if env.calm {
            let shard = env.shard();
            Some((shard, Action::Release, held(watch, shard)))
        } else {
            draw(env)
        };
        let Some((shard, action, targets)) = drawn.filter(|(_, _, targets)| !targets.is_empty()) else { return };
        // Undo it at once: the ready index then has two entries for a job.
        let undo = matches!(action, Action::Hold(_)) && env.once_in(2);
        self.act(env, shard, action, targets.clone());
        if undo {
            self.act(env, shard, Action::Release, targets);
        }
    }

    fn answer(&mut self, env: &mut Env, _: &Watch, id: u64, answer: Answer) -> Check {
        self.calls.answered(env, id, &answer);
        let fits = match &answer {
            // Other jobs have run again in the meantime.
            Answer::Reply(Reply::Refused(refusal)) => refusal.code == Code::VersionMismatch,
            Answer::Reply(reply) => matches!(reply, Reply::Acted { .. }),
            _ => true,
        };
        ensure_that!("reply fits command", fits, "{answer:?}");
        Ok(())
    }
}

/// All held jobs of a shard, and those that wait for a task that did not end as wanted.
fn held(watch: &Watch, shard: u16) -> Vec<Target> {
    let machine = watch.oracle(shard).machine();
    let stuck = |task: &Task| {
        let plan = task.plan.as_ref().filter(|plan| task.is_pending() && !plan.policy.after_any);
        let failed = |id: &u64| watch.end_of(*id).is_some_and(|end| end != TaskState::Done);
        plan.is_some_and(|plan| plan.policy.after.iter().any(failed))
    };
    let waits = |job: &&Job| job.state == JobState::Waiting && machine.task(job.task).as_deref().is_some_and(stuck);
    let jobs = machine.jobs().from(0);
    let jobs = jobs.filter(|job| job.state == JobState::Throttled || waits(job));
    let rests = machine.tasks_from(0);
    let rests = rests.filter(|task| task.rest_state == JobState::Throttled || stuck(task));
    jobs.map(|job| Target::Job(job.seq)).chain(rests.map(|task| Target::Rest(task.seq))).take(1_000).collect()
}

/// A random action on some jobs of an acknowledged task.
fn draw(env: &mut Env) -> Option<(u16, Action, Vec<Target>)> {
    let acked = *env.history.acked.iter().rev().take(12).choose(&mut env.rng)?;
    let action = match env.within((0, 10)) {
        0 => Action::Kill(KILLS[env.rng.random_range(0..KILLS.len())]),
        1 => Action::Finish(55),
        2..=4 => Action::Hold("looked at".into()),
        5..=7 => Action::Release,
        8 => Action::Retry(env.rng.random_range(1..=3)),
        9 => Action::Priority(env.rng.random_range(0..5) * 100),
        _ => Action::Move(env.rng.random_range(1..=2)),
    };
    let mut targets = Vec::new();
    for _ in 0..env.rng.random_range(1..=4) {
        let at = env.rng.random_range(0..acked.jobs.min(20));
        targets.push(Target::Job(acked.task + 1 + u64::from(at)));
    }
    if env.once_in(3) {
        targets.push(Target::Rest(acked.task));
    }
    Some((acked.shard, action, targets))
}
