//! Short runs of `moso-bench`, which checks its own results, and of the attacks.

use crate::common::{Cluster, Program, Run, program, task, until};
use futures::StreamExt as _;
use moso_client::proto::grant::{Grants, Role};
use moso_client::proto::object::{Queue, QueueState, User, kind};
use moso_client::v1::{Selector, TaskSpec};
use moso_local::LocalOptions;
use moso_needs::needs;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(600);

/// Runs a program, which must succeed. Returns its output.
async fn passes(name: &str, args: &str) -> String {
    let run = Program::start(Command::new(program(name)).args(args.split(' '))).end_within(DEADLINE).await;
    assert_eq!(run.code, Some(0), "{}\n{}", run.stdout, run.stderr);
    run.stdout
}

/// Runs the bench with these variables. Returns how it ended, and its report.
async fn bench(args: &str, env: &[(&str, &str)]) -> (Run, Value) {
    let (folder, mut bench) = (tempfile::tempdir().unwrap(), Command::new(program("moso-bench")));
    bench.args(args.split(' ')).args(["--json", "report.json"]).current_dir(&folder).envs(env.iter().copied());
    let run = Program::start(&mut bench).end_within(2 * DEADLINE).await;
    assert!(matches!(run.code, Some(0 | 1)), "{args}: {run:?}");
    (run, read(&folder.path().join("report.json")))
}

/// Returns the report of a run that must pass.
async fn report(args: &str) -> Value {
    let (run, report) = bench(args, &[]).await;
    assert_eq!(run.code, Some(0), "{args}: {run:?}");
    report
}

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

#[needs(cores)]
#[tokio::test]
async fn running_jobs_survive_an_overload_and_memory_stays_within_its_limit() {
    // With the default limit, the nodes would queue everything that the flood has under way.
    let memory = [("MOSO_NODE_API_MEMORY_MIB", "32")];
    let (run, report) = bench("survive --production --faults overload --workers 6 --slots 50 --hold 5s", &memory).await;
    // Whether they have to refuse any depends on the generator's speed.
    assert!(run.code == Some(0) && report["steps"][0]["flood"]["accepted"].as_u64() > Some(0), "{run:?}");
}

async fn fails_with_planted_damage(args: &str) {
    let (run, report) = bench(&format!("{args} --plant lost,doubled,payload --settle 0s"), &[]).await;
    let report = report.pointer("/0/rounds/0").unwrap_or(&report);
    let is_found = |key| report[key].as_u64() > Some(0);
    assert!(run.code == Some(1) && ["lost", "doubled", "wrong_payloads"].into_iter().all(is_found), "{args}: {run:?}");
}

/// Each entry is a kind of run that feeds the ledger in its own way. The others are tested without a cluster.
#[needs(time)]
#[tokio::test]
async fn a_lost_doubled_or_damaged_job_fails_each_kind_of_run() {
    let runs = [
        "lifecycle --nodes 1 --jobs 60 --batch 5 --warmup 0",
        "latency --nodes 1 --rate 20 --seconds 1 --warmup 0 --workers 2",
        "capacity --nodes 1 --rate 20 --seconds 1 --warmup 0 --workers 2",
        "running --nodes 1 --jobs 600 --seconds 1 --workers 2 --through 0",
        "replay --nodes 1 --jobs 50 --speedup 1e7 --workers 2",
        "panda --nodes 1 --jobs 40 --pilots 2",
        "survive --workers 6 --slots 5 --hold 1s",
        "soak --nodes 1 --minutes 0.03 --rate 50 --batch 2 --workers 2",
        "soak --nodes 1 --shards 2 --minutes 0.03 --rate 20 --workload service",
        "soak --nodes 1 --shards 2 --minutes 0.03 --rate 20 --workload grid --mix queues=2,workers=4,slots=5,largest-task=9,mistake=9",
        "scale-out --rate 20 --sizes 3 --shards 3 --batch 2 --workers 1 --rounds 1 --warmup 0 --seconds 1",
        "chaos --faults 1 --kinds stop --calm 1s --hold-max 1s --job-max 1s --min-rate 0",
    ];
    futures::stream::iter(runs).for_each_concurrent(3, fails_with_planted_damage).await;
}

#[needs(cores)]
#[tokio::test]
async fn no_attack_on_any_port_harms_a_running_job() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("table.json");
    let printed = passes("moso-tests", &format!("attack --seconds 0.4 --json {}", json.display())).await;
    let table = read(&json);
    let rows = table.as_array().unwrap();
    assert!(rows.len() > 75 && rows.iter().all(|row| row["connections"].as_u64().unwrap() > 0), "{printed}");
}

