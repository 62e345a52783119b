//! Three nodes with real folders and a real meta group. The shards are maps.

use crate::{ChunkRequest, Host, Migration, UploadPart};
use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use moso_proto::object::{self, ShardTable, kind};
use moso_proto::setting::FEATURE_LEVEL;
use moso_proto::{Code, TaskId, level, v1};
use moso_queue::Fault;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView, Object};
use moso_queue::records::blob::{Blob, CHUNK_BYTES};
use moso_queue::records::notice::Notices;
use moso_uploads::hex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub const NOW_MS: u64 = 1_000_000;
pub const LIFE_MS: u64 = 60_000;
const NODES: [u32; 3] = [1, 2, 3];

pub struct State {
    pub meta: MetaMachine,
    pub blobs: BTreeMap<String, (Blob, Vec<u8>)>,
    pub tasks: BTreeMap<u64, v1::TaskView>,
    pub notices: BTreeMap<u64, Notices>,
    pub down: BTreeSet<u32>,
    /// Changes of the meta group fail, as if the node crashed just before them.
    pub crashes: bool,
    /// How often a blob was sent to its shard.
    pub copies: usize,
}

pub struct Cluster {
    state: Mutex<State>,
    folder: tempfile::TempDir,
    migrations: Vec<Migration>,
}

/// One of the nodes. The first leads the meta group.
pub struct Node<'a>(&'a Cluster, u32);

impl Cluster {
    pub fn new() -> Cluster {
        let folder = tempfile::tempdir().unwrap();
        let migration = |node: u32| {
            let own = folder.path().join(node.to_string());
            std::fs::create_dir(&own).unwrap();
            Migration::new(own, Duration::from_millis(LIFE_MS))
        };
        let (blobs, tasks, notices, down) = Default::default();
        let state = State { meta: MetaMachine::new(), blobs, tasks, notices, down, crashes: false, copies: 0 };
        let cluster = Cluster { state: state.into(), migrations: NODES.map(migration).into(), folder };
        let member = |node| {
            let [api, peer, http] = [1, 2, 3].map(|port| format!("node{node}:{port}"));
            (node, object::Node { api, peer, http, zone: String::new(), drain: false })
        };
        let shards = ShardTable { replicas: vec![NODES.into()], ..ShardTable::default() };
        cluster
            .apply(MetaCommand::Bootstrap { cluster: "test".into(), nodes: NODES.map(member).into(), shards })
            .unwrap();
        cluster.put(kind::SETTING, FEATURE_LEVEL.name, "moso", json!({ "value": level::LEVEL }));
        cluster
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn node(&self, node: u32) -> Node<'_> {
        Node(self, node)
    }

    pub fn migration(&self, node: u32) -> &Migration {
        &self.migrations[node as usize - 1]
    }

    fn apply(&self, command: MetaCommand) -> Result<(), Fault> {
        match self.state().meta.apply(NOW_MS, &command.encode()).unwrap() {
            MetaReply::Refused { code, message } => Err(Fault::new(code, message)),
            MetaReply::Ok(_) => Ok(()),
        }
    }

    pub fn put(&self, kind: &str, name: &str, author: &str, json: Value) {
        let (kind, name, author) = (kind.into(), name.into(), author.into());
        self.apply(MetaCommand::Put { kind, name, json: json.to_string(), expected_version: None, author }).unwrap();
    }

    pub fn names(&self, kind: &str) -> Vec<String> {
        self.state().meta.list(kind).map(|object| object.name.clone()).collect()
    }

    pub fn path(&self, node: u32, name: &str) -> PathBuf {
        self.folder.path().join(node.to_string()).join(name)
    }

    /// Stores a file on these nodes, and returns its hash.
    pub fn file(&self, nodes: &[u32], content: &[u8]) -> String {
        let hash = hex(&Sha256::digest(content).into());
        nodes.iter().for_each(|&node| std::fs::write(self.path(node, &hash), content).unwrap());
        hash
    }

    /// The number of files on each node.
    pub fn files(&self) -> [usize; 3] {
        NODES.map(|node| std::fs::read_dir(self.path(node, "")).unwrap().count())
    }

    /// Lets each node that is up make one pass.
    pub async fn pass(&self) {
        for node in NODES {
            if !self.state().down.contains(&node) {
                self.migration(node).pass(&self.node(node)).await.unwrap();
            }
        }
    }

    /// Runs the migration on all nodes at once, until it ends.
    pub async fn run(&self) {
        let run = |node| async move { self.migration(node).run(&self.node(node)).await };
        futures::future::join_all(NODES.map(run)).await;
    }

    pub async fn can_back_up(&self) -> Result<(), Fault> {
        crate::check_complete(&self.node(2)).await
    }
}

#[async_trait]
impl Host for Node<'_> {
    fn view(&self) -> Arc<MetaView> {
        MetaView::new(&self.0.state().meta).unwrap().into()
    }

    fn now_ms(&self) -> u64 {
        NOW_MS
    }

    fn number(&self) -> u32 {
        self.1
    }

    fn leads_meta(&self) -> bool {
        self.1 == NODES[0]
    }

    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        Ok(self.0.state().meta.get(kind, name).cloned())
    }

    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault> {
        Ok(self.0.state().meta.list(kind).cloned().collect())
    }

    async fn change(&self, command: MetaCommand) -> Result<(), Fault> {
        let crashes = self.0.state().crashes;
        if crashes { Err(Fault::not_leader(0)) } else { self.0.apply(command) }
    }

    async fn has_blob(&self, name: &str) -> Result<bool, Fault> {
        Ok(self.0.state().blobs.contains_key(name))
    }

    async fn adopt_blob(&self, blob: Blob, mut chunks: BoxStream<'_, Result<Bytes, Fault>>) -> Result<(), Fault> {
        let mut content = Vec::new();
        // Like a node, this stores a blob without waiting for the end of the stream.
        for number in 0..blob.chunks() as usize {
            assert_eq!(content.len(), number * CHUNK_BYTES);
            content.extend(chunks.try_next().await?.unwrap());
        }
        assert_eq!(content.len() as u64, blob.bytes);
        let mut state = self.0.state();
        state.copies += 1;
        state.blobs.entry(blob.name.to_string()).or_insert((blob, content));
        Ok(())
    }

    async fn task(&self, task: TaskId) -> Result<v1::TaskView, Fault> {
        self.0.state().tasks.get(&task.0).cloned().ok_or_else(|| Fault::new(Code::NotFound, "no such task"))
    }

    async fn adopt_notices(&self, task: TaskId, notices: Notices) -> Result<(), Fault> {
        self.0.state().notices.entry(task.0).or_insert(notices);
        Ok(())
    }

    async fn read_from(&self, node: u32, request: ChunkRequest) -> Result<UploadPart, Fault> {
        let is_down = self.0.state().down.contains(&node);
        if is_down { Err(Fault::not_leader(0)) } else { self.0.migration(node).read(request).await }
    }
}
