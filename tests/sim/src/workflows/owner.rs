//! Users who submit tasks with steps, and steer, retry and extend them.

use crate::Env;
use crate::objects::WORKFLOWS_MAX;
use crate::oracle::Oracle;
use crate::submitter::{draw_id, draw_submit, pick};
use crate::watch::Watch;
use moso_proto::step::Role;
use moso_proto::{JobState, ShardId};
use moso_queue::leader::control::Tally;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::select::{Filter, RightfulTargets, targets};
use moso_queue::records::command::{
    Action, Amend, Command, EndedAs, Extend, MergeOptions, ParentOptions, RetryCommand, StepChange, Submit,
    SubmitWorkflow, Update, WorkflowOptions,
};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::rows;
use moso_queue::records::setting::TaskSetting;
use moso_queue::records::workflow::{FINISH_CODE, Steps, Watch as Watched, WatchEnd};
use moso_queue::{Machine, Task};
use rand::RngExt;
use rand::seq::IteratorRandom;

pub fn decide(env: &mut Env, watch: &mut Watch, shard: u16) -> Vec<Command> {
    let oracle = watch.oracle(shard);
    if env.calm {
        return release_all(oracle.machine()).into_iter().chain(end_watch(oracle.machine())).collect();
    }
    let task = oracle.ledger.kept().choose(&mut env.rng).and_then(|task| oracle.workflow(task));
    let Some(task) = task.filter(|_| !env.once_in(3)) else { return submit(env, watch, shard) };
    let seq = task.task.seq;
    match env.within((0, 9)) {
        0 => {
            let setting = TaskSetting::MaxRunning(env.rng.random_range(0..4));
            vec![Command::Update(Box::new(Update::Set { task: seq, setting }))]
        }
        1..=3 => retry(env, oracle, &task),
        4..=5 => Vec::from_iter(extend(env, oracle, task)),
        6 => {
            let ended = task.steps().filter(Steps::has_ended);
            let ended = ended.map(|steps| EndedAs { state: steps.state(), is_workflow: true });
            let (round, stored, stop) = (oracle.machine().rounds(), oracle.notices(seq), env.once_in(4));
            vec![Command::Update(Box::new(Update::Notify { round, task: seq, stored, ended, stop, add: names(env) }))]
        }
        _ => {
            let (hold, finish) = (Action::Hold("looked at".into()), Action::Finish(FINISH_CODE));
            let others = [Action::Release, Action::Retry(1), Action::Priority(400), Action::Move(1)];
            let action = if env.once_in(2) {
                pick(env, &[Action::Kill(2), finish, hold]).clone()
            } else {
                pick(env, &others).clone()
            };
            act(oracle.machine(), seq, action)
        }
    }
}

/// Some names of files, or of targets of notifications.
fn names(env: &mut Env) -> Vec<Box<str>> {
    ["a", "b", "c"].into_iter().filter(|_| env.once_in(2)).map(Into::into).collect()
}

fn array(env: &mut Env) -> Submit {
    Submit { array: env.rng.random_range(1..=6), jobs: Vec::new(), body: "step".into(), ..draw_submit(env, 0) }
}

/// A new task. One with a key is sometimes submitted by two users at once.
fn submit(env: &mut Env, watch: &Watch, shard: u16) -> Vec<Command> {
    let (oracle, other, work) = (watch.oracle(shard), env.shard(), array(env));
    let parent = watch.oracle(other).ledger.kept().choose(&mut env.rng).filter(|_| env.once_in(2));
    let key = *pick(env, &["", "", "k", "l", "m"]);
    let same = rows::by_key(&work.class.owner, key, 0)..rows::by_key(&work.class.owner, key, u64::MAX);
    if oracle.rows().range(same).next().is_some() {
        return Vec::new();
    }
    let options = WorkflowOptions {
        grows_to: if key == "m" { 100_000 } else { 0 },
        key: key.into(),
        unique_below: (!key.is_empty()).then(|| oracle.machine().next_seq()),
        note: "".into(),
        files: names(env),
        notify: names(env),
        merge: MergeOptions { batch: env.rng.random_range(0..=3), partial: env.once_in(2) },
        watch_s: env.rng.random_range(0..=2),
        parent: parent.map(|parent| ParentOptions {
            task: ShardId(other).id(parent),
            batch: env.rng.random_range(0..=2),
            any_end: env.once_in(2),
        }),
        registers: env.once_in(3),
        quota: WORKFLOWS_MAX,
        input: moso_queue::records::command::Input {
            near: vec![(1, "A".into()), (1, "".into()), (2, "B".into())],
            ..Default::default()
        },
    };
    let mut step = || env.once_in(2).then(|| Submit { plan: None, max_failed: 0, ..work.clone() });
    let (build, merge, close) = (step(), step(), step().filter(|_| !options.registers));
    let watch = step().filter(|_| !options.registers && options.parent.is_none());
    let mut first = SubmitWorkflow { build, merge, watch, close, work, options };
    if env.once_in(3) {
        // Such tasks end while there are still faults, and their finished jobs can run again.
        (first.build, first.merge, first.watch, first.close, first.options.registers) = Default::default();
        (first.work.plan, first.work.priority) = (None, 400);
    } else if first.watch.is_none() && env.once_in(3) {
        read_slices(&mut first);
    }
    let second = SubmitWorkflow { work: Submit { submission: draw_id(env), ..first.work.clone() }, ..first.clone() };
    let both = std::iter::once(first).chain((!key.is_empty() && env.once_in(2)).then_some(second));
    both.map(|submit| Command::SubmitWorkflow(Box::new(submit))).collect()
}