/// Uses `--rate`, because a CPU budget needs the right to create cgroups.
#[needs(time)]
#[tokio::test]
async fn scale_out_counts_the_frames_of_a_secure_cluster() {
    let args = "scale-out --rate 20 --sizes 3 --shards 3 --batch 2 --workers 1 --rounds 1 --warmup 0 --seconds 2";
    let report = report(args).await;
    assert!(report[0]["nodes"] == 3 && report[0]["setup"]["cluster"]["tls"] == true, "{report}");
    assert!(report[0]["rounds"][0]["costs"]["peer_messages"].as_f64() > Some(0.0), "{report}");
    assert!(report[0]["rounds"][0]["homes"].as_u64() > Some(0), "{report}");
}

#[tokio::test]
async fn a_running_cluster_keeps_its_queues_and_its_users_jobs() {
    let (cluster, folder) = (Cluster::single().await, tempfile::tempdir().unwrap());
    cluster.queue("OPEN").await;
    cluster.queue_with("SITE", Queue { state: QueueState::Paused, max_running: 5, ..Queue::default() }).await;
    let mut jobs = Vec::new();
    for (body_type, label) in [("command", ""), ("", "managed"), ("panda", "user")] {
        jobs.push(cluster.submit_one(TaskSpec { body_type: body_type.into(), label: label.into(), ..task("*") }).await);
    }
    let objects = async || {
        let list = async |kind| cluster.client.list_objects(kind).await.unwrap();
        (list(kind::QUEUE).await, list(kind::SHARE).await)
    };
    let (before, trace) = (objects().await, folder.path().join("site.swf"));
    std::fs::write(&trace, "; Partition: 1 SITE\n1 1 0 10 1 -1 -1 1 100 -1 1 1 1 -1 1 1 -1 -1\n").unwrap();
    for args in [
        "lifecycle --jobs 100 --queues 1 --warmup 0",
        &format!("replay --trace {}", trace.display()),
        &format!("panda --jobs 20 --pilots 2 --fronts {}", cluster.nodes.panda_addrs()[0]),
    ] {
        let mut bench = Command::new(program("moso-bench"));
        bench.args(args.split(' ')).args(["--settle", "0s", "--connect", &cluster.nodes.addrs()[0]]);
        let run = Program::start(&mut bench).end_within(DEADLINE).await;
        assert_eq!(run.code, Some(0), "{args}: {run:?}");
        assert_eq!(objects().await, before, "{args}");
        for &id in &jobs {
            let job = cluster.job(id).await;
            assert_eq!((&*job.state, job.attempt, &*job.queue), ("activated", 0, "*"), "{args}");
        }
    }
    for args in ["soak", "chaos", "counts"] {
        let mut bench = Command::new(program("moso-bench"));
        bench.args(args.split(' ')).arg("--data").arg(cluster.nodes.folder());
        Program::start(&mut bench).end().await.refused(&[r#"contains the cluster "local""#]);
    }
}

#[tokio::test]
async fn two_generators_load_a_secure_cluster_and_their_reports_are_merged() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, secure: true, ..LocalOptions::default() }).await;
    let (folder, secure) = (tempfile::tempdir().unwrap(), cluster.nodes.credentials().unwrap());
    let address = &cluster.nodes.addrs()[0];
    let start = |args: &str| {
        let mut bench = Command::new(program("moso-bench"));
        let cluster = ["--settle", "0s", "--patience", "2m", "--connect", address];
        bench.args(args.split(' ')).args(cluster.iter().filter(|_| !args.starts_with("merge")));
        Program::start(bench.current_dir(&folder).env("MOSO_CA", &secure.ca).env("MOSO_TOKEN_FILE", &secure.token))
    };
    // The environment's credentials are used only on request.
    start("latency").end().await.refused(&["requires TLS", "--ca"]);
    let user = Grants { user: "ann".into(), groups: Vec::new(), roles: vec![Role::Submitter] };
    std::fs::write(folder.path().join("ann"), secure.authority().unwrap().token(user, DEADLINE).unwrap()).unwrap();
    start("latency --login --token-file ann").end().await.refused(&["the operator role is required"]);

    let pilots = format!("panda --login --jobs 10 --pilots 2 --fronts {}", cluster.nodes.panda_addrs()[0]);
    start(&format!("{pilots} --nodes 5")).end().await.refused(&["--nodes has no effect on a running cluster"]);
    for generator in ["a", "b"].map(|report| start(&format!("{pilots} --json {report}"))) {
        let run = generator.end().await;
        assert!(run.code == Some(0) && run.stderr.contains(address), "{run:?}");
    }
    assert_eq!(start("merge a b --json both").end().await.code, Some(0));
    let both = read(&folder.path().join("both"));
    assert!(both["ended"] == 20 && both["latency_ms"]["acquire"]["p99"].is_f64(), "{both}");
    let setup = &both["reports"][0]["setup"]["cluster"];
    assert!(setup["tls"] == true && setup["nodes"] == 1, "{setup}");
}

