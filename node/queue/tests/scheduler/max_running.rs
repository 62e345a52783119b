//! A task's limit on running jobs, while its owner changes the limit or the task.

use crate::cluster::{Cluster, STRICT_PRIORITY};
use crate::workload::{TaskSpec, task, worker};
use Step::{Act, AddJobs, End, Limit, NewLeader, Rival, Wait};
use moso_queue::Command;
use moso_queue::records::command::{Action, Extend, Update};

const SLOTS: usize = 24;

#[derive(Debug)]
enum Step {
    Wait,
    Limit(u32),
    /// Up to this many running jobs finish, the oldest first. No job ends otherwise.
    End(usize),
    Act(Action),
    AddJobs(u32),
    /// The owner submits a large task with this priority.
    Rival(i32),
    NewLeader,
}

fn apply(cluster: &mut Cluster, step: &Step) {
    let ((shard, seq), now_ms) = (cluster.locate(0), cluster.facts.wall_ms);
    match step {
        Wait => {}
        Limit(jobs) => {
            let update = Update::MaxRunning { task: seq, max_running: *jobs };
            cluster.shards[shard].apply(&Command::Update(Box::new(update)), now_ms);
        }
        End(jobs) => cluster.running.iter_mut().take(*jobs).for_each(|run| run.ends_ms = now_ms),
        Act(action) => cluster.act(0, action.clone()),
        AddJobs(jobs) => {
            let submission = (u128::from(now_ms) << 80 | u128::from(u64::MAX)).to_be_bytes();
            let extend = Extend { submission, task: seq, jobs: *jobs, ..Extend::default() };
            cluster.shards[shard].apply(&Command::Extend(Box::new(extend)), now_ms);
        }
        Rival(priority) => cluster.submit(TaskSpec { priority: *priority, ..task("ann", 500).long() }),
        NewLeader => cluster.shards[shard].change_leader(now_ms),
    }
}

/// Checks how many of the task's jobs run after each step, and that in the end each job has run once.
#[track_caller]
fn check_task(spec: &TaskSpec, steps: &[(Step, usize)]) {
    for (nodes, shards) in [(1, 1), (3, 6)] {
        let case = format!("{nodes} nodes, {} jobs, array: {}", spec.jobs, spec.is_array);
        let mut cluster = Cluster::new(1, nodes, shards, &[STRICT_PRIORITY]);
        cluster.submit(spec.clone().long());
        let shard = &cluster.shards[cluster.locate(0).0];
        let startable = count_startable(&shard.ready.startable(&shard.machine), &shard.machine);
        assert_eq!(
            startable,
            u64::from(if spec.max_running > 0 { spec.max_running.min(spec.jobs) } else { spec.jobs })
        );
        cluster.workers = vec![worker(8); SLOTS / 8];
        for (number, (step, running)) in steps.iter().enumerate() {
            apply(&mut cluster, step);
            cluster.run(5);
            assert_eq!(cluster.running_of(0), *running, "{case}: after step {number}, {step:?}");
            let startable =
                cluster.shards.iter().map(|of| count_startable(&of.ready.startable(&of.machine), &of.machine));
            assert!(
                cluster.running.len() == SLOTS || startable.sum::<u64>() == 0,
                "{case}: step {number} leaves ready jobs"
            );
        }
        while !cluster.running.is_empty() {
            apply(&mut cluster, &End(SLOTS));
            cluster.run(2);
        }
        let added: u32 = steps.iter().map(|(step, _)| if let AddJobs(jobs) = step { *jobs } else { 0 }).sum();
        assert_eq!(cluster.started_of(0), (spec.jobs + added) as usize, "{case}");
        assert!(cluster.shards.iter().all(|shard| shard.machine.live() == 0), "{case}");
    }
}

/// Checks an array and a list of jobs that are submitted with this limit.
#[track_caller]
fn check(max_running: u32, steps: &[(Step, usize)]) {
    for is_array in [true, false] {
        check_task(&TaskSpec { max_running, is_array, ..task("ann", 100) }, steps);
    }
}

#[test]
fn a_higher_limit_starts_more_jobs_at_once() {
    check(2, &[(Wait, 2), (Limit(10), 10), (End(3), 10), (NewLeader, 10), (Limit(1_000), SLOTS)]);
}

#[test]
fn a_lower_limit_starts_no_job_until_enough_have_ended() {
    check(10, &[(Wait, 10), (Limit(4), 10), (End(3), 7), (NewLeader, 7), (End(3), 4), (End(3), 4)]);
    // The index already has jobs that the old limit would have allowed.
    check(50, &[(Wait, SLOTS), (Limit(4), SLOTS), (End(SLOTS), 4)]);
}

#[test]
fn a_limit_can_be_set_on_a_running_task() {
    check(0, &[(Wait, SLOTS), (Limit(5), SLOTS), (End(10), SLOTS - 10), (End(SLOTS), 5), (End(2), 5)]);
}

#[test]
fn a_limit_can_be_removed() {
    check(3, &[(Wait, 3), (Limit(0), SLOTS), (End(10), SLOTS)]);
    check(50, &[(Wait, SLOTS), (Limit(0), SLOTS), (End(SLOTS), SLOTS)]);
}

#[test]
fn an_array_that_is_larger_than_the_index_loses_no_job_to_a_temporary_limit() {
    check_task(&task("ann", 3_000), &[(Wait, SLOTS), (Limit(5), SLOTS), (End(SLOTS), 5), (Limit(0), SLOTS)]);
}

#[test]
fn a_held_task_resumes_under_its_current_limit() {
    for (limit, running) in [(5, 5), (2, 3), (9, 9), (0, SLOTS)] {
        let (hold, release) = (Act(Action::Hold("wait".into())), Act(Action::Release));
        check(5, &[(Wait, 5), (hold, 5), (End(2), 3), (Limit(limit), 3), (release, running)]);
    }
}

#[test]
fn a_limited_task_competes_with_its_new_priority() {
    let (raise, lower) = (Act(Action::Priority(2)), Act(Action::Priority(0)));
    check(5, &[(Rival(1), 0), (raise, 0), (End(SLOTS), 5), (lower, 5), (End(SLOTS), 0)]);
}

#[test]
fn the_limit_covers_the_jobs_of_an_extension() {
    let steps = [(Wait, 3), (AddJobs(10), 5), (AddJobs(10), 5), (End(4), 5), (Limit(8), 8)];
    check_task(&TaskSpec { max_running: 5, ..task("ann", 3) }, &steps);
}

fn count_startable(startable: &moso_queue::leader::ready_jobs::Startable, machine: &moso_queue::Machine) -> u64 {
    machine.classes().iter().map(|(id, class)| startable.of(id, class)).sum()
}
