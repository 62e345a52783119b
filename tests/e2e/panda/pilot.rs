//! The real pilot. It ends every process of its user whose parent is process 1, so it runs in its own process
//! namespace.

mod mended;

use super::client::Venv;
use super::{checkout, configured, panda_cluster, pilots, programs};
use crate::common::http::{get, post};
use crate::common::{Cluster, nowhere, until};
use futures::FutureExt as _;
use moso_client::proto::object::kind;
use moso_client::v1::JobView;
use moso_needs::needs;
use serde_json::{Value, json};
use std::fs::File;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};

/// A pilot reports the end of a failed job two minutes late.
const DEADLINE: Duration = Duration::from_secs(600);
pub const START_PILOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../node/panda/start_pilot.py");
const INPUT: &str = "some input\n";

/// Which pilot a test runs.
#[derive(Clone, Copy, PartialEq)]
pub enum Version {
    /// The package `panda-pilot`, started by `start_pilot.py`. It makes the old calls, with curl.
    Package,
    /// A checkout of a newer pilot, unmodified. It sends JSON.
    Newer,
}

impl Version {
    pub async fn tree(self) -> PathBuf {
        match self {
            Version::Package => programs().await.join("pilot"),
            Version::Newer => checkout("MOSO_PILOT"),
        }
    }
}

/// A running pilot, killed when dropped.
pub struct Pilot {
    process: Child,
    folder: TempDir,
}

/// Arguments for a pilot.
pub struct Arguments<'a> {
    version: Version,
    address: String,
    queue: &'a str,
    /// Name of the storage for outputs.
    storage: String,
    /// Address of Rucio's server.
    rucio: String,
    env: Vec<(&'static str, String)>,
    /// Number of jobs, and of requests for a job that may fail.
    jobs: u32,
    /// Use a bearer token instead of a certificate.
    token: bool,
    more: Vec<String>,
}

impl Arguments<'_> {
    fn of<'a>(address: &str, queue: &'a str) -> Arguments<'a> {
        Arguments {
            version: Version::Package,
            address: address.to_owned(),
            queue,
            storage: format!("{queue}_DATADISK"),
            rucio: format!("http://{}", nowhere()),
            env: Vec::new(),
            jobs: 1,
            token: true,
            more: Vec::new(),
        }
    }

    /// Arguments for a pilot that moves files by this Rucio server.
    pub fn with_rucio<'a>(
        address: &str,
        (queue, rse): (&'a str, &str),
        (port, env): (u16, Vec<(&'static str, String)>),
    ) -> Arguments<'a> {
        let rucio = format!("http://127.0.0.1:{port}");
        Arguments { storage: rse.to_owned(), rucio, env, ..Arguments::of(address, queue) }
    }
}

/// The pilot's default configuration, with short heartbeats and without outside hosts.
pub fn configuration(tree: &Path, folder: &Path, server: &str) -> String {
    let text = std::fs::read_to_string(tree.join("pilot/util/default.cfg")).unwrap();
    let folder = folder.display();
    let queue_data = format!("{server}/cache/schedconfig/{{pandaqueue}}.all.json");
    let (queues, storages) = (format!("{folder}/{{pandaqueue}}.schedconf.json"), format!("{folder}/ddm.json"));
    let nowhere = format!("http://{}", nowhere());
    let log = format!("logstash;{nowhere}");
    let values = [
        ("pandaserver", server),
        ("iddsserver", server),
        ("rtlogging", &log),
        ("heartbeat", "10"),
        ("debug_heartbeat", "10"),
        ("update_sleep", "5"),
        ("queuedata_url", &queue_data),
        ("queues_url", &queues),
        ("storages_url", &storages),
        ("url", &nowhere),
        ("host", &nowhere),
    ];
    configured(&text, &values)
}

/// The storage for outputs. The pilot's `mv` does not really write there.
pub fn storage(queue: &str, name: &str) -> Value {
    let protocol = json!([{"endpoint": "file://localhost", "path": "/tmp/nowhere/", "flavour": "file", "id": 1}]);
    json!({name: {
        "name": name, "site": queue, "state": "ACTIVE", "type": "DATADISK", "token": "X", "is_deterministic": true,
        "id": 1, "resource": {}, "rprotocols": {},
        "arprotocols": {"read_lan": protocol, "read_wan": protocol, "write_lan": protocol, "write_wan": protocol},
    }})
}

