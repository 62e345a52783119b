//! The real Harvester, unmodified, with the batch system that it brings for trials.

use super::{QUEUE, checkout, configured, panda_cluster};
use crate::common::http::{get, post};
use crate::common::{nowhere, until};
use moso_needs::needs;
use serde_json::json;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

const PLUGINS: [(&str, &str, &str); 7] = [
    ("submitter", "DummySubmitter", "harvestersubmitter.dummy_submitter"),
    ("workerMaker", "SimpleWorkerMaker", "harvesterworkermaker.simple_worker_maker"),
    ("messenger", "SharedFileMessenger", "harvestermessenger.shared_file_messenger"),
    ("preparator", "DummyPreparator", "harvesterpreparator.dummy_preparator"),
    ("stager", "DummyStager", "harvesterstager.dummy_stager"),
    ("monitor", "DummyMonitor", "harvestermonitor.dummy_monitor"),
    ("sweeper", "DummySweeper", "harvestersweeper.dummy_sweeper"),
];
/// What Harvester regularly reads from the server.
const CACHED: &str = "
 resource_types.json||panda_server:get_resource_types
 job_statistics.json||panda_server:get_job_stats
 job_statistics_new.json||panda_server:get_job_stats_new
 worker_statistics.json||panda_server:get_worker_stats_from_panda";

/// Writes Harvester's default configuration with short intervals, for this server and one queue.
fn configure(tree: &Path, at: &Path, address: &str) {
    let api = format!("http://{address}/api/v1");
    let file = |name: &str| at.join(name).display().to_string();
    let (database, queues) = (file("harvester.db"), file("queues.json"));
    let values = [
        ("uname", "root"),
        ("gname", "root"),
        ("harvester_id", "real"),
        ("database_filename", &database),
        ("auth_type", "oidc"),
        ("auth_token", "a.b.c"),
        ("auth_origin", "mock"),
        ("ca_cert", "False"),
        ("server_api_url_ssl", &api),
        ("cache_api_url_ssl", &api),
        ("configFile", &queues),
        ("queueList", "\n ALL"),
        ("data", CACHED),
        // Nothing outside this machine.
        ("active", "False"),
        ("resolverModule", "None"),
        ("resolverClass", "None"),
        ("voms", ""),
        ("nThreads", "1"),
        ("sleepTime", "1"),
        ("lookupTime", "1"),
        ("checkInterval", "1"),
        ("updateInterval", "1"),
        ("queueLockInterval", "1"),
    ];
    let text = std::fs::read_to_string(tree.join("templates/panda/panda_harvester.cfg.rpmnew.template")).unwrap();
    std::fs::create_dir_all(at.join("etc/panda")).unwrap();
    std::fs::write(at.join("etc/panda/panda_harvester.cfg"), configured(&text, &values)).unwrap();
    let port = nowhere().port();
    let log = format!("loghost = 127.0.0.1\nmonport-apache = {port}\nmonurlprefix = /\nmethod = GET\nencoding = url");
    std::fs::write(at.join("etc/panda/panda_common.cfg"), format!("[logger]\nlogdir = {}\n{log}\n", at.display()))
        .unwrap();
    let mut queue = json!({"prodSourceLabel": "user", "runMode": "self", "mapType": "NoJob", "siteName": QUEUE,
        "queueStatus": "online", "maxWorkers": 2, "nQueueLimitWorker": 2});
    for (role, name, module) in PLUGINS {
        queue[role] = json!({"name": name, "module": format!("pandaharvester.{module}")});
    }
    queue["messenger"]["accessPoint"] = file("${workerID}").into();
    std::fs::write(queues, json!({ QUEUE: queue }).to_string()).unwrap();
}

#[needs(harvester, panda)]
#[tokio::test]
async fn a_real_harvester_reports_its_workers_and_obeys_commands() {
    let (tree, folder) = (checkout("MOSO_HARVESTER"), tempfile::tempdir().unwrap());
    let (venv, at) = (crate::common::installed("harvester").await, folder.path());
    let cluster = panda_cluster().await;
    let addresses = cluster.nodes.panda_addrs();
    configure(&tree, at, &addresses[0]);
    let packages = std::fs::read_dir(venv.join("lib")).unwrap().next().unwrap().unwrap().path();
    let places = [packages.join("site-packages/pandacommon"), tree.clone(), super::programs().await.join("pilot")];
    let mut command = Command::new(venv.join("bin/python"));
    command.arg(tree.join("pandaharvester/harvesterbody/master.py")).arg("--foreground").current_dir(at);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", at);
    command.env("PANDA_HOME", at).env("PYTHONPATH", std::env::join_paths(places).unwrap());
    let output = std::fs::File::create(at.join("output")).unwrap();
    command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).kill_on_drop(true);
    let _harvester = command.spawn().unwrap();

    let said = |file: &str| std::fs::read_to_string(at.join(file)).unwrap_or_default();
    until("a worker is reported", async || {
        let last = get(&addresses[1], "/api/v1/harvester/get_current_worker_id?harvester_id=real").await.json();
        last["data"].as_u64() > Some(0)
    })
    .await;
    let kill = json!({"panda_queue": QUEUE, "status_list": ["submitted"]});
    until("every node knows whose queue it is", async || {
        post(&addresses[2], "/api/v1/harvester/add_sweep_command", &kill).await.json()["success"] == true
    })
    .await;
    until("Harvester gets the command", async || said("panda-sweeper.log").contains("will kill ")).await;
    assert!(!said("panda-sweeper.log").contains("will kill 0 "), "{}", said("panda-sweeper.log"));
    assert!(!said("panda-communicator.log").contains("ERROR"), "{}", said("panda-communicator.log"));
}
