//! What the machine does to moso's programs: signals, closed terminals, limits, modes, and folders that vanish.

use crate::common::{Cluster, Program, eventually, program, refusal, run, task, until};
use crate::workers::{shell, waits_in, worker};
use moso_client::v1::NotifyRequest;
use moso_client::{Client, ClientOptions, Code, Submission};
use moso_local::{LocalCluster, LocalOptions};
use nix::sys::signal::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

fn one_node() -> LocalOptions {
    LocalOptions { nodes: 1, shards: 1, ..LocalOptions::default() }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

fn open_to_all(path: &Path) {
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

/// Waits for a line with these words in a log, and returns it.
async fn logged(log: &Path, words: &str) -> String {
    let line = || Some(fs::read_to_string(log).ok()?.lines().find(|line| line.contains(words))?.to_owned());
    eventually(words, async || line()).await
}

fn has_ended(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{}/stat", pid.trim())).map_or(true, |stat| stat.contains(") Z "))
}

#[tokio::test]
async fn sighup_takes_what_can_change_names_the_rest_and_ignores_an_invalid_file() {
    let mut cluster = Cluster::start_with(one_node()).await;
    cluster.queue("Q").await;
    let task_id = cluster.submit_array(task("Q"), 1).await.task_id;
    let client = cluster.client.clone();
    let notify = async |to: &str| client.notify(NotifyRequest { task_id, targets: vec![to.into()], stop: false }).await;
    assert_eq!(refusal(notify("ann@example.org").await).0, Code::Forbidden);
    let (file, log) = (cluster.nodes.config(1), cluster.nodes.log(1));
    let before = fs::read_to_string(&file).unwrap();
    let mail = format!("mail_server = 'smtp://ann:hush@{}'\nmail_from = 'moso@example.org'", crate::common::nowhere());

    fs::write(&file, format!("notify = '@example.org'\n{mail}\nblock_cache_mib = 32\n{before}")).unwrap();
    cluster.nodes.reload().unwrap();
    assert!(logged(&log, "reloaded the configuration").await.ends_with("changed=notify,mail_server,mail_from"));
    assert!(logged(&log, "only when the node is restarted").await.ends_with("keys=block_cache_mib"));
    notify("ann@example.org").await.unwrap();

    fs::write(&file, format!("notify = '@example.net'\n{mail}\nblock_cache_mib = 0\n{before}")).unwrap();
    cluster.nodes.reload().unwrap();
    assert!(logged(&log, "the old one stays in use").await.contains("block_cache_mib = 0"));
    assert_eq!(refusal(notify("bob@example.net").await).0, Code::Forbidden);
    notify("bob@example.org").await.unwrap();
    assert!(!fs::read_to_string(&log).unwrap().contains("hush"));
    cluster.nodes.check().unwrap();
}

#[tokio::test]
async fn a_worker_survives_sighup_and_drains_when_its_terminal_is_closed() {
    let cluster = Cluster::start_with(one_node()).await;
    cluster.queue("Q").await;
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    let signalled = worker(&cluster, "Q", "1");
    let job = cluster.submit_array(shell("Q", &waits_in(folder.path())), 1).await.first_job_id;
    until("the job runs", async || at("began-1").exists()).await;
    signalled.signal(Signal::SIGHUP);
    fs::write(at("go"), "").unwrap();
    assert_eq!(cluster.job_in(job, "finished").await.attempt, 1);
    cluster.job_in(cluster.submit_array(shell("Q", "true"), 1).await.first_job_id, "finished").await;
    signalled.signal(Signal::SIGTERM);
    assert_eq!(signalled.end().await.json()["finished"], 2);

    ["go", "began-1"].iter().for_each(|name| fs::remove_file(at(name)).unwrap());
    let mut script = Command::new("script");
    script.args(["-qc", r#"echo $$ > pid; exec "$PROGRAM" --connect "$NODE" worker --queue Q --slots 1"#, "/dev/null"]);
    script.current_dir(&folder).env("SHELL", "/bin/sh").env("PROGRAM", program("moso"));
    let terminal = Program::start(script.env("NODE", &cluster.nodes.addrs()[0]));
    let job = cluster.submit_array(shell("Q", &waits_in(folder.path())), 1).await.first_job_id;
    until("the job runs", async || at("began-1").exists()).await;
    terminal.signal(Signal::SIGKILL);
    terminal.end().await;
    fs::write(at("go"), "").unwrap();
    assert_eq!(cluster.job_in(job, "finished").await.attempt, 1);
    until("the worker has ended", async || has_ended(&fs::read_to_string(at("pid")).unwrap())).await;
}

#[tokio::test]
async fn folders_and_backups_are_private_also_those_of_earlier_versions() {
    let folder = tempfile::tempdir().unwrap();
    let (own, shared) = (folder.path().join("own"), folder.path().join("shared"));
    let mut cluster = Cluster::start_with(LocalOptions { data: Some(own.clone()), ..one_node() }).await;
    let (data, backup) = (cluster.nodes.data(1), folder.path().join("backup"));
    let parts = [data.clone(), data.join("log"), data.join("shards"), data.join("sandboxes")];
    assert!(parts.iter().chain([&own]).all(|path| mode(path) == 0o700));
    cluster.nodes.stop_node(1).await.unwrap();
    parts.iter().for_each(|path| open_to_all(path));
    cluster.nodes.restart(1).await.unwrap();
    assert!(parts.iter().all(|path| mode(path) == 0o700));

    fs::create_dir(&backup).unwrap();
    open_to_all(&backup);
    let mut create = Command::new(program("moso"));
    let made = run(create.args(["--connect", &cluster.nodes.addrs()[0], "backup", "create"]).arg(&backup)).await;
    assert_eq!(made.code, Some(0), "{made:?}");
    assert_eq!([".", "shard-1", "shard-1/CURRENT"].map(|name| mode(&backup.join(name))), [0o700, 0o700, 0o600]);
    let restored = folder.path().join("restored");
    fs::create_dir(&restored).unwrap();
    open_to_all(&restored);
    let mut restore = Command::new(program("moso-node"));
    restore.arg("restore").arg("--backup").arg(&backup).arg("--config").arg(cluster.nodes.config(1));
    let done = run(restore.arg("--data").arg(&restored)).await;
    assert_eq!((done.code, mode(&restored)), (Some(0), 0o700), "{done:?}");
    ["", "shard-0"].iter().for_each(|name| open_to_all(&backup.join(name)));
    let verified = run(Command::new(program("moso")).args(["backup", "verify"]).arg(&backup)).await;
    assert!(verified.code == Some(0) && verified.stderr.contains("chmod 700"), "{verified:?}");

    cluster.nodes.stop().await.unwrap();
    fs::create_dir_all(shared.join("photos")).unwrap();
    for (path, expected) in [(&own, 0o700), (&shared, 0o755)] {
        open_to_all(path);
        let nodes = LocalCluster::prepare(LocalOptions { data: Some(path.clone()), ..one_node() }).unwrap();
        assert_eq!([mode(path), mode(&nodes.data(1)), mode(&nodes.config(1))], [expected, 0o700, 0o600]);
    }
    assert_eq!(mode(LocalCluster::prepare(one_node()).unwrap().folder()), 0o700);
}

#[tokio::test]
async fn a_node_whose_folder_is_gone_acknowledges_nothing_and_says_why() {
    for (part, is_replaced, says) in
        [("", false, "has vanished"), ("", true, "was replaced"), ("shards", false, "shards")]
    {
        let mut cluster = Cluster::start_with(one_node()).await;
        cluster.queue("Q").await;
        cluster.submit_one(task("Q")).await;
        let options = ClientOptions { retry_budget: Duration::ZERO, ..ClientOptions::default() };
        let client = Client::connect_with(cluster.nodes.addrs(), options).await.unwrap();
        let (path, moved) = (cluster.nodes.data(1).join(part), cluster.nodes.folder().join("moved"));
        cluster.nodes.pause(1).unwrap();
        fs::rename(&path, &moved).unwrap();
        if is_replaced {
            assert_eq!(run(Command::new("cp").arg("-a").arg(&moved).arg(&path)).await.code, Some(0));
        }
        cluster.nodes.resume(1).unwrap();
        if part.is_empty() {
            client.submit(Submission::new(task("Q")).job("lost")).await.unwrap_err();
        }
        assert!(logged(&cluster.nodes.log(1), "cannot accept any more writes").await.contains(says));
        assert_eq!(eventually("the node ends", async || cluster.nodes.take_ended(1).unwrap()).await.code(), Some(3));
    }
}

#[tokio::test]
async fn too_few_open_files_are_said_at_the_start() {
    let nodes = LocalCluster::prepare(LocalOptions { shards: 16, ..one_node() }).unwrap();
    let start = |limit: u32, flag: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#"ulimit -n {limit}; exec "$0" --config "$1" {flag} 2> "$2""#)]);
        Program::start(shell.arg(program("moso-node")).arg(nodes.config(1)).arg(nodes.log(1)))
    };
    for (flag, code) in [("", 1), ("--check-config", 2)] {
        assert_eq!(start(128, flag).end().await.code, Some(code));
        assert!(logged(&nodes.log(1), "open files is 128, but 17 replicas need").await.contains("LimitNOFILE"));
    }
    assert_eq!(fs::read_dir(nodes.data(1)).unwrap().count(), 0, "a refused start creates nothing");

    let (_node, log) = (start(300, ""), nodes.log(1));
    assert!(logged(&log, "open files is 300").await.contains("WARN"));
    until("the node is ready", async || nodes.is_ready(1).await).await;
    let cluster = Cluster::of(nodes).await;
    until("open files are counted", async || cluster.metric(1, "moso_open_files").await > 150.0).await;
    assert_eq!(cluster.metric(1, "moso_open_files_limit").await, 300.0);
    let mut connections = Vec::new();
    until("the node says that files run short", async || {
        if connections.len() < 100 {
            connections.push(tokio::net::TcpStream::connect(&cluster.nodes.addrs()[0]).await.unwrap());
        }
        fs::read_to_string(&log).unwrap().contains("the limit on open files is nearly reached")
    })
    .await;
}
