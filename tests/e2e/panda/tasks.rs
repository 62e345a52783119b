//! Tasks that clients submit: one for each name, with as many files as they list, and with new parameters when they are
//! retried.

use super::files::{acquired, acquired_at, update};
use super::{QUEUE, panda_cluster, pilots};
use crate::common::{eventually, http, until};
use futures::future::join_all;
use moso_client::proto::object::{User, kind};
use moso_client::v1::{ListRequest, Selector};
use serde_json::{Value, json};

pub fn task(name: &str, more: Value) -> Value {
    let mut task = json!({"taskName": name, "uniqueTaskName": true, "userName": "ann", "noInput": true, "site": QUEUE,
        "jobParameters": [{"type": "constant", "value": "-p x"}]});
    task.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    task
}

pub async fn submit(address: &str, task: &Value) -> Value {
    http::post(address, "/api/v1/task/submit", &json!({"task_parameters": task})).await.json()
}

pub async fn call(address: &str, name: &str, body: Value) -> Value {
    http::post(address, &format!("/api/v1/task/{name}"), &body).await.json()
}

#[tokio::test]
async fn a_name_is_one_task() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let one = task("user.ann.one/", json!({"maxAttempt": 1, "nJobs": 2}));
    let answers = join_all((0..9).map(|at| submit(&addresses[at % 3], &one))).await;
    let (taken, known): (Vec<&Value>, Vec<&Value>) = answers.iter().partition(|reply| reply["success"] == true);
    assert_eq!(taken.len(), 1, "{answers:?}");
    let id = &taken[0]["data"];
    // Clients count the code 3 as success, and show the message.
    let said =
        json!({"success": false, "message": format!("the task has been submitted before: jediTaskID={id}"), "data": 3});
    assert!(known.iter().all(|reply| **reply == said), "{known:?}");
    let mut other = one.clone();
    other["jobParameters"][0]["value"] = "-p y".into();
    assert_eq!(submit(&addresses[0], &other).await["data"], 2, "the name is taken");
    for (state, address) in ["finished", "failed"].iter().zip(&addresses) {
        let job = acquired(address).await;
        update(address, &job, json!({"job_status": state})).await;
    }
    let refused = submit(&addresses[1], &other).await;
    assert!(refused["message"].as_str().unwrap().contains("jobParameters"), "{refused}");
    // The ended task goes on with the job that is missing.
    let again = submit(&addresses[2], &one).await;
    assert_eq!((&again["success"], &again["data"]), (&json!(true), id), "{again}");
    update(&addresses[0], &acquired(&addresses[1]).await, json!({"job_status": "finished"})).await;
    let status = http::get(&addresses[0], &format!("/api/v1/task/get_status?task_id={id}")).await.json();
    assert_eq!(status["data"], "done", "{status}");
}

#[tokio::test]
async fn a_task_has_thousands_of_input_files() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let name = |at: usize| {
        format!("root://eos.example//eos/user/a/ann/ntuples/mc23_13p6TeV.601229.ttbar/ann.{at:08}.output.root")
    };
    let files: Vec<String> = (0..10_000).map(name).collect();
    let input = json!({"pfnList": files, "nFilesPerJob": 2, "jobParameters": [{"value": "-i \"${IN/T}\" --givenPFN"}]});
    let reply = submit(&addresses[0], &task("user.ann.many/", input.clone())).await;
    assert_eq!(reply["success"], true, "{reply}");
    for (job, address) in addresses.iter().enumerate() {
        let wanted = format!("-i \"['{}', '{}']\" --givenPFN", name(2 * job), name(2 * job + 1));
        let found = acquired(address).await;
        let at = found["PandaID"].as_u64().unwrap() - reply["data"].as_u64().unwrap() - 1;
        assert_eq!((at, &found["jobPars"]), (job as u64, &json!(wanted)));
    }
    let path = format!("/api/v1/task/get_task_parameters?task_id={}", reply["data"]);
    assert_eq!(http::get(&addresses[1], &path).await.json()["data"]["pfnList"], input["pfnList"]);
}

