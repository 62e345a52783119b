//! Converts tasks, live or ended, to the API's messages.

use crate::meta::MetaView;
use crate::records::ended::EndedTask;
use crate::records::near::Transfer;
use crate::records::plan::Stage;
use crate::records::plan::feed::{SourceState, Trigger};
use crate::records::ranges::Ranges;
use crate::records::task::Task;
use crate::records::workflow::{Steps, Stop, WatchEnd};
use crate::{ClassKey, Machine};
use moso_proto::state::STATES;
use moso_proto::v1::TaskCause as Cause;
use moso_proto::{JobState, ShardId, v1};

/// What holds up a task or step, or what has gone wrong, and the same in words.
type Verdict = (Cause, String);

pub fn queue_name(meta: &MetaView, id: u32) -> String {
    meta.queue_by_id(id).map_or_else(|| format!("deleted queue {id}"), |q| q.name.clone())
}

pub fn share_name(meta: &MetaView, id: u32) -> String {
    meta.share_by_id(id).map_or_else(|| format!("deleted share {id}"), |s| s.name.clone())
}

pub fn live_task(machine: &Machine, task: &Task, meta: &MetaView) -> v1::TaskView {
    let view = plain(machine.shard(), task, &machine.classes().get(task.class).key, meta);
    with_steps(view, machine.shard(), task.role.and_then(|_| machine.steps(task.seq)))
}

pub fn ended_task(shard: ShardId, ended: &EndedTask, meta: &MetaView) -> v1::TaskView {
    with_steps(plain(shard, &ended.task, &ended.key, meta), shard, ended.steps())
}

fn counts(task: &Task) -> Vec<v1::StateCount> {
    let mut counts = [0; STATES];
    JobState::ALL.into_iter().for_each(|state| counts[state.counted_as() as usize] += task.counts[state as usize]);
    let count = |state: JobState| v1::StateCount { state: state.name().into(), jobs: counts[state as usize] };
    JobState::ALL.into_iter().filter(|&state| counts[state as usize] > 0).map(count).collect()
}

fn positions(jobs: &Ranges) -> Vec<v1::Positions> {
    jobs.iter().map(|range| v1::Positions { start: range.start, end: range.end }).collect()
}

/// The tasks that must end first, and whether any end will do.
fn after(task: &Task) -> (Vec<u64>, bool) {
    let plan = task.plan.iter().filter(|_| task.is_pending());
    let waits = plan.flat_map(|plan| plan.policy.after.iter().filter(|other| !plan.progress.met.contains(other)));
    (waits.copied().collect(), task.plan.as_ref().is_some_and(|plan| plan.policy.after_any))
}

fn plain(shard: ShardId, task: &Task, class: &ClassKey, meta: &MetaView) -> v1::TaskView {
    let (after, after_any) = after(task);
    let (cause, verdict) = verdict(task, shard.id(task.seq));
    v1::TaskView {
        task_id: shard.id(task.seq),
        name: task.name.to_string(),
        state: task.state().name().into(),
        queue: queue_name(meta, class.queue),
        owner: class.owner.to_string(),
        group: class.group.to_string(),
        share: share_name(meta, class.share),
        label: class.label.to_string(),
        priority: task.priority,
        created_ms: task.created_ms,
        ended_ms: task.ended_ms,
        first_job_id: shard.id(task.first()),
        jobs: task.jobs,
        counts: counts(task),
        body_type: task.body_type.to_string(),
        after,
        after_any,
        verdict,
        cause: cause.into(),
        queue_deleted: meta.queue_by_id(class.queue).is_none(),
        succeeded: task.has_succeeded(),
        max_running: task.max_running(),
        rank: task.rank().get(),
        changed_ms: task.revised().map(|revised| revised.changed_ms.clone()).unwrap_or_default(),
        unique_key: task.unique_key().map(|unique| unique.key.to_string()).unwrap_or_default(),
        ..v1::TaskView::default()
    }
}