#[tokio::test]
async fn a_terminated_run_cleans_up_and_a_killed_one_can_be_removed() {
    let cluster = Cluster::single().await;
    let start = |args: &str| {
        // The tests may run under `nohup`.
        let mut bench = Command::new("env");
        bench.arg("--default-signal=HUP").arg(program("moso-bench")).args(args.split(' ')).args(["--patience", "2m"]);
        Program::start(bench.args(["--connect", &cluster.nodes.addrs()[0]]))
    };
    let waiting =
        async || cluster.list(Selector { states: vec!["activated".into()], ..Selector::default() }, 1_000).await;
    cluster.queue("bench-1").await;
    let before = cluster.client.list_objects(kind::QUEUE).await.unwrap();
    for signal in [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGKILL] {
        let bench = start("lifecycle --backlog 100 --batch 1 --rate 200 --queues 2 --warmup 0");
        until("jobs are submitted", async || !waiting().await.is_empty()).await;
        bench.signal(signal);
        let ended = bench.end().await;
        if signal == Signal::SIGKILL {
            let listed = start("cleanup").end().await.stdout;
            let (run, _) = listed.split_once(' ').unwrap();
            assert!(listed.lines().count() == 1 && ended.stderr.contains(run), "{listed} {ended:?}");
            start("cleanup bench").end().await.refused(&["no run"]);
            assert_eq!(start(&format!("cleanup {run}")).end().await.code, Some(0));
        }
        assert_eq!(cluster.client.list_objects(kind::QUEUE).await.unwrap(), before, "{ended:?}");
        assert!(waiting().await.is_empty(), "{ended:?}");
    }
}

/// The workload of `ops/quickstart`, with fewer jobs and the threads of a real server.
#[tokio::test]
async fn running_jobs_survive_the_loss_of_a_node_in_the_production_setup() {
    let mut bench = Command::new(program("moso-bench"));
    bench.args("survive --production --workers 12 --slots 50 --hold 1s".split(' '));
    let run = Program::start(&mut bench).end_within(DEADLINE).await;
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.stdout.ends_with("ok: 600 jobs ended, 0 lost, 0 interrupted, 0 doubled\n"), "{run:?}");
}

#[tokio::test]
async fn two_builds_are_compared_in_turns() {
    let node = program("moso-node").display().to_string();
    let args = format!("compare --program {node} --only production --tables single --shards 2 --rounds 2 --jobs 50");
    let printed = passes("moso-bench", &format!("{args} --settle 0s")).await;
    assert!(printed.contains(&format!("| × moso, {node} |")) && printed.contains("| syncs per job |"), "{printed}");
}

/// Neither verdict depends on the machine's speed: the latency of a single batch cannot grow, and is never zero.
#[tokio::test]
async fn capacity_is_judged_by_the_latency_limit_when_jobs_outlast_the_test() {
    let load = "capacity --nodes 1 --tls --batch 2 --job-duration 5m --backlog 9 --workers 2 --seconds 1 --warmup 0 --settle 0s";
    let passing = format!("{load} --rate 2 --latency-limit 5m");
    let mut search = Command::new(program("moso-bench"));
    search.args(format!("{load} --rate 4 --latency-limit 0s --search").split(' '));
    let (passed, failed) =
        tokio::join!(passes("moso-bench", &passing), Program::start(&mut search).end_within(DEADLINE));
    assert!(passed.contains("2 of 2 jobs") && passed.contains("PASS: the cluster carries 2 jobs/s"), "{passed}");
    assert!(failed.code == Some(1) && failed.stdout.contains("FAIL: at 2 jobs/s"), "{failed:?}");
    assert!(!failed.stdout.contains("WRONG"), "{failed:?}");
}

