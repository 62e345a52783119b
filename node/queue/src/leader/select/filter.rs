//! Which jobs and tasks a query is about.

use super::Caller;
use crate::Machine;
use crate::base::codec::is_default;
use crate::meta::MetaView;
use crate::records::failure::{Cause, Entry, Group, Subject};
use crate::records::job::EndedJob;
use crate::records::job::Job;
use crate::records::task::Task;
use moso_proto::{JobState, StateSet, TaskId, TaskState, v1};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::ops::Range;

/// Selects jobs or tasks. Empty fields match everything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Filter {
    /// Numbers within the shard, in ascending order, as in `tasks`.
    pub jobs: Vec<u64>,
    pub tasks: Vec<u64>,
    /// Only `jobs` and `tasks` are considered, even if both are empty.
    pub by_id: bool,
    pub queue: Option<u32>,
    pub states: Vec<JobState>,
    /// Of the jobs in the state `defined`, only those that are retrying, or only the others.
    #[serde(default, skip_serializing_if = "is_default")]
    pub retrying: Option<bool>,
    /// Names of task states. Only used for tasks.
    pub task_states: Vec<String>,
    pub owner: String,
    pub group: String,
    pub share: Option<u32>,
    pub label: String,
    /// The body type.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: String,
    /// Only ended jobs whose cause looks like this to the caller.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failure: Option<Box<(String, Caller)>>,
    /// Only what has ended in this way.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ending: Option<Ending>,
    /// Only jobs that are held. A search for targets also counts those that wait.
    #[serde(default, skip_serializing_if = "is_default")]
    pub only_held: bool,
    /// Leaves out jobs that have begun to wait at this time or later, which an earlier attempt of the action may have caused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waiting_before_ms: Option<u64>,
}

/// Conditions that only ended jobs and tasks meet.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ending {
    /// An exit code or error code.
    pub error: Option<i32>,
    pub ended_ms: Range<u64>,
}

impl Filter {
    /// Selects only the jobs in these states, or all if the set is empty.
    pub fn select_states(&mut self, states: StateSet) {
        let [scheduled, retrying] = [0, 1].map(|attempt| states.contains(JobState::Defined, attempt));
        (self.states, self.retrying) = (states.states().collect(), (scheduled != retrying).then_some(retrying));
    }

    /// `ended_ms`: 0 if it has not ended. `codes`: a job's exit code and error codes.
    pub fn end(&self, ended_ms: u64, codes: impl IntoIterator<Item = i32>) -> bool {
        self.ending.as_ref().is_none_or(|ending| {
            let has_code = |wanted| codes.into_iter().any(|code| code == wanted);
            ended_ms > 0 && ending.ended_ms.contains(&ended_ms) && ending.error.is_none_or(has_code)
        })
    }

    /// `home`: the pool from which the job came to its queue, or 0.
    pub fn class(&self, class: &crate::ClassKey, home: u32) -> bool {
        self.place(class.queue, home, &class.body_type)
            && self.account(class.share, &class.owner, &class.group, &class.label)
    }

    pub fn owner_and_kind(&self, class: &crate::ClassKey) -> bool {
        is(&self.owner, &class.owner) && is(&self.kind, &class.body_type)
    }

    fn place(&self, queue: u32, home: u32, kind: &str) -> bool {
        self.queue.is_none_or(|q| q == queue || q == home) && is(&self.kind, kind)
    }

    fn account(&self, share: u32, owner: &str, group: &str, label: &str) -> bool {
        self.share.is_none_or(|s| s == share)
            && is(&self.owner, owner)
            && is(&self.group, group)
            && is(&self.label, label)
    }

    fn cause(&self, owner: &str, group: &str, cause: impl FnOnce() -> Cause) -> bool {
        self.failure.as_deref().is_none_or(|(failure, caller)| caller.sees(&cause(), owner, group) == failure)
    }

    /// Whether a job meets the conditions other than IDs and states.
    pub fn ended_job(&self, ended: &EndedJob) -> bool {
        let codes = ended.report.errors.iter().map(|error| error.1).chain([ended.report.exit_code]);
        self.class(&ended.key, ended.job.home)
            && self.end(ended.ended_ms, codes)
            && self.cause(&ended.key.owner, &ended.key.group, || ended.cause())
    }

    /// Whether there are such conditions.
    pub fn has_conditions(&self) -> bool {
        !self.class(&crate::ClassKey::default(), 0) || self.share.is_some() || self.failure.is_some()
    }

    /// Whether records in this group of the index may match.
    pub fn index_group(&self, group: &Group) -> bool {
        self.place(group.queue, group.home, &group.kind)
            && match group.of {
                Subject::Job(state) => self.state(state),
                Subject::Task { state, .. } => self.task_state(state),
            }
    }

    pub fn index_entry(&self, entry: &Entry) -> bool {
        self.account(entry.share, &entry.owner, &entry.group, &entry.label)
            && self.cause(&entry.owner, &entry.group, || entry.cause.clone())
    }

    /// Whether the index has all ended jobs or tasks that match.
    pub fn is_indexed(&self) -> bool {
        !(self.by_id || self.state(JobState::Finished) && self.task_state(TaskState::Done))
    }

    /// Whether it names states, and only those in which jobs or tasks have ended.
    pub fn wants_only_ended(&self) -> bool {
        !self.states.is_empty() && self.states.iter().all(|state| state.is_final())
            || !TaskState::LIVE.into_iter().any(|state| self.task_state(state))
    }

