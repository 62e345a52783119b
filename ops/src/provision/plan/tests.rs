//! Each test is a mistake that other provisioners have made.

use super::*;
use moso_proto::counts::{self, GPU};
use moso_proto::v1::{Allocation, Needs, Resources};

fn cores(cores: u32) -> Resources {
    Resources { cores, ..Resources::default() }
}

/// Workers have four cores, a GPU and an hour.
fn planner() -> Planner {
    let worker = Room { resources: cores(4), counts: [(GPU.into(), 1)].into(), time_s: 3_600 };
    Planner::new(Policy {
        system: "Slurm",
        name: "own".into(),
        worker,
        max_workers: 5,
        max_waiting: 5,
        max_per_hour: 100,
    })
}

fn jobs(jobs: u64, needs: Needs) -> [Demand; 1] {
    [Demand { needs: Some(needs), jobs }]
}

fn small(count: u64) -> [Demand; 1] {
    jobs(count, Needs::default())
}

fn with_gpu(count: u64) -> [Demand; 1] {
    jobs(count, Needs { tags: vec![counts::tag(GPU, 1)], ..Needs::default() })
}

/// Batch jobs in these states, numbered from 1.
fn listed(states: &[State]) -> Vec<BatchJob> {
    (1..)
        .zip(states)
        .map(|(id, state)| BatchJob { id: format!("{id}"), state: *state, reason: String::new() })
        .collect()
}

/// The idle worker in a batch job, after a change.
fn worker(id: u32, change: impl FnOnce(&mut WorkerStatus)) -> WorkerView {
    let allocation = Some(Allocation { system: "Slurm".into(), id: id.to_string(), name: "own".into() });
    let mut status =
        WorkerStatus { allocation, free: Some(cores(4)), free_counts: [(GPU.into(), 1)].into(), ..Default::default() };
    change(&mut status);
    WorkerView { name: format!("n{id}:1"), status: Some(status), ..WorkerView::default() }
}

fn round(planner: &mut Planner, now_s: u64, demand: &[Demand], listed: Vec<BatchJob>, workers: &[WorkerView]) -> Plan {
    planner.decide(Seen { now_s, demand, workers, listed: Ok(listed) })
}

fn first(demand: &[Demand], states: &[State], workers: &[WorkerView]) -> usize {
    round(&mut planner(), 0, demand, listed(states), workers).submit
}

#[test]
fn only_jobs_count_that_such_a_worker_could_take() {
    let too_large = [
        Needs { wall_time_s: 3_601, ..Needs::default() },
        Needs { cores: 5, ..Needs::default() },
        Needs { tags: vec![counts::tag(GPU, 2)], ..Needs::default() },
        Needs { tags: vec![counts::tag("fpga", 1)], ..Needs::default() },
    ];
    for needs in too_large {
        let plan = round(&mut planner(), 0, &jobs(9, needs), Vec::new(), &[]);
        assert_eq!((plan.submit, plan.unfit[0].count), (0, 9));
    }
    assert_eq!(first(&jobs(9, Needs { wall_time_s: 7_200, expected_s: 60, ..Needs::default() }), &[], &[]), 3);
    assert_eq!(
        [first(&small(0), &[], &[]), first(&with_gpu(2), &[], &[]), first(&small(u64::MAX), &[], &[])],
        [0, 2, 5]
    );
}

#[test]
fn the_memory_that_the_batch_system_gives_is_learned() {
    let (mut planner, large) = (planner(), jobs(1, Needs { memory_mib: 16_000, ..Needs::default() }));
    let capacity = Resources { memory_mib: 400, ..cores(4) };
    let idle = WorkerView { capacity: Some(capacity), ..worker(1, |status| status.free = Some(capacity)) };
    assert_eq!(round(&mut planner, 0, &large, listed(&[State::Running]), &[idle]).unfit.len(), 1);
    assert_eq!([100, 3_600].map(|now_s| round(&mut planner, now_s, &large, Vec::new(), &[]).submit), [0, 1]);
}

#[test]
fn the_time_that_a_slow_start_leaves_is_learned() {
    let (mut own, long) = (planner(), jobs(1, Needs { wall_time_s: 3_550, ..Needs::default() }));
    let (running, late) = (|| listed(&[State::Running]), [worker(1, |status| status.remaining_s = Some(3_500))]);
    assert_eq!(round(&mut own, 0, &long, running(), &[]).unfit, []);
    assert_eq!(round(&mut own, 90, &long, running(), &late).unfit.len(), 1);
    assert_eq!(round(&mut planner(), 0, &long, running(), &late).submit, 1, "this worker may be old");
}

