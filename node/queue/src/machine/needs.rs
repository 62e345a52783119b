//! Changes what jobs need: for their input, after their task's scouts, and after a failure.

use super::Machine;
use crate::records::class::ClassKey;
use crate::records::command::StepChange;
use crate::records::effect::Effects;
use crate::records::ended::EndedTask;
use crate::records::job::{EndedJob, Job, Report};
use crate::records::plan::needs::{Learned, More, lacked_memory, rounded};
use crate::records::plan::{InputSizes, Rule, Then};
use crate::records::task::Task;
use bytes::Bytes;
use moso_proto::JobState;
use std::sync::Arc;

impl Machine {
    /// Adds the input of an array's new jobs to the disk that they need, unless the owner has said how much they need
    /// in all. The larger ones get records, and classes of their own.
    pub(super) fn add_inputs(&mut self, seq: u64, inputs: &InputSizes, effects: &mut Effects) {
        let counted = |task: &Task| task.array.then_some(task.plan.as_ref()?.policy.inputs.as_ref()?.usual_mib);
        let Some(mut usual_mib) = self.task(seq).as_deref().and_then(counted) else { return };
        let add = |more_mib: u32| move |key: &mut ClassKey| key.disk_mib = key.disk_mib.saturating_add(more_mib);
        let raised_mib = rounded(inputs.usual_mib.into());
        if raised_mib > usual_mib && self.reclass_task(seq, add(raised_mib - usual_mib), effects) {
            usual_mib = raised_mib;
            let plan = self.tasks.edit(seq).and_then(|task| task.plan.as_mut()).expect("just looked at");
            plan.policy.inputs = Some(InputSizes { usual_mib, larger: Vec::new() });
        }
        for &(position, mib) in inputs.larger.iter().filter(|(_, mib)| *mib > usual_mib) {
            let job = seq + 1 + u64::from(position);
            if !self.materialise(seq, job, effects) || self.reclass(job, add(rounded(mib.into()) - usual_mib), effects)
            {
                continue;
            }
            // It has kept its class, and the array's feed skips it now that it has a record.
            let ready = self.jobs.get(job).filter(|job| job.state == JobState::Activated);
            effects.ready.extend(ready.map(|job| (job.seq, job.class, job.priority)));
        }
    }

    /// Gives the jobs after the scouts what these have needed, and says so in the verdict.
    pub(super) fn learn(&mut self, seq: u64, memory_mib: u32, effects: &mut Effects) {
        let task = self.tasks.live(seq);
        let Some(plan) = &task.plan else { return };
        let before = self.classes.get(task.class).key.clone();
        let (learned, first) = (Learned::of(plan, &before, memory_mib), task.first() + u64::from(plan.policy.scouts));
        let has_own_limits = !task.array && self.jobs_of(seq).any(|job| self.classes.get(job.class).key.memory_mib > 0);
        let jobs = self.jobs_of(seq).filter(|job| job.seq >= first && job.attempt == 0);
        for job in jobs.map(|job| job.seq).collect::<Vec<_>>() {
            self.reclass(job, |key| learned.apply(key), effects);
        }
        self.reclass_task(seq, |key| learned.apply(key), effects);
        let told = Learned::told(&before, &self.classes.get(self.tasks.live(seq).class).key);
        let plan = self.tasks.edit(seq).and_then(|task| task.plan.as_mut()).expect("just looked at");
        plan.progress.verdict = format!("{}{told}", plan.progress.verdict).into();
        if self.level.keeps_estimates() {
            plan.progress.estimate = learned.estimate(&before, has_own_limits).or(plan.progress.estimate);
        }
    }

    /// From now on, neither scouts nor further input change what the owner has set.
    pub(super) fn keep_needs(&mut self, seq: u64, change: &StepChange) {
        let task = self.tasks.edit_if(seq, |_| change.memory_mib > 0 || change.disk_mib > 0);
        if let Some(plan) = task.and_then(|task| task.plan.as_mut()) {
            plan.policy.default_memory &= change.memory_mib == 0;
            plan.progress.estimate.take_if(|_| change.memory_mib > 0);
            plan.policy.inputs.take_if(|_| change.disk_mib > 0);
        }
    }

    /// If an attempt lacked memory while it had only its scouts' estimate: the job's real limit, MiB; 0: none. Pilots
    /// cannot tell the two apart, and kill a job that exceeds the estimate.
    pub(super) fn outgrew_estimate(&self, job: &Job, report: &Report) -> Option<u32> {
        self.tasks.live(job.task).memory_limit_mib(&self.classes.get(job.class).key).filter(|_| lacked_memory(report))
    }

    /// Sets what the next attempt of a job needs. `None`: the same as this one.
    pub(super) fn more_for(
        &self,
        job: &Job,
        then: Option<Then>,
        given_back: bool,
        report: &Report,
    ) -> Option<impl Fn(&mut ClassKey) + use<>> {
        let (key, is_old) = (&self.classes.get(job.class).key, !self.level.raises_needs());
        let ran_ms = job.ran_ms(self.now_ms);
        let outlasted = More::after_release(key, report, ran_ms).filter(|_| given_back);
        let more = outlasted.or_else(|| More::after(key, then, report, ran_ms)).filter(|_| !is_old);
        let limit = self.outgrew_estimate(job, report);
        let more = limit.map(|limit| More::beyond_estimate(key, then, report, ran_ms, limit)).or(more);
        let old = then.filter(|then| is_old && matches!(then, Then::Memory { .. }));
        let old_mib = old.map(|then| then.memory_mib(key.memory_mib, report.memory_peak_kib));
        (more.is_some() || old_mib.is_some()).then_some(move |key: &mut ClassKey| match more {
            Some(more) => more.apply(key),
            None => key.memory_mib = old_mib.unwrap_or(key.memory_mib),
        })
    }

    /// Gives failed jobs that run again what a further attempt would have got. `ended`: their task, unless it is live.
    pub(super) fn more_for_retry(&self, seq: u64, ended: Option<&EndedTask>, jobs: &mut [(EndedJob, Bytes)]) {
        let of_ended = || ended?.parts().map(|(step, _)| step).find(|step| step.seq == seq);
        let task = self.tasks.whole(seq).or_else(of_ended);
        let plan = task.and_then(|task| task.plan.as_ref());
        let rules = plan.map_or(&[][..], |plan| &plan.policy.rules);
        let is_new = self.level.raises_needs();
        for (ended, _) in jobs.iter_mut().filter(|(ended, _)| is_new && ended.job.state == JobState::Failed) {
            let then = Rule::find(rules, &ended.report).or_else(|| More::by_default(&ended.report));
            let ran_ms = ended.job.ran_ms(ended.ended_ms);
            let limit =
                task.and_then(|task| task.memory_limit_mib(&ended.key)).filter(|_| lacked_memory(&ended.report));
            let more = match limit {
                Some(limit) => Some(More::beyond_estimate(&ended.key, then, &ended.report, ran_ms, limit)),
                None => More::after(&ended.key, then, &ended.report, ran_ms),
            };
            if let Some(more) = more {
                more.apply(Arc::make_mut(&mut ended.key));
            }
        }
    }
}
