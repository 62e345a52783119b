//! Finds the nodes of a cluster that must all stop before this version starts anywhere.

use super::folder::Folder;
use anyhow::Result;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// How the versions begin with which this one forms no cluster.
pub const INCOMPATIBLE: [&str; 5] = ["0.1.", "0.2.", "0.3.", "0.4.", "0.5."];
/// A node that takes longer counts as stopped. If it runs, the nodes that are started beside it exit and say so.
const PATIENCE: Duration = Duration::from_secs(5);

/// The part of `/v1/cluster` that all releases have.
#[derive(Deserialize)]
struct View {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: u32,
    up: bool,
    version: String,
}

/// Asks the nodes for their versions. Returns the steps of the upgrade if any of them runs an incompatible one.
pub async fn steps(folder: &Folder) -> Result<Option<String>> {
    let nodes = folder.nodes()?;
    // Deploying needs no token, so the operator may keep it elsewhere.
    let Ok(token) = moso_fs::text::read(folder.operator_token()) else { return Ok(None) };
    let authorities = reqwest::Certificate::from_pem_bundle(moso_fs::text::read(folder.authority.ca())?.as_bytes())?;
    let client = reqwest::Client::builder().tls_certs_only(authorities).no_proxy().timeout(PATIENCE).build()?;
    let ask = async |address: &str| {
        let request = client.get(format!("https://{address}/v1/cluster")).bearer_auth(token.trim());
        request.send().await?.json::<View>().await
    };
    let members = nodes.iter().filter_map(|(_, config)| config.own_member());
    let views = futures::future::join_all(members.map(|member| ask(&member.http))).await;
    let running = views.into_iter().flatten().flat_map(|view| view.nodes).filter(|node| node.up);
    let found = running.filter(|node| INCOMPATIBLE.iter().any(|start| node.version.starts_with(start)));
    let found: BTreeMap<u32, String> = found.map(|node| (node.id, node.version)).collect();
    if found.is_empty() {
        return Ok(None);
    }
    let found: Vec<_> = found.iter().map(|(node, version)| format!("node {node} runs {version}")).collect();
    let hosts: Vec<_> = nodes.iter().map(|(host, _)| host.as_str()).collect();
    Ok(Some(format!(
        "{}. Version {} forms no cluster with 0.5 or earlier, so stop all nodes once. Leave the workers running:\n\n  \
         1. Install the new package on {}.\n  \
         2. Run `systemctl stop moso-node` on all of these hosts.\n  \
         3. Run `moso cluster deploy {}`, which starts the nodes.",
        found.join(", "),
        env!("CARGO_PKG_VERSION"),
        hosts.join(", "),
        crate::format::text::shell_word(&folder.path.to_string_lossy())
    )))
}
