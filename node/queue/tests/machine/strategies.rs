//! Generates random commands. They use few different numbers, so that they often concern the same jobs, sessions and
//! submissions.

use crate::control::bulk;
use crate::language::submission;
use crate::random_homes;
use crate::random_workflows::{self, On};
use crate::store::{SHARD, Store};
use bytes::Bytes;
use moso_proto::{JobState, level};
use moso_queue::Effects;
use moso_queue::leader::rights::Principal;
use moso_queue::machine::Machine;
use moso_queue::records::class::{ClassId, ClassKey};
use moso_queue::records::command::{
    Action, Command, EntryBuilder, Extend, JobResult, Outcome, RetryCommand, Submit, SubmitJob, Target, Update,
};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::home::HomeCommand;
use moso_queue::records::job::{EndedJob, Job, Report, Value};
use moso_queue::records::origin::{Origin, Trace, UniqueKey};
use moso_queue::records::plan::{Step, Then};
use moso_queue::records::task::RetryPolicy;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::Index;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Job numbers in commands. Low, because the first tasks get these. [`Op::command`] skips those that arrays reserve.
pub const SEQS: std::ops::Range<u64> = 0..48;
const SESSIONS: std::ops::Range<u64> = 0..4;
const NOTHING: Command = Command::Prune { below_ms: 0 };

/// A random operation. Some need to look at the machine to have any effect.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a test has only a few hundred")]
pub enum Op {
    Plain(Command),
    On(Index, On),
    /// One of the earlier commands once more, which is stale by now.
    Late(Index),
    /// A result from the session that holds or held the job. Its attempt is `behind` less than the current one.
    Result {
        seq: u64,
        behind: u32,
        outcome: Outcome,
        report: Option<Box<Report>>,
    },
    /// For the current attempt.
    Expire(Vec<u64>),
    /// The session with the lease says that it does not hold the job.
    Unheld(u64),
    /// For the current attempt.
    Phase(u64, u8),
    /// Runs jobs of a task again, or all that ended without success.
    RetryCommand {
        task: u64,
        jobs: Vec<u64>,
    },
    /// Retries or deletes the jobs in this state in all ended tasks.
    Bulk {
        deletes: bool,
        state: Option<JobState>,
    },
    /// Adds jobs to the last array before this number.
    Extend {
        before: u64,
        jobs: u32,
        id: u64,
    },
    /// A step for one of the live tasks that have a plan.
    Plan(Index, Step),
    /// For the current state and its time.
    TimeOut {
        jobs: Vec<u64>,
        fail: bool,
        code: u8,
    },
}

impl Op {
    /// The command for this operation in the machine's current state.
    pub fn command(&self, machine: &Machine, store: &Store, earlier: &[Command]) -> Command {
        let (mut op, used) = (self.clone(), used_numbers(machine, store));
        for seq in op.numbers() {
            *seq = used.iter().nth(*seq as usize).copied().unwrap_or(*seq);
        }
        op.build(machine, store, earlier)
    }

    /// The numbers of jobs and tasks that this names.
    fn numbers(&mut self) -> Vec<&mut u64> {
        match self {
            Op::Result { seq, .. } | Op::Unheld(seq) | Op::Phase(seq, _) | Op::Extend { before: seq, .. } => vec![seq],
            Op::Expire(jobs) | Op::TimeOut { jobs, .. } => jobs.iter_mut().collect(),
            Op::RetryCommand { task, jobs } => jobs.iter_mut().chain([task]).collect(),
            Op::Plain(Command::Lease { jobs, .. } | Command::Wake { jobs }) => jobs.iter_mut().collect(),
            Op::Plain(Command::Results { results, .. }) => results.iter_mut().map(|result| &mut result.seq).collect(),
            Op::Plain(Command::Plan { task, .. }) => vec![task],
            Op::Plain(Command::Home(command)) => match &mut **command {
                HomeCommand::DropKey { task } => vec![task],
                _ => Vec::new(),
            },
            Op::Plain(Command::Act { targets, .. }) => {
                let numbers = targets.iter_mut().flat_map(|target| match target {
                    Target::Job(seq) | Target::Rest(seq) | Target::Whole(seq) => vec![seq],
                    Target::Range(start, end) => vec![start, end],
                });
                numbers.collect()
            }
            _ => Vec::new(),
        }
    }