/// Makes the view of a work step that of its whole task.
fn with_steps(view: v1::TaskView, shard: ShardId, steps: Option<Steps<'_>>) -> v1::TaskView {
    let Some(steps) = steps else { return view };
    let (id, workflow) = (view.task_id, steps.workflow);
    let step = |step: &Task| {
        let (cause, verdict) = verdict(step, id);
        v1::StepView {
            step: step.role.map(|role| role.name().into()).unwrap_or_default(),
            first_job_id: shard.id(step.first()),
            jobs: step.jobs,
            counts: counts(step),
            verdict,
            cause: cause.into(),
            stale: step.stale(),
        }
    };
    let (after, after_any) = after(steps.build.unwrap_or(steps.work));
    let stopped_by = workflow.stop.map_or("", |stop| if stop == Stop::Kill { "kill" } else { "finish" });
    let (cause, verdict) = whole_verdict(steps, id).unwrap_or_else(|| verdict(steps.work, id));
    v1::TaskView {
        state: steps.state().name().into(),
        after,
        after_any,
        verdict,
        cause: cause.into(),
        succeeded: steps.has_succeeded(),
        steps: steps.iter().map(step).collect(),
        key: workflow.key.to_string(),
        files: workflow.files.iter().map(ToString::to_string).collect(),
        parent: workflow.parent.as_ref().map_or(0, |parent| parent.task),
        stopped_by: stopped_by.into(),
        incomplete: steps.work.is_incomplete(),
        replaced: steps.work.dropped().map(|jobs| positions(&jobs.replaced)).unwrap_or_default(),
        excluded: steps.work.dropped().map(|jobs| positions(&jobs.excluded)).unwrap_or_default(),
        note: workflow.note.to_string(),
        watch_every_s: workflow
            .watch
            .as_ref()
            .filter(|watch| watch.end == WatchEnd::None)
            .map_or(0, |watch| watch.every_s),
        ..view
    }
}

/// The reason for the stage of a task's or step's plan, and what the user can do about it.
fn verdict(task: &Task, id: u64) -> Verdict {
    let Some(plan) = &task.plan else { return Verdict::default() };
    let stored = plan.progress.verdict.to_string();
    match plan.progress.stage {
        Stage::Paused => (Cause::Paused, format!("{stored}: run `moso release --task {id}` to continue")),
        Stage::Scouts => {
            let (scouts, finished) = (plan.policy.scouts, plan.progress.samples.len());
            let text =
                format!("its first {scouts} jobs run as a trial before the rest start; {finished} have finished");
            (Cause::Scouts, text)
        }
        Stage::After if task.is_pending() => (Cause::OtherTasks, stored),
        Stage::After | Stage::Open => (Cause::None, stored),
        Stage::Stopped => (Cause::ScoutsFailed, stored),
        Stage::Reached => (Cause::GoalReached, stored),
        Stage::Blocked => (Cause::EarlierStep, stored),
    }
}

/// What the work step's own verdict cannot tell.
fn whole_verdict(steps: Steps<'_>, id: u64) -> Option<Verdict> {
    let workflow = steps.workflow;
    let unregistered = workflow.registration.as_ref().filter(|registration| !registration.error.is_empty());
    let refused = workflow.registration.as_ref().map_or("", |registration| &registration.refused);
    let failed = |step: &Task| step.counts[JobState::Failed as usize] > 0 && !step.is_live();
    Some(match unregistered {
        Some(registration) => (Cause::Registering, format!("not all outputs are in place yet: {}", registration.error)),
        _ if !refused.is_empty() => (
            Cause::RegistrationRefused,
            format!("not all outputs are in place (retry the task once the cause is fixed): {refused}"),
        ),
        _ if workflow.held => (Cause::Held, format!("it is held: run `moso release --task {id}` to continue")),
        _ if let Some(feed) = steps.work.feed().filter(|feed| feed.source == SourceState::Incomplete) => (
            Cause::InputIncomplete,
            format!("its input is incomplete (retry the task once the cause is fixed): {}", feed.note),
        ),
        _ if steps.build.is_some_and(failed) => {
            (Cause::BuildFailed, format!("its build has failed: run `moso retry {id}` to build again"))
        }
        _ if let Some(text) = stale_verdict(steps, id) => (Cause::Stale, text),
        _ if steps.merge.is_some_and(failed) => {
            (Cause::MergeFailed, format!("its merge has failed: run `moso retry {id}` to merge again"))
        }
        _ if steps.close.is_some_and(failed) => {
            (Cause::CloseFailed, format!("its closing job has failed: run `moso retry {id}` to rerun it"))
        }
        _ if workflow.watch.is_some() && !steps.has_seen_all() && !steps.work.is_paused() => watch_verdict(steps, id),
        _ if steps.has_ended() && steps.watch.is_some() && steps.work.jobs == 0 => {
            (Cause::NoInput, "it has found no files".to_owned())
        }
        _ if let Some(verdict) = ended_verdict(steps, id) => verdict,
        _ if steps.has_ended() && steps.unmerged() > 0 && steps.work.plan.as_ref()?.progress.verdict.is_empty() => {
            let jobs = steps.unmerged();
            let text = format!("the outputs of {jobs} jobs are not merged: run `moso retry {id}` to complete the task");
            (Cause::Unmerged, text)
        }
        _ if let Some(text) = source_verdict(steps) => (Cause::Source, text),
        _ if let Some(verdict) = transfer_verdict(steps.work, id) => verdict,
        _ => {
            return parent_verdict(steps, id)
                .filter(|_| !matches!(steps.work.stage(), Some(Stage::Paused | Stage::Stopped)));
        }
    })
}

