//! Tasks whose data Rucio knows, with a real Rucio server, the unmodified client and the real pilot.

use super::client::Venv;
use super::files::{acquired_at, update};
use super::pilot::{Arguments, offered, start};
use super::{panda_cluster_with, pilots};
use crate::cluster::backup::{moso, restore};
use crate::common::http::{get, post};
use crate::common::{Cluster, Program, eventually, run, until};
use crate::data::{server, stores};
use moso_client::proto::object::Queue;
use moso_local::LocalOptions;
use moso_needs::needs;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

/// Keeps a pilot from asking which address it would have on the internet.
const LOCAL: &str = "import socket\n\n\nclass Local(socket.socket):\n    def connect(self, address):\n        \
    if address[0] not in ('127.0.0.1', 'localhost'):\n            raise OSError('there are no other hosts')\n        \
    super().connect(address)\n\n\nsocket.socket = Local\n";

/// Records the copy of an output, as Rucio's daemons would.
const COPY_TO_BNL: &str = "file = dict(scope='user.mock', name='000001.txt', bytes=5, adler32='0123abcd', state='A')\n\
    c.add_replicas('BNL', [file])\nout = c.update_replicas_states('BNL', [file])";

/// Maximum run time of Rucio's client on a busy machine.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster that knows Rucio, with queues at its two sites.
pub struct Grid {
    pub cluster: Cluster,
    rucio: Program,
    port: u16,
    folder: TempDir,
    python: PathBuf,
}

impl Grid {
    pub async fn start() -> Grid {
        let (folder, python) = (tempfile::tempdir().unwrap(), stores().await);
        let (rucio, port) = server(&python, &["rucio", folder.path().join("rucio").to_str().unwrap()]).await;
        std::fs::write(folder.path().join("sitecustomize.py"), LOCAL).unwrap();
        let config = folder.path().join("rucio/etc/rucio.cfg").display().to_string();
        let env = vec![("MOSO_NODE_RUCIO".to_owned(), config)];
        let cluster = panda_cluster_with(LocalOptions { env, ..LocalOptions::default() }).await;
        for (queue, rse) in [("Q_CERN", "CERN"), ("Q_BNL", "BNL")] {
            cluster.queue_with(queue, Queue { tags: vec![format!("rse:{rse}")], ..pilots() }).await;
            for address in cluster.nodes.panda_addrs() {
                let path = format!("/cache/schedconfig/{queue}.all.json");
                until("every node knows the queue", async || get(&address, &path).await.code == 200).await;
            }
        }
        Grid { cluster, rucio, port, folder, python }
    }

    /// What a pilot needs to use Rucio's client.
    fn env(&self) -> Vec<(&'static str, String)> {
        let config = self.folder.path().join("rucio/etc/rucio.cfg").display().to_string();
        let library = self.python.ancestors().nth(2).unwrap().join("lib");
        let packages = std::fs::read_dir(library).unwrap().next().unwrap().unwrap().path().join("site-packages");
        let paths = format!("{}:{}", self.folder.path().display(), packages.display());
        vec![("RUCIO_CONFIG", config), ("PYTHONPATH", paths)]
    }

    /// Runs Python code with Rucio's client. Returns the value of its variable `out`.
    pub async fn python(&self, code: &str) -> Value {
        let code =
            format!("import json\nfrom rucio.client import Client\nc = Client()\n{code}\nprint(json.dumps(out))\n");
        let mut command = Command::new(&self.python);
        command.args(["-c", &code]).current_dir(self.folder.path()).envs(self.env());
        let run = Program::start(&mut command).end_within(CLIENT_TIMEOUT).await;
        assert_eq!(run.code, Some(0), "{code}\n{run:?}");
        serde_json::from_str(run.stdout.lines().last().unwrap()).unwrap()
    }

    /// Uploads files to CERN: `0` to `3`, each with its number.
    pub async fn upload(&self, set: &str) {
        let code = format!(
            "from rucio.client.uploadclient import UploadClient\nitems = []\nfor n in range(4):\n    \
             open(f'{set}.{{n}}', 'w').write(f'{{n}}\\n')\n    \
             items.append({{'path': f'{set}.{{n}}', 'rse': 'CERN', 'did_scope': 'user.mock', 'dataset_scope': 'user.mock', \
             'dataset_name': '{set}'}})\nclient = UploadClient(c)\nclient.tracing = False\nout = client.upload(items)"
        );
        assert_eq!(self.python(&code).await, 0);
    }

