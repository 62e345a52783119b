//! Setting a cluster up, and the end of its certificates.

use crate::common::{Cluster, Program, Run, eventually, program, run, until};
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

async fn moso(folder: &Path, line: &str) -> Run {
    let mut command = Command::new(program("moso"));
    let command = command.current_dir(folder).env("XDG_RUNTIME_DIR", folder).env("XDG_CONFIG_HOME", folder);
    run(command.args(line.split(' '))).await
}

async fn follow_guide(part: &str) {
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/guide/run"));
    let run = Program::start(script.arg(program("moso")).arg(part)).end_within(Duration::from_secs(900)).await;
    assert!(run.code == Some(0) && run.stdout.ends_with("the guide works\n"), "{}{}", run.stdout, run.stderr);
}

/// Its four unoptimised nodes have 64 shards, and must answer within the timeouts of the CLI.
#[needs(bubblewrap, cores, curl, ip, python, root)]
#[tokio::test]
async fn three_machines_are_set_up_by_the_guide() {
    follow_guide("").await;
}

#[needs(bubblewrap, ip, root)]
#[tokio::test]
async fn two_users_of_an_installed_worker_cannot_reach_each_other() {
    follow_guide("shared-worker.sh").await;
}

#[needs(bubblewrap, ip, root)]
#[tokio::test]
async fn the_installer_stops_without_user_namespaces() {
    follow_guide("no-namespaces.sh").await;
}

#[tokio::test]
async fn a_cluster_s_folder_is_private_and_written_once() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    for (options, reason) in [
        ("a,b,A", "twice"),
        ("a,root@b", "--ssh"),
        ("a:7400", "--port"),
        ("a,b --zones x", "each host"),
        ("a", "--history DIR, or keep none with --no-history"),
        ("a --history /srv/history --no-history", "cannot be used with"),
    ] {
        moso(folder, &format!("cluster init grid --hosts {options}")).await.refused(&[reason]);
        assert!(!folder.join("grid").exists(), "{options}");
    }
    let made =
        moso(folder, "cluster init grid --hosts a,10.0.0.2,fd00::3 --zones x,y,z --no-history --json").await.json();
    assert_eq!(made["hosts"][2]["folder"], "grid/hosts/fd00::3");
    assert_eq!(folder.join("grid").metadata().unwrap().permissions().mode() & 0o777, 0o700);
    moso(folder, "cluster init grid --hosts b --no-history").await.refused(&["not empty"]);
    moso(folder, "cluster install grid/ca").await.refused(&["must not be copied to other machines"]);

    moso(folder, "cluster add-host grid d --offline").await.refused(&["--zone"]);
    moso(folder, "cluster add-host grid a --zone x --offline").await.refused(&["is already registered as node 1"]);
    // As 0.5 wrote it. The last node is the model for a new one.
    let model = folder.join("grid/hosts/fd00::3/node.toml");
    let text = std::fs::read_to_string(&model).unwrap();
    std::fs::write(&model, format!("bootstrap_needs_all = true\n{text}")).unwrap();
    moso(folder, "cluster add-host grid a --zone x --offline --replace --output json").await.json();
    assert!(!std::fs::read_to_string(folder.join("grid/hosts/a/node.toml")).unwrap().contains("bootstrap_needs_all"));
    let config = moso(folder, "node --config grid/hosts/a/node.toml --print-config").await;
    let config: toml::Table = config.stdout.parse().unwrap();
    let members = config["members"].as_array().unwrap();
    assert_eq!(members.iter().map(|member| member["node"].as_integer().unwrap()).collect::<Vec<_>>(), [2, 3, 4]);
    assert_eq!((config["node"].as_integer(), config["join"].as_bool()), (Some(4), Some(true)));
}

/// Answers as a node of 0.5 does, if the caller has a token. Its first line is its port.
const NODE_OF_0_5: &str = r#"
import http.server, ssl
class Node(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        assert self.path == "/v1/cluster" and self.headers["Authorization"].startswith("Bearer ")
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b'{"nodes": [{"id": 1, "up": true, "version": "0.5.0"}]}')
        self.connection.unwrap()
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("node.pem", "node.key")
server = http.server.HTTPServer(("127.0.0.1", 0), Node)
server.socket = tls.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
"#;

