//! Generates random commands for workflows, notifications and blobs. Steps have many spare numbers, so an operation
//! picks among the tasks and jobs that there are.

use crate::language::submission;
use crate::leader::{act_on_whole, update};
use crate::policy::any_setting;
use crate::store::Store;
use crate::strategies::{SEQS, action, outcome, submit, text};
use bytes::Bytes;
use moso_proto::step::Role;
use moso_proto::{JobState, TaskState};
use moso_queue::records::blob::{Blob, BlobChange, CHUNK_BYTES};
use moso_queue::records::command::{
    Action, Amend, Command, EndedAs, Extend, Input, JobResult, MergeOptions, Outcome, ParentOptions, StepChange,
    Submit, SubmitWorkflow, Target, Update, WorkflowOptions,
};
use moso_queue::records::workflow::{Outputs, Reopened, Workflow};
use moso_queue::{Machine, Task};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

/// An operation on one of the tasks or steps, live or ended.
#[derive(Clone, Debug)]
pub enum On {
    /// The session leases so many jobs that are ready.
    Lease(usize),
    /// One of its jobs that had a lease, or all that have one.
    Result(Option<Index>, Outcome),
    Whole(Action),
    /// With a single target, as a dry run can check it.
    Act(Action, fn(u64) -> Target, u64),
    Amend(bool, Amend),
    /// The job at this position even if it has finished, or the stale jobs.
    Remake(Option<u64>),
    /// The parent remakes this output in this round.
    Remade(u32, u64),
    Extend(u32, u64, Option<Amend>),
    /// The watch adds so many jobs.
    Found(u32, u64),
    /// So many more outputs.
    Parent(u32, Option<bool>),
    /// All but so many outputs.
    Registered(u32, bool),
    Notify(bool, Vec<Box<str>>),
    Notified(bool),
    Stalled,
    /// The first job that still waits for its input.
    Arrived(Option<u32>),
    ArrivedAhead(u32),
    Forget,
    /// Puts or deletes the blob with this name.
    Blob(Box<str>, Option<Blob>),
}

impl On {
    /// `None`: there is nothing to apply it to.
    pub fn command(&self, index: &Index, machine: &Machine, store: &Store) -> Option<Command> {
        let live = machine.tasks_from(0).map(|task| (machine.number_of(&task), task.into_owned()));
        let ended = store
            .ended_workflows()
            .flat_map(|ended| ended.parts().map(|(step, _)| (ended.task.seq, step.clone())).collect::<Vec<_>>());
        let runs = matches!(self, On::Lease(_) | On::Result(..));
        let all: Vec<(u64, Task)> = live.chain(ended).filter(|(_, step)| step.is_live() || !runs).collect();
        let (task, step) = (!all.is_empty()).then(|| index.get(&all))?;
        self.command_for(*task, step, machine, store)
    }