    /// Replaces the data of all nodes with a backup.
    async fn restore(&mut self, backup: &Path) {
        let nodes = 1..=self.cluster.nodes.addrs().len() as u32;
        for node in nodes.clone() {
            self.cluster.nodes.stop_node(node).await.unwrap();
            std::fs::remove_dir_all(self.cluster.nodes.data(node)).unwrap();
            assert_eq!(restore(backup, &self.cluster.nodes.config(node)).await.code, Some(0));
        }
        for node in nodes {
            self.cluster.nodes.start_node(node).unwrap();
        }
        self.cluster.nodes.wait_ready().await.unwrap();
        super::knows_the_queue(&self.cluster).await;
    }

    /// The names of the files in a container, and whether its datasets are open.
    async fn content(&self, container: &str) -> (Vec<String>, Value) {
        let code = format!(
            "files = sorted(f['name'] for f in c.list_files('user.mock', '{container}'))\n\
             out = [files, [c.get_did('user.mock', d['name'])['open'] for d in c.list_content('user.mock', '{container}')]]"
        );
        let out = self.python(&code).await;
        let names = out[0].as_array().unwrap().iter().map(|name| name.as_str().unwrap().to_owned());
        (names.collect(), out[1].clone())
    }
}

async fn task_status(address: &str, id: u64) -> Value {
    get(address, &format!("/api/v1/task/get_detailed_info?task_id={id}")).await.json()["data"].clone()
}

fn read(folder: &Path, name: &str) -> Option<String> {
    std::fs::read_dir(folder).ok()?.flatten().find_map(|entry| match entry.path() {
        path if path.is_dir() => read(&path, name),
        path => (path.file_name()? == name).then(|| std::fs::read_to_string(path).unwrap()),
    })
}

#[needs(rucio, panda, root, time)]
#[tokio::test]
async fn prun_reads_writes_and_merges_datasets() {
    let (grid, venv) = (Grid::start().await, Venv::make().await);
    grid.upload("user.mock.run7").await;
    grid.upload("user.mock.noise").await;
    let addresses = grid.cluster.nodes.panda_addrs();
    let command = "cat $(echo %IN,%NOISE | tr , ' ') > out.txt";
    let noise = ["--secondaryDSs", "NOISE:1:user.mock.noise"];
    let more =
        [&noise[..], &["--inDS", "user.mock.run7", "--nFilesPerJob", "2", "--noBuild", "--mergeOutput"]].concat();
    let task = venv.prun(&addresses[0], "user.mock.sums", command, &more).await;
    assert_eq!(grid.cluster.job(task + 1).await.near, ["CERN"], "the jobs go where the files are");
    offered(&addresses, &["Q_CERN"], 2).await;
    let arguments = || Arguments::with_rucio(&addresses[1], ("Q_CERN", "CERN"), (grid.port, grid.env()));
    let pilots = [start(arguments(), &grid.cluster).await, start(arguments(), &grid.cluster).await];
    for job in [task + 1, task + 2] {
        pilots[0].ends(&grid.cluster, job, &["finished"]).await;
    }
    // A pilot that has finished its job asks once more, and may get the merge job before the next pilot does.
    let merge = eventually("the merge job exists", async || {
        let steps = grid.cluster.task(task).await.steps;
        steps.iter().find(|step| step.step == "merge" && step.jobs > 0).map(|step| step.first_job_id)
    })
    .await;
    let merger = start(arguments(), &grid.cluster).await;
    merger.ends(&grid.cluster, merge, &["finished"]).await;
    until("the task is done", async || task_status(&addresses[2], task).await["status"] == "done").await;
    let name = format!("user.mock.{task}._000001.out.txt");
    let (names, open) = grid.content("user.mock.sums_out.txt").await;
    // The merging begins anew, under another name, if a node is slow to prepare it.
    assert!(names.len() == 1 && names[0].starts_with(&name) && open == json!([false]), "{names:?} {open}");
    assert_eq!(read(&grid.folder.path().join("rucio/CERN"), &names[0]).unwrap(), "0\n1\n0\n2\n3\n1\n");
    let code = format!(
        "out = [[c.get_metadata('user.mock', name)['expired_at'] is not None, [r['rse_expression'] for r in c.list_did_rules('user.mock', name)]] \
         for name in ('user.mock.sums_out.txt.{task}', 'user.mock.sums_out.txt.unmerged.{task}')]"
    );
    assert_eq!(
        grid.python(&code).await,
        json!([[false, ["CERN"]], [true, ["CERN"]]]),
        "only the unmerged files expire"
    );
    let path = format!("/api/v1/task/get_datasets_and_files?task_id={task}&dataset_types=output");
    assert_eq!(get(&addresses[0], &path).await.json()["data"][0]["files"][0]["lfn"], names[0]);
    let moso = async |line: &[&str]| run(crate::web::moso(&grid.cluster).args(line).envs(grid.env())).await;
    let copies = grid.folder.path().join("copies");
    assert_eq!(moso(&["data", "get", &task.to_string(), copies.to_str().unwrap(), "--json"]).await.json()["files"], 1);
    assert_eq!(read(&copies, &names[0]).unwrap(), "0\n1\n0\n2\n3\n1\n");
    let log = moso(&["logs", &(task + 1).to_string()]).await;
    assert!(log.stderr.contains("the log archive is rucio:") && !log.stderr.contains("showing only"), "{log:?}");
}

