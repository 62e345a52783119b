//! The tasks and sites of the `grid` workload.

use crate::driver::draw::{Dice, Fate, Noise, evenly, mean_attempts, pareto};
use crate::driver::ledger::{Destiny, KILLED_GROUP, Key};
use crate::workloads::body::damage;
use crate::workloads::mixed::Spec;
use bytes::Bytes;
use moso_client::Submission;
use moso_client::v1::{Needs, TaskSpec};
use std::time::Duration;

pub const GROUP: &str = "physics";
/// The tasks from this number on are submitted by mistake.
pub const FIRST_MISTAKE: u64 = 1 << 62;
/// With up to 10,000 jobs, the median task has 3 and the mean is about 75.
const SIZE_SHAPE: f64 = 0.55;
const BODY_BYTES: u32 = 1_024;
/// More bodies do not fit into one submission, so larger tasks are always arrays.
const LISTED_JOBS_MAX: u32 = 4_000;
/// Jobs for each slot before the load begins, so that more wait than run.
const INITIAL_JOBS_PER_SLOT: f64 = 2.0;

#[derive(Clone, Copy, Debug)]
pub struct TaskPlan {
    pub number: u64,
    pub jobs: u32,
    pub user: u32,
    pub is_array: bool,
    /// Whether the next task depends on this one, unless this one is itself dependent.
    pub has_follower: bool,
    pub killed_after: Option<Duration>,
    pub is_retried: bool,
    priority: i32,
    cores: u32,
    memory_mib: u32,
}

/// The mean duration of an attempt at which the slots complete jobs at the planned rate.
fn mean_duration(spec: &Spec) -> Duration {
    Duration::from_secs_f64(f64::from(spec.mix.all_slots()) / spec.rate / mean_attempts(&spec.mix))
}

pub fn share_name(number: u32) -> String {
    format!("share-{number}")
}

impl TaskPlan {
    pub fn new(spec: &Spec, number: u64) -> TaskPlan {
        let (mix, mut dice) = (&spec.mix.grid, Dice::new(spec.seed, &[number]));
        // With independent sizes, the rare large tasks would make the quarters of a run unlike.
        let (jobs, action) = (pareto(evenly(spec.seed, number), 1, mix.largest_task, SIZE_SHAPE), dice.unit());
        let task = TaskPlan {
            number,
            jobs,
            user: dice.below(spec.mix.users),
            is_array: dice.chance(mix.arrays) || jobs > LISTED_JOBS_MAX,
            has_follower: dice.chance(mix.dependent / (1.0 - mix.dependent)),
            killed_after: (action < mix.killed).then_some(dice.exponential(mean_duration(spec))),
            is_retried: action >= 1.0 - mix.retried,
            priority: 1_000 - 100 * dice.below(mix.priorities) as i32,
            cores: if dice.chance(mix.multicore) { 8 } else { 1 },
            memory_mib: 2_000 * (1 + dice.below(mix.memory_sizes)),
        };
        let Some(nth) = number.checked_sub(FIRST_MISTAKE) else { return task };
        TaskPlan {
            jobs: mix.mistake.saturating_sub(nth as u32 * mix.largest_task).min(mix.largest_task),
            user: spec.mix.users,
            is_array: true,
            killed_after: Some(spec.incident_length()),
            is_retried: false,
            ..task
        }
    }

    pub fn destiny(&self) -> Destiny {
        self.killed_after.map_or(Destiny::Runs, |_| Destiny::IsKilled)
    }

    pub fn submission(&self, spec: &Spec, noise: &Noise, queue: &str, is_damaged: bool) -> Submission {
        let task = TaskSpec {
            name: format!("task-{}", self.number),
            queue: queue.to_owned(),
            group: if self.killed_after.is_some() { KILLED_GROUP } else { GROUP }.to_owned(),
            share: share_name(self.user % spec.mix.grid.shares),
            priority: self.priority,
            needs: Some(Needs { cores: self.cores, memory_mib: self.memory_mib, ..Needs::default() }),
            body_type: "bench".to_owned(),
            retry: Some(moso_client::v1::RetryPolicy::without_delay(0)),
            ..TaskSpec::default()
        };
        let body =
            |index| if is_damaged { damage(&self.body(spec, noise, index)) } else { self.body(spec, noise, index) };
        if self.is_array {
            return Submission::new(TaskSpec { body: body(0), ..task }).array(self.jobs);
        }
        (0..self.jobs).map(body).fold(Submission::new(task), Submission::job)
    }

    /// A body begins with the number of its task.
    pub fn body(&self, spec: &Spec, noise: &Noise, index: u32) -> Bytes {
        let index = if self.is_array { 0 } else { index };
        let text = Dice::new(spec.seed, &[self.number, index.into()]).text(BODY_BYTES - 8);
        [&self.number.to_le_bytes(), noise.get(text).as_bytes()].concat().into()
    }