/// Which jobs have read outputs that were remade later, or have run before a correction.
fn stale_verdict(steps: Steps<'_>, id: u64) -> Option<String> {
    let step = [steps.work]
        .into_iter()
        .chain(steps.merge)
        .find(|step| step.stale() > 0)
        .filter(|_| !steps.work.is_paused())?;
    let (kind, cause) = match &steps.workflow.parent {
        _ if !step.is_task() => {
            ("merge jobs", "outputs of this task were remade or the merge command was changed".to_owned())
        }
        Some(parent) => ("jobs", format!("outputs of task {} were remade or the command was changed", parent.task)),
        None => ("jobs", "an input, the table or the command was changed".to_owned()),
    };
    let (stale, verb) = (step.stale(), if step.stale() == 1 { "is" } else { "are" });
    let remedy = match steps.can_remake() {
        _ if steps.owes(step) => "it will be made again".into(),
        true => format!("run `moso retry {id}`"),
        false => "its outputs cannot be replaced, so submit it again".into(),
    };
    Some(format!("{stale} of its {kind} {verb} stale, because {cause}: {remedy}"))
}

/// How an ended task can get a merged result, or what its result lacks.
fn ended_verdict(steps: Steps<'_>, id: u64) -> Option<Verdict> {
    let (work, parent) = (steps.work, steps.workflow.parent.as_ref());
    // PanDA's tasks, which have a note, are split by `pbook retry`.
    if !steps.has_ended() || !steps.workflow.note.is_empty() || work.stage() == Some(Stage::Stopped) {
        return None;
    }
    let (unsuccessful, unmerged) = (work.needed().saturating_sub(work.finished()), steps.unmerged());
    if unsuccessful > 0 && unmerged > 0 {
        let split = if parent.is_none() { "`--files-per-job 1` to find a bad input file, or " } else { "" };
        let text = format!(
            "the outputs of {unmerged} jobs are not merged, because {unsuccessful} did not succeed: run `moso retry \
             {id}`, and add {split}`--exclude-failed` to merge what exists"
        );
        return Some((Cause::Unmerged, text));
    }
    let dropped = work.dropped().map(|jobs| (jobs.replaced.count(), jobs.excluded.count()));
    Some(match dropped.unwrap_or_default() {
        _ if !steps.has_succeeded() => return None,
        (_, excluded @ 1..) => (
            Cause::Incomplete,
            format!(
                "it is incomplete, because the input of {excluded} of its jobs was excluded: see `moso data ls {id} \
                 --state excluded`"
            ),
        ),
        _ if work.is_incomplete() => (Cause::Incomplete, format!("it is incomplete, because task {} is", parent?.task)),
        (replaced @ 1.., _) => (Cause::None, format!("smaller jobs have done the work of {replaced} of its jobs")),
        _ => return None,
    })
}

/// How far the input that is brought has come, or why the jobs went on without it.
fn transfer_verdict(work: &Task, id: u64) -> Option<Verdict> {
    let may_run = work.is_live() && matches!(work.plan.as_ref()?.progress.stage, Stage::Scouts | Stage::Open);
    let Transfer { to, waits_from, note, .. } = work.transfer().filter(|_| may_run)?;
    if waits_from.is_none() {
        return (!note.is_empty()).then(|| (Cause::None, note.to_string()));
    }
    let note = if note.is_empty() { "waiting for Rucio" } else { note };
    let text = format!(
        "its input is being transferred to {to}: {note}. Run `moso release --now --task {id}` to continue without it"
    );
    Some((Cause::Transfer, text))
}

/// What the task's source waits for, or what its owner must know about the files that it has delivered.
fn source_verdict(steps: Steps<'_>) -> Option<String> {
    let feed = steps.work.feed().filter(|_| !steps.work.is_paused() && !steps.needs_transfer())?;
    let parent = steps.workflow.parent.as_ref();
    let note = Some(&feed.note).filter(|note| steps.is_fed() && !note.is_empty());
    match parent.filter(|parent| !parent.is_complete() && feed.trigger != Trigger::ParentsOutput) {
        _ if let Some(note) = note => Some(note.to_string()),
        Some(parent) if steps.is_fed() => {
            Some(format!("its input is complete only after task {} has ended", parent.task))
        }
        _ if !feed.lists.warning.is_empty() && !steps.lacks_input() => Some(feed.lists.warning.to_string()),
        _ => None,
    }
}