#[test]
fn idle_and_coming_workers_are_subtracted() {
    let (states, idle) = ([State::Running, State::Running, State::Waiting], [worker(1, |_| {})]);
    assert_eq!([first(&small(12), &states, &idle), first(&small(13), &states, &idle)], [0, 1]);
}

#[test]
fn a_worker_is_free_only_if_it_fits_a_waiting_job() {
    let long = jobs(1, Needs { wall_time_s: 1_800, ..Needs::default() });
    let with =
        |demand: &[Demand], change: fn(&mut WorkerStatus)| first(demand, &[State::Running], &[worker(1, change)]);
    assert_eq!(with(&long, |status| status.remaining_s = Some(1_800)), 0);
    assert_eq!(with(&long, |status| status.remaining_s = Some(600)), 1);
    assert_eq!(with(&with_gpu(1), |status| status.free_counts.clear()), 1);
    assert_eq!(with(&small(1), |status| status.draining = true), 1);
    assert_eq!(with(&small(1), |status| status.free = None), 1);
}

#[test]
fn a_failed_query_changes_nothing() {
    let (mut planner, all) = (planner(), listed(&[State::Waiting; 5]));
    round(&mut planner, 0, &small(100), all.clone(), &[]);
    let blind = planner.decide(Seen { now_s: 500, demand: &small(100), workers: &[], listed: Err("timed out".into()) });
    assert_eq!(blind, Plan::default());
    assert!(planner.note(500).starts_with("Slurm is not responding: timed out; 5 workers are waiting in Slurm"));
    assert_eq!(round(&mut planner, 600, &small(100), all, &[]), Plan::default());
}

#[test]
fn submissions_per_hour_are_capped_even_if_every_worker_is_of_use() {
    let (mut planner, mut submitted) = (planner(), 0);
    for now_s in (0..3_600).step_by(30) {
        for _ in 0..round(&mut planner, now_s, &small(100), Vec::new(), &[]).submit {
            submitted += 1;
            planner.submitted(Ok(submitted.to_string()), now_s);
            planner.see(&[worker(submitted, |status| status.finished = 1)], now_s);
        }
    }
    assert_eq!(submitted, 100);
    assert_eq!(planner.note(3_599), "limit reached (--max-per-hour 100)");
    assert_eq!(round(&mut planner, 3_600, &small(100), Vec::new(), &[]).submit, 5);
}

#[test]
fn batch_jobs_in_unknown_states_and_other_clusters_count() {
    assert_eq!(first(&small(100), &[State::Unknown, State::Ending, State::Held, State::Ended], &[]), 2);
    let mut far = listed(&[State::Running; 5]);
    far.iter_mut().zip("abcde".chars()).for_each(|(job, cluster)| job.id = format!("1;{cluster}"));
    assert_eq!(round(&mut planner(), 0, &small(100), far, &[]).submit, 0);
}

#[test]
fn the_list_decides_which_batch_jobs_exist() {
    let mut planner = planner();
    planner.submitted(Ok("1".into()), 0);
    assert_eq!(round(&mut planner, 5, &small(1), Vec::new(), &[]), Plan::default());
    round(&mut planner, 10, &small(1), listed(&[State::Running]), &[worker(1, |status| status.finished = 1)]);
    assert_eq!(round(&mut planner, 15, &small(1), Vec::new(), &[]).submit, 1);
    // After a restart.
    assert_eq!(first(&small(8), &[State::Waiting, State::Running], &[]), 0);
    round(&mut planner, 20, &small(1), listed(&[State::Ending]), &[]);
    assert_eq!(round(&mut planner, 25, &small(1), Vec::new(), &[]).wasted, None);
}

#[test]
fn one_list_is_enough_for_a_thousand_batch_jobs() {
    let mut planner = planner();
    (planner.policy.max_workers, planner.policy.max_waiting) = (1_000, 1_000);
    round(&mut planner, 0, &small(4_000), listed(&[State::Waiting; 1_000]), &[]);
    let plan = round(&mut planner, 30, &small(4_000), listed(&[State::Waiting; 400]), &[]);
    assert_eq!((planner.alive(), plan.wasted.is_some()), (400, true));
}

