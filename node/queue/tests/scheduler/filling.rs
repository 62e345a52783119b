//! Large requests for single jobs that are spread over all shards.

use crate::cluster::{Cluster, STRICT_PRIORITY};
use crate::workload::{TaskSpec, task, worker};
use std::collections::BTreeSet;

/// Submits single jobs, two seconds apart.
fn gradual(objects: &[(&str, &str, &str)], jobs: usize, spec: impl Fn(usize) -> TaskSpec) -> Cluster {
    let mut cluster = Cluster::new(1, 3, 64, objects);
    for number in 0..jobs {
        cluster.submit(TaskSpec { is_array: false, ..spec(number) });
        cluster.skip(2_001);
    }
    cluster
}

fn short(owner: &str) -> TaskSpec {
    TaskSpec { run_ms: 50, ..task(owner, 1) }
}

#[test]
fn a_gradual_backlog_drains_in_large_replies_and_nearly_in_order() {
    let mut cluster = gradual(&[], 3_000, |_| short("ann"));
    cluster.workers = vec![worker(100)];
    cluster.run(3);
    assert_eq!(cluster.runs.len(), 3_000);
    assert!(
        cluster.replies < 300 && cluster.asked < 1_500,
        "{} replies from {} shards",
        cluster.replies,
        cluster.asked
    );
    // The window has about 350 jobs. One cannot start before it is in the window, but newer ones may pass it there.
    let shifts = || cluster.runs.iter().zip(0..).map(|(run, position)| position - run.task as i64);
    let (earliest, latest) = (shifts().min().unwrap(), shifts().max().unwrap());
    assert!(earliest > -600 && latest < 600, "{earliest} to {latest}");
}

#[test]
fn a_large_worker_at_a_quiet_queue_gets_the_oldest_jobs() {
    let mut cluster = gradual(&[], 1_000, |_| task("ann", 1).long());
    cluster.workers = vec![worker(100)];
    cluster.tick();
    assert_eq!(cluster.runs.iter().map(|run| run.task).collect::<BTreeSet<_>>(), (0..100).collect());
}

#[test]
fn capped_jobs_keep_their_order_on_a_large_worker() {
    let mut cluster = gradual(&[("user", "ann", r#"{"max_running":1}"#)], 100, |_| short("ann"));
    cluster.workers = vec![worker(100)];
    cluster.run(60);
    assert_eq!(cluster.runs.iter().map(|run| run.task).collect::<Vec<_>>(), Vec::from_iter(0..100));
}

#[test]
fn a_busy_queue_keeps_its_priorities() {
    let mut cluster =
        gradual(&[STRICT_PRIORITY], 1_000, |number| TaskSpec { priority: number as i32 % 5, ..short("ann") });
    cluster.workers = vec![worker(32)];
    cluster.run(4);
    let mut starts: Vec<_> =
        cluster.runs.iter().map(|run| (run.started_ms, -cluster.tasks[run.task].priority)).collect();
    starts.sort_unstable();
    assert!(starts.len() == 1_000 && starts.is_sorted_by_key(|(_, priority)| priority), "{starts:?}");
}

#[test]
fn users_get_equal_parts_of_filled_replies() {
    let mut cluster = gradual(&[], 4_000, |number| short(if number % 4 == 0 { "ann" } else { "bob" }));
    cluster.workers = vec![worker(64); 3];
    cluster.run(1);
    let anns = cluster.runs[..1_500].iter().filter(|run| run.task % 4 == 0).count();
    assert!((650..850).contains(&anns), "{anns}");
}

#[test]
fn a_lost_reply_from_one_shard_loses_no_job() {
    let mut cluster = gradual(&[], 1_000, |_| short("ann"));
    (cluster.workers, cluster.lost_percent) = (vec![worker(64); 3], 10);
    cluster.run(60);
    let tasks: BTreeSet<_> = cluster.runs.iter().map(|run| run.task).collect();
    assert_eq!((tasks.len(), cluster.runs.len(), cluster.lost_of_several > 0), (1_000, 1_000, true));
}

#[test]
fn a_wide_job_of_a_lower_priority_does_not_make_replies_small() {
    let mut cluster = gradual(&[STRICT_PRIORITY], 1_000, |_| TaskSpec { priority: 9, ..short("ann") });
    cluster.submit(TaskSpec { priority: 1, ..short("bob").cores(100) });
    cluster.workers = vec![worker(100)];
    cluster.run(3);
    assert!(cluster.runs.len() == 1_001 && cluster.replies < 150, "{} replies", cluster.replies);
}

#[test]
fn workers_that_arrive_together_do_not_keep_asking_for_the_same_jobs() {
    let mut cluster = gradual(&[], 2_000, |_| short("ann"));
    cluster.workers = vec![worker(64); 6];
    cluster.run(2);
    assert!(cluster.runs.len() == 2_000 && cluster.asked < 3_000, "{} shards asked", cluster.asked);
}

#[test]
fn a_reply_from_several_shards_begins_with_the_highest_priority() {
    let mut cluster = Cluster::new(1, 1, 3, &[STRICT_PRIORITY]);
    for number in 0..60 {
        cluster.submit(TaskSpec { is_array: false, priority: number % 5, ..task("ann", 1).long() });
    }
    cluster.workers = vec![worker(100)];
    cluster.tick();
    let priorities: Vec<_> = cluster.runs.iter().map(|run| cluster.tasks[run.task].priority).collect();
    assert_eq!((cluster.replies, cluster.asked, priorities.len()), (1, 3, 60));
    assert!(priorities.iter().rev().is_sorted(), "{priorities:?}");
}
