//! A few seconds of each of the bench's workloads.

use crate::common::{Program, program};
use moso_needs::needs;
use serde_json::Value;
use std::time::Duration;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(600);

/// Returns the report. The exit status also depends on checks of speed, so it may be 1.
async fn bench(args: &str) -> Value {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(program("moso-bench"));
    command.args(args.split(' ')).args(["--shards", "4", "--json", "report.json"]).current_dir(&directory);
    let run = Program::start(&mut command).end_within(DEADLINE).await;
    assert!(matches!(run.code, Some(0 | 1)), "{}\n{}", run.stdout, run.stderr);
    serde_json::from_slice(&std::fs::read(directory.path().join("report.json")).unwrap()).unwrap()
}

async fn soak(args: &str) -> Value {
    let report = bench(&format!("soak --minutes 0.07 --rate 60 --production --svg chart.svg --workload {args}")).await;
    assert!(
        report["checks"]["ageing"]["inconclusive"].is_string(),
        "so short a run proves nothing: {}",
        report["checks"]
    );
    assert_eq!(report["checks"]["jobs"]["passed"], true, "{:#}", report["checks"]);
    for (name, cost) in report["costs"].as_object().unwrap() {
        assert!(cost.as_f64() > Some(0.0), "{name}: {cost}");
    }
    report
}

#[tokio::test]
async fn the_service_workload_loses_no_job_when_a_node_is_killed() {
    let report = soak("service --mix permanent=5%,large-results=10% --kill-every 3s").await;
    let counts = &report["counts"];
    assert!(counts["finished"].as_u64() > Some(0) && counts["failed"].as_u64() > Some(0), "{counts}");
    assert_eq!(report["nodes_killed"], 1);
}

#[tokio::test]
async fn the_grid_workload_loses_no_job() {
    let report = soak("grid --mix users=12,queues=2,workers=6,slots=10,largest-task=20,mistake=100,retried=30%").await;
    let counts = &report["counts"];
    assert!(counts["retried"].as_u64() > Some(0) && counts["in_killed_tasks"].as_u64() >= Some(100), "{counts}");
}

#[needs(time)]
#[tokio::test]
async fn capacity_searches_with_a_workload() {
    let report = bench("capacity --workload service --nodes 1 --rate 20 --seconds 1 --warmup 0 --trials 2").await;
    let trials = report["trials"].as_array().unwrap();
    assert!(trials.len() == 2 && trials[0]["jobs_per_s"] != trials[1]["jobs_per_s"], "{report}");
    assert!(trials.iter().all(|trial| trial["verdict"] != "incorrect" && trial["costs"].is_object()), "{report}");
}

#[tokio::test]
async fn a_wrong_path_or_budget_is_refused_before_the_run() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("b.json"), r#"{"workload=service rate=500 minutes=60": {"cpu": 1}}"#).unwrap();
    for (option, advice) in [
        ("--json=no/a.json", "create its directory"),
        ("--json=.", "it is a directory"),
        ("--budget=b.json", "use nodes_cpu_us"),
    ] {
        let mut command = Command::new(program("moso-bench"));
        command.args(["soak", "--workload", "service", option]).current_dir(&directory);
        let run = Program::start(&mut command).end_within(DEADLINE).await;
        assert!(run.code == Some(2) && run.stderr.contains(advice), "{}", run.stderr);
    }
}