#[tokio::test]
async fn a_retry_changes_parameters_for_good() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let id =
        submit(&addresses[0], &task("user.ann.memory/", json!({"ramCount": 1_000, "maxAttempt": 1}))).await["data"]
            .clone();
    let more = json!({"task_id": id, "new_parameters": {"ramCount": 4_000}});
    let early = call(&addresses[0], "retry", more.clone()).await;
    assert!(early["message"].as_str().unwrap().contains("has not ended"), "{early}");
    for (retry, memory) in [(None, 1_000), (Some(more), 4_000), (Some(json!({"task_id": id})), 6_016)] {
        if let Some(retry) = retry {
            let reply = call(&addresses[1], "retry", retry).await;
            assert_eq!(reply["success"], true, "{reply}");
        }
        let job = acquired(&addresses[2]).await;
        assert_eq!(job["minRamCount"], memory, "{job}");
        update(&addresses[0], &job, json!({"job_status": "failed", "pilot_error_code": 1_212})).await;
    }
    let split = json!({"task_id": id, "new_parameters": {"nFilesPerJob": 1}});
    let refused = call(&addresses[0], "retry", split).await;
    assert!(refused["success"] == false && refused["message"].as_str().unwrap().contains("nFilesPerJob"), "{refused}");
}

/// What a client sees of a task: its state, and why jobs failed.
pub async fn shown(address: &str, id: &Value) -> (String, String) {
    let row = http::get(address, &format!("/api/v1/task/get_detailed_info?task_id={id}")).await.json()["data"].clone();
    let text = |name: &str| row[name].as_str().unwrap_or_default().to_owned();
    (text("status"), text("errorDialog"))
}

#[tokio::test]
async fn jobs_wait_for_the_build_of_their_library() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let build =
        json!({"archiveName": "sources.x.tar.gz", "prodSourceLabel": "panda", "jobParameters": "-i ${IN} -o ${OUT}"});
    let work = json!({"buildSpec": build, "nJobs": 2, "jobParameters": [{"type": "constant", "value": "-l ${LIB}"}]});
    let id = submit(&addresses[0], &task("user.ann.build/", work)).await["data"].clone();
    let failing = acquired(&addresses[1]).await;
    let arguments = |job: &Value| job["jobPars"].as_str().unwrap().split(' ').map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(arguments(&failing)[..3], ["--build", "-i", "sources.x.tar.gz"], "{failing}");
    let report =
        json!({"job_status": "failed", "pilot_error_code": 1_305, "pilot_error_diag": "no rule", "stdout": "make: x"});
    update(&addresses[2], &failing, report).await;
    until("the task ends with the build", async || {
        let (status, why) = shown(&addresses[0], &id).await;
        status == "failed" && ["no rule", "make: x"].iter().all(|part| why.contains(part))
    })
    .await;

    // A retry builds again, and the library can be uploaded only with the key, and while the build runs.
    let said = call(&addresses[1], "retry", json!({"task_id": id})).await;
    assert!(said["message"].as_str().unwrap().contains("2 job(s)"), "{said}");
    let build = acquired(&addresses[2]).await;
    let words = arguments(&build);
    let (path, key) = (words[4].split_once("/cache/").unwrap().1, words[5].strip_prefix("--key=").unwrap());
    let put = async |key: &str| {
        let key = format!("Authorization: Bearer {key}");
        http::request(&addresses[0], "PUT", &format!("/cache/{path}"), &[&key], b"library").await.code
    };
    assert_eq!([put("x").await, put(key).await, put(key).await], [403, 201, 201]);
    update(&addresses[0], &build, json!({"job_status": "finished"})).await;
    assert_eq!(put(key).await, 403);
    let job = acquired(&addresses[1]).await;
    assert_eq!(arguments(&job)[..], ["-l".to_owned(), format!("http://{}/cache/{path}", addresses[1])]);
    assert_eq!(http::get(&addresses[2], &format!("/cache/{path}")).await.body, "library");
    for job in [job, acquired(&addresses[0]).await] {
        update(&addresses[0], &job, json!({"job_status": "finished"})).await;
    }
    assert_eq!(shown(&addresses[1], &id).await, ("done".to_owned(), String::new()));
}

