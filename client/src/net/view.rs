//! Reads a node's view of the cluster.

use crate::error::{Error, Result};
use moso_proto::health::Status;
use moso_proto::level::LEVEL;
use moso_proto::view::{Cluster, NodeView};

/// Every view of the cluster passes through here, beginning with the one that a client needs to connect.
pub(crate) fn parse(node: &str, json: &str) -> Result<Status> {
    let defect = |error| Error::Defect {
        node: node.into(),
        message: format!("cannot parse the cluster status that the node returned: {error}"),
    };
    let status = Status::from_json(json).map_err(defect)?;
    check_version(node, &status.cluster)?;
    Ok(status)
}

/// Refuses a cluster that would silently ignore parts of this client's requests. The level alone does not tell, because
/// a current node also reports a low one while it joins or opens old data.
fn check_version(address: &str, cluster: &Cluster) -> Result<()> {
    let own = env!("CARGO_PKG_VERSION");
    let numbers = |version: &str| version.split('.').take(2).map(|n| n.parse().ok()).collect::<Option<Vec<u32>>>();
    let Some(NodeView { version, .. }) = cluster.nodes.iter().find(|node| node.id == cluster.node) else {
        return Ok(());
    };
    if cluster.feature_level >= LEVEL || numbers(version).is_none_or(|theirs| Some(theirs) >= numbers(own)) {
        return Ok(());
    }
    let message = format!(
        "the node at {address} runs moso {version}, which this client of version {own} cannot use: upgrade the cluster \
         (stop all nodes, then start them with the new version), and use the programs of its own version until then"
    );
    Err(Error::Refused { code: crate::Code::WrongState, message })
}
