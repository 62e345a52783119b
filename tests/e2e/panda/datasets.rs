//! PanDA's API, the command and the web UI agree on a task's files.

use super::files::{acquired, update};
use super::panda_cluster;
use super::tasks::{call, submit, task};
use crate::common::{http, run};
use crate::web::{Site, moso};
use serde_json::{Value, json};

/// The given fields of each row.
fn columns(rows: &Value, pointers: &[&str]) -> Value {
    let row = |row: &Value| pointers.iter().map(|at| row.pointer(at).cloned().unwrap_or_default()).collect::<Value>();
    rows.as_array().unwrap().iter().map(row).collect()
}

#[tokio::test]
async fn every_interface_shows_the_same_files() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    let files: Vec<Value> = (0..6).map(|at| json!({"lfn": format!("in.{at}"), "fsize": 5})).collect();
    let more = json!({"noInput": false, "nFilesPerJob": 2, "maxAttempt": 1, "cliParams": "prun --exec count",
        "log": {"type": "template", "param_type": "log", "value": "${SN}.log.tgz", "dataset": "user.ann.log/"},
        "jobParameters": [
            {"type": "template", "param_type": "input", "value": "-i ${IN/T}", "dataset": "user.ann.in", "files": files},
            {"type": "template", "param_type": "output", "value": "out.${SN}.txt", "dataset": "user.ann.out/"}]});
    let id = submit(address, &task("user.ann.files/", more)).await["data"].as_u64().unwrap();
    let failed = id + 3;
    for _ in 0..3 {
        let job = acquired(address).await;
        // The last job's pilot reports success, but lists only the log.
        let written = if job["PandaID"] == failed { "logFile" } else { "outFiles" };
        let names = job[written].as_str().unwrap().split(',');
        let report: Value =
            names.map(|name| (name, json!({"guid": name, "fsize": 7, "adler32": "0a0b0c0d"}))).collect();
        update(address, &job, json!({"job_status": "finished", "job_output_report": report.to_string()})).await;
    }
    cluster.ended_task(id).await;
    let job = cluster.job(failed).await;
    assert!(job.state == "failed" && job.errors[0].text.contains("without the output out.000003.txt"), "{job:?}");

    let get = async |path: String| http::get(address, &format!("/api/v1/task/{path}")).await.json()["data"].clone();
    let counters = ["/nFiles", "/nFilesFinished", "/nFilesFailed"];
    for rows in [
        json!([get(format!("get_detailed_info?task_id={id}")).await]),
        get("get_tasks_detailed_info_since?since=2020-01-01%2000:00:00".into()).await,
    ] {
        assert_eq!(columns(&rows, &counters), json!([[6, 4, 2]]));
    }
    let sets = get(format!("get_datasets_and_files?task_id={id}")).await;
    let shown = columns(&sets, &["/dataset/status", "/dataset/nFilesFinished", "/files/5/status"]);
    assert_eq!(shown, json!([["finished", 4, "failed"]]));

    let command = async |line: String| run(moso(&cluster).args(line.split(' ')).arg("--json")).await.json();
    assert_eq!(
        columns(&command(format!("data ls {id} --state failed")).await, &["/file", "/job"]),
        json!([["rucio:user.ann:in.4", failed], ["rucio:user.ann:in.5", failed]])
    );
    assert_eq!(
        columns(&command(format!("data ls {id} --datasets")).await, &["/kind", "/state", "/finished"]),
        json!([["input", "incomplete", 4], ["output", "incomplete", 2], ["log", "incomplete", 2]])
    );
    assert_eq!(columns(&command(format!("data ls {id} --kind output")).await, &["/bytes"]), json!([[7], [7]]));
    assert_eq!(columns(&command(format!("data stuck {id}")).await, &["/files", "/job"]), json!([[2, failed]]));

    let site = Site::start(&cluster).await;
    for (path, texts) in [
        (format!("/task/{id}"), ["user.ann.out/", "rucio:user.ann:in.5", ">prun --exec count<"]),
        (format!("/job/{failed}"), ["reads rucio:user.ann:in.4", "out.000003.txt (not written)", "000003.log.tgz (7"]),
    ] {
        let page = site.page(&path).await.body;
        assert!(texts.iter().all(|text| page.contains(text)), "{texts:?} in {page}");
    }
}

#[tokio::test]
async fn a_live_task_gets_more_memory() {
    let cluster = panda_cluster().await;
    let address = &cluster.nodes.panda_addrs()[0];
    let id = submit(address, &task("user.ann.memory/", json!({"nJobs": 1}))).await["data"].clone();
    for (name, value, success) in [("site", 1, false), ("ramCount", -1, false), ("ramCount", 3_000, true)] {
        let reply =
            call(address, "change_attribute", json!({"task_id": id, "attribute_name": name, "value": value})).await;
        assert_eq!(reply["success"], success, "{reply}");
    }
    assert_eq!(acquired(address).await["minRamCount"], 3_000);
}
