//! Rights, bans, shares and caps hold for every way to start a job.

mod caps;
mod granted;
mod shares;
mod starts;
mod ways;

use crate::common::{Cluster, DEADLINE, Run, program, run, task, until};
use crate::security::{raw, token};
use moso_client::proto::object::{Share, User, kind};
use moso_client::v1::{SubmitReply, TaskSpec};
use moso_client::{Client, ClientOptions, Secret, Submission, TlsOptions, Token};
use moso_local::LocalOptions;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A cluster that knows who calls.
struct Site {
    cluster: Cluster,
    names: AtomicU32,
}

impl Site {
    async fn start(nodes: u32) -> Site {
        let cluster = Cluster::start_with(LocalOptions { nodes, secure: true, ..LocalOptions::default() }).await;
        Site { cluster, names: AtomicU32::new(0) }
    }

    /// A name that nothing has yet.
    fn name(&self) -> String {
        format!("name{}.", self.names.fetch_add(1, Ordering::Relaxed))
    }

    fn ca(&self) -> PathBuf {
        self.cluster.nodes.credentials().unwrap().ca.clone()
    }

    /// Runs a command as an operator.
    async fn run(&self, line: &str) -> Run {
        let (mut command, nodes) = (tokio::process::Command::new(program("moso")), &self.cluster.nodes);
        command.env("MOSO_CA", self.ca()).env("MOSO_TOKEN_FILE", &nodes.credentials().unwrap().token);
        run(command.args(["--output", "json", "--connect", &nodes.addrs()[0]]).args(line.split_whitespace())).await
    }

    /// Runs an operator's commands, and waits until every node knows their changes.
    async fn configure(&self, lines: &[&str]) {
        for line in lines {
            self.run(line).await.json();
        }
        // Nodes learn of changes in order, and tell who is banned.
        let (marker, banned) = (self.name(), User { banned: true, ..User::default() });
        self.cluster.client.put_object(kind::USER, &marker, &banned, None).await.unwrap();
        let (ca, token) = (self.ca(), token(&self.cluster, "olga", &[], &["operator"]));
        for address in self.cluster.nodes.panda_addrs() {
            let ask = async || raw::get(&ca, &address, "/api/v1/metaconfig/get_banned_users", Some(&token)).await;
            until("the node knows the changes", async || ask().await.body.contains(&marker)).await;
        }
    }

    async fn share(&self, name: &str) {
        self.cluster.client.put_object(kind::SHARE, name, &Share { target: 1.0 }, None).await.unwrap();
    }

    async fn submitter(&self, name: &str, groups: &[&str]) -> Caller {
        self.caller(token(&self.cluster, name, groups, &["submitter"]), DEADLINE).await
    }

    async fn caller(&self, token: String, retry_budget: Duration) -> Caller {
        let options = ClientOptions {
            tls: Some(TlsOptions { ca: self.ca(), ..TlsOptions::default() }),
            token: Some(Token::Text(Secret::new(token.clone()))),
            retry_budget,
            call_deadline: DEADLINE,
            ..ClientOptions::default()
        };
        let client = Client::connect_with(self.cluster.nodes.addrs(), options).await.unwrap();
        Caller { client, token, ca: self.ca(), panda: self.cluster.nodes.panda_addrs()[0].clone() }
    }
}

/// A user of both APIs. Their calls return the text of a refusal as the error.
struct Caller {
    client: Client,
    token: String,
    ca: PathBuf,
    panda: String,
}

impl Caller {
    async fn submit(&self, task: TaskSpec, jobs: u32) -> Result<SubmitReply, String> {
        self.client.submit(Submission::new(task).array(jobs)).await.map_err(|error| error.to_string())
    }

    /// Calls PanDA's API, and returns the reply's data.
    async fn post(&self, call: &str, body: Value) -> Result<Value, String> {
        let path = format!("/api/v1/{call}");
        let reply = raw::post(&self.ca, &self.panda, &path, &body.to_string(), Some(&self.token)).await;
        let json: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        if json["success"] == true { Ok(json["data"].clone()) } else { Err(reply.body) }
    }
}

/// A task of whoever submits it.
fn own(queue: &str, group: &str) -> TaskSpec {
    TaskSpec { owner: String::new(), group: group.into(), ..task(queue) }
}

#[track_caller]
fn says<T: std::fmt::Debug>(result: Result<T, impl std::fmt::Display>, words: &str) {
    let refusal = result.map_err(|error| error.to_string()).expect_err(words);
    assert!(refusal.contains(words), "{refusal:?} does not say {words:?}");
}
