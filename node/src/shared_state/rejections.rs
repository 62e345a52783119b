//! Counts rejected calls by reason and user, for the metrics and `moso cluster`.

use moso_proto::view::Rejected;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Maximum combinations of reason and user that are counted separately. Further users count as [`OTHERS`].
const PAIRS_MAX: usize = 200;
/// Maximum bytes of a user's name that are kept.
const NAME_BYTES_MAX: usize = 64;
/// Stands for all users who are not counted separately.
const OTHERS: &str = "(others)";

/// Maximum rows that each node reports to the others.
const ROWS_MAX: usize = 20;

/// This node's counts since its start, and those reported by other nodes.
#[derive(Debug, Default)]
pub struct Rejections {
    counts: Mutex<BTreeMap<(&'static str, String), u64>>,
    /// The other nodes' counts, by node.
    others: Mutex<BTreeMap<u32, Vec<Rejected>>>,
}

impl Rejections {
    /// Counts a rejection. `reason` must be one of a few constants. `user` is empty if unknown.
    pub fn count(&self, reason: &'static str, user: &str) {
        let mut counts = self.counts.lock();
        let mut name = user.to_owned();
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
        if counts.len() >= PAIRS_MAX && !counts.contains_key(&(reason, name.clone())) {
            name = OTHERS.to_owned();
        }
        *counts.entry((reason, name)).or_default() += 1;
    }

    /// This node's most frequent rejections.
    pub fn top(&self, node: u32) -> Vec<Rejected> {
        let mut rows = self.view(node);
        rows.truncate(ROWS_MAX);
        rows
    }

    /// Stores another node's most frequent rejections.
    pub fn heard(&self, from: u32, mut rows: Vec<Rejected>) {
        rows.truncate(ROWS_MAX);
        for row in &mut rows {
            row.node = from;
            for text in [&mut row.user, &mut row.reason] {
                text.truncate(text.floor_char_boundary(NAME_BYTES_MAX));
            }
        }
        self.others.lock().insert(from, rows);
    }

    /// The most frequent rejections of this node, and those reported by nodes for which `others` is true.
    pub fn everywhere(&self, node: u32, others: impl Fn(u32) -> bool) -> Vec<Rejected> {
        let mut rows = self.top(node);
        let told = self.others.lock();
        rows.extend(told.iter().filter(|(from, _)| others(**from)).flat_map(|(_, rows)| rows.iter().cloned()));
        rows
    }

    /// All of this node's counts, the largest first.
    pub fn view(&self, node: u32) -> Vec<Rejected> {
        let counts = self.counts.lock();
        let row = |((reason, user), count): (&(&'static str, String), &u64)| Rejected {
            node,
            reason: (*reason).to_owned(),
            user: user.clone(),
            count: *count,
        };
        let mut rows: Vec<Rejected> = counts.iter().map(row).collect();
        rows.sort_by_key(|row| std::cmp::Reverse(row.count));
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_counted_by_name_until_they_are_too_many() {
        let rejections = Rejections::default();
        rejections.count("expired", "anna");
        rejections.count("expired", "anna");
        (0..10_000).for_each(|n| rejections.count("signature", &format!("user-{n}")));
        let rows = rejections.view(1);
        assert!(rows.len() <= PAIRS_MAX + 1, "{}", rows.len());
        assert_eq!((rows[0].user.as_str(), rows.iter().map(|r| r.count).sum::<u64>()), (OTHERS, 10_002));
        assert!(rows.iter().any(|r| (r.user.as_str(), r.count) == ("anna", 2)));
        rejections.count("expired", &"é".repeat(1_000));
    }
}
