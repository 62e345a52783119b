//! `moso login` with tokens and certificates, and which cluster commands use afterwards.

use crate::common::{Cluster, Program, Run, program, run, until};
use crate::security::{secure, token};
use moso_client::proto::grant::{Grants, Role};
use moso_local::ca::Authority;
use moso_local::{LocalCluster, LocalOptions};
use moso_needs::needs;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;
use tokio::process::Command;

/// Runs a program in a terminal, and types the first argument at its question.
const TERMINAL: &str = "import os, subprocess, sys\n\
    keyboard, terminal = os.openpty()\n\
    os.write(keyboard, sys.argv[1].encode() + b'\\n')\n\
    sys.exit(subprocess.call(sys.argv[2:], stdin=terminal))";

/// A user with a home folder of their own, in which their commands run.
pub struct User(TempDir);

impl User {
    pub fn new() -> User {
        User(tempfile::tempdir().unwrap())
    }

    pub fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn program(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).current_dir(&self.0);
        command.env("HOME", self.0.path()).env("XDG_RUNTIME_DIR", self.0.path());
        command
    }

    pub fn command(&self, line: &str) -> Command {
        let mut command = self.program(program("moso"));
        command.args(line.split_whitespace());
        command
    }

    pub async fn run(&self, line: &str) -> Run {
        run(&mut self.command(line)).await
    }

    pub async fn json(&self, line: &str) -> Value {
        self.run(&format!("--output json {line}")).await.json()
    }

    /// Runs a command with variables, such as `A=1 B=2`.
    async fn with(&self, variables: &str, line: &str) -> Run {
        let mut env = self.program("env");
        run(env.args(variables.split_whitespace()).arg(program("moso")).args(line.split_whitespace())).await
    }

    async fn answering(&self, answer: &str, line: &str) -> Run {
        let mut python = self.program("python3");
        run(python.args(["-c", TERMINAL, answer]).arg(program("moso")).args(line.split_whitespace())).await
    }

    /// The name of the cluster that a command uses.
    async fn cluster(&self, variables: &str, options: &str) -> Value {
        self.with(variables, &format!("cluster --output json {options}")).await.json()["cluster"].clone()
    }

    /// All files and folders that logins have made.
    pub fn files(&self) -> Vec<PathBuf> {
        fn below(path: PathBuf) -> Vec<PathBuf> {
            let entries = fs::read_dir(&path).into_iter().flatten();
            entries.flat_map(|entry| below(entry.unwrap().path())).chain([path]).collect()
        }
        below(self.at(".config/moso"))
    }
}

pub fn ca(cluster: &Cluster) -> String {
    cluster.nodes.credentials().unwrap().ca.display().to_string()
}

/// The options with which the operator logs in.
fn as_operator(cluster: &Cluster) -> String {
    let token = cluster.nodes.credentials().unwrap().token.display();
    format!("{} --ca {} --token-file {token}", cluster.nodes.addrs()[0], ca(cluster))
}

fn one_node(name: &str) -> LocalOptions {
    LocalOptions { nodes: 1, shards: 1, secure: true, cluster: name.into(), ..LocalOptions::default() }
}

/// What openssl prints.
async fn fingerprint(ca: &str) -> String {
    let printed = run(Command::new("openssl").args(["x509", "-noout", "-fingerprint", "-sha256", "-in", ca])).await;
    printed.stdout.trim().split_once('=').unwrap().1.to_owned()
}

