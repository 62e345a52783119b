//! Opens a node's shards: loads the state from its store, and replays the log after it.

use crate::config::Config;
use crate::local_shards::bootstrap::{bootstrap, initial_meta_members, peer_of};
use crate::local_shards::group::jobs::JobShard;
use crate::local_shards::group::objects::MetaGroup;
use crate::local_shards::group::{Group, META_RECORD};
use crate::local_shards::machine::load_machine;
use crate::local_shards::snapshot::{Loaded, Prepared};
use moso_base::error::Error;
use moso_base::limits::CACHE_SHARE_MIN;
use moso_queue::machine::MetaRecord;
use moso_queue::meta::{MetaMachine, MetaView};
use moso_shard::core::Core;
use moso_shard::jobs::Jobs;
use moso_shard::objects::Objects;
use moso_shard::{BOOTSTRAP, ConfState, Durable, Entry, LogReader, Position, Replica, ReplicaConfig};
use moso_store::folders::replicas_on_disk;
use moso_store::rocks::STATE_STORE;
use moso_store::{Applied, SegmentLog, ShardAppend, SharedRocks, StateStore};
use std::io;
use std::path::Path;
use std::sync::Arc;

struct ShardLog {
    shard: u16,
    log: Arc<SegmentLog>,
}

impl LogReader for ShardLog {
    fn entries(&self, low: u64, high: u64, bytes_max: u64) -> io::Result<Vec<Entry>> {
        Ok(self.log.entries(self.shard, low, high, bytes_max)?)
    }

    fn term(&self, index: u64) -> io::Result<u64> {
        Ok(self.log.term(self.shard, index)?)
    }
}

/// The resources needed to open a replica.
pub struct Opener<'a> {
    pub config: &'a Config,
    /// The data folder.
    pub data: &'a Path,
    pub shared: &'a SharedRocks,
    pub log: &'a Arc<SegmentLog>,
}

