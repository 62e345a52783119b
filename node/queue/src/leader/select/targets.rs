//! Finds the jobs that an action applies to, in steps short enough not to delay the shard.

use super::filter::Filter;
use crate::base::codec::is_default;
use crate::base::limits::COMMAND_JOBS_MAX;
use crate::records::command::Target;
use crate::{ClassKey, Job, Machine, Reason, Task};
use moso_proto::JobState;
use moso_proto::step::Role;
use serde::{Deserialize, Serialize};

/// Maximum live jobs examined in one step on the reactor, which takes about a millisecond.
pub const STEP_JOBS: usize = 20_000;
/// The limit at which a page fits into one command. A page can exceed its limit by the targets of one task: a workflow as a
/// whole, the spare numbers of its five steps, and an array's rest.
pub const PAGE_TARGETS: usize = COMMAND_JOBS_MAX - 7;
/// Why a job may wait for the time of its next attempt.
pub const BACKOFF_REASONS: [Reason; 2] = [Reason::BackOff, Reason::Postponed];

/// Jobs to act on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Targets {
    pub jobs: Vec<u64>,
    /// Array tasks whose jobs without a record are selected, with the number of these jobs. 0 stands for a workflow as a
    /// whole.
    pub rests: Vec<(u64, u32)>,
    /// Requested ids that are not live.
    pub missing: Vec<u64>,
    /// Start of the next page. `None`: this is the last one.
    pub next: Option<u64>,
    /// If only held jobs are selected: those that wait once they are released, and those that match but are not held.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waiting: u64,
    /// Half-open ranges with the numbers of the selected jobs that have no record or do not exist yet. Such a job may get
    /// a record before the action is applied, and then no longer belongs to its array's rest.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unrecorded: Vec<(u64, u64)>,
}

impl Targets {
    pub fn targets(&self) -> Vec<Target> {
        let rests = |whole: bool| self.rests.iter().filter(move |(_, jobs)| (*jobs == 0) == whole).map(|&(seq, _)| seq);
        let jobs = self.jobs.iter().map(|&seq| Target::Job(seq));
        // The ranges come last, so that no job slips through if the targets are divided among several commands.
        let ranges = self.unrecorded.iter().map(|&(start, end)| Target::Range(start, end));
        rests(true).map(Target::Whole).chain(jobs).chain(rests(false).map(Target::Rest)).chain(ranges).collect()
    }

    fn len(&self) -> usize {
        self.jobs.len() + self.rests.len() + self.unrecorded.len()
    }

    /// Ends the page. The next one is searched after this one has been applied, so it finds every job from this number on
    /// that has got a record by then.
    fn end_at(mut self, next: u64) -> Targets {
        self.unrecorded.retain_mut(|(start, end)| {
            *end = next.min(*end);
            start < end
        });
        Targets { next: Some(next), ..self }
    }
}

/// A job or an array that may be selected.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    pub class: &'a ClassKey,
    pub priority: i32,
    pub id: u64,
    /// Number of jobs: 1, or that of an array's jobs without a record.
    pub jobs: u32,
}

