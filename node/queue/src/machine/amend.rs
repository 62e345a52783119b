//! Changes the command, the needs or the blobs of a live task.

use super::Machine;
use crate::base::error::Refusal;
use crate::records::command::{Action, Amend, Reply, StepChange};
use crate::records::effect::Effects;
use crate::records::job::EndedJob;
use crate::records::rows::{self, Row};
use crate::records::setting::TaskSetting;
use crate::records::workflow::{Workflow, fingerprint};
use bytes::Bytes;
use moso_proto::Code;
use moso_proto::step::Role;
use std::sync::Arc;

/// How many requests a build step remembers. A client repeats one only for a short time.
const BUILD_REQUESTS_MAX: usize = 16;

impl Amend {
    /// Refuses a new body that would undo another change. A retry of many jobs brings the same body several times.
    pub(super) fn check_replaced(&self, workflow: Option<&Workflow>) -> Result<(), Refusal> {
        let (Some(old), Some(now)) = (self.replaces, workflow.map(|workflow| workflow.body)) else { return Ok(()) };
        let brings = |change: &StepChange| change.role() == Role::Work && fingerprint(&change.body) == now;
        match old == now || self.steps.iter().any(brings) {
            true => Ok(()),
            false => {
                Err(Refusal::new(Code::Conflict, "the task was changed or extended by another request: try again"))
            }
        }
    }

    /// Changes an ended job that runs again.
    pub(super) fn apply_to(&self, ended: &mut EndedJob) {
        let role = ended.step.map_or(Role::Work, |step| step.role);
        for change in self.steps.iter().filter(|change| change.role() == role) {
            let key = Arc::make_mut(&mut ended.key);
            change.apply(key);
            key.queue = if change.queue > 0 { change.queue } else { key.queue };
            ended.job.priority = change.priority.unwrap_or(ended.job.priority);
        }
        if let Some(tags) = self.site_needs(role) {
            Arc::make_mut(&mut ended.key).set_site_needs(tags);
        }
        if let Some(body_type) = self.body_type(role) {
            Arc::make_mut(&mut ended.key).body_type = body_type.into();
        }
    }

    fn site_needs(&self, step: Role) -> Option<&[String]> {
        self.site_needs.iter().find(|(role, _)| *role == step).map(|(_, tags)| &tags[..])
    }

    fn body_type(&self, step: Role) -> Option<&str> {
        self.body_types.iter().find(|(role, _)| *role == step).map(|(_, body_type)| &**body_type)
    }
}

impl Machine {
    /// Adds a build job if the change asks for one. That comes first, so that the work of the command waits for it.
    pub(super) fn build_again(&mut self, seq: u64, amend: &Amend, effects: &mut Effects) {
        let is_wanted = amend.steps.iter().any(|change| change.again && change.role() == Role::Build);
        let Some(build) = self.steps(seq).and_then(|steps| steps.build).filter(|_| is_wanted) else { return };
        let (seq, can_grow) = (build.seq, build.has_succeeded() && build.spare() > 0);
        if let Some(request) = amend.build_request.filter(|_| self.level.notes_build_requests()) {
            if build.has_build_request(request) {
                return;
            }
            // This is recorded even if no job is added, because the present one may finish before a repeat arrives.
            let plan = self.tasks.edit(seq).and_then(|build| build.plan.as_mut());
            let requests = &mut plan.expect("a step has a plan").progress.build_requests;
            requests.push(request);
            requests.drain(..requests.len().saturating_sub(BUILD_REQUESTS_MAX));
        }
        if can_grow {
            self.grow(seq, 1, true, effects);
        }
    }

    /// `seq`: the number of a plain task, or of any step of a workflow.
    pub(super) fn amend(&mut self, seq: u64, amend: Amend, actor: &str, effects: &mut Effects) {
        let old_body = self.workflow_of(seq).map(|workflow| workflow.body);
        amend.inputs.iter().for_each(|inputs| self.add_inputs(seq, inputs, effects));
        for change in &amend.steps {
            let step = match self.workflow_of(seq) {
                Some(workflow) => workflow.step(change.role()),
                None => (change.role() == Role::Work).then_some(seq),
            };
            if let Some(step) = step.filter(|step| self.tasks.contains(*step)) {
                if let Some(body_type) = amend.body_type(change.role()) {
                    self.set_body_type(step, body_type, effects);
                }
                if let Some(tags) = amend.site_needs(change.role()) {
                    self.set_site_needs(step, tags, effects);
                }
                self.amend_step(step, change, actor, effects);
            }
        }
        amend.revision.iter().for_each(|revision| self.revise(seq, &amend, revision, effects));
        let Some(workflow) = self.workflow_of(seq) else { return };
        let seq = workflow.seq;
        // Later commands of the same retry bring the same body, and must not mark jobs that have run with it.
        let can_remake = self.steps(seq).is_some_and(|steps| steps.can_remake());
        if amend.revision.is_none() && !amend.outdated.is_empty() && old_body != Some(workflow.body) && can_remake {
            self.mark_stale(seq, &amend.outdated);
        }
        let workflow = self.workflows.edit(&seq).expect("just looked at");
        for change in amend.steps.iter().filter(|change| change.role() == Role::Merge) {
            workflow
                .merge
                .iter_mut()
                .for_each(|merge| merge.batches.resize(self.tasks.live(merge.seq).jobs, change.batch));
        }
        if let Some(parent) = workflow.parent.as_mut().filter(|_| amend.follows_on) {
            (parent.open, parent.seen.succeeded) = (true, None);
        }
        if let Some(files) = amend.files {
            let old = std::mem::replace(&mut workflow.files, files);
            for (files, add) in [(&old, false), (&workflow.files, true)] {
                effects.rows.extend(files.iter().map(|name| Row::index(rows::by_blob(name, seq), add)));
            }
        }
        if let Some(note) = amend.note {
            workflow.note = note;
        }
        if amend.ends_watch {
            self.end_watch(seq, actor, effects);
        }
    }

