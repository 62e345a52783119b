//! Retries and deletions that cover many tasks.

use super::cluster::{Cluster, user};
use crate::language::submission;
use crate::store::{SHARD, Store};
use moso_proto::{JobStage, JobState};
use moso_queue::leader::control::batch::RetryBatch;
use moso_queue::leader::control::delete::DeleteBatch;
use moso_queue::leader::control::{Host, Skipped, Tally};
use moso_queue::leader::retry::{ArchivedTask, RetryCall, Window};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::counts::{self, Backlog, By, Counts};
use moso_queue::leader::select::{Filter, targets};
use moso_queue::records::command::{Action, JobResult, Outcome, Submit, SubmitJob, Target};
use moso_queue::records::origin::{Origin, UniqueKey};
use moso_queue::records::retention::RetentionCommand;
use moso_queue::{ClassKey, Command, Machine, Reply};

/// Selects the jobs that have ended so far, in one state or in any.
pub fn call(machine: &Machine, state: Option<JobState>) -> RetryCall {
    let states = JobState::ALL.into_iter().filter(|it| it.is_final() && state.is_none_or(|state| state == *it));
    RetryCall { states: states.collect(), ended_ms: 0..machine.now_ms() + 1, ..RetryCall::default() }
}

impl Store {
    fn plain_tasks(&self, machine: &Machine) -> Vec<(ArchivedTask, Window)> {
        let all = self.ended_tasks.keys().copied().chain(machine.tasks_from(0).map(|task| task.seq));
        let plain = all.filter_map(|task| self.archived(machine, task)).filter(|it| it.step().role.is_none());
        plain.map(|task| (task, Window { end: u32::MAX, now_ms: machine.now_ms(), era_ms: 0 })).collect()
    }

    pub fn retry_all(&self, machine: &Machine, who: Principal, call: RetryCall) -> RetryBatch {
        let mut batch = RetryBatch::new(SHARD, who, Default::default(), call);
        for (task, window) in self.plain_tasks(machine).into_iter().filter(|(task, _)| !task.lives) {
            assert!(batch.add(task, window, self).unwrap());
        }
        batch
    }

    pub fn delete_all(
        &self,
        machine: &Machine,
        who: Principal,
        call: RetryCall,
        set: impl Fn(&mut DeleteBatch),
    ) -> DeleteBatch {
        let mut batch = DeleteBatch::new(SHARD, who, call, machine.rounds());
        set(&mut batch);
        self.plain_tasks(machine).iter().for_each(|(task, window)| batch.add(task, *window, Default::default()));
        batch
    }
}

fn list(owner: &str, kind: &str, jobs: usize) -> Submit {
    let class = ClassKey { queue: 1, owner: owner.into(), label: "user".into(), ..ClassKey::default() };
    let mut task = Submit {
        class,
        body_type: kind.into(),
        jobs: vec![SubmitJob { body: "{}".into(), ..SubmitJob::default() }; jobs],
        ..Submit::default()
    };
    (task.retry.max_attempts, task.retry.backoff_initial_ms, task.retry.backoff_ceiling_ms) = (3, 60_000, 60_000);
    task
}

fn skipped(tally: &Tally) -> Vec<(Skipped, u64)> {
    tally.skipped.iter().map(|(reason, (jobs, _))| (reason.clone(), *jobs)).collect()
}

impl Cluster {
    /// Submits a task, and ends the attempts of its first jobs. Returns the number of its first job.
    fn add(&self, task: Submit, outcomes: &[Outcome]) -> u64 {
        self.apply(&Command::Submit(Box::new(Submit { submission: submission(self.now_ms(), 1), ..task })));
        let first = self.machine().tasks_from(0).last().unwrap().first();
        (first..).zip(outcomes).for_each(|(seq, outcome)| self.end(seq, *outcome));
        first
    }

    fn end(&self, seq: u64, outcome: Outcome) {
        self.apply(&Command::Lease {
            session: 7,
            worker: "w".into(),
            ttl_ms: 60_000,
            request: 1,
            queue: 0,
            jobs: vec![seq],
        });
        let attempt = self.machine().job(seq).unwrap().attempt;
        self.apply(&Command::Results {
            session: 7,
            results: vec![JobResult { seq, attempt, outcome, report: None, then: None }],
        });
    }

    fn failed(&self) -> RetryCall {
        call(&self.machine(), Some(JobState::Failed))
    }

