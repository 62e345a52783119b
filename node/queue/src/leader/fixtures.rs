//! A cluster and its users, for tests.

use super::rights::Principal;
use crate::meta::{MetaCommand, MetaMachine, MetaReply, MetaView};
use moso_proto::object::{Node, ShardTable, kind};

pub const SHARES: [&str; 7] = ["Analysis", "Analysis/Express", "Production", "Production/MC", "Test", "Open", "higgs"];

/// A cluster with four shards, [`SHARES`] and these objects: kind, name and JSON.
pub fn view(objects: &[(&str, &str, &str)]) -> MetaView {
    let node = Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false };
    let shards = ShardTable { replicas: vec![vec![1]; 4], ..ShardTable::default() };
    let shares = SHARES.map(|share| (kind::SHARE, share, "{}"));
    let all = shares.into_iter().chain(objects.to_vec());
    let puts = all.map(|(kind, name, json)| {
        let (kind, name, json) = (kind.into(), name.into(), json.into());
        MetaCommand::Put { kind, name, json, expected_version: None, author: "op".into() }
    });
    let (mut machine, mut view) = (MetaMachine::new(), MetaView::default());
    let bootstrap = MetaCommand::found("test".into(), vec![(1, node)], shards);
    for command in [bootstrap].into_iter().chain(puts) {
        let reply = machine.apply(1, &command.encode()).unwrap();
        assert!(matches!(reply, MetaReply::Ok(_)), "{reply:?}");
        view = view.follow(&machine).unwrap();
    }
    assert_eq!(view, MetaView::new(&machine).unwrap());
    view
}

pub fn user(name: &str) -> Principal {
    let groups = ["higgs".into(), "top".into()].into();
    Principal { user: name.into(), groups, submitter: true, ..Principal::default() }
}
