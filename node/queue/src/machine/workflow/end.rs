//! Moves a workflow from memory to the store and back, and finally deletes it.

use crate::base::error::Refusal;
use crate::machine::Machine;
use crate::records::command::Reply;
use crate::records::effect::Effects;
use crate::records::ended::{EndedTask, EndedWorkflow};
use crate::records::plan::feed::List;
use crate::records::rows::{self, Row};
use crate::records::task::Task;
use crate::records::workflow::{Registration, Reopened, Workflow};
use bytes::Bytes;
use moso_proto::Code;

impl Machine {
    /// A live task as it would be archived.
    pub fn record_of(&self, task: &Task) -> EndedTask {
        let part = |task: &Task| (task.clone(), self.classes.get(task.class).key.clone());
        let Some(steps) = task.role.and_then(|_| self.steps(task.seq)) else {
            let (task, key) = part(task);
            return EndedTask { task, key, workflow: None };
        };
        let (task, key) = part(steps.work);
        let others = steps.iter().filter(|step| step.seq != task.seq).map(part).collect();
        let workflow = EndedWorkflow { workflow: steps.workflow.clone(), others, notices: None };
        EndedTask { task, key, workflow: Some(Box::new(workflow)) }
    }

    pub(super) fn end_workflow(&mut self, seq: u64, effects: &mut Effects) {
        self.workflows.edit(&seq).expect("the caller holds a live workflow").held = false;
        let mut ended = self.record_of(&self.tasks.live(seq));
        ended.task.ended_ms = self.now_ms;
        let workflow = self.workflows.remove(&seq).expect("just looked at");
        for step in workflow.steps() {
            let step = self.tasks.remove(step).expect("a live workflow has its steps");
            self.task_bytes -= step.memory_bytes();
            step.classes().for_each(|class| self.classes.release(class));
        }
        self.by_owner.remove(&(workflow.owner.clone(), seq));
        self.due_workflows.remove(&seq);
        if !workflow.key.is_empty() && seq > self.counters().ended_keyed {
            self.change_counters(|counters| counters.ended_keyed = seq);
        }
        ended.parts().for_each(|(_, key)| self.note_use(key.queue));
        let record = effects.record(|out| ended.encode(out));
        effects.rows.push(Row::Put(rows::ended_workflow(seq), record.clone()));
        index_end(&workflow, self.now_ms, true, effects);
        effects.ended_tasks.push((seq, self.now_ms, record));
        effects.indexed_tasks.push(seq);
        self.note_end(seq, ended.state(), effects);
    }

    /// Makes an ended workflow live again. `false`: no such workflow can have ended here.
    pub(crate) fn reopen_workflow(&mut self, ended: EndedTask, effects: &mut Effects) -> bool {
        let fits = ended.steps().is_some_and(|steps| {
            let Workflow { seq, end, .. } = *steps.workflow;
            let before = self.tasks.before(end).next().map_or(1, |task| task.first() + u64::from(task.jobs));
            let is_whole = |step: &Task| step.ended() == step.jobs && step.rest.is_empty();
            steps.iter().all(is_whole) && before <= seq && end <= self.next_seq && self.workflow_of(seq).is_none()
        });
        let EndedTask { mut task, key, workflow: Some(ended) } = ended else { return false };
        if !fits {
            return false;
        }
        let EndedWorkflow { mut workflow, others, notices } = *ended;
        workflow.registration.iter_mut().for_each(Registration::retry);
        let (seq, ended_ms) = (task.seq, std::mem::take(&mut task.ended_ms));
        effects.ended_tasks.push((seq, ended_ms, Bytes::new()));
        effects.rows.extend([rows::ended_workflow(seq), rows::ended_notices(seq)].map(Row::Delete));
        index_end(&workflow, ended_ms, false, effects);
        for (mut step, key) in std::iter::once((task, key)).chain(others) {
            step.class = self.intern(&key);
            if self.has_expired(&step) {
                step.expires_at_ms = 0;
            }
            self.add_task(step, effects);
        }
        if let Some(notices) = notices.filter(|notices| notices.task == seq && !self.notices.contains_key(&seq)) {
            self.notices.insert(notices);
        }
        self.add_workflow(workflow);
        if self.level.notes_reopened_tasks() {
            self.reopened.insert(Reopened { task: seq, round: self.rounds });
        }
        self.note_state(seq, None, effects);
        true
    }

    pub(crate) fn forget(&mut self, round: u64, ended: Vec<(Workflow, u64)>, effects: &mut Effects) -> Reply {
        if round != self.rounds {
            return Reply::Refused(Refusal::new(
                Code::VersionMismatch,
                "the request conflicted with a concurrent retry of a task: try again",
            ));
        }
        // A retry that has read one of these tasks must not bring it back.
        self.rounds += 1;
        for (workflow, ended_ms) in ended {
            let Workflow { seq, end, .. } = workflow;
            if seq >= end || self.tasks.range(seq..end).next().is_some() {
                continue;
            }
            let ranges = [rows::ended_job(seq)..rows::ended_job(end), rows::finished(seq, 0)..rows::finished(end, 0)];
            effects.rows.extend(ranges.map(Row::DeleteRange));
            if workflow.parent.is_some() || workflow.merge.is_some() {
                effects.rows.push(Row::DeleteRange(rows::slice(seq)..rows::slice(end)));
            }
            // Only the tasks of PanDA's API, which have a note, can have a feed.
            if self.level.deletes_feeds() && !workflow.note.is_empty() {
                let files = rows::input_file(seq, List::Primary, 0)..rows::input_file(end, List::Primary, 0);
                effects.rows.extend([files, rows::job_slice(seq)..rows::job_slice(end)].map(Row::DeleteRange));
            }
            let keys = [
                rows::ended_workflow(seq),
                rows::ended_notices(seq),
                rows::by_key(&workflow.owner, &workflow.key, seq),
            ];
            let files = workflow.files.iter().map(|name| rows::by_blob(name, seq));
            let parent = workflow.parent.as_ref().map(|parent| rows::by_parent(parent.task, seq));
            effects.rows.extend(keys.into_iter().chain(files).chain(parent).map(Row::Delete));
            index_end(&workflow, ended_ms, false, effects);
            effects.bodies_dropped.extend(workflow.steps().filter(|step| (seq..end).contains(step)));
            self.notices.remove(&seq);
            self.due_notices.remove(&seq);
            self.change_usage(&workflow.owner, |usage| usage.workflows = usage.workflows.saturating_sub(1));
        }
        Reply::Done
    }
}

fn index_end(workflow: &Workflow, ended_ms: u64, add: bool, effects: &mut Effects) {
    effects
        .rows
        .extend(["", &workflow.owner].map(|owner| Row::index(rows::by_end(owner, ended_ms, workflow.seq), add)));
}
