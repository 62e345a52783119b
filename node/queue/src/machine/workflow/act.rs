//! What an action on a whole workflow means for the jobs that it does not have yet.

use crate::base::limits::ATTEMPTS_MAX;
use crate::machine::Machine;
use crate::records::command::{Action, Target};
use crate::records::effect::Effects;
use crate::records::workflow::{FINISH_CODE, Stop, Workflow};
use moso_proto::JobState;

impl Machine {
    /// The workflow's record after the action, if that changes it.
    pub(crate) fn acted_on(&self, seq: u64, action: &Action) -> Option<Workflow> {
        let old = self.workflows.get(&seq)?;
        let mut new = old.clone();
        match action {
            Action::Kill(code) | Action::Finish(code) => {
                new.stop = new.stop.max(Some(if *code == FINISH_CODE { Stop::Finish } else { Stop::Kill }));
                new.held = false;
            }
            Action::Hold(_) => new.held = true,
            Action::Release | Action::StartNow if new.held => new.held = false,
            Action::Release | Action::StartNow => {
                let stalled = new.parent.iter_mut().filter(|parent| parent.seen.succeeded == Some(false));
                stalled.for_each(|parent| parent.any_end = true);
            }
            Action::ReleaseHeld | Action::Resume => new.held = false,
            Action::Retry(_) | Action::Priority(_) | Action::Move(_) | Action::Reschedule(_) => {}
        }
        (new != *old).then_some(new)
    }

    /// 1 if the action changes a workflow without live jobs, whose reply would otherwise say that nothing has changed.
    pub(crate) fn would_act_on_whole(&self, seq: u64, action: &Action) -> u32 {
        let is_idle = self.steps(seq).is_some_and(|steps| steps.iter().all(|step| !step.is_live()));
        let changes_steps = matches!(action, Action::Retry(_) | Action::Priority(_) | Action::Move(_));
        u32::from(is_idle && (changes_steps || self.acted_on(seq, action).is_some()))
    }

    pub(crate) fn act_on_whole(&mut self, seq: u64, action: &Action, effects: &mut Effects) {
        if let Some(workflow) = self.acted_on(seq, action) {
            self.workflows.insert(workflow);
        }
        let Some(workflow) = self.workflows.get(&seq) else { return };
        // The other steps are targets of their own.
        let steps: Vec<u64> = workflow.steps().filter(|step| self.tasks.live(*step).rest.is_empty()).collect();
        for step in steps {
            match *action {
                Action::Priority(priority) => self.tasks.edit(step).expect("it is live").priority = priority,
                Action::Retry(attempts) => {
                    let retry = &mut self.tasks.edit(step).expect("it is live").retry;
                    retry.max_attempts = retry.max_attempts.saturating_add(attempts).min(ATTEMPTS_MAX);
                }
                Action::Move(queue) => drop(self.reclass_task(step, |key| key.queue = queue, effects)),
                _ => {}
            }
        }
        self.touch(seq);
    }

    /// Acts on the jobs that steps have got since the leader looked for targets. Those that it found have been changed
    /// already, and nothing but more attempts would change them twice.
    pub(crate) fn act_on_added(&mut self, action: &Action, targets: &[Target], effects: &mut Effects) {
        for target in targets {
            let Target::Whole(seq) = target else { continue };
            for step in self.workflows.get(seq).map(Workflow::steps).into_iter().flatten() {
                let record = self.tasks.live(step);
                let applies = match action {
                    Action::Retry(_) => false,
                    Action::Release => record.rest_state == JobState::Throttled && !record.is_paused(),
                    _ => true,
                };
                if applies {
                    let _ = self.act_on_rest(step, action, effects);
                }
            }
        }
    }
}