    fn command_for(&self, task: u64, step: &Task, machine: &Machine, store: &Store) -> Option<Command> {
        Some(match self.clone() {
            On::Lease(count) => lease(machine, step, count),
            On::Result(index, outcome) => results(machine, step, index, outcome)?,
            On::Whole(action) => act_on_whole(machine, task, action),
            On::Act(action, target, at) => {
                Command::Act { action, targets: vec![target(step.seq + at)], actor: "ann".into() }
            }
            On::Amend(retry, amend) => store.amendment(machine, step.seq, retry, amend)?,
            On::Remake(at) => store.remake(machine, step.seq, at.map(|at| step.first() + at)).ok()?,
            On::Remade(output, round) => store.mark_stale(machine, task, output, round)?,
            On::Extend(jobs, id, amend) => {
                let (submission, amend) = (submission(id * 500, 80 + id), amend.map(Box::new));
                Command::Extend(Box::new(Extend { submission, jobs, amend, ..store.extension(machine, step.seq) }))
            }
            On::Found(jobs, id) => {
                let job = machine.jobs().from(machine.steps(task)?.watch?.seq).next()?;
                let amend = Some(Box::new(Amend { by_watch: Some((job.seq, job.attempt)), ..Amend::default() }));
                let submission = submission(id * 500, 120 + id);
                Command::Extend(Box::new(Extend { submission, jobs, amend, ..store.extension(machine, task) }))
            }
            On::Parent(more, succeeded) => {
                let jobs = machine.workflow_of(task)?.parent.as_ref()?.seen.jobs + more;
                let (round, seen) = (machine.rounds(), Outputs { jobs, last_ms: 0, succeeded });
                update(match seen.succeeded {
                    Some(_) => Update::ParentEnded { round, task, seen },
                    None => Update::Parent { task, seen: Some(seen) },
                })
            }
            On::Registered(less, fails) => registered(machine, task, less, fails)?,
            On::Notify(stop, add) => store.notify(machine, task, stop, add),
            On::Notified(is_final) => {
                let notices = machine.notices(task)?;
                let (address, state) = (notices.due().next()?.address.clone(), notices.state?);
                update(Update::Notified { task, address, event: notices.events, state, is_final, error: "".into() })
            }
            On::Stalled => update(Update::Stalled { task }),
            On::ArrivedAhead(job) => update(Update::ArrivedAhead { task, jobs: vec![(job, job + 1)] }),
            On::Arrived(waits_from) => update(Update::Arrived { task, waits_from, files: 0, note: "".into() }),
            On::Forget => store.forget(machine, step.created_ms + 5_000),
            On::Blob(name, blob) => {
                let blob = blob.map(|blob| Blob { name: name.clone(), ..blob });
                let chunk = blob.as_ref().map(|blob| (blob.content, 0, Bytes::from_static(b"chunk")));
                Command::Blobs(Box::new(BlobChange { chunk, ..store.swap(machine, &[&name], blob, 600_000) }))
            }
        })
    }
}

pub fn lease(machine: &Machine, step: &Task, count: usize) -> Command {
    let is_ready = |seq: &u64| match machine.job(*seq) {
        Some(job) => job.state == JobState::Activated,
        None => step.is_unmade((seq - step.first()) as u32),
    };
    let jobs = (step.first()..step.first() + u64::from(step.jobs)).filter(is_ready).take(count).collect();
    Command::Lease { session: 1, worker: "w".into(), ttl_ms: 1_000, request: 1, queue: 0, jobs }
}

fn results(machine: &Machine, step: &Task, index: Option<Index>, outcome: Outcome) -> Option<Command> {
    let jobs = machine.jobs().from(step.seq).take_while(|job| job.task == step.seq);
    let mut jobs: Vec<_> = jobs.filter(|job| job.state.is_leased() || index.is_some() && job.attempt > 0).collect();
    jobs.first()?;
    if let Some(index) = index {
        jobs = vec![*index.get(&jobs)];
    }
    let results =
        jobs.iter().map(|job| JobResult { seq: job.seq, attempt: job.attempt, outcome, report: None, then: None });
    Some(Command::Results { session: jobs[0].session, results: results.collect() })
}

pub fn registered(machine: &Machine, task: u64, less: u32, fails: bool) -> Option<Command> {
    let steps = machine.steps(task)?;
    let jobs = [steps.build, Some(steps.work), steps.merge].map(|step| step.map_or(0, Task::finished));
    let (closed, error) = (steps.is_over() && !fails, if fails { "down" } else { "" }.into());
    let refused = if fails && less > 0 { "taken" } else { "" }.into();
    Some(update(Update::Registered { task, jobs: jobs.map(|jobs| jobs.saturating_sub(less)), closed, error, refused }))
}

fn name() -> impl Strategy<Value = Box<str>> {
    "[a-c]".prop_map(Into::into)
}

fn names() -> impl Strategy<Value = Vec<Box<str>>> {
    vec(name(), 0..3)
}

/// Preferences, also for more jobs than there are.
fn near() -> impl Strategy<Value = Vec<(u32, Box<str>)>> {
    vec((0..4u32, "[ab]?".prop_map(Into::into)), 0..4)
}

