//! The nodes and shards of a cluster that grows. Each shard is one machine, as if its replicas always agreed.

use bytes::Bytes;
use moso_proto::id::{shard_of_submission, within_shard};
use moso_proto::object::{self, ShardTable, kind};
use moso_proto::{ShardId, level};
use moso_queue::machine::MetaRecord;
use moso_queue::meta::growth::{self, Report};
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView};
use moso_queue::records::command::EntryBuilder;
use moso_queue::records::command::{Command, Reply, Submit, SubmitJob};
use moso_queue::{Effects, Machine};
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::BTreeMap;

const FOUNDERS: [u32; 3] = [1, 2, 3];

#[derive(Debug)]
pub struct Node {
    /// Position of its objects among the cluster's views, and of the oldest that it may find on its disk.
    view: usize,
    oldest: usize,
    pub known: u16,
    stored: u16,
}

/// The entries from which a shard's machine is rebuilt. An empty entry stands for a restore.
#[derive(Clone, Default)]
struct Log {
    skips: u64,
    entries: Vec<Bytes>,
}

#[derive(Clone, Default)]
pub struct Backup {
    /// The most that a node has reported.
    shards: u16,
    logs: Vec<Log>,
    objects: Vec<(Vec<u8>, Vec<u8>)>,
    time_ms: u64,
}

pub struct Cluster {
    pub now_ms: u64,
    pub founding: u16,
    pub is_restored: bool,
    pub nodes: BTreeMap<u32, Node>,
    meta: MetaMachine,
    views: Vec<MetaView>,
    /// Those that have a leader.
    shards: Vec<(Log, Machine)>,
    /// Decisions on their way to the meta group.
    proposed: Vec<MetaCommand>,
}

fn node_object() -> object::Node {
    object::Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false }
}

fn table(shards: u16) -> ShardTable {
    ShardTable { replicas: vec![FOUNDERS.to_vec(); shards.into()], ..ShardTable::default() }
}

fn apply(machine: &mut Machine, entry: Bytes) -> Option<Reply> {
    let mut replies = Vec::new();
    match entry.is_empty() {
        true => drop(machine.mark_restored()),
        false => machine.apply(entry, &mut Effects::default(), &mut replies).expect("the entry is whole"),
    }
    replies.pop()
}

impl Cluster {
    pub fn new(shards: u16) -> Cluster {
        let (mut meta, now_ms) = (MetaMachine::new(), 1_800_000_000_000);
        let nodes = FOUNDERS.map(|node| (node, node_object())).to_vec();
        let found = MetaCommand::found("sim".into(), nodes, table(shards));
        meta.apply(now_ms, &found.encode()).expect("the command is whole");
        Cluster::of(meta, vec![Log::default(); shards.into()], now_ms)
    }

    pub fn restored(backup: &Backup, now_ms: u64) -> Cluster {
        let mut meta = MetaMachine::load(backup.objects.iter().cloned()).expect("the objects are whole");
        let nodes = FOUNDERS.map(|node| (node, node_object()));
        meta.bootstrap_from_backup(backup.time_ms, "sim", &nodes, &table(backup.shards)).expect("the backup fits");
        let mut logs = backup.logs.clone();
        logs.iter_mut().for_each(|log| log.entries.push(Bytes::new()));
        Cluster { is_restored: true, ..Cluster::of(meta, logs, now_ms) }
    }

    fn of(meta: MetaMachine, logs: Vec<Log>, now_ms: u64) -> Cluster {
        let view = MetaView::new(&meta).expect("the objects are whole");
        let (founding, known) = (view.growth().founding, view.growth().usable);
        let nodes = FOUNDERS.map(|node| (node, Node { view: 0, oldest: 0, known, stored: founding })).into();
        let (views, shards, proposed) = (vec![view], Vec::new(), Vec::new());
        let mut cluster = Cluster { now_ms, founding, is_restored: false, nodes, meta, views, shards, proposed };
        logs.into_iter().for_each(|log| cluster.begin(log));
        cluster
    }

    /// Gives the next shard a leader, which logs the feature level.
    fn begin(&mut self, log: Log) {
        let shard = self.shards.len() as u16 + 1;
        let mut machine = Machine::load(ShardId(shard), MetaRecord { next_seq: 1 + log.skips, ..Default::default() });
        log.entries.iter().for_each(|entry| drop(apply(&mut machine, entry.clone())));
        self.shards.push((log, machine));
        self.command(shard, &Command::Level(level::LEVEL));
    }

    fn command(&mut self, shard: u16, command: &Command) -> Option<Reply> {
        let mut builder = EntryBuilder::default();
        builder.push_command(command);
        let (entry, (log, machine)) = (builder.finish(self.now_ms), &mut self.shards[usize::from(shard) - 1]);
        log.entries.push(entry.clone());
        apply(machine, entry)
    }