/// Makes it a task of PanDA's, whose steps read slices instead of batches.
fn read_slices(SubmitWorkflow { work, merge, options, .. }: &mut SubmitWorkflow) {
    let work = options.parent.as_mut().map(|parent| (work, &mut parent.batch));
    for (step, batch) in work.into_iter().chain(merge.as_mut().map(|merge| (merge, &mut options.merge.batch))) {
        step.plan.get_or_insert_default().progress.slicing = Some(Box::default());
        *batch = 1;
    }
    options.note = "PanDA".into();
}

/// Runs the unsuccessful jobs of a step again, mostly of the first that has any, and perhaps changes the task.
fn retry(env: &mut Env, oracle: &Oracle, task: &EndedTask) -> Vec<Command> {
    let Some(steps) = task.steps() else { return Vec::new() };
    let failed = steps.iter().find(|step| step.ended() > step.finished()).filter(|_| !env.once_in(4));
    let step = failed.or(steps.iter().choose(&mut env.rng));
    let Some((retry, _)) = step.and_then(|step| oracle.retry_of(task.clone(), step.seq)) else { return Vec::new() };
    let change = StepChange {
        role: Some(*pick(env, Role::ALL)),
        priority: env.once_in(3).then_some(300),
        memory_mib: env.rng.random_range(0..2),
        again: env.once_in(2),
        ..StepChange::default()
    };
    let (files, ends_watch) = (env.once_in(2).then(|| names(env)), env.once_in(4));
    let amend = Amend { steps: vec![change], files, ends_watch, ..Amend::default() };
    vec![Command::Retry(Box::new(RetryCommand { amend: env.once_in(2).then(|| Box::new(amend)), ..retry }))]
}

fn extend(env: &mut Env, oracle: &Oracle, task: EndedTask) -> Option<Command> {
    let steps = task.steps().filter(|steps| steps.workflow.parent.is_none())?;
    let (seq, has_ended, round) = (steps.work.seq, steps.has_ended(), oracle.machine().rounds());
    let (submission, jobs) = (draw_id(env), env.rng.random_range(1..=3));
    // The worker of a watch, which may have lost its lease by the time this is applied.
    let job = steps.watch.and_then(|step| oracle.machine().job(step.seq + u64::from(step.jobs)));
    let amend = job.map(|job| Box::new(Amend { by_watch: Some((job.seq, job.attempt)), ..Amend::default() }));
    let ended = has_ended.then(|| Box::new((task, Default::default())));
    Some(Command::Extend(Box::new(Extend { submission, task: seq, jobs, round, ended, amend, ..Extend::default() })))
}

/// An action on a task and all its live jobs.
fn act(machine: &Machine, task: u64, action: Action) -> Vec<Command> {
    let filter = Filter { tasks: vec![task], by_id: true, ..Filter::default() };
    let targets = targets::find(machine, &filter, 0, usize::MAX, &mut |_| true);
    let act = Act { action, selector: Default::default(), actor: "owner".into(), dry_run: false };
    let page = RightfulTargets { targets, ..Default::default() };
    act.commands(machine.shard(), &filter, page, &mut Tally::default()).0
}

/// Tells a watch to stop. One at a time, because each such command outdates the others.
fn end_watch(machine: &Machine) -> Option<Command> {
    let goes_on = |watch: &Watched| watch.open && watch.end == WatchEnd::None;
    let mut live = machine.workflows_below("", u64::MAX).filter_map(|task| machine.workflow_of(task));
    let task = live.find(|workflow| workflow.watch.as_ref().is_some_and(goes_on))?.seq;
    let amend = Some(Box::new(Amend { ends_watch: true, ..Amend::default() }));
    let (round, actor) = (machine.rounds(), "owner".into());
    Some(Command::Retry(Box::new(RetryCommand { round, task, actor, amend, ..RetryCommand::default() })))
}

/// Releases the tasks that wait for their owner: they are held or paused, or their parent has failed.
fn release_all(machine: &Machine) -> Vec<Command> {
    let waits = |steps: &Steps<'_>| {
        let is_held = |step: &Task| step.counts[JobState::Throttled as usize] > 0;
        let parent = steps.workflow.parent.as_ref().filter(|parent| parent.open);
        let is_stalled = parent.is_some_and(|parent| parent.seen.succeeded == Some(false));
        steps.workflow.held || steps.iter().any(is_held) || is_stalled
    };
    let live = machine.workflows_below("", u64::MAX).filter_map(|task| machine.steps(task));
    live.filter(waits).flat_map(|steps| act(machine, steps.work.seq, Action::Release)).collect()
}