#[tokio::test]
async fn scouts_run_first() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let many = task("user.ann.scouts/", json!({"nJobs": 1_000, "maxAttempt": 1}));
    let id = submit(&addresses[0], &many).await["data"].clone();
    let broken = json!({"job_status": "failed", "pilot_error_code": 1_305, "stdout": "NameError: x"});
    for _ in 0..10 {
        assert_eq!(shown(&addresses[1], &id).await.0, "scouting");
        update(&addresses[0], &acquired(&addresses[1]).await, broken.clone()).await;
    }
    until("the task ends with its scouts", async || {
        let (status, why) = shown(&addresses[2], &id).await;
        status == "broken" && ["10 of its 10", "NameError: x"].iter().all(|part| why.contains(part))
    })
    .await;
    let said = call(&addresses[1], "retry", json!({"task_id": id})).await;
    assert!(said["message"].as_str().unwrap().contains("1000 job(s)"), "{said}");
    // All scouts are taken first, because the jobs that they release could overtake one that still waits.
    let mut scouts = Vec::new();
    for _ in 0..10 {
        scouts.push(acquired(&addresses[1]).await);
    }
    assert!(scouts.iter().all(|scout| scout["minRamCount"] == 2_000), "{scouts:?}");
    for scout in &scouts[..5] {
        update(&addresses[0], scout, json!({"job_status": "finished", "max_rss": 3_000 * 1_024})).await;
    }
    // Expected: the scouts' 3,000 MiB plus 10 %, rounded up to 64 MiB.
    assert_eq!(acquired(&addresses[1]).await["minRamCount"], 3_328);
    let other = submit(&addresses[0], &task("user.ann.others/", json!({"nJobs": 11}))).await["data"].clone();
    assert_eq!(call(&addresses[2], "avalanche", json!({"task_id": other})).await["success"], true);
    assert_ne!(shown(&addresses[0], &other).await.0, "scouting");
    let again = call(&addresses[2], "avalanche", json!({"task_id": id})).await;
    assert!(again["message"].as_str().unwrap().contains("not scouting"), "{again}");
}

#[tokio::test]
async fn outputs_are_merged_once_the_jobs_have_ended() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let output =
        json!({"type": "template", "param_type": "output", "value": "ann.${SN}.txt", "dataset": "user.ann.out"});
    let merge = json!({"jobParameters": "-r . ${TRN_OUTPUT:OUTPUT} ${TRN_LOG:LOG}"});
    let work = json!({"mergeOutput": true, "mergeSpec": merge, "nJobs": 3, "maxAttempt": 1, "jobParameters": [output]});
    let id = submit(&addresses[0], &task("user.ann.merge/", work)).await["data"].clone();
    for (at, state) in ["finished", "failed", "finished"].iter().enumerate() {
        let job = acquired(&addresses[at]).await;
        let name = format!("panda.um.ann.00000{}.txt", at + 1);
        assert_eq!((&job["outFiles"], &job["jobPars"]), (&json!(name), &json!(name)), "{job}");
        let report = json!({name: {"guid": "G", "fsize": 7, "adler32": "0a0b0c0d"}}).to_string();
        update(&addresses[0], &job, json!({"job_status": state, "job_output_report": report})).await;
    }
    let job = acquired(&addresses[1]).await;
    let merged = "{'ann.000001.txt': ['panda.um.ann.000001.txt', 'panda.um.ann.000003.txt']}";
    assert!(job["jobPars"].as_str().unwrap().ends_with(&format!("--merge \"{merged}\"")), "{job}");
    assert_eq!(job["inFiles"], "panda.um.ann.000001.txt,panda.um.ann.000003.txt");
    assert_eq!((&job["outFiles"], &job["fsize"]), (&json!("ann.000001.txt"), &json!("7,7")), "{job}");
    update(&addresses[0], &job, json!({"job_status": "finished"})).await;
    assert_eq!(shown(&addresses[2], &id).await.0, "finished");

    // A retry merges only what is new, into another file. If just the merging fails, only that runs again.
    let retry = async || {
        let said = call(&addresses[1], "retry", json!({"task_id": id})).await;
        assert!(said["message"].as_str().unwrap().contains("1 job(s)"), "{said}");
    };
    retry().await;
    let job = acquired(&addresses[2]).await;
    let name = "panda.um.ann.000002.txt.2";
    assert_eq!(job["outFiles"], name, "{job}");
    let report = json!({name: {"guid": "G", "fsize": 7, "adler32": "0a0b0c0d"}}).to_string();
    update(&addresses[0], &job, json!({"job_status": "finished", "job_output_report": report})).await;
    for attempt in 1..=4 {
        let job = acquired(&addresses[1]).await;
        let merged = if attempt == 1 { "ann.000002.txt".to_owned() } else { format!("ann.000002.txt.{attempt}") };
        assert_eq!((&job["outFiles"], &job["inFiles"]), (&json!(merged), &json!(name)));
        let state = if attempt < 4 { "failed" } else { "finished" };
        update(&addresses[0], &job, json!({"job_status": state})).await;
        if attempt == 3 {
            assert_eq!(shown(&addresses[2], &id).await.0, "finished");
            retry().await;
        }
    }
    assert_eq!(shown(&addresses[1], &id).await.0, "done");
}

