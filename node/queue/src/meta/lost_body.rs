//! Decides when a damaged job body has no sound copy on any replica.

use std::collections::BTreeMap;

/// A replica writes what it has applied within this time, ms. A passing I/O error is also over by then.
const WRITTEN_WITHIN_MS: u64 = 10_000;

/// The search for one body.
pub struct Search {
    /// A state that has been written up to this index has received the body.
    index: u64,
    /// For each node, the index of its last answer, and since when it has given that.
    progress: BTreeMap<u32, (u64, u64)>,
    began_ms: Option<u64>,
}

impl Search {
    pub fn new(index: u64) -> Search {
        Search { index, progress: BTreeMap::new(), began_ms: None }
    }

    /// Takes, for each other replica, its node and the index of a state without the body. `None` stands for a replica
    /// that may have it, such as one that did not answer.
    pub fn is_lost(&mut self, answers: &[(u32, Option<u64>)], now_ms: u64) -> bool {
        let began_ms = *self.began_ms.get_or_insert(now_ms);
        let before = std::mem::take(&mut self.progress);
        let lacks = |&&(node, written): &&(u32, Option<u64>)| {
            let Some(written) = written else { return false };
            let since_ms = before.get(&node).filter(|known| known.0 == written).map_or(now_ms, |known| known.1);
            self.progress.insert(node, (written, since_ms));
            // A replica that stands still waits for a snapshot, which the damaged body holds up.
            written >= self.index || now_ms >= since_ms + WRITTEN_WITHIN_MS
        };
        answers.iter().filter(lacks).count() == answers.len() && now_ms >= began_ms + WRITTEN_WITHIN_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_is_not_lost_while_a_replica_is_unreachable_or_catching_up() {
        let mut search = Search::new(100);
        let answers = [None, None, Some(10), Some(20), Some(20), Some(100)].into_iter().zip(0..);
        let verdicts =
            answers.map(|(third, step)| search.is_lost(&[(2, Some(100)), (3, third)], step * WRITTEN_WITHIN_MS));
        assert_eq!(verdicts.collect::<Vec<_>>(), [false, false, false, false, true, true]);
        let mut alone = Search::new(100);
        assert_eq!([0, WRITTEN_WITHIN_MS].map(|now_ms| alone.is_lost(&[], now_ms)), [false, true]);
    }
}