/// The pilot does not start without a credential, although the server does not check it.
async fn credential(folder: &Path, token: bool, command: &mut Command) {
    if token {
        // Claims: {"name": "pilot"}.
        std::fs::write(folder.join("panda_token"), "e30.eyJuYW1lIjoicGlsb3QifQ.x").unwrap();
        command.env("PANDA_AUTH_DIR", format!("{}/", folder.display()));
        command.env("PANDA_AUTH_ORIGIN", "mock.pilot").env("PANDA_AUTH_TOKEN", "panda_token");
        return;
    }
    let (key, certificate) = (folder.join("key.pem"), folder.join("cert.pem"));
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=pilot"]);
    let made = openssl.arg("-keyout").arg(&key).arg("-out").arg(&certificate).output().await.unwrap();
    assert!(made.status.success(), "{made:?}");
    let read = |path: &Path| std::fs::read_to_string(path).unwrap();
    std::fs::write(folder.join("x509up"), read(&certificate) + &read(&key)).unwrap();
    command.env("X509_USER_PROXY", folder.join("x509up"));
}

pub async fn start(arguments: Arguments<'_>, cluster: &Cluster) -> Pilot {
    let (programs, tree) = (programs().await, arguments.version.tree().await);
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path();
    let Arguments { version, address, queue, storage: storage_name, rucio, env, jobs, token, more } = arguments;
    std::fs::create_dir_all(at.join("run/w")).unwrap();
    std::fs::write(at.join("run/input.txt"), INPUT).unwrap();
    let configuration = configuration(&tree, at, &format!("http://{address}"));
    let configuration = configuration.replace(&format!("\nhost = http://{}", nowhere()), &format!("\nhost = {rucio}"));
    std::fs::write(at.join("pilot.cfg"), configuration).unwrap();
    std::fs::write(at.join("ddm.json"), storage(queue, &storage_name).to_string()).unwrap();
    let data = get(&address, &format!("/cache/schedconfig/{queue}.all.json")).await.json();
    std::fs::write(at.join(format!("{queue}.schedconf.json")), json!({ queue: data }).to_string()).unwrap();
    let (host, port) = address.rsplit_once(':').unwrap();
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--mount-proc", "--kill-child"]);
    command.arg(programs.join("venv/bin/python"));
    match version {
        Version::Package => command.arg(START_PILOT).arg(&tree),
        Version::Newer => command.arg(tree.join("pilot.py")).args(["-b", "-y"]),
    };
    command.args(["--pilot-user", "generic", "-q", queue, "-j", "user", "-i", "PR", "-w", "generic"]);
    command.args(["--url", &format!("http://{host}"), "-p", port]).arg("-a").arg(at.join("run/w"));
    command.args(["--queuedata-url", &format!("http://{address}/cache/schedconfig/{{pandaqueue}}.all.json")]);
    command.arg("--storagedata-url").arg(at.join("ddm.json"));
    let base_urls = [&[address.clone()][..], &cluster.nodes.panda_addrs()].concat();
    let base_urls: Vec<String> = base_urls.iter().map(|host| format!("http://{host}")).collect();
    command.args(["--baseurls", &base_urls.join(","), "-t", "--use-https", "False"]);
    command.args(["--use-rucio-traces", "False", "--allow-same-user", "False", "--cleanup", "False"]);
    let jobs = jobs.to_string();
    command.args(["-v", &jobs, "-x", &jobs, "-l", "380", "-d"]).args(more);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", at);
    command.env("GTAG", "http://127.0.0.1/batchlog").env("HARVESTER_PILOT_CONFIG", at.join("pilot.cfg"));
    command.env("NO_CVMFS_OK", "1").env("PILOT_NOKILL", "1").envs(env);
    credential(at, token, &mut command).await;
    let log = File::create(at.join("log")).unwrap();
    command.current_dir(&tree).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).kill_on_drop(true);
    Pilot { process: command.spawn().unwrap(), folder }
}

