//! The replicas on this node: opened when the shard table assigns one, destroyed when the table removes it.
//!
//! A replica is removed from disk in a crash-safe order: its state's folder is renamed, so that it is never opened
//! again; its log is removed; then the folder is deleted. A start completes an interrupted removal.

use crate::config::Config;
use crate::local_shards::group::AnyGroup;
use crate::local_shards::log_writer::{LogTask, LogWriter};
use crate::local_shards::mailbox::{Mailbox, Task, reactor_of};
use crate::local_shards::open::Opener;
use crate::shared_state::NodeState;
use crate::shared_state::inbox::Inbox;
use moso_base::error::Error;
use moso_proto::shards::{FOUNDING_INCARNATION, node_of};
use moso_queue::meta::MetaView;
use moso_queue::meta::growth::Growth;
use moso_shard::ConfState;
use moso_shard::lifecycle::{Decision, Placement, decide, lost_while_leaving, may_open};
use moso_store::disk::Draw;
use moso_store::log::{LogState, SegmentLog};
use moso_store::state::StateStore;
use moso_store::{Incarnations, SharedRocks};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Suffix of a folder whose replica is being destroyed.
pub const GONE: &str = "gone";

pub struct LocalReplicas {
    pub config: Config,
    pub node_state: Arc<NodeState>,
    pub mailboxes: Vec<Arc<Mailbox>>,
    pub log: Arc<SegmentLog>,
    /// RocksDB's memory and threads.
    pub shared: Arc<SharedRocks>,
    /// Incarnations of replicas that were ever on this node.
    pub incarnations: Incarnations,
}

impl LocalReplicas {
    /// Destroys replicas to match the shard table. Returns id and shard of those that are missing here.
    ///
    /// # Errors
    /// The table does not fit this node's configuration.
    pub fn follow(&self, view: &MetaView) -> Result<Vec<(u64, u16)>, Error> {
        if view.version() == 0 {
            return Ok(Vec::new());
        }
        let table = view.shards();
        let (configured, founding) = (self.config.shards, view.growth().founding);
        if configured != founding {
            let reason = format!(
                "shards = {configured}: the cluster was created with {founding} shards; set shards = {founding}"
            );
            return Err(Error::Config(vec![reason]));
        }
        let (mut wanted_here, mut waiting) = (Vec::new(), Vec::new());
        for (slot, nodes) in self.node_state.shards.with_new().zip(&table.replicas) {
            let shard = slot.shard;
            if **slot.replicas.load() != *nodes {
                slot.replicas.store(Arc::new(nodes.clone()));
            }
            let placement = Placement {
                wanted: table.wanted(shard).into_iter().find(|&replica| node_of(replica) == self.config.node),
                leaving: table.leaving(shard),
                last_incarnation: table.last_incarnation.max(FOUNDING_INCARNATION),
            };
            let local = slot.local.load(Ordering::Acquire);
            let opened = Some(local).filter(|&local| local > 0);
            let was_here = |peer| node_of(peer) == self.config.node && !self.incarnations.is_unused(peer as u32);
            match decide(opened, placement) {
                Decision::Stay => wanted_here.extend(lost_while_leaving(opened, placement, was_here).zip(Some(shard))),
                Decision::Open(peer) => wanted_here.push((peer, shard)),
                Decision::Destroy => {
                    waiting.extend(placement.wanted.filter(|&peer| self.incarnations.is_unused(peer as u32)));
                    let mailbox = &self.mailboxes[reactor_of(shard, self.mailboxes.len())];
                    mailbox.task(Task::Retire { shard, peer: local });
                }
            }
        }
        wanted_here.retain(|&(peer, _)| may_open(peer, &waiting));
        Ok(wanted_here)
    }

    /// Opens missing replicas. Returns the shards whose replica was damaged or lost, and must be replaced by a new one.
    /// Blocks on the disk.
    ///
    /// # Errors
    /// A state or the log cannot be opened or written.
    pub fn open_missing(&self, mut missing: Vec<(u64, u16)>, growth: &Growth) -> Result<Vec<u16>, Error> {
        let mut lost = Vec::new();
        // In the order in which the incarnations were assigned: otherwise a lower one would count as used before.
        missing.sort_unstable();
        for (peer, shard) in missing {
            match self.incarnations.is_unused(peer as u32) {
                true if self.node_state.health.disk().ledger.room(Draw::Cleanup) == 0 => break,
                true => match self.open(shard, peer, growth) {
                    // A later call continues with this one.
                    Err(error) if error.is_no_space() => break,
                    opened => opened?,
                },
                false => lost.push(shard),
            }
        }
        Ok(lost)
    }

    /// The number of shards that this node should know, if that is not on disk yet: added ones count once they have a
    /// leader, so that calls to all shards need not wait for them.
    pub fn unstored_shards(&self) -> Option<u16> {
        let shards = &self.node_state.shards;
        let known = shards.known();
        let led = shards.with_new().skip(known.into()).take_while(|slot| slot.leader() > 0).last();
        Some(led.map_or(known, |slot| slot.shard)).filter(|count| *count > shards.stored.load(Ordering::Relaxed))
    }

    /// Blocks on the disk. If that is full, a later call tries again.
    pub fn store_shards(&self, count: u16) {
        match moso_store::identity::store_known_shards(&self.config.data, count) {
            Ok(()) => {
                self.node_state.shards.know(count);
                self.node_state.shards.stored.store(count, Ordering::Relaxed);
            }
            Err(error) => tracing::warn!(%error, "the added shards cannot be used until this node has recorded them \
                 on disk"),
        }
    }

