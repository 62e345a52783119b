//! Runs random commands on two machines, one of which is regularly loaded from its records. Both must give the same
//! replies and effects, and stay equal. A third one is compared with its records after every command, because a later
//! command of the entry could hide a change that was not written. The leader must be told everything that it needs to
//! know.

use crate::leader::{act_on_whole, update};
use crate::random_workflows::{lease, registered};
use crate::store::{Store, empty_machine};
use crate::strategies::{Op, op, workflow_op};
use moso_proto::JobState;
use moso_proto::level::LEVEL;
use moso_queue::machine::check;
use moso_queue::records::command::{
    Action, Amend, Command, EntryBuilder, JobResult, Outcome, Reply, ResultStatus, RetryCommand, Target, Update,
};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::{EndedJob, Job};
use moso_queue::records::plan;
use moso_queue::records::task::Task;
use moso_queue::records::workflow::{Outputs, WatchEnd};
use moso_queue::{ClassId, Effects, Machine};
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// An entry: time since the last one, whether to reload the second machine first, and commands.
type Step = (u64, bool, Vec<Op>);

fn step(op: impl Strategy<Value = Op>) -> impl Strategy<Value = Step> {
    (0..1_500u64, proptest::bool::weighted(0.3), vec(op, 1..4))
}

/// What the leader was told about ready jobs and timers. It has no other source.
#[derive(Default)]
struct Told {
    jobs: BTreeMap<u64, (ClassId, i32)>,
    arrays: BTreeSet<u64>,
    timers: BTreeSet<(u64, u64)>,
}

impl Told {
    fn hear(&mut self, effects: &Effects) {
        self.jobs.extend(effects.ready.iter().map(|&(seq, class, priority)| (seq, (class, priority))));
        self.arrays.extend(&effects.ready_arrays);
        self.timers.extend(&effects.timers);
    }

    /// Checks that every ready job and every timer was reported.
    fn check(&mut self, machine: &Machine) {
        for job in machine.jobs().from(0) {
            match job.state {
                JobState::Activated => {
                    assert_eq!(self.jobs.get(&job.seq), Some(&(job.class, job.priority)), "not told: {job:?}");
                }
                JobState::Defined => {
                    assert!(self.timers.contains(&(job.ready_ms, job.seq)), "no timer: {job:?}");
                    self.jobs.remove(&job.seq);
                }
                _ => drop(self.jobs.remove(&job.seq)),
            }
        }
        for task in machine.tasks_from(0) {
            match task.rest_state {
                JobState::Activated => {
                    assert!(task.rest.is_empty() || self.arrays.contains(&task.seq), "not told: {task:?}");
                }
                state => {
                    let waits = state == JobState::Defined && !task.rest.is_empty();
                    assert!(!waits || self.timers.contains(&(task.not_before_ms, task.seq)), "no timer: {task:?}");
                    self.arrays.remove(&task.seq);
                }
            }
            let expires = task.expires_at_ms > 0;
            assert!(!expires || self.timers.contains(&(task.expires_at_ms, task.seq)), "no timer: {task:?}");
        }
    }
}

/// Attempts rise by one with each lease.
fn check_attempts(attempts: &mut BTreeMap<u64, u32>, replies: &[Reply]) {
    for reply in replies {
        let Reply::Leased(jobs) = reply else { continue };
        for &(seq, attempt) in jobs {
            let last = attempts.entry(seq).or_default();
            assert_eq!(attempt, *last + 1, "attempt of job {seq}");
            *last = attempt;
        }
    }
}

/// A result that changed something must come from the session that holds or held the job, for its current attempt. Only
/// the first result of an entry is checked, against the state before it.
fn check_fence(machine: &Machine, command: &Command, reply: &Reply) {
    let (Command::Results { session, results }, Reply::Results(statuses)) = (command, reply) else { return };
    if let (Some(result), Some(ResultStatus::Accepted)) = (results.first(), statuses.first()) {
        let job = machine.job(result.seq).expect("an accepted result is of a live job");
        assert!(
            result.attempt > 0 && (job.attempt, job.session) == (result.attempt, *session),
            "{result:?} on {job:?}"
        );
    }
}

