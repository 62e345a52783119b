//! What a job prints reaches no other user, by either API.

use super::{own, raw, secure, submit_one, token, user};
use crate::common::{failure, program, report, retry, run, take_one};
use moso_client::v1::TaskSpec;
use tokio::process::Command;

#[tokio::test]
async fn the_error_of_a_failed_attempt_is_for_its_owner() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let job = submit_one(&anna, TaskSpec { retry: retry(2, 0), ..own("Q") }).await.unwrap();
    let mut session = cluster.session("wn1").await;
    let (ca, panda) = (&cluster.nodes.credentials().unwrap().ca, &cluster.nodes.panda_addrs()[0]);
    let path = format!("/api/v1/job/get_description?job_ids={job}");
    // The job is live after the first attempt, and archived after the second.
    for _ in 0..2 {
        let lease = take_one(&mut session, "Q").await;
        report(&mut session, vec![failure(&lease, 1, "PRIVATE")]).await;
        for (name, is_shown) in [("anna", true), ("bob", false)] {
            let native = user(&cluster, name, &[], &["submitter"]).await.job(job).await.unwrap();
            let described = raw::get(ca, panda, &path, Some(&token(&cluster, name, &[], &["submitter"]))).await;
            for text in [format!("{native:?}"), described.body] {
                assert!(text.contains("failed") && text.contains("PRIVATE") == is_shown, "{name}: {text}");
            }
        }
    }
    let logs = async |name: &str, id: u64| {
        let mut logs = Command::new(program("moso"));
        logs.args(["--connect", &cluster.nodes.addrs()[0], "--ca"]).arg(ca).args(["logs", &id.to_string()]);
        run(logs.env("MOSO_TOKEN", token(&cluster, name, &[], &["submitter"]))).await
    };
    let hidden = logs("bob", job).await;
    assert!(hidden.stdout.is_empty() && hidden.stderr.contains("permission to see it: only anna"), "{hidden:?}");
    let waiting = cluster.submit_array(TaskSpec { owner: "anna".into(), ..own("Q") }, 2).await;
    let empty = logs("anna", waiting.task_id).await;
    assert!(empty.stderr.ends_with("there is no output\n"), "{empty:?}");
}
