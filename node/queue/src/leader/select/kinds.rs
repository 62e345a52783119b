//! Counts jobs by their kind.

use super::{Filter, targets};
use crate::{Machine, Reason};
use moso_proto::JobState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fields are those of the API's `KindCount`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KindCount {
    pub waiting: u64,
    pub scheduled: u64,
    pub running: u64,
    pub retrying: u64,
    pub failed: u64,
    pub oldest_ms: Option<u64>,
}

impl std::ops::AddAssign for KindCount {
    fn add_assign(&mut self, more: KindCount) {
        self.waiting += more.waiting;
        self.scheduled += more.scheduled;
        self.running += more.running;
        self.retrying += more.retrying;
        self.failed += more.failed;
        self.oldest_ms = self.oldest_ms.into_iter().chain(more.oldest_ms).min();
    }
}

pub type KindCounts = BTreeMap<Arc<str>, KindCount>;

/// Counts some live jobs, from number `from` on. Also returns where to continue.
pub fn count_live(machine: &Machine, filter: &Filter, from: u64) -> (KindCounts, Option<u64>) {
    let mut kinds = KindCounts::new();
    if !filter.may_match_live(machine) {
        return (kinds, None);
    }
    let found = targets::find(machine, filter, from, usize::MAX, &mut |asked| {
        let (state, reason, since_ms) = match (machine.job(asked.id), machine.task(asked.id)) {
            (Some(job), _) => (job.state, job.reason, job.changed_ms),
            (None, Some(task)) if task.rest_len() > 0 && asked.jobs > 0 => {
                (task.rest_state, Reason::None, task.rest_since_ms())
            }
            _ => return false,
        };
        let (mut count, jobs) = (KindCount::default(), u64::from(asked.jobs));
        match state {
            JobState::Defined if reason == Reason::BackOff => count.retrying = jobs,
            JobState::Defined => count.scheduled = jobs,
            state if state.is_leased() => count.running = jobs,
            _ => (count.waiting, count.oldest_ms) = (jobs, Some(since_ms.min(machine.now_ms()))),
        }
        *kinds.entry(asked.class.body_type.clone()).or_default() += count;
        false
    });
    (kinds, found.next)
}
