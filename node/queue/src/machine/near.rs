//! Gives the jobs of an array the classes of their [groups](crate::records::task::near), and lets them go as their input arrives.

use super::Machine;
use crate::records::class::{ClassId, ClassKey};
use crate::records::command::Input;
use crate::records::effect::Effects;
use crate::records::job::Reason;
use crate::records::near::{Near, Run, Transfer};
use crate::records::task::Task;
use crate::records::task::near::EARLY_JOBS_MAX;
use moso_proto::JobState;

impl Machine {
    /// Gives the jobs from position `start` on their preferences. They were just added.
    pub(super) fn prefer(&mut self, seq: u64, start: u32, runs: &[Run], effects: &mut Effects) {
        if !runs.is_empty() {
            self.regroup(seq, self.tasks.live(seq).near_with(start, runs), effects);
        }
    }

    /// Lets the jobs of a new step wait until the shard's leader has brought their input to this storage.
    pub(super) fn await_input(&mut self, seq: u64, input: &Input) {
        let (since_ms, to, jobs) = (self.now_ms, input.brought_to.clone(), input.brought.clone());
        if let Some(near) = self.tasks.edit(seq).and_then(|task| task.near_mut()).filter(|_| !to.is_empty()) {
            self.task_bytes -= near.memory_bytes();
            near.transfer = Some(Transfer { to, jobs, waits_from: Some(0), since_ms, ..Transfer::default() });
            self.task_bytes += near.memory_bytes();
        }
    }

    /// Lets the classes of the groups follow a change of the task's own.
    pub(super) fn reclass_groups(&mut self, seq: u64, effects: &mut Effects) {
        if let Some(near) = self.tasks.live(seq).near().cloned() {
            self.regroup(seq, near, effects);
        }
    }

    /// Replaces the groups of a task, and moves its jobs without a record to their classes.
    fn regroup(&mut self, seq: u64, mut near: Near, effects: &mut Effects) {
        self.intern_groups(self.tasks.live(seq).class, &mut near);
        let task = self.tasks.edit(seq).expect("the caller holds a live task");
        let (old, state) = (task.rest_by_class(), task.rest_state);
        self.task_bytes -= task.memory_bytes();
        task.set_near(near);
        self.task_bytes += task.memory_bytes();
        old.iter().for_each(|&(class, jobs)| self.classes.counts_mut(class)[state as usize] -= jobs);
        task.rest_by_class().iter().for_each(|&(class, jobs)| self.classes.counts_mut(class)[state as usize] += jobs);
        old[1..].iter().for_each(|&(class, _)| self.classes.release(class));
        if state == JobState::Activated {
            effects.ready_arrays.push(seq);
        }
    }

    /// Gives each group a class. In a crowded shard that is the task's own: a preference must not keep other work out.
    fn intern_groups(&mut self, own: ClassId, near: &mut Near) {
        let key = self.classes.get(own).key.clone();
        for group in &mut near.groups {
            let wanted = ClassKey { near: (*group.storages).into(), ..ClassKey::clone(&key) };
            group.class = self.intern(if self.classes.can_spare(&wanted) { &wanted } else { &key }).0;
        }
    }

    /// Prepares the groups of a task that comes from the archive.
    pub(super) fn revive_groups(&mut self, task: &mut Task) {
        let own = task.class;
        let Some(near) = task.near_mut() else { return };
        self.intern_groups(own, near);
        near.transfer.iter_mut().for_each(|transfer| transfer.since_ms = self.now_ms);
    }

    /// Records how far the input of a step has arrived. A former leader's news may come late, so jobs never wait again.
    pub(super) fn note_arrival(
        &mut self,
        seq: u64,
        (waits_from, files): (Option<u32>, u32),
        note: Box<str>,
        effects: &mut Effects,
    ) {
        let is_news = |task: &Task| {
            task.transfer().and_then(|old| old.waits_from).is_some_and(|old| waits_from.is_none_or(|new| new >= old))
        };
        let Some(task) = self.tasks.edit_if(seq, is_news) else { return };
        let waits_from = waits_from.filter(|&position| position < task.jobs);
        let transfer = task.transfer_mut().expect("just looked at");
        if (waits_from, files) > (transfer.waits_from, transfer.files) {
            (transfer.files, transfer.since_ms) = (files, self.now_ms);
        }
        (transfer.waits_from, transfer.note) = (waits_from, note);
        self.start_arrived(seq, effects);
        self.touch(seq);
    }

    /// Records that these jobs have their input, whatever the jobs before them still wait for.
    pub(super) fn note_arrival_ahead(&mut self, seq: u64, arrived: &[(u32, u32)], effects: &mut Effects) {
        let Some(task) = self.tasks.edit_if(seq, |task| task.awaits_input_from().is_some()) else { return };
        let Some(waiting) = task.transfer().and_then(|transfer| transfer.waiting_without(arrived)) else { return };
        if waiting.first().is_none_or(|&(start, _)| start >= task.jobs) {
            return self.note_arrival(seq, (None, 0), "".into(), effects);
        }
        self.task_bytes -= task.memory_bytes();
        let transfer = task.transfer_mut().expect("just looked at");
        (transfer.jobs, transfer.files, transfer.since_ms) = (waiting, 0, self.now_ms);
        self.task_bytes += task.memory_bytes();
        self.start_arrived(seq, effects);
        self.touch(seq);
    }

    /// Lets the jobs go on whose input has arrived, unless the plan keeps them waiting.
    pub(super) fn start_arrived(&mut self, seq: u64, effects: &mut Effects) {
        let task = self.tasks.live(seq);
        let is_open = task.plan.as_ref().is_none_or(|plan| plan.closed(u32::MAX).is_none());
        match task.awaits_input_from() {
            _ if !is_open => {}
            // The jobs without a record have one state, so those that go first need records.
            Some(_) => {
                let (first, rest) = (task.first(), task.rest.iter().flat_map(|&(start, end)| start..end));
                let early = rest.take_while(|&position| position < EARLY_JOBS_MAX);
                for position in early.filter(|&position| !task.awaits_input(position)).collect::<Vec<_>>() {
                    let job = first + u64::from(position);
                    let made = self.materialise(seq, job, effects).then(|| self.jobs.get(job)).flatten();
                    match made.map(|made| (made.state, made.class, made.priority)) {
                        Some((JobState::Waiting, ..)) => self.advance(job, Reason::NotBefore, effects),
                        // The array's feed skips the job now that it has a record.
                        Some((JobState::Activated, class, priority)) => effects.ready.push((job, class, priority)),
                        _ => {}
                    }
                }
            }
            None if task.rest_state == JobState::Waiting && !task.rest.is_empty() => self.start_rest(seq, effects),
            None => {}
        }
        let task = self.tasks.live(seq);
        let has_arrived = |job: &u64| task.position(*job).and_then(|at| task.closed(at)) != Some(Reason::Transfer);
        for job in self.gated(seq, Reason::Transfer).filter(has_arrived).collect::<Vec<_>>() {
            self.advance(job, Reason::NotBefore, effects);
        }
    }
}
