//! Checks during a simulation: each shard's oracle, and the invariants of Raft.

use super::Env;
use super::leaderships::Leaderships;
use super::log::Key;
use super::oracle::Oracle;
use super::violation::Check;
use crate::ensure_that;
use moso_proto::{TaskId, TaskState};
use moso_shard::Role;
use std::collections::{BTreeMap, BTreeSet};

pub struct Watch {
    pub oracles: BTreeMap<u16, Oracle>,
    pub leaderships: Leaderships,
    /// Leading replica by shard and term.
    leaders: BTreeMap<(u16, u64), u64>,
    /// By shard and term, the index that was committed when its leader was elected.
    committed_before: BTreeMap<(u16, u64), u64>,
    /// Replicas that were destroyed or lost.
    buried: BTreeSet<Key>,
    /// Replicas that were destroyed because they were not wanted.
    destroyed: BTreeSet<Key>,
    /// When a replica last broke its promise not to vote, because it was opened or asked to campaign. True time.
    pub disturbed_ms: u64,
}

impl Watch {
    pub fn new(env: &Env) -> Watch {
        let oracle = |shard| (shard, Oracle::new(shard, env.meta.initial_voters(shard)));
        Watch {
            oracles: (1..=env.plan.shards).map(oracle).collect(),
            leaderships: Leaderships { serving: BTreeMap::new(), paused_ms: vec![0; env.plan.nodes] },
            leaders: BTreeMap::new(),
            committed_before: BTreeMap::new(),
            buried: BTreeSet::new(),
            destroyed: BTreeSet::new(),
            disturbed_ms: 0,
        }
    }

    pub fn oracle(&self, shard: u16) -> &Oracle {
        &self.oracles[&shard]
    }

    /// How the task with this id ended. `None`: it lives.
    pub fn end_of(&self, task: u64) -> Option<TaskState> {
        self.oracle(TaskId(task).shard()?.0).end_of(TaskId(task).seq())
    }

    pub fn oracle_mut(&mut self, shard: u16) -> &mut Oracle {
        self.oracles.get_mut(&shard).expect("shards are fixed")
    }

    /// Checks that an opened replica is not one whose data was lost or destroyed.
    pub fn opened(&mut self, key: Key, now_ms: u64) -> Check {
        ensure_that!("L6 an identity is never used twice", !self.buried.contains(&key), "it is opened again");
        self.disturbed_ms = now_ms;
        Ok(())
    }

    /// Records that a replica's data was lost.
    pub fn lost(&mut self, key: Key) {
        self.buried.insert(key);
    }

    /// Checks that a node destroys only replicas that their group does not need.
    pub fn destroyed(&mut self, key: Key) -> Check {
        let members = self.oracles[&key.0].members.newest();
        let lost = !self.buried.insert(key);
        if !lost {
            self.destroyed.insert(key);
        }
        ensure_that!("a member is not destroyed", lost || !members.names(key.1), "{key:x?} of {members:x?}");
        Ok(())
    }

    /// Checks that no destroyed replica votes.
    pub fn check_voters(&self, shard: u16, voters: &[u64]) -> Check {
        let gone = voters.iter().find(|peer| self.destroyed.contains(&(shard, **peer)));
        ensure_that!("what was destroyed is not counted on", gone.is_none(), "{gone:x?} votes again");
        Ok(())
    }

    /// Checks a report that a target is reached: whichever nodes crash now, a majority of the members must know of the
    /// change, and no member may lack state. `known` returns the commit index on a replica's disk.
    pub fn settled(&self, shard: u16, wanted: &BTreeSet<u64>, mut known: impl FnMut(Key) -> u64) -> Check {
        let members = &self.oracles[&shard].members;
        if *wanted != members.newest().voters || members.is_unreported(members.change_before(u64::MAX)) {
            // The next change is in progress.
            return Ok(());
        }
        let change = members.voters_since();
        let kept = wanted.iter().filter(|peer| !self.buried.contains(&(shard, **peer)));
        let known: Vec<(u64, u64)> = kept.map(|peer| (*peer, known((shard, *peer)))).collect();
        let whole = known.iter().all(|(_, index)| *index > 0);
        ensure_that!("no member is without state", whole, "shard {shard}: known to be committed: {known:x?}");
        ensure_that!(
            "what is settled stays settled",
            known.iter().filter(|(_, index)| *index >= change).count() > wanted.len() / 2,
            "shard {shard}: entry {change} made the members; known to be committed: {known:x?}"
        );
        Ok(())
    }

    /// The newest term with a leader.
    fn newest_term(&self, shard: u16) -> u64 {
        let newest = self.leaders.range((shard, 0)..=(shard, u64::MAX)).next_back();
        newest.map_or(0, |((_, term), _)| *term)
    }

    /// A leader starts to serve. A removed replica can do so only in an old term.
    pub fn begins(&self, key: Key, term: u64) -> Check {
        let members = self.oracles[&key.0].members.newest();
        let may = self.newest_term(key.0) > term || members.names(key.1);
        ensure_that!("a removed replica never serves", may, "{:x} in term {term}, members {members:x?}", key.1);
        Ok(())
    }

    /// A leader answers heartbeats only while no other replica leads a newer term. This holds unless promises were
    /// broken.
    pub fn check_sure(&self, env: &Env, shard: u16, term: u64) -> Check {
        let newest = self.newest_term(shard);
        ensure_that!(
            "a sure leader is the only one",
            newest <= term || env.now_ms < self.disturbed_ms + 3 * env.plan.election_ms(),
            "a heartbeat is acknowledged in term {term}, while term {newest} has a leader"
        );
        Ok(())
    }

    /// Checks a replica's role. `has` returns whether its log has an entry with this index and term.
    pub fn role(
        &mut self,
        env: &mut Env,
        (shard, peer): Key,
        role: Role,
        mut has: impl FnMut(u64, u64) -> bool,
    ) -> Check {
        let Role::Leader { term } = role else { return Ok(()) };
        if let Some(before) = self.leaders.insert((shard, term), peer) {
            ensure_that!("I12 election safety", before == peer, "term {term} is led by {before:x} and {peer:x}");
            return Ok(());
        }
        env.cover.count("raft: leaders");
        env.note(format!("shard {shard} replica {peer:x} leads term {term}"));
        // A vote can arrive after a later term has begun, and its leader may have committed entries of earlier terms.
        self.committed_before.insert((shard, term), self.oracles[&shard].committed());
        let known = self.committed_before.range((shard, term)..=(shard, u64::MAX)).map(|(_, index)| *index).min();
        for (index, entry_term) in self.oracles[&shard].newest_committed(50) {
            ensure_that!(
                "I12 leader completeness",
                Some(index) > known || has(index, entry_term),
                "the leader of term {term} lacks entry {index} of term {entry_term}"
            );
        }
        Ok(())
    }
}
