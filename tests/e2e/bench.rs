//! Short runs of `moso-bench`, which checks its own results, and of the attacks.

use crate::common::{Cluster, Program, program, task, until};
use moso_client::proto::grant::{Grants, Role};
use moso_client::proto::object::{Queue, QueueState, kind};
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

fn read(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

#[needs(cores)]
#[tokio::test]
async fn running_jobs_survive_an_overload_and_memory_stays_within_its_limit() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    let args = "overload --connections 500 --seconds 5 --calibrate 2s --held 300 --workers 6";
    passes("moso-bench", &format!("{args} --any-speed --recover 240s --json {}", json.display())).await;
    let report = read(&json);
    assert_eq!(report["leases_lost"], 0, "{report}");
    assert!(report["offered_per_s"].as_f64().unwrap() > 0.0 && report["carried_per_s"].as_f64().unwrap() > 0.0);
    assert!(report["results"]["count"].as_u64().unwrap() >= 300, "{report}");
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

/// How much is wasted and used depends on the machine, so only what must hold everywhere is checked.
#[needs(time)]
#[tokio::test]
async fn broken_sites_and_wide_jobs_are_measured() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    let measure = async |args: &str| {
        let mut command = Command::new(program("moso-bench"));
        let run = Program::start(command.args(args.split(' ')).arg("--json").arg(&json)).end_within(DEADLINE).await;
        assert!(matches!(run.code, Some(0 | 1)), "{}\n{}", run.stdout, run.stderr);
        read(&json)
    };
    let report = measure("broken-sites --jobs 1500 --speedup 100000 --probe-every-s 1").await;
    assert!(report["jobs"] == 1_500 && report["failed_attempts"].as_u64() > Some(0), "{report}");
    let report = measure("wide-jobs --workers 2 --run 100ms --seconds 4").await;
    assert!(report["cores_used_percent"].as_f64() > Some(0.0), "{report}");
}

/// Uses `--rate`, because a CPU budget needs the right to create cgroups.
#[needs(time)]
#[tokio::test]
async fn scale_out_counts_the_frames_of_a_secure_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    let args =
        "scale-out --rate 20 --sizes 3 --shards 3 --batch 2 --workers 1 --rounds 1 --warmup 0 --seconds 2 --json";
    passes("moso-bench", &format!("{args} {}", json.display())).await;
    let report = read(&json);
    assert!(report[0]["nodes"] == 3 && report[0]["setup"]["cluster"]["tls"] == true, "{report}");
    assert!(report[0]["peer_frames_per_job"].as_f64() > Some(0.0), "{report}");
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
    // The verdict of the last three depends on the machine's speed.
    for (args, code_max) in [
        ("lifecycle --jobs 100 --queues 1 --warmup 0", 0),
        (&format!("replay --trace {}", trace.display()), 0),
        (&format!("panda --jobs 20 --pilots 2 --fronts {}", cluster.nodes.panda_addrs()[0]), 0),
        ("wide-jobs --workers 1 --run 100ms --seconds 1", 1),
        ("plans --tasks 2 --large 10 --waiting 100 --seconds 1", 1),
        ("shares --shares 2 --queues 1 --slots 10 --run-s 1 --seconds 1", 1),
    ] {
        let mut bench = Command::new(program("moso-bench"));
        bench.args(args.split(' ')).args(["--settle", "0s", "--connect", &cluster.nodes.addrs()[0]]);
        let run = Program::start(&mut bench).end_within(DEADLINE).await;
        assert!(run.code.is_some_and(|code| code <= code_max), "{args}: {run:?}");
        assert_eq!(objects().await, before, "{args}");
        for &id in &jobs {
            let job = cluster.job(id).await;
            assert_eq!((&*job.state, job.attempt, &*job.queue), ("activated", 0, "*"), "{args}");
        }
    }
    for args in ["soak", "chaos", "overload", "broken-sites", "replay --choice"] {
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
        bench.args(args.split(' ')).args(["--settle", "0s", "--patience", "2m", "--connect", address]);
        Program::start(bench.current_dir(&folder).env("MOSO_CA", &secure.ca).env("MOSO_TOKEN_FILE", &secure.token))
    };
    // The environment's credentials are used only on request.
    start("latency").end().await.refused(&["requires TLS", "--ca"]);
    let user = Grants { user: "ann".into(), groups: Vec::new(), roles: vec![Role::Submitter] };
    std::fs::write(folder.path().join("ann"), secure.authority().unwrap().token(user, DEADLINE).unwrap()).unwrap();
    start("latency --login --token-file ann").end().await.refused(&["the operator role is required"]);

    let pilots = format!("panda --login --jobs 10 --pilots 2 --nodes 5 --fronts {}", cluster.nodes.panda_addrs()[0]);
    for generator in ["a", "b"].map(|report| start(&format!("{pilots} --json {report}"))) {
        let run = generator.end().await;
        assert_eq!(run.code, Some(0), "{run:?}");
        assert!(run.stderr.contains(address) && run.stderr.contains("--nodes has no effect"), "{run:?}");
    }
    assert_eq!(start("merge a b --json both").end().await.code, Some(0));
    let both = read(&folder.path().join("both"));
    assert!(both["cycles"] == 20 && both["latency_ms"]["acquire"]["p99"].is_f64(), "{both}");
    let setup = &both["reports"][0]["setup"]["cluster"];
    assert!(setup["tls"] == true && setup["nodes"] == 1, "{setup}");
}

