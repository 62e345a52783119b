//! The ID of a submission. One that the client chooses names the queue's home, so that the task needs no other shard.
//!
//! Only that shard recognises a repeat, so a new ID could create a second task. The ID therefore changes only if every
//! attempt so far was definitely refused, and the program has never seen it.

use crate::net::pool::{Pool, new_id};
use bytes::Bytes;
use moso_proto::id::named_shard;
use moso_proto::{Code, META_CODE};
use std::sync::{Mutex, MutexGuard};
use tonic::Status;

#[derive(Debug, Default)]
pub(crate) struct SubmissionId(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    id: Option<[u8; 16]>,
    /// The program knows the ID, and may submit it elsewhere.
    is_fixed: bool,
    /// Attempts that were not definitely refused as busy, including those in progress and those that were cancelled.
    maybe_stored: u64,
    /// How many of those got a final refusal.
    refused: u64,
}

impl State {
    fn choose(&mut self, pool: &Pool, queue: &str) -> [u8; 16] {
        let is_current = |id: &[u8; 16]| named_shard(id).is_none_or(|shard| pool.is_home(queue, shard.0));
        let kept = self.id.filter(|id| self.is_fixed || self.maybe_stored > 0 || is_current(id));
        *self.id.insert(kept.unwrap_or_else(|| pool.submission_id(queue, None)))
    }
}

impl SubmissionId {
    /// Starts with an ID that has never been sent.
    pub fn starting_with(id: [u8; 16]) -> Self {
        SubmissionId(Mutex::new(State { id: Some(id), ..State::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no code panics while it holds this lock")
    }

    /// Returns the ID, which never changes afterwards.
    pub fn fix(&self) -> [u8; 16] {
        let mut state = self.lock();
        state.is_fixed = true;
        *state.id.get_or_insert_with(new_id)
    }

    /// The ID that an attempt would use now.
    pub fn current(&self, pool: &Pool, queue: &str) -> [u8; 16] {
        self.lock().choose(pool, queue)
    }

    /// Records the start of an attempt, and returns the ID to send.
    pub fn begin(&self, pool: &Pool, queue: &str) -> Bytes {
        let mut state = self.lock();
        let id = state.choose(pool, queue);
        state.maybe_stored += 1;
        Bytes::copy_from_slice(&id)
    }

    /// Records the start of an attempt whose request has its own ID.
    pub fn note_attempt(&self) {
        self.lock().maybe_stored += 1;
    }

    /// Records the failure of an attempt.
    pub fn failed(&self, status: &Status) {
        let code = status.metadata().get(META_CODE).and_then(|name| name.to_str().ok()?.parse::<Code>().ok());
        // Only a node's own code counts: a proxy may answer "busy" after it has passed the submission on.
        if code == Some(Code::Busy) {
            self.lock().maybe_stored -= 1;
        } else if code.is_some_and(|code| !code.is_retryable() && code != Code::Internal) {
            self.lock().refused += 1;
        }
    }

    /// Whether any attempt may have created the task. The refusal of a retry says nothing about earlier attempts.
    pub fn may_be_stored(&self) -> bool {
        let state = self.lock();
        state.maybe_stored > state.refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::connector::Connector;
    use moso_proto::view::Cluster;
    use std::time::Instant;

    fn pool(home: u16) -> Pool {
        let mut status = moso_proto::health::Status::new(Cluster::default(), 0, Vec::new());
        status.homes.ranges = vec![(0, home)];
        let pool = Pool::new(vec!["seed:9".into()], true, Connector::default()).unwrap();
        pool.adopt(&status, Instant::now());
        pool
    }

    fn answer(code: Code) -> Option<Status> {
        let mut status = Status::unavailable("why");
        status.metadata_mut().insert(META_CODE, code.name().parse().unwrap());
        Some(status)
    }

    /// Whether a submission leaves its former home after these answers. `None` is a success, or no answer.
    fn moves(is_known: bool, answers: &[Option<Status>]) -> bool {
        let (id, before) = (SubmissionId::default(), pool(1));
        let first = id.current(&before, "Q");
        for answer in answers {
            assert_eq!(id.begin(&before, "Q")[..], first, "it stays while its shard is the home");
            answer.iter().for_each(|status| id.failed(status));
        }
        if is_known {
            id.fix();
        }
        named_shard(&id.current(&pool(2), "Q")).unwrap().0 == 2
    }

    #[tokio::test]
    async fn a_submission_changes_its_shard_only_after_definite_refusals() {
        let busy = || answer(Code::Busy);
        assert!(moves(false, &[busy(), busy()]));
        assert!(!moves(true, &[busy()]));
        for doubtful in [None, answer(Code::NotLeader), Some(Status::resource_exhausted("a proxy"))] {
            assert!(!moves(false, &[doubtful, busy()]));
        }
    }
}
