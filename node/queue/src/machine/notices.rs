//! Notes what there is to tell about tasks, and who has been told.

use super::Machine;
use crate::base::codec::encode_value;
use crate::base::error::Refusal;
use crate::records::command::{Reply, Update};
use crate::records::effect::Effects;
use crate::records::notice::{KEPT_MS, Notices, TARGETS_MAX};
use crate::records::rows::{self, Row};
use crate::records::task::Task;
use moso_proto::step::Role;
use moso_proto::{Code, JobState, TaskState};

impl Machine {
    /// The notifications of a task, unless they are in the store only.
    pub fn notices(&self, task: u64) -> Option<&Notices> {
        self.notices.get(&task)
    }

    /// The notifications that the leader must send.
    pub fn due_notices(&self) -> impl Iterator<Item = &Notices> {
        self.due_notices.iter().filter_map(|task| self.notices.get(task))
    }

    /// The live tasks with targets that have no running job and nothing to tell, each with the number of its ended jobs.
    pub fn idle_tasks(&self) -> impl Iterator<Item = (u64, u32)> {
        self.notices.values().filter_map(|notices| Some((notices.task, self.idle(notices)?)))
    }

    fn idle(&self, notices: &Notices) -> Option<u32> {
        let runs =
            |step: &Task| JobState::ALL.iter().any(|&state| state.is_leased() && step.counts[state as usize] > 0);
        // The jobs of a watch must not hide that the others do not run.
        let others_wait = self.records_of(notices.task).any(|step| step.role != Some(Role::Watch) && step.is_live());
        let steps = || self.records_of(notices.task).filter(|step| step.role != Some(Role::Watch) || !others_wait);
        // Nor is it a stall that a watch waits for its time.
        let rests =
            |step: &Task| step.role == Some(Role::Watch) && step.rest_len() > 0 && step.rest_state == JobState::Defined;
        let is_idle =
            notices.state.is_none() && !notices.targets.is_empty() && !steps().any(|step| runs(&step) || rests(&step));
        steps().map(|step| step.ended()).reduce(u32::saturating_add).filter(|_| is_idle)
    }

    /// Makes a task's present state news, until the task changes.
    pub(super) fn note_stall(&mut self, task: u64, effects: &mut Effects) {
        if self.notices.get(&task).and_then(|notices| self.idle(notices)).is_some() {
            let state = self.steps(task).map_or_else(|| self.tasks.live(task).state(), |steps| steps.state());
            self.note_state(task, Some(state), effects);
        }
    }

    #[inline]
    pub(super) fn note_end(&mut self, task: u64, state: TaskState, effects: &mut Effects) {
        if !self.notices.is_empty() {
            self.note_state(task, Some(state), effects);
        }
    }

    /// Notes whether failures have paused a live task.
    pub(super) fn note_pause(&mut self, task: u64, effects: &mut Effects) {
        let Some(record) = self.task(task).filter(|_| self.notices.contains_key(&task)) else { return };
        let is_paused = |task: &Task| task.is_paused() && task.state() == TaskState::Paused;
        let paused = self.steps(task).map_or_else(|| is_paused(&record), |steps| steps.iter().any(is_paused));
        self.note_state(task, paused.then_some(TaskState::Paused), effects);
    }

    pub(super) fn note_state(&mut self, task: u64, state: Option<TaskState>, effects: &mut Effects) {
        if self.notices.get(&task).is_some_and(|notices| notices.state != state) {
            let notices = self.notices.edit(&task).expect("just looked at");
            (notices.state, notices.since_ms) = (state, self.now_ms);
            notices.events += u32::from(state.is_some());
        }
        self.file_notices(task, effects);
    }

    /// Lists notifications that are due, and moves those of an ended workflow to the store once all have arrived.
    fn file_notices(&mut self, task: u64, effects: &mut Effects) {
        self.index_notices(task);
        let is_done = |notices: &&Notices| notices.lasting && notices.has_ended() && notices.due().next().is_none();
        if let Some(notices) = self.notices.get(&task).filter(is_done) {
            effects.rows.push(Row::Put(rows::ended_notices(task), encode_value(notices).into()));
            self.notices.remove(&task);
        }
    }

    pub(super) fn index_notices(&mut self, task: u64) {
        match self.notices.get(&task).is_some_and(|notices| notices.due().next().is_some()) {
            true => self.due_notices.insert(task),
            false => self.due_notices.remove(&task),
        };
    }

    /// Forgets the targets of plain tasks that ended a while ago, also those that never answered.
    pub(super) fn prune_notices(&mut self) {
        let kept_ms = |notices: &Notices| if notices.due().next().is_some() { 3 * KEPT_MS } else { KEPT_MS };
        let is_old = |notices: &&Notices| {
            !notices.lasting && notices.has_ended() && notices.since_ms < self.before_ms(kept_ms(notices))
        };
        for task in self.notices.values().filter(is_old).map(|notices| notices.task).collect::<Vec<_>>() {
            self.notices.remove(&task);
            self.due_notices.remove(&task);
        }
    }

    pub(super) fn update_notices(&mut self, update: Update, effects: &mut Effects) -> Reply {
        match update {
            Update::Notify { round, task, stored, ended, stop, add } => {
                let live = self.task(task).filter(|record| self.number_of(record) == task);
                let (lasting, state) = match (live, ended) {
                    (Some(record), _) => (record.role.is_some(), None),
                    (None, Some(ended)) if round == self.rounds => (ended.is_workflow, Some(ended.state)),
                    _ => {
                        return Reply::Refused(Refusal::new(
                            Code::VersionMismatch,
                            "the task was changed by another request: try again",
                        ));
                    }
                };
                let known = self.notices.get(&task).cloned().or(stored).unwrap_or_default();
                let mut notices = Notices { task, lasting, ..known };
                notices.targets.retain(|_| !stop);
                notices.add(&add);
                if notices.targets.len() > TARGETS_MAX {
                    let count = notices.targets.len();
                    let text = format!("too many notification targets: {count} (the maximum is {TARGETS_MAX})");
                    return Reply::Refused(Refusal::new(Code::TooLarge, text));
                }
                // Whoever has read the targets of an ended workflow would bring back the old ones.
                self.rounds += u64::from(lasting && state.is_some());
                self.notices.insert(notices);
                match state {
                    Some(_) => self.note_state(task, state, effects),
                    None => self.note_pause(task, effects),
                }
            }
            Update::Notified { task, address, event, state, is_final, error } => {
                let targets = self.notices.edit(&task).into_iter().flat_map(|notices| &mut notices.targets);
                for target in targets.filter(|target| target.address == address) {
                    target.error.clone_from(&error);
                    if is_final && target.told.is_none_or(|(told, _)| told < event) {
                        target.told = Some((event, state));
                    }
                }
                self.file_notices(task, effects);
            }
            _ => {}
        }
        Reply::Done
    }
}