#[tokio::test]
async fn a_task_without_a_site_runs_at_any_until_it_is_moved() {
    let cluster = panda_cluster().await;
    cluster.queue_with("OTHER", pilots()).await;
    let addresses = cluster.nodes.panda_addrs();
    let any = task("user.ann.any/", json!({"site": "", "nJobs": 3, "maxAttempt": 1}));
    let id = submit(&addresses[0], &any).await["data"].clone();
    let mut jobs = vec![acquired(&addresses[1]).await, acquired_at(&addresses[2], "OTHER").await];
    for (mode, success) in [("nokill", false), ("soft", true)] {
        let moved = call(&addresses[0], "reassign", json!({"task_id": id, "site": "OTHER", "mode": mode})).await;
        assert_eq!(moved["success"], success, "{moved}");
    }
    jobs.push(acquired_at(&addresses[0], "OTHER").await);
    for (job, site) in jobs.iter().zip([QUEUE, "OTHER", "OTHER"]) {
        let path = format!("/api/v1/job/get_description?job_ids={}", job["PandaID"]);
        assert_eq!(http::get(&addresses[1], &path).await.json()["data"][0]["computingSite"], site);
        // Jobs that were running when the task was moved end where they are.
        update(&addresses[0], job, json!({"job_status": "failed"})).await;
    }
    let retried = call(&addresses[1], "retry", json!({"task_id": id})).await;
    assert!(retried["message"].as_str().unwrap().contains("3 job(s)"), "{retried}");
    let waiting = Selector { owner: "ann".into(), states: vec!["activated".into()], ..Selector::default() };
    let queues: Vec<String> = cluster.list(waiting, 10).await.into_iter().map(|job| job.queue).collect();
    assert_eq!(queues, ["OTHER"; 3], "a retry stays where the task was moved");
}

/// Waits until a pilot gets a job of this task.
async fn acquired_of(address: &str, task: &Value) -> Value {
    let wanted = json!({"site_name": QUEUE, "prod_source_label": "user", "task_id": task});
    eventually("a job of the task comes", async || {
        let reply = http::post(address, "/api/v1/pilot/acquire_jobs", &wanted).await.json();
        reply["data"]["jobs"].get(0).cloned()
    })
    .await
}

#[tokio::test]
async fn a_task_waits_for_its_parent_and_its_jobs_get_the_memory_that_they_lacked() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let parent = submit(&addresses[0], &task("user.ann.parent/", json!({"ramCount": 1_000}))).await["data"].clone();
    let child = async |name: &str, more: Value| {
        let body = json!({"task_parameters": task(name, more), "parent_tid": parent});
        call(&addresses[1], "submit", body).await["data"].clone()
    };
    let waits = child("user.ann.child/", json!({})).await;
    let runs = child("user.ann.other/", json!({"noWaitParent": true})).await;
    let state = async |id: &Value| shown(&addresses[2], id).await.0;
    assert_eq!((state(&waits).await, state(&runs).await), ("pending".to_owned(), "ready".to_owned()));
    for (memory, report) in [
        (1_000, json!({"job_status": "failed", "pilot_error_code": 1_212})),
        (1_536, json!({"job_status": "finished"})),
    ] {
        let job = acquired_of(&addresses[0], &parent).await;
        assert_eq!(job["minRamCount"], memory, "{job}");
        assert_eq!(state(&waits).await, "pending");
        update(&addresses[1], &job, report).await;
    }
    acquired_of(&addresses[2], &waits).await;
    // `release` is about files, and does not end a pause.
    for (command, after) in [("pause", "paused"), ("release", "paused"), ("resume", "ready")] {
        assert_eq!(
            call(&addresses[0], command, json!({"task_id": runs})).await["success"],
            command != "release",
            "{command}"
        );
        assert_eq!(state(&runs).await, after, "{command}");
    }
}

#[tokio::test]
async fn a_task_cannot_read_what_an_earlier_task_of_its_chain_is_still_writing() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    let item =
        |kind, value| json!([{"type": "template", "param_type": kind, "dataset": "user.ann.gen/", "value": value}]);
    let first = submit(address, &task("user.ann.a/", json!({"jobParameters": item("output", "gen.${SN}")}))).await;
    let mut last = first.clone();
    for (name, more) in [
        ("user.ann.b/", json!({})),
        ("user.ann.c/", json!({"noWaitParent": true})),
        ("user.ann.d/", json!({"jobParameters": item("input", "${IN}")})),
    ] {
        assert_eq!(last["success"], true, "{last}");
        last = call(address, "submit", json!({"task_parameters": task(name, more), "parent_tid": last["data"]})).await;
    }
    assert!(last.to_string().contains(&format!("still being written by jediTaskID={}", first["data"])), "{last}");
}