/// A dry run must reply what the action does.
fn check_dry_run(machine: &Machine, command: &Command, reply: &Reply) {
    if let Command::Act { action, targets, .. } = command
        && targets.len() == 1
        // The end of one job can close a later one in the same range.
        && !matches!((action, targets[0]), (Action::Kill(_) | Action::Finish(_), Target::Range(..)))
    {
        assert_eq!(machine.would_act(action, targets), *reply, "{command:?}");
    }
}

/// Effects as a text that can be compared.
fn wanted(effects: &Effects) -> String {
    format!(
        "{:?}",
        (
            (&effects.bodies, &effects.bodies_dropped, &effects.bodies_kept),
            (&effects.changes, &effects.ended_jobs, &effects.ended_tasks),
            (&effects.submissions, effects.submissions_below, &effects.ready, &effects.ready_arrays),
            (&effects.timers, &effects.leased, effects.unready, &effects.signals, &effects.rows),
        )
    )
}

/// Decoding and encoding a stored record must return the same bytes.
fn check_records(store: &Store) {
    for (&seq, record) in &store.jobs {
        let (job, worker) = Job::decode(seq, record.clone()).unwrap();
        let mut again = Vec::new();
        job.encode(&worker, &mut again);
        assert_eq!(again, *record);
    }
    for (&seq, record) in &store.tasks {
        let mut again = Vec::new();
        Task::decode(seq, record.clone()).unwrap().encode(&mut again);
        assert_eq!(again, *record);
    }
    for (&seq, record) in &store.ended_jobs {
        // Callers may append to existing data.
        let mut again = vec![1, 2, 3];
        EndedJob::decode(seq, record.clone()).unwrap().encode(&mut again);
        assert_eq!(again[3..], *record);
    }
    for (&seq, record) in &store.ended_tasks {
        let mut again = Vec::new();
        EndedTask::decode(seq, record.clone()).unwrap().encode(&mut again);
        assert_eq!(again, *record);
    }
}

/// Applies each command as an entry of its own, after which the records must load as the machine is in memory.
fn check_each_command(machine: &mut Machine, store: &mut Store, commands: &[Command], now_ms: u64) {
    for command in commands {
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        entry.push_command(command);
        machine.apply(entry.finish(now_ms), &mut effects, &mut Vec::new()).unwrap();
        store.write(machine, &effects);
        assert_eq!(check::compare(machine, &store.load()), Ok(()), "after {command:?}");
    }
}

/// Runs the steps. Returns the stored records, which other tests damage.
pub fn run(steps: &[Step]) -> Store {
    run_from(LEVEL, steps)
}

fn run_from(level: u32, steps: &[Step]) -> Store {
    let (mut machine, mut loaded) = (empty_machine(level), empty_machine(level));
    let (mut store, mut loaded_store) = (Store::default(), Store::default());
    store.write(&machine, &Effects::default());
    loaded_store.write(&loaded, &Effects::default());
    let (mut stepwise, mut stepwise_store) = (empty_machine(level), Store::default());
    let (mut told, mut attempts, mut now_ms) = (Told::default(), BTreeMap::new(), 0);
    let mut earlier = Vec::new();
    for (passed, load, ops) in steps {
        now_ms += passed;
        if *load {
            loaded = loaded_store.load();
        }
        // All commands are created before the entry is applied, so later ones may miss their target.
        let commands: Vec<Command> = ops.iter().map(|op| op.command(&machine, &store, &earlier)).collect();
        earlier.extend(commands.iter().cloned());
        let mut entry = EntryBuilder::default();
        commands.iter().for_each(|command| entry.push_command(command));
        let entry = entry.finish(now_ms);
        let (mut effects, mut replies) = (Effects::default(), Vec::new());
        let before = store.load();
        assert_eq!(check::compare(&machine, &before), Ok(()));
        check_each_command(&mut stepwise, &mut stepwise_store, &commands, now_ms);
        machine.apply(entry.clone(), &mut effects, &mut replies).unwrap();
        store.write(&machine, &effects);
        let (mut other_effects, mut other_replies) = (Effects::default(), Vec::new());
        loaded.apply(entry, &mut other_effects, &mut other_replies).unwrap();
        loaded_store.write(&loaded, &other_effects);
        assert_eq!(replies, other_replies);
        assert_eq!(wanted(&effects), wanted(&other_effects));
        assert_eq!(machine.digest(), loaded.digest());
        assert_eq!(check::check(&machine), Ok(()));
        assert_eq!(check::check(&loaded), Ok(()));
        told.hear(&effects);
        told.check(&machine);
        check_attempts(&mut attempts, &replies);
        check_fence(&before, &commands[0], &replies[0]);
        check_dry_run(&before, &commands[0], &replies[0]);
    }
    store.check_bodies(&machine);
    check_records(&store);
    assert_eq!(store.ends, machine.ended_jobs(), "the history learns of each end once");
    store
}

