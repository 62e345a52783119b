//! Opens a replica from its node's disk.

use super::{Around, Group, check_digest, check_machine};
use crate::Env;
use crate::log::Key;
use crate::state::Folders;
use crate::violation::Violation;
use moso_shard::core::{Core, CoreOutput};
use moso_shard::group::GroupConfig;
use moso_shard::jobs::Jobs;
use moso_shard::leadership::Leadership;
use moso_shard::limits::ENTRY_BYTES_MAX;
use moso_shard::{BOOTSTRAP, Durable, Replica, ReplicaConfig};
use std::collections::BTreeMap;

impl Group {
    /// Opens a replica from the node's disk.
    pub fn open(around: &mut Around<'_>, key: Key, folders: &mut Folders) -> Result<Group, Violation> {
        let (shard, peer) = key;
        let damaged = |detail: String| Violation { invariant: "replica opens", detail };
        let log = around.disk.durable(key);
        if !folders.recover(log.truncated.index) {
            return Err(damaged(format!("no state goes with a log that was truncated at {:?}", log.truncated)));
        }
        let records = &folders.store().durable;
        let machine = records.load(shard).map_err(|error| damaged(error.to_string()))?;
        let (conf_state, at) = (records.members.clone(), records.applied);
        check_machine(&machine)?;
        check_digest(around, shard, at.index, &machine)?;
        let durable = match at.index {
            // It waits for its first state.
            0 => log,
            applied if applied == BOOTSTRAP.index => Durable::bootstrap(conf_state, log),
            applied => Durable { conf_state, applied, truncated: log.truncated.max(BOOTSTRAP), ..log },
        };
        around.watch.oracle_mut(shard).members.agree(at.index, &durable.conf_state)?;
        around.watch.opened(key, around.env.now_ms)?;
        let (applied, last) = (durable.applied, durable.last_index);
        around.env.note(format!("node {} opens {key:x?}: applied {applied}, log to {last}", around.here.0));
        let replica = Replica::open(replica_config(around.env, key), durable, around.disk.reader(key));
        let replica = replica.map_err(|error| damaged(error.to_string()))?;
        let leadership = Leadership::new(&replica, around.mono_ms);
        let plan = &around.env.plan;
        let core = Core::new(replica, Jobs::new(machine, plan.policy()), at, plan.election_ms());
        let config = GroupConfig {
            write_bytes: 0,
            write_ms: 60_000,
            keep_entries: plan.keep_entries,
            cut_entries_min: 8,
            snapshot_kept_ms: around.env.within((2_000, 20_000)),
            snapshot_pause_ms: 500,
        };
        Ok(Group {
            shard,
            peer,
            raft: moso_shard::group::Group::new(core, config),
            out: CoreOutput::default(),
            sending: BTreeMap::new(),
            restoring: None,
            observed: applied,
            jitter_term: None,
            leadership,
            follower: Default::default(),
            heard: BTreeMap::new(),
            gathering_ms: None,
            popped: BTreeMap::new(),
            serving: None,
            members_seen: (0, 0),
            reconcile_ms: 0,
            flush_ms: around.mono_ms + around.env.within(around.env.plan.flush_ms),
            flushing: false,
            matched: 0,
        })
    }
}

fn replica_config(env: &Env, (shard, peer): Key) -> ReplicaConfig {
    let plan = &env.plan;
    ReplicaConfig {
        election_ticks: plan.election_ticks,
        heartbeat_ticks: plan.heartbeat_ticks,
        election_jitter_ticks: Some(0),
        cache_bytes_max: plan.cache_bytes,
        append_bytes_max: plan.append_bytes,
        appends_in_flight_max: plan.appends,
        committed_bytes_max: plan.committed_bytes,
        // The minimum allowed, so that a flood can fill it.
        uncommitted_bytes_max: ENTRY_BYTES_MAX,
        ..ReplicaConfig::new(shard, peer)
    }
}
