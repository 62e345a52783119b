//! A client's task is one task for every API, through failures and changes.

use super::files::{acquired, update};
use super::panda_cluster;
use super::tasks::{call, shown, submit, task};
use crate::cluster::backup::moso;
use crate::common::{Cluster, http, until};
use moso_client::proto::object::{User, kind};
use moso_client::v1::act_request::Action;
use moso_client::v1::{Hold, Kill, Release, Selector};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const UPLOAD: &str = "/api/v1/file_server/upload_cache_file";
const SOURCES: &str = "sources.x.tar.gz";

fn output(name: &str) -> Value {
    json!({"type": "template", "param_type": "output", "value": format!("{name}.${{SN}}.txt"),
        "dataset": format!("user.ann.{name}/")})
}

/// A task with a build, ten files a job, and merging.
fn with_steps(name: &str, files: &[String]) -> Value {
    let build = json!({"archiveName": SOURCES, "prodSourceLabel": "panda", "jobParameters": "-i ${IN} -o ${OUT}"});
    let files: Vec<Value> = files.iter().map(|name| json!({"lfn": name})).collect();
    let input = json!({"type": "template", "param_type": "input", "value": "-i ${IN/T}", "dataset": "user.ann.in",
        "files": files});
    let more = json!({"noInput": false, "buildSpec": build, "nFilesPerJob": 10, "mergeOutput": true,
        "nFilesPerMergeJob": 8, "mergeSpec": {"jobParameters": "-r . ${TRN_OUTPUT:OUTPUT}"},
        "jobParameters": [input, output(name), {"type": "constant", "value": "-l ${LIB}"}]});
    task(&format!("user.ann.{name}/"), more)
}

fn inputs(count: usize) -> Vec<String> {
    (0..count).map(|at| format!("in.{at:04}")).collect()
}

/// The files that jobs have written: for each, the inputs that have gone into it.
#[derive(Default)]
struct Storage(BTreeMap<String, Vec<String>>);

impl Storage {
    /// Plays a pilot whose job puts its inputs one after the other.
    async fn run(&mut self, address: &str, job: &Value) {
        let words: Vec<&str> = job["jobPars"].as_str().unwrap().split(' ').collect();
        let path = |word: &str| format!("/cache/{}", word.split_once("/cache/").unwrap().1);
        if words[0] == "--build" {
            let sources = http::get(address, &format!("/cache/{SOURCES}")).await.body;
            let key = format!("Authorization: Bearer {}", words.last().unwrap().strip_prefix("--key=").unwrap());
            let library = format!("built from {sources}");
            assert_eq!(http::request(address, "PUT", &path(words[4]), &[&key], library.as_bytes()).await.code, 201);
        } else if let Some(at) = words.iter().position(|word| *word == "-l") {
            assert_eq!(http::get(address, &path(words[at + 1])).await.body, "built from code");
        }
        let names = |key: &str| job[key].as_str().unwrap_or_default().split(',').filter(|name| !name.is_empty());
        let read = |name: &str| if name.starts_with("in.") { vec![name.to_owned()] } else { self.0[name].clone() };
        let content: Vec<String> = names("inFiles").filter(|name| *name != "NULL").flat_map(read).collect();
        let mut report = Map::new();
        for name in names("outFiles") {
            self.0.insert(name.to_owned(), content.clone());
            report.insert(name.to_owned(), json!({"guid": name, "fsize": 7, "adler32": "0a0b0c0d"}));
        }
        update(address, job, json!({"job_status": "finished", "job_output_report": json!(report).to_string()})).await;
    }

    async fn run_some(&mut self, cluster: &Cluster, jobs: usize) {
        for address in cluster.nodes.panda_addrs().iter().cycle().take(jobs) {
            self.run(address, &acquired(address).await).await;
        }
    }

    /// What has gone into all files whose names begin so.
    fn content(&self, start: &str) -> Vec<String> {
        let mut all: Vec<String> = self
            .0
            .iter()
            .filter(|(name, _)| name.starts_with(start))
            .flat_map(|(_, content)| content.clone())
            .collect();
        all.sort();
        all
    }
}

/// Waits until PanDA's API and moso's own give the task this state.
async fn both_say(cluster: &Cluster, id: &Value, state: &str) {
    until(&format!("task {id} is {state}"), async || {
        let own = cluster.task(id.as_u64().unwrap()).await.state;
        own == state && shown(&cluster.nodes.panda_addrs()[0], id).await.0 == state
    })
    .await;
}

async fn upload_sources(cluster: &Cluster) {
    let uploaded = http::upload(&cluster.nodes.panda_addrs()[0], UPLOAD, SOURCES, b"code", "").await;
    assert_eq!(uploaded.json()["success"], true, "{uploaded:?}");
}

