//! Adds shards to the table, and makes them usable: see [`crate::meta::growth`].

use super::{AUTHOR_MOSO, MetaMachine, Object, Refusal, check, kind, limits, too_large};
use crate::meta::SHARDS_NAME;
use crate::meta::growth::{self, Growth};
use moso_proto::Code;
use moso_proto::object::Node;

impl MetaMachine {
    pub(super) fn growth(&self) -> Growth {
        let stored = self.get(growth::KIND, growth::NAME).and_then(|o| check::parse(growth::KIND, &o.json).ok());
        stored.unwrap_or_else(|| Growth::of(self.table().replicas.len() as u16))
    }

    pub(super) fn record_growth(&mut self, time_ms: u64, growth: &Growth) -> Object {
        let key = (growth::KIND.to_owned(), growth::NAME.to_owned());
        self.record(time_ms, key, check::to_json(growth), AUTHOR_MOSO.to_owned(), 0)
    }

    pub(super) fn add_shards(&mut self, time_ms: u64, nodes: Vec<Vec<u32>>, version: u64) -> Result<Object, Refusal> {
        self.check_ready(AUTHOR_MOSO)?;
        let key = (kind::SHARDS.to_owned(), SHARDS_NAME.to_owned());
        self.check_version(&key, Some(version))?;
        let (mut table, mut growth) = (self.table(), self.growth());
        if !growth.first_replicas.is_empty() {
            return Err(Refusal::new(Code::WrongState, "the shards that were added last are not usable yet"));
        }
        let stays = |node: &u32| {
            let object = self.get(kind::NODE, &node.to_string());
            object.and_then(|object| check::parse::<Node>(kind::NODE, &object.json).ok()).is_some_and(|n| !n.drain)
        };
        if !(1..=growth::ADDED_MAX).contains(&nodes.len()) || !nodes.iter().flatten().all(stays) {
            let message = format!("1 to {} shards are added at once, on nodes that stay", growth::ADDED_MAX);
            return Err(Refusal::new(Code::Invalid, message));
        }
        for nodes in nodes {
            let shard = table.add(nodes).map_err(|message| Refusal::new(Code::TooLarge, message))?;
            growth.first_replicas.insert(shard, table.wanted(shard));
        }
        check::check_shards(&table)?;
        let json = check::to_json(&table);
        if json.len() > limits::TABLE_BYTES_MAX {
            return Err(too_large("the shard table", limits::TABLE_BYTES_MAX));
        }
        growth.skips = growth.skips_at(time_ms);
        self.record_growth(time_ms, &growth);
        Ok(self.record(time_ms, key, json, AUTHOR_MOSO.to_owned(), 0))
    }

    pub(super) fn use_shards(&mut self, time_ms: u64, shards: u16, version: u64) -> Result<Object, Refusal> {
        self.check_ready(AUTHOR_MOSO)?;
        // A node that was admitted since has not said that it knows them.
        if self.list(kind::NODE).any(|node| node.version > version) {
            return Err(Refusal::new(Code::VersionMismatch, "the nodes have changed"));
        }
        let growth = self.growth();
        if growth.first_replicas.last_key_value().is_none_or(|(last, _)| *last != shards) {
            return Err(Refusal::new(Code::WrongState, format!("shard {shards} is not the last one that waits")));
        }
        Ok(self.record_growth(time_ms, &Growth { usable: shards, first_replicas: Default::default(), ..growth }))
    }
}
