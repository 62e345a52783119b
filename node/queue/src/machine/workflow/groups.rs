//! Adds the merge jobs for [groups](crate::records::workflow::groups) that the leader has proposed.

use crate::base::codec::encode_value;
use crate::machine::Machine;
use crate::records::effect::Effects;
use crate::records::plan::needs::rounded;
use crate::records::rows::{self, Row};
use crate::records::workflow::groups::{Group, GroupSource, Grouped};
use crate::records::workflow::slices::{Cursor, Slicing};
use moso_proto::JobState;
use moso_proto::step::Role;

impl Machine {
    /// Ignores a proposal that no longer fits. The leader then starts again from the current state.
    pub(super) fn add_groups(&mut self, task: u64, Grouped { jobs, added, source }: Grouped, effects: &mut Effects) {
        let Some(steps) = self.steps(task).filter(|steps| steps.work.seq == task) else { return };
        let Some((due, step)) = steps.unsliced().zip(steps.merge) else { return };
        if (due.role, due.jobs) != (Role::Merge, jobs) || added.len() > self.spare(step) as usize {
            return;
        }
        let (seq, first) = (step.seq, step.first());
        let is_waiting =
            |at: u32| at < jobs && self.jobs.get(first + u64::from(at)).is_some_and(|job| !job.state.is_leased());
        match source {
            GroupSource::New(count) if !due.regroups && !added.is_empty() && count <= due.outputs - due.from.output => {
                let output = due.from.output + count;
                let next = Cursor { output, total_files: output.into(), ..Cursor::default() };
                let plan = self.tasks.edit(seq).and_then(|step| step.plan.as_mut()).expect("a step has a plan");
                plan.progress.slicing = Some(Slicing { next, examined: output, has_enough: false }.into());
                plan.progress.has_groups = true;
                let merge = self.workflows.edit(&task).and_then(|workflow| workflow.merge.as_mut());
                merge.expect("it has a merge step").batches.taken = output;
            }
            GroupSource::Retried(kept) if due.regroups && kept.is_empty() && added.is_empty() => {
                self.unblock(seq, true, effects);
            }
            GroupSource::Retried(kept) if due.regroups && kept.iter().all(|&(at, _)| is_waiting(at)) => {
                for (at, group) in &kept {
                    self.give_group(seq, first + u64::from(*at), group, effects);
                }
            }
            _ => return,
        }
        if !added.is_empty() {
            let first = self.add_batches(seq, added.len() as u32, effects);
            (first..).zip(&added).for_each(|(job, group)| self.give_group(seq, job, group, effects));
        }
        self.touch(task);
    }

    fn give_group(&mut self, step: u64, job: u64, group: &Group, effects: &mut Effects) {
        effects.rows.push(Row::Put(rows::merge_group(job), encode_value(group).into()));
        // The owner may have asked for more.
        let disk_mib = rounded(group.disk_mib.into()).max(self.classes.get(self.tasks.live(step).class).key.disk_mib);
        let (is_new, class) = (self.materialise(step, job, effects), self.tasks.live(step).class);
        self.reclass(job, |key| key.disk_mib = disk_mib, effects);
        // If it has kept its class, it is not queued yet, and the array's feed skips it now that it has a record.
        let ready = self.jobs.get(job).filter(|job| is_new && job.class == class && job.state == JobState::Activated);
        effects.ready.extend(ready.map(|job| (job.seq, job.class, job.priority)));
    }
}
