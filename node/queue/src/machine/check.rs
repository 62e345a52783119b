//! Checks all invariants of a shard's state by walking all of it. Only for tests, the simulator and `moso-node verify`,
//! because it is slow.

use crate::base::limits::DEDUP_MAX;
use crate::machine::{Machine, submission_time_ms};
use crate::records::job::{Job, Reason};
use crate::records::plan::Stage;
use crate::records::task::Task;
use moso_proto::JobState;
use moso_proto::state::STATES;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::iter::once;

/// Describes the first violated invariant.
pub fn check(machine: &Machine) -> Result<(), String> {
    check_jobs(machine)?;
    check_tasks(machine)?;
    check_unique_keys(machine)?;
    check_workflows(machine)?;
    check_dependencies(machine)?;
    check_classes(machine)?;
    check_tallies(machine)?;
    check_holders(machine)?;
    if let Some(seq) = machine.logged.keys().chain(machine.setbacks.keys()).find(|seq| machine.job(**seq).is_none()) {
        return Err(format!("job {seq} is no longer live, but its progress or failure records were not deleted"));
    }
    if let Some(seq) = machine.failed_starts.keys().find(|seq| machine.task(**seq).is_none()) {
        return Err(format!("task {seq} is no longer live, but its records of failed job starts were not deleted"));
    }
    if let Some(seq) = machine.remade.keys().find(|seq| !machine.reopened.contains_key(seq)) {
        return Err(format!("task {seq} has remade outputs, but its downstream tasks will not be told"));
    }
    if let Some(schedule) = machine.schedules().find(|s| s.after_ms > machine.now_ms || s.last_task >= machine.next_seq)
    {
        return Err(format!("schedule {:?} is ahead of the shard's time or task numbers", schedule.key));
    }
    check_totals(machine)
}

/// Describes the first difference between a machine and the one that was loaded from its stored records. Unlike
/// digests, this also finds fields that the records leave out.
pub fn compare(memory: &Machine, loaded: &Machine) -> Result<(), String> {
    // Without `..`, so that a new field does not compile until it is compared.
    fn numbers(machine: &Machine) -> impl PartialEq + Debug {
        let Machine {
            shard,
            now_ms,
            next_seq,
            ended_jobs,
            dedup_floor_ms,
            level,
            rounds,
            unmade,
            task_bytes,
            jobs: _,
            tasks: _,
            classes: _,
            tallies: _,
            known: _,
            holders: _,
            workflows: _,
            notices: _,
            usage: _,
            counters: _,
            queue_use: _,
            jumps: _,
            logged: _,
            setbacks: _,
            failed_starts: _,
            reopened: _,
            remade: _,
            schedules: _,
            retention: _,
            home: _,
            claims: _,
            schedule_wakes,
            by_owner,
            due_workflows,
            due_notices,
            touched,
        } = machine;
        let indexes = (by_owner, due_workflows, due_notices, schedule_wakes, touched);
        (shard, now_ms, next_seq, ended_jobs, dedup_floor_ms, level, rounds, unmade, task_bytes, indexes)
    }
    let stored = |job: &Job| Job { beat_ms: 0, phase: 0, reserved: false, ..*job };
    same("shard record", once(numbers(memory)), once(numbers(loaded)))?;
    same("task", memory.tasks_from(0), loaded.tasks_from(0))?;
    same("job", memory.jobs.from(0).map(stored), loaded.jobs.from(0).cloned())?;
    same("class", memory.classes.iter(), loaded.classes.iter())?;
    same("tally", once(&memory.tallies), once(&loaded.tallies))?;
    same("submission", memory.known.iter(), loaded.known.iter())?;
    same("workflow", memory.workflows.values(), loaded.workflows.values())?;
    same("notification", memory.notices.values(), loaded.notices.values())?;
    same("usage", memory.usage.values(), loaded.usage.values())?;
    same("counter", memory.counters.values(), loaded.counters.values())?;
    same("queue usage", memory.queue_use.values(), loaded.queue_use.values())?;
    same("home", memory.home.values(), loaded.home.values())?;
    same("claim", memory.claims.values(), loaded.claims.values())?;
    same("jump", memory.jumps.values(), loaded.jumps.values())?;
    same("progress", memory.logged.values(), loaded.logged.values())?;
    same("setback", memory.setbacks.values(), loaded.setbacks.values())?;
    same("failed start", memory.failed_starts.values(), loaded.failed_starts.values())?;
    same("reopened task", memory.reopened.values(), loaded.reopened.values())?;
    same("remade output", memory.remade.values(), loaded.remade.values())?;
    same("retention", memory.retention.values(), loaded.retention.values())?;
    same("schedule", memory.schedules(), loaded.schedules())?;
    same("session", memory.holders.iter(), loaded.holders.iter())
}