#[needs(python)]
#[tokio::test]
async fn a_deployment_starts_nothing_beside_0_5_and_shows_the_steps() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, host) = (folder.path(), folder.path().join("grid/hosts/127.0.0.1"));
    moso(folder, "cluster init grid --hosts 127.0.0.1 --no-history --output json").await.json();
    let mut node = Program::start(Command::new("python3").args(["-c", NODE_OF_0_5]).current_dir(&host));
    let config = std::fs::read_to_string(host.join("node.toml")).unwrap();
    std::fs::write(host.join("node.toml"), config.replace(":7402", &format!(":{}", node.line().await.trim()))).unwrap();
    // The host is this directory. Its program is that of 0.5, and notes what it installs.
    let scripts = [
        ("shell", "PATH=$PWD:$PATH exec sh -c \"$2\""),
        ("sudo", "shift; exec \"$@\""),
        ("moso", "if [ $1 = --version ]; then echo moso 0.5.0; else cat >installed; fi"),
    ];
    for (name, script) in scripts {
        std::fs::write(folder.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(folder.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    let (deploy, installed) = ("cluster deploy grid --ssh ./shell", folder.join("installed"));
    let steps = ["node 1 runs 0.5.0", "stop all nodes once", "systemctl stop moso-node", "moso cluster deploy grid"];
    moso(folder, deploy).await.refused(&steps);
    assert!(!installed.exists());
    let copied = moso(folder, &format!("{deploy} --no-start")).await;
    assert!(copied.code == Some(0) && steps.iter().all(|step| copied.stderr.contains(step)), "{copied:?}");
    std::fs::remove_file(&installed).unwrap();

    // The node has stopped, but its package was forgotten.
    node.signal(nix::sys::signal::Signal::SIGKILL);
    node.end().await;
    moso(folder, deploy).await.refused(&["the host has moso 0.5 or earlier", "install the new package"]);
    assert!(!installed.exists());
}

#[tokio::test]
async fn an_expired_certificate_is_announced_and_renewed() {
    let mut cluster = Cluster::start_with(LocalOptions { secure: true, ..LocalOptions::default() }).await;
    let credentials = cluster.nodes.credentials().unwrap().clone();
    let folder = cluster.nodes.folder().to_owned();
    let doctor = format!("doctor --config {}", cluster.nodes.config(2).display());
    let (ca, token) = (credentials.ca.display(), credentials.token.display());
    let connect = format!("--connect {} --ca {ca} --token-file {token}", cluster.nodes.addrs()[0]);
    // At first, a node may hear another one to which it has not connected yet.
    let line = format!("{doctor} {connect} --output json");
    let well = async || Some(moso(&folder, &line).await).filter(|run| run.code == Some(0));
    assert_eq!(eventually("the doctor finds no problem", well).await.json()["findings"][0]["verdict"], "ok");

    // It ends at once. A running node would keep its valid one.
    cluster.nodes.stop_node(2).await.unwrap();
    credentials.authority().unwrap().node(2, &["127.0.0.1".into()], 0).unwrap();
    cluster.nodes.start_node(2).unwrap();
    let log = cluster.nodes.log(2);
    until("the log says so", async || std::fs::read_to_string(&log).unwrap().contains("certificate expired at")).await;
    moso(&folder, &format!("{doctor} --ready")).await.refused(&["certificate expired at", "moso cluster renew"]);
    let found = moso(&folder, &format!("{doctor} {connect}")).await;
    assert!(found.code == Some(1) && found.stdout.contains("certificate expired at"), "{found:?}");

    moso(&folder, "cluster renew ca --days 10 --output json").await.json();
    until("the node is ready again", async || cluster.nodes.is_ready(2).await).await;
    let status: Value = eventually("all have the new ones", async || {
        let status = moso(&folder, &format!("cluster {connect} --output json")).await.json();
        let left_ms = |node: &Value| Some(node["certificate_end_ms"].as_i64()? - status["time_ms"].as_i64()?);
        let days: Vec<_> = status["health"].as_array()?.iter().map(|node| Some(left_ms(node)? / 86_400_000)).collect();
        (days == [Some(9); 3]).then_some(status)
    })
    .await;
    assert_eq!(status["nodes"].as_array().unwrap().len(), 3);
    // Another node may answer, which has not heard of it yet.
    let shown = async || moso(&folder, &format!("cluster {connect}")).await.stdout;
    until("it is announced", async || shown().await.contains("The certificate of node 2 expires in 9 days")).await;
}
