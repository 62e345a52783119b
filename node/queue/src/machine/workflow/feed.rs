//! Applies the commands of a [feed](crate::records::plan::feed).

use crate::base::codec::encode_value;
use crate::records::command::Input;
use crate::records::plan::Stage;
use crate::records::plan::feed::{Commit, Fed, Feed, SourceState};
use crate::records::rows::{self, Row};
use crate::{Effects, Machine, Reason, Refusal, Reply, Task};
use moso_proto::Code;

impl Fed {
    /// Refuses a command that was prepared for another state of the work step.
    pub(crate) fn check(&self, work: &Task) -> Result<(), Refusal> {
        let end = work.jobs + work.spare();
        let fits = self.slices.iter().all(|(position, _)| *position < end)
            && self.commit.as_ref().is_none_or(|commit| commit.jobs <= work.spare());
        if fits && work.feed().is_some_and(|feed| feed.token == self.from) { Ok(()) } else { Err(outdated()) }
    }
}

fn outdated() -> Refusal {
    Refusal::new(Code::Conflict, "the task has been stopped or has received other input in the meantime: try again")
}

impl Machine {
    pub(super) fn receive_input(&mut self, task: u64, fed: Fed, effects: &mut Effects) -> Reply {
        let steps = self.steps(task).filter(|steps| steps.work.seq == task && steps.is_fed());
        if let Err(refusal) = steps.ok_or_else(outdated).and_then(|steps| fed.check(steps.work)) {
            return Reply::Refused(refusal);
        }
        if fed.commit.as_ref().is_some_and(|commit| commit.jobs > self.spare(&self.tasks.live(task))) {
            return Reply::Refused(Refusal::new(Code::Busy, "this shard has no room for more jobs"));
        }
        self.feed(task, fed, effects);
        Reply::Done
    }

    /// Applies a command that has passed its checks.
    pub(crate) fn feed(&mut self, task: u64, fed: Fed, effects: &mut Effects) {
        let (Fed { to, pause_s, files, slices, commit, .. }, now_ms) = (fed, self.now_ms);
        for (list, n, file) in files {
            effects.rows.push(Row::Put(rows::input_file(task, list, n), encode_value(&file).into()));
        }
        for (position, slice) in slices {
            effects.rows.push(Row::Put(rows::job_slice(task + 1 + u64::from(position)), encode_value(&slice).into()));
        }
        let feed = self.edit_feed(task);
        (feed.token, feed.since_ms, feed.pause_s, feed.source) = (to, now_ms, pause_s, SourceState::Open);
        self.touch(task);
        let Some(commit) = commit else { return };
        if commit.jobs > 0 {
            self.add_fed_jobs(task, &commit, effects);
        }
        if let Some(parent) = self.workflows.edit(&task).and_then(|workflow| workflow.parent.as_mut()) {
            parent.batches.taken = commit.taken;
        }
        let feed = self.edit_feed(task);
        (feed.source, feed.lists, feed.note) = (commit.source, commit.lists, commit.note);
        if commit.source != SourceState::Open {
            self.drop_needless_scouts(task, effects);
            // The goal counts only now that the number of jobs is final.
            let mut pending = Vec::new();
            self.weigh(task, &mut pending, effects);
            self.end_pending(pending, effects);
        }
    }

    fn edit_feed(&mut self, task: u64) -> &mut Feed {
        let plan = self.tasks.edit(task).and_then(|work| work.plan.as_mut());
        plan.and_then(|plan| plan.progress.feed.as_deref_mut()).expect("the caller holds a step with a feed")
    }

    /// Opens the task's source again if it is in this state.
    pub(super) fn reopen_source(&mut self, task: u64, state: SourceState) {
        if self.tasks.live(task).source() == Some(state) {
            let feed = self.edit_feed(task);
            (feed.source, feed.pause_s, feed.note) = (SourceState::Open, 0, Box::default());
        }
    }

    fn add_fed_jobs(&mut self, task: u64, commit: &Commit, effects: &mut Effects) {
        let start = self.tasks.live(task).jobs;
        if let Some(work) = self.tasks.edit_if(task, |work| work.stage() == Some(Stage::Reached)) {
            work.resume("");
        }
        if start == 0 && commit.expected_s > 0 {
            self.reclass_task(task, |key| key.expected_s = commit.expected_s, effects);
        }
        if let Some((brought_to, brought)) = commit.transfer.clone().filter(|_| start == 0) {
            // The transfer is recorded with the preferences, and the jobs must wait for it from the start.
            self.prefer(task, 0, &commit.near, effects);
            self.await_input(task, &Input { brought_to, brought, near: Vec::new() });
        }
        self.add_batches(task, commit.jobs, effects);
        self.prefer(task, start, &commit.near, effects);
        commit.sizes.iter().for_each(|sizes| self.add_inputs(task, sizes, effects));
        let work = self.tasks.live(task);
        let scouts = work.plan.as_ref().map_or(0, |plan| plan.policy.scouts);
        if work.stage() == Some(Stage::Scouts) {
            for position in start..scouts {
                self.materialise(task, task + 1 + u64::from(position), effects);
            }
            effects.scouted.push(task);
        } else if work.awaits_input_from().is_some() {
            self.start_arrived(task, effects);
        } else {
            return;
        }
        // A job that gets its record among waiting ones has this reason if nothing holds it back.
        for job in self.gated(task, Reason::AfterTasks).collect::<Vec<_>>() {
            self.advance(job, Reason::NotBefore, effects);
        }
    }

    /// Scouts for all jobs would decide nothing.
    fn drop_needless_scouts(&mut self, task: u64, effects: &mut Effects) {
        let has_only_scouts =
            |work: &Task| work.plan.as_ref().is_some_and(|plan| (1..=plan.policy.scouts).contains(&work.jobs));
        let Some(work) = self.tasks.edit_if(task, has_only_scouts) else { return };
        self.task_bytes -= work.memory_bytes();
        work.plan.iter_mut().for_each(|plan| (plan.policy.scouts, plan.progress.samples) = (0, Vec::new()));
        self.task_bytes += work.memory_bytes();
        if work.stage() == Some(Stage::Scouts) {
            self.open(task, effects);
        }
    }
}