/// The load generator fails unless every job has ended exactly once, by its own ledger and by the cluster's count.
#[needs(time)]
#[tokio::test]
async fn every_load_ends_every_job_once() {
    let small = "--jobs 3001 --batch 20 --body 100 --queues 3 --submitters 4 --workers 5 --warmup 100";
    let held = "--jobs 2000 --heartbeat 1s --seconds 2 --workers 3 --queues 2 --through 500";
    for (args, figures) in [
        (format!("lifecycle {small} --backlog 200 --tls"), ["/latency_ms/finish/p50", "/jobs_per_s"]),
        ("latency --rate 500 --seconds 1 --warmup 0 --queues 2".to_owned(), ["/latency_ms/submit/p99", "/ended"]),
        (format!("running {held} --tls --failover"), ["/heartbeats_per_s", "/failovers/0/no_submit_s"]),
    ] {
        let report = report(&args).await;
        let costs =
            "nodes_cpu_us clients_cpu_us raft_entries peer_messages syncs state_writes written_bytes".split(' ');
        let positive = |value: Option<&Value>| value.and_then(Value::as_f64) > Some(0.0);
        assert!(
            costs.map(|cost| report["costs"].get(cost)).chain(figures.map(|at| report.pointer(at))).all(positive),
            "{report}"
        );
    }
}

#[tokio::test]
async fn a_run_whose_jobs_cannot_all_start_fails() {
    let cluster = Cluster::single().await;
    let limits = User { max_running: 5, ..User::default() };
    cluster.client.put_object(kind::USER, "bench", &limits, None).await.unwrap();
    let args = "running --jobs 20 --workers 1 --queues 1 --patience 5s --settle 0s --connect";
    let (run, report) = bench(&format!("{args} {}", cluster.nodes.addrs()[0]), &[]).await;
    assert!(run.code == Some(1) && report["overload"] == "no job made progress for 5s", "{run:?}");
}

#[needs(time)]
#[tokio::test]
async fn a_replay_while_nodes_are_killed() {
    let report = report("replay --nodes 3 --jobs 6000 --speedup 50000 --kill-every 5s").await;
    assert!(report["ended"] == 6_000 && report["counts"]["failed"].as_u64() > Some(0), "{report}");
    assert!(report["nodes_killed"].as_u64() > Some(0), "{report}");
}

#[needs(time)]
#[tokio::test]
async fn nothing_is_lost_or_done_twice_under_faults() {
    let folder = tempfile::tempdir().unwrap();
    let [json, history] = ["report.json", "history.jsonl"].map(|name| folder.path().join(name));
    let kinds = ["kill-leader", "kill-all", "stop", "rolling-restart", "partition"];
    let args = "chaos --tls --nodes 3 --faults 5 --calm 1s --hold-max 3s --job-max 2s --min-rate 0";
    let files = format!("--json {} --history {}", json.display(), history.display());
    passes("moso-bench", &format!("{args} --kinds {} {files}", kinds.join(","))).await;

    let report = read(&json);
    for kind in kinds {
        assert_eq!(report["faults"][kind]["faults"], 1, "{report}");
    }
    assert!(report["interrupted"] == 0 && report["healthy_jobs"].as_u64() > Some(0), "{report}");
    assert!(report["chains"].as_u64().unwrap() > 0 && report["typed_jobs"].as_u64().unwrap() > 0, "{report}");
    let verdict = |key: &str| report["verdict"][key].as_u64().unwrap();
    assert!(["home_moves", "duplicates", "repeats"].into_iter().all(|key| verdict(key) > 0), "{report}");
    let jobs = verdict("jobs");
    assert!(jobs > 0 && verdict("successes") + verdict("successes_unseen") >= jobs, "{report}");

    // The history has every kind of event, and every job was found again at the end.
    let events = std::fs::read_to_string(history).unwrap();
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let count = |op: &str| events.iter().filter(|event| event["op"] == op).count();
    assert!(count("submit_ok") > 0 && count("lease_ok") > 0 && count("result_ok") > 0);
    assert!(count("found_job") as u64 >= jobs && count("fault_over") == kinds.len());
}

#[needs(time)]
#[tokio::test]
async fn nothing_is_lost_in_power_losses() {
    let args = "chaos --kinds power-loss,power-loss-all --faults 2 --calm 1s --hold-max 1s --job-max 1s --min-rate 0";
    assert!(passes("moso-bench", args).await.contains("power-loss-all"));
}

#[needs(root, time)]
#[tokio::test]
async fn a_cluster_on_small_disks_is_filled_repaired_and_drained() {
    let mut bench = Command::new(program("moso-bench"));
    let sizes =
        [("RESERVE", "2"), ("DISK_LOW", "8"), ("LOG_SEGMENT", "1"), ("LOG_KEEP", "1"), ("STATE_WRITE_BUFFER", "1")];
    bench.envs(sizes.map(|(key, mib)| (format!("MOSO_NODE_{key}_MIB"), mib)));
    bench.args("chaos --shards 3 --small-disks 64,66,68 --minutes 0.01".split(' '));
    let run = Program::start(&mut bench).end_within(2 * DEADLINE).await;
    assert!(run.code == Some(0) && run.stdout.ends_with(" 0 lost, 0 interrupted, 0 doubled\n"), "{run:?}");
}