/// Its steps have plans that the API would refuse, too. Boxed, because so large a strategy overflows the stack.
pub fn workflow() -> BoxedStrategy<SubmitWorkflow> {
    let array = || (submit(), 1..6u32).prop_map(|(submit, array)| Submit { array, jobs: Vec::new(), ..submit }).boxed();
    let parent = option::weighted(0.4, (0..3u64, 0..3u32, any::<bool>()));
    let keys = (option::of(name()), option::weighted(0.2, SEQS), option::weighted(0.3, text()), names(), names());
    let input = (near(), "a?", proptest::sample::subsequence(vec![(0, 1), (2, 4)], 0..=2))
        .prop_map(|(near, to, brought)| Input { near, brought_to: to.into(), brought })
        .boxed();
    let options = (keys, (0..3u32, any::<bool>()), parent, prop::bool::weighted(0.3), 2..9u64, input).prop_map(
        |((key, unique_below, note, files, notify), merge, parent, registers, quota, input)| {
            let key = key.unwrap_or_default();
            WorkflowOptions {
                key,
                unique_below,
                note: note.unwrap_or_default(),
                files,
                notify,
                merge: MergeOptions { batch: merge.0, partial: merge.1 },
                watch_s: 0,
                parent: parent.map(|(task, batch, any_end)| ParentOptions { task, batch, any_end }),
                registers,
                quota,
                input,
                grows_to: if merge.0 == 1 { 100_000 } else { 0 },
            }
        },
    );
    let others =
        (option::of(array()), option::of(array()), option::weighted(0.3, array()), option::weighted(0.3, array()));
    (prop_oneof![9 => array(), 1 => submit().boxed()], others, options, 0..2u32)
        .prop_map(|(work, (build, merge, watch, close), options, watch_s)| {
            let with_time = |step| Submit { expires_at_ms: work.expires_at_ms, ..step };
            let [build, merge, watch, close] = [build, merge, watch, close].map(|step| step.map(with_time));
            let registers = options.registers && watch.is_none() && close.is_none();
            SubmitWorkflow {
                build,
                merge,
                watch,
                close,
                work,
                options: WorkflowOptions { watch_s, registers, ..options },
            }
        })
        .boxed()
}

pub fn amend() -> impl Strategy<Value = Amend> {
    let role = option::of(select(Role::ALL.to_vec()));
    let change = (role, vec(any::<u8>(), 0..2), 0..3u32, option::of(-3..3i32), 0..3u32, any::<bool>()).prop_map(
        |(role, body, queue, priority, memory_mib, again)| StepChange {
            role,
            body: body.into(),
            queue,
            priority,
            memory_mib,
            again,
            batch: queue,
            ..StepChange::default()
        },
    );
    (vec(change, 0..3), option::of(names()), option::of(text()), any::<bool>(), near(), 0..3u32).prop_map(
        |(steps, files, note, ends_watch, near, outdated)| {
            let retyped = steps.iter().filter(|change| change.body.iter().any(|byte| byte % 2 == 0));
            let body_types = retyped.map(|change| (change.role(), "another type".into())).collect();
            Amend {
                steps,
                files,
                note,
                ends_watch,
                near,
                body_types,
                outdated: (0..outdated).into(),
                build_request: outdated.checked_sub(1).map(u64::from),
                fed: None,
                site_needs: Vec::new(),
                ..Amend::default()
            }
        },
    )
}

fn blob() -> impl Strategy<Value = Blob> {
    (name(), select(vec!["ann", "bob"]), 0..40u64, 0..2 * CHUNK_BYTES as u64, 0..9u64, 0..2u64).prop_map(
        |(name, owner, id, bytes, expires_ms, task)| Blob {
            name,
            owner: owner.into(),
            content: submission(id * 500, id),
            bytes,
            expires_ms,
            task,
            ..Blob::default()
        },
    )
}

