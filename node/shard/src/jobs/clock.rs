//! The time that a leader writes into its entries: see [`moso_queue::records::time`].
//!
//! It follows the node's clock ahead at once. If the clock is behind, either of the two may be wrong, so the shard's time
//! runs on until something speaks for the clock.

use crate::limits::{CLOCK_BEHIND_MS, CLOCK_MIN_MS};
use moso_queue::Machine;
use moso_queue::base::limits::JUMP_MS;
use moso_queue::machine::submission_time_ms;
use moso_queue::records::command::{Command, is_submission};
use std::ops::Range;

pub struct ShardClock {
    time_ms: u64,
    /// The time of the newest entry.
    stamped_ms: u64,
    /// The last leap under this leader, which may not be in the log.
    leap: Option<Range<u64>>,
    /// For how long the node's clock has been far behind, ms. `None`: it was not when it was last read.
    behind_ms: Option<u64>,
    /// The time in the id of the last submission meanwhile.
    client_ms: Option<u64>,
}

impl ShardClock {
    pub fn new(machine: &Machine) -> Self {
        let time_ms = machine.now_ms();
        // A submission may come before the clock is read.
        ShardClock { time_ms, stamped_ms: time_ms, leap: None, behind_ms: Some(0), client_ms: None }
    }

    /// Lets time pass, and returns the shard's. A small lead over the clock is lost at half speed: if the time stood
    /// still, every job waiting for a time would be stuck.
    pub fn tick(&mut self, machine: &Machine, passed_ms: u64, wall_ms: u64) -> u64 {
        let is_far = self.time_ms.saturating_sub(wall_ms) > JUMP_MS;
        self.time_ms += if is_far { passed_ms } else { passed_ms / 2 };
        self.behind_ms = self.behind_ms.map(|behind_ms| behind_ms + passed_ms);
        self.follow(machine, wall_ms);
        self.time_ms
    }

    /// The time of the next entry.
    pub fn stamp(&mut self, machine: &Machine, wall_ms: u64) -> u64 {
        self.follow(machine, wall_ms);
        self.stamped_ms = self.time_ms;
        self.time_ms
    }

    /// Notes what the client's clock says, if this command tells and it matters.
    pub fn witness(&mut self, command: &[u8]) {
        if self.behind_ms.is_none() || !is_submission(command) {
            return;
        }
        let id = match Command::decode(command.to_vec().into()) {
            Ok(Command::Submit(submit)) => Some(submit.submission),
            Ok(Command::SubmitAtHome(routed)) => Some(routed.submit.submission),
            Ok(Command::SubmitAll(all)) => all.last().map(|last| last.submit.submission),
            Ok(Command::SubmitWorkflow(submit)) => Some(submit.work.submission),
            Ok(Command::Extend(extend)) => Some(extend.submission),
            Ok(Command::Blobs(change)) => change.chunk.map(|(content, ..)| content),
            Ok(Command::Schedule(_)) => return,
            _ => None,
        };
        self.client_ms = id.as_ref().map(submission_time_ms);
    }

    fn follow(&mut self, machine: &Machine, wall_ms: u64) {
        if self.time_ms.saturating_sub(wall_ms) <= JUMP_MS {
            if wall_ms.saturating_sub(self.time_ms) > JUMP_MS {
                self.leap = Some(self.time_ms..wall_ms);
            }
            self.time_ms = self.time_ms.max(wall_ms);
        } else if self.believes(machine, wall_ms) {
            // Replicas ignore a smaller step back.
            let is_jump = self.stamped_ms.saturating_sub(wall_ms) > JUMP_MS;
            (self.time_ms, self.leap) = (if is_jump { wall_ms } else { wall_ms.max(self.stamped_ms) }, None);
        } else {
            self.behind_ms.get_or_insert(0);
            return;
        }
        (self.behind_ms, self.client_ms) = (None, None);
    }

    /// Whether a clock that is far behind the shard's time is right: it is back from a leap, a client agrees with it,
    /// or nobody has corrected it for a long time.
    fn believes(&self, machine: &Machine, wall_ms: u64) -> bool {
        let undoes = |leap: &Range<u64>| leap.start <= wall_ms + JUMP_MS && wall_ms < leap.end;
        wall_ms >= CLOCK_MIN_MS
            && (self.leap.iter().chain(machine.jumps().leaps()).any(undoes)
                || self.client_ms.is_some_and(|client_ms| client_ms.abs_diff(wall_ms) <= JUMP_MS / 2)
                || self.behind_ms.is_some_and(|behind_ms| behind_ms >= CLOCK_BEHIND_MS))
    }
}
