//! The timeout table, prepared for lookups by state, label and queue. The matching row that comes first by precedence
//! applies, separately for the time since the last change of state, and since the job became ready or started.

use crate::limits::SWEEP_JOBS_MIN;
use moso_proto::JobState;
use moso_proto::object::{Timeout, TimeoutAction, TimeoutSince, Timeouts};
use moso_proto::state::STATES;
use moso_queue::base::limits::COMMAND_JOBS_MAX;
use moso_queue::{ClassKey, Job, Machine, Task};
use std::collections::BTreeMap;

/// Numbers of jobs that have timed out, by queue, state, and whether they fail instead of being closed.
pub type Late = BTreeMap<(u32, JobState, bool), u64>;

#[derive(Clone, Debug)]
struct Row {
    label: Box<str>,
    queue: Option<u32>,
    limit_ms: u64,
    since: TimeoutSince,
    fail: bool,
    code: u8,
}

/// The table; rows are grouped by state.
#[derive(Clone, Debug)]
pub struct TimeoutTable {
    rows: Vec<Vec<Row>>,
}

/// A job that exceeded the time limit of its state, and the consequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimedOut {
    pub seq: u64,
    /// Its state when the timeout was found.
    pub state: JobState,
    /// When it entered that state, Unix ms.
    pub changed_ms: u64,
    /// Whether the attempt fails. Otherwise the job is closed.
    pub fail: bool,
    /// PanDA's kill or dispatcher code.
    pub code: u8,
}

impl TimeoutTable {
    /// Prepares the table. `queue` returns the number of a named queue; rows of unknown queues match nothing.
    pub fn new(table: &Timeouts, queue: impl Fn(&str) -> Option<u32>) -> Self {
        let mut rows = vec![Vec::new(); STATES];
        for row in &table.clone().by_precedence().rows {
            let Timeout { state, label, queue: name, limit_s, since, action, code } = row;
            let number = if name.is_empty() { None } else { Some(queue(name).unwrap_or(u32::MAX)) };
            rows[*state as usize].push(Row {
                label: label.as_str().into(),
                queue: number,
                limit_ms: limit_s.saturating_mul(1_000),
                since: *since,
                fail: *action == TimeoutAction::Fail,
                code: u8::try_from(*code).unwrap_or(u8::MAX),
            });
        }
        TimeoutTable { rows }
    }

    /// Whether the job has exceeded the time limit of its state at `now_ms` (Unix ms).
    pub fn check(&self, machine: &Machine, job: &Job, now_ms: u64) -> Option<TimedOut> {
        let begun_ms = match job.state.is_leased() {
            true => job.leased_ms,
            // For a job with unmet dependencies, only the time in its current state counts.
            false if job.unmet > 0 => job.changed_ms,
            false => job.ready_ms.min(job.changed_ms),
        };
        let Job { seq, class, state, changed_ms, .. } = *job;
        let (fail, code) =
            self.late(machine, &machine.classes().get(class).key, state, (changed_ms, begun_ms), now_ms)?;
        Some(TimedOut { seq, state, changed_ms, fail, code })
    }

    /// Finds array jobs without a record that have exceeded the time limit of their state, in tasks from `from` on.
    /// Returns where to continue.
    pub fn check_arrays(&self, machine: &Machine, from: u64, now_ms: u64, late: &mut Vec<TimedOut>) -> u64 {
        let waits = [JobState::Defined, JobState::Throttled, JobState::Activated];
        if waits.iter().all(|&state| self.rows[state as usize].is_empty()) {
            return 0;
        }
        for (seen, task) in machine.large_tasks_from(from).enumerate() {
            if seen == SWEEP_JOBS_MIN || late.len() >= COMMAND_JOBS_MAX {
                return task.seq;
            }
            let (state, changed_ms) = (task.rest_state, task.rest_since_ms());
            if let Some((fail, code)) = self.late_rest(machine, task, now_ms) {
                let jobs = task.rest.iter().flat_map(|&(start, end)| start..end).take(COMMAND_JOBS_MAX);
                let jobs = jobs.map(|position| task.first() + u64::from(position));
                late.extend(jobs.map(|seq| TimedOut { seq, state, changed_ms, fail, code }));
                if task.rest_len() as usize > COMMAND_JOBS_MAX {
                    return task.seq;
                }
            }
        }
        0
    }