/// Commands that do not look at the machine, and so mostly make no sense.
pub fn command() -> impl Strategy<Value = Command> {
    let task = || prop_oneof![Just(1), SEQS, Just(u64::MAX)];
    let state = || select(vec![TaskState::Done, TaskState::Paused, TaskState::Running]);
    let seen = option::of((0..9u32, option::of(any::<bool>())));
    let ended = option::of((state(), any::<bool>()).prop_map(|(state, is_workflow)| EndedAs { state, is_workflow }));
    let chunk = option::of((0..40u64, 0..3u32).prop_map(|(id, n)| (submission(id * 500, id), n, Bytes::new())));
    prop_oneof![
        3 => workflow().prop_map(|submit| Command::SubmitWorkflow(Box::new(submit))),
        1 => (task(), seen).prop_map(|(task, seen)| {
            let seen = seen.map(|(jobs, succeeded)| Outputs { jobs, last_ms: 0, succeeded });
            update(Update::Parent { task, seen })
        }),
        1 => (task(), [0..9u32, 0..9u32, 0..9u32], any::<bool>(), text())
            .prop_map(|(task, jobs, closed, error)| update(Update::Registered { task, jobs, closed, error, refused: "".into() })),
        1 => (0..2u64, task(), task(), name()).prop_map(|(round, seq, end, key)| {
            let workflow = Workflow { seq, end, key, owner: "ann".into(), ..Workflow::default() };
            update(Update::Forget { round, ended: vec![(workflow, 7)] })
        }),
        1 => (0..2u64, task(), ended, any::<bool>(), names()).prop_map(|(round, task, ended, stop, add)| {
            update(Update::Notify { round, task, stored: None, ended, stop, add })
        }),
        1 => (task(), name(), 0..3u32, state(), any::<bool>()).prop_map(|(task, address, event, state, is_final)| {
            update(Update::Notified { task, address, event, state, is_final, error: "".into() })
        }),
        1 => (vec(blob(), 0..3), option::of(blob()), chunk, any::<u64>()).prop_map(|(remove, add, chunk, quota_bytes)| {
            Command::Blobs(Box::new(BlobChange { remove, add, chunk, quota_bytes, ..BlobChange::default() }))
        }),
        1 => (task(), any_setting()).prop_map(|(task, setting)| update(Update::Set { task, setting })),
        1 => (task(), 0..3u32).prop_map(|(task, max_running)| update(Update::MaxRunning { task, max_running })),
        1 => (task(), 0..3u64, 0..9u32, any::<bool>()).prop_map(|(task, round, jobs, succeeded)| {
            update(Update::ParentEnded { round, task, seen: Outputs { jobs, last_ms: 0, succeeded: Some(succeeded) } })
        }),
        1 => (task(), 0..3u64).prop_map(|(task, round)| update(Update::Resumed(Reopened { task, round }))),
        1 => task().prop_map(|task| update(Update::Stalled { task })),
        1 => (action(), task()).prop_map(|(action, task)| {
            Command::Act { action, targets: vec![Target::Whole(task)], actor: "ann".into() }
        }),
    ]
}

pub fn on() -> impl Strategy<Value = On> {
    let target = select(vec![Target::Job as fn(u64) -> Target, Target::Rest, Target::Whole]);
    let outcome = prop_oneof![2 => Just(Outcome::Finished), 1 => outcome()];
    prop_oneof![
        12 => (1..5usize).prop_map(On::Lease),
        12 => (option::of(any::<Index>()), outcome).prop_map(|(index, outcome)| On::Result(index, outcome)),
        2 => action().prop_map(On::Whole),
        2 => (action(), target, 0..3u64).prop_map(|(action, target, at)| On::Act(action, target, at)),
        4 => (prop::bool::weighted(0.8), amend()).prop_map(|(retry, amend)| On::Amend(retry, amend)),
        2 => (0..4u32, 0..40u64, option::of(amend())).prop_map(|(jobs, id, amend)| On::Extend(jobs, id, amend)),
        3 => (1..4u32, 0..40u64).prop_map(|(jobs, id)| On::Found(jobs, id)),
        5 => (0..4u32, option::weighted(0.3, any::<bool>())).prop_map(|(more, end)| On::Parent(more, end)),
        3 => (0..2u32, prop::bool::weighted(0.2)).prop_map(|(less, fails)| On::Registered(less, fails)),
        1 => (prop::bool::weighted(0.2), names()).prop_map(|(stop, add)| On::Notify(stop, add)),
        2 => any::<bool>().prop_map(On::Notified),
        4 => option::weighted(0.7, 0..3u64).prop_map(On::Remake),
        2 => (0..4u32, 1..4u64).prop_map(|(output, round)| On::Remade(output, round)),
        1 => Just(On::Stalled),
        4 => option::weighted(0.7, 0..6u32).prop_map(On::Arrived),
        2 => (0..6u32).prop_map(On::ArrivedAhead),
        1 => Just(On::Forget),
        1 => (name(), option::of(blob())).prop_map(|(name, blob)| On::Blob(name, blob)),
    ]
}
