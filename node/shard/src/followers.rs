//! Tells which replicas keep up with their leader.

use crate::Replica;
use std::collections::BTreeMap;

/// A replica keeps up if it has what was committed one to two of these periods ago. A limit on its lag in entries
/// would be too strict under load, and too lax on an idle shard.
const PERIOD_MS: u64 = 2_000;

/// The state of one leadership.
#[derive(Default)]
pub struct Followers {
    /// The commit index at the start of the previous period and of the current one, and the time of the latter.
    marks: Option<(u64, u64, u64)>,
    behind_since: BTreeMap<u64, u64>,
}

impl Followers {
    /// The reachable replicas that do not keep up, and since when.
    pub fn behind(
        &mut self,
        replica: &Replica,
        is_reachable: impl Fn(u64) -> bool,
        now_ms: u64,
    ) -> &BTreeMap<u64, u64> {
        let commit = replica.committed_index();
        let marks = self.marks.get_or_insert((commit, commit, now_ms));
        if now_ms >= marks.2 + PERIOD_MS {
            *marks = (marks.1, commit, now_ms);
        }
        let needed = marks.0.max(replica.first_index() - 1);
        let behind = replica.progress().into_iter().filter(|peer| peer.matched < needed && is_reachable(peer.peer));
        let since = |peer| (peer, self.behind_since.get(&peer).copied().unwrap_or(now_ms));
        self.behind_since = behind.map(|peer| since(peer.peer)).collect();
        &self.behind_since
    }
}
