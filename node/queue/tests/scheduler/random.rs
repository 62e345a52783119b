//! Random clusters with caps, shares, preferences, failures, lost credits and replies, new leaders and workers that
//! arrive late. No limit is ever exceeded, jobs wait for the queue near their input, and all jobs finish.

use crate::cluster::{Cluster, Run};
use crate::workload::{TaskSpec, Worker, task, worker};
use moso_queue::dispatch::choice::Dice;
use moso_queue::dispatch::usage::InUse;

/// Workers arrive within this time, which is shorter than jobs wait for them by default.
const ARRIVAL_MS: u64 = 10_000;
const TICKS_MAX: u32 = 20_000;

struct Caps {
    queue_jobs: u64,
    ann_jobs: u64,
    bob_cores: u64,
    group_gpus: u64,
    licences: u64,
}

fn cluster(seed: u64) -> (Cluster, Caps) {
    let mut dice = Dice(!seed);
    let [queue_jobs, ann_jobs, bob_cores, group_gpus, licences] = [2, 1, 4, 2, 1].map(|least| least + dice.below(12));
    let mut cluster = Cluster::new(
        seed,
        [1, 3, 9][dice.below(3) as usize],
        [1, 2, 6, 6, 6, 64][dice.below(6) as usize],
        &[
            ("queue", "Q", &format!(r#"{{"max_running":{queue_jobs}}}"#)),
            ("queue", "NEAR", r#"{"tags":["rse:DISK"]}"#),
            ("queue", "*", "{}"),
            ("share", "A", r#"{"target":3}"#),
            ("share", "B", r#"{"target":1}"#),
            ("user", "ann", &format!(r#"{{"max_running":{ann_jobs}}}"#)),
            ("user", "bob", &format!(r#"{{"max_cores":{bob_cores}}}"#)),
            ("user", "group:lab", &format!(r#"{{"max_gpus":{group_gpus}}}"#)),
            ("user", "limit:licence", &format!(r#"{{"max_running":{licences}}}"#)),
        ],
    );
    cluster.failing_percent = dice.below(2) * 20;
    for number in 0..2 + dice.below(5) as usize {
        let (queue, asks_ms) = (["Q", "NEAR"][number % 2], cluster.facts.wall_ms + dice.below(ARRIVAL_MS));
        // The first worker of each queue can run every job.
        let (cores, gpus) = if number < 2 { (8, 4) } else { (1 + dice.below(8) as u32, dice.below(3) as u32) };
        cluster.workers.push(Worker { queue, asks_ms, gpus, is_pilot: dice.below(4) == 0, ..worker(cores) });
    }
    cluster.lost_percent = dice.below(2) * 10;
    if dice.below(2) == 0 {
        // Its requests are large enough to be filled from several shards, and it is the first at its queue.
        let asks_ms = cluster.facts.wall_ms + ARRIVAL_MS;
        cluster.workers.iter_mut().filter(|it| it.queue == "NEAR").for_each(|it| it.asks_ms += ARRIVAL_MS);
        cluster.workers.push(Worker { queue: "NEAR", asks_ms, gpus: 4, ..worker(128) });
    }
    (cluster, Caps { queue_jobs, ann_jobs, bob_cores, group_gpus, licences })
}

fn any_task(dice: &mut Dice) -> TaskSpec {
    let mut one_of = |names: &[&'static str]| dice.one_of(names.iter().copied()).unwrap();
    let (owner, queue, share) =
        (one_of(&["ann", "bob", "eve"]), one_of(&["Q", "NEAR", "*", "*"]), one_of(&["", "A", "B"]));
    let tag = one_of(&["", "", "count:gpu=1", "count:gpu=2", "limit:licence"]);
    let (group, near) = (one_of(&["", "lab"]), if queue == "*" { one_of(&["", "DISK"]) } else { "" });
    let mut spec = task(owner, 1 + dice.below(12) as u32).cores([1, 1, 2, 4][dice.below(4) as usize]);
    (spec.class.group, spec.class.near) = (group.into(), near.into());
    spec.class.tags.extend((!tag.is_empty()).then(|| tag.into()));
    let (priority, max_running) = (dice.below(2) as i32, (dice.below(2) * dice.below(4)) as u32);
    TaskSpec {
        queue,
        share,
        priority,
        max_running,
        is_array: dice.below(2) == 0,
        run_ms: 100 + dice.below(600),
        ..spec
    }
}

fn check(cluster: &Cluster, caps: &Caps) -> Result<(), String> {
    let sum = |part: &dyn Fn(&Run, &TaskSpec) -> u64| {
        cluster.running.iter().map(|run| part(run, &cluster.tasks[run.task])).sum()
    };
    let of = |spec: &TaskSpec, counts: bool| InUse::of(&spec.class, counts.into());
    let within = |what: &str, cap: u64, used: u64| {
        if used <= cap { Ok(()) } else { Err(format!("{what}: {used} exceeds {cap}")) }
    };
    let is_at_q = |run: &Run| cluster.workers[run.worker].queue == "Q";
    within("jobs of the queue", caps.queue_jobs, sum(&|run, _| is_at_q(run).into()))?;
    within("jobs of a user", caps.ann_jobs, sum(&|_, spec| of(spec, &*spec.class.owner == "ann").jobs))?;
    within("cores of a user", caps.bob_cores, sum(&|_, spec| of(spec, &*spec.class.owner == "bob").cores))?;
    within("GPUs of a group", caps.group_gpus, sum(&|_, spec| of(spec, &*spec.class.group == "lab").gpus))?;
    within(
        "licences",
        caps.licences,
        sum(&|_, spec| spec.class.tags.iter().any(|tag| &**tag == "limit:licence").into()),
    )?;
    for (task, spec) in cluster.tasks.iter().enumerate().filter(|(_, spec)| spec.max_running > 0) {
        within("jobs of a task", spec.max_running.into(), sum(&|run, _| (run.task == task).into()))?;
    }
    // A job does not wait for a queue whose idle workers are too small for it.
    let fits_all = |spec: &TaskSpec| spec.class.cores == 1 && !spec.class.has_counts();
    // After a failure, a job may prefer another queue to the one near its input.
    let is_far = |run: &Run, spec: &TaskSpec| {
        cluster.failing_percent == 0 && !spec.class.near.is_empty() && fits_all(spec) && is_at_q(run)
    };
    within("jobs far from their input", 0, sum(&|run, spec| is_far(run, spec).into()))
}

/// Returns the number of replies that were lost while other shards answered the same request, and of submissions that
/// were leased at once.
fn simulate(seed: u64) -> Result<(usize, usize), String> {
    let (mut cluster, caps) = cluster(seed);
    let tasks = 3 + cluster.dice.below(12) as usize;
    // Rare submissions find workers that wait.
    let ticks_per_task = [8, 8, 40][cluster.dice.below(3) as usize];
    for _ in 0..TICKS_MAX {
        if cluster.tasks.len() < tasks && cluster.dice.below(ticks_per_task) == 0 {
            let spec = any_task(&mut cluster.dice);
            cluster.submit(spec);
        }
        if cluster.dice.below(30) == 0 {
            let at = cluster.dice.below(cluster.shards.len() as u64) as usize;
            cluster.shards[at].change_leader(cluster.facts.wall_ms);
        }
        cluster.tick();
        check(&cluster, &caps)?;
        if cluster.tasks.len() == tasks && cluster.shards.iter().all(|shard| shard.machine.live() == 0) {
            return Ok((cluster.lost_of_several, cluster.leased_at_once));
        }
    }
    let classes = cluster.shards.iter().flat_map(|shard| shard.machine.classes().iter());
    let waiting: Vec<_> = classes.filter(|(_, class)| class.ready() > 0).map(|(_, class)| &class.key).collect();
    Err(format!("these jobs never start: {waiting:?}"))
}

/// `MOSO_SEEDS=FROM..TO` selects other seeds.
#[test]
fn limits_hold_and_all_jobs_finish() {
    let seeds = std::env::var("MOSO_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
    let (from, to) = seeds.split_once("..").expect("MOSO_SEEDS must have the form FROM..TO");
    let seeds: std::ops::Range<u64> = from.parse().unwrap()..to.parse().unwrap();
    let run = |seed| simulate(seed).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    let (lost, at_once) = seeds.map(run).fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    println!("{lost} replies from one of several shards were lost, and {at_once} submissions were leased at once");
}
