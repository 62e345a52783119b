//! Checks of a running replica.

use super::{Around, CHECK_EVERY, Group};
use crate::ensure_that;
use crate::leaderships::Serving;
use crate::log::Disk;
use crate::violation::{Check, Violation};
use crate::watch::Watch;
use moso_proto::JobState;
use moso_queue::Machine;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::ready::Popped;
use moso_queue::records::command::{Command, read_entry};
use moso_shard::{Append, BOOTSTRAP, Role};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// I11: no job is taken while one with a better share or priority is waiting that fits the worker. `away` are jobs that
/// others have taken lately.
pub(super) fn check_order(
    machine: &Machine,
    queues: &[u32],
    offer: &WorkerOffer,
    popped: &[Popped],
    away: &BTreeMap<u64, u64>,
) -> Check {
    let waits = |seq| machine.job(seq).filter(|job| job.state == JobState::Activated && !job.reserved);
    // Stale entries, of jobs that have ended or changed priority, are dropped later.
    let claimed = popped.iter().filter(|popped| {
        waits(popped.seq).is_some_and(|job| (job.class, job.priority) == (popped.class, popped.priority))
    });
    let rank = |popped: &Popped| (machine.classes().get(popped.class).key.share, Reverse(popped.priority));
    let Some(worst) = claimed.map(rank).max() else { return Ok(()) };
    let better = machine.jobs().from(0).find(|job| {
        let key = &machine.classes().get(job.class).key;
        waits(job.seq).is_some()
            && !machine.task(job.task).is_some_and(|task| machine.may_have_expired(&task))
            // A task with a limit offers only some of its jobs. The simulation of the scheduler checks which.
            && machine.task(job.task).is_some_and(|task| task.max_running() == 0)
            && queues.contains(&key.queue)
            && (key.share, Reverse(job.priority)) < worst
            && offer.fits(key)
            && !popped.iter().any(|popped| popped.seq == job.seq)
            && !away.contains_key(&job.seq)
    });
    ensure_that!("I11 priority", better.is_none(), "{popped:?} were taken before {better:?}");
    Ok(())
}

impl Group {
    /// Checks election safety and leader completeness, and notes when a leader starts to serve.
    pub(super) fn check_role(&mut self, around: &mut Around<'_>) -> Check {
        let replica = self.raft.core_ref().replica_ref();
        // A replica campaigns only once its whole log is on disk.
        let (first, key, disk) = (replica.first_index(), self.key(), &mut *around.disk);
        let has = |index, term| disk.with(key, |log| index < first || log.entry(index).is_some_and(|e| e.term == term));
        around.watch.role(around.env, key, replica.role(), has)?;
        let serving = self.core().serves().then_some(replica.term());
        if serving != self.serving {
            self.serving = serving;
            self.heard.clear();
            if let Some(term) = serving {
                let node = around.here.0;
                around.watch.begins(key, term)?;
                self.note(around, format_args!("serves in term {term}"));
                around.env.cover.count("raft: leaderships that served");
                let awake_ms = around.watch.leaderships.awake_ms(node, around.env.now_ms);
                around.watch.leaderships.serving.insert((self.shard, term), Serving { node, awake_ms });
            }
        }
        Ok(())
    }

    pub fn is_leader(&self) -> bool {
        matches!(self.core().replica_ref().role(), Role::Leader { .. })
    }

    /// Checks a leader's proposals: leases expire only while it hears from a quorum.
    pub(super) fn check_append(&self, around: &mut Around<'_>, append: &Append) -> Check {
        let (first, last) = (append.entries.first(), append.entries.last());
        let (first, last) = (first.map_or(0, |entry| entry.index), last.map_or(0, |entry| entry.index));
        self.note(around, format_args!("writes append {}: entries {first} to {last}", append.number));
        for entry in append.entries.iter().filter(|entry| Some(entry.term) == self.serving) {
            let commands = read_entry(entry.data.clone()).map_or(Vec::new(), |(_, commands)| commands);
            let expires = |command| matches!(Command::decode(command), Ok(Command::Expire { .. }));
            if commands.into_iter().any(expires) {
                self.check_quorum(around)?;
            }
        }
        Ok(())
    }

