//! The cluster with a script in place of the node program.

use super::*;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

/// Writes a program that receives the configuration's path as `$2`.
fn program(folder: &Path, script: &str) -> PathBuf {
    let path = folder.join("fake-node");
    let mut file = std::fs::File::create(&path).unwrap();
    write!(file, "#!/bin/sh\n{script}\n").unwrap();
    drop(file);
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    path
}

fn options(folder: &Path, script: &str) -> LocalOptions {
    LocalOptions { data: Some(folder.join("data")), binary: Some(program(folder, script)), ..LocalOptions::default() }
}

fn exists(pid: u32) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

#[tokio::test]
async fn a_node_that_dies_shows_its_log() {
    let folder = tempfile::tempdir().unwrap();
    let options = options(folder.path(), "echo \"bad disk at $2\" >&2; exit 3");
    let Err(error) = LocalCluster::start(options).await else {
        panic!("started");
    };
    let text = error.to_string();
    assert!(matches!(error, LocalError::Died { .. }), "{text}");
    assert!(text.contains("bad disk at") && text.contains("node-"), "{text}");
}

#[tokio::test]
async fn a_node_that_hangs_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let script = format!("echo $$ >> {}/pids; exec sleep 600", folder.path().display());
    let options = LocalOptions { ready_timeout: Duration::from_millis(300), ..options(folder.path(), &script) };
    let Err(error) = LocalCluster::start(options).await else {
        panic!("started");
    };
    assert!(matches!(error, LocalError::NotReady { .. }), "{error}");
    let pids = std::fs::read_to_string(folder.path().join("pids")).unwrap_or_default();
    assert!(pids.lines().all(|pid| !exists(pid.parse().unwrap())));
}

#[tokio::test]
async fn a_start_is_repeated_when_a_port_is_taken() {
    let folder = tempfile::tempdir().unwrap();
    let script = format!("echo run >> {}/runs; exit {}", folder.path().display(), moso_proto::health::EXIT_PORT_TAKEN);
    let options = LocalOptions { nodes: 1, ..options(folder.path(), &script) };
    assert!(LocalCluster::start(options).await.is_err());
    let runs = std::fs::read_to_string(folder.path().join("runs")).unwrap();
    assert_eq!(runs.lines().count(), STARTS_MAX as usize);
    assert!(!folder.path().join("data/cluster.toml").exists());
}

#[tokio::test]
async fn nodes_are_killed_stopped_paused_and_started_again() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = LocalCluster {
        ports: Ports::default(),
        processes: (0..3).map(|_| None).collect(),
        record: Record::new("test", 3, 6, 3, false, &mut Ports::default()).unwrap(),
        options: LocalOptions::default(),
        credentials: None,
        binary: program(folder.path(), "trap 'exit 0' TERM; while :; do sleep 0.01; done"),
        folder: folder.path().to_owned(),
        is_new: true,
        _temporary: None,
    };
    for node in 1..=3 {
        cluster.start_node(node).unwrap();
    }
    let first = cluster.pid(1).unwrap();
    cluster.kill(1).unwrap();
    assert!(!exists(first) && cluster.pid(1).is_none());
    assert!(matches!(cluster.kill(1), Err(LocalError::NoNode(1))));
    assert!(matches!(cluster.pause(4), Err(LocalError::NoNode(4))));
    cluster.start_node(1).unwrap();
    let (again, second, third) = (cluster.pid(1).unwrap(), cluster.pid(2).unwrap(), cluster.pid(3).unwrap());
    // The shell may be paused before or after it sets its trap, so it may exit either way.
    cluster.pause(2).unwrap();
    cluster.stop_node(2).await.unwrap();
    assert!(!exists(second));
    cluster.check().unwrap();
    drop(cluster);
    assert!(!exists(again) && !exists(third));
}

#[tokio::test]
async fn options_must_be_valid_and_match_the_folder() {
    let folder = tempfile::tempdir().unwrap();
    let record = Record::new("test", 3, 6, 3, false, &mut Ports::default()).unwrap();
    record.write(folder.path(), &NoHooks, None).unwrap();
    let same = LocalOptions::default();
    assert_eq!(matching(record.clone(), &same, folder.path()).unwrap(), record);
    let other = LocalOptions { shards: 7, ..LocalOptions::default() };
    assert!(matching(record.clone(), &other, folder.path()).is_err());
    let port = |port| LocalOptions { port: Some(port), ..LocalOptions::default() };
    assert!(matching(record, &port(7_000), folder.path()).is_err());
    let record = new_record(&port(7_000), &mut Ports::default()).unwrap();
    assert_eq!((&*record.members[0].api, &*record.members[2].panda), ("127.0.0.1:7000", "127.0.0.1:7011"));
    assert_eq!(matching(record.clone(), &port(7_000), folder.path()).unwrap(), record);
    assert!(new_record(&port(65_530), &mut Ports::default()).is_err());
    for bad in [(0, 6, None), (3, 0, None), (3, 5000, None), (2, 6, Some(3))] {
        let options = LocalOptions { nodes: bad.0, shards: bad.1, replicas: bad.2, ..LocalOptions::default() };
        assert!(matches!(new_record(&options, &mut Ports::default()), Err(LocalError::Options(_))), "{bad:?}");
    }
}

#[test]
fn a_cluster_without_its_data_directories_does_not_start_anew() {
    let folder = tempfile::tempdir().unwrap();
    let options = LocalOptions { nodes: 1, ..options(folder.path(), "exit 1") };
    let data = LocalCluster::prepare(options.clone()).unwrap().data(1);
    std::fs::remove_dir(&data).unwrap();
    let error = LocalCluster::prepare(options.clone()).err().unwrap().to_string();
    assert!(error.contains("are missing") && !data.exists(), "{error}");
    std::fs::remove_file(data.with_file_name("cluster.toml")).unwrap();
    assert!(LocalCluster::prepare(options).unwrap().is_new() && data.is_dir());
}

#[test]
fn a_missing_program_is_named() {
    let error = find_binary(Some(Path::new("/nowhere/moso-node"))).unwrap_err();
    assert!(error.to_string().contains("/nowhere/moso-node"));
}

#[test]
fn ports_at_which_another_program_listens_are_refused() {
    let (folder, other) = (tempfile::tempdir().unwrap(), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let address = other.local_addr().unwrap();
    let options = LocalOptions { nodes: 1, port: Some(address.port()), ..options(folder.path(), "exit 1") };
    let error = LocalCluster::prepare(options).err().unwrap().to_string();
    assert!(error.contains(&format!("listening on {address}")), "{error}");
}