#[needs(rucio)]
#[tokio::test]
async fn a_task_waits_for_its_offline_site_and_for_the_copy_of_a_stray_output() {
    use moso_client::proto::object::{Queue, QueueState};
    let grid = Grid::start().await;
    let address = &grid.cluster.nodes.panda_addrs()[0];
    let queue = |state| Queue { state, tags: vec!["rse:CERN".into()], ..super::pilots() };
    grid.cluster.queue_with("DOWN", queue(QueueState::Offline)).await;
    let output = json!({"type": "template", "param_type": "output", "value": "${SN}.txt", "dataset": "user.mock.far",
        "container": "user.me.all/", "token": "dst:BNL"});
    let task = json!({"taskName": "user.mock.far", "userName": "mock", "site": "DOWN", "noInput": true, "jobParameters": [output]});
    let reply = post(address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json();
    let task = reply["data"].as_u64().unwrap_or_else(|| panic!("{reply}"));
    grid.cluster.queue_with("DOWN", queue(QueueState::Online)).await;
    let job = acquired_at(address, "DOWN").await;
    assert_eq!(job["ddmEndPointOut"], "BNL");
    let file = json!({"000001.txt": {"guid": "", "fsize": 5, "adler32": "0123abcd", "endpoint": "CERN"}});
    update(address, &job, json!({"job_status": "finished", "job_output_report": file.to_string()})).await;
    let copy = "000001.txt from CERN to BNL";
    until("the task names the copy that it waits for", async || {
        let shown = task_status(address, task).await;
        shown["status"] == "running" && shown["errorDialog"].to_string().contains(copy)
    })
    .await;
    grid.cluster.set("transfer_wait_s", 1).await;
    let ended = grid.cluster.ended_task(task).await;
    assert!(ended.state == "finished" && ended.verdict.contains(&format!("has not copied {copy}")), "{ended:?}");
    grid.cluster.set("transfer_wait_s", 3_600).await;
    assert_eq!(post(address, "/api/v1/task/retry", &json!({ "task_id": task })).await.json()["success"], true);
    until("the task waits again", async || grid.cluster.task(task).await.verdict.contains("waiting for Rucio")).await;
    grid.python(COPY_TO_BNL).await;
    assert_eq!(grid.cluster.ended_task(task).await.state, "done");
    let rules =
        "out = [[r['rse_expression'], r['expires_at']] for r in c.list_did_rules('user.mock', 'user.mock.far')]";
    assert_eq!(grid.python(rules).await, json!([["BNL", null]]));
    let datasets = "out = [d['name'] for d in c.list_content('user.me', 'user.me.all')]";
    assert_eq!(grid.python(datasets).await, json!(["user.mock.far"]));
}

fn parameters(name: &str, input: &str) -> Value {
    json!({"task_parameters": {"taskName": name, "userName": "mock", "uniqueTaskName": true, "nFilesPerJob": 2, "jobParameters": [
        {"type": "template", "param_type": "input", "value": "-i \"${IN/T}\"", "dataset": input},
        {"type": "template", "param_type": "output", "value": "${SN}.txt", "dataset": format!("{name}_x/"), "destination": "BNL"}]}})
}

#[needs(rucio)]
#[tokio::test]
async fn an_outage_of_rucio_delays_the_end_of_a_task() {
    let grid = Grid::start().await;
    grid.upload("user.mock.in").await;
    let addresses = grid.cluster.nodes.panda_addrs();
    let submit = async |name: &str, input: &str| {
        post(&addresses[0], "/api/v1/task/submit", &parameters(name, input)).await.json()
    };
    for (input, word) in [("user.mock.none", "user.mock.none"), ("nobody.knows", "nobody.knows")] {
        let refused = submit("user.mock.x", input).await;
        assert!(refused["success"] == false && refused["message"].as_str().unwrap().contains(word), "{refused}");
    }
    let mut nowhere = parameters("user.mock.x", "user.mock.in");
    nowhere["task_parameters"]["destination"] = "NOWHERE".into();
    let refused = post(&addresses[0], "/api/v1/task/submit", &nowhere).await.json();
    assert!(refused["message"].as_str().unwrap().contains("no writable storage element NOWHERE"), "{refused}");
    let report = json!({"x": {"guid": "g", "fsize": 1}}).to_string();
    let unknown =
        json!({"job_id": 1_u64 << 40, "attempt_nr": 1, "job_status": "finished", "job_output_report": report});
    let told = post(&addresses[0], "/api/v1/pilot/update_job", &unknown).await.json();
    assert_eq!(told["data"]["command"], "tobekilled", "{told}");
    let accepted = submit("user.mock.late", "user.mock.i*").await;
    let task = accepted["data"].as_u64().unwrap_or_else(|| panic!("{accepted}"));
    let known = submit("user.mock.late", "user.mock.i*").await;
    assert_eq!(known["data"], 3, "the same submission is known, although Rucio lists the files: {known}");
    for number in 1..=2 {
        let job = acquired_at(&addresses[number], "Q_CERN").await;
        assert!(job["ddmEndPointIn"] == "CERN,CERN" && job["fsize"] == "2,2", "{job}");
        if number == 2 {
            grid.rucio.signal(Signal::SIGSTOP);
        }
        let name = job["outFiles"].as_str().unwrap();
        // As pilot 3.7 reports a file: without a GUID, and without its storage.
        let file = json!({name: {"guid": "", "fsize": 5, "adler32": "0123abcd", "surl": "x"}});
        let ended = json!({"job_status": "finished", "job_output_report": file.to_string()});
        update(&addresses[0], &job, ended).await;
    }
    assert_eq!(grid.cluster.task(task).await.state, "running");
    assert_eq!(task_status(&addresses[2], task).await["status"], "running", "an output is not registered");
    let mut grid = grid;
    grid.cluster.kill_and_restart(1).await;
    grid.rucio.signal(Signal::SIGCONT);
    until("the task is done", async || task_status(&addresses[2], task).await["status"] == "done").await;
    let names = ["000001.txt", "000002.txt"].map(str::to_owned).to_vec();
    assert_eq!(grid.content("user.mock.late_x").await, (names, json!([false])));
    let code = "out = [list(f['rses']) for f in c.list_replicas([{'scope': 'user.mock', 'name': 'user.mock.late_x'}])]";
    assert_eq!(grid.python(code).await, json!([["BNL"], ["BNL"]]), "the files are where the task wanted them");
}

#[needs(rucio)]
#[tokio::test]
async fn an_output_that_rucio_refuses_holds_up_no_other() {
    let grid = Grid::start().await;
    grid.upload("user.mock.in").await;
    let address = &grid.cluster.nodes.panda_addrs()[0];
    let accepted = post(address, "/api/v1/task/submit", &parameters("user.mock.part", "user.mock.in")).await.json();
    let task = accepted["data"].as_u64().unwrap_or_else(|| panic!("{accepted}"));
    for storage in ["NEW", "BNL"] {
        let job = acquired_at(address, "Q_CERN").await;
        let file = json!({job["outFiles"].as_str().unwrap(): {"guid": "", "fsize": 5, "adler32": "0123abcd", "endpoint": storage}});
        update(address, &job, json!({"job_status": "finished", "job_output_report": file.to_string()})).await;
    }
    let ended = grid.cluster.ended_task(task).await;
    assert!(ended.state == "finished" && !ended.succeeded && ended.verdict.contains("NEW"), "{ended:?}");
    assert_eq!(grid.content("user.mock.part_x").await, (vec!["000002.txt".to_owned()], json!([false])));

    let protocol = "{'scheme': 'mock', 'hostname': 'localhost', 'port': 0, 'prefix': '/', 'impl': 'rucio.rse.protocols.mock.Default', \
                    'domains': {d: {'read': 1, 'write': 1, 'delete': 1} for d in ('lan', 'wan')}}";
    grid.python(&format!(
        "c.add_rse('NEW')\nc.set_local_account_limit('root', 'NEW', -1)\nout = c.add_protocol('NEW', {protocol})"
    ))
    .await;
    assert_eq!(post(address, "/api/v1/task/retry", &json!({ "task_id": task })).await.json()["success"], true);
    until("the output is registered", async || grid.cluster.task(task).await.verdict.contains("from NEW to BNL")).await;
    grid.python(COPY_TO_BNL).await;
    assert_eq!(grid.cluster.ended_task(task).await.state, "done");
    assert_eq!(grid.content("user.mock.part_x").await.0, ["000001.txt", "000002.txt"]);
}

#[needs(rucio)]
#[tokio::test]
async fn two_tasks_cannot_share_an_output() {
    let grid = Grid::start().await;
    let address = &grid.cluster.nodes.panda_addrs()[0];
    let submit = async |user: &str, site: &str| {
        let name = format!("user.mock.{user}.{site}/");
        let output = json!({"type": "template", "param_type": "output", "value": "${SN}.txt", "dataset": name});
        let task =
            json!({"taskName": name, "userName": user, "site": site, "noInput": true, "jobParameters": [output]});
        post(address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json()
    };
    let first = submit("ann", "Q_CERN").await;
    for user in ["ann", "bob"] {
        let refused = submit(user, "Q_BNL").await.to_string();
        assert!(refused.contains(&format!("task {} also writes", first["data"])), "{refused}");
    }
    let file = json!({"000001.txt": {"guid": "", "fsize": 5, "adler32": "0123abcd"}}).to_string();
    let job = acquired_at(address, "Q_CERN").await;
    update(address, &job, json!({"job_status": "finished", "job_output_report": file})).await;
    assert_eq!(grid.cluster.ended_task(first["data"].as_u64().unwrap()).await.state, "done");
    let refused = submit("ann", "Q_BNL").await.to_string();
    assert!(refused.contains("user.mock:000001.txt already exists"), "{refused}");

    // A name that is taken after the submission is found at registration.
    let output = json!({"type": "template", "param_type": "output", "value": "late.txt", "dataset": "user.mock.late/"});
    let task =
        json!({"taskName": "late", "userName": "bob", "site": "Q_BNL", "noInput": true, "jobParameters": [output]});
    let late = post(address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json();
    grid.python("out = c.add_replica('CERN', 'user.mock', 'late.txt', 5, '0123abcd', meta={'guid': 'a' * 32})").await;
    let report = json!({"job_status": "finished", "job_output_report": file.replace("000001", "late")});
    update(address, &acquired_at(address, "Q_BNL").await, report).await;
    let ended = grid.cluster.ended_task(late["data"].as_u64().unwrap()).await;
    assert!(ended.state == "finished" && ended.verdict.contains("to another file"), "{ended:?}");
    assert_eq!(grid.content("user.mock.late").await, (Vec::new(), json!([])));
}

#[needs(rucio)]
#[tokio::test]
async fn no_retry_overwrites_the_output_of_another_task() {
    let grid = Grid::start().await;
    let address = &grid.cluster.nodes.panda_addrs()[0];
    let output = json!({"type": "template", "param_type": "output", "value": "${SN}.txt", "dataset": "user.mock.no/"});
    let task = json!({"taskName": "user.mock.no", "userName": "mock", "site": "Q_CERN", "noInput": true,
        "nJobs": 1, "maxAttempt": 1, "jobParameters": [output]});
    let reply = post(address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json();
    let task = reply["data"].as_u64().unwrap_or_else(|| panic!("{reply}"));
    update(address, &acquired_at(address, "Q_CERN").await, json!({"job_status": "failed"})).await;
    grid.cluster.ended_task(task).await;
    grid.python("out = c.add_replica('CERN', 'user.mock', '000001.txt', 5, '0123abcd')").await;
    let said = post(address, "/api/v1/task/retry", &json!({ "task_id": task })).await.json();
    assert!(said["message"].as_str().unwrap().contains("another task has written"), "{said}");
    moso(&grid.cluster.nodes.addrs()[0], &["retry", &task.to_string()]).await.refused(&["another task has written"]);
    assert_eq!(grid.cluster.task(task).await.state, "failed");
}

#[needs(rucio)]
#[tokio::test]
async fn a_restored_task_replaces_the_outputs_that_were_registered_after_the_backup() {
    let mut grid = Grid::start().await;
    let address = &grid.cluster.nodes.panda_addrs()[0];
    let output = json!({"type": "template", "param_type": "output", "value": "${SN}.txt", "dataset": "user.mock.re/"});
    let task = json!({"taskName": "user.mock.re", "userName": "mock", "site": "Q_CERN", "noInput": true,
        "nEvents": 3, "nEventsPerJob": 1, "maxAttempt": 1, "skipScout": true, "jobParameters": [output]});
    let reply = post(address, "/api/v1/task/submit", &json!({ "task_parameters": task })).await.json();
    let task = reply["data"].as_u64().unwrap_or_else(|| panic!("{reply}"));
    let write = async |bytes: u32| {
        let job = acquired_at(address, "Q_CERN").await;
        let name = job["outFiles"].as_str().unwrap();
        let file = json!({name: {"guid": "", "fsize": bytes, "adler32": "0123abcd"}});
        update(address, &job, json!({"job_status": "finished", "job_output_report": file.to_string()})).await;
        name.to_owned()
    };
    let (kept, backup) = (write(1).await, grid.folder.path().join("backup"));
    moso(&grid.cluster.nodes.addrs()[0], &["backup", "create", backup.to_str().unwrap()]).await.json();
    let lost = [write(2).await, write(2).await];
    assert_eq!(grid.cluster.ended_task(task).await.state, "done");
    let closed_with = |mut names: [&str; 3]| {
        names.sort_unstable();
        (names.map(str::to_owned).to_vec(), json!([false]))
    };

    grid.restore(&backup).await;
    let (repeated, failing) = (write(3).await, acquired_at(address, "Q_CERN").await);
    update(address, &failing, json!({"job_status": "failed", "pilot_error_code": 1305})).await;
    let only_copy = lost.iter().find(|name| !repeated.starts_with(name.as_str())).unwrap();
    let ended = grid.cluster.ended_task(task).await;
    assert!(ended.state == "finished" && ended.verdict.contains(only_copy.as_str()), "{ended:?}");
    assert_eq!(grid.content("user.mock.re").await, closed_with([&kept, &repeated, only_copy]));

    assert_eq!(post(address, "/api/v1/task/retry", &json!({ "task_id": task })).await.json()["success"], true);
    let retried = write(4).await;
    let ended = grid.cluster.ended_task(task).await;
    assert_eq!(ended.state, "done", "{ended:?}");
    assert_eq!(grid.content("user.mock.re").await, closed_with([&kept, &repeated, &retried]));

    grid.restore(&backup).await;
    let (second, third) = (write(5).await, write(5).await);
    let ended = grid.cluster.ended_task(task).await;
    assert_eq!(ended.state, "done", "{ended:?}");
    assert_eq!(grid.content("user.mock.re").await, closed_with([&kept, &second, &third]));
}
