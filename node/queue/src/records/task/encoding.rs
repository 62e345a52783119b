//! The stored format of a task's record.

use super::Task;
use crate::base::codec::Get;
use crate::base::error::Error;
use crate::base::tagged;
use crate::records::dependencies::Dependencies;
use crate::records::layout;
use crate::records::plan::Stage;
use bytes::Bytes;
use moso_proto::JobState;

impl Task {
    /// Encodes the record, without dependencies. Only final states are counted; the others follow from the jobs.
    pub fn encode(&self, out: &mut Vec<u8>) {
        layout::task::encode(self, out);
        if let Some(plan) = self.plan.as_deref() {
            tagged::encode(plan, out);
        }
    }

    /// Decodes a live task's record. `body` reads its dependencies, and is only called if it has any.
    pub(crate) fn decode_with_body(
        seq: u64,
        bytes: Bytes,
        body: impl FnOnce() -> Option<Bytes>,
    ) -> Result<Self, Error> {
        let mut task = Task::decode(seq, bytes)?;
        if let Some(deps) = &mut task.deps {
            let body = body().ok_or(Error::Damaged { what: "task record", at: 0 })?;
            **deps = Dependencies::decode_body(body, task.jobs)?;
        }
        Ok(task)
    }

    /// Decodes a record. Its dependencies, if it has any, are left empty.
    pub fn decode(seq: u64, bytes: Bytes) -> Result<Self, Error> {
        let mut get = Get::new(bytes, "task record");
        let mut task = layout::task::decode(seq, &mut get)?;
        if let Some(plan) = task.plan.as_deref_mut() {
            tagged::decode(plan, &mut get)?;
        }
        get.end()?;
        if task.is_sound() { Ok(task) } else { Err(get.damaged()) }
    }

    /// Whether the fields of a decoded record fit together.
    fn is_sound(&self) -> bool {
        let waits = match self.rest_state {
            JobState::Activated | JobState::Defined | JobState::Throttled => true,
            JobState::Waiting => self.plan.is_some(),
            _ => false,
        };
        waits
            && (self.room == 0 || 1 << self.room >= self.jobs)
            && (self.role.is_none() || self.array && self.plan.is_some() && self.deps.is_none())
            && (self.role.is_some() || self.stage() != Some(Stage::Blocked))
            && self.near().is_none_or(|near| self.array && near.is_sound(self.jobs))
            && (self.role.is_none() || self.unique_key().is_none())
            && ranges_fit(&self.rest, self.jobs)
            && self.counts.iter().map(|&n| u64::from(n)).sum::<u64>() <= u64::from(self.jobs)
    }
}

/// Whether the ranges are ascending, non-empty, separate, and below `jobs`.
fn ranges_fit(ranges: &[(u32, u32)], jobs: u32) -> bool {
    ranges.iter().all(|&(a, b)| a < b && b <= jobs) && ranges.windows(2).all(|w| w[0].1 < w[1].0)
}