    fn build(&self, machine: &Machine, store: &Store, earlier: &[Command]) -> Command {
        match self {
            Op::On(index, on) => on.command(index, machine, store).unwrap_or(NOTHING),
            Op::Late(index) => earlier.get(index.index(earlier.len().max(1))).cloned().unwrap_or(NOTHING),
            // Leaders take ended tasks from the archive, so they propose none that never was there.
            Op::Plain(Command::Retry(retry)) if !store.ended_tasks.contains_key(&retry.task) => {
                Command::Retry(Box::new(RetryCommand { ended: None, ..RetryCommand::clone(retry) }))
            }
            Op::Plain(command) => command.clone(),
            Op::Result { seq, behind, outcome, report } => {
                let (session, attempt) = machine.job(*seq).map_or((1, 1), |j| (j.session, j.attempt));
                let attempt = attempt.saturating_sub(*behind);
                let result = JobResult { seq: *seq, attempt, outcome: *outcome, report: report.clone(), then: None };
                Command::Results { session, results: vec![result.clone(), result] }
            }
            Op::Expire(jobs) => {
                let meant = jobs.iter().filter_map(|&seq| Some((seq, machine.job(seq)?.attempt)));
                Command::Expire { jobs: meant.collect() }
            }
            Op::Unheld(seq) => {
                let (session, attempt) = machine.job(*seq).map_or((1, 1), |j| (j.session, j.attempt));
                Command::Unheld { session, jobs: vec![(*seq, attempt)] }
            }
            Op::Phase(seq, phase) => {
                let attempt = machine.job(*seq).map_or(1, |j| j.attempt);
                Command::Phase { jobs: vec![(*seq, attempt, *phase)] }
            }
            Op::RetryCommand { task, jobs } => {
                let tasks = store.ended_tasks.keys().copied().chain(machine.tasks_from(0).map(|task| task.seq));
                let task = tasks.filter(|seq| seq <= task).max();
                let Some(archived) = task.and_then(|task| store.archived(machine, task)) else {
                    return NOTHING;
                };
                let chosen = archived.choose(&BTreeSet::new(), |job| jobs.is_empty() || jobs.contains(&job.job.seq));
                let body = |seq| Ok::<_, ()>(store.bodies.get(&seq).cloned());
                let (retry, _, gone) = archived.command(&chosen.jobs, 2, "ann", body).unwrap();
                assert!(gone.is_empty(), "bodies of {gone:?} are gone");
                Command::Retry(Box::new(retry))
            }
            Op::Bulk { deletes, state } => {
                let (who, call) = (Principal { operator: true, ..Principal::default() }, bulk::call(machine, *state));
                let command = if *deletes {
                    store.delete_all(machine, who, call, |_| ()).take_command()
                } else {
                    store.retry_all(machine, who, call).take_command()
                };
                command.unwrap_or(NOTHING)
            }
            Op::Extend { before, jobs, id } => {
                let tasks = store.ended_tasks.keys().copied().chain(machine.tasks_from(0).map(|task| task.seq));
                let task = tasks.filter(|seq| seq < before).max().unwrap_or(1);
                let submission = submission(id * 500, 40 + id);
                let extend = Extend { submission, jobs: *jobs, ..store.extension(machine, task) };
                Command::Extend(Box::new(extend))
            }
            Op::Plan(index, step) => {
                let planned = machine.tasks_from(0).filter(|task| task.plan.is_some());
                let tasks: Vec<u64> = planned.map(|task| task.seq).collect();
                Command::Plan { task: if tasks.is_empty() { 0 } else { *index.get(&tasks) }, step: step.clone() }
            }
            Op::TimeOut { jobs, fail, code } => {
                let unmade = |seq| Some((seq, machine.task_of(seq)?.unmade(seq)));
                let job = |seq| machine.job(seq).map(|job| (seq, job.clone())).or_else(|| unmade(seq));
                let meant = jobs.iter().filter_map(|&seq| job(seq)).map(|(seq, j)| (seq, j.state, j.changed_ms));
                Command::TimeOut { jobs: meant.collect(), fail: *fail, code: *code }
            }
        }
    }
}

/// Zero, and the first numbers that tasks and jobs have got.
fn used_numbers(machine: &Machine, store: &Store) -> BTreeSet<u64> {
    let live = machine.tasks_from(0).flat_map(|task| task.seq..=task.seq + SEQS.end.min(task.jobs.into()));
    live.chain(store.ended_tasks.keys().chain(store.ended_jobs.keys()).copied()).chain([0]).collect()
}

fn seqs() -> impl Strategy<Value = Vec<u64>> {
    vec(SEQS, 0..6)
}

pub fn text() -> impl Strategy<Value = Box<str>> {
    "[a-zé]{0,6}".prop_map(Into::into)
}