    fn change(&mut self, command: &MetaCommand) -> bool {
        let reply = self.meta.apply(self.now_ms, &command.encode()).expect("the command is whole");
        self.views.push(self.newest().follow(&self.meta).expect("the objects are whole"));
        matches!(reply, MetaReply::Ok(_))
    }

    fn newest(&self) -> &MetaView {
        self.views.last().expect("the first view stays")
    }

    pub fn view(&self, node: u32) -> &MetaView {
        &self.views[self.nodes[&node].view]
    }

    /// Changes a node, which then knows the shards that its objects call usable.
    fn edit(&mut self, node: u32, edit: impl FnOnce(&mut Node)) {
        let node = self.nodes.get_mut(&node).expect("nodes only join");
        edit(node);
        node.known = node.known.max(self.views[node.view].growth().usable);
    }

    /// The node gets a snapshot of the objects, and refuses callers until then.
    pub fn admit(&mut self) {
        let number = self.nodes.len() as u32 + 1;
        let json = serde_json::to_string(&node_object()).expect("texts are JSON");
        assert!(self.change(&put(kind::NODE, &number.to_string(), json)));
        let view = self.views.len() - 1;
        self.nodes.insert(number, Node { view, oldest: view, known: self.founding, stored: self.founding });
        self.edit(number, |_| ());
    }

    pub fn restart(&mut self, node: u32, rng: &mut SmallRng) {
        self.edit(node, |node| (node.view, node.known) = (rng.random_range(node.oldest..=node.view), node.stored));
    }

    pub fn learn(&mut self, node: u32, rng: &mut SmallRng) {
        let newest = self.views.len() - 1;
        self.edit(node, |node| node.view = rng.random_range(node.view..=newest + 3).min(newest));
    }

    /// The next shard gets a leader, if this node has heard of it.
    pub fn elect(&mut self, node: u32) {
        let growth = self.view(node).growth();
        if growth.first_replicas.contains_key(&(self.shards.len() as u16 + 1)) {
            self.begin(Log { skips: growth.skips, entries: Vec::new() });
        }
    }

    pub fn note_shards(&mut self, node: u32) {
        let led = self.shards.len().min(self.view(node).shards().replicas.len()) as u16;
        self.edit(node, |node| (node.known, node.stored) = (node.known.max(led), node.known.max(led)));
    }

    /// A node that believes it leads the meta group decides from its own objects.
    pub fn decide(&mut self, node: u32) {
        let report = |(number, node): (&u32, &Node)| (*number, Report { known: node.stored, reactors: 1 });
        self.proposed.extend(growth::next(self.view(node), &self.nodes.iter().map(report).collect()));
    }

    /// Applies any of the decisions, however old.
    pub fn commit(&mut self, rng: &mut SmallRng) -> Option<&'static str> {
        let at = (!self.proposed.is_empty()).then(|| rng.random_range(0..self.proposed.len()))?;
        let command = self.proposed.swap_remove(at);
        Some(match (self.change(&command), command) {
            (true, MetaCommand::AddShards { .. }) => "shards added",
            (true, _) => "shards made usable",
            (false, _) => "late decisions refused",
        })
    }

    /// The shards that a node could name as homes.
    pub fn usable(&self, node: u32) -> Vec<u16> {
        (1..=self.view(node).growth().usable).collect()
    }

    /// The task, and whether the submission was a repeat. `None`: the id names no usable shard.
    pub fn submit(&mut self, node: u32, id: [u8; 16]) -> Option<(u64, bool)> {
        let shard = shard_of_submission(&id, self.view(node).growth().founding);
        if shard.0 > self.newest().growth().usable {
            return None;
        }
        let submit = Submit { submission: within_shard(id), jobs: vec![SubmitJob::default()], ..Submit::default() };
        match self.command(shard.0, &Command::Submit(Box::new(submit))) {
            Some(Reply::Submitted { task, repeated, .. }) => Some((shard.id(task), repeated)),
            other => panic!("shard {shard}: {other:?}"),
        }
    }

    /// Copies the next shard from this node, or last the objects. Returns whether the backup is complete.
    pub fn copy(&self, node: u32, backup: &mut Backup) -> bool {
        backup.shards = backup.shards.max(self.nodes[&node].known);
        if backup.logs.len() < backup.shards.into() {
            backup.logs.push(self.shards[backup.logs.len()].0.clone());
            return false;
        }
        (backup.objects, backup.time_ms) = (self.meta.encode_records(), self.now_ms);
        true
    }
}

fn put(kind: &str, name: &str, json: String) -> MetaCommand {
    MetaCommand::Put { kind: kind.into(), name: name.into(), json, expected_version: None, author: "sim".into() }
}
