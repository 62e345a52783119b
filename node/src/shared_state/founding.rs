//! Keeps nodes that start with empty data directories from becoming a second cluster beside the real one.

use super::NodeState;
use crate::net::peer::Peers;
use moso_proto::Code;
use moso_queue::Fault;
use std::path::Path;
use std::sync::OnceLock;

/// A file in the data directory with the refusal of a member, so that it holds while that member is down.
const REFUSED: &str = "REFUSED";

#[derive(Default)]
pub struct Founding {
    joins: bool,
    refusal: OnceLock<String>,
}

impl Founding {
    pub fn new(config: &crate::config::Config) -> Self {
        let refusal = std::fs::read_to_string(config.data.join(REFUSED)).map(OnceLock::from).unwrap_or_default();
        Founding { joins: config.join, refusal }
    }

    /// Records that a member knows this node with another data directory.
    pub fn refuse(&self, data: &Path, reason: &str) {
        let advice = "Mount its disk and restart it, or replace it with `moso cluster replace-host`. If the cluster has never \
                      been created, empty the data directories of all nodes instead";
        let text = format!("this node has lost its data: {reason}. {advice}");
        if self.refusal.set(text.clone()).is_ok() {
            tracing::error!("{text}");
            if let Err(error) = std::fs::write(data.join(REFUSED), text) {
                tracing::warn!(%error, "cannot record on disk that this node has lost its data");
            }
        }
    }

    pub fn refusal(&self) -> Option<&String> {
        self.refusal.get()
    }
}

impl NodeState {
    /// Checks that this node may create a cluster now. A majority is not enough: the absent member may be the only one
    /// that still has the real cluster.
    pub fn check_founding(&self, peers: &Peers) -> Result<(), String> {
        if let Some(refusal) = self.setup().founding.refusal().cloned().or_else(|| peers.lost_data()) {
            return Err(refusal);
        }
        for (&node, report) in self.hints().iter().filter(|_| !self.setup().founding.joins) {
            let knows = report.load().node_health().and_then(|health| health.knows_cluster);
            if !peers.is_connected(node) || knows != Some(false) {
                return Err(format!("a new cluster cannot be created until node {node} confirms that it has no data"));
            }
        }
        Ok(())
    }

    /// Refuses callers while this node would overlook shards, or deny tasks that exist.
    pub fn check_joined(&self) -> Result<(), Fault> {
        let Founding { joins, refusal } = &self.setup().founding;
        if refusal.get().is_some() || self.meta.load().version() == 0 {
            let reason = match refusal.get() {
                Some(refusal) => refusal,
                None if *joins => "try another node",
                None => "a new cluster starts only when all of its nodes are running",
            };
            let message = format!("node {} has not joined the cluster yet: {reason}", self.node);
            return Err(Fault { retry_after_ms: 100, ..Fault::new(Code::Unavailable, message) });
        }
        Ok(())
    }
}
