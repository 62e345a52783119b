//! Periodic tasks in the production setup.

use crate::common::{Cluster, Program, eventually, program, refusal, run, until};
use crate::security::{token, user};
use moso_client::Code;
use moso_client::v1::Selector;
use moso_proto::id::TaskId;
use std::collections::BTreeSet;
use tokio::process::Command;

fn moso(cluster: &Cluster, token: &str, line: &str) -> Command {
    let mut command = Command::new(program("moso"));
    command.args(["--json", "--connect", &cluster.nodes.addrs().join(","), "--ca"]);
    command.arg(&cluster.nodes.credentials().unwrap().ca).args(line.split_whitespace());
    command.env("MOSO_TOKEN", token).current_dir(cluster.nodes.folder());
    command
}

#[tokio::test]
async fn a_schedule_survives_its_leader_and_runs_no_period_twice() {
    let mut cluster = Cluster::production().await;
    cluster.queue("Q").await;
    let (ann, home) = (token(&cluster, "ann", &[], &["submitter"]), tempfile::tempdir().unwrap());
    let mut create = moso(&cluster, &ann, "schedule create tick --queue Q --overlap allow --stdout logs/ --cron");
    let created = run(create.args(["* * * * * *", "--", "echo", "tick"]).current_dir(&home)).await.json();
    assert_eq!(created["owner"], "ann");

    let foreign = user(&cluster, "bob", &[], &["submitter"]).await.schedule("tick").owner("ann");
    assert_eq!(refusal(foreign.pause().await).0, Code::Forbidden);
    assert_eq!(refusal(foreign.remove().await).0, Code::Forbidden);
    assert_eq!(foreign.info().await.unwrap().body, None);

    let client = user(&cluster, "ann", &[], &["submitter"]).await;
    let schedule = client.schedule("tick");
    let first = eventually("the first task", async || schedule.info().await.unwrap().last_task_id).await;
    let shard = usize::from(TaskId(first).shard().unwrap().0);
    let leader = async || Some(client.cluster().await.ok()?.shards[shard].leader).filter(|node| *node > 0);
    cluster.nodes.kill(eventually("the shard has a leader", leader).await).unwrap();
    let fired = async || schedule.info().await.unwrap().fired_periods;
    let before = fired().await;
    until("the new leader submits a task", async || fired().await > before).await;

    let paused = schedule.pause().await.unwrap();
    let (tasks, _) = client.newest_tasks(Selector::default(), 1_000).await.unwrap();
    // A task's name ends with its period.
    let periods: BTreeSet<_> = tasks.iter().map(|task| &task.name).collect();
    assert_eq!([tasks.len(), periods.len()], [paused.fired_periods as usize; 2], "{periods:?}");

    // The tasks, and the files that they need, outlive the schedule.
    assert_eq!(run(&mut moso(&cluster, &ann, "schedule remove tick")).await.json()["paused"], true);
    assert_eq!(client.schedules(None).await.unwrap(), []);
    let site = token(&cluster, "site", &[], &["worker:Q"]);
    let _worker = Program::start(&mut moso(&cluster, &site, "worker --queue Q --slots 4 --no-isolate"));
    for id in tasks.iter().map(|task| task.task_id) {
        assert!(cluster.ended_task(id).await.succeeded);
        assert_eq!(std::fs::read_to_string(home.path().join(format!("logs/{id}.0.out"))).unwrap(), "tick\n");
    }
}