    pub fn of_body(spec: &Spec, body: &[u8]) -> Option<TaskPlan> {
        Some(TaskPlan::new(spec, u64::from_le_bytes(*body.first_chunk()?)))
    }

    pub fn fate(&self, spec: &Spec, index: u32) -> Fate {
        let mut fate = Dice::new(spec.seed, &[self.number, index.into(), u64::MAX]).fate(&spec.mix);
        // Most tasks are too small to have a failure by chance.
        fate.fails_permanently |= self.is_retried && index == 0;
        fate
    }
}

/// What one attempt uses.
pub struct Usage {
    pub duration: Duration,
    pub cpu: Duration,
    pub memory_kib: u64,
}

impl Usage {
    /// Durations are exponential, so jobs that have all started together end at a steady rate from the beginning.
    pub fn of(spec: &Spec, (task, index): Key, run: u8) -> Usage {
        let mut dice = Dice::new(spec.seed, &[task, index.into(), run.into()]);
        let duration = dice.exponential(mean_duration(spec));
        Usage { duration, cpu: duration.mul_f64(dice.unit()), memory_kib: dice.below(2_000_000).into() }
    }
}

/// Makes the tasks in order, and sends each to the site that will be through with it first.
pub struct Broker {
    next: u64,
    /// The number of workers at each site.
    pub workers: Vec<u32>,
    /// The jobs that each site can count on.
    jobs: Vec<u64>,
}

/// A task, possibly with one that depends on it, and their site.
pub struct Order {
    pub site: usize,
    pub tasks: Vec<TaskPlan>,
}

impl Broker {
    /// The size of a site is inversely proportional to its rank.
    pub fn new(spec: &Spec) -> Broker {
        let (sites, spare) = (spec.mix.queues, f64::from(spec.mix.workers - spec.mix.queues));
        let up_to = |site: u32| (spare * f64::from(site + 1).log(f64::from(sites + 1))).round() as u32;
        let workers = (0..sites).map(|site| 1 + up_to(site + 1) - up_to(site)).collect();
        Broker { next: 0, workers, jobs: vec![0; sites as usize] }
    }

    fn jobs_per_worker(&self, site: usize, more: u32) -> f64 {
        (self.jobs[site] + u64::from(more)) as f64 / f64::from(self.workers[site])
    }

    pub fn has_filled_all_sites(&self, spec: &Spec) -> bool {
        (0..self.jobs.len())
            .all(|site| self.jobs_per_worker(site, 0) > INITIAL_JOBS_PER_SLOT * f64::from(spec.mix.slots))
    }

    pub fn next(&mut self, spec: &Spec) -> Order {
        let first = TaskPlan::new(spec, self.next);
        let mut tasks = vec![first];
        tasks.extend(first.has_follower.then(|| TaskPlan { user: first.user, ..TaskPlan::new(spec, self.next + 1) }));
        self.next += tasks.len() as u64;
        let level = |site: &usize| self.jobs_per_worker(*site, tasks.iter().map(|task| task.jobs).sum());
        let site = (0..self.jobs.len()).min_by(|a, b| level(a).total_cmp(&level(b))).expect("there is a site");
        self.jobs[site] += if first.killed_after.is_none() { first.jobs.into() } else { 0 };
        Order { site, tasks }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Workload;

    #[test]
    fn the_tasks_have_the_documented_mix() {
        let spec = Spec::standard(Workload::Grid);
        let (mut broker, mut tasks, mut dependent) = (Broker::new(&spec), Vec::new(), 0);
        assert_eq!((broker.workers.len(), broker.workers.iter().sum()), (100, 2_000));
        while !broker.has_filled_all_sites(&spec) {
            let order = broker.next(&spec);
            dependent += order.tasks.len() - 1;
            tasks.extend(order.tasks);
        }
        assert!((400_000..800_000).contains(&tasks.iter().map(|task| task.jobs).sum::<u32>()));
        let count = |is: fn(&TaskPlan) -> bool| tasks.iter().filter(|task| is(task)).count();
        for (found, expected) in [
            (dependent, 0.1),
            (count(|task| task.jobs < 10), 0.7),
            (count(|task| task.is_array), 0.5),
            (count(|task| task.killed_after.is_some()), 0.05),
            (count(|task| task.is_retried), 0.05),
        ] {
            let part = found as f64 / tasks.len() as f64;
            assert!((part / expected - 1.0).abs() < 0.15, "{part} instead of {expected}");
        }
        assert_eq!((0..200).map(|nth| TaskPlan::new(&spec, FIRST_MISTAKE + nth).jobs).sum::<u32>(), 1_000_000);
    }
}