    fn task_state(&self, state: TaskState) -> bool {
        self.task_states.is_empty() || self.task_states.iter().any(|name| name == state.name())
    }

    /// `false` if the counts of the classes show that no live job or task matches.
    pub fn may_match_live(&self, machine: &Machine) -> bool {
        let has_state = |class: &crate::Class| {
            // The counts lack the phases that are not in the log yet.
            let has = |&state: &JobState| class.counts[state as usize] > 0 || state.is_leased() && class.leased() > 0;
            self.states.is_empty() || self.states.iter().any(has)
        };
        // A running job may have come from the wanted queue.
        let home = |class: &crate::Class| self.queue.filter(|_| class.leased() > 0).unwrap_or(0);
        let matches = |class| has_state(class) && self.class(&class.key, home(class));
        self.ending.is_none()
            && TaskState::LIVE.into_iter().any(|state| self.task_state(state))
            && (self.by_id || machine.classes().iter().any(|(_, class)| matches(class)))
    }

    fn wait(&self, (state, attempt): (JobState, u32), is_held: bool, since_ms: u64) -> bool {
        let waits = matches!(state, JobState::Defined | JobState::Waiting);
        let is_new = waits && self.waiting_before_ms.is_some_and(|ms| since_ms >= ms);
        self.stage(state, attempt) && (is_held || waits || !self.only_held) && !is_new && self.ending.is_none()
    }

    fn stage(&self, state: JobState, attempt: u32) -> bool {
        self.state(state) && (state != JobState::Defined || self.retrying.is_none_or(|only| only == (attempt > 0)))
    }

    /// Whether some jobs in this state may match.
    pub fn state(&self, state: JobState) -> bool {
        self.states.is_empty() || self.states.contains(&state)
    }

    pub fn job(&self, machine: &Machine, job: &Job) -> bool {
        let is_held = job.is_held() || self.only_held && machine.is_held_by_pause(job);
        self.wait((job.reported_state(), job.attempt), is_held, job.changed_ms)
            && self.class(&machine.classes().get(job.class).key, job.home)
    }

    pub fn task(&self, seq: u64, class: &crate::ClassKey, state: impl FnOnce() -> TaskState) -> bool {
        (!self.by_id || self.tasks.binary_search(&seq).is_ok())
            && self.class(class, 0)
            && (self.task_states.is_empty() || self.task_state(state()))
    }

    /// Steps count only as parts of their task.
    pub fn live_task(&self, machine: &Machine, task: &Task) -> bool {
        let state = || machine.steps(task.seq).map_or_else(|| task.state(), |steps| steps.state());
        task.is_task() && self.ending.is_none() && self.task(task.seq, &machine.classes().get(task.class).key, state)
    }

    /// The live tasks and steps that may have matching jobs from this number on.
    pub fn records<'a>(&'a self, machine: &'a Machine, from: u64) -> Box<dyn Iterator<Item = Cow<'a, Task>> + 'a> {
        match self.by_id {
            true => Box::new(self.tasks.iter().flat_map(|&seq| machine.records_of(seq))),
            false => Box::new(machine.tasks_from(machine.task_of(from).map_or(from, |task| task.seq))),
        }
    }

    /// Whether the array jobs without a record match.
    pub fn rest(&self, machine: &Machine, task: &Task) -> bool {
        self.wait((task.rest_state, 0), task.rest_state == JobState::Throttled, task.rest_since_ms())
            && self.class(&machine.classes().get(task.class).key, 0)
    }

    pub fn view(&self, job: &v1::JobView, meta: &MetaView) -> bool {
        let error = job.errors.first().map(|error| (&*error.source, error.code, &*error.text));
        (self.states.is_empty() || job.state.parse().is_ok_and(|state| self.stage(state, job.attempt)))
            && (self.tasks.is_empty() || self.tasks.contains(&TaskId(job.task_id).seq()))
            && self.names([&job.queue, &job.share, &job.owner, &job.group, &job.label, &job.body_type], meta)
            && self.end(job.ended_ms, job.errors.iter().map(|error| error.code).chain([job.exit_code]))
            && self.cause(&job.owner, &job.group, || Cause::new(error, job.exit_code))
    }

    pub fn task_view(&self, task: &v1::TaskView, meta: &MetaView) -> bool {
        (self.task_states.is_empty() || self.task_states.contains(&task.state))
            && (!self.by_id || self.tasks.contains(&TaskId(task.task_id).seq()))
            && self.names([&task.queue, &task.share, &task.owner, &task.group, &task.label, &task.body_type], meta)
            && self.end(task.ended_ms, None)
    }

    fn names(&self, [queue, share, owner, group, label, kind]: [&str; 6], meta: &MetaView) -> bool {
        self.queue.is_none_or(|id| meta.queue_by_id(id).is_some_and(|q| *q.name == *queue))
            && self.share.is_none_or(|id| meta.share_by_id(id).is_some_and(|s| *s.name == *share))
            && is(&self.owner, owner)
            && is(&self.group, group)
            && is(&self.label, label)
            && is(&self.kind, if kind.is_empty() { crate::ClassKey::UNTYPED } else { kind })
    }

    pub fn wants_ended(&self) -> bool {
        let is_live = |name: &String| TaskState::LIVE.iter().any(|state| state.name() == name);
        (self.states.is_empty() || self.states.iter().any(|s| s.is_final()))
            && (self.task_states.is_empty() || !self.task_states.iter().all(is_live))
    }
}

fn is(wanted: &str, name: &str) -> bool {
    wanted.is_empty() || wanted == name
}
