//! Builds the configuration of a cluster for tests and simulators.

use super::{MetaCommand, MetaMachine, MetaReply, MetaView};
use moso_proto::object::{Node, ShardTable};

/// A cluster with this many nodes and these objects: kind, name and JSON.
///
/// # Panics
/// If an object is refused.
pub fn view(nodes: u32, objects: &[(&str, &str, &str)]) -> MetaView {
    view_of_shards(nodes, 1, objects)
}

/// The same with this many shards.
///
/// # Panics
/// If an object is refused.
pub fn view_of_shards(nodes: u32, shards: usize, objects: &[(&str, &str, &str)]) -> MetaView {
    let node = |id| {
        let [api, peer, http] = [1, 2, 3].map(|port| format!("node{id}:{port}"));
        (id, Node { api, peer, http, zone: String::new(), drain: false })
    };
    let shards = ShardTable { replicas: vec![vec![1]; shards], ..ShardTable::default() };
    let bootstrap = MetaCommand::found("test".into(), (1..=nodes).map(node).collect(), shards);
    let puts = objects.iter().map(|&(kind, name, json)| {
        let (kind, name, json) = (kind.into(), name.into(), json.into());
        MetaCommand::Put { kind, name, json, expected_version: None, author: "op".into() }
    });
    let mut machine = MetaMachine::new();
    for command in [bootstrap].into_iter().chain(puts) {
        let reply = machine.apply(1, &command.encode());
        assert!(matches!(reply, Ok(MetaReply::Ok(_))), "{reply:?}");
    }
    MetaView::new(&machine).expect("the machine has accepted all objects")
}