impl Pilot {
    fn said(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.folder.path().join("log")).unwrap()).into_owned()
    }

    /// Waits until a job is in one of these states, and fails if it ends otherwise. The pilot itself goes on for a
    /// minute.
    pub async fn ends(&self, cluster: &Cluster, id: u64, states: &[&str]) -> JobView {
        let started = Instant::now();
        loop {
            let job = cluster.job(id).await;
            if states.contains(&job.state.as_str()) {
                return job;
            }
            if job.ended_ms > 0 || started.elapsed() > DEADLINE {
                let said = self.said();
                let tail = said.lines().rev().filter(|l| l.contains("ERROR") || l.contains("FATAL")).take(20);
                panic!("not {states:?}: {job:?}\n{}", tail.collect::<Vec<_>>().join("\n"));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Creates a queue, and waits until all nodes know it.
async fn queue(cluster: &Cluster, name: &str) {
    cluster.queue_with(name, pilots()).await;
    for address in cluster.nodes.panda_addrs() {
        let path = format!("/cache/schedconfig/{name}.all.json");
        until("every node knows the queue", async || get(&address, &path).await.code == 200).await;
    }
}

/// Submits a job that runs a command with bash, and waits until every node offers it.
async fn submit(cluster: &Cluster, queue: &str, command: &str, files: &[Value]) -> u64 {
    let address = &cluster.nodes.panda_addrs()[0];
    let quoted: String = form_urlencoded::byte_serialize(command.as_bytes()).collect();
    let outputs = files.iter().filter(|file| file["type"] == "output").map(|file| file["lfn"].as_str().unwrap());
    let outputs: Vec<String> = outputs.map(|lfn| format!("'{lfn}': '{lfn}'")).collect();
    let inputs: Vec<&str> = files.iter().filter(|f| f["type"] == "input").map(|f| f["lfn"].as_str().unwrap()).collect();
    let storage = format!("{queue}_DATADISK");
    let mut all = vec![json!({"lfn": "log.tgz", "type": "log", "GUID": "11111111-1111-4111-8111-111111111112",
        "scope": "user.me", "dataset": "user.me.x", "destinationDBlock": "user.me.x", "destinationSE": storage})];
    for file in files {
        let mut file = file.clone();
        for (key, value) in [
            ("scope", "user.me"),
            ("dataset", "user.me.x"),
            ("destinationDBlock", "user.me.x"),
            ("destinationSE", &storage),
        ] {
            file[key] = value.into();
        }
        all.push(file);
    }
    let job = json!({
        "transformation": format!("http://{address}/trf/user/runGen-00-00-02"), "jobName": "test", "jobDefinitionID": 1,
        "jobParameters": format!("-j \"\" -r . -i \"{}\" -o \"{{{}}}\" -p \"{}\"", inputs.join(","), outputs.join(", "),
            quoted.replace('+', "%20")),
        "computingSite": queue, "prodSourceLabel": "user", "currentPriority": 1000, "maxAttempt": 1, "prodUserName": "me",
        "destinationDBlock": "user.me.x", "Files": all,
    });
    let reply = post(address, "/api/v1/job/submit", &json!({ "jobs": json!([job]).to_string() })).await.json();
    let id = reply["data"][0][0].as_u64().unwrap_or_else(|| panic!("{reply}"));
    offered(&cluster.nodes.panda_addrs(), &[queue], 1).await;
    id
}

/// How many jobs of these queues a node offers.
async fn offers(address: &str, queues: &[&str]) -> u64 {
    let sites = get(address, "/api/v1/statistics/active_job_stats_by_site").await.json()["data"].clone();
    queues.iter().filter_map(|queue| sites[queue]["activated"].as_u64()).sum()
}

/// Waits until each of these nodes offers this many jobs of the queues.
pub async fn offered(addresses: &[String], queues: &[&str], jobs: u64) {
    for address in addresses {
        until("the jobs are offered", async || offers(address, queues).await >= jobs).await;
    }
    // Nodes hear of new jobs within 100 ms. A pilot that finds no job sleeps for minutes.
    tokio::time::sleep(Duration::from_millis(500)).await;
}

fn output(lfn: &str) -> Value {
    json!({"lfn": lfn, "type": "output"})
}

fn report(job: &JobView) -> Value {
    serde_json::from_slice(&job.details).unwrap_or_default()
}

/// Runs a pilot on a queue of its own with one job, which must end in this state.
async fn run(cluster: &Cluster, arguments: Arguments<'_>, command: &str, files: &[Value], state: &str) -> JobView {
    queue(cluster, arguments.queue).await;
    let id = submit(cluster, arguments.queue, command, files).await;
    start(arguments, cluster).await.ends(cluster, id, &[state]).await
}

async fn no_job(cluster: &Cluster, version: Version) {
    queue(cluster, "P_NONE").await;
    let arguments = Arguments { version, token: false, ..Arguments::of(&cluster.nodes.panda_addrs()[0], "P_NONE") };
    let mut pilot = start(arguments, cluster).await;
    tokio::time::timeout(DEADLINE, pilot.process.wait()).await.expect("the pilot ends").unwrap();
    assert!(pilot.said().contains("pilot has finished (exit code=0"), "{}", pilot.said());
}

async fn finished(cluster: &Cluster, version: Version) {
    let arguments = Arguments { version, token: false, ..Arguments::of(&cluster.nodes.panda_addrs()[1], "P_DONE") };
    let command = "echo hello; sleep 2; echo done > out.txt";
    let job = run(cluster, arguments, command, &[output("out.txt")], "finished").await;
    let report = report(&job);
    assert_eq!(report["job_output_report"]["out.txt"]["fsize"], 5, "{report}");
    assert!(report["pilot_id"].as_str().unwrap().contains("|PR|"), "{report}");
    assert_eq!(crate::common::logged(&job), ["defined", "activated", "sent", "running", "finished"]);
}

async fn failed(cluster: &Cluster, version: Version) {
    let arguments = Arguments { version, ..Arguments::of(&cluster.nodes.panda_addrs()[2], "P_FAIL") };
    let job = run(cluster, arguments, "echo going to fail; exit 3", &[], "failed").await;
    assert_eq!((job.exit_code, job.attempt), (3, 1), "{job:?}");
    assert!(job.errors.iter().any(|error| error.source == "pilot" && error.code > 0), "{:?}", job.errors);
}

async fn killed(cluster: &Cluster, version: Version) {
    queue(cluster, "P_KILL").await;
    let id = submit(cluster, "P_KILL", "sleep 300", &[]).await;
    let addresses = cluster.nodes.panda_addrs();
    let pilot = start(Arguments { version, ..Arguments::of(&addresses[0], "P_KILL") }, cluster).await;
    cluster.job_in(id, "running").await;
    let killed = post(&addresses[1], "/api/v1/job/kill", &json!({ "job_ids": [id] })).await.json();
    assert_eq!(killed["data"], json!([true]));
    let job = pilot.ends(cluster, id, &["cancelled"]).await;
    assert!(job.errors.iter().any(|error| error.code == 1144), "{:?}", job.errors);
}

async fn debugged(cluster: &Cluster, version: Version) {
    queue(cluster, "P_DEBUG").await;
    let id = submit(cluster, "P_DEBUG", "sleep 600", &[]).await;
    let addresses = cluster.nodes.panda_addrs();
    let _pilot = start(Arguments { version, ..Arguments::of(&addresses[0], "P_DEBUG") }, cluster).await;
    cluster.job_in(id, "running").await;
    let asked = json!({"job_id": id, "command": "ls -l"});
    assert_eq!(post(&addresses[2], "/api/v1/job/set_command", &asked).await.json()["success"], true);
    until("the pilot reports the command's output", async || {
        let jobs = post(&addresses[1], "/api/v1/job/get_description", &json!({ "job_ids": [id] })).await.json();
        jobs["data"][0]["debugOutput"].as_str().is_some_and(|printed| printed.contains("pilotlog.txt"))
    })
    .await;
}

async fn with_input(cluster: &Cluster, version: Version) {
    let file = json!({"lfn": "input.txt", "type": "input", "fsize": INPUT.len(), "checksum": "ad:19dc040f",
        "GUID": "11111111-1111-4111-8111-111111111111"});
    let folder = tempfile::tempdir().unwrap();
    let input_folder = folder.path().join("below");
    std::fs::create_dir(&input_folder).unwrap();
    std::fs::write(folder.path().join("input.txt"), INPUT).unwrap();
    let more = vec!["--input-destination-dir".into(), input_folder.display().to_string()];
    let arguments = Arguments { version, more, ..Arguments::of(&cluster.nodes.panda_addrs()[1], "P_INPUT") };
    let command = "cat input.txt > copy.txt; cat copy.txt";
    let job = run(cluster, arguments, command, &[file, output("copy.txt")], "finished").await;
    assert_eq!(report(&job)["job_output_report"]["copy.txt"]["fsize"], INPUT.len(), "{:?}", report(&job));
}

async fn two_jobs(cluster: &Cluster, version: Version) {
    queue(cluster, "P_TWO").await;
    let ids = [submit(cluster, "P_TWO", "echo one", &[]).await, submit(cluster, "P_TWO", "echo two", &[]).await];
    let arguments = Arguments { version, jobs: 2, ..Arguments::of(&cluster.nodes.panda_addrs()[2], "P_TWO") };
    let pilot = start(arguments, cluster).await;
    for id in ids {
        pilot.ends(cluster, id, &["finished"]).await;
    }
}

/// A queue's data can tell a newer pilot to use curl, as the older one always does.
async fn with_curl(cluster: &Cluster, version: Version) {
    queue(cluster, "P_CURL").await;
    cluster.client.put_object(kind::PANDA_QUEUE, "P_CURL", &json!({"catchall": "curlgetjob"}), None).await.unwrap();
    let address = &cluster.nodes.panda_addrs()[0];
    until("the queue's data names curl", async || {
        let data = get(address, "/cache/schedconfig/P_CURL.all.json").await.json();
        data["catchall"] == "curlgetjob"
    })
    .await;
    let arguments = Arguments { version, token: false, ..Arguments::of(address, "P_CURL") };
    run(cluster, arguments, "echo by curl", &[], "finished").await;
}

async fn from_prun(cluster: &Cluster, version: Version) {
    let venv = Venv::make().await;
    queue(cluster, "P_PRUN").await;
    let addresses = cluster.nodes.panda_addrs();
    let command = "bash myscript.sh > out.txt; grep built out.txt";
    let more = ["--site", "P_PRUN", "--bexec", "echo echo built >> myscript.sh"];
    let task = venv.prun(&addresses[0], "user.mock.prun", command, &more).await;
    let ids = get(&addresses[1], &format!("/api/v1/task/get_job_ids?task_id={task}")).await.json()["data"].clone();
    let ids: Vec<u64> = ids.as_array().unwrap().iter().filter_map(Value::as_u64).collect();
    assert_eq!((ids.len(), ids[1]), (2, task + 1), "the build, and the job that waits for it");
    for id in ids {
        offered(&addresses, &["P_PRUN"], 1).await;
        start(Arguments { version, ..Arguments::of(&addresses[1], "P_PRUN") }, cluster)
            .await
            .ends(cluster, id, &["finished"])
            .await;
    }
    let shown = venv.run(&addresses[2], "pbook", &["show", &task.to_string()]).await;
    assert!(shown.stdout.contains("done") && shown.stdout.contains("100%"), "{shown:?}");
}

async fn runs_jobs(version: Version) {
    let cluster = panda_cluster().await;
    // Each case mostly waits, so all run at the same time. A failure does not stop the others.
    let mut runs: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> = vec![
        Box::pin(no_job(&cluster, version)),
        Box::pin(finished(&cluster, version)),
        Box::pin(failed(&cluster, version)),
        Box::pin(killed(&cluster, version)),
        Box::pin(debugged(&cluster, version)),
        Box::pin(with_input(&cluster, version)),
        Box::pin(two_jobs(&cluster, version)),
        Box::pin(from_prun(&cluster, version)),
    ];
    if version == Version::Newer {
        runs.push(Box::pin(with_curl(&cluster, version)));
    }
    let ends = futures::future::join_all(runs.into_iter().map(|run| AssertUnwindSafe(run).catch_unwind())).await;
    assert!(ends.iter().all(Result::is_ok), "the failures are printed above");
}

#[needs(panda, root, time)]
#[tokio::test]
async fn a_real_pilot_runs_jobs() {
    runs_jobs(Version::Package).await;
}

#[needs(panda, root, time, pilot3)]
#[tokio::test]
async fn a_newer_pilot_runs_jobs() {
    runs_jobs(Version::Newer).await;
}

/// A load balancer: each connection goes to the first node that accepts it. Also returns the number of the last one.
async fn balancer(nodes: Vec<String>) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let taken = Arc::new(AtomicUsize::new(0));
    let last = taken.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (nodes, last) = (nodes.clone(), last.clone());
            tokio::spawn(async move {
                for (number, node) in nodes.iter().enumerate() {
                    if let Ok(mut to) = TcpStream::connect(node).await {
                        last.store(number, Ordering::Relaxed);
                        let _ = copy_bidirectional(&mut stream, &mut to).await;
                        return;
                    }
                }
            });
        }
    });
    (address, taken)
}
