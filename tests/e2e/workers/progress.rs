//! A job's progress on its way from the handler to users.

use crate::common::{Cluster, run, task, until};
use crate::web::{Site, moso};
use moso_client::Worker;
use moso_client::proto::object::Queue;
use serde_json::json;
use tokio::sync::mpsc;

#[tokio::test]
async fn progress_is_shown_before_the_next_heartbeat_is_due() {
    let cluster = Cluster::start().await;
    // The test would time out before a regular heartbeat.
    cluster.queue_with("Q", Queue { lease_ttl_ms: 3_600_000, heartbeat_ms: 600_000, ..Queue::default() }).await;
    let id = cluster.submit_one(task("Q")).await;
    let (started, mut jobs) = mpsc::unbounded_channel();
    tokio::spawn(Worker::new(&cluster.client).queue("Q").run(move |job| {
        started.send(job).unwrap();
        std::future::pending()
    }));
    let job = jobs.recv().await.unwrap();
    assert_eq!(cluster.job(id).await.progress, None);
    for done in [1, 3] {
        job.set_progress(done, 8, "<b>resizing");
        until("the progress arrives", async || cluster.job(id).await.progress.is_some_and(|now| now.done == done))
            .await;
    }

    let text = run(moso(&cluster).args(["job", &id.to_string()])).await.stdout;
    assert!(text.contains("3 of 8 (37%): <b>resizing"), "{text}");
    let shown = run(moso(&cluster).args(["--json", "job", &id.to_string()])).await.json();
    assert_eq!(shown["progress"], json!({"done": 3, "total": 8, "message": "<b>resizing"}));
    let page = Site::start(&cluster).await.page(&format!("/job/{id}")).await.body;
    assert!(page.contains(r#"<progress value="3" max="8""#) && !page.contains("<b>resizing"), "{page}");
}