impl Opener<'_> {
    /// Opens a replica of a data shard. `initial_members`: members of the shard if it is being created.
    pub fn group(
        &self,
        shard: u16,
        peer: u64,
        initial_members: Option<&ConfState>,
    ) -> Result<(Arc<StateStore>, Group<JobShard>), Error> {
        let (store, replica, applied) = self.replica(shard, peer, initial_members)?;
        self.assemble(store, replica, applied)
    }

    fn assemble(
        &self,
        store: Arc<StateStore>,
        replica: Replica,
        applied: Position,
    ) -> Result<(Arc<StateStore>, Group<JobShard>), Error> {
        let machine = load_machine(replica.shard(), &store)?;
        let policy = crate::local_shards::maintenance::policy(&MetaView::default());
        let core = Core::new(replica, Jobs::new(machine, policy), applied, self.election_ms());
        Ok((store.clone(), Group::new(core, store, JobShard::default(), self.data)?))
    }

    /// Creates a replica of a shard that is added to the cluster, whole or not at all: one that a crash left without
    /// members would wait for ever if that happened to most of them. The shard leaves out the first `skips` numbers.
    pub fn create(&self, shard: u16, peer: u64, members: &ConfState, skips: u64) -> Result<(), Error> {
        let (outgoing, dir) = (moso_store::outgoing_dir(self.data), moso_store::replica_dir(self.data, shard, peer));
        let making = outgoing.join(format!("new-{shard}-{peer}"));
        let io = |error| Error::io(format!("making {}", dir.display()), error);
        std::fs::create_dir_all(&outgoing).map_err(io)?;
        let store = StateStore::open(&making, shard, self.shared)?;
        let mut batch = store.writer();
        batch.put_meta(META_RECORD, &MetaRecord { next_seq: 1 + skips, ..MetaRecord::default() }.encode());
        store.commit(batch, Applied { index: BOOTSTRAP.index, term: BOOTSTRAP.term }, Some(members))?;
        store.flush()?;
        drop(store);
        // Not a truncation, which would reach the disk only with the next append.
        let restart = Some((BOOTSTRAP.index, BOOTSTRAP.term));
        self.log.append(&[ShardAppend { shard, restart, ..ShardAppend::default() }])?;
        std::fs::rename(&making, &dir).map_err(io)?;
        std::fs::File::open(moso_store::folders::shards_dir(self.data)).and_then(|folder| folder.sync_all()).map_err(io)
    }

    pub fn meta(&self) -> Result<Group<MetaGroup>, Error> {
        let initial_members = (!self.config.join).then(|| initial_meta_members(self.config));
        let (store, mut replica, applied) = self.replica(0, peer_of(self.config.node), initial_members.as_ref())?;
        // Every node acts on its own copy of the objects.
        replica.broadcast_commits();
        let machine = MetaMachine::load(store.records()?.into_iter())?;
        let bootstrap = (!self.config.join).then(|| bootstrap(self.config));
        let core = Core::new(replica, Objects::new(machine), applied, self.election_ms());
        Group::new(core, store, MetaGroup::new(bootstrap), self.data)
    }

    /// Opens a replica whose state is lost, with an empty one in `dir`: see [`Replica::open_witness`].
    pub fn witness(&self, shard: u16, peer: u64, dir: &Path) -> Result<(Arc<StateStore>, Group<JobShard>), Error> {
        let log = Box::new(ShardLog { shard, log: self.log.clone() });
        let replica = Replica::open_witness(self.replica_config(shard, peer), self.logged(shard), log)?;
        let store = Arc::new(StateStore::open(dir, shard, self.shared)?);
        store.attach(self.log.segments());
        store.stand_in();
        self.assemble(store, replica, Position::default())
    }

    fn logged(&self, shard: u16) -> Durable {
        let found = self.log.load(shard);
        Durable {
            hard_state: found.hard_state,
            truncated: Position { index: found.truncated.0, term: found.truncated.1 },
            last_index: found.last_index,
            ..Durable::default()
        }
    }

    fn replica_config(&self, shard: u16, peer: u64) -> ReplicaConfig {
        ReplicaConfig {
            cache_bytes_max: CACHE_SHARE_MIN,
            election_ticks: self.config.election_ticks,
            heartbeat_ticks: self.config.heartbeat_ticks,
            ..ReplicaConfig::new(shard, peer)
        }
    }

    fn election_ms(&self) -> u64 {
        u64::from(self.config.election_ticks) * self.config.raft_tick_ms
    }

    fn replica(
        &self,
        shard: u16,
        peer: u64,
        initial_members: Option<&ConfState>,
    ) -> Result<(Arc<StateStore>, Replica, Position), Error> {
        let store = open_store(self.data, shard, peer, self.log, self.shared)?;
        if let Some(members) = initial_members {
            bootstrap_replica(shard, &store, self.log, members)?;
        }
        let logged = self.logged(shard);
        let (applied, durable) = match store.applied() {
            Some((applied, members)) if applied.index == BOOTSTRAP.index => {
                (applied, Durable::bootstrap(members, logged))
            }
            Some((applied, members)) => (applied, Durable { conf_state: members, applied: applied.index, ..logged }),
            // The replica joined and waits for its first snapshot.
            None if logged.last_index == 0 => (Applied::default(), logged),
            None => {
                let reason = format!(
                    "the stored state is missing, although the replica is not new (its log ends at entry {})",
                    logged.last_index
                );
                return Err(Error::Damaged { shard, what: STATE_STORE, at: 0, reason });
            }
        };
        let replica = Replica::open(
            self.replica_config(shard, peer),
            durable,
            Box::new(ShardLog { shard, log: self.log.clone() }),
        )?;
        Ok((store, replica, Position { index: applied.index, term: applied.term }))
    }
}

/// Turns an empty state into that of a bootstrap replica.
fn bootstrap_replica(shard: u16, store: &StateStore, log: &SegmentLog, members: &ConfState) -> Result<(), Error> {
    let Position { index, term } = BOOTSTRAP;
    if store.applied().is_none() {
        store.commit(store.writer(), Applied { index, term }, Some(members))?;
        store.flush()?;
    }
    if log.load(shard).last_index == 0 {
        log.truncate_prefix(shard, index, term)?;
    }
    Ok(())
}

