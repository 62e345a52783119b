//! PanDA's programs against a cluster: the real ones, their recorded requests, and malformed ones.

mod client;
mod client_replay;
mod datasets;
mod doors;
pub mod files;
mod harvester;
mod jobs;
mod lists;
mod login;
mod malformed;
mod options;
mod pilot;
mod readme;
mod replay;
pub mod rucio;
mod server;
mod tasks;
mod transcript;
mod workflows;

use crate::common::{Cluster, http, installed, until};
use moso_client::proto::object::Queue;
use moso_local::LocalOptions;
use std::path::PathBuf;

/// The queue in the transcripts.
const QUEUE: &str = "MOCK_Q";

/// A queue for pilots, which send a heartbeat every half hour. They are lost after three hours.
pub fn pilots() -> Queue {
    Queue { lease_ttl_ms: 3 * 3_600_000, heartbeat_ms: 30 * 60_000, ..Queue::default() }
}

/// The directory with PanDA's pilot (`pilot`), and with environments of two versions of panda-client (`venv`, `venv-2.0`).
async fn programs() -> PathBuf {
    installed("panda").await
}

/// The checkout of one of PanDA's programs that this variable names.
fn checkout(variable: &str) -> PathBuf {
    let folder = std::env::var_os(variable);
    let folder = folder
        .unwrap_or_else(|| panic!("this test needs the checkout that {variable} names: see tests/suite/README.md"));
    // Tests run in their package's folder, but users type paths at the root of the repository.
    crate::common::checkout().join(folder)
}

/// A configuration file of one of PanDA's programs with other values. An empty one removes the line.
fn configured(text: &str, values: &[(&str, &str)]) -> String {
    let mut out = String::new();
    let mut replaced = false;
    for line in text.lines() {
        if replaced && line.starts_with(char::is_whitespace) {
            continue;
        }
        let key = line.split([':', '=']).next().unwrap_or_default().trim_end();
        let value = values.iter().find(|(name, _)| *name == key);
        replaced = value.is_some();
        match value {
            Some((_, "")) => {}
            Some((_, value)) => out += &format!("{key} = {value}\n"),
            None => out += &format!("{line}\n"),
        }
    }
    out
}

/// Starts a cluster, and waits until every node serves PanDA's programs and knows the queue.
async fn panda_cluster() -> Cluster {
    panda_cluster_with(LocalOptions::default()).await
}

async fn panda_cluster_with(options: LocalOptions) -> Cluster {
    let cluster = Cluster::start_with(options).await;
    cluster.queue_with(QUEUE, pilots()).await;
    knows_the_queue(&cluster).await;
    cluster
}

async fn knows_the_queue(cluster: &Cluster) {
    for address in cluster.nodes.panda_addrs() {
        let path = format!("/cache/schedconfig/{QUEUE}.all.json");
        // Nodes refuse these calls until they know that no node is of an older version.
        until("every node serves and knows the queue", async || {
            let alive = http::get(&address, "/api/v1/system/is_alive").await;
            alive.code == 200 && http::get(&address, &path).await.code == 200
        })
        .await;
    }
}