#[tokio::test]
async fn a_terminated_run_cleans_up_and_a_killed_one_can_be_removed() {
    let cluster = Cluster::single().await;
    let start = |args: &str| {
        let mut bench = Command::new(program("moso-bench"));
        bench.args(args.split(' ')).args(["--settle", "0s", "--patience", "2m"]);
        Program::start(bench.args(["--connect", &cluster.nodes.addrs()[0]]))
    };
    let waiting =
        async || cluster.list(Selector { states: vec!["activated".into()], ..Selector::default() }, 1_000).await;
    cluster.queue("bench-1").await;
    let before = cluster.client.list_objects(kind::QUEUE).await.unwrap();
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let bench = start("lifecycle --phases --batch 1 --rate 200 --queues 2 --warmup 0");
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
    assert!(run.stdout.ends_with(" 600 jobs finished: 0 lost, 0 interrupted, 0 started twice\n"), "{run:?}");
}

#[tokio::test]
async fn two_versions_are_compared_in_turns() {
    let folder = tempfile::tempdir().unwrap();
    let (json, node) = (folder.path().join("report.json"), program("moso-node"));
    let args = format!("against {} --nodes 1 --rounds 2 --jobs 200 --json {}", node.display(), json.display());
    passes("moso-bench", &args).await;
    let report = read(&json);
    assert!(report["rounds"] == 2 && report["ratio"].as_f64() > Some(0.0), "{report}");
}

#[tokio::test]
async fn failed_jobs_are_found_and_retried_once_while_a_node_fails() {
    let printed = passes("moso-bench", "failures --failed 600 --jobs 700 --slowdown 1e9").await;
    assert!(printed.contains("; 0 jobs did not run exactly once more"), "{printed}");
}

#[tokio::test]
async fn the_typed_api_is_compared_with_lifecycle() {
    let printed = passes("moso-bench", "typed --nodes 1 --batch 1,5 --rounds 2 --run 10ms --target 0").await;
    assert_eq!(printed.matches("PASS: the median ratio").count(), 2, "{printed}");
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

#[tokio::test]
async fn a_node_at_rest_is_measured() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    passes("moso-bench", &format!("rest --sizes 1 --period 1s --json {}", json.display())).await;
    let report = read(&json);
    assert!(report[0]["nodes"] == 1 && report[0]["percent_of_core"].as_f64() > Some(0.0), "{report}");
}

