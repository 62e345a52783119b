//! Which share a task gets, and who may use one.

use super::{Caller, Site, own, says};
use moso_client::v1::TaskSpec;
use serde_json::json;

const SHARES: [&str; 6] = ["Analysis", "Production", "Production/MC", "Production/Data", "Express", "Test"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_choose_a_share_among_those_that_the_owner_may_use() {
    let site = Site::start(1).await;
    site.cluster.queue("Q").await;
    for share in SHARES {
        site.share(share).await;
    }
    let (ann, bob) = (site.submitter("ann", &[]).await, site.submitter("bob", &["prod"]).await);
    rules(&site, &ann).await;
    rights(&site, &ann, &bob).await;
}

async fn share_of(site: &Site, who: &Caller, task: TaskSpec) -> String {
    site.cluster.task(who.submit(task, 1).await.unwrap().task_id).await.share
}

fn simulation(campaign: &str) -> TaskSpec {
    TaskSpec { campaign: campaign.into(), processing_type: "simul".into(), ..own("Q", "") }
}

async fn rules(site: &Site, ann: &Caller) {
    site.configure(&[
        "share rule add Production/MC campaign=mc2*,!mc21 processing_type=simul",
        "share rule add Production/Data name=data*",
        "share rule add Express name=*.urgent group=prod --at 1",
    ])
    .await;
    site.run("share rule add Nowhere name=x").await.refused(&["Nowhere"]);
    site.run("share rule add Express colour=x").await.refused(&["colour", "campaign"]);
    for (task, share) in [
        (simulation("MC23a"), "Production/MC"),
        (simulation("mc21"), "Undefined"),
        (TaskSpec { processing_type: "reco".into(), ..simulation("mc23") }, "Undefined"),
        (TaskSpec { name: "data26.urgent".into(), ..own("Q", "") }, "Production/Data"),
        (TaskSpec { name: "data26".into(), ..simulation("mc23") }, "Production/MC"),
        (TaskSpec { share: "Analysis".into(), ..simulation("mc23") }, "Analysis"),
    ] {
        assert_eq!(share_of(site, ann, task.clone()).await, share, "{task:?}");
    }
    let task = json!({"taskName": "sim/", "noInput": true, "nJobs": 1, "site": "Q", "jobParameters": [],
        "campaign": "mc23", "processingType": "simul"});
    let id = ann.post("task/submit", json!({"task_parameters": task})).await.unwrap();
    assert_eq!(site.cluster.task(id.as_u64().unwrap()).await.share, "Production/MC");
}

/// The shares that a user may name for a task of this group.
async fn open_to(who: &Caller, group: &str) -> String {
    let mut open = Vec::new();
    for share in SHARES {
        match who.submit(TaskSpec { share: share.into(), ..own("Q", group) }, 1).await {
            Ok(_) => open.push(share),
            refused => says(refused, &format!("may not use the share {share}")),
        }
    }
    open.join(" ")
}

async fn rights(site: &Site, ann: &Caller, bob: &Caller) {
    let production = "Production Production/MC Production/Data";
    assert_eq!(open_to(ann, "").await, format!("Analysis {production} Express"));
    site.run("share open Test").await.refused(&["is always restricted"]);

    site.configure(&["share restrict Production", "user set group:prod shares=Production"]).await;
    assert_eq!(open_to(bob, "").await, "Analysis Express");
    assert_eq!(open_to(bob, "prod").await, format!("Analysis {production} Express"));
    assert_eq!(share_of(site, ann, simulation("mc23")).await, "Undefined");
    assert_eq!(share_of(site, bob, TaskSpec { group: "prod".into(), ..simulation("mc23") }).await, "Production/MC");

    site.configure(&["share open Production", "user set ann share=Analysis shares=Test"]).await;
    assert_eq!(open_to(ann, "").await, "Analysis Test");
    assert_eq!(share_of(site, ann, simulation("mc23")).await, "Analysis");

    // The share of everybody leaves only those open that a rule could give to this user.
    site.configure(&["user set * share=Analysis", "user set ann share=Later shares="]).await;
    assert_eq!(open_to(bob, "").await, "Analysis Production/MC Production/Data");
    assert_eq!(open_to(bob, "prod").await, format!("Analysis {production} Express"));
    assert_eq!(share_of(site, ann, own("Q", "")).await, "Analysis");

    let by_operator = site.cluster.submit_array(TaskSpec { share: "Test".into(), ..crate::common::task("Q") }, 1).await;
    assert_eq!(site.cluster.task(by_operator.task_id).await.share, "Test");
}
