//! The order of one user's tasks, and a task's limit on running jobs.

use crate::cluster::Cluster;
use crate::workload::{TaskSpec, Worker, pilot, task, worker};
use moso_queue::Command;
use moso_queue::records::command::Update;
use moso_queue::records::plan::Rank;
use moso_queue::records::setting::TaskSetting;
use std::collections::BTreeMap;

/// Submits tasks just over two seconds apart, and returns how many of them get their first job later than a newer one.
fn overtaken(nodes: u32, objects: &[(&str, &str, &str)], tasks: usize, workers: &[Worker]) -> usize {
    let mut cluster = Cluster::new(nodes.into(), nodes, 64, objects);
    for number in 0..tasks {
        let mut spec = TaskSpec { run_ms: 2_000, is_array: number % 2 == 0, ..task("ann", [1, 3, 50][number % 3]) };
        spec.class.memory_mib = number as u32 % 5;
        cluster.submit(spec);
        cluster.skip(2_001);
    }
    cluster.submit(TaskSpec { run_ms: 2_000, ..task("bob", 100_000).tag("absent") });
    cluster.workers = workers.to_vec();
    cluster.workers.iter_mut().for_each(|worker| worker.asks_ms = cluster.facts.wall_ms + cluster.dice.below(2_000));
    let mut started = BTreeMap::new();
    for _ in 0..1_000 {
        cluster.run(2);
        started.extend(cluster.runs.iter().rev().map(|run| (run.task, run.started_ms)));
        if started.len() == tasks {
            let late =
                started.iter().filter(|(task, at_ms)| started.range(**task..).any(|(_, newer_ms)| newer_ms < at_ms));
            return late.count();
        }
    }
    panic!("only {} of {tasks} tasks have started", started.len())
}

#[test]
fn tasks_get_their_first_job_in_order_of_submission() {
    for nodes in [3, 9] {
        for workers in [vec![pilot(); 30], vec![worker(4); 9]] {
            let late = overtaken(nodes, &[], 500, &workers);
            println!("{nodes} nodes, {} workers: {late} of 500 tasks were overtaken", workers.len());
            assert!(late <= 5, "{late}");
        }
    }
}

