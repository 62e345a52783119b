//! Jobs prefer the queues that are near their input.

use crate::common::http::post;
use crate::common::{Cluster, refusal, take, take_one, task, until};
use crate::panda::files::acquired_at;
use crate::panda::pilots;
use crate::panda::rucio::Grid;
use moso_client::Code;
use moso_client::Submission;
use moso_client::proto::object::Queue;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ExtendRequest, Hold, Near, Release, Selector, Steps};
use moso_needs::needs;
use serde_json::json;

fn near(jobs: u32, storage: &str) -> Near {
    Near { jobs, storages: vec![storage.into()] }
}

fn submission(array: u32, near: Vec<Near>) -> Submission {
    let work = Submission::new(task("*")).array(array);
    work.steps(Steps { near, ..Steps::default() })
}

fn whole(task: u64) -> Selector {
    Selector { tasks: vec![task], ..Selector::default() }
}

#[tokio::test]
async fn each_site_gets_its_own_jobs_of_a_large_array() {
    let mut cluster = Cluster::start().await;
    for name in ["A", "B", "C"] {
        cluster.queue_with(name, Queue { tags: vec![format!("rse:{name}_DISK")], ..Queue::default() }).await;
    }
    for (near, code) in [(near(2, "A_DISK"), Code::TooLarge), (near(1, "A,B"), Code::Invalid)] {
        assert_eq!(refusal(cluster.client.submit(submission(1, vec![near])).await).0, code);
    }
    let halves = vec![near(500_000, "A_DISK"), near(500_000, "B_DISK")];
    let id = cluster.client.submit(submission(1_000_000, halves)).await.unwrap().task_id;
    assert_eq!(cluster.job(id + 1_000_000).await.near, ["B_DISK"]);
    let more = ExtendRequest { task_id: id, jobs: 1, near: vec![near(1, "C_DISK")], ..ExtendRequest::default() };
    cluster.client.extend(more).await.unwrap();
    cluster.act(whole(id), Action::Hold(Hold::default())).await;
    for node in 1..=3 {
        cluster.kill_and_restart(node).await;
    }
    // Each node learns of workers at all queues.
    let mut workers = Vec::new();
    for node in 1..=3 {
        let options = moso_client::SessionOptions { node: Some(node.into()), ..Default::default() };
        let mut worker = cluster.client.session(options).await.unwrap();
        for queue in ["A", "B", "C"] {
            let other = cluster.submit_one(task(queue)).await;
            assert_eq!(take_one(&mut worker, queue).await.job_id, other);
        }
        workers.push(worker);
    }
    let mut worker = cluster.session("w").await;
    cluster.act(whole(id), Action::Release(Release::default())).await;
    // More than the leader has in its index at a time.
    let leases = take(&mut worker, "B", 2_500).await;
    assert!(leases.iter().all(|lease| (500_000..1_000_000).contains(&lease.index)));
    assert_eq!(take_one(&mut worker, "C").await.index, 1_000_000);
    assert_eq!(take_one(&mut worker, "A").await.index, 0);
}

#[needs(rucio)]
#[tokio::test]
async fn input_is_brought_within_a_sites_limit_until_the_transfer_sticks() {
    let mut grid = Grid::start().await;
    let limited = Queue { tags: vec!["rse:BNL".into(), "max_transfers:2".into()], ..pilots() };
    grid.cluster.queue_with("Q_BNL", limited).await;
    grid.upload("user.mock.in").await;
    let address = grid.cluster.nodes.panda_addrs().remove(0);
    let submit = async |name: &str, site: &str, files: u32| {
        let input = json!({"type": "template", "param_type": "input", "value": "-i ${IN}", "dataset": "user.mock.in"});
        let task =
            json!({"taskName": name, "userName": "mock", "site": site, "nFiles": files, "jobParameters": [input]});
        let reply = post(&address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json();
        reply["data"].as_u64().unwrap_or_else(|| panic!("{reply}"))
    };
    let says = async |cluster: &Cluster, job: u64, text: &str| {
        until(text, async || cluster.client.explain(job).await.is_ok_and(|why| why.verdict.contains(text))).await;
    };
    let rules =
        "out = sorted(r['name'][-1] for r in c.list_replication_rules({'rse_expression': 'BNL'}) if r['expires_at'])";
    let first = submit("user.mock.first", "Q_BNL", 3).await;
    says(&grid.cluster, first + 1, "0 of 3 files are at BNL, 2 in transit, 1 queued").await;
    let second = submit("user.mock.second", "Q_BNL", 4).await;
    says(&grid.cluster, second + 1, "0 of 4 files are at BNL, 2 in transit, 2 queued").await;
    assert_eq!(grid.python(rules).await, json!(["0", "1"]));
    for waited in [true, false] {
        let reply = post(&address, "/api/v1/task/release", &json!({ "task_id": second })).await.json();
        assert_eq!(reply["success"], waited, "{reply}");
    }
    grid.cluster.job_in(second + 4, "activated").await;
    grid.cluster.act(whole(second), Action::Hold(Hold::default())).await;

    for node in 1..=3 {
        grid.cluster.kill_and_restart(node).await;
    }
    // Rucio's own daemons would copy the file.
    grid.python("out = c.update_replicas_states('BNL', [dict(scope='user.mock', name='user.mock.in.0', state='A')])")
        .await;
    let job = acquired_at(&address, "Q_BNL").await;
    assert!(job["inFiles"] == "user.mock.in.0" && job["ddmEndPointIn"] == "BNL", "{job}");
    says(&grid.cluster, first + 2, "0 of 2 files are at BNL, 2 in transit").await;
    assert_eq!(grid.python(rules).await, json!(["0", "1", "2"]));

    let anywhere = submit("user.mock.anywhere", "", 2).await;
    assert_eq!(grid.cluster.job(anywhere + 1).await.near, ["BNL", "CERN"]);
    assert_eq!(grid.cluster.job_in(anywhere + 2, "activated").await.near, ["CERN"]);

    // The last job does not wait for the file of the job before it.
    grid.python("out = c.update_replicas_states('BNL', [dict(scope='user.mock', name='user.mock.in.2', state='A')])")
        .await;
    grid.cluster.job_in(first + 3, "activated").await;
    assert_eq!(grid.cluster.job(first + 2).await.state, "waiting");

    grid.cluster.set("transfer_wait_s", 1).await;
    grid.cluster.job_in(first + 2, "activated").await;
    let verdict = grid.cluster.task(first).await.verdict;
    assert!(verdict.contains("from afar, because nothing arrived for 1 s"), "{verdict}");
}