    /// Counts what has timed out among at most `max` jobs and as many tasks from the number `from` on. Also returns where to
    /// continue.
    pub fn count_late(&self, machine: &Machine, (from, max): (u64, usize), now_ms: u64) -> (Late, Option<u64>) {
        let next = [
            machine.jobs().from(from).nth(max).map(|job| job.seq),
            machine.tasks_from(from).nth(max).map(|task| task.seq),
        ];
        let next = next.into_iter().flatten().min();
        let (mut late, end) = (Late::new(), next.unwrap_or(u64::MAX));
        let mut add = |class, state, fail, jobs: u32| {
            *late.entry((machine.classes().get(class).key.queue, state, fail)).or_default() += u64::from(jobs);
        };
        for job in machine.jobs().from(from).take_while(|job| job.seq < end) {
            self.check(machine, job, now_ms).into_iter().for_each(|found| add(job.class, job.state, found.fail, 1));
        }
        for task in machine.tasks_from(from).take_while(|task| task.seq < end) {
            let found = self.late_rest(machine, &task, now_ms);
            found.into_iter().for_each(|(fail, _)| add(task.class, task.rest_state, fail, task.rest_len()));
        }
        (late, next)
    }

    /// The timeout, if any, for the jobs of an array that have no record.
    fn late_rest(&self, machine: &Machine, task: &Task, now_ms: u64) -> Option<(bool, u8)> {
        let changed_ms = task.rest_since_ms();
        if task.rest.is_empty() || changed_ms > now_ms {
            return None;
        }
        let begun_ms = task.created_ms.max(task.not_before_ms).min(changed_ms);
        self.late(machine, &machine.classes().get(task.class).key, task.rest_state, (changed_ms, begun_ms), now_ms)
    }

    /// The timeout, if any, for a job of this class, given when it last changed state and when it became ready or
    /// started.
    fn late(
        &self,
        machine: &Machine,
        class: &ClassKey,
        state: JobState,
        (changed_ms, begun_ms): (u64, u64),
        now_ms: u64,
    ) -> Option<(bool, u8)> {
        let matches = |row: &&Row| {
            (row.label.is_empty() || *row.label == *class.label) && row.queue.is_none_or(|q| q == class.queue)
        };
        [(TimeoutSince::Change, changed_ms), (TimeoutSince::Creation, begun_ms)].into_iter().find_map(
            |(since, from_ms)| {
                let row = self.rows[state as usize].iter().filter(|row| row.since == since).find(matches)?;
                let late = row.limit_ms > 0
                    && from_ms.saturating_add(row.limit_ms) <= now_ms
                    && machine.jumps().passed_ms(from_ms, now_ms) >= row.limit_ms;
                late.then_some((row.fail, row.code))
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::ShardId;
    use moso_queue::records::command::{Command, EntryBuilder, JobResult, Outcome, Submit, SubmitJob};
    use moso_queue::{ClassKey, Effects};

    const DAY_MS: u64 = 86_400_000;

    /// Applies a command on a day, and returns whether the job has timed out a day later and three days later.
    fn late(machine: &mut Machine, day: u64, command: Command) -> [bool; 2] {
        let rows = [JobState::Defined, JobState::Waiting, JobState::Activated, JobState::Sent].map(|state| Timeout {
            state,
            label: String::new(),
            queue: String::new(),
            limit_s: 2 * DAY_MS / 1_000,
            since: TimeoutSince::Creation,
            action: TimeoutAction::Close,
            code: 2,
        });
        let table = TimeoutTable::new(&Timeouts { rows: rows.to_vec() }, |_| None);
        let mut entry = EntryBuilder::default();
        entry.push_command(&command);
        machine.apply(entry.finish(day * DAY_MS), &mut Effects::default(), &mut Vec::new()).unwrap();
        let job = machine.job(2).unwrap();
        [1, 3].map(|days| table.check(machine, job, (day + days) * DAY_MS).is_some())
    }

    #[test]
    fn age_counts_from_when_a_job_became_ready_or_started() {
        let mut machine = Machine::new(ShardId(1));
        let submit = Submit {
            submission: [0; 16],
            class: ClassKey { cores: 1, ..ClassKey::default() },
            retry: moso_queue::records::task::RetryPolicy { max_attempts: 3, ..Default::default() },
            not_before_ms: 30 * DAY_MS,
            jobs: vec![SubmitJob::default()],
            ..Submit::default()
        };
        let lease =
            Command::Lease { session: 7, worker: "w".into(), ttl_ms: 1_000, request: 1, queue: 0, jobs: vec![2] };
        let results = vec![JobResult { seq: 2, attempt: 1, outcome: Outcome::Failed, report: None, then: None }];
        for (day, command) in [
            (0, Command::Submit(Box::new(submit))),
            (30, Command::Wake { jobs: vec![2] }),
            (50, lease.clone()),
            (80, Command::Results { session: 7, results }),
            (90, lease),
        ] {
            assert_eq!(late(&mut machine, day, command.clone()), [false, true], "{command:?}");
        }
    }
}
