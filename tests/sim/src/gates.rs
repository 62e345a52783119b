//! Which jobs may run according to their task's plan: a record of its own, against which leases are checked.

use super::violation::Check;
use crate::ensure_that;
use moso_proto::JobState;
use moso_queue::records::command::{Action, Command, Reply, Target};
use moso_queue::records::plan::{Plan, Step};
use std::collections::{BTreeMap, BTreeSet};

/// A task whose jobs may not all run.
#[derive(Debug)]
struct Gate {
    jobs: u32,
    /// Tasks that must end first.
    after: BTreeSet<u64>,
    /// Number of jobs that may run once those tasks have ended.
    scouts: u32,
    /// The task's goal, in thousandths of its jobs; 0: all jobs.
    goal: u32,
    /// Thousandths of the ended jobs whose failure pauses the task (0: never), and the minimum number of ended jobs.
    pause: (u32, u32),
    finished: u32,
    /// Jobs that have finished and failed since all may run.
    counted: (u32, u32),
    /// Why the remaining jobs may not run.
    closed: Option<&'static str>,
}

#[derive(Default)]
pub struct Gates(BTreeMap<u64, Gate>);

impl Gates {
    /// The task of a job, unless all its jobs may run.
    fn of(&mut self, seq: u64) -> Option<(u64, &mut Gate)> {
        let (task, gate) = self.0.range_mut(..seq).next_back()?;
        (seq <= *task + u64::from(gate.jobs)).then_some((*task, gate))
    }

    pub fn applied(&mut self, command: &Command, reply: &Reply) -> Check {
        match (command, reply) {
            (Command::Submit(submit), &Reply::Submitted { task, jobs, repeated: false }) => {
                self.0.extend(submit.plan.as_ref().map(|plan| (task, Gate::new(jobs, plan))));
            }
            (Command::Extend(extend), &Reply::Submitted { jobs, repeated: false, .. }) => {
                if let Some(gate) = self.0.get_mut(&extend.task) {
                    let all = extend.ended.is_some() || gate.scouts >= gate.jobs;
                    gate.jobs += jobs;
                    gate.scouts = if all { gate.jobs } else { gate.scouts };
                    (gate.goal, gate.pause, gate.closed) = (0, (0, 0), None);
                }
            }
            (Command::Plan { task, step }, _) => match (self.0.get_mut(task), step) {
                (Some(gate), Step::Seen(met)) if gate.after.iter().all(|task| met.contains(task)) => gate.after.clear(),
                (Some(gate), _) if gate.after.is_empty() && gate.scouts < gate.jobs => {
                    (gate.scouts, gate.counted) = (gate.jobs, (0, 0));
                }
                _ => {}
            },
            (Command::Act { action: Action::Release, targets, .. }, _) => {
                for target in targets {
                    let (Target::Job(seq) | Target::Rest(seq) | Target::Whole(seq) | Target::Range(seq, _)) = target;
                    self.0.retain(|task, gate| !(*task..=*task + u64::from(gate.jobs)).contains(seq));
                }
            }
            (Command::Retry(retry), Reply::Acted { .. }) => {
                if let Some(gate) = self.0.get_mut(&retry.task) {
                    (gate.scouts, gate.goal, gate.pause, gate.closed) = (gate.jobs, 0, (0, 0), None);
                }
            }
            (Command::Lease { .. }, Reply::Leased(leased)) => {
                for (seq, _) in leased {
                    let Some((task, gate)) = self.of(*seq) else { continue };
                    let may = gate.after.is_empty() && *seq <= task + u64::from(gate.scouts) && gate.closed.is_none();
                    ensure_that!("no job runs before its plan lets it", may, "job {seq} is leased, but {gate:?}");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Records how a job has ended. Returns what that means for the others, if it is new.
    pub fn ended(&mut self, seq: u64, state: JobState) -> Option<&'static str> {
        let (_, gate) = self.of(seq)?;
        match state {
            JobState::Finished => (gate.finished, gate.counted.0) = (gate.finished + 1, gate.counted.0 + 1),
            JobState::Failed => gate.counted.1 += 1,
            _ => return None,
        }
        let (ended, failed) = (gate.counted.0 + gate.counted.1, gate.counted.1);
        let (part, least) = gate.pause;
        let open = gate.after.is_empty() && gate.scouts >= gate.jobs;
        let closed = if gate.goal > 0 && gate.finished * 1_000 >= gate.goal * gate.jobs {
            "plans: goal reached"
        } else if open && part > 0 && failed > 0 && ended >= least && failed * 1_000 >= part * ended {
            "plans: paused"
        } else {
            return None;
        };
        gate.closed.replace(closed).is_none().then_some(closed)
    }
}

impl Gate {
    fn new(jobs: u32, plan: &Plan) -> Gate {
        Gate {
            jobs,
            after: plan.policy.after.iter().copied().collect(),
            scouts: if plan.policy.scouts > 0 { plan.policy.scouts } else { jobs },
            goal: plan.policy.goal,
            pause: (plan.policy.pause.permille, plan.policy.pause.after),
            finished: 0,
            counted: (0, 0),
            closed: None,
        }
    }
}
