//! Recognises repeated submissions by their IDs.
//!
//! An ID begins with its time. A shard remembers all IDs from a certain time on, the *floor*, and refuses earlier ones.

use super::Machine;
use crate::base::error::Refusal;
use crate::base::limits::{
    CLOCK_AHEAD_MAX_MS, DEDUP_KEPT, DEDUP_MAX, DEDUP_WINDOW_MIN_MS, DEDUP_WINDOW_MS, FRESH_ID_MS, JUMP_MS,
};
use crate::machine::tables::Known;
use crate::records::command::Reply;
use moso_proto::Code;

/// A busy shard forgets the IDs of at least this many milliseconds at once, because each step deletes a range in its store.
const FORGET_STEP_MS: u64 = 1_000;

/// Ends the refusals for which a clock may be to blame. The node adds what it knows about them.
pub(super) const CHECK_CLOCKS: &str = "check the clocks of the client and the nodes";

/// The time in submission ids has 48 bits.
const ID_TIME_MAX_MS: u64 = (1 << 48) - 1;

/// The Unix time in ms with which a submission id begins.
pub fn submission_time_ms(submission: &[u8; 16]) -> u64 {
    submission[..6].iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte))
}

/// The smallest submission id with this time.
fn submission_at(time_ms: u64) -> [u8; 16] {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&time_ms.to_be_bytes()[2..]);
    id
}

impl Machine {
    /// The reply to a repeated submission. `None`: its id is new.
    pub(super) fn repeated(&self, submission: &[u8; 16], content: u64) -> Option<Reply> {
        let known = self.known.get(submission)?;
        if known.content != content {
            let task = self.shard.id(known.task);
            let text =
                format!("this submission ID was already used for task {task} with different content: use a new ID");
            return Some(Reply::Refused(Refusal::new(Code::Conflict, text)));
        }
        Some(Reply::Submitted { task: known.task, jobs: known.jobs, repeated: true })
    }

    /// Refuses the id of a submission that would not be recognised if it were repeated.
    pub(super) fn check_id(&self, submission: &[u8; 16]) -> Result<(), Refusal> {
        let picked = submission_time_ms(submission);
        // The floor is only raised once a minute, so it may be behind.
        let floor_ms = self.dedup_floor_ms.max(self.before_ms(DEDUP_WINDOW_MS));
        let floor_ms = floor_ms.max(self.jumps().forgotten_ms.min(self.now_ms.saturating_sub(DEDUP_WINDOW_MS)));
        if picked < floor_ms {
            return Err(Refusal::new(
                Code::SubmissionExpired,
                format!(
                    "the submission ID has expired (its timestamp is {picked} ms, and the oldest accepted is {} \
                     ms), so the cluster cannot tell whether it was used before: if it is new, {CHECK_CLOCKS}",
                    floor_ms
                ),
            ));
        }
        if picked > self.now_ms.saturating_add(CLOCK_AHEAD_MAX_MS) {
            return Err(Refusal::new(
                Code::WrongTime,
                format!("the timestamp in the submission ID is more than an hour in the future: {CHECK_CLOCKS}"),
            ));
        }
        Ok(())
    }

    /// Also refuses an ID for which there is no room.
    pub(super) fn check_new_id(&self, submission: &[u8; 16]) -> Result<(), Refusal> {
        self.check_id(submission)?;
        check_room(self.known.len(), submission_time_ms(submission).saturating_sub(self.now_ms))
    }

    /// The time of the latest ID that this shard may have accepted, among those that are at most this far ahead.
    pub(super) fn latest_id_ms(&self, ahead_ms: u64) -> Option<u64> {
        let known = self.known.last_below(self.first_id_beyond(ahead_ms)).map(|id| submission_time_ms(&id));
        known.max(self.dedup_floor_ms.checked_sub(1))
    }

    fn first_id_beyond(&self, ahead_ms: u64) -> [u8; 16] {
        submission_at(self.now_ms.saturating_add(ahead_ms + 1).min(ID_TIME_MAX_MS))
    }

    pub(super) fn remember(&mut self, submission: [u8; 16], known: Known) {
        self.known.insert(submission, known);
        match self.level.keeps_recent_submissions() {
            true => self.forget_if_crowded(),
            false => self.evict_as_before_level_11(),
        }
    }

    /// The floor follows the shard's own time, so no client's clock can raise it for others.
    fn forget_if_crowded(&mut self) {
        if self.known.len() <= DEDUP_KEPT {
            return;
        }
        // These came while the shard's own clock was wrong. Their repeats are refused as too far ahead.
        let ahead = self.first_id_beyond(CLOCK_AHEAD_MAX_MS);
        if self.known.has_from(ahead) {
            self.known.forget_from(ahead);
        }
        let recent_ms = self.before_ms(DEDUP_WINDOW_MIN_MS);
        if self.known.first().is_some_and(|oldest| submission_time_ms(&oldest) + FORGET_STEP_MS < recent_ms) {
            let oldest = self.known.iter().take(DEDUP_KEPT / 32).map(|(id, _)| submission_time_ms(&id) + 1);
            let below_ms = oldest.take_while(|time_ms| *time_ms <= recent_ms).last();
            self.forget_below(below_ms.unwrap_or(0));
        }
    }

