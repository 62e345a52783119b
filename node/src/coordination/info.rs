//! The cluster as this node sees it: its own figures, and what the other nodes reported.

use crate::coordination::hints::waiting;
use crate::coordination::outlook::{all_moves, moves_led_here};
use crate::model::hints::{Figures, ShardStatus};
use crate::net::peer::Peers;
use crate::net::tls::{Tls, validity};
use crate::shared_state::NodeState;
use crate::shared_state::rejections::Rejections;
use crate::shared_state::sessions::Sessions;
use crate::shared_state::updates::NodeReport;
use moso_base::clock::Clock;
use moso_base::process;
use moso_proto::health::{NodeHealth, Status};
use moso_proto::level::LEVEL;
use moso_proto::object::Subject;
use moso_proto::view::{Cluster, LimitView, NodeView, QueueView, Rejected, ShardView};
use moso_queue::dispatch::usage::Usage;
use moso_queue::meta::MetaView;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub struct ClusterInfo {
    pub node_state: Arc<NodeState>,
    pub peers: Arc<Peers>,
    pub sessions: Arc<Sessions>,
    /// Data folder, for its free space.
    pub data: PathBuf,
    /// Folder of the history; empty: none.
    pub history: PathBuf,
    pub rejections: Arc<Rejections>,
    pub tls: Option<Arc<Tls>>,
    pub clock: Clock,
}

/// For each limit, the number of jobs that use it and the maximum.
fn limits(meta: &MetaView, usage: &Usage) -> Vec<LimitView> {
    let limits = meta.users().filter_map(|entry| match Subject::of_key(&entry.name) {
        Subject::Limit(name) => Some((name, &entry.name)),
        _ => None,
    });
    let view = |(name, object): (&str, &String)| LimitView {
        name: name.to_owned(),
        running: usage.of(object).jobs,
        max_running: meta.limit(object),
    };
    limits.map(view).collect()
}

pub(super) fn unreached_shards(node_state: &NodeState, peers: &Peers) -> u32 {
    let reaches = |node: u32| node == node_state.node || peers.is_connected(node);
    node_state.shards.iter().filter(|slot| !reaches(slot.leader())).count() as u32
}

impl ClusterInfo {
    pub fn own(&self) -> NodeView {
        let node_state = &self.node_state;
        let meta = node_state.meta.load();
        let node = meta.node(node_state.node);
        let counters = &node_state.counters;
        NodeView {
            id: node_state.node,
            api: node.map(|n| n.api.clone()).unwrap_or_default(),
            http: node.map(|n| n.http.clone()).unwrap_or_default(),
            up: true,
            version: env!("CARGO_PKG_VERSION").into(),
            leaders: node_state.led_here().count() as u32,
            replicas: node_state.shards.with_new().filter(|s| s.inbox.load().is_some()).count() as u32,
            rss_bytes: process::rss_bytes(),
            cpu_us: process::cpu_us(),
            written_bytes: process::written_bytes(),
            log_syncs: process::LOG_SYNCS.load(Ordering::Relaxed),
            state_writes: process::STATE_WRITES.load(Ordering::Relaxed),
            peer_frames: self.peers.frames_received(),
            disk_free_bytes: process::disk_free_bytes(&self.data),
            sessions: self.sessions.len() as u64,
            heartbeats: counters.heartbeats.load(Ordering::Relaxed),
            refused: counters.refused.load(Ordering::Relaxed),
            job_bytes: node_state.shards.iter().map(|s| s.status.load().job_bytes).sum(),
            disk_low: node_state.health.disk().refusal().is_some(),
            disk_stuck: node_state.health.disk().is_stuck(),
            damaged_replicas: [node_state.health.lost().to_vec(), node_state.unreadable()].concat(),
            uptime_s: self.clock.mono_us() / 1_000_000,
            ready: Some(node_state.queues_ready()),
        }
    }