#[test]
fn refusals_make_it_slower_but_never_end_it() {
    let (mut planner, mut tries) = (planner(), Vec::new());
    for now_s in 0..4_000 {
        if round(&mut planner, now_s, &small(100), Vec::new(), &[]).submit > 0 {
            planner.submitted(Err("Invalid account".into()), now_s);
            tries.push(now_s);
        }
    }
    assert_eq!(tries, [0, 10, 30, 70, 150, 310, 630, 1_270, 2_170, 3_070, 3_970]);
    assert_eq!(planner.note(4_000), "Slurm rejected the submission: Invalid account; retrying after 15m");
    assert_eq!(round(&mut planner, 5_000, &small(100), Vec::new(), &[]).submit, 1);
    let works = [worker(1, |status| status.finished = 1)];
    assert_eq!(round(&mut planner, 5_010, &small(100), listed(&[State::Running]), &works).submit, 4);
}

#[test]
fn reaching_the_time_limit_is_no_failure_but_dying_unused_is() {
    let after = |workers: &[WorkerView]| {
        let mut planner = planner();
        round(&mut planner, 0, &small(100), listed(&[State::Running]), workers);
        let plan = round(&mut planner, 30, &small(100), listed(&[State::Ended]), &[]);
        (plan.submit, planner.note(30))
    };
    assert_eq!(after(&[worker(1, |status| status.finished = 1)]).0, 5);
    assert_eq!(after(&[]), (0, "Slurm job 1 ended before its worker connected; retrying after 10s".into()));
}

#[test]
fn only_waiting_batch_jobs_are_cancelled_and_late() {
    let (mut planner, all) = (planner(), listed(&[State::Running, State::Waiting, State::Waiting]));
    let full = [worker(1, |status| status.free = None)];
    let mut at = |now_s, count| round(&mut planner, now_s, &small(count), all.clone(), &full).cancel.join(" ");
    assert_eq!([at(0, 0), at(59, 0), at(60, 8), at(61, 4), at(120, 4)], [""; 5]);
    assert_eq!([at(121, 4), at(200, 0), at(10_000, 0)], ["3", "3", "2 3"]);
}

#[test]
fn a_worker_whose_jobs_all_fail_is_stopped_if_they_finish_elsewhere() {
    let stopped = |other: fn(&mut WorkerStatus)| {
        let workers = [worker(1, |status| status.failed = 20), worker(2, other)];
        round(&mut planner(), 0, &small(100), listed(&[State::Running; 2]), &workers).stop
    };
    assert_eq!(stopped(|status| status.finished = 3), ["n1:1"]);
    assert!(stopped(|status| status.failed = 30).is_empty());
}

#[test]
fn held_batch_jobs_are_replaced_and_then_removed() {
    let mut planner = planner();
    round(&mut planner, 0, &small(4), listed(&[State::Waiting]), &[]);
    let held = vec![BatchJob { id: "1".into(), state: State::Held, reason: "no such file".into() }];
    assert_eq!(round(&mut planner, 30, &small(4), held.clone(), &[]), Plan::default());
    assert!(planner.note(30).starts_with("1 worker is held in Slurm: no such file"));
    assert_eq!(round(&mut planner, 60, &small(4), held.clone(), &[]), Plan { submit: 1, ..Plan::default() });
    assert_eq!(round(&mut planner, 630, &small(0), held, &[]).cancel, ["1"]);
}

#[test]
fn a_held_batch_job_that_blocks_the_only_place_promises_no_other() {
    let mut planner = planner();
    planner.policy.max_workers = 1;
    round(&mut planner, 0, &small(4), listed(&[State::Waiting]), &[]);
    round(&mut planner, 30, &small(4), listed(&[State::Held]), &[]);
    let note = "1 worker is held in Slurm (cancelled unless released within 10m); limit reached (--max-workers 1)";
    assert_eq!(planner.note(30), note);
}

#[test]
fn workers_that_are_killed_soon_after_their_start_make_it_slower() {
    let (mut planner, mut tries) = (planner(), Vec::new());
    for now_s in 0..400 {
        if round(&mut planner, now_s, &small(1), Vec::new(), &[]).submit > 0 {
            let busy = WorkerView { jobs: 1, ..worker(1, |_| {}) };
            round(&mut planner, now_s, &small(0), listed(&[State::Running]), std::slice::from_ref(&busy));
            planner.see(&[WorkerView { silent: true, ..busy }], now_s);
            // Its job still counts as running.
            assert!(round(&mut planner, now_s, &[], listed(&[State::Ended]), &[]).wasted.is_some());
            assert_eq!(planner.note(now_s), "Slurm job 1 has ended, and its worker was killed without warning");
            tries.push(now_s);
        }
    }
    assert_eq!(tries, [0, 10, 30, 70, 150, 310]);
}
