//! The compact form of a live task that has one job and nothing else to keep track of, as most tasks of a service do.

use super::{RetryPolicy, Task};
use crate::records::class::ClassId;
use crate::records::origin::Origin;
use moso_proto::JobState;
use moso_proto::state::STATES;
use std::sync::Arc;

/// The fields that are usually equal for all jobs of a kind.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Spec {
    class: ClassId,
    priority: i32,
    retry: RetryPolicy,
    run_dependents: bool,
    allows_overlap: bool,
    pub max_running: u32,
    max_failed: u32,
    rest_state: JobState,
    name: Arc<str>,
    body_type: Arc<str>,
}

/// The fields that most tasks do not use.
#[derive(Default, PartialEq)]
struct Extras {
    origin: Option<Origin>,
    expires_at_ms: u64,
}

pub(crate) struct Single {
    pub spec: Arc<Spec>,
    /// Little endian. The eighth byte is that of `state`.
    created_ms: [u8; 7],
    not_before_ms: u64,
    submission: [u8; 16],
    extras: Option<Box<Extras>>,
    /// The state of its job. `None`: the job has not been loaded yet.
    pub state: Option<JobState>,
}

// Each replica holds millions of these, so they must not grow by accident.
const _: () = assert!(size_of::<Single>() <= 48);

impl Task {
    pub(crate) fn fits_single(&self) -> bool {
        let is_plain = !self.array && self.room == 0 && self.plan.is_none() && self.role.is_none();
        let has_nothing_else = self.rest.is_empty() && self.rest_end.is_none() && self.deps.is_none();
        let has_usual_times = self.ended_ms == 0 && self.created_ms < 1 << 56;
        self.jobs == 1 && is_plain && has_nothing_else && has_usual_times && self.counts.iter().sum::<u32>() <= 1
    }
}

impl Spec {
    pub fn name_bytes(&self) -> usize {
        self.name.len() + self.body_type.len()
    }
}

impl Single {
    /// Memory outside its record, apart from the specification and what [`Task::memory_bytes`] counts.
    pub fn extra_bytes(&self) -> usize {
        self.extras.as_ref().map_or(0, |_| size_of::<Extras>())
    }

    /// The task must [fit](Task::fits_single). `share` returns an equal specification if there is one.
    pub fn new(task: Task, share: impl FnOnce(Spec) -> Arc<Spec>) -> Single {
        debug_assert!(task.fits_single());
        // Without `..`, so that a new field does not compile until it has a place.
        let Task {
            seq: _,
            jobs: _,
            ended_ms: _,
            array: _,
            room: _,
            rest: _,
            rest_end: _,
            deps: _,
            plan: _,
            role: _,
            name,
            class,
            priority,
            created_ms,
            not_before_ms,
            expires_at_ms,
            retry,
            run_dependents,
            allows_overlap,
            max_running,
            max_failed,
            body_type,
            submission,
            rest_state,
            counts,
            origin,
        } = task;
        let spec = Spec {
            class,
            priority,
            retry,
            run_dependents,
            allows_overlap,
            max_running,
            max_failed,
            rest_state,
            name,
            body_type,
        };
        let extras = Extras { origin: origin.map(|origin| *origin), expires_at_ms };
        let extras = (extras != Extras::default()).then(|| Box::new(extras));
        let state = JobState::ALL.into_iter().find(|state| counts[*state as usize] > 0);
        let [created_ms @ .., _] = created_ms.to_le_bytes();
        Single { spec: share(spec), created_ms, not_before_ms, submission, extras, state }
    }

    pub fn created_ms(&self) -> u64 {
        let mut bytes = [0; 8];
        bytes[..7].copy_from_slice(&self.created_ms);
        u64::from_le_bytes(bytes)
    }

    pub fn task(&self, seq: u64) -> Task {
        let (spec, mut counts) = (&*self.spec, [0; STATES]);
        self.state.inspect(|state| counts[*state as usize] = 1);
        Task {
            seq,
            jobs: 1,
            name: spec.name.clone(),
            class: spec.class,
            priority: spec.priority,
            created_ms: self.created_ms(),
            ended_ms: 0,
            not_before_ms: self.not_before_ms,
            expires_at_ms: self.extras.as_ref().map_or(0, |extras| extras.expires_at_ms),
            retry: spec.retry,
            run_dependents: spec.run_dependents,
            allows_overlap: spec.allows_overlap,
            max_running: spec.max_running,
            max_failed: spec.max_failed,
            body_type: spec.body_type.clone(),
            submission: self.submission,
            array: false,
            room: 0,
            rest: Vec::new(),
            rest_state: spec.rest_state,
            rest_end: None,
            counts,
            deps: None,
            plan: None,
            role: None,
            origin: self.extras.as_ref().and_then(|extras| extras.origin.clone()).map(Box::new),
        }
    }
}