pub fn steps(len: usize) -> impl Strategy<Value = Vec<Step>> {
    vec(step(op()), 1..len)
}

pub fn workflow_steps(len: usize) -> impl Strategy<Value = Vec<Step>> {
    vec(step(workflow_op()), 1..len)
}

/// What helpful workers, leaders and owners do next for the live workflows.
fn helpful(machine: &Machine) -> Vec<Command> {
    let mut commands = Vec::new();
    for steps in machine.workflows_below("", u64::MAX).filter_map(|task| machine.steps(task)) {
        let task = steps.work.seq;
        commands.extend(registered(machine, task, 0, false));
        let seen = steps.workflow.parent.as_ref().map(|parent| Outputs { succeeded: Some(true), ..parent.seen });
        commands.extend(seen.map(|seen| update(Update::ParentEnded { round: machine.rounds(), task, seen })));
        commands.push(act_on_whole(machine, task, Action::Release));
        for step in steps.iter() {
            commands.push(Command::Plan { task: step.seq, step: plan::Step::Go { memory_mib: 0, verdict: "".into() } });
            commands.push(lease(machine, step, usize::MAX));
        }
        if steps.workflow.watch.as_ref().is_some_and(|watch| watch.open && watch.end == WatchEnd::None) {
            let (round, amend) = (machine.rounds(), Some(Box::new(Amend { ends_watch: true, ..Amend::default() })));
            let retry = RetryCommand { round, task, amend, ..RetryCommand::default() };
            commands.push(Command::Retry(Box::new(retry)));
        }
    }
    let leased = machine.jobs().from(0).filter(|job| job.state.is_leased());
    commands.extend(leased.map(|job| {
        let result =
            JobResult { seq: job.seq, attempt: job.attempt, outcome: Outcome::Finished, report: None, then: None };
        Command::Results { session: job.session, results: vec![result] }
    }));
    commands
}

/// Whatever has happened, every workflow can end, and then be forgotten without a trace.
fn check_end(mut store: Store) {
    let mut machine = store.load();
    let now_ms = machine.now_ms();
    for _ in 0..20 {
        let commands = helpful(&machine);
        check_each_command(&mut machine, &mut store, &commands, now_ms);
        assert_eq!(check::check(&machine), Ok(()));
    }
    let stuck = machine.workflows_below("", u64::MAX).next().and_then(|task| machine.steps(task));
    assert!(stuck.is_none(), "{stuck:?}");
    let forget = store.forget(&machine, u64::MAX);
    check_each_command(&mut machine, &mut store, &[forget], now_ms);
    store.check_bodies(&machine);
    // Commands that make no sense leave notifications of tasks that never were.
    let left = store.rows.range(vec![0x10]..vec![0x30]).find(|(key, _)| key[0] != 0x13);
    assert_eq!(left, None);
}

proptest! {
    #![proptest_config(crate::cases(600))]

    #[test]
    fn a_machine_loaded_from_its_records_goes_on_the_same(steps in steps(80)) {
        run(&steps);
    }
}

proptest! {
    #![proptest_config(crate::cases(300))]

    #[test]
    fn workflows_go_on_the_same_and_end(steps in workflow_steps(80)) {
        check_end(run(&steps));
    }
}

proptest! {
    #![proptest_config(crate::cases(100))]

    /// The log of an earlier release begins at a lower level, and may raise it.
    #[test]
    fn old_logs_of_plain_tasks_go_on_the_same(level in 0..LEVEL, steps in steps(80)) {
        run_from(level, &steps);
    }

    #[test]
    fn old_logs_of_workflows_go_on_the_same_and_end(level in 0..LEVEL, steps in workflow_steps(80)) {
        check_end(run_from(level, &steps));
    }
}