fn class() -> impl Strategy<Value = ClassKey> {
    (1..3u32, 1..3u32, prop::sample::select(vec!["managed", "user"]), vec("[a-b]", 0..2)).prop_map(
        |(queue, cores, label, tags)| ClassKey {
            queue,
            cores,
            label: label.into(),
            owner: "ann".into(),
            tags: tags.into_iter().map(Into::into).collect(),
            ..ClassKey::default()
        },
    )
}

fn retry() -> impl Strategy<Value = RetryPolicy> {
    (0..5u32, 0..3_000u32, 0..4_000u32, 0..10_000u32).prop_map(|(attempts, initial, factor, ceiling)| RetryPolicy {
        max_attempts: attempts,
        backoff_initial_ms: initial,
        backoff_factor_milli: factor,
        backoff_ceiling_ms: ceiling,
    })
}

fn submit_job() -> impl Strategy<Value = SubmitJob> {
    let depends_on = prop_oneof![3 => Just(Vec::new()), 2 => vec(0..6u32, 1..3)];
    (vec(any::<u8>(), 0..4), option::of(-3..3i32), option::weighted(0.2, class()), depends_on).prop_map(
        |(body, priority, class, depends_on)| SubmitJob {
            body: body.into(),
            priority,
            class: class.map(Box::new),
            depends_on,
        },
    )
}

/// Jobs that mostly depend on earlier ones, because other dependencies are refused.
fn submit_jobs() -> impl Strategy<Value = Vec<SubmitJob>> {
    (vec(submit_job(), 1..7), any::<u8>()).prop_map(|(mut jobs, dice)| {
        if dice > 20 {
            for (at, job) in jobs.iter_mut().enumerate() {
                job.depends_on.retain(|&parent| (parent as usize) < at);
            }
        }
        jobs
    })
}

pub fn submit() -> impl Strategy<Value = Submit> {
    let jobs = prop_oneof![
        3 => submit_jobs().prop_map(|jobs| (0, jobs)),
        1 => (1..9u32).prop_map(|array| (array, Vec::new())),
    ];
    let time = || prop_oneof![3 => Just(0), 1 => 0..30_000u64];
    let policy = (retry(), time(), time(), any::<bool>(), 0..3u32, option::weighted(0.3, crate::policy::any_plan()));
    ((0..40u64, 0..2u64), (text(), text()), class(), -3..3i32, policy, jobs).prop_map(
        |((id, content), (name, body_type), class, priority, policy, (array, jobs))| {
            let (retry, not_before_ms, expires_at_ms, run_dependents, max_failed, plan) = policy;
            Submit {
                submission: submission(id * 500, id),
                content,
                name: name.into(),
                class,
                priority,
                retry,
                not_before_ms,
                expires_at_ms,
                run_dependents,
                allows_overlap: max_failed % 2 == 1,
                max_running: retry.max_attempts / 2,
                max_failed,
                body_type: body_type.into(),
                body: vec![7; array as usize].into(),
                array,
                jobs,
                plan: plan.map(Box::new),
                origin: Origin::new(None, (id % 4 == 1).then(|| Trace { parent: "p".into(), state: "s".into() })),
            }
        },
    )
}

pub fn then() -> impl Strategy<Value = Then> {
    let memory = (0..300u32, 0..900u32).prop_map(|(percent, most_mib)| Then::Memory { percent, most_mib });
    prop_oneof![Just(Then::Stop), Just(Then::Free), Just(Then::Elsewhere), memory]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        vec(1..3u64, 1..3).prop_map(Step::Met),
        vec(1..3u64, 0..3).prop_map(Step::Seen),
        (0..3u32, text()).prop_map(|(memory_mib, verdict)| Step::Go { memory_mib, verdict }),
        text().prop_map(|verdict| Step::Stop { verdict }),
    ]
}

pub fn unique_key() -> impl Strategy<Value = Arc<UniqueKey>> {
    "[ab]".prop_map(|key| Arc::new(UniqueKey { key: key.into(), ..UniqueKey::default() }))
}

/// A plain task, which often has one of two unique keys.
pub fn plain_submit() -> impl Strategy<Value = Submit> {
    (submit(), option::weighted(0.4, unique_key())).prop_map(|(mut submit, key)| {
        if key.is_some() {
            submit.origin.get_or_insert_default().unique_key = key;
        }
        submit
    })
}