/// Finds live jobs that match the filter, and arrays whose jobs without a record match, starting at job or task number
/// `from`. Skips those that `may` refuses; it is called once for each job or array.
pub fn find(
    machine: &Machine,
    filter: &Filter,
    from: u64,
    limit: usize,
    may: &mut dyn FnMut(Asked<'_>) -> bool,
) -> Targets {
    let mut found = search(machine, filter, from, limit, may);
    if filter.only_held {
        found.waiting = found.targets().into_iter().map(|target| u64::from(machine.left_waiting(target))).sum();
        let is_rest_held = |task: Option<&Task>| task.is_some_and(|task| task.rest_state == JobState::Throttled);
        found.rests.retain(|&(seq, jobs)| jobs == 0 || is_rest_held(machine.task(seq).as_deref()));
        found.jobs.retain(|&seq| match machine.job(seq) {
            Some(job) => !matches!(job.state, JobState::Defined | JobState::Waiting),
            None => is_rest_held(machine.task_of(seq).as_deref()),
        });
    }
    found
}

fn search(
    machine: &Machine,
    filter: &Filter,
    from: u64,
    limit: usize,
    may: &mut dyn FnMut(Asked<'_>) -> bool,
) -> Targets {
    let mut found = Targets::default();
    if filter.by_id && from == 0 {
        named(machine, filter, &mut found, may);
    }
    let (mut seen, limit) = (0, limit.max(found.len() + 1));
    for task in filter.records(machine, from) {
        // The first job without a record that this page has no room for.
        let mut cut = None;
        // Otherwise an earlier page covered the array.
        if from <= task.seq {
            if seen >= STEP_JOBS || found.len() >= limit {
                return found.end_at(task.seq);
            }
            seen += 1;
            let rest = |jobs| Asked {
                class: &machine.classes().get(task.class).key,
                priority: task.priority,
                id: task.seq,
                jobs,
            };
            // Jobs that are added later have no state yet by which they could be selected.
            let spare = |task: &Task| task.spare_numbers().filter(|_| filter.states.is_empty());
            let whole = rest(0);
            if task.role == Some(Role::Work) && filter.class(whole.class, 0) {
                // Counts as one job if it is forbidden and has none, so that the caller is told.
                let is_idle = machine.records_of(task.seq).all(|step| !step.is_live());
                if may(Asked { jobs: is_idle.into(), ..whole }) {
                    found.rests.push((task.seq, 0));
                    found.unrecorded.extend(machine.records_of(task.seq).filter_map(|step| spare(&step)));
                }
            }
            if task.rest_len() > 0 && filter.rest(machine, &task) && may(rest(task.rest_len())) {
                found.rests.push((task.seq, task.rest_len()));
                let (mut ranges, room) = (task.rest_numbers(), limit.saturating_sub(found.len()));
                found.unrecorded.extend(ranges.by_ref().take(room).chain(spare(&task).filter(|_| task.role.is_none())));
                cut = ranges.next().map(|(start, _)| start);
            }
        }
        let (start, end) = (task.first().max(from), cut.unwrap_or(task.first() + u64::from(task.jobs)));
        for job in machine.jobs().from(start).take_while(|job| job.seq < end) {
            if seen >= STEP_JOBS || found.len() >= limit {
                return found.end_at(job.seq);
            }
            seen += 1;
            let asked =
                || Asked { class: &machine.classes().get(job.class).key, priority: job.priority, id: job.seq, jobs: 1 };
            if filter.job(machine, job) && may(asked()) {
                found.jobs.push(job.seq);
            }
        }
        if let Some(next) = cut {
            return found.end_at(next);
        }
    }
    found
}

/// Like [`find`], but only finds jobs that wait for the time of their next attempt.
pub fn backing_off(machine: &Machine, filter: &Filter, from: u64, limit: usize) -> Targets {
    let waits = |job: &Job| job.state == JobState::Defined && BACKOFF_REASONS.contains(&job.reason);
    find(machine, filter, from, limit, &mut |target| machine.job(target.id).is_some_and(waits))
}

/// Selects jobs by id, and notes ids that are not live.
fn named(machine: &Machine, filter: &Filter, found: &mut Targets, may: &mut dyn FnMut(Asked<'_>) -> bool) {
    for &seq in &filter.jobs {
        let class = |class| &machine.classes().get(class).key;
        let is_task_named =
            machine.task_of(seq).is_some_and(|task| filter.tasks.binary_search(&machine.number_of(&task)).is_ok());
        match machine.job(seq) {
            // The search of its task finds it.
            Some(_) if is_task_named => {}
            Some(job) if filter.job(machine, job) => {
                if may(Asked { class: class(job.class), priority: job.priority, id: seq, jobs: 1 }) {
                    found.jobs.push(seq);
                }
            }
            Some(_) => {}
            // The action creates a record for an array job without one.
            None => match machine.task_of(seq).filter(|t| t.position(seq).is_some_and(|p| t.is_unmade(p))) {
                Some(task) if is_task_named || !filter.rest(machine, &task) => {}
                Some(task) if may(Asked { class: class(task.class), priority: task.priority, id: seq, jobs: 1 }) => {
                    found.jobs.push(seq)
                }
                Some(_) => {}
                None => found.missing.push(seq),
            },
        }
    }
    found.missing.extend(filter.tasks.iter().filter(|&&seq| machine.records_of(seq).next().is_none()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClassKey;
    use crate::records::command::{Command, EntryBuilder, Submit, SubmitJob};
    use crate::records::effect::Effects;
    use moso_proto::{JobState, ShardId};

    const NOW: u64 = 1_800_000_000_000;

    /// Tasks with these numbers of jobs; 0 stands for an array of 100.
    fn machine(tasks: &[usize]) -> Machine {
        let mut machine = Machine::new(ShardId(1));
        for (n, &jobs) in tasks.iter().enumerate() {
            let mut submission = [n as u8; 16];
            submission[..6].copy_from_slice(&NOW.to_be_bytes()[2..]);
            let submit = Submit {
                submission,
                class: ClassKey { queue: 1, cores: 1, owner: "ann".into(), ..ClassKey::default() },
                jobs: vec![SubmitJob::default(); jobs],
                array: if jobs == 0 { 100 } else { 0 },
                ..Submit::default()
            };
            let mut entry = EntryBuilder::default();
            entry.push_command(&Command::Submit(Box::new(submit)));
            machine.apply(entry.finish(NOW), &mut Effects::default(), &mut Vec::new()).unwrap();
        }
        machine
    }

    fn pages(machine: &Machine, filter: &Filter, limit: usize) -> (Targets, usize) {
        let (mut all, mut from, mut count) = (Targets::default(), 0, 0);
        loop {
            let page = find(machine, filter, from, limit, &mut |_| true);
            assert!(page.jobs.len() <= limit.max(filter.jobs.len() + 1));
            all.jobs.extend(page.jobs);
            all.rests.extend(page.rests);
            all.missing.extend(page.missing);
            count += 1;
            match page.next {
                Some(next) => assert!(next > std::mem::replace(&mut from, next), "no way back"),
                None => return (all, count),
            }
        }
    }

    #[test]
    fn each_target_is_found_once_whatever_the_pages() {
        let machine = machine(&[3, 0, 7, 0, 1]);
        let all = Filter { owner: "ann".into(), ..Filter::default() };
        let expected: Vec<u64> = machine.jobs().from(0).map(|job| job.seq).collect();
        let arrays: Vec<(u64, u32)> = machine.tasks_from(0).filter(|t| t.array).map(|t| (t.seq, 100)).collect();
        assert_eq!((expected.len(), arrays.len()), (11, 2));
        for limit in [1, 2, 3, 5, 100] {
            let (found, _) = pages(&machine, &all, limit);
            assert_eq!((&found.jobs, &found.rests), (&expected, &arrays), "limit {limit}");
        }
        let (none, _) = pages(&machine, &Filter { owner: "bob".into(), ..Filter::default() }, 2);
        assert!(none.jobs.is_empty() && none.rests.is_empty());
    }

    #[test]
    fn jobs_and_tasks_named_together_are_found_once() {
        let machine = machine(&[3, 0, 7]);
        let tasks: Vec<u64> = machine.tasks_from(0).map(|task| task.seq).collect();
        let (array, last) = (tasks[1], tasks[2]);
        let filter = Filter {
            by_id: true,
            jobs: vec![1 + tasks[0], array + 5, array + 500, last + 2],
            tasks: vec![array, last, last + 1_000],
            ..Filter::default()
        };
        for limit in [1, 3, 100] {
            let (found, _) = pages(&machine, &filter, limit);
            let expected: Vec<u64> = [tasks[0] + 1].into_iter().chain(last + 1..=last + 7).collect();
            assert_eq!(found.jobs, expected, "limit {limit}");
            assert_eq!((found.rests, found.missing.len()), (vec![(array, 100)], 2));
        }
    }

    #[test]
    fn a_step_looks_at_a_bounded_number_of_jobs() {
        let machine = machine(&[10_000, 10_000, 10_000]);
        let filter = Filter { states: vec![JobState::Running], ..Filter::default() };
        let (found, count) = pages(&machine, &filter, 10);
        assert!(found.jobs.is_empty());
        assert_eq!(count, 2, "30,000 jobs are two steps");
    }
}
