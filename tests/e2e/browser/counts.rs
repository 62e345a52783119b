//! The history counts each job once, and each number leads to the jobs that it counts.

use super::desk::Desk;
use crate::common::{failure, now_ms, report, result, retry, take, task, until};
use moso_client::v1::{Outcome, TaskSpec};
use moso_needs::needs;

const TOTALS: &str = "h2 + .wide :is(td.group, td.group + td)";
const HOUR_MS: u32 = 3_600_000;

#[needs(browser)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn numbers_count_each_job_once() {
    let desk = Desk::new().await;
    Box::pin(the_history_has_jobs_that_never_started(&desk)).await;
    Box::pin(the_history_has_a_retried_job_once(&desk)).await;
    Box::pin(totals_lead_to_their_jobs(&desk)).await;
}

async fn the_history_has_jobs_that_never_started(desk: &Desk) {
    desk.cluster.queue("KILLED").await;
    desk.open(&format!("/task/{}", desk.cluster.submit_array(task("KILLED"), 10).await.task_id)).await;
    desk.press("Kill", "Kill 10 jobs?").await;
    desk.press("Kill 10 jobs", "Done").await;
    desk.finds("/history?q=queue:KILLED", TOTALS, &["cancelled", "10"]).await;
    let csv = desk.site.page("/history?q=queue:KILLED&csv").await.body;
    assert!(csv.contains(",cancelled,10,"), "{csv}");
}

async fn the_history_has_a_retried_job_once(desk: &Desk) {
    let page = "/history?q=queue:RETRIED";
    desk.cluster.queue("RETRIED").await;
    for (jobs, error) in [(130, "timeout"), (70, "declined")] {
        desk.fail("RETRIED", error, jobs, error).await;
    }
    desk.finds(page, TOTALS, &["failed", "200"]).await;
    desk.open("/failures?q=queue:RETRIED").await;
    desk.press("Retry", "Retry 130 jobs?").await;
    desk.press("Retry 130 jobs", "Done").await;
    let mut session = desk.cluster.session("wn1").await;
    let leases = take(&mut session, "RETRIED", 130).await;
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    desk.finds(page, TOTALS, &["finished", "130", "failed", "70"]).await;
    until("the queue's page agrees", async || {
        desk.open("/queue?name=RETRIED").await;
        desk.texts(".totals li").await.contains(&"200 ended in 24 h, 35 % unsuccessful".to_owned())
    })
    .await;
}

async fn totals_lead_to_their_jobs(desk: &Desk) {
    let cluster = &desk.cluster;
    cluster.queue("LIVE").await;
    cluster.submit_array(TaskSpec { retry: retry(2, HOUR_MS), ..task("LIVE") }, 3).await;
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "LIVE", 3).await;
    report(&mut session, leases.iter().map(|lease| failure(lease, 7, "busy")).collect()).await;
    cluster.submit_array(TaskSpec { not_before_ms: now_ms() + u64::from(HOUR_MS), ..task("LIVE") }, 2).await;
    cluster.submit_array(TaskSpec { max_running: 1, ..task("LIVE") }, 30).await;
    for (path, selector) in [("/", ".totals a"), ("/queue?name=LIVE", "#kinds a"), ("/user?name=ann", ".totals a")] {
        desk.numbers_lead_to_their_jobs(path, selector, 35).await;
    }
}