/// Loads a snapshot of a shard's state.
///
/// # Errors
/// `Damaged`, `Read`.
pub fn load(shard: u16, store: Arc<StateStore>, at: Position) -> Result<Prepared, Error> {
    let machine = match shard {
        0 => Loaded::Objects(Box::new(MetaMachine::load(store.records()?.into_iter())?)),
        _ => Loaded::Jobs(Box::new(load_machine(shard, &store)?)),
    };
    Ok(Prepared { store, machine, at })
}

/// Opens a replica's state, or creates an empty one. An interrupted restore of a snapshot leaves several folders. The
/// one in use is the one with the lowest applied index that reaches the log's truncation point: the log restarts after
/// the snapshot in a single write, and from then on the old state does not reach that point. The other folders are
/// removed.
pub fn open_store(
    data: &Path,
    shard: u16,
    peer: u64,
    log: &SegmentLog,
    shared: &SharedRocks,
) -> Result<Arc<StateStore>, Error> {
    let base = moso_store::replica_dir(data, shard, peer);
    let mut folders = replicas_on_disk(data)?.remove(&(shard, peer)).unwrap_or_default();
    if folders.is_empty() {
        folders.push(base);
    }
    let cut = log.load(shard).truncated.0;
    let (mut opened, mut broken) = (Vec::new(), Vec::new());
    for dir in folders {
        match StateStore::open(&dir, shard, shared) {
            Ok(store) => opened.push((store.applied().map_or(0, |(applied, _)| applied.index), store)),
            Err(error) if error.is_damage() => broken.push((dir, error)),
            Err(error) => return Err(error),
        }
    }
    // A state that was being deleted, or a snapshot that was being checked, does not matter beside one that fits the log.
    let fits = |at: Applied| at.index >= cut && log.term(shard, at.index).is_ok_and(|term| term == at.term);
    let is_usable = |store: &StateStore| store.applied().map_or(log.load(shard).last_index == 0, |(at, _)| fits(at));
    if !broken.is_empty() && !opened.iter().any(|(_, store)| is_usable(store)) {
        return Err(broken.swap_remove(0).1);
    }
    opened.sort_by_key(|(applied, _)| *applied);
    let most = opened.last().map_or(0, |(applied, _)| *applied);
    // Right after the bootstrap, the log has a truncation point although nothing was applied.
    let position = opened.iter().position(|(applied, _)| *applied >= cut || cut <= BOOTSTRAP.index);
    let Some(position) = position else {
        let reason =
            format!("entries are missing: the log was truncated at {cut}, but the stored state ends at {most}");
        return Err(Error::Damaged { shard, what: STATE_STORE, at: most, reason });
    };
    let (_, store) = opened.swap_remove(position);
    store.attach(log.segments());
    let others = opened.into_iter().map(|(_, other)| other.dir().to_owned());
    for dir in others.chain(broken.into_iter().map(|(dir, _)| dir)) {
        moso_store::folders::discard_state(&dir)
            .map_err(|error| Error::io(format!("removing {}", dir.display()), error))?;
    }
    Ok(Arc::new(store))
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_store::{LogOptions, SharedOptions};

    #[test]
    fn an_added_shard_is_whole_after_a_restart_before_its_first_entry() {
        let (folder, config, peer) = (tempfile::tempdir().unwrap(), Config::default(), 1 << 32 | 5);
        let (data, shared) = (folder.path(), SharedRocks::new(&SharedOptions::default()).unwrap());
        [moso_store::log_dir(data), moso_store::folders::shards_dir(data)]
            .iter()
            .for_each(|dir| std::fs::create_dir(dir).unwrap());
        let open_log =
            || Arc::new(SegmentLog::open(&moso_store::log_dir(data), &LogOptions { segment_bytes: 1 << 20 }).unwrap());
        let members = ConfState { voters: vec![peer, 2 << 32 | 5, 3 << 32 | 5], ..ConfState::default() };
        Opener { config: &config, data, shared: &shared, log: &open_log() }.create(7, peer, &members, 1_000).unwrap();

        let log = open_log();
        let (_, group) = Opener { config: &config, data, shared: &shared, log: &log }.group(7, peer, None).unwrap();
        assert_eq!(group.core().state().next_seq(), 1_001);
        assert_eq!(group.core().replica_ref().conf_state().voters.len(), 3);
        assert_eq!(log.load(7).last_index, BOOTSTRAP.index, "otherwise it would refuse the first entry");
    }
}