#[test]
fn the_order_also_holds_under_a_cap() {
    let late = overtaken(3, &[("user", "ann", r#"{"max_running":4}"#)], 100, &vec![pilot(); 6]);
    assert!(late <= 1, "{late}");
}

#[test]
fn a_small_task_shares_its_owners_part_with_a_large_one() {
    for shards in [1, 64] {
        let mut cluster = Cluster::new(1, 3, shards, &[]);
        cluster.submit(TaskSpec { run_ms: 2_000, ..task("ann", 1_000_000) });
        cluster.workers = vec![worker(4); 3];
        cluster.run(5);
        cluster.runs.clear();
        cluster.submit(TaskSpec { run_ms: 2_000, ..task("ann", 40) });
        cluster.run(30);
        let last = cluster.runs.iter().rposition(|run| run.task == 1).unwrap();
        assert!((60..120).contains(&last), "{shards} shards: its last job was number {last}");
    }
}

#[test]
fn priority_decides_except_for_the_leases_that_go_by_age() {
    let mut cluster = Cluster::new(1, 3, 64, &[]);
    for priority in [1, 2, 3] {
        cluster.submit(TaskSpec { run_ms: 500, priority, ..task("ann", 10_000) });
        cluster.skip(2_000);
    }
    cluster.workers = vec![pilot(); 30];
    cluster.run(20);
    let [oldest, middle] = [0, 1].map(|task| cluster.runs[..1_000].iter().filter(|run| run.task == task).count());
    assert!((80..140).contains(&oldest) && middle == 0, "{oldest} {middle}");
}

#[test]
fn a_class_is_found_behind_more_unfit_classes_than_hints_list() {
    let mut cluster = Cluster::new(1, 1, 1, &[]);
    (1..100).for_each(|priority| cluster.submit(TaskSpec { priority, ..task("ann", 1).tag("absent") }));
    cluster.submit(task("ann", 1));
    cluster.workers.push(pilot());
    cluster.tick();
    assert_eq!(cluster.runs.len(), 1);
}

#[test]
fn a_task_runs_exactly_as_many_jobs_as_its_limit_allows() {
    for is_array in [true, false] {
        let mut cluster = Cluster::new(1, 1, 1, &[]);
        cluster.submit(TaskSpec { max_running: 20, is_array, run_ms: 1_000, ..task("ann", 1_000) });
        (cluster.workers, cluster.failing_percent) = (vec![worker(16); 4], 20);
        for tick in 0..200 {
            cluster.tick();
            assert_eq!(cluster.running.len(), 20);
            assert_eq!(cluster.shards[0].ready.index().entries(), 0, "workers would be woken for nothing");
            if tick % 30 == 0 {
                cluster.shards[0].change_leader(cluster.facts.wall_ms);
            }
        }
    }
}

#[test]
fn workers_that_arrive_in_the_same_instant_all_get_old_tasks() {
    let mut cluster = Cluster::new(1, 3, 64, &[]);
    for _ in 0..500 {
        cluster.submit(task("ann", 1));
        cluster.skip(2_001);
    }
    cluster.workers = vec![pilot(); 30];
    cluster.tick();
    let tasks: Vec<_> = cluster.runs.iter().map(|run| run.task).collect();
    assert!(tasks.len() == 30 && tasks.iter().all(|task| *task < 150), "{tasks:?}");
}

fn set_rank(cluster: &mut Cluster, task: usize, rank: i32) {
    let (shard, seq) = cluster.locate(task);
    let update = Update::Set { task: seq, setting: TaskSetting::Rank(Rank::new(rank).unwrap()) };
    cluster.shards[shard].apply(&Command::Update(Box::new(update)), cluster.facts.wall_ms);
}

#[test]
fn ranks_order_a_users_tasks_and_leave_their_part_alone() {
    for shards in [1, 64] {
        let mut cluster = Cluster::new(1, 3, shards, &[]);
        for owner in ["ann", "ann", "bob"] {
            cluster.submit(TaskSpec { run_ms: 2_000, ..task(owner, 100_000) });
        }
        cluster.workers = vec![worker(4); 6];
        for (ranks, waiting) in [([0, 20], 0), ([-1, -20], 1), ([-1, 0], 0)] {
            (0..2).for_each(|task| set_rank(&mut cluster, task, ranks[task]));
            cluster.run(5);
            cluster.runs.clear();
            let [ann, bob] = cluster.measure(30, ["ann", "bob"]);
            assert!((0.9..1.1).contains(&(ann / bob)), "{shards} shards, ranks {ranks:?}: {ann} and {bob} cores");
            cluster.shards.iter_mut().for_each(|shard| shard.change_leader(cluster.facts.wall_ms));
            cluster.run(5);
            assert_eq!(cluster.started_of(waiting), 0, "{shards} shards, ranks {ranks:?}");
        }
    }
}

#[test]
fn ranks_apply_to_tasks_of_every_shape() {
    for (shards, jobs, is_array, max_running) in [(1, 1, true, 0), (1, 3, false, 0), (1, 9, true, 2), (64, 9, false, 0)]
    {
        let mut cluster = Cluster::new(1, 3, shards, &[]);
        for (number, rank) in [-1, 0, 1].into_iter().enumerate() {
            cluster.submit(TaskSpec { run_ms: 500, is_array, max_running, ..task("ann", jobs) });
            set_rank(&mut cluster, number, rank);
            cluster.skip(2_001);
        }
        cluster.workers = vec![pilot()];
        cluster.run(40);
        let order: Vec<_> = cluster.runs.iter().map(|run| run.task).collect();
        assert_eq!(order, [2, 1, 0].map(|task| vec![task; jobs as usize]).concat());
    }
}

#[test]
fn a_waiting_worker_gets_a_task_with_its_submission_unless_older_jobs_wait() {
    let mut cluster = Cluster::new(1, 1, 1, &[]);
    cluster.workers = vec![worker(4)];
    cluster.tick();
    for (jobs, started) in [(2, 2), (3, 0), (1, 0)] {
        cluster.submit(TaskSpec { is_array: false, ..task("ann", jobs) });
        assert_eq!(cluster.started_of(cluster.tasks.len() - 1), started, "the task of {jobs} jobs");
        cluster.workers[0].waits = true;
    }
}
