//! A node that cannot run says why, and stops before it changes anything.

use crate::common::{Cluster, Run, eventually, http, program, run, until};
use moso_local::ca::Authority;
use moso_local::{LocalCluster, LocalOptions};
use serde_json::json;
use std::fs;
use std::path::Path;
use tokio::process::Command;

fn config(nodes: &LocalCluster, node: u32) -> toml::Table {
    fs::read_to_string(nodes.config(node)).unwrap().parse().unwrap()
}

async fn start(config: &toml::Table, flags: &[&str]) -> Run {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("node.toml");
    fs::write(&path, config.to_string()).unwrap();
    run(Command::new(program("moso-node")).arg("--config").arg(path).args(flags)).await
}

#[tokio::test]
async fn mistakes_in_the_configuration_are_named() {
    let nodes = LocalCluster::prepare(LocalOptions { nodes: 1, ..LocalOptions::default() }).unwrap();
    let good = config(&nodes, 1);
    let ok = start(&good, &["--check-config"]).await;
    assert_eq!((ok.code, ok.stdout.trim()), (Some(0), "ok"), "{ok:?}");
    let mut wrong = good.clone();
    wrong.extend([("raft_tick_ms".to_owned(), (-1).into()), ("nonsense".to_owned(), true.into())]);
    for flags in [&["--check-config"][..], &[]] {
        start(&wrong, flags).await.refused(&["raft_tick_ms", "nonsense"]);
    }
    assert_eq!(std::fs::read_dir(nodes.data(1)).unwrap().count(), 0, "a refused start creates nothing");
    // Running without certificates must be asked for.
    let mut open = good;
    open.remove("insecure");
    let files = ["tls_ca", "tls_cert", "tls_key", "session_keys"];
    start(&open, &[]).await.refused(&[&files[..], &["insecure = true"]].concat());
    open.extend(files.map(|key| (key.to_owned(), "/nowhere".into())));
    start(&open, &[]).await.refused(&["tls_ca = /nowhere"]);
}

#[tokio::test]
async fn a_second_node_does_not_disturb_the_first() {
    let mut cluster = Cluster::start().await;
    // The same node again.
    let mut second = config(&cluster.nodes, 1);
    start(&second, &[]).await.refused(&["in use"]);
    // The same ports with another folder.
    let other = tempfile::tempdir().unwrap();
    second["data"] = other.path().display().to_string().into();
    let taken = start(&second, &[]).await;
    taken.refused(&["127.0.0.1:"]);
    assert_eq!(taken.code, Some(moso_proto::health::EXIT_PORT_TAKEN.into()));
    // The folder of another node.
    cluster.nodes.stop_node(3).await.unwrap();
    second["data"] = config(&cluster.nodes, 3)["data"].clone();
    start(&second, &[]).await.refused(&["belongs to", "node 3"]);
    cluster.nodes.restart(3).await.unwrap();
    cluster.nodes.check().unwrap();
    cluster.queue("Q").await;
    cluster.submit_one(crate::common::task("Q")).await;
}

#[tokio::test]
async fn a_missing_data_directory_is_not_created() {
    let nodes = LocalCluster::prepare(LocalOptions { nodes: 1, ..LocalOptions::default() }).unwrap();
    let mistyped = nodes.folder().join("ndoe-1");
    for (flags, code) in [(&["--check-config"][..], 2), (&[], 1)] {
        let run = start(&with(&config(&nodes, 1), &[("data", &mistyped)]), flags).await;
        run.refused(&["ndoe-1: does not exist", "mount its disk", "create the directory"]);
        assert_eq!((run.code, mistyped.exists()), (Some(code), false));
    }
}

#[tokio::test]
async fn a_new_cluster_waits_for_every_member() {
    let mut nodes = LocalCluster::prepare(LocalOptions { shards: 1, ..LocalOptions::default() }).unwrap();
    [1, 2].into_iter().for_each(|node| nodes.start_node(node).unwrap());
    until("two nodes have elected a leader", async || {
        nodes.view(1).await.is_some_and(|view| view.shards[0].leader > 0)
    })
    .await;
    let http = nodes.http_addrs().remove(0);
    until("they wait for the third", async || http::get(&http, "/readyz").await.body.contains("node 3 confirms")).await;
    assert!(nodes.view(1).await.unwrap().nodes.is_empty(), "no cluster was created");
    nodes.restart(3).await.unwrap();
    assert_eq!(nodes.view(1).await.unwrap().feature_level, moso_proto::level::LEVEL);
}

fn secure_node() -> LocalCluster {
    LocalCluster::prepare(LocalOptions { nodes: 1, shards: 1, secure: true, ..LocalOptions::default() }).unwrap()
}

fn with(config: &toml::Table, paths: &[(&str, &Path)]) -> toml::Table {
    let changes = paths.iter().map(|(key, path)| ((*key).to_owned(), path.display().to_string().into()));
    config.clone().into_iter().chain(changes).collect()
}

