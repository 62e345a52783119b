//! What an operator has granted to a step or a single job does not pass to other work of its owner.

use super::ways::amendment;
use super::{Site, own, says};
use moso_client::Submission;
use moso_client::v1::act_request::Action;
use moso_client::v1::{self, Selector, StepChange};

const TOO_HIGH: &str = "priority 9000 is above 1000";

fn new_command(step: &str) -> StepChange {
    StepChange { step: step.into(), body: "other".into(), ..StepChange::default() }
}

#[tokio::test]
async fn a_job_with_a_granted_priority_gets_no_other_command_and_no_retry() {
    let site = Site::start(1).await;
    site.cluster.queue("Q").await;
    let (cluster, ann) = (&site.cluster, site.submitter("ann", &[]).await);
    let id = ann.submit(own("Q", ""), 3).await.unwrap().task_id;
    let task = Selector { tasks: vec![id], ..Selector::default() };
    let second = Selector { jobs: vec![id + 2], ..Selector::default() };
    cluster.act(second, Action::Priority(v1::SetPriority { priority: 9_000 })).await;
    says(ann.client.update_task(amendment(id, new_command(""), false)).await, TOO_HIGH);

    cluster.act(task.clone(), Action::Kill(v1::Kill::default())).await;
    cluster.ended_task(id).await;
    for dry_run in [true, false] {
        let retry = v1::ActRequest {
            dry_run,
            ..v1::ActRequest::new(task.clone(), v1::act_request::Action::Retry(Default::default()))
        };
        says(ann.client.act(retry).await, TOO_HIGH);
    }
    says(ann.client.update_task(amendment(id, new_command(""), true)).await, TOO_HIGH);
    assert!(cluster.task(id).await.ended_ms > 0, "no job came back");

    let lower = StepChange { priority: Some(500), ..new_command("") };
    assert_eq!(ann.client.update_task(amendment(id, lower, true)).await.unwrap().changed, 3);
    assert_eq!(cluster.job(id + 2).await.priority, 500);
}

#[tokio::test]
async fn a_step_with_a_granted_priority_or_share_gets_no_other_command() {
    let site = Site::start(1).await;
    site.cluster.queue("Q").await;
    site.share("Urgent").await;
    site.configure(&["share restrict Urgent"]).await;
    let (cluster, ann) = (&site.cluster, site.submitter("ann", &[]).await);
    let work = Submission::new(own("Q", "")).array(2);
    let submission = work.steps(v1::Steps { build: Some(v1::StepSpec::default()), ..Default::default() });
    let id = ann.client.submit(submission).await.unwrap().task_id;
    let grant = async |priority, share: &str| {
        let change = StepChange { step: "build".into(), priority, share: share.into(), ..StepChange::default() };
        cluster.client.update_task(amendment(id, change, false)).await.unwrap();
    };
    let change = async |change| ann.client.update_task(amendment(id, change, false)).await;

    grant(Some(9_000), "").await;
    says(change(new_command("build")).await, TOO_HIGH);
    change(StepChange { priority: Some(500), ..new_command("build") }).await.unwrap();

    grant(None, "Urgent").await;
    says(change(new_command("build")).await, "may not use the share Urgent");
}
