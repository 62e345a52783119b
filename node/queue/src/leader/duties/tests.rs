use super::*;
use crate::Effects;
use crate::leader::fixtures::view;
use crate::records::command::{
    Action, Command, EntryBuilder, ParentOptions, Reply, Submit, SubmitWorkflow, Target, WorkflowOptions,
};
use crate::records::rows::Row;
use crate::records::workflow::Stop;
use moso_proto::object::kind;
use moso_proto::{JobState, ShardId, level};

const NOW_MS: u64 = 1_000;
const TASK: u64 = 1;
const PARENT: u64 = 77;

fn apply(machine: &mut Machine, command: Command) -> Effects {
    let (mut entry, mut effects, mut replies) = (EntryBuilder::default(), Effects::default(), Vec::new());
    entry.push_command(&command);
    machine.apply(entry.finish(NOW_MS), &mut effects, &mut replies).unwrap();
    assert!(!matches!(replies[0], Reply::Refused(_)), "{replies:?}");
    effects
}

fn seen(jobs: u32, succeeded: Option<bool>) -> Outputs {
    Outputs { jobs, last_ms: u64::from(jobs) * 10, succeeded }
}

/// A shard with one downstream task, which has a job for each of these outputs.
fn shard(outputs: Outputs, closes: bool) -> Machine {
    let mut machine = Machine::new(ShardId(1));
    let class = ClassKey { queue: 1, cores: 1, owner: "anna".into(), group: "top".into(), ..ClassKey::default() };
    let work = Submit { class, array: 1, ..Submit::default() };
    let parent = Some(ParentOptions { task: PARENT, batch: 1, any_end: false });
    let options = WorkflowOptions { parent, quota: 1, ..WorkflowOptions::default() };
    let submit = SubmitWorkflow { close: closes.then(|| work.clone()), work, options, ..Default::default() };
    apply(&mut machine, Command::Level(level::LEVEL));
    apply(&mut machine, Command::SubmitWorkflow(Box::new(submit)));
    report(&mut machine, outputs);
    machine
}

/// Records how far the parent has come, as the leader does.
fn report(machine: &mut Machine, outputs: Outputs) {
    if let Some(update) = due_in(machine).following[0].update(Some(outputs)) {
        apply(machine, Command::Update(Box::new(update)));
    }
}

fn due_in(machine: &Machine) -> Due {
    due(machine, Facts { meta: &MetaView::default(), usage: &Usage::default() })
}

fn record(machine: &Machine) -> EndedTask {
    machine.record_of(&machine.task(TASK).unwrap())
}

/// The record of a downstream task whose only job has ended in this state.
fn ended(state: JobState) -> EndedTask {
    let mut ended = record(&shard(seen(1, Some(true)), false));
    ended.task.rest.clear();
    ended.task.counts.fill(0);
    (ended.task.counts[state as usize], ended.task.ended_ms) = (1, NOW_MS);
    ended
}

