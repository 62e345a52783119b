//! Users with equal rights get equal cores, however they submit their work.

use crate::cluster::Cluster;
use crate::reports::Reports;
use crate::workload::{TaskSpec, Worker, pilot, task, worker};
use moso_queue::dispatch::past_usage::Weights;
use moso_queue::meta::example::view;

const ENDLESS: u32 = 100_000;

/// Checks that Ann gets `ratio` times as many cores as Bob, to within 10 %, with 64 shards on 3 and on 9 nodes.
#[track_caller]
fn check(ratio: f64, objects: &[(&str, &str, &str)], tasks: &[(usize, TaskSpec)], (count, worker): (usize, Worker)) {
    for nodes in [3, 9] {
        let mut cluster = Cluster::new(nodes.into(), nodes, 64, objects);
        cluster.facts.weights = Weights::new(Default::default(), &cluster.facts.meta).into();
        for (count, spec) in tasks {
            (0..*count).for_each(|_| cluster.submit(spec.clone()));
            cluster.skip(5_000);
        }
        cluster.workers = vec![worker.clone(); count];
        cluster.run(60);
        let (asked, runs) = (cluster.asked, cluster.runs.len());
        cluster.asked_max = 0;
        let [ann, bob] = cluster.measure(120, ["ann", "bob"]);
        let per_job = (cluster.asked - asked) as f64 / (cluster.runs.len() - runs) as f64;
        let figures =
            format!("{ann:.1} and {bob:.1} cores; {per_job:.2} shards asked per job, at most {}", cluster.asked_max);
        println!("{}, {nodes} nodes: {figures}", std::thread::current().name().unwrap_or_default());
        assert!((1.0 / 1.1..1.1).contains(&(ann / bob / ratio)) && cluster.asked_max <= 16, "{figures}");
        let all = f64::from(worker.cores) * count as f64;
        assert!(worker.is_pilot || worker.gpus > 0 || ann + bob > 0.9 * all, "too many cores are idle: {figures}");
    }
}

fn many_and_one() -> [(usize, TaskSpec); 2] {
    [(1_000, task("ann", 20)), (1, task("bob", ENDLESS))]
}

#[test]
fn a_thousand_tasks_against_one() {
    check(1.0, &[], &many_and_one(), (100, pilot()));
    check(1.0, &[], &many_and_one(), (9, worker(16)));
}

#[test]
fn one_core_a_job_against_eight() {
    let tasks = [(100, task("ann", 200)), (3, task("bob", ENDLESS).cores(8))];
    check(1.0, &[], &tasks, (200, pilot()));
    check(1.0, &[], &tasks, (27, worker(16)));
}

#[test]
fn wide_jobs_get_their_part_of_machines_that_narrow_jobs_have_filled() {
    for nodes in [3, 9] {
        let mut cluster = Cluster::new(1, nodes, 64, &[]);
        cluster.submit(task("ann", ENDLESS));
        cluster.workers = vec![worker(16); 27];
        cluster.run(30);
        cluster.submit(task("bob", ENDLESS).cores(8));
        cluster.run(90);
        let [ann, bob] = cluster.measure(120, ["ann", "bob"]);
        println!("wide jobs that come later, {nodes} nodes: {ann:.1} and {bob:.1} cores");
        assert!((1.0 / 1.1..1.1).contains(&(ann / bob)) && ann + bob > 0.9 * 432.0, "{ann} and {bob} cores");
    }
}

#[test]
fn parts_do_not_oscillate_when_all_jobs_of_a_worker_end_at_once() {
    for (nodes, run_ms) in [(3, 3_000), (1, 3_000), (9, 10_000), (3, 1_000)] {
        let (mut cluster, users) = (Cluster::new(1, nodes, 64, &[]), ["ann", "bob", "cat"]);
        for user in users {
            cluster.submit(TaskSpec { run_ms, ..task(user, ENDLESS) });
        }
        (cluster.workers, cluster.is_in_lockstep) = (vec![worker(31)], true);
        cluster.run(60);
        let rounds: Vec<_> = (0..10).map(|_| cluster.measure(run_ms / 1_000, users)).collect();
        let is_fair = |cores: &f64| (7.0..14.0).contains(cores);
        assert!(rounds.iter().flatten().all(is_fair), "{nodes} nodes, {run_ms} ms: {rounds:?}");
    }
}

#[test]
fn lost_credits_and_new_leaders_favour_nobody() {
    let mut cluster = Cluster::new(1, 3, 64, &[]);
    many_and_one().into_iter().for_each(|(count, spec)| (0..count).for_each(|_| cluster.submit(spec.clone())));
    (cluster.workers, cluster.lost_percent) = (vec![worker(16); 9], 10);
    cluster.run(60);
    let (mut ann, mut bob) = (0.0, 0.0);
    for _ in 0..120 {
        let at = cluster.dice.below(64) as usize;
        cluster.shards[at].change_leader(cluster.facts.wall_ms);
        let cores = cluster.measure(1, ["ann", "bob"]);
        (ann, bob) = (ann + cores[0] / 120.0, bob + cores[1] / 120.0);
    }
    println!("lost credits and new leaders: {ann:.1} and {bob:.1} cores");
    assert!((1.0 / 1.1..1.1).contains(&(ann / bob)) && ann + bob > 0.9 * 144.0, "{ann} and {bob} cores");
}

#[test]
fn long_jobs_against_short_ones() {
    let short = TaskSpec { run_ms: 2_000, ..task("bob", ENDLESS) };
    check(1.0, &[], &[(5, task("ann", ENDLESS)), (1, short)], (100, pilot()));
}