    fn check_quorum(&self, around: &mut Around<'_>) -> Check {
        let members = self.core().replica_ref().conf_state();
        let (now_ms, election_ms) = (around.env.now_ms, around.env.plan.election_ms());
        let heard_ms = |voters: &[u64]| {
            let heard =
                |peer: &u64| if *peer == self.peer { now_ms } else { self.heard.get(peer).copied().unwrap_or(0) };
            let mut heard: Vec<u64> = voters.iter().map(heard).collect();
            heard.sort_unstable_by_key(|ms| Reverse(*ms));
            heard.get(voters.len() / 2).copied().unwrap_or(u64::MAX)
        };
        let quorum_ms = heard_ms(&members.voters).min(heard_ms(&members.voters_outgoing));
        let gathered_ms = self.gathering_ms.unwrap_or(now_ms);
        ensure_that!(
            "expiry only while a quorum is there",
            // The quorum may just have changed.
            quorum_ms + election_ms >= gathered_ms || now_ms < self.members_seen.1 + 2 * election_ms,
            "heard of a quorum at {quorum_ms} ms, expired at {gathered_ms} ms or later"
        );
        Ok(())
    }

    /// Once all appends are on disk, the log matches what the replica believes.
    pub(super) fn check_log(&self, disk: &mut Disk) -> Check {
        let replica = self.core().replica_ref();
        let (cut, last, tidy) = disk.with(self.key(), |log| (log.truncated().index, log.last_index(), log.is_tidy()));
        let ends = replica.appends_in_flight() > 0 || last.max(BOOTSTRAP.index) == replica.last_index();
        let (first_index, last_index) = (replica.first_index(), replica.last_index());
        ensure_that!(
            "the log is what was written",
            replica.is_joining() || (tidy && ends && cut.max(BOOTSTRAP.index) < first_index),
            "cut at {cut} and ends at {last}, instead of {first_index} to {last_index}"
        );
        Ok(())
    }

    /// Shows applied entries to the oracle, and checks the state after them. A replica applies only what is on its own
    /// disk.
    pub(super) fn check_applied(&mut self, around: &mut Around<'_>) -> Check {
        let (applied, checked) = (self.applied(), self.observed);
        let early = self.restoring.filter(|restoring| applied >= restoring.at.index);
        ensure_that!("L1 applied only what is on disk", early.is_none(), "{early:?}");
        for index in checked + 1..=applied {
            let Some(entry) = around.disk.with(self.key(), |log| log.entry(index).cloned()) else {
                return Err(Violation {
                    invariant: "L1 applied only what is on disk",
                    detail: format!("entry {index}"),
                });
            };
            let Watch { oracles, leaderships, .. } = &mut *around.watch;
            let oracle = oracles.get_mut(&self.shard).expect("shards are fixed");
            oracle.observe(around.env, leaderships, entry)?;
            self.observed = index;
        }
        self.check_members(around)?;
        // While a snapshot is being restored, the replica is still at its old index.
        if applied > checked {
            let jobs = self.raft.core_ref().state();
            check_digest(around, self.shard, applied, jobs)?;
            if around.env.once_in(CHECK_EVERY) {
                check_machine(jobs)?;
            }
        }
        Ok(())
    }

    /// The members are those that all replicas agreed on at this index.
    fn check_members(&mut self, around: &mut Around<'_>) -> Check {
        let applied = self.applied();
        let members = &mut around.watch.oracle_mut(self.shard).members;
        let change = members.change_before(applied);
        if change == self.members_seen.0 || self.restoring.is_some() {
            return Ok(());
        }
        let state = self.core().replica_ref().conf_state();
        self.members_seen = (change, around.env.now_ms);
        let unreported = members.is_unreported(change);
        members.agree(applied, &state)?;
        if unreported { around.watch.check_voters(self.shard, &state.voters) } else { Ok(()) }
    }
}

/// I7: counts match a recount, and the machine's other invariants hold.
pub fn check_machine(machine: &Machine) -> Check {
    moso_queue::machine::check::check(machine).map_err(|detail| Violation { invariant: "I7 state adds up", detail })
}

/// I8: replicas with the same applied index have the same state.
pub(super) fn check_digest(around: &mut Around<'_>, shard: u16, index: u64, machine: &Machine) -> Check {
    let oracle = around.watch.oracle_mut(shard);
    if oracle.has_digest(index) {
        around.env.cover.count("digests compared");
        oracle.agree(index, machine.digest())?;
    }
    Ok(())
}