    pub fn own_health(&self) -> NodeHealth {
        let validity = self.tls.as_ref().map(|tls| tls.validity());
        let mut health = NodeHealth::default();
        health.certificate_end_ms = validity.map(|validity| validity.end_ms);
        health.authority_end_ms = validity.map(|validity| validity.authority_end_ms);
        health.clock_off_ms = Some(self.clock.system_base_ms() - self.clock.base_of_ms(self.clock.wall_ms()));
        health.reactors = self.node_state.setup().reactors as u32;
        health.shards = self.node_state.shards.stored.load(Ordering::Relaxed);
        health.history_fails = self.node_state.ends().fails.load(Ordering::Relaxed);
        health.failing_tasks = self.node_state.health.failing_tasks().names();
        let is_unreached = |node: &u32| self.peers.is_up(*node) && !self.peers.is_connected(*node);
        let meta = self.node_state.meta.load();
        let others = meta.nodes().keys().copied().filter(|node| *node != self.node_state.node);
        health.disconnected = others.clone().filter(|node| !self.peers.is_connected(*node)).collect();
        (health.not_ready, health.knows_cluster) = (self.ready().err(), Some(meta.version() > 0));
        health.unreadable_replicas = self.node_state.unreadable();
        health.stale_replicas = self.node_state.health.stale();
        health.log_damage = self.node_state.health.log_damage();
        health.moves = moves_led_here(&self.node_state, &self.peers);
        health.unreached = others.filter(is_unreached).collect();
        health.unreached_shards = self.unreached_shards();
        let own = &self.node_state.health;
        (health.disk, health.disk_usage) = (own.disk_shortage(), own.disk_usage.lock().clone());
        let replication = own.replication.lock().clone();
        health.replicated_shards =
            Some(replication.iter().filter(|(_, of)| of.is_none()).map(|(shard, _)| *shard).collect());
        health.degraded_shards = replication.into_values().flatten().collect();
        health.damaged_bodies = own.damaged_bodies.load(Ordering::Relaxed);
        health.lost_bodies = own.lost_bodies.load(Ordering::Relaxed);
        health.config_fails = own.config_fails.load(Ordering::Relaxed);
        health.is_stopping = own.is_stopping();
        let pace = own.write_times.lock().pace(self.clock.mono_ms());
        (health.write_best_ms, health.write_worst_ms) = (pace.best_ms, pace.worst_ms);
        health.is_disk_slow = pace.is_always_slow();
        health.is_starved = own.starvation.is_starved(self.clock.mono_ms());
        health
    }

    /// The number of shards to whose leader this node cannot forward a heartbeat.
    pub fn unreached_shards(&self) -> u32 {
        unreached_shards(&self.node_state, &self.peers)
    }

    pub fn figures(&self) -> Figures {
        let failed_bytes = self.node_state.health.own_failed_bytes.lock().clone();
        Figures { view: self.own(), health: self.own_health(), failed_bytes }
    }

    pub fn status(&self) -> Status {
        let (meta, hints) = (self.node_state.meta.load(), self.node_state.hints());
        // Of two nodes, each takes its own clock for the right one.
        let offsets: BTreeMap<_, _> = self.node_state.clock_offsets().into_iter().collect();
        let health = meta.nodes().iter().map(|(&id, node)| {
            let mut health = match id == self.node_state.node {
                true => self.own_health(),
                false => hints.get(&id).and_then(|hints| hints.load().node_health()).unwrap_or_default(),
            };
            (health.node, health.draining) = (id, node.drain);
            health.clock_off_ms = offsets.get(&id).copied().or(health.clock_off_ms);
            health
        });
        let mut status = Status::new(self.view(), self.clock.wall_ms(), health.collect());
        status.founding_shards = self.node_state.shards.founding();
        (status.moves, status.last_backup_ms) = (all_moves(&self.node_state, &status.health), meta.last_backup_ms());
        status.failed_payloads = self.node_state.health.failed_payloads.load().to_vec();
        status.homes = super::homes::for_clients(&self.node_state);
        status
    }

    fn view(&self) -> Cluster {
        let node_state = &self.node_state;
        let meta = node_state.meta.load();
        let mut statuses: BTreeMap<u16, ShardStatus> = BTreeMap::new();
        let mut queues: BTreeMap<u32, QueueView> = BTreeMap::new();
        for (&id, &leased) in &node_state.accounting.usage().queue_leased {
            queues.entry(id).or_default().leased = leased;
        }
        for slot in node_state.led_here() {
            statuses.insert(slot.shard, **slot.status.load());
        }
        let mut add = |queue, ready| queues.entry(queue).or_default().ready += ready;
        node_state.queues_ready().into_iter().for_each(|(queue, ready)| add(queue, ready));
        for (&node, hints) in node_state.hints().iter() {
            let hints = hints.load();
            // The last report of a node that is down would be counted beside those of its successors.
            if hints.shards.iter().all(|hint| node_state.leader(hint.status.shard) != Some(node)) {
                continue;
            }
            let ready = hints.node_view().and_then(|view| view.ready);
            ready.unwrap_or_default().into_iter().for_each(|(queue, ready)| add(queue, ready));
            for shard in &hints.shards {
                let number = shard.status.shard;
                if node_state.shard(number).is_none_or(|s| s.leader() != node) {
                    continue;
                }
                statuses.insert(number, shard.status);
            }
        }
        for (queue, waiting) in waiting(&node_state.meta, &node_state.dispatch, &self.peers) {
            queues.entry(queue).or_default().waiting_workers = waiting;
        }
        let queues = queues.into_iter().filter_map(|(id, view)| {
            let name = meta.queue_by_id(id)?.name.clone();
            Some(QueueView { queue: name, ..view })
        });
        Cluster {
            cluster: node_state.setup().cluster.clone(),
            feature_level: meta.level(),
            node: node_state.node,
            nodes: self.nodes(),
            shards: self.shards(&statuses),
            queues: queues.collect(),
            limits: limits(&meta, &node_state.accounting.usage()),
            rejected: self.rejected(),
            history: self.history.display().to_string(),
        }
    }