/// Copies a file as Windows PowerShell writes it.
fn save_as_utf16(from: impl AsRef<Path>, to: PathBuf) {
    let text = format!("\u{feff}{}\r\n", fs::read_to_string(from).unwrap().replace('\n', "\r\n"));
    fs::write(to, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
}

#[tokio::test]
async fn a_login_is_private_and_outlives_its_files_and_its_node() {
    let (mut cluster, anna) = (secure().await, User::new());
    anna.run("tasks").await.refused(&["moso login HOST"]);
    let credentials = cluster.nodes.credentials().unwrap();
    let grants = Grants { user: "anna".into(), groups: Vec::new(), roles: vec![Role::Submitter] };
    let pair = credentials.authority().unwrap().user(grants, 1).unwrap();
    let files = [(&credentials.ca, "ca"), (&credentials.token, "token"), (&pair.cert, "cert"), (&pair.key, "key")];
    files.iter().for_each(|(from, name)| save_as_utf16(from, anna.at(name)));
    let login = format!("login {} --ca ca", cluster.nodes.addrs()[0]);
    anna.run(&login).await.refused(&["no identity provider", "--token-file"]);
    anna.with("MOSO_TOKEN=wrong", &login).await.refused(&["malformed"]);
    assert_eq!(anna.json("context").await, serde_json::json!([]));

    assert_eq!(anna.json(&format!("{login} --cert cert --key key --context own")).await["user"], "anna");
    let line = format!("{login} --token-file token");
    let logins = futures::future::join_all((0..4).map(|_| anna.json(&line))).await;
    assert!(logins.iter().all(|login| login["name"] == "local" && login["token_expires"].is_string()), "{logins:?}");
    files.iter().for_each(|(_, name)| fs::remove_file(anna.at(name)).unwrap());
    for path in anna.files() {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    }
    // The operator's token works, but replaces neither her certificate nor a token that she names.
    anna.json("queue create Q").await;
    anna.run("--context own queue create R").await.refused(&["anna"]);
    let bob = format!("MOSO_TOKEN={}", token(&cluster, "bob", &[], &["submitter"]));
    anna.with(&bob, "queue create R").await.refused(&["bob"]);

    cluster.nodes.kill(1).unwrap();
    until("the others answer", async || anna.run("queue list").await.stdout.contains('Q')).await;
    anna.json("logout").await;
    anna.run("tasks").await.refused(&["moso context use", "own"]);
    anna.json("logout own").await;
    let left: Vec<_> = anna.files().into_iter().filter(|path| path.is_file()).collect();
    assert!(left.iter().all(|path| path.metadata().unwrap().len() == 0), "{left:?}");
}

#[needs(openssl, python)]
#[tokio::test]
async fn an_authority_is_trusted_only_by_its_fingerprint() {
    let (cluster, other) = tokio::join!(Cluster::start_with(one_node("atlas")), Cluster::start_with(one_node("atlas")));
    let (right, wrong, anna) = (fingerprint(&ca(&cluster)).await, fingerprint(&ca(&other)).await, User::new());
    // The node would count this token as rejected if it came.
    fs::write(anna.at("token"), "wrong").unwrap();
    let login = format!("login {} --token-file token", cluster.nodes.addrs()[0]);
    anna.run(&login).await.refused(&[&right, "--fingerprint"]);
    anna.run(&format!("{login} --fingerprint {wrong}")).await.refused(&[&right, &wrong]);
    anna.run(&format!("{login} --ca {}", ca(&other))).await.refused(&["a different CA"]);
    for answer in ["", "no", &wrong] {
        anna.answering(answer, &login).await.refused(&[&right, "No credentials were sent"]);
    }
    assert!(cluster.client.cluster().await.unwrap().rejected.is_empty());
    anna.run(&format!("{login} --fingerprint {right}")).await.refused(&["malformed"]);
    until("the node counts it", async || !cluster.client.cluster().await.unwrap().rejected.is_empty()).await;

    fs::write(anna.at("token"), token(&cluster, "anna", &[], &["submitter"])).unwrap();
    for answer in ["yes", &right] {
        anna.run("logout").await;
        let run = anna.answering(answer, &login).await;
        assert!(run.stdout.contains("Logged in to atlas as anna") && run.stderr.contains(&right), "{run:?}");
    }
    // She is not asked twice, and a cluster of the same name does not take the context.
    anna.json(&login).await;
    anna.json("login --token-file token").await;
    anna.run(&format!("login {}", as_operator(&other))).await.refused(&["another cluster", "--context"]);
    for name in ["up", "../x"] {
        anna.run(&format!("{login} --context {name}")).await.refused(&["is not a valid context name"]);
    }
    assert_eq!(anna.json("context").await[0]["addresses"], serde_json::json!(cluster.nodes.addrs()));
}

#[tokio::test]
async fn commands_use_the_cluster_that_was_chosen_last() {
    let (atlas, cms) = tokio::join!(Cluster::start_with(one_node("atlas")), Cluster::start_with(one_node("cms")));
    let (anna, files) = (User::new(), cms.nodes.credentials().unwrap());
    let (at_cms, token) = (&cms.nodes.addrs()[0], files.token.display());
    let of_cms = format!("MOSO_CONNECT={at_cms} MOSO_CA={} MOSO_TOKEN_FILE={token}", ca(&cms));
    anna.with(&of_cms, "login --output json").await.json();
    // The variables are for another cluster, so their token is not offered to this one.
    let login = format!("login {} --ca {}", atlas.nodes.addrs()[0], ca(&atlas));
    anna.with(&of_cms, &login).await.refused(&["no identity provider"]);
    let run = anna.with(&of_cms, &format!("login {}", as_operator(&atlas))).await;
    assert!(run.code == Some(0) && run.stderr.contains("unset MOSO_CONNECT"), "{run:?}");
    for (variables, options, used) in [
        ("", "", "atlas"),
        ("MOSO_CONTEXT=", "", "atlas"),
        ("MOSO_CONTEXT=cms", "", "cms"),
        ("MOSO_CONTEXT=cms", "--context atlas", "atlas"),
        (&of_cms, "", "cms"),
        (&of_cms, "--context atlas", "atlas"),
        ("", &format!("--context cms --connect {at_cms}"), "cms"),
        ("", &format!("--ca {}", ca(&atlas)), "atlas"),
    ] {
        assert_eq!(anna.cluster(variables, options).await, used, "{variables} {options}");
    }
    let elsewhere = format!("tasks --connect {at_cms} --ca {}", ca(&cms));
    anna.run(&elsewhere).await.refused(&["authentication is required"]);
    anna.run(&format!("{elsewhere} --context atlas")).await.refused(&["not the CA of context atlas"]);
    anna.run("tasks --context lhcb").await.refused(&["atlas, cms"]);

    let up = Program::start(&mut anna.command("up --nodes 1 --shards 1"));
    // Commands that come before its nodes are ready are meant for it too.
    let files = || fs::read_dir(anna.at("")).unwrap().map(|file| file.unwrap().file_name());
    until("`moso up` has begun", async || files().any(|name| name.to_string_lossy().ends_with("starting.json"))).await;
    until("its nodes are ready", async || anna.run("tasks").await.code == Some(0)).await;
    assert_eq!(anna.cluster("", "").await, "local");
    for (name, used) in [("cms", "cms"), ("up", "local")] {
        anna.json(&format!("context use {name}")).await;
        assert_eq!(anna.cluster("", "").await, used);
        let listed = anna.json("context").await;
        assert!(listed.as_array().unwrap().iter().all(|row| row["current"] == (row["name"] == name)), "{listed}");
    }
    up.signal(Signal::SIGTERM);
    assert!(up.end().await.stderr.contains("instead of context atlas"));
    assert_eq!(anna.cluster("", "").await, "cms");
}

#[tokio::test]
async fn credentials_do_not_go_to_another_cluster_of_the_same_authority() {
    let (atlas, anna) = (Cluster::start_with(one_node("atlas")).await, User::new());
    anna.json(&format!("login {}", as_operator(&atlas))).await;
    let mut cms = LocalCluster::prepare(one_node("cms")).unwrap();
    let (from, to) = (atlas.nodes.credentials().unwrap().folder.clone(), cms.credentials().unwrap().folder.clone());
    // An authority signs with its key under its cluster's name, so this one can vouch for both.
    let mut params = rcgen::CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
    params.subject_alt_names.push(rcgen::SanType::URI("moso://cms/node/1".try_into().unwrap()));
    let mut signer = rcgen::CertificateParams::default();
    signer.distinguished_name.push(rcgen::DnType::CommonName, "moso cluster atlas");
    let ca_key = rcgen::KeyPair::from_pem(&fs::read_to_string(from.join("ca.key")).unwrap()).unwrap();
    let (key, pair) = (rcgen::KeyPair::generate().unwrap(), Authority::open(&to).unwrap().node_pair(1));
    fs::write(pair.cert, params.signed_by(&key, &rcgen::Issuer::new(signer, ca_key)).unwrap().pem()).unwrap();
    fs::write(pair.key, key.serialize_pem()).unwrap();
    fs::copy(from.join("ca.pem"), to.join("ca.pem")).unwrap();
    cms.start_node(1).unwrap();

    let own = format!("--ca {} --token-file {}", ca(&atlas), to.join("operator.token").display());
    let line = format!("cluster --connect {}", cms.addrs()[0]);
    until("the authority vouches for it", async || anna.run(&format!("{line} {own}")).await.code == Some(0)).await;
    anna.run(&format!("{line} --context atlas")).await.refused(&["a node of cluster \"cms\""]);
}