/// The load generator fails unless every job has ended exactly once, by its own ledger and by the cluster's count.
#[needs(time)]
#[tokio::test]
async fn every_load_ends_every_job_once() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    let small = "--jobs 3001 --batch 20 --body 100 --queues 3 --submitters 4 --workers 5 --warmup 100";
    let held = "--jobs 2000 --heartbeat 1s --seconds 2 --workers 3 --queues 2 --through 500";
    for (args, figures) in [
        (format!("lifecycle {small} --backlog 200"), ["/latency_ms/finish/p50", "/server/cpu_us_per_job"]),
        (
            format!("lifecycle {small} --phases --tls --shipped-workers"),
            ["/phases/submit_per_s", "/phases/drain_per_s"],
        ),
        ("latency --rate 500 --seconds 1 --warmup 0 --queues 2".to_owned(), ["/latency_ms/submit/p99", "/ended"]),
        (format!("running {held} --tls"), ["/server/heartbeats_per_s", "/server/through_per_s"]),
        (format!("running {held} --flood"), ["/server/heartbeats_per_s", "/peak_running"]),
    ] {
        passes("moso-bench", &format!("{args} --json {}", json.display())).await;
        let report = read(&json);
        let positive = |figure: &&str| report.pointer(figure).and_then(Value::as_f64).is_some_and(|value| value > 0.0);
        assert!(figures.iter().all(positive), "{args}: {report}");
    }
}

#[needs(time)]
#[tokio::test]
async fn a_replay_while_nodes_are_killed() {
    let folder = tempfile::tempdir().unwrap();
    let json = folder.path().join("report.json");
    let args = "replay --nodes 3 --jobs 6000 --speedup 50000 --kill-every 5s --json";
    passes("moso-bench", &format!("{args} {}", json.display())).await;
    let report = read(&json);
    let sites = report["sites"].as_array().unwrap().iter();
    let failed: u64 = sites.map(|site| site[2].as_u64().unwrap()).sum();
    assert!(failed > 0 && report["states"]["failed"] == failed, "{report}");
}

#[needs(time)]
#[tokio::test]
async fn users_do_not_notice_maintenance() {
    let printed = passes("moso-bench", "upkeep --tls --jobs 5000 --rate 100").await;
    assert!(printed.contains("5000 of 5000 jobs"), "{printed}");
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
    let jobs = verdict("jobs");
    assert!(jobs > 0 && verdict("successes") + verdict("successes_unseen") >= jobs, "{report}");

    // The history has every kind of event, and every job was found again at the end.
    let events = std::fs::read_to_string(history).unwrap();
    let events: Vec<Value> = events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let count = |op: &str| events.iter().filter(|event| event["op"] == op).count();
    assert!(count("submit_ok") > 0 && count("lease_ok") > 0 && count("result_ok") > 0);
    assert!(count("found_job") as u64 >= jobs && count("fault_over") == kinds.len());
}

/// The command fails unless every end is reported, and no task changes the meta group.
#[needs(time)]
#[tokio::test]
async fn tasks_of_both_apis_leave_the_meta_group_alone() {
    let printed = passes("moso-bench", "tasks --first 100 --tasks 300 --users 7 --samples 5 --settle 0s").await;
    assert!(printed.contains("the meta group has changed 0 times"), "{printed}");
}

#[needs(time)]
#[tokio::test]
async fn nothing_is_lost_in_power_losses() {
    let args = "chaos --kinds power-loss,power-loss-all --faults 2 --calm 1s --hold-max 1s --job-max 1s --min-rate 0";
    assert!(passes("moso-bench", args).await.contains("power-loss-all"));
}

#[tokio::test]
async fn the_pages_of_a_web_ui_with_tls_are_timed() {
    let cluster = Cluster::start_with(LocalOptions { nodes: 1, secure: true, ..LocalOptions::default() }).await;
    let secure = cluster.nodes.credentials().unwrap();
    let pair = secure.authority().unwrap().web(&["127.0.0.1".to_owned()], 1).unwrap();
    let tls = ["--tls-cert", pair.cert.to_str().unwrap(), "--tls-key", pair.key.to_str().unwrap()];
    let site = crate::web::Site::start_with(&cluster, &tls).await;
    let args = format!("pages https://{}/?key={} --readers 2 --seconds 1", site.address, site.key);
    Program::start(Command::new(program("moso-bench")).args(args.split(' '))).end().await.refused(&["requires --ca"]);
    let printed = passes("moso-bench", &format!("{args} --ca {}", secure.ca.display())).await;
    assert!(printed.contains("2 readers cost the nodes"), "{printed}");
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
    assert!(run.code == Some(0) && run.stdout.ends_with("cycles: ok\n"), "{run:?}");
}