fn same<T: PartialEq + Debug>(
    what: &str,
    mut memory: impl Iterator<Item = T>,
    mut loaded: impl Iterator<Item = T>,
) -> Result<(), String> {
    loop {
        match (memory.next(), loaded.next()) {
            (None, None) => return Ok(()),
            (memory, loaded) if memory == loaded => {}
            (memory, loaded) => {
                return Err(format!("{what} mismatch: {memory:?} in memory, but {loaded:?} in storage"));
            }
        }
    }
}

fn check_unique_keys(machine: &Machine) -> Result<(), String> {
    let keyed = || machine.tasks_from(0).filter_map(|task| Some((task.seq, task.unique_key()?.clone())));
    for (seq, key) in keyed() {
        let holder = machine.tasks.with_key(&key).map(|task| task.seq);
        if holder != Some(seq) {
            return Err(format!("task {seq} is live, but its unique key is held by {holder:?}"));
        }
    }
    if keyed().count() != machine.tasks.keys_taken() {
        return Err("the unique key of an ended task was not freed".into());
    }
    Ok(())
}

fn check_jobs(machine: &Machine) -> Result<(), String> {
    let mut last = 0;
    for job in machine.jobs.from(0) {
        let fail = |what: &str| Err(format!("job {}: {what}: {job:?}", job.seq));
        if job.seq <= last || job.seq >= machine.next_seq {
            return fail("its sequence number is out of order or was never assigned");
        }
        last = job.seq;
        if job.state.is_final() {
            return fail("it has ended, but is still in the table of live jobs");
        }
        if machine.tasks.get(job.task).is_none_or(|t| t.position(job.seq).is_none()) {
            return fail("its task does not exist or does not include it");
        }
        if job.state.is_leased() && (job.attempt == 0 || job.ttl_ms == 0) {
            return fail("it is leased, but its attempt number or lease duration is zero");
        }
        if job.attempt > job.last_attempt || job.last_attempt > machine.level.leases_max() {
            return fail("it had more attempts than allowed");
        }
        let reason_fits = match job.state {
            JobState::Defined => matches!(job.reason, Reason::NotBefore | Reason::BackOff | Reason::Postponed),
            JobState::Waiting if job.unmet > 0 => job.reason == Reason::Parents,
            JobState::Waiting => {
                machine.tasks.live(job.task).closed((job.seq - job.task - 1) as u32) == Some(job.reason)
            }
            JobState::Throttled => job.reason == Reason::Held,
            state if state.is_leased() => matches!(job.reason, Reason::None | Reason::Held | Reason::TaskDone),
            _ => job.reason == Reason::None,
        };
        if !reason_fits {
            return fail("its reason code is not valid for its current state");
        }
        if job.unmet > 0 && !matches!(job.state, JobState::Waiting | JobState::Throttled) {
            return fail("it was released before the jobs it depends on had ended");
        }
        if job.state == JobState::Activated && job.attempt >= job.last_attempt {
            return fail("it is ready, but has no attempts left");
        }
        if job.changed_ms > machine.now_ms || job.leased_ms > machine.now_ms || job.started_ms > machine.now_ms {
            return fail("its modification time is in the future");
        }
        if job.kill > 0 && !job.state.is_leased() {
            return fail("it is marked as being killed, which is valid only for a job that is leased to a worker");
        }
    }
    Ok(())
}

