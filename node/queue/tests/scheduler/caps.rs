//! Caps hold across shards, are used in full, and delay only the jobs that count towards them.

use crate::cluster::{Cluster, STRICT_PRIORITY};
use crate::workload::{TaskSpec, Worker, pilot, task, worker};

const FOUR_GPUS: (&str, &str, &str) = ("user", "ann", r#"{"max_gpus":4}"#);

fn gpu_task(gpus: u32) -> TaskSpec {
    TaskSpec { run_ms: 2_000, ..task("ann", 1_000).tag(&format!("count:gpu={gpus}")) }
}

#[test]
fn each_cap_on_jobs_is_reached_but_never_exceeded() {
    for (kind, name, spec) in [
        ("queue", "Q", task("ann", 3)),
        // The jobs of a pool count where they run.
        ("queue", "Q", TaskSpec { queue: "*", ..task("ann", 3) }),
        ("user", "ann", task("ann", 3)),
        ("user", "limit:seats", task("ann", 3).tag("limit:seats")),
    ] {
        let objects = [(kind, name, r#"{"max_running":3}"#), ("queue", "FREE", "{}"), ("queue", "*", "{}")];
        let (mut cluster, mut most) = (Cluster::new(1, 3, 6, &objects), 0);
        (0..20).for_each(|_| cluster.submit(TaskSpec { run_ms: 1_000, ..spec.clone() }));
        cluster.workers = vec![worker(8); 3];
        for _ in 0..1_000 {
            cluster.tick();
            most = most.max(cluster.running.len());
        }
        assert_eq!((most, cluster.runs.len()), (3, 60), "a cap on {name}, and jobs in {}", spec.queue);
    }
}

#[test]
fn a_start_counts_for_a_minute_even_if_the_job_has_ended() {
    let mut cluster = Cluster::new(1, 3, 6, &[("user", "limit:database", r#"{"starts_per_min":3}"#)]);
    (0..4).for_each(|_| cluster.submit(TaskSpec { run_ms: 1_000, ..task("ann", 2).tag("limit:database") }));
    cluster.workers = vec![worker(8); 3];
    for started in [3, 6, 8] {
        cluster.run(59);
        assert_eq!((cluster.runs.len(), cluster.running.len()), (started, 0));
    }
}

/// Fills a cap with jobs that need one GPU, adds tasks whose jobs need more, and checks that all tasks make progress.
#[track_caller]
fn check_turns(wider: &[u32]) {
    let gpus = [&[1], wider].concat();
    for (nodes, shards) in [(1, 1), (3, 64)] {
        let mut cluster = Cluster::new(1, nodes, shards, &[FOUR_GPUS]);
        cluster.submit(gpu_task(1));
        cluster.workers = vec![Worker { gpus: 4, ..pilot() }; 6];
        cluster.run(10);
        wider.iter().for_each(|count| cluster.submit(gpu_task(*count)));
        for period in 0..3 {
            cluster.runs.clear();
            for _ in 0..400 {
                cluster.tick();
                assert!(cluster.running.iter().map(|run| gpus[run.task]).sum::<u32>() <= 4);
            }
            let started: Vec<_> = (0..gpus.len()).map(|task| cluster.started_of(task)).collect();
            assert!(!started.contains(&0), "{shards} shards, period {period}: {started:?} jobs with {gpus:?} GPUs");
        }
    }
}

#[test]
fn a_gpu_cap_does_not_starve_jobs_that_need_all_of_it() {
    check_turns(&[4]);
}

#[test]
fn jobs_of_three_widths_take_turns_under_a_gpu_cap() {
    check_turns(&[2, 4]);
}

#[test]
fn a_gpu_cap_does_not_hold_jobs_without_gpus() {
    for (nodes, shards) in [(1, 1), (3, 64)] {
        for (gpus, running) in [(1, 4), (2, 2), (3, 1)] {
            let mut cluster = Cluster::new(1, nodes, shards, &[FOUR_GPUS, STRICT_PRIORITY]);
            cluster.submit(TaskSpec { priority: 1, ..gpu_task(gpus).long() });
            cluster.submit(task("ann", 1_000).long());
            cluster.workers = vec![Worker { gpus: 4, ..worker(8) }; 2];
            cluster.run(10);
            let found = [0, 1].map(|task| cluster.running_of(task));
            assert_eq!(found, [running, 16 - running], "{shards} shards, {gpus} GPUs per job");
        }
    }
}