#[test]
fn jobs_that_cannot_run_favour_nobody() {
    let stuck = |owner, priority| (100, TaskSpec { priority, ..task(owner, 10).tag("absent") });
    let tasks = [[stuck("eve", 5), stuck("bob", 0)], many_and_one()].concat();
    check(1.0, &[], &tasks, (100, pilot()));
}

#[test]
fn a_cap_on_the_queue_is_divided_equally() {
    check(1.0, &[("queue", "Q", r#"{"max_running":60}"#)], &many_and_one(), (62, pilot()));
}

#[test]
fn a_gpu_counts_as_eight_cores() {
    let tasks = [(1, task("ann", ENDLESS)), (3, task("bob", ENDLESS).tag("count:gpu=1"))];
    check(9.0, &[], &tasks, (200, Worker { gpus: 1, ..pilot() }));
}

#[test]
fn a_usage_factor_divides_a_users_part() {
    check(3.0, &[("user", "bob", r#"{"usage_factor":3}"#)], &many_and_one(), (120, pilot()));
}

#[test]
fn shares_get_their_targets() {
    let shares = [("share", "A", r#"{"target":1}"#), ("share", "B", r#"{"target":3}"#)];
    let tasks =
        [(100, TaskSpec { share: "A", ..task("ann", 200) }), (1, TaskSpec { share: "B", ..task("bob", ENDLESS) })];
    check(1.0 / 3.0, &shares, &tasks, (9, worker(16)));
}

#[test]
fn a_changed_target_takes_effect_as_jobs_end() {
    let objects = |target| [("queue", "Q", "{}"), ("share", "A", target), ("share", "B", r#"{"target":3}"#)];
    let mut cluster = Cluster::new(1, 3, 64, &objects(r#"{"target":1}"#)[1..]);
    cluster.submit(TaskSpec { share: "A", ..task("ann", ENDLESS) });
    cluster.submit(TaskSpec { share: "B", ..task("bob", ENDLESS) });
    cluster.workers = vec![worker(16); 9];
    cluster.run(60);
    cluster.facts.meta = view(3, &objects(r#"{"target":9}"#)).into();
    cluster.run(60);
    let [ann, bob] = cluster.measure(60, ["ann", "bob"]);
    assert!((1.0 / 1.1..1.1).contains(&(ann / bob / 3.0)), "{ann} and {bob} cores");
}

#[test]
fn users_and_shares_get_their_parts_when_27_nodes_report_in_rotation() {
    let shares = [("share", "A", r#"{"target":1}"#), ("share", "B", r#"{"target":3}"#)];
    for (share, ratio) in [("A", 1.0), ("B", 3.0)] {
        let mut cluster = Cluster::new(1, 27, 64, &shares);
        cluster.reports = Some(Reports::new(27));
        (0..50).for_each(|_| cluster.submit(TaskSpec { share: "A", ..task("ann", 200) }));
        cluster.submit(TaskSpec { share, ..task("bob", ENDLESS) });
        cluster.workers = vec![worker(8); 27];
        cluster.run(40);
        let [ann, bob] = cluster.measure(60, ["ann", "bob"]);
        let is_fair = (1.0 / 1.1..1.1).contains(&(bob / ann / ratio));
        assert!(is_fair && ann + bob > 0.9 * 216.0, "{ann} and {bob} cores with Bob in share {share}");
    }
}

#[test]
fn workers_that_arrive_together_are_divided_at_once() {
    for workers in [vec![pilot(); 120], vec![worker(120)]] {
        let mut cluster = Cluster::new(1, 3, 64, &[]);
        ["ann", "bob"].into_iter().for_each(|user| cluster.submit(task(user, ENDLESS)));
        cluster.workers = workers;
        cluster.run(1);
        assert_eq!(cluster.measure(1, ["ann", "bob"]).map(f64::round), [60.0; 2]);
    }
}

#[test]
fn users_take_turns_at_a_single_slot() {
    let mut cluster = Cluster::new(1, 3, 64, &[]);
    for (user, tasks) in [("ann", 50), ("bob", 50), ("eve", 1)] {
        (0..tasks).for_each(|_| cluster.submit(TaskSpec { run_ms: 2_000, ..task(user, 100) }));
        cluster.skip(2_000);
    }
    cluster.workers.push(pilot());
    cluster.run(80);
    assert_eq!(cluster.runs[..30].iter().filter(|run| run.task == 100).count(), 10);
}

#[test]
fn a_single_machine_is_divided_between_wide_and_narrow_jobs() {
    for cores in [16, 32] {
        check(1.0, &[], &[(1, task("ann", ENDLESS)), (1, task("bob", ENDLESS).cores(4))], (1, worker(cores)));
    }
}

#[test]
fn three_widths_share_a_single_machine() {
    for seed in 0..5 {
        let mut cluster = Cluster::new(seed, 3, 64, &[]);
        for (user, cores) in [("ann", 1), ("bob", 4), ("eve", 8)] {
            cluster.submit(TaskSpec { run_ms: 4_000, ..task(user, ENDLESS).cores(cores) });
        }
        cluster.workers.push(worker(24));
        cluster.run(30);
        let cores = cluster.measure(300, ["ann", "bob", "eve"]);
        println!("three widths: {cores:.1?}");
        assert!(cores.iter().all(|cores| (6.5..9.5).contains(cores)), "{cores:?}");
    }
}
