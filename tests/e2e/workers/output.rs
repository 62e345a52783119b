//! The output of running and killed jobs on its way from the worker to users.

use super::{shell, waits_in, worker};
use crate::common::{Cluster, Program, retry, run, take_one, task, until};
use crate::web::{Site, moso};
use moso_client::v1::TaskSpec;

#[tokio::test]
async fn output_is_followed_through_a_retry_and_a_failover_without_gaps() {
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let script =
        format!("echo try $MOSO_ATTEMPT; [ $MOSO_ATTEMPT = 2 ] || exit 1; {}; seq 30000", waits_in(folder.path()));
    let reply = cluster.submit_array(TaskSpec { retry: retry(2, 0), ..shell("Q", &script) }, 1).await;
    let (job, _worker) = (reply.first_job_id, worker(&cluster, "Q", "1"));
    until("the second attempt runs", async || folder.path().join("began-2").exists()).await;
    let mut of_job = Program::start(moso(&cluster).args(["logs", "-f", "--attempt", "1", &job.to_string()]));
    let mut of_task = Program::start(moso(&cluster).args(["logs", "-f", &reply.task_id.to_string()]));
    assert_eq!([of_job.line().await, of_job.line().await], ["try 1\n", "try 2\n"]);
    assert_eq!(of_task.line().await, format!("{job}: try 2\n"));

    cluster.kill_and_restart(1).await;
    std::fs::write(folder.path().join("go"), "").unwrap();
    for (follower, label) in [(of_job, String::new()), (of_task, format!("{job}: "))] {
        let ended = follower.end().await;
        let lines = ["went".to_owned()].into_iter().chain((1..=30_000).map(|number| number.to_string()));
        assert!(ended.stdout.lines().eq(lines.map(|line| format!("{label}{line}"))), "{}", ended.stderr);
        assert_eq!(ended.code, Some(0));
    }
}

#[tokio::test]
async fn the_output_of_hanging_jobs_is_shown_and_survives_a_kill() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let silent = cluster.submit_one(task("Q")).await;
    let mut raw_session = cluster.session("raw").await;
    take_one(&mut raw_session, "Q").await;
    let logs = async |id: u64| run(moso(&cluster).args(["logs", &id.to_string()])).await;
    until("the silent worker is named", async || logs(silent).await.stderr.contains("does not offer the output")).await;

    let reply = cluster.submit_array(shell("Q", "echo '<b>'epoch $MOSO_ARRAY_INDEX; exec sleep 600"), 2).await;
    let (job, _worker) = (reply.first_job_id, worker(&cluster, "Q", "2"));
    let labelled = format!("{job}: <b>epoch 0\n{}: <b>epoch 1\n", job + 1);
    until("both jobs have printed", async || logs(reply.task_id).await.stdout == labelled).await;
    let page = Site::start(&cluster).await.page(&format!("/job/{job}")).await.body;
    assert!(page.contains("epoch 0") && !page.contains("<b>epoch"), "{page}");

    run(moso(&cluster).args(["kill", "--task", &reply.task_id.to_string()])).await;
    assert_eq!(logs(reply.task_id).await.stdout, labelled);
    until("the output is stored", async || cluster.job(job).await.output == "<b>epoch 0\n").await;
}
