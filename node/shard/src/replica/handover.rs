//! Transfers of the leadership. The leader stops proposing, waits until its heir has the whole log on disk, and then
//! asks it to campaign.
//!
//! raft gives both steps one election timeout, which a slow disk can exceed every time. So the first step is made here.
//! It lasts while the heir advances, and giving it up costs no election.

use super::Replica;
use crate::error::{Error, Result};
use crate::limits::TRANSFER_LAG_MAX;
use crate::output::PeerProgress;
use std::collections::BTreeSet;

/// A voter that is catching up in order to lead.
#[derive(Clone, Copy)]
pub(super) struct Heir {
    peer: u64,
    term: u64,
    matched: u64,
    /// Ticks since its last message.
    silent_ticks: u32,
    /// Ticks since `matched` rose.
    stalled_ticks: u32,
}

impl Replica {
    /// Transfers the leadership to another voter. Proposals are refused until that has succeeded or was given up.
    ///
    /// # Errors
    /// `NotLeader`; `Refused` if `peer` is not another voter; `Busy` if it lags too far behind or is silent, or while
    /// an earlier transfer is in progress.
    pub fn transfer_leader(&mut self, peer: u64) -> Result<()> {
        self.check_may_propose()?;
        if peer == self.config.peer || !self.raw.raft.prs().conf().voters().contains(peer) {
            return Err(Error::Refused("leadership can be transferred only to another voting replica"));
        }
        let ready =
            |progress: &PeerProgress| progress.peer == peer && progress.lag <= TRANSFER_LAG_MAX && progress.active;
        if !self.progress().iter().any(ready) {
            return Err(self.busy("the target replica is lagging or not responding"));
        }
        let matched = self.matched(peer);
        self.heir = Some(Heir { peer, term: self.term(), matched, silent_ticks: 0, stalled_ticks: 0 });
        if matched < self.last_index() {
            self.raw.raft.send_append(peer);
        }
        self.hear(peer);
        Ok(())
    }

    /// Whether this leader is transferring its leadership.
    pub fn is_transferring(&self) -> bool {
        self.heir().is_some() || self.has_asked_heir()
    }

    /// Whether this leader has asked another replica to campaign, which may then lead at any moment, regardless of
    /// leases.
    pub(crate) fn has_asked_heir(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Names the voters that should lead only if no other can. Gives up a transfer to one that has just become unfit.
    pub(crate) fn set_unfit(&mut self, unfit: BTreeSet<u64>) {
        self.heir = self.heir.filter(|heir| self.unfit.contains(&heir.peer) || !unfit.contains(&heir.peer));
        self.unfit = unfit;
    }

    /// Stops leading without a successor, like a leader that lost its quorum. Another replica is elected after an
    /// election timeout. `false`: this replica does not lead, or is the only voter.
    pub fn step_down(&mut self) -> bool {
        if self.voters_count() < 2 || !self.leads() {
            return false;
        }
        let term = self.term();
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        true
    }

    fn heir(&self) -> Option<Heir> {
        self.heir.filter(|heir| self.leads() && heir.term == self.term())
    }

    /// Called after a message from `peer`. If it is the heir and has the whole log, asks it to campaign.
    pub(super) fn hear(&mut self, peer: u64) {
        let Some(heir) = self.heir().filter(|heir| heir.peer == peer) else { return };
        let matched = self.matched(peer);
        let stalled_ticks = if matched > heir.matched { 0 } else { heir.stalled_ticks };
        self.heir = (matched < self.last_index()).then_some(Heir { matched, silent_ticks: 0, stalled_ticks, ..heir });
        if self.heir.is_none() {
            self.raw.transfer_leader(peer);
        }
    }

    /// Gives up an heir that is silent, or writes nothing.
    pub(super) fn time_out_heir(&mut self) {
        let older =
            |heir: Heir| Heir { silent_ticks: heir.silent_ticks + 1, stalled_ticks: heir.stalled_ticks + 1, ..heir };
        let is_alive =
            |heir: &Heir| heir.silent_ticks < self.config.election_ticks && heir.stalled_ticks < self.write_ticks_max();
        self.heir = self.heir().map(older).filter(is_alive);
    }

    /// Campaigns if a leader of this term requested it.
    pub(super) fn campaign_if_requested(&mut self) {
        if self.campaign_request.is_none() || self.is_behind() {
            return;
        }
        if let Some(message) = self.campaign_request.take().filter(|message| message.term == self.term()) {
            let _ = self.raw.step(message);
        }
    }
}
