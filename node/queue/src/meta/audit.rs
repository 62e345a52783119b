//! The audit log: what operators did, and what others tried to do. It is replicated with the objects.

use super::limits;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// An action or attempt, as reported by the node that was called.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    pub actor: String,
    /// A verb such as `put`, `kill` or `backup`.
    pub action: String,
    pub target: String,
    /// The result as far as the node knows it. For changes of objects, the machine fills it in.
    pub outcome: String,
    /// The node that was called.
    pub node: u32,
}

impl AuditEvent {
    /// Shortens texts that are too long, because an entry must never be refused.
    pub fn cut(mut self) -> Self {
        for text in [&mut self.actor, &mut self.action, &mut self.target, &mut self.outcome] {
            if text.len() > limits::AUDIT_TEXT_BYTES_MAX {
                text.truncate(text.floor_char_boundary(limits::AUDIT_TEXT_BYTES_MAX));
                text.push('…');
            }
        }
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Number of the entry, from 1.
    pub seq: u64,
    /// When, Unix ms by the leader's clock.
    pub time_ms: u64,
    pub event: AuditEvent,
}

/// Entries, oldest first. The newest is never deleted, so that numbers continue.
#[derive(Debug, Default)]
pub(super) struct AuditLog {
    entries: VecDeque<AuditEntry>,
    /// The sum of the [`pause_ms`] between the entries.
    span_ms: u64,
}

/// The time between two entries. It counts as a day at most, because a clock may have jumped.
fn pause_ms(earlier: &AuditEntry, later: &AuditEntry) -> u64 {
    later.time_ms.saturating_sub(earlier.time_ms).min(limits::DAY_MS)
}

/// How long the audit log keeps its entries.
#[derive(Clone, Copy)]
pub(super) struct Kept {
    pub entries: usize,
    pub days: u64,
    /// Whether an entry's age follows from its date, and not from the pauses after it.
    pub by_date: bool,
}

impl AuditLog {
    /// `entries` may be in any order.
    pub fn load(mut entries: Vec<AuditEntry>) -> Self {
        entries.sort_by_key(|entry| entry.seq);
        let span_ms = entries.windows(2).map(|pair| pause_ms(&pair[0], &pair[1])).sum();
        AuditLog { entries: entries.into(), span_ms }
    }

    /// Adds an entry. Deletes those beyond the limits, and returns their numbers.
    pub fn add(&mut self, time_ms: u64, event: AuditEvent, kept: Kept) -> (AuditEntry, Vec<u64>) {
        let seq = self.entries.back().map_or(0, |last| last.seq) + 1;
        let entry = AuditEntry { seq, time_ms, event: event.cut() };
        self.span_ms += self.entries.back().map_or(0, |last| pause_ms(last, &entry));
        self.entries.push_back(entry.clone());
        let kept_ms = kept.days.saturating_mul(limits::DAY_MS);
        let mut dropped = Vec::new();
        while let (Some(first), Some(second)) = (self.entries.front(), self.entries.get(1)) {
            let age_ms = if kept.by_date { time_ms.saturating_sub(first.time_ms) } else { self.span_ms };
            if self.entries.len() <= kept.entries && age_ms <= kept_ms {
                break;
            }
            self.span_ms -= pause_ms(first, second);
            dropped.extend(self.entries.pop_front().map(|first| first.seq));
        }
        (entry, dropped)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &AuditEntry> {
        self.entries.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT: Kept = Kept { entries: 3, days: 1, by_date: true };

    fn event(actor: &str) -> AuditEvent {
        AuditEvent { actor: actor.into(), ..AuditEvent::default() }
    }

    #[test]
    fn old_entries_go_and_numbers_rise() {
        let mut log = AuditLog::default();
        for n in 1..=5 {
            let (entry, dropped) = log.add(n, event("anna"), KEPT);
            assert_eq!((entry.seq, dropped), (n, if n > 3 { vec![n - 3] } else { vec![] }));
        }
        // After ten days only the new one remains.
        let (entry, dropped) = log.add(10 * limits::DAY_MS, event("bob"), KEPT);
        assert_eq!((entry.seq, dropped), (6, vec![3, 4, 5]));
        let loaded = AuditLog::load(log.iter().rev().cloned().collect());
        assert_eq!(loaded.iter().map(|entry| entry.seq).collect::<Vec<_>>(), [6]);
    }

    #[test]
    fn a_jump_of_the_clock_counts_as_a_day() {
        let (mut log, kept) = (AuditLog::default(), Kept { entries: 100, days: 3, by_date: false });
        for (day, gone) in [(1, vec![]), (9_000, vec![]), (2, vec![]), (3, vec![]), (4, vec![]), (5, vec![1])] {
            assert_eq!(log.add(day * limits::DAY_MS, event("anna"), kept).1, gone, "day {day}");
            assert_eq!(AuditLog::load(log.iter().cloned().collect()).span_ms, log.span_ms);
        }
        // The entry from the future goes in its turn.
        assert_eq!(log.add(6 * limits::DAY_MS, event("anna"), kept).1, [2, 3]);
    }

    #[test]
    fn long_texts_are_cut() {
        let cut = event(&"é".repeat(10_000)).cut();
        assert!(cut.actor.len() <= limits::AUDIT_TEXT_BYTES_MAX + 3 && cut.actor.ends_with('…'));
    }
}