    fn retry_all(&self, call: RetryCall) -> Tally {
        let mut batch = self.store.borrow().retry_all(&self.machine(), user("ann"), call);
        match batch.take_command().map(|command| self.apply(&command)) {
            Some(Reply::Results(verdicts)) => batch.finish(&verdicts),
            None => batch.finish(&[]),
            other => panic!("{other:?}"),
        }
    }

    fn delete_all(&self, call: RetryCall, set: impl Fn(&mut DeleteBatch)) -> Tally {
        let mut batch = self.store.borrow().delete_all(&self.machine(), user("ann"), call, set);
        batch.take_command().inspect(|command| assert_eq!(self.apply(command), Reply::Done));
        self.store.borrow().check_bodies(&self.machine());
        batch.tally
    }
}

#[test]
fn one_command_retries_the_callers_jobs_of_a_kind_and_each_only_once() {
    let cluster = Cluster::empty();
    let tasks = [("ann", "mail"), ("ann", "mail"), ("ann", "audit"), ("bob", "mail")];
    let jobs = tasks.map(|(owner, kind)| cluster.add(list(owner, kind, 1), &[Outcome::FailedForGood]));
    let call = RetryCall { only: Filter { kind: "mail".into(), ..Filter::default() }, ..cluster.failed() };
    let tally = cluster.retry_all(call.clone());
    assert_eq!((tally.changed, skipped(&tally)), (2, vec![(Skipped::NotOwner, 1)]));
    assert_eq!(jobs.map(|job| cluster.machine().job(job).is_some()), [true, true, false, false]);
    cluster.end(jobs[0], Outcome::FailedForGood);
    assert_eq!(cluster.retry_all(call).changed, 0);
}

#[test]
fn of_two_failed_jobs_with_one_key_only_one_is_retried() {
    let cluster = Cluster::empty();
    for key in ["a", "a", "b"] {
        let origin = Origin::new(Some(UniqueKey { key: key.into(), ..UniqueKey::default() }), None);
        cluster.add(Submit { origin, ..list("ann", "mail", 1) }, &[Outcome::FailedForGood]);
    }
    let tally = cluster.retry_all(cluster.failed());
    assert_eq!((tally.changed, skipped(&tally)), (2, vec![(Skipped::KeyTaken, 1)]));
}

#[test]
fn a_deletion_spares_what_is_foreign_or_needed() {
    use Skipped::*;
    let (cluster, mixed) = (Cluster::empty(), [Outcome::FailedForGood, Outcome::Finished]);
    let deleted = cluster.add(list("ann", "mail", 2), &mixed);
    cluster.add(list("bob", "mail", 2), &mixed);
    cluster.add(list("ann", "mail", 3), &mixed);
    let needed = cluster.add(list("ann", "mail", 2), &mixed) - 1;
    cluster.add(Submit { array: 2, ..list("ann", "mail", 0) }, &mixed);
    cluster.apply(&Command::Retention(RetentionCommand::HistoryWritten(cluster.machine().history_mark()).into()));
    cluster.add(list("ann", "mail", 2), &mixed);
    let spare = |batch: &mut DeleteBatch| {
        (batch.needed, batch.history_before_ms) = ([needed].into(), cluster.machine().history_before_ms())
    };
    for dry_run in [true, false] {
        let tally = cluster.delete_all(RetryCall { dry_run, ..cluster.failed() }, spare);
        assert_eq!(
            (tally.changed, skipped(&tally)),
            (1, [NotOwner, TaskLive, Needed, PartOfTask, NotInHistory].map(|why| (why, 1)).into())
        );
        assert_eq!(
            [deleted, deleted + 1].map(|job| cluster.store.borrow().ended_jobs.contains_key(&job)),
            [dry_run, true]
        );
    }
    assert_eq!(cluster.delete_all(call(&cluster.machine(), None), |_| ()).changed, 7);
    assert_eq!(cluster.store.borrow().ended_tasks.len(), 1);
}

#[test]
fn the_later_of_a_concurrent_retry_and_deletion_is_refused() {
    for first in [0, 1] {
        let cluster = Cluster::empty();
        let job = cluster.add(list("ann", "mail", 1), &[Outcome::FailedForGood]);
        let (store, machine) = (cluster.store.borrow().clone(), cluster.machine());
        let commands = [
            store.retry_all(&machine, user("ann"), cluster.failed()).take_command().unwrap(),
            store.delete_all(&machine, user("ann"), cluster.failed(), |_| ()).take_command().unwrap(),
        ];
        cluster.apply(&commands[first]);
        assert!(matches!(cluster.apply(&commands[1 - first]), Reply::Refused(_)));
        assert_eq!(cluster.machine().job(job).is_some(), first == 0);
    }
}