    fn evict_as_before_level_11(&mut self) {
        const MOST: usize = 262_144;
        if self.known.len() <= MOST {
            return;
        }
        // Forget the oldest sixteenth at once, and make its time the floor, so that none of these can pass for new.
        let keep = self.known.iter().nth(MOST / 16).map_or(0, |(id, _)| submission_time_ms(&id));
        // Ids from a wrong clock must not crowd out recent ones. Their repeats are refused as too far ahead.
        let ahead = self.first_id_beyond(CLOCK_AHEAD_MAX_MS);
        match keep + JUMP_MS > self.now_ms && self.known.has_from(ahead) {
            true => self.known.forget_from(ahead),
            false => self.forget_below(keep + 1),
        }
    }

    pub(super) fn prune(&mut self, mut below_ms: u64) -> Reply {
        if self.level.prunes_by_age() {
            // The floor rises only as far as it must, so that a wrong clock alone cannot lift it into the future.
            let old = submission_at(below_ms.min(self.before_ms(DEDUP_WINDOW_MS)).min(ID_TIME_MAX_MS));
            below_ms = self.known.last_below(old).map_or(0, |id| submission_time_ms(&id) + 1);
        }
        below_ms = below_ms.max(self.prune_former_homes());
        self.forget_below(below_ms);
        self.prune_notices();
        Reply::Done
    }

    fn forget_below(&mut self, below_ms: u64) {
        let below_ms = below_ms.min(ID_TIME_MAX_MS);
        if below_ms <= self.dedup_floor_ms {
            return;
        }
        self.dedup_floor_ms = below_ms;
        self.known.forget_below(submission_at(below_ms));
    }
}

/// IDs from a fast clock stay longer than others, so they may fill only half of the table.
fn check_room(known: usize, ahead_ms: u64) -> Result<(), Refusal> {
    let advice = match known {
        DEDUP_MAX.. => "try again later".to_owned(),
        _ if known >= DEDUP_MAX / 2 && ahead_ms > FRESH_ID_MS => {
            format!("this ID is {ahead_ms} ms ahead, so {CHECK_CLOCKS}")
        }
        _ => return Ok(()),
    };
    let text = format!("this shard must remember {known} recent submissions, and has no room for another: {advice}");
    Err(Refusal::new(Code::Busy, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn submission_ids_order_by_time() {
        assert_eq!(submission_time_ms(&submission_at(1_700_000_000_123)), 1_700_000_000_123);
        assert!(submission_at(5) < submission_at(6));
    }

    const NOW_MS: u64 = 1_800_000_000_000;

    fn id(time_ms: u64, number: usize) -> [u8; 16] {
        (u128::from(time_ms) << 80 | number as u128).to_be_bytes()
    }

    /// A shard that has just taken more IDs than it likes to keep, each with the time that `time_ms` gives.
    fn crowded(time_ms: impl Fn(u64) -> u64) -> Machine {
        let mut machine = Machine::new(moso_proto::ShardId(1));
        machine.level.raise(moso_proto::level::LEVEL);
        machine.now_ms = NOW_MS;
        for number in 0..DEDUP_KEPT + 1_000 {
            machine.remember(id(time_ms(number as u64), number), Known { task: 1, jobs: 1, content: 0 });
        }
        machine
    }

    #[test]
    fn a_crowded_shard_forgets_only_old_ids_and_refuses_their_repeats() {
        let (old_ms, recent_ms) = (NOW_MS - 10 * DEDUP_WINDOW_MIN_MS, NOW_MS - DEDUP_WINDOW_MIN_MS);
        let machine = crowded(|number| if number < 500 { old_ms + number } else { recent_ms });
        assert!(
            machine.repeated(&id(recent_ms, 500), 0).is_some() && machine.repeated(&id(old_ms + 499, 499), 0).is_none()
        );
        assert_eq!(machine.check_new_id(&id(old_ms + 499, 499)).unwrap_err().code, Code::SubmissionExpired);
        assert!(machine.check_new_id(&id(old_ms + 500, 0)).is_ok());
    }

    #[test]
    fn a_fast_clock_affects_only_its_client() {
        let machine = crowded(|number| NOW_MS + 600_000 + number / 100);
        assert!(machine.check_new_id(&id(NOW_MS - 600_000, 0)).is_ok());
        let has_room = |known, ahead_ms| check_room(known, ahead_ms).is_ok();
        assert!(has_room(DEDUP_MAX / 2 - 1, 600_000) && !has_room(DEDUP_MAX / 2, 600_000));
        assert!(has_room(DEDUP_MAX - 1, 0) && !has_room(DEDUP_MAX, 0));
    }
}
