//! Gives jobs another class: another queue, or other needs.

use super::Machine;
use crate::records::class::{ClassId, ClassKey};
use crate::records::effect::Effects;
use moso_proto::JobState;

impl Machine {
    /// Changes the class of a job. `false`: the shard has no room for the new one, so the job keeps its own.
    pub(super) fn reclass(&mut self, seq: u64, change: impl FnOnce(&mut ClassKey), effects: &mut Effects) -> bool {
        let Some(job) = self.jobs.get(seq) else { return false };
        let (old, state, priority) = (job.class, job.state, job.priority);
        let Some(new) = self.changed(old, change) else { return false };
        if new != old {
            self.classes.counts_mut(old)[state as usize] -= 1;
            self.classes.counts_mut(new)[state as usize] += 1;
            self.tallies.change(self.jobs.edit(seq).expect("just looked at"), |job| job.class = new);
            if state == JobState::Activated {
                effects.unready += 1;
                effects.ready.push((seq, new, priority));
            }
        }
        self.classes.release(old);
        true
    }

    /// Changes the queue to which a job returns after an unsuccessful attempt.
    pub(super) fn set_home(&mut self, seq: u64, home: u32) {
        self.tallies.change(self.jobs.edit(seq).expect("the caller holds a live job"), |job| job.home = home);
    }

    /// Changes the class of a task, which its array jobs without a record have too.
    pub(super) fn reclass_task(&mut self, seq: u64, change: impl FnOnce(&mut ClassKey), effects: &mut Effects) -> bool {
        let Some(task) = self.tasks.get(seq) else { return false };
        let (old, state, count) = (task.class, task.rest_state, task.rest_len());
        let Some(new) = self.changed(old, change) else { return false };
        if new != old {
            let (_, own) = self.tasks.live(seq).rest_by_class()[0];
            self.classes.counts_mut(old)[state as usize] -= own;
            self.classes.counts_mut(new)[state as usize] += own;
            self.tasks.edit(seq).expect("just looked at").class = new;
            self.reclass_groups(seq, effects);
            if state == JobState::Activated && count > 0 {
                effects.unready += u64::from(count);
                effects.ready_arrays.push(seq);
            }
        }
        self.classes.release(old);
        true
    }

    /// The class that differs from `old` by this change, with one more reference.
    fn changed(&mut self, old: ClassId, change: impl FnOnce(&mut ClassKey)) -> Option<ClassId> {
        let mut key = ClassKey::clone(&self.classes.get(old).key);
        change(&mut key);
        self.classes.has_room_for([&key].into_iter()).then(|| self.intern(&key))
    }
}