fn watch_verdict(steps: Steps<'_>, id: u64) -> Verdict {
    let is_repeated = |step: &&Task| step.rest_len() == 0 && step.counts[JobState::Defined as usize] > 0;
    match steps.workflow.watch.as_ref().filter(|watch| watch.open) {
        Some(_) if let Some(step) = steps.watch.filter(is_repeated) => {
            let job = id + (step.seq - steps.work.seq) + u64::from(step.jobs);
            let text =
                format!("checking for new files failed and will be retried: see `moso job {job}` for the reason");
            (Cause::WatchFailed, text)
        }
        Some(watch) if watch.end == WatchEnd::None => (
            Cause::Watching,
            format!("it looks for new files every {} s until you run `moso task unwatch {id}`", watch.every_s),
        ),
        Some(_) => (Cause::Watching, "it is looking for new files one last time".to_owned()),
        None => (
            Cause::WatchFailed,
            format!("it unexpectedly stopped looking for new files: run `moso retry {id}` to resume"),
        ),
    }
}

fn parent_verdict(steps: Steps<'_>, id: u64) -> Option<Verdict> {
    let parent = steps.workflow.parent.as_ref()?;
    let (other, taken, seen) = (parent.task, parent.batches.taken, parent.seen);
    Some(match seen.succeeded {
        _ if parent.is_set_back => (
            Cause::ParentRolledBack,
            format!(
                "restoring a backup rolled back outputs of task {other} that this task had already read: submit \
                 this task again"
            ),
        ),
        _ if steps.work.has_enough_input() => return None,
        Some(false) if parent.open && !parent.any_end && seen.jobs == 0 => (
            Cause::OtherTaskFailed,
            format!(
                "task {other} did not succeed, and has no outputs yet: run `moso retry {other}`, or see `moso task \
                 {other}` for other ways to complete it"
            ),
        ),
        Some(false) if parent.open && !parent.any_end => (
            Cause::OtherTaskFailed,
            format!(
                "task {other} did not succeed: run `moso retry {other}` to rerun its unfinished jobs, or run `moso \
                 release --now --task {id}` to continue with the existing outputs"
            ),
        ),
        // The parent may not have been looked at yet, so a count of 0 could be wrong.
        None if parent.open && seen.jobs == 0 => {
            (Cause::ParentOutputs, format!("it reads the outputs of task {other} as they become available"))
        }
        None if parent.open => (
            Cause::ParentOutputs,
            format!("it reads the outputs of task {other} as they are produced; {} so far", seen.jobs),
        ),
        _ if seen.jobs == 0 => (Cause::NoInput, format!("it received no outputs from task {other}")),
        _ if taken < seen.jobs || !parent.is_complete() => {
            (Cause::InputIncomplete, format!("it has read only {taken} outputs of task {other}"))
        }
        _ if steps.work.jobs == 0 => (
            Cause::NoInput,
            format!(
                "it has no jobs, because the {taken} outputs of task {other} have no files or events that its input \
                 selects: check those outputs, and the input's include and exclude patterns"
            ),
        ),
        Some(false) => {
            (Cause::OtherTaskFailed, format!("it has read the {taken} outputs of task {other}, which did not succeed"))
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effects;
    use crate::records::command::{Command, EntryBuilder, ParentOptions, Submit, SubmitWorkflow, WorkflowOptions};

    #[test]
    fn a_task_that_found_nothing_in_its_parents_outputs_says_so() {
        let work =
            Submit { class: ClassKey { queue: 1, cores: 1, ..ClassKey::default() }, array: 1, ..Submit::default() };
        let parent = Some(ParentOptions { task: 77, batch: 1, any_end: true });
        let options = WorkflowOptions { parent, quota: 1, ..WorkflowOptions::default() };
        let (mut machine, mut entry) = (Machine::new(ShardId(1)), EntryBuilder::default());
        entry.push_command(&Command::SubmitWorkflow(Box::new(SubmitWorkflow { work, options, ..Default::default() })));
        machine.apply(entry.finish(1), &mut Effects::default(), &mut Vec::new()).unwrap();

        let steps = machine.steps(1).unwrap();
        let mut workflow = steps.workflow.clone();
        let parent = workflow.parent.as_mut().unwrap();
        (parent.open, parent.batches.taken, parent.seen.jobs, parent.seen.succeeded) = (false, 4, 4, Some(true));
        let (cause, verdict) = whole_verdict(Steps { workflow: &workflow, ..steps }, 1).unwrap();
        assert_eq!(cause, Cause::NoInput);
        assert!(verdict.contains("the 4 outputs of task 77 have no files or events"), "{verdict}");
    }
}