    /// `seq`: the number of a plain task, or of a workflow's work step.
    pub(super) fn set(&mut self, seq: u64, setting: TaskSetting, effects: &mut Effects) -> Reply {
        let Some(task) = self.tasks.edit_if(seq, |task| task.is_task()) else {
            let text = format!("cannot change {}, because the task has ended", setting.name());
            return Reply::Refused(Refusal::new(Code::WrongState, text));
        };
        self.task_bytes -= task.memory_bytes();
        let rank = task.rank();
        setting.apply(task);
        effects.ranked.extend((task.rank() != rank).then_some(seq));
        self.task_bytes += task.memory_bytes();
        Reply::Done
    }

    /// `seq`: the number of an array.
    pub(super) fn replace_body(&mut self, seq: u64, body: Bytes, effects: &mut Effects) {
        if let Some(workflow) = self.workflows.edit(&seq) {
            workflow.body = fingerprint(&body);
        }
        effects.bodies.push((seq, body));
    }

    /// The classes change too, so that only workers that understand the new type get the jobs.
    fn set_body_type(&mut self, seq: u64, body_type: &str, effects: &mut Effects) {
        let Some(step) = self.tasks.edit_if(seq, |step| step.array && *step.body_type != *body_type) else { return };
        self.task_bytes -= step.memory_bytes();
        step.body_type = body_type.into();
        self.task_bytes += step.memory_bytes();
        self.reclass_task(seq, |key| key.body_type = body_type.into(), effects);
        for job in self.jobs_of(seq).map(|job| job.seq).collect::<Vec<_>>() {
            self.reclass(job, |key| key.body_type = body_type.into(), effects);
        }
    }

    fn set_site_needs(&mut self, seq: u64, tags: &[String], effects: &mut Effects) {
        let before = self.tasks.live(seq).class;
        self.reclass_task(seq, |key| key.set_site_needs(tags), effects);
        if self.tasks.live(seq).class != before {
            for job in self.jobs_of(seq).map(|job| job.seq).collect::<Vec<_>>() {
                self.reclass(job, |key| key.set_site_needs(tags), effects);
            }
        }
    }

    fn amend_step(&mut self, seq: u64, change: &StepChange, actor: &str, effects: &mut Effects) {
        let step = self.tasks.live(seq);
        let (class, priority, queue) = (step.class, step.priority, self.classes.get(step.class).key.queue);
        if step.array && !change.body.is_empty() {
            self.replace_body(seq, change.body.clone(), effects);
        }
        self.keep_needs(seq, change);
        // A retry of many jobs takes many commands, each with this change. Only the first must look at every job.
        let jobs = |machine: &Machine| machine.jobs_of(seq).map(|job| job.seq).collect::<Vec<u64>>();
        self.reclass_task(seq, |key| change.apply(key), effects);
        if self.tasks.live(seq).class != class {
            let of_running = StepChange { cores: 0, group: None, ..change.clone() };
            for job in jobs(self) {
                // Caps and usage count what a running job has. Its next attempt follows the task.
                let runs =
                    self.level.amends_next_attempt() && self.jobs.get(job).is_some_and(|job| job.state.is_leased());
                self.reclass(job, |key| if runs { of_running.apply(key) } else { change.apply(key) }, effects);
            }
        }
        let moves = (change.queue > 0 && change.queue != queue).then_some(Action::Move(change.queue));
        for action in moves.into_iter().chain(change.priority.filter(|&new| new != priority).map(Action::Priority)) {
            // Some may have this queue or priority already.
            for job in jobs(self) {
                let _ = self.act_on_job(job, &action, actor, effects);
            }
            let _ = self.act_on_rest(seq, &action, effects);
            match action {
                Action::Move(queue) => drop(self.reclass_task(seq, |key| key.queue = queue, effects)),
                _ => self.tasks.edit(seq).expect("it is live").priority = change.priority.unwrap_or(priority),
            }
        }
    }
}
