//! Adds the jobs for [slices](crate::records::workflow::slices) that the leader has proposed.

use crate::base::codec::encode_value;
use crate::machine::Machine;
use crate::records::effect::Effects;
use crate::records::rows::{self, Row};
use crate::records::workflow::slices::{Sliced, Slicing};
use moso_proto::step::Role;

impl Machine {
    /// Ignores a proposal that no longer fits. The leader then starts again from the current state.
    pub(super) fn add_slices(&mut self, task: u64, role: Role, sliced: Sliced, effects: &mut Effects) {
        let Sliced { from, mut slices, mut to } = sliced;
        let Some(steps) = self.steps(task).filter(|steps| steps.work.seq == task) else { return };
        let fits = steps.unsliced().is_some_and(|due| {
            (due.role, due.from) == (role, from) && from <= to.next && to.next.output.max(to.examined) <= due.outputs
        });
        let Some(step) = steps.iter().find(|step| fits && step.role == Some(role)) else { return };
        let (seq, spare) = (step.seq, self.spare(step) as usize);
        if let Some(next) = slices.get(spare).map(|slice| slice.start.clamp(from, to.next)) {
            to = Slicing { next, examined: next.output, has_enough: false };
            slices.truncate(spare);
        }
        self.tasks.edit(seq).and_then(|step| step.plan.as_mut()).expect("a step has a plan").progress.slicing =
            Some(to.into());
        let workflow = self.workflows.edit(&task).expect("just looked at");
        let batches = match role {
            Role::Work => workflow.parent.as_mut().map(|parent| &mut parent.batches),
            _ => workflow.merge.as_mut().map(|merge| &mut merge.batches),
        };
        batches.expect("the step reads outputs").taken = to.next.output;
        if !slices.is_empty() {
            let first = self.add_batches(seq, slices.len() as u32, effects);
            for (job, slice) in (first..).zip(&slices) {
                effects.rows.push(Row::Put(rows::slice(job), encode_value(slice).into()));
            }
        }
        self.touch(task);
    }
}
