//! Builds and inspects the requests that submit, list and change jobs.

use crate::v1::act_request::Action;
use crate::v1::{ActRequest, ListOrder, ListRequest, Selector, Steps, SubmitRequest};

impl Selector {
    /// Selects the jobs with these IDs.
    pub fn of_jobs(ids: impl IntoIterator<Item = u64>) -> Self {
        Selector { jobs: ids.into_iter().collect(), ..Selector::default() }
    }

    /// Selects the tasks with these IDs, or all their jobs.
    pub fn of_tasks(ids: impl IntoIterator<Item = u64>) -> Self {
        Selector { tasks: ids.into_iter().collect(), ..Selector::default() }
    }

    /// Whether it has no condition at all.
    pub fn is_empty(&self) -> bool {
        *self == Selector::default()
    }

    /// Whether it could match jobs of every queue and user, at most narrowed by their ending. Actions refuse that.
    pub fn is_unbounded(&self) -> bool {
        Selector { error: None, ended_from_ms: 0, ended_before_ms: 0, ..self.clone() }.is_empty()
    }

    /// Whether it has a condition on the error code or on the time of the end.
    pub fn has_ending(&self) -> bool {
        self.error.is_some() || self.ended_from_ms > 0 || self.ended_before_ms > 0
    }

    /// The Unix times in ms at which a job or task may have ended.
    pub fn ended_ms(&self) -> std::ops::Range<u64> {
        self.ended_from_ms..if self.ended_before_ms == 0 { u64::MAX } else { self.ended_before_ms }
    }
}

impl ListRequest {
    /// Asks for the first page of a list.
    pub fn first_page(selector: impl Into<Option<Selector>>, order: ListOrder, limit: u32) -> Self {
        ListRequest { selector: selector.into(), limit, order: order.into(), ..ListRequest::default() }
    }
}

impl ActRequest {
    /// Asks for an action on the selected jobs.
    pub fn new(selector: Selector, action: Action) -> Self {
        ActRequest { selector: Some(selector), action: Some(action), ..ActRequest::default() }
    }
}

impl SubmitRequest {
    /// The task's steps, unless it is a plain task.
    pub fn used_steps(&self) -> Option<&Steps> {
        self.steps.as_deref().filter(|steps| **steps != Steps::default())
    }

    /// Gives the task these steps.
    #[must_use]
    pub fn with_steps(self, steps: Steps) -> Self {
        SubmitRequest { steps: Some(Box::new(steps)), ..self }
    }
}