/// Counts the live jobs, and checks that the name of each stage selects as many.
fn count(machine: &Machine, filter: &Filter) -> Counts {
    let counts = counts::count_live(machine, filter, By::default(), |_| 0).into_values().next().unwrap_or_default();
    for stage in JobStage::ALL {
        let mut filter = filter.clone();
        filter.select_states(stage.name().parse().unwrap());
        let found = targets::find(machine, &filter, 0, usize::MAX, &mut |_| true);
        let selected = found.jobs.len() as u64 + found.rests.iter().map(|&(_, jobs)| u64::from(jobs)).sum::<u64>();
        assert_eq!(counts.of(stage), selected, "{stage}");
    }
    counts
}

#[test]
fn a_job_that_runs_for_a_pool_is_counted_in_both_queues_until_it_returns() {
    let cluster = Cluster::empty();
    let first = cluster.add(list("ann", "mail", 3), &[]);
    let (worker, jobs) = ("w".into(), vec![first, first + 1]);
    cluster.apply(&Command::Lease { session: 7, worker, ttl_ms: 60_000, request: 1, queue: 2, jobs });
    let of = |queue| {
        let counts = count(&cluster.machine(), &Filter { queue, ..Filter::default() });
        [JobStage::Ready, JobStage::Running, JobStage::Retrying].map(|stage| counts.of(stage))
    };
    assert_eq!([None, Some(1), Some(2)].map(of), [[1, 2, 0], [1, 2, 0], [0, 2, 0]]);
    cluster.report((first, 1), Outcome::Failed, 1);
    assert_eq!([None, Some(1), Some(2)].map(of), [[1, 1, 1], [1, 1, 1], [0, 1, 0]]);
}

#[test]
fn the_age_of_a_backlog_is_that_of_its_oldest_ready_job_or_array() {
    let cluster = Cluster::empty();
    let array_ms = cluster.now_ms();
    let array = cluster.add(Submit { array: 1_000_000, ..list("ann", "mail", 0) }, &[]) - 1;
    let job_ms = cluster.now_ms();
    let job = cluster.add(list("bob", "mail", 1), &[]);
    let backlog = || counts::backlogs(&cluster.machine()).get(&1).copied();
    let act = |action, target| cluster.apply(&Command::Act { action, targets: vec![target], actor: "op".into() });
    assert_eq!(backlog(), Some(Backlog { jobs: 1_000_001, oldest_ms: array_ms }));
    act(Action::Hold("".into()), Target::Rest(array));
    assert_eq!(backlog(), Some(Backlog { jobs: 1, oldest_ms: job_ms }));
    act(Action::Kill(9), Target::Job(job));
    assert_eq!(backlog(), None);
    let released_ms = cluster.now_ms();
    act(Action::Release, Target::Rest(array));
    assert_eq!(backlog(), Some(Backlog { jobs: 1_000_000, oldest_ms: released_ms }));
}

#[test]
fn counts_tell_retries_from_delays_which_a_release_of_held_jobs_does_not_end() {
    let cluster = Cluster::empty();
    let first = cluster.add(list("ann", "mail", 4), &[Outcome::Failed]);
    let act = |action, jobs: std::ops::Range<u64>| {
        cluster.apply(&Command::Act {
            action,
            targets: jobs.map(|at| Target::Job(first + at)).collect(),
            actor: "ann".into(),
        });
        let counts = count(&cluster.machine(), &Filter::default());
        [JobStage::Retrying, JobStage::Scheduled, JobStage::Held, JobStage::Ready].map(|stage| counts.of(stage))
    };
    assert_eq!(act(Action::Reschedule(cluster.now_ms() + 60_000), 1..3), [1, 2, 0, 1]);
    assert_eq!(act(Action::Hold("".into()), 2..4), [1, 1, 2, 0]);
    assert_eq!(act(Action::ReleaseHeld, 0..4), [1, 2, 0, 1]);
    assert_eq!(act(Action::Reschedule(0), 0..4), [0, 0, 0, 4]);
}