async fn accepted(cluster: &Cluster, task: &Value) -> Value {
    let reply = submit(&cluster.nodes.panda_addrs()[1], task).await;
    assert_eq!(reply["success"], true, "{reply}");
    reply["data"].clone()
}

#[tokio::test]
async fn commands_of_one_api_act_on_the_whole_task_of_the_other() {
    let (cluster, mut storage, files) = (panda_cluster().await, Storage::default(), inputs(30));
    upload_sources(&cluster).await;
    let id = accepted(&cluster, &with_steps("whole", &files)).await;
    let task = || Selector { tasks: vec![id.as_u64().unwrap()], ..Selector::default() };
    assert_eq!(cluster.act(task(), Action::Hold(Hold::default())).await.changed, 4);
    both_say(&cluster, &id, "paused").await;
    cluster.act(task(), Action::Release(Release::default())).await;
    storage.run_some(&cluster, 2).await;
    assert_eq!(cluster.act(task(), Action::Kill(Kill::default())).await.changed, 2);
    both_say(&cluster, &id, "aborted").await;
    assert_eq!(storage.content("whole."), [""; 0], "a killed task merges nothing");

    let said = call(&cluster.nodes.panda_addrs()[0], "retry", json!({"task_id": id})).await;
    assert!(said["message"].as_str().unwrap().contains("2 job(s)"), "{said}");
    storage.run_some(&cluster, 2 + 1).await;
    both_say(&cluster, &id, "done").await;
    assert_eq!(storage.content("whole."), files);
}