pub fn outcome() -> impl Strategy<Value = Outcome> {
    prop::sample::select(vec![
        Outcome::Finished,
        Outcome::Failed,
        Outcome::Failed,
        Outcome::Released,
        Outcome::Declined,
        Outcome::NotStarted,
        Outcome::Postponed { delay_ms: 0 },
        Outcome::Postponed { delay_ms: 2_000 },
        Outcome::Cancelled,
        Outcome::FailedForGood,
    ])
}

fn value() -> impl Strategy<Value = Value> {
    let bytes = vec(any::<u8>(), 0..5).prop_map(|bytes| Value::Bytes(bytes.into()));
    prop_oneof![Just(Value::Absent), bytes, text().prop_map(Value::File)]
}

fn report() -> impl Strategy<Value = Option<Box<Report>>> {
    let report = (any::<i32>(), vec((text(), any::<i32>(), text()), 0..2), vec(any::<u8>(), 0..5), any::<u64>());
    option::of((report, option::of(value())).prop_map(|((exit_code, errors, output, cpu_ms), value)| {
        Box::new(Report {
            exit_code,
            errors,
            output: output.into(),
            cpu_ms,
            disk_peak_kib: cpu_ms % 3,
            value,
            ..Report::default()
        })
    }))
}

/// The archive record of a submission's task, whose jobs were all killed. `None`: it is refused.
fn ended_task(submit: Submit) -> Option<EndedTask> {
    let count = u64::from(submit.array).max(submit.jobs.len() as u64);
    let kill = Command::Act {
        action: Action::Kill(9),
        targets: (2..count + 2).map(Target::Job).collect(),
        actor: "ann".into(),
    };
    let mut entry = EntryBuilder::default();
    entry.push_command(&Command::Submit(Box::new(submit)));
    entry.push_command(&kill);
    let (mut machine, mut effects) = (Machine::new(SHARD), Effects::default());
    machine.apply(entry.finish(20_000), &mut effects, &mut Vec::new()).unwrap();
    effects.ended_tasks.pop().map(|(seq, _, record)| EndedTask::decode(seq, record).unwrap())
}

/// Mostly with records that do not fit the machine.
fn retry_command() -> impl Strategy<Value = RetryCommand> {
    let job = (SEQS, state(), 0..4u32, class(), report()).prop_map(|(seq, state, attempt, class, report)| {
        let job = Job { attempt, ..Job::new(seq, 1, ClassId(0), state, 7) };
        let report = report.map_or_else(Report::default, |report| *report);
        let ended =
            EndedJob { job, key: class.into(), created_ms: 1, ended_ms: 7, worker: "w".into(), report, step: None };
        (ended, Bytes::from_static(b"body"))
    });
    let amend = option::weighted(0.2, random_workflows::amend().prop_map(Box::new));
    (0..2u64, SEQS, option::of(submit()), vec(job, 0..4), 0..3u32, text(), amend).prop_map(
        |(round, task, ended, jobs, attempts, actor, amend)| {
            let ended = ended.and_then(ended_task).map(|mut ended| {
                ended.task.seq = task;
                Box::new((ended, Bytes::from_static(b"body")))
            });
            RetryCommand { round, task, ended, jobs, attempts, actor, amend, outputs: (1..attempts).into() }
        },
    )
}

pub fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        prop::sample::select(vec![0, 2, 3, 9, 51, 55, 99]).prop_map(Action::Kill),
        Just(Action::Finish(55)),
        text().prop_map(Action::Hold),
        Just(Action::Release),
        prop_oneof![Just(Action::ReleaseHeld), Just(Action::Resume)],
        (0..30_000u64).prop_map(Action::Reschedule),
        prop_oneof![Just(Action::Release), Just(Action::StartNow)],
        (0..3u32).prop_map(Action::Retry),
        (-3..3i32).prop_map(Action::Priority),
        (1..4u32).prop_map(Action::Move),
    ]
}

fn target() -> impl Strategy<Value = Target> {
    let range = (SEQS, SEQS).prop_map(|(start, end)| Target::Range(start, end));
    prop_oneof![3 => SEQS.prop_map(Target::Job), 1 => SEQS.prop_map(Target::Rest), 1 => range]
}

fn state() -> impl Strategy<Value = JobState> {
    prop::sample::select(JobState::ALL.to_vec())
}