#[tokio::test]
async fn a_child_is_warned_only_if_its_parent_has_ended_incomplete() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    let input = json!({"type": "template", "param_type": "input", "dataset": "user.ann.in", "value": "${IN}",
        "files": [{"lfn": "in.1"}]});
    for (end, is_warned) in [("finished", false), ("failed", true)] {
        let parent = task(&format!("user.ann.{end}/"), json!({"maxAttempt": 1}));
        let parent = submit(address, &parent).await["data"].clone();
        update(address, &acquired_of(address, &parent).await, json!({"job_status": end})).await;
        cluster.ended_task(parent.as_u64().unwrap()).await;
        let child = task(&format!("user.ann.{end}.child/"), json!({"noInput": false, "jobParameters": [input]}));
        let reply = call(address, "submit", json!({"task_parameters": child, "parent_tid": parent})).await;
        assert_eq!(reply["success"], true, "{reply}");
        for text in [reply["message"].to_string(), shown(address, &reply["data"]).await.1] {
            assert_eq!(text.contains(&format!("the parent task {parent} had ended")), is_warned, "{text}");
        }
    }
}

#[tokio::test]
async fn a_task_of_which_a_step_is_refused_leaves_no_jobs() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    for (name, user) in [
        ("ann", User { max_live: 2, ..User::default() }),
        // Nodes learn of changes in order, and tell who is banned.
        ("eve", User { banned: true, ..User::default() }),
    ] {
        cluster.client.put_object(kind::USER, name, &user, None).await.unwrap();
    }
    until("the node knows the limit", async || {
        http::get(&addresses[0], "/api/v1/metaconfig/get_banned_users").await.body.contains("eve")
    })
    .await;
    let build =
        json!({"archiveName": "sources.x.tar.gz", "prodSourceLabel": "panda", "jobParameters": "-i ${IN} -o ${OUT}"});
    let refused = submit(&addresses[0], &task("user.ann.much/", json!({"buildSpec": build, "nJobs": 3}))).await;
    assert!(refused["message"].as_str().unwrap().contains("submit fewer"), "{refused}");
    let selector = Some(Selector { owner: "ann".into(), ..Selector::default() });
    let tasks =
        cluster.client.list_tasks(ListRequest { selector, limit: 10, ..ListRequest::default() }).await.unwrap().tasks;
    assert_eq!(tasks, []);
    let tasks =
        http::get(&addresses[0], "/api/v1/task/get_tasks_modified_since?since=2020-01-01%2000:00:00&dn=ann").await;
    assert_eq!(tasks.json()["data"], json!({}));
}

#[tokio::test]
async fn the_same_name_with_other_steps_runs_what_has_not_finished() {
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    let end = async |state: &str| {
        let job = acquired(&addresses[1]).await;
        update(&addresses[2], &job, json!({"job_status": state})).await;
        job["jobPars"].as_str().unwrap().to_owned()
    };
    let is = async |id: &Value, status: &str| until(status, async || shown(&addresses[0], id).await.0 == status).await;
    let plain = task("user.ann.steps/", json!({"nJobs": 2, "maxAttempt": 1}));
    let mut built = plain.clone();
    built["buildSpec"] = json!({"archiveName": "sources.x.tar.gz", "jobParameters": "-i ${IN} -o ${OUT}"});
    let first = submit(&addresses[0], &plain).await["data"].clone();
    assert_eq!([end("failed").await, end("failed").await], ["-p x", "-p x"]);
    is(&first, "failed").await;

    // Nothing has finished, so a task with a build takes over the name, once however often it is asked for.
    let answers = join_all(addresses.iter().map(|address| submit(address, &built))).await;
    let accepted: Vec<&Value> = answers.iter().filter(|reply| reply["success"] == true).collect();
    assert!(accepted.len() == 1 && accepted[0]["data"] != first, "{answers:?}");
    assert!(end("finished").await.starts_with("--build"));
    assert_eq!([end("finished").await, end("failed").await], ["-p x", "-p x"]);
    let id = &accepted[0]["data"];
    is(id, "finished").await;

    let mut merged = built.clone();
    merged["mergeOutput"] = true.into();
    let refused = submit(&addresses[1], &merged).await;
    assert!(refused["message"].as_str().unwrap().contains("add or remove the merge step"), "{refused}");
    assert_eq!(&submit(&addresses[2], &plain).await["data"], id, "a build that has finished can be left out");
    assert_eq!(end("finished").await, "-p x");
    is(id, "done").await;
}
