//! Hooks for programs that disturb the nodes of a local cluster.

/// Lets a program put proxies between the nodes of a local cluster, and change their environment. By default, each hook
/// changes nothing.
pub trait Hooks: std::fmt::Debug + Send + Sync {
    /// The address (host:port) that node `from` uses for node `to`, which listens for other nodes at `real`. Called for
    /// each ordered pair of nodes when the cluster starts, and again if it must choose other ports.
    fn peer_address(&self, from: u32, to: u32, real: &str) -> String {
        let _ = (from, to);
        real.to_owned()
    }

    /// Additional environment variables for a node. Called each time the node starts.
    fn env(&self, node: u32) -> Vec<(String, String)> {
        let _ = node;
        Vec::new()
    }

    /// A program that runs the node, such as a profiler, with its arguments; empty: none.
    fn runner(&self, node: u32) -> Vec<String> {
        let _ = node;
        Vec::new()
    }

    /// The zone of a new node.
    fn zone(&self, node: u32) -> String {
        format!("zone-{node}")
    }
}

/// Hooks that change nothing.
#[derive(Debug)]
pub(super) struct NoHooks;

impl Hooks for NoHooks {}