    /// Opens one of the first replicas of a shard, or a joining one, which is empty until its leader sends a snapshot.
    fn open(&self, shard: u16, peer: u64, growth: &Growth) -> Result<(), Error> {
        // The log may be left over from a damaged or lost replica.
        if self.log.load(shard) != LogState::none() {
            self.log.remove(shard)?;
        }
        let opener = Opener { config: &self.config, data: &self.config.data, shared: &self.shared, log: &self.log };
        let first = growth.first_replicas.get(&shard).filter(|first| first.contains(&peer));
        if let Some(voters) = first.cloned() {
            opener.create(shard, peer, &ConfState { voters, ..ConfState::default() }, growth.skips)?;
        }
        self.incarnations.is_new(peer as u32)?;
        let (store, group) = opener.group(shard, peer, None)?;
        tracing::info!(shard, peer, "opened a {} replica", if first.is_some() { "new shard's" } else { "joining" });
        let mailbox = &self.mailboxes[reactor_of(shard, self.mailboxes.len())];
        let Some(slot) = self.node_state.shard(shard) else { return Ok(()) };
        slot.store.store(Some(store));
        slot.inbox.store(Some(Arc::new(Inbox::new(crate::shared_state::inbox::INBOX, shard, mailbox.bell()))));
        slot.leader.store(0, Ordering::Relaxed);
        slot.local.store(peer, Ordering::Release);
        mailbox.task(Task::Add(Box::new(AnyGroup::Jobs(group))));
        Ok(())
    }
}

/// Removes an ended replica from disk, and allows a new one of the shard.
pub fn destroy(
    node_state: Arc<NodeState>,
    writer: LogWriter,
    log: Arc<SegmentLog>,
    (data, shard, peer): (PathBuf, u16, u64),
    store: Arc<StateStore>,
) {
    let work = move || {
        let dir = store.dir().to_owned();
        let mut store = store;
        while let Err(shared) = Arc::try_unwrap(store) {
            store = shared;
            std::thread::sleep(Duration::from_millis(20));
        }
        persist(shard, || rename_gone(&dir));
        writer.write(LogTask::Remove { shard });
        let is_there = |held: LogState| held.last_index > 0 || held.hard_state.term > 0;
        while is_there(log.load(shard)) {
            std::thread::sleep(Duration::from_millis(20));
        }
        // A start would remove the shard's log again, so no new replica may come here before this has succeeded.
        persist(shard, || remove_rest(&data, shard, peer, &gone_path(&dir)));
        tracing::info!(shard, "a retired replica was removed from this node");
        if let Some(slot) = node_state.shard(shard) {
            slot.local.store(0, Ordering::Release);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("remover".into()).spawn(work) {
        tracing::error!(shard, %error, "cannot remove a retired replica's files; will retry at the next start");
    }
}

/// Repeats a step of a removal until it succeeds, because later replicas on this node wait for that.
fn persist<E: std::fmt::Display>(shard: u16, step: impl Fn() -> Result<(), E>) {
    while let Err(error) = step() {
        tracing::error!(shard, %error, "cannot remove a retired replica; will retry in 10 s");
        std::thread::sleep(Duration::from_secs(10));
    }
}

/// Removes the replica's other folders, such as unused snapshots, before the one that marks it as destroyed.
fn remove_rest(data: &Path, shard: u16, peer: u64, gone: &Path) -> Result<(), Error> {
    let io = |error| Error::io(format!("removing {}", gone.display()), error);
    for dir in moso_store::replicas_on_disk(data)?.remove(&(shard, peer)).unwrap_or_default() {
        moso_store::remove_folder(&dir).map_err(io)?;
    }
    moso_store::remove_parts(data, Some(shard)).map_err(io)?;
    match moso_store::is_marked_damaged(gone) {
        // Most of its records are still readable, which matters if the other replicas are lost during the rebuild.
        true => moso_store::DamagedReplicas::load(data)?.move_one(gone, shard, peer),
        false => moso_store::folders::discard_state(gone).map_err(io),
    }
}

fn gone_path(dir: &Path) -> PathBuf {
    let name = dir.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    dir.with_file_name(format!("{name}.{GONE}"))
}

fn rename_gone(dir: &Path) -> std::io::Result<()> {
    match std::fs::rename(dir, gone_path(dir)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => dir.parent().map_or(Ok(()), moso_store::folders::sync_folder),
    }
}

/// Completes removals that were interrupted when the node stopped, and removes the snapshots that were on their way.
///
/// # Errors
/// `Io`; the log cannot be written.
pub fn finish_destroying(data: &Path, log: &SegmentLog) -> Result<(), Error> {
    let outgoing = moso_store::outgoing_dir(data);
    match std::fs::remove_dir_all(&outgoing) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(Error::io(format!("emptying {}", outgoing.display()), error));
        }
        _ => {}
    }
    let dir = data.join("shards");
    let io = |error| Error::io(format!("reading {}", dir.display()), error);
    let Ok(entries) = std::fs::read_dir(&dir) else { return Ok(()) };
    for entry in entries {
        let entry = entry.map_err(io)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(replica) = name.strip_suffix(&format!(".{GONE}")) else { continue };
        let replica = replica.split_once('.').map_or(replica, |(replica, _)| replica);
        let parsed = replica.split_once('-').and_then(|(s, p)| Some((s.parse::<u16>().ok()?, p.parse::<u64>().ok()?)));
        let Some((shard, peer)) = parsed else { continue };
        // No other replica of the shard can be here until this one is removed.
        log.remove(shard)?;
        remove_rest(data, shard, peer, &entry.path())?;
    }
    moso_store::remove_parts(data, None).map_err(io)
}