/// The state of each input file.
async fn file_states(address: &str, id: &Value) -> Vec<String> {
    let reply = http::get(address, &format!("/api/v1/task/get_datasets_and_files?task_id={id}")).await.json();
    reply["data"][0]["files"]
        .as_array()
        .unwrap()
        .iter()
        .map(|file| file["status"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_retry_splits_the_unfinished_jobs() {
    let (cluster, mut storage) = (panda_cluster().await, Storage::default());
    let address = &cluster.nodes.panda_addrs()[0];
    upload_sources(&cluster).await;
    let mut task = with_steps("smaller", &inputs(20));
    task["maxAttempt"] = 1.into();
    let id = accepted(&cluster, &task).await;
    let retry = json!({"task_id": id, "new_parameters": {"nFilesPerJob": 4}});
    assert_eq!(call(address, "retry", retry.clone()).await["success"], false, "the task has not ended");
    storage.run_some(&cluster, 1 + 1).await;
    update(address, &acquired(address).await, json!({"job_status": "failed", "pilot_error_code": 1_305})).await;
    storage.run_some(&cluster, 1).await;
    both_say(&cluster, &id, "finished").await;

    let said = call(address, "retry", retry).await;
    assert!(said["message"].as_str().unwrap().contains("3 job(s)"), "{said}");
    storage.run_some(&cluster, 3 + 1).await;
    both_say(&cluster, &id, "done").await;
    // An output whose name was used twice would be missing here.
    assert_eq!(storage.content("smaller."), inputs(20));
    assert_eq!(file_states(address, &id).await, ["finished"; 20]);
}

#[tokio::test]
async fn the_same_command_adds_new_files() {
    let (cluster, mut storage) = (panda_cluster().await, Storage::default());
    let address = &cluster.nodes.panda_addrs()[0];
    upload_sources(&cluster).await;
    let id = accepted(&cluster, &with_steps("grows", &inputs(15))).await;
    cluster.set("task_wait_s", 1).await;
    until("the task says why it waits", async || shown(address, &id).await.1.contains("waits: no workers")).await;
    storage.run_some(&cluster, 2).await;
    // The new files come first in the list, and the task's last job has room for some.
    let more: Vec<String> = inputs(18).into_iter().rev().collect();
    assert_eq!(accepted(&cluster, &with_steps("grows", &more)).await, id);
    assert_eq!(file_states(address, &id).await, [vec!["finished"; 10], vec!["ready"; 8]].concat());
    storage.run_some(&cluster, 2 + 1).await;
    both_say(&cluster, &id, "done").await;
    // Another build comes first.
    let mut rebuilt = with_steps("grows", &inputs(30));
    rebuilt["buildSpec"]["jobParameters"] = "-i ${IN} -o ${OUT} -r .".into();
    assert_eq!(accepted(&cluster, &rebuilt).await, id);
    storage.run_some(&cluster, 1 + 2 + 1).await;
    both_say(&cluster, &id, "done").await;
    assert_eq!(
        (storage.content("grows."), file_states(address, &id).await),
        (inputs(30), vec!["finished".to_owned(); 30])
    );
    assert_eq!(submit(address, &with_steps("grows", &inputs(29))).await["data"], 2, "another list is another task");
}

#[tokio::test]
async fn failures_pause_a_task_that_obeys_the_limit_of_its_framework() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    moso(&cluster.nodes.addrs()[0], &["limit", "set", "geant4", "1"]).await.json();
    cluster.client.put_object(kind::USER, "eve", &User { banned: true, ..User::default() }, None).await.unwrap();
    let banned = async || http::get(address, "/api/v1/metaconfig/get_banned_users").await.body.contains("eve");
    until("the node knows both changes", banned).await;
    let more = json!({"nJobs": 150, "maxAttempt": 1, "skipScout": true, "framework": "geant4"});
    let id = submit(address, &task("user.ann.fails/", more)).await["data"].clone();
    let first = cluster.job(id.as_u64().unwrap() + 1).await;
    assert_eq!(first.needs.unwrap().tags, ["limit:geant4", "panda:processing=", "panda:work=others"]);
    for _ in 0..100 {
        update(address, &acquired(address).await, json!({"job_status": "failed", "pilot_error_code": 1_305})).await;
    }
    both_say(&cluster, &id, "paused").await;
    assert!(shown(address, &id).await.1.contains("100 of 100 jobs have failed"));
    let said = call(address, "retry", json!({"task_id": id, "new_parameters": {"ramCount": 3_000}})).await;
    assert!(said["message"].as_str().unwrap().contains("100 job(s)"), "{said}");
    assert_eq!(acquired(address).await["minRamCount"], 3_000);
    both_say(&cluster, &id, "running").await;
}

#[tokio::test]
async fn samples_are_merged_apart_and_a_retry_divides_a_failed_merge() {
    let (cluster, mut storage) = (panda_cluster().await, Storage::default());
    let address = &cluster.nodes.panda_addrs()[0];
    let sample = |name: &str| [0, 1].map(|at| format!("in.{name}.{at}"));
    let files = ["a", "b"].map(|set| sample(set).map(|name| json!({"lfn": name, "dataset": format!("mc.{set}")})));
    let input = json!({"type": "template", "param_type": "input", "value": "${IN/T}", "dataset": "mc.all/",
        "expand": true, "files": files.concat()});
    let more = json!({"noInput": false, "nFilesPerJob": 1, "mergeOutput": true, "addNthFieldToLFN": "2",
        "mergeSpec": {"jobParameters": "-r ."}, "jobParameters": [input, output("out${MIDDLENAME}")]});
    let id = accepted(&cluster, &task("user.ann.samples/", more)).await;
    let mut jobs = BTreeMap::new();
    for _ in 0..4 {
        let job = acquired(address).await;
        jobs.insert(job["inFiles"].as_str().unwrap().to_owned(), job);
    }
    for name in ["in.b.1", "in.a.0", "in.b.0", "in.a.1"] {
        storage.run(address, &jobs[name]).await;
    }
    // The merge of the second sample fails in all its three attempts.
    for _ in 0..4 {
        let job = acquired(address).await;
        assert_eq!(job["maxDiskCount"], 512, "{job}");
        match job["outFiles"].as_str().unwrap().starts_with("out.a.") {
            true => storage.run(address, &job).await,
            false => _ = update(address, &job, json!({"job_status": "failed"})).await,
        }
    }
    both_say(&cluster, &id, "finished").await;
    call(address, "retry", json!({"task_id": id, "new_parameters": {"nFilesPerMergeJob": 1}})).await;
    storage.run_some(&cluster, 2).await;
    both_say(&cluster, &id, "done").await;
    assert_eq!(storage.content("out.a.000001"), sample("a"));
    assert_eq!([storage.content("out.b.000002"), storage.content("out.b.000003")], [["in.b.0"], ["in.b.1"]]);
    let ids = http::get(address, &format!("/api/v1/task/get_job_ids?task_id={id}")).await.json();
    assert_eq!(ids["data"].as_array().unwrap().len(), 4 + 3);
}

#[tokio::test]
async fn a_retry_changes_group_label_and_the_size_of_merges() {
    let (cluster, mut storage, files) = (panda_cluster().await, Storage::default(), inputs(40));
    upload_sources(&cluster).await;
    let (address, id) = (&cluster.nodes.panda_addrs()[0], accepted(&cluster, &with_steps("other", &files)).await);
    storage.run_some(&cluster, 1).await;
    call(address, "kill", json!({"task_id": id})).await;
    both_say(&cluster, &id, "aborted").await;
    let new = json!({"workingGroup": "higgs", "prodSourceLabel": "panda", "nFilesPerMergeJob": 2});
    let said = call(address, "retry", json!({"task_id": id, "new_parameters": new})).await;
    assert!(said["message"].as_str().unwrap().contains("4 job(s)"), "{said}");
    let job = cluster.job(id.as_u64().unwrap() + 1).await;
    assert_eq!((&*job.group, &*job.label), ("higgs", "panda"));
    storage.run_some(&cluster, 4 + 2).await;
    both_say(&cluster, &id, "done").await;
    assert_eq!(storage.content("other."), files);
}