fn check_tasks(machine: &Machine) -> Result<(), String> {
    for task in machine.tasks_from(0) {
        let fail = |what: &str| Err(format!("task {}: {what}: {task:?}", task.seq));
        let mut counts = [0u32; STATES];
        let end = task.first() + u64::from(task.jobs);
        machine.jobs.from(task.first()).take_while(|j| j.seq < end).for_each(|j| counts[j.state as usize] += 1);
        counts[task.rest_state as usize] += task.rest_len();
        let live = JobState::Finished as usize;
        if counts[..live] != task.counts[..live] {
            return fail(&format!("its stored job counts differ from the actual counts {counts:?}"));
        }
        if task.counts.iter().sum::<u32>() != task.jobs {
            return fail("its counts do not add up to its number of jobs");
        }
        if end > machine.next_seq {
            return fail("it includes job numbers that were never assigned");
        }
        if !task.array && task.rest_len() > 0 {
            return fail("it has jobs that have not been created yet, which is valid only for a job array");
        }
        if task.rest_ended().is_some() && task.rest_len() > 0 {
            return fail("its remaining array jobs are marked as ended, but some are still waiting to be created");
        }
        let waits = |job: &Job| !job.state.is_leased();
        if task.too_many_failed() && machine.jobs.from(task.first()).take_while(|j| j.seq < end).any(waits) {
            return fail("it has exceeded its failure limit, but still has jobs waiting to run");
        }
        if !task.is_live() && task.role.is_none() {
            return fail("all of its jobs have ended, but the task is not marked as ended");
        }
        if task.is_live() && (task.next_stage().is_some() || task.stage() == Some(Stage::Reached)) {
            return fail("enough jobs have ended to trigger its policy, but the policy was not applied");
        }
        if task.rest.iter().any(|&(a, b)| a >= b || b > task.jobs) || task.rest.windows(2).any(|w| w[0].1 >= w[1].0) {
            return fail("its ranges of unexpanded jobs are empty, overlapping or out of bounds");
        }
    }
    Ok(())
}

/// Steps belong to workflows, and no workflow waits for nothing.
fn check_workflows(machine: &Machine) -> Result<(), String> {
    let is_listed = |task: &Task| machine.workflow_of(task.seq).map(|found| found.steps().any(|seq| seq == task.seq));
    if let Some(task) = machine.tasks_from(0).find(|task| is_listed(task) != task.role.map(|_| true)) {
        return Err(format!(
            "task {}: it is a step without a workflow, or its ID is reserved for a workflow",
            task.seq
        ));
    }
    for workflow in machine.workflows.values() {
        let fail = |what: &str| Err(format!("workflow {}: {what}: {workflow:?}", workflow.seq));
        let Some(steps) = machine.steps(workflow.seq).filter(|steps| steps.are_in_order()) else {
            return fail("its steps are missing or out of order");
        };
        let is_blocked = |step: &Task| step.is_live() && step.stage() == Some(Stage::Blocked);
        if steps.is_over() && !steps.needs_registration() {
            return fail("it has no work left, but is not marked as ended");
        }
        if is_blocked(steps.work) && !steps.build.is_some_and(Task::is_live) {
            return fail("its main step is waiting for a build step that has already ended");
        }
        let awaits_work = |merge: &Task| is_blocked(merge) && !merge.awaits_regrouping();
        if steps.merge.is_some_and(awaits_work) && steps.is_work_over() && steps.is_registered() {
            return fail("its merge step is waiting for a main step that has already ended");
        }
        if steps.watch.is_some_and(|step| step.jobs - step.ended() > 1 || workflow.watches() && !step.is_live()) {
            return fail("its watch step should have one live job, but has several or none");
        }
        if workflow.merge.as_ref().is_some_and(|merge| merge.batches.taken > steps.readable(steps.work)) {
            return fail("its merge step has read more outputs than the main step has produced");
        }
        if machine.due_workflows.contains(&workflow.seq) != steps.is_due() {
            return fail("its state does not match the index of workflows with pending work");
        }
    }
    Ok(())
}