    /// The most frequent rejections of each node.
    fn rejected(&self) -> Vec<Rejected> {
        let meta = self.node_state.meta.load();
        self.rejections.everywhere(self.node_state.node, |node| meta.node(node).is_some())
    }

    fn nodes(&self) -> Vec<NodeView> {
        let meta = self.node_state.meta.load();
        let view = |(&id, node): (&u32, &moso_proto::object::Node)| {
            if id == self.node_state.node {
                return self.own();
            }
            let told = self.node_state.hints().get(&id).and_then(|h| h.load().node_view()).unwrap_or_default();
            NodeView { id, api: node.api.clone(), http: node.http.clone(), up: self.peers.is_up(id), ..told }
        };
        meta.nodes().iter().map(view).collect()
    }

    /// The node that leads a group; 0 if this node knows none, or has not heard from it for a while.
    fn leader(&self, shard: u16) -> u32 {
        let state = &self.node_state;
        let confirms = |leader: u32| {
            let reports = |report: &Arc<NodeReport>| {
                shard == 0 || report.load().shards.iter().any(|hint| hint.status.shard == shard)
            };
            leader == state.node || self.peers.is_connected(leader) && state.hints().get(&leader).is_some_and(reports)
        };
        let is_doubtful = state.health.outlook().health.leaderless.contains(&shard);
        state.leader(shard).filter(|&leader| !is_doubtful || confirms(leader)).unwrap_or(0)
    }

    fn shards(&self, statuses: &BTreeMap<u16, ShardStatus>) -> Vec<ShardView> {
        let node_state = &self.node_state;
        let meta_group = ShardView {
            shard: 0,
            leader: self.leader(0),
            replicas: node_state.meta.voters().to_vec(),
            ..ShardView::default()
        };
        let shards = node_state.shards.iter().map(|slot| {
            let status = statuses.get(&slot.shard).copied().unwrap_or_default();
            ShardView {
                shard: slot.shard,
                replicas: slot.replicas.load().to_vec(),
                leader: self.leader(slot.shard),
                term: status.term,
                commit: status.commit,
                applied: status.applied,
                lag: status.lag,
                live: status.live,
                ready: status.ready,
                leased: status.leased,
                ended: status.ended,
            }
        });
        std::iter::once(meta_group).chain(shards).collect()
    }

    /// Whether the node can serve: its certificate is valid, it knows the cluster's objects and
    /// feature level, and every shard has a leader.
    pub fn ready(&self) -> Result<(), String> {
        if let Some(refusal) = self.tls.as_ref().and_then(|tls| tls.validity().refusal(validity::now_ms())) {
            return Err(refusal);
        }
        let meta = self.node_state.meta.load();
        if meta.version() == 0 {
            let refusal = self.node_state.check_founding(&self.peers).err().into_iter().chain(self.peers.refusal());
            let refusal: String = refusal.map(|reason| format!(": {reason}")).collect();
            return Err(format!("the meta group has not been formed yet{refusal}"));
        }
        // The objects on disk are known before the first leader has logged the level.
        if meta.level() < LEVEL {
            return Err(format!("the meta group has not reached feature level {LEVEL} yet"));
        }
        if self.leader(0) == 0 && self.node_state.health.outlook().health.leaderless.contains(&0) {
            return Err(
                "this node cannot reach the leader of the meta group, so its queues and users may be outdated".into()
            );
        }
        match self.node_state.shards.iter().find(|slot| self.leader(slot.shard) == 0) {
            Some(slot) => Err(format!("shard {} has no leader", slot.shard)),
            None => Ok(()),
        }
    }
}