#[tokio::test]
async fn the_check_reads_every_file_and_reports_all_mistakes_at_once() {
    let nodes = secure_node();
    let (good, at) = (config(&nodes, 1), |name: &str| nodes.folder().join(name));
    let ok = start(&good, &["--check-config"]).await;
    assert_eq!((ok.code, ok.stdout.trim()), (Some(0), "ok"), "{ok:?}");
    let foreign = Authority::init(&at("foreign"), "other").unwrap().node(2, &["elsewhere".into()], 0).unwrap();
    fs::write(at("broken"), "{").unwrap();
    let issuer = |name, more| json!({ "issuer": name, "audience": ["moso"], "keys": more });
    let mut issuers = [issuer("one", "broken"), issuer("two", "missing"), issuer("three", "https://keys.invalid/")];
    issuers[2]["keys_ca"] = "broken".into();
    fs::write(at("issuers.json"), json!(issuers).to_string()).unwrap();
    let (broken, history) = (at("broken"), at("broken/history"));
    let files =
        [("tls_cert", &*foreign.cert), ("token_keys", &broken), ("session_keys", &broken), ("history", &history)];
    let mut wrong = with(&good, &files);
    wrong = with(&wrong, &[("token_issuers", &at("issuers.json")), ("rucio", &at("missing")), ("data", &at("ca"))]);
    wrong.extend([("raft_tick_ms".to_owned(), 1.0.into()), ("notify".to_owned(), "@example.org".into())]);
    let mistakes = [
        "raft_tick_ms = 1.0",
        r#"belongs to node 2 of cluster "other", not to node 1"#,
        "does not match tls_key",
        "not signed by any CA in tls_ca",
        "the certificate expired at",
        "is not valid for 127.0.0.1",
        "token_keys: ",
        "session_keys = ",
        "token_issuers: one: ",
        "token_issuers: two: ",
        "token_issuers: three: keys_ca",
        "rucio: cannot read",
        "mail_server: ",
        "broken is not a directory",
        "it is not a data directory",
    ];
    let expired = async || Some(start(&wrong, &["--check-config"]).await).filter(|run| run.stderr.contains("expired"));
    let found = eventually("the certificate has expired", expired).await;
    found.refused(&mistakes);
    let lines = found.stderr.lines().filter(|line| !line.contains("open files"));
    assert_eq!((found.code, lines.count()), (Some(2), mistakes.len()), "{}", found.stderr);

    // A warning does not fail the check.
    nodes.credentials().unwrap().authority().unwrap().node(1, &["127.0.0.1".into()], 5).unwrap();
    let soon = start(&good, &["--check-config"]).await;
    assert!(soon.code == Some(0) && soon.stderr.contains("warning: tls_cert"), "{soon:?}");
}

#[tokio::test]
async fn files_are_read_as_windows_saves_them() {
    let with_mark = |text: String| text.into_bytes();
    let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for encode in [with_mark, utf16] {
        let mut nodes = secure_node();
        let save = |path: &Path, text: &str| fs::write(path, encode(format!("\u{feff}{}", text.replace('\n', "\r\n"))));
        let (mut config, at) = (config(&nodes, 1), |name: &str| nodes.folder().join(name));
        for key in ["tls_ca", "tls_cert", "tls_key", "token_keys", "session_keys"] {
            save(&at(key), &fs::read_to_string(config[key].as_str().unwrap()).unwrap()).unwrap();
            config = with(&config, &[(key, &at(key))]);
        }
        save(&at("issuers"), r#"[{"issuer": "one", "audience": ["moso"], "keys": "token_keys"}]"#).unwrap();
        save(&at("rucio"), "[client]\nrucio_host = http://127.0.0.1:1\naccount = ann\nauth_token = made-up\n").unwrap();
        config = with(&config, &[("token_issuers", &at("issuers")), ("rucio", &at("rucio"))]);
        save(&nodes.config(1), &config.to_string()).unwrap();
        let (rules, shares) = (at("rules.json"), at("shares.csv"));
        save(&shares, "NAME;VALUE;PARENT\nMC;12,5;\n").unwrap();
        save(&rules, "{\n\"rows\": []\n}\n").unwrap();
        let mut check = Command::new(program("moso-node"));
        let checked = run(check.arg("--check-config").arg("--config").arg(nodes.config(1))).await;
        assert_eq!(checked.code, Some(0), "{checked:?}");
        nodes.start_nodes().await.unwrap();
        let moso = async |args: &[&str], file: &Path| {
            let (mut command, credentials) = (Command::new(program("moso")), nodes.credentials().unwrap());
            command.env("MOSO_CA", &credentials.ca).env("MOSO_TOKEN_FILE", &credentials.token);
            run(command.args(["--output", "json", "--connect", &nodes.addrs()[0]]).args(args).arg(file)).await.json()
        };
        assert_eq!(moso(&["rules", "test"], &rules).await["rules"], json!([]));
        assert_eq!(moso(&["share", "import"], &shares).await[0]["target"], 12.5);
    }
}