#[test]
fn bans_and_live_limits_stop_growth() {
    for name in ["anna", "group:top"] {
        let may_grow = |json, live, own_jobs| {
            let meta = &view(&[(kind::USER, name, json)]);
            let mut usage = Usage::default();
            usage.user_live.insert(name.into(), live);
            due(&shard(seen(own_jobs, None), false), Facts { meta, usage: &usage }).following[0].may_grow
        };
        let limit = r#"{"max_live":5}"#;
        assert!(may_grow("{}", 5, 1) && may_grow(limit, 4, 1) && !may_grow(limit, 5, 1));
        assert!(may_grow(limit, 5, 0), "an idle task goes on");
        assert!(!may_grow(r#"{"banned":true}"#, 0, 0));
    }
}

#[test]
fn only_news_is_recorded_and_a_blocked_task_gets_no_more_jobs() {
    let free = Following { task: TASK, parent: PARENT, seen: seen(1, None), may_grow: true, round: 0 };
    assert_eq!(due_in(&shard(free.seen, false)).following, [free]);
    let blocked = Following { may_grow: false, ..free };
    assert_eq!((free.update(Some(free.seen)), blocked.update(Some(seen(2, None)))), (None, None));
    for (task, now) in [(free, Some(seen(2, None))), (blocked, None)] {
        assert_eq!(task.update(now), Some(Update::Parent { task: TASK, seen: now }));
    }
    let ended = seen(1, Some(true));
    assert_eq!(blocked.update(Some(ended)), Some(Update::ParentEnded { round: 0, task: TASK, seen: ended }));
    let incomplete = blocked.learn(Some(Found { outputs: ended, is_incomplete: true }));
    assert_eq!(incomplete, Some(Update::ParentEndedIncomplete { round: 0, task: TASK, seen: ended }));
}

#[test]
fn a_restored_or_deleted_parent_is_recognised() {
    let row = |key: &[u8]| {
        let nth = (1..=2_u32).find(|nth| key == rows::finished(5, nth - 1));
        Ok::<_, ()>(nth.map(|nth| Bytes::from([u64::from(nth) * 10, 0].map(u64::to_be_bytes).concat())))
    };
    let parent = Some(LastStep { seq: 5, outputs: Outputs { jobs: 2, ..Outputs::default() }, is_incomplete: true });
    let found = |outputs, is_incomplete| Ok(Some(Found { outputs, is_incomplete }));
    for jobs in 0..=2 {
        assert_eq!(outputs(parent, seen(jobs, None), row), found(seen(2, None), true));
    }
    assert_eq!(outputs(parent, seen(3, None), row), Ok(None));
    assert_eq!(outputs(parent, Outputs { last_ms: 11, ..seen(1, None) }, row), Ok(None));
    assert_eq!(outputs(None, seen(1, None), row), found(seen(1, Some(false)), false));
}

#[test]
fn a_task_that_saw_an_earlier_end_is_resumed() {
    let (meta, mut machine) = (&MetaView::default(), shard(seen(1, Some(true)), true));
    assert_eq!(due_in(&machine), Due::default());
    assert!(resume(record(&machine), seen(1, Some(true)), 0, meta).is_none());
    let retry = resume(record(&machine), seen(1, None), 0, meta).unwrap();
    assert!(retry.ended.is_none());
    apply(&mut machine, Command::Retry(Box::new(retry)));
    assert_eq!(due_in(&machine).following.len(), 1);
    let retry = resume(ended(JobState::Finished), seen(2, Some(true)), 4, meta).unwrap();
    assert_eq!((retry.ended.is_some(), retry.round), (true, 4));
}

#[test]
fn a_task_that_failed_only_for_lack_of_outputs_is_resumed() {
    let (meta, mut machine) = (&MetaView::default(), shard(seen(0, Some(false)), false));
    let release = Command::Act { action: Action::Release, targets: vec![Target::Whole(TASK)], actor: "".into() };
    let failed = EndedTask::decode(TASK, apply(&mut machine, release).ended_tasks.remove(0).2).unwrap();
    assert_eq!(failed.state(), moso_proto::TaskState::Failed);

    let mut set_back = failed.clone();
    set_back.workflow.as_mut().unwrap().workflow.parent.as_mut().unwrap().is_set_back = true;
    assert!(resume(set_back, seen(0, None), machine.rounds(), meta).is_none());

    let retry = resume(failed, seen(0, None), machine.rounds(), meta).unwrap();
    apply(&mut machine, Command::Retry(Box::new(retry)));
    report(&mut machine, seen(2, None));
    assert_eq!(machine.task(TASK).unwrap().jobs, 2);
    assert_eq!(due_in(&machine).reopened.len(), 1, "its own downstream tasks are next");
}

#[test]
fn resuming_undoes_an_earlier_end_that_was_still_being_committed() {
    let mut machine = shard(seen(1, None), false);
    let retry = resume(record(&machine), seen(1, None), machine.rounds(), &MetaView::default()).unwrap();
    report(&mut machine, seen(1, Some(true)));
    assert!(due_in(&machine).following.is_empty());
    apply(&mut machine, Command::Retry(Box::new(retry)));
    assert_eq!(due_in(&machine).following[0].seen, seen(1, None));
}

#[test]
fn an_end_that_was_read_before_the_task_was_resumed_is_ignored() {
    let mut machine = shard(seen(1, None), false);
    let end = |machine: &Machine, jobs| {
        Command::Update(due_in(machine).following[0].update(Some(seen(jobs, Some(true)))).unwrap().into())
    };
    let late = end(&machine, 1);
    let retry = resume(record(&machine), seen(1, None), machine.rounds(), &MetaView::default()).unwrap();
    apply(&mut machine, Command::Retry(Box::new(retry)));
    apply(&mut machine, late);
    let current = end(&machine, 2);
    apply(&mut machine, current);
    assert_eq!((due_in(&machine).following.len(), machine.task(TASK).unwrap().jobs), (0, 2));
}

#[test]
fn stopped_failed_closed_and_banned_tasks_are_not_resumed() {
    let live = record(&shard(seen(1, Some(true)), true));
    let [mut stopped, mut closed, mut full] = [live.clone(), live.clone(), live.clone()];
    stopped.workflow.as_mut().unwrap().workflow.stop = Some(Stop::Finish);
    closed.workflow.as_mut().unwrap().others[0].0.jobs = 1;
    let batches = &mut full.workflow.as_mut().unwrap().workflow.parent.as_mut().unwrap().batches;
    batches.size = 2;
    for jobs in 1..10_000 {
        batches.take(jobs, jobs + 1, true, 1);
    }
    for (case, record) in [stopped, closed, full, ended(JobState::Failed)].into_iter().enumerate() {
        assert!(resume(record, seen(2, None), 0, &MetaView::default()).is_none(), "case {case}");
    }
    let banned = view(&[(kind::USER, "anna", r#"{"banned":true}"#)]);
    assert!(resume(live, seen(2, None), 0, &banned).is_none());
}

fn kill_and_retry(machine: &mut Machine) -> Effects {
    let kill = Command::Act { action: Action::Kill(9), targets: vec![Target::Whole(TASK)], actor: "".into() };
    let (_, _, record) = apply(machine, kill).ended_tasks.remove(0);
    let (round, ended) = (machine.rounds(), Some(Box::new((EndedTask::decode(TASK, record).unwrap(), Bytes::new()))));
    let retry = RetryCommand { round, task: TASK, ended, ..RetryCommand::default() };
    apply(machine, Command::Retry(Box::new(retry)))
}

#[test]
fn resuming_stays_due_across_a_restart_until_it_is_recorded() {
    let mut machine = shard(seen(0, None), false);
    let mut restarted = Machine::new(ShardId(1));
    for row in kill_and_retry(&mut machine).rows {
        if let Row::Put(key, value) = row
            && key[0] == rows::REOPENED
        {
            assert!(rows::loaded().contains(&key));
            restarted.load_row(&key, &value).unwrap();
        }
    }
    assert!(restarted.has_effects_due());
    let first = due_in(&restarted).reopened[0];
    kill_and_retry(&mut machine);
    apply(&mut machine, Command::Update(Box::new(Update::Resumed(first))));
    let second = *due_in(&machine).reopened.first().expect("a late confirmation does not cover the next retry");
    apply(&mut machine, Command::Update(Box::new(Update::Resumed(second))));
    assert_eq!((second.task, due_in(&machine).reopened), (TASK, vec![]));
}

#[test]
fn old_tasks_are_deleted_unless_others_read_them() {
    let task = ended(JobState::Finished);
    assert_eq!(forget(vec![task.clone()], |_| false, NOW_MS, 3), None);
    assert_eq!(forget(vec![task.clone()], |seq| seq == TASK, NOW_MS + 1, 3), None);
    let ended = vec![(task.workflow.clone().unwrap().workflow, NOW_MS)];
    assert_eq!(forget(vec![task], |_| false, NOW_MS + 1, 3), Some(Update::Forget { round: 3, ended }));
}
