//! Jobs that workers return or lose, and downtimes.

use super::*;
use crate::jobs::downtimes::Downtimes;
use moso_queue::base::limits::{ATTEMPTS_MAX, NOT_STARTED_MAX};
use moso_queue::records::job::Report;

fn with_job() -> (One, u64) {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    (one, seq)
}

/// Leases the job, returns it, and waits until it is no longer delayed. Returns the wait in seconds.
fn give_back(one: &mut One, outcome: Outcome) -> u64 {
    let (lease, began) = (one.lease(5, 1)[0], one.wall);
    let report = Report { errors: vec![("worker".into(), 1, "no space".into())], ..Report::default() };
    let results = vec![JobResult { report: Some(report.into()), ..result_of(lease, outcome) }];
    one.command(&Command::Results { session: 5, results });
    while one.state(lease.0) == Some(JobState::Defined) {
        one.tick();
    }
    (one.wall - began) / 1_000
}

fn act(one: &mut One, action: Action, seq: u64) {
    one.command(&Command::Act { action, targets: vec![Target::Job(seq)], actor: "ann".into() });
}

#[test]
fn a_job_that_is_declined_again_and_again_waits_longer_each_time() {
    let (mut one, _) = with_job();
    assert_eq!([(); 10].map(|()| give_back(&mut one, Outcome::Declined)), [0, 0, 0, 1, 2, 4, 8, 16, 30, 30]);
    let next = [Outcome::Released, Outcome::Declined, Outcome::Failed, Outcome::Declined];
    assert_eq!(next.map(|outcome| give_back(&mut one, outcome)), [0, 30, 0, 0]);
}

#[test]
fn returns_use_up_neither_attempts_nor_the_allowance_for_lost_workers() {
    let (mut one, seq) = with_job();
    for _ in 0..ATTEMPTS_MAX + 1 {
        give_back(&mut one, Outcome::Released);
    }
    for lost in 0..9 {
        assert_eq!(one.core.state().setbacks(seq).unwrap().lost_workers, lost);
        let jobs = one.lease(5, 1);
        one.command(&Command::Expire { jobs });
    }
    assert_eq!((one.state(seq), one.core.state().setbacks(seq)), (None, None));
}

#[test]
fn a_job_that_no_worker_can_start_is_held_with_the_reason() {
    let (mut one, seq) = with_job();
    let waited_s: u64 = (0..NOT_STARTED_MAX).map(|_| give_back(&mut one, Outcome::NotStarted)).sum();
    assert_eq!((one.state(seq), waited_s / 60), (Some(JobState::Throttled), 21));
    assert_eq!(&*one.core.state().setbacks(seq).unwrap().obstacle, "no space");
    act(&mut one, Action::Release, seq);
    one.ticks(30_000);
    assert_eq!(give_back(&mut one, Outcome::NotStarted), 0);
    let job = one.core.state().job(seq).unwrap();
    assert_eq!((job.state, job.last_attempt - job.attempt), (JobState::Activated, 3));
}

#[test]
fn a_large_task_is_held_as_a_whole_after_twenty_minutes_unless_one_of_its_jobs_runs() {
    for (one_runs, held) in [(false, 10_000), (true, 0)] {
        let mut one = One::new();
        let task = one.submit(0, 10_000) - 1;
        one.ticks(1_000);
        if one_runs {
            let (seq, attempt) = one.lease_for(6, 1, 3_600_000)[0];
            one.command(&Command::Phase { jobs: vec![(seq, attempt, 2)] });
        }
        let held_jobs = |one: &One| one.core.state().task(task).unwrap().counts[JobState::Throttled as usize];
        for lease in one.lease(5, 2 * NOT_STARTED_MAX as usize) {
            one.result(5, lease, Outcome::NotStarted);
        }
        assert_eq!(held_jobs(&one), 0);
        one.ticks(20 * 60_000);
        give_back(&mut one, Outcome::NotStarted);
        assert_eq!(held_jobs(&one), held);
        assert_eq!(moso_queue::machine::check::check(one.core.state()), Ok(()));
    }
}

#[test]
fn silent_jobs_keep_their_leases_until_one_lease_after_a_downtime() {
    for (queue, starts_in_ms, is_kept) in [(QUEUE, 0, true), (QUEUE + 1, 0, false), (QUEUE, 30_000, false)] {
        let (mut one, seq) = with_job();
        let killed = one.submit(1, 0);
        let (label, name, since, action) = (String::new(), String::new(), TimeoutSince::Change, TimeoutAction::Fail);
        let timeout = Timeout { state: JobState::Sent, label, queue: name, limit_s: 5, since, action, code: 102 };
        let downtimes = Downtimes([(queue, vec![0..1, one.wall + starts_in_ms..one.wall + 60_000])].into()).into();
        one.core.set_policy(Policy { downtimes, ..policy(vec![timeout]) });
        one.lease(5, 2);
        act(&mut one, Action::Kill(9), killed);
        one.ticks(60_000 + u64::from(TTL_MS) - 100);
        assert_eq!((one.state(seq) == Some(JobState::Sent), one.state(killed)), (is_kept, None));
        one.ticks(3_000);
        assert_eq!(one.state(seq), Some(JobState::Activated));
    }
}

#[test]
fn the_time_in_which_nodes_are_starved_does_not_count_towards_a_lease() {
    let (mut one, seq) = with_job();
    one.lease(5, 1);
    one.core.set_starved(true);
    one.ticks(5 * u64::from(TTL_MS));
    one.core.set_starved(false);
    one.ticks(u64::from(TTL_MS) - 500);
    assert_eq!(one.state(seq), Some(JobState::Sent));
    one.ticks(3_000);
    assert_eq!(one.state(seq), Some(JobState::Activated));
}