/// Every job waits for exactly those jobs it depends on that have not ended.
fn check_dependencies(machine: &Machine) -> Result<(), String> {
    for task in machine.tasks_from(0) {
        let Some(deps) = task.deps() else { continue };
        let live = |position: u32| machine.jobs.get(task.first() + u64::from(position));
        if deps.is_empty() || task.array || deps.edges().iter().any(|&(a, b)| a.max(b) >= task.jobs) {
            return Err(format!("task {}: its dependencies are invalid", task.seq));
        }
        for child in (0..task.jobs).filter_map(live) {
            let position = task.position(child.seq).expect("it was found by its position");
            let unmet = deps.parents(position).filter(|&parent| live(parent).is_some()).count();
            // Jobs that run although others failed do not wait for these to run again.
            if unmet != child.unmet as usize && !(task.run_dependents && child.unmet == 0) {
                return Err(format!(
                    "job {}: it has {unmet} pending dependencies, but the stored count is {}",
                    child.seq, child.unmet
                ));
            }
        }
    }
    match machine.jobs.from(0).find(|j| j.unmet > 0 && machine.tasks.live(j.task).deps().is_none()) {
        Some(job) => Err(format!("job {}: it is waiting for dependencies, but its task has none", job.seq)),
        None => Ok(()),
    }
}

/// Running totals, and the remembered submissions.
fn check_totals(machine: &Machine) -> Result<(), String> {
    let unmade: u64 = machine.tasks_from(0).map(|t| u64::from(t.rest_len())).sum();
    if unmade != machine.unmade {
        return Err(format!(
            "the stored count of unexpanded jobs is {}, but the actual count is {unmade}",
            machine.unmade
        ));
    }
    let bytes: usize = machine.tasks_from(0).map(|t| t.memory_bytes()).sum();
    if bytes != machine.task_bytes {
        return Err(format!(
            "the recorded size of all tasks is {} bytes, but the actual size is {bytes}",
            machine.task_bytes
        ));
    }
    if let Some((id, _)) = machine.known.iter().find(|(id, _)| submission_time_ms(id) < machine.dedup_floor_ms) {
        return Err(format!("submission {id:?} has expired, but is still in the deduplication table"));
    }
    if machine.known.len() > DEDUP_MAX {
        return Err(format!(
            "the deduplication table has {} submissions, but the limit is {DEDUP_MAX}",
            machine.known.len()
        ));
    }
    Ok(())
}

fn check_classes(machine: &Machine) -> Result<(), String> {
    let mut refs: BTreeMap<u32, u32> = BTreeMap::new();
    let mut counts: BTreeMap<u32, [u32; STATES]> = BTreeMap::new();
    for job in machine.jobs.from(0) {
        *refs.entry(job.class.0).or_default() += 1;
        counts.entry(job.class.0).or_insert([0; STATES])[job.state as usize] += 1;
    }
    for task in machine.tasks_from(0) {
        for (class, jobs) in task.rest_by_class() {
            *refs.entry(class.0).or_default() += 1;
            counts.entry(class.0).or_insert([0; STATES])[task.rest_state as usize] += jobs;
        }
    }
    for (id, class) in machine.classes.iter() {
        if refs.remove(&id.0).unwrap_or(0) != machine.classes.refs(id) {
            return Err(format!(
                "class {}: its stored reference count ({}) differs from the actual count",
                id.0,
                machine.classes.refs(id)
            ));
        }
        if counts.remove(&id.0).unwrap_or([0; STATES]) != class.counts {
            return Err(format!(
                "class {}: its stored job counts {:?} differ from the actual counts",
                id.0, class.counts
            ));
        }
    }
    match refs.keys().next() {
        Some(id) => Err(format!("class {id} is used but does not exist")),
        None => Ok(()),
    }
}

fn check_tallies(machine: &Machine) -> Result<(), String> {
    let mut actual = super::tables::Tallies::default();
    machine.jobs.from(0).for_each(|job| actual.add(job));
    machine.tasks_from(0).for_each(|task| actual.update_array(task.seq, Some(&task)));
    if actual == machine.tallies {
        Ok(())
    } else {
        Err(format!("the tallies are {:?}, but a recount gives {actual:?}", machine.tallies))
    }
}

fn check_holders(machine: &Machine) -> Result<(), String> {
    let mut leases: BTreeMap<u64, u32> = BTreeMap::new();
    for job in machine.jobs.leased() {
        *leases.entry(job.session).or_default() += 1;
    }
    let kept: BTreeMap<u64, u32> = machine.holders.iter().map(|(&s, h)| (s, h.leases)).collect();
    if leases == kept {
        Ok(())
    } else {
        Err(format!("the actual lease counts per session are {leases:?}, but the stored counts are {kept:?}"))
    }
}
