//! Metrics for the duration of each stage of a command on a shard's leader.

use super::Turned;
use metrics::Histogram;
use std::collections::VecDeque;

/// Histograms of the stages, and the start times of stages in progress, monotonic µs.
pub struct Stages {
    /// From the inbox to the reactor. Measured for the first request of each turn, which waited longest.
    pub queue: Histogram,
    /// From the reactor to the proposal. Measured for the first command of each entry.
    batch: Histogram,
    /// From the proposal until the entry is committed and applied, which includes the log writes of a majority.
    /// Measured for the last entry proposed in each turn.
    quorum: Histogram,
    /// From the reactor to the reply: batch, quorum and the write to the store. Measured for each command.
    commit: Histogram,
    /// Applying a turn's entries and sending messages.
    apply: Histogram,
    /// When entries were last applied.
    pub applied_us: u64,
    /// A moving average of the time from an entry's first command to its replies.
    pub commit_us: u64,
    gathered: Option<u64>,
    /// The index of each entry, when its first command came, and when it was proposed.
    proposed: VecDeque<(u64, u64, u64)>,
}

impl Default for Stages {
    fn default() -> Self {
        let stage = |name: &'static str| metrics::histogram!("moso_stage_seconds", "stage" => name);
        Stages {
            queue: stage("queue"),
            batch: stage("batch"),
            quorum: stage("quorum"),
            commit: stage("commit"),
            apply: stage("apply"),
            applied_us: 0,
            commit_us: 0,
            gathered: None,
            proposed: VecDeque::new(),
        }
    }
}

impl Stages {
    /// A command was queued for the next proposal.
    pub fn gather(&mut self, now: u64) {
        self.gathered.get_or_insert(now);
    }

    fn proposed(&mut self, index: u64, now: u64) {
        let first = self.gathered.take().inspect(|first| self.batch.record(seconds(*first, now)));
        self.proposed.push_back((index, first.unwrap_or(now), now));
    }

    fn applied(&mut self, index: u64) {
        while let Some((_, first, since)) = self.proposed.front().filter(|(proposed, ..)| *proposed <= index) {
            self.commit_us = (15 * self.commit_us + self.applied_us.saturating_sub(*first)) / 16;
            self.quorum.record(seconds(*since, self.applied_us));
            self.proposed.pop_front();
        }
    }

    /// A command that arrived at this time gets its reply.
    pub fn answered(&self, since_us: u64) {
        if since_us <= self.applied_us {
            self.commit.record(seconds(since_us, self.applied_us));
        }
    }

    /// A turn has ended, with entries applied up to `applied`.
    pub fn turned(&mut self, turned: &Turned, applied: u64) {
        if let Some(index) = turned.proposed {
            self.proposed(index, turned.start.mono_us);
        }
        if turned.applied {
            self.apply.record(seconds(turned.start.mono_us, self.applied_us));
        }
        self.applied(applied);
    }

    /// Drops stages in progress: another replica may lead, so they may never end.
    pub fn forget(&mut self) {
        self.gathered = None;
        self.proposed.clear();
    }
}

fn seconds(from_us: u64, to_us: u64) -> f64 {
    to_us.saturating_sub(from_us) as f64 / 1e6
}
