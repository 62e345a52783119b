//! The order of one user's tasks among themselves.

use serde::{Deserialize, Serialize};

/// Two years, which is longer than any task waits. [`Rank::MAX`] of them are still less than the Unix time.
const STEP_MS: i64 = 2 * 365 * 86_400_000;

/// Dispatch chooses a user first, and then their task by its due time. A rank only shifts that time, so it cannot change
/// the user's part of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rank(i8);

impl Rank {
    pub const MAX: i32 = 20;

    pub fn new(rank: i32) -> Option<Rank> {
        (-Rank::MAX..=Rank::MAX).contains(&rank).then_some(Rank(rank as i8))
    }

    pub fn get(self) -> i32 {
        self.0.into()
    }

    /// The due time of a task that was submitted, or had its last turn, at this time.
    pub fn due_ms(self, time_ms: u64) -> u64 {
        time_ms.saturating_add_signed(-i64::from(self.0) * STEP_MS)
    }

    /// The rank of a task with this due time.
    pub fn of_due(due_ms: u64, now_ms: u64) -> Rank {
        Rank(((now_ms as f64 - due_ms as f64) / STEP_MS as f64).round() as i8)
    }
}