pub fn command() -> impl Strategy<Value = Command> {
    let result = (SEQS, 0..4u32, outcome(), report()).prop_map(|(seq, attempt, outcome, report)| JobResult {
        seq,
        attempt,
        outcome,
        report,
        then: None,
    });
    prop_oneof![
        4 => plain_submit().prop_map(|submit| Command::Submit(Box::new(submit))),
        1 => plain_submit().prop_map(|submit| Command::SubmitUnlessWaiting(Box::new(submit))),
        3 => random_homes::submit(),
        2 => random_homes::submissions().prop_map(Command::SubmitAll),
        4 => random_homes::command(),
        6 => (SESSIONS, text(), 0..9_000u32, any::<u32>(), seqs()).prop_map(
            |(session, worker, ttl_ms, request, jobs)| {
                Command::Lease { session, worker, ttl_ms, request, queue: request % 4, jobs }
            }
        ),
        1 => (SESSIONS, vec((SEQS, 0..4u32), 0..4)).prop_map(|(session, jobs)| Command::Unheld { session, jobs }),
        2 => (SESSIONS, vec(result, 0..4)).prop_map(|(session, results)| Command::Results { session, results }),
        1 => vec((SEQS, 0..4u32), 0..4).prop_map(|jobs| Command::Expire { jobs }),
        1 => (SEQS, 0..4u32, any::<u64>(), text()).prop_map(|(seq, attempt, heartbeat_ms, log_url)| {
            Command::Progress(vec![moso_queue::records::job::Progress { seq, attempt, heartbeat_ms, log_url, ..Default::default() }])
        }),
        1 => vec((SEQS, 0..4u32, 0..4u8), 0..4).prop_map(|jobs| Command::Phase { jobs }),
        2 => seqs().prop_map(|jobs| Command::Wake { jobs }),
        1 => (vec((SEQS, state(), 0..30_000u64), 0..4), any::<bool>(), any::<u8>())
            .prop_map(|(jobs, fail, code)| Command::TimeOut { jobs, fail, code }),
        4 => (action(), vec(target(), 0..4), text())
            .prop_map(|(action, targets, actor)| Command::Act { action, targets, actor }),
        1 => (0..20_000u64).prop_map(|below_ms| Command::Prune { below_ms }),
        1 => prop_oneof![9 => 0..6u32, 1 => 6..=level::LEVEL].prop_map(Command::Level),
        3 => (SEQS, step()).prop_map(|(task, step)| Command::Plan { task, step }),
        1 => retry_command().prop_map(|retry| Command::Retry(Box::new(retry))),
    ]
}

pub fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => command().prop_map(Op::Plain),
        4 => (SEQS, 0..10u32, outcome(), report()).prop_map(|(seq, behind, outcome, report)| Op::Result {
            seq,
            behind: behind.saturating_sub(8),
            outcome,
            report,
        }),
        1 => seqs().prop_map(Op::Expire),
        1 => SEQS.prop_map(Op::Unheld),
        1 => (any::<bool>(), option::of(state())).prop_map(|(deletes, state)| Op::Bulk { deletes, state }),
        2 => (SEQS, prop_oneof![Just(Vec::new()), seqs()]).prop_map(|(task, jobs)| Op::RetryCommand { task, jobs }),
        1 => (prop_oneof![SEQS, Just(u64::MAX)], 0..4u32, 0..40u64)
            .prop_map(|(before, jobs, id)| Op::Extend { before, jobs, id }),
        1 => (any::<Index>(), step()).prop_map(|(index, step)| Op::Plan(index, step)),
        1 => (SEQS, 0..4u8).prop_map(|(seq, phase)| Op::Phase(seq, phase)),
        1 => (seqs(), any::<bool>(), any::<u8>()).prop_map(|(jobs, fail, code)| Op::TimeOut { jobs, fail, code }),
    ]
}

/// Any command, for tests that do not mind if workflows take the low numbers.
pub fn any_command() -> impl Strategy<Value = Command> {
    prop_oneof![4 => command().boxed(), 1 => random_workflows::command().boxed()]
}

/// Mostly for workflows.
pub fn workflow_op() -> impl Strategy<Value = Op> {
    // The log does not check what a leader has read, so it is not told to forget what never was.
    let nonsense = random_workflows::command().boxed().prop_filter("forgets", |command| !forgets(command));
    prop_oneof![
        2 => random_workflows::workflow().prop_map(|submit| Op::Plain(Command::SubmitWorkflow(Box::new(submit)))),
        1 => nonsense.prop_map(Op::Plain),
        40 => (any::<Index>(), random_workflows::on()).prop_map(|(index, on)| Op::On(index, on)),
        3 => any::<Index>().prop_map(Op::Late),
        2 => (any::<Index>(), step()).prop_map(|(index, step)| Op::Plan(index, step)),
        2 => op().boxed(),
    ]
}

fn forgets(command: &Command) -> bool {
    matches!(command, Command::Update(update) if matches!(**update, Update::Forget { .. }))
}
