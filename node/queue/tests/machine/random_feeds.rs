//! A child's jobs and final state depend on the order of its parent's outputs, but neither on when it was submitted nor on
//! how the turns of leaders are interrupted, repeated and mixed.

use crate::leader::update;
use crate::random_workflows::lease;
use crate::scripts::START_MS;
use crate::store::{SHARD, Store};
use moso_proto::{JobState, TaskState, level};
use moso_queue::base::codec::decode_value;
use moso_queue::leader::duties::{self, Facts};
use moso_queue::leader::feeding::{self, Amount, Delivery, FeedState, Limits, Reuse, Rule, Secondary};
use moso_queue::machine::check;
use moso_queue::records::command::{
    Amend, Command, EntryBuilder, JobResult, Outcome, ParentOptions, Submit, SubmitWorkflow, Update, WorkflowOptions,
};
use moso_queue::records::plan::Plan;
use moso_queue::records::plan::feed::{Fed, Feed, InputFile, JobSlice, List, Trigger};
use moso_queue::records::rows;
use moso_queue::records::workflow::Outputs;
use moso_queue::{ClassKey, Effects, Machine};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{Index, select};

const TASK: u64 = 1;

#[derive(Clone, Debug)]
struct Case {
    rule: Rule,
    trigger: Trigger,
    scouts: u32,
    /// The events in the files of each finished job of the parent.
    outputs: Vec<Vec<u64>>,
    is_killed: bool,
}

fn case() -> impl Strategy<Value = Case> {
    let job = (option::of(3..20u64), 1..5u64, any::<(bool, bool)>(), option::weighted(0.2, 1..30u64));
    let task = (0..3u32, option::weighted(0.2, 1..9u64), option::weighted(0.2, 1..60u64));
    let limits = (job, task).prop_map(
        |((range_events, ranges, (aligns_with_files, counts), bytes), (offset, total_files, total_events))| Limits {
            range_events,
            aligns_with_files,
            ranges,
            events: range_events.filter(|_| counts),
            bytes,
            offset,
            total_files,
            total_events,
        },
    );
    let amount = select(vec![Amount::All, Amount::PerJob(2), Amount::PerRange(1.0), Amount::PerRange(1.5)]);
    let secondary = (amount, select(vec![Reuse::Never, Reuse::Wrap, Reuse::Restart]))
        .prop_map(|(amount, reuse)| Secondary { amount, reuse });
    let trigger = select(vec![Trigger::ParentsOutput, Trigger::ParentsOutput, Trigger::ParentsEnd]);
    (limits, vec(secondary, 0..3), trigger, 0..5u32, vec(vec(0..12u64, 0..3), 0..10), any::<bool>()).prop_map(
        |(limits, secondaries, trigger, scouts, outputs, is_killed)| Case {
            rule: Rule { limits, secondaries },
            trigger,
            scouts,
            outputs,
            is_killed,
        },
    )
}

#[derive(Clone, Debug)]
enum Op {
    /// So many more jobs of the parent finish. It ends after the last.
    Parent(usize),
    /// A leader begins a turn, and fails after so many commands.
    Turn(usize),
    /// Any earlier command arrives, perhaps again.
    Deliver(Index),
    Run(usize),
    NewLeader,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => (0..3usize).prop_map(Op::Parent),
        3 => (0..4usize).prop_map(Op::Turn),
        2 => any::<Index>().prop_map(Op::Deliver),
        2 => (1..5usize).prop_map(Op::Run),
        1 => Just(Op::NewLeader),
    ]
}

struct Child {
    case: Case,
    machine: Machine,
    store: Store,
    finished: usize,
    proposals: Vec<Fed>,
}

impl Child {
    fn new(case: &Case) -> Child {
        Child::with_goal(case, 0)
    }

    fn with_goal(case: &Case, permille: u32) -> Child {
        let mut plan = Plan::default();
        plan.policy.goal = permille;
        (plan.policy.scouts, plan.progress.feed) =
            (case.scouts, Some(Feed { trigger: case.trigger, ..Feed::default() }.into()));
        let class = ClassKey { queue: 1, cores: 1, ..ClassKey::default() };
        let mut work = Submit { class, array: 1, plan: Some(plan.into()), ..Submit::default() };
        work.submission[..6].copy_from_slice(&START_MS.to_be_bytes()[2..]);
        let parent = Some(ParentOptions { task: 77, batch: 1, any_end: true });
        let options = WorkflowOptions { parent, quota: 1, note: "{}".into(), ..WorkflowOptions::default() };
        let mut child = Child {
            case: case.clone(),
            machine: Machine::new(SHARD),
            store: Store::default(),
            finished: 0,
            proposals: Vec::new(),
        };
        child.apply(&Command::Level(level::LEVEL));
        child.apply(&Command::SubmitWorkflow(SubmitWorkflow { work, options, ..Default::default() }.into()));
        child
    }

    fn apply(&mut self, command: &Command) {
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        entry.push_command(command);
        self.machine
            .apply(entry.finish(self.machine.now_ms().max(START_MS) + 1), &mut effects, &mut Vec::new())
            .unwrap();
        self.store.write(&self.machine, &effects);
        assert_eq!(check::check(&self.machine), Ok(()));
        let work = self.machine.task(TASK).filter(|_| effects.scouted.contains(&TASK));
        if let Some(step) = work.and_then(|work| work.judge_scouts(|job| self.machine.job(job).is_some())) {
            self.apply(&Command::Plan { task: TASK, step });
        }
    }

    fn file(&self, n: u32) -> InputFile {
        decode_value(&self.store.rows[&rows::input_file(TASK, List::Primary, n)], "file").unwrap()
    }

    fn turn(&self) -> Vec<Fed> {
        let state = FeedState::of(self.machine.steps(TASK).unwrap(), 1).unwrap();
        let parent = state.parent.clone().unwrap();
        // A few large rows make turns take several commands.
        let file = |&events: &u64| InputFile {
            events: Some(events),
            bytes: Some(events),
            section: events / 11,
            description: "x".repeat(if events == 7 { 600_000 } else { 0 }).into(),
            ..InputFile::default()
        };
        let files = parent.unread.flat_map(|job| &self.case.outputs[job as usize]).map(file).collect();
        let inputs = state.feed.lists.supplies.len()..self.case.rule.secondaries.len();
        let secondary = inputs.map(|input| (input as u16, vec![InputFile::default(); 11])).collect();
        let unsplit = state.unsplit().map(|n| self.file(n)).collect();
        let turn = self.case.rule.turn(&state, unsplit, Delivery { files, secondary, is_last: parent.has_ended });
        turn.commands(state.feed.token, self.proposals.len() as u64, 0).collect()
    }

    fn deliver(&mut self, fed: &Fed) {
        self.apply(&update(Update::Fed { task: TASK, fed: fed.clone().into() }));
    }

    fn run(&mut self, op: Op) {
        let facts = Facts { meta: &Default::default(), usage: &Default::default() };
        match op {
            Op::Parent(more) => {
                self.finished += more;
                let (jobs, all) = (self.finished, self.case.outputs.len());
                let seen = Outputs {
                    jobs: jobs.min(all) as u32,
                    last_ms: 0,
                    succeeded: (jobs > all).then_some(!self.case.is_killed),
                };
                let news = duties::due(&self.machine, facts).following.pop().and_then(|task| task.update(Some(seen)));
                news.into_iter().for_each(|news| self.apply(&update(news)));
            }
            Op::Turn(commands) if feeding::due(&self.machine, facts, self.machine.now_ms() + 60_000) == [TASK] => {
                let turn = self.turn();
                turn.iter().take(commands).for_each(|fed| self.deliver(fed));
                self.proposals.extend(turn);
            }
            Op::Deliver(index) if !self.proposals.is_empty() => self.deliver(&index.get(&self.proposals).clone()),
            Op::Run(count) => self.end_jobs(count, Outcome::Finished),
            Op::NewLeader => {
                assert_eq!(check::compare(&self.machine, &self.store.load()), Ok(()));
                self.machine = self.store.load();
            }
            Op::Turn(_) | Op::Deliver(_) => {}
        }
    }

    fn end_jobs(&mut self, count: usize, outcome: Outcome) {
        let Some(work) = self.machine.task(TASK) else { return };
        self.apply(&lease(&self.machine, &work, count));
        let leased = self.machine.jobs().from(0).filter(|job| job.state.is_leased());
        let results =
            leased.map(|job| JobResult { seq: job.seq, attempt: job.attempt, outcome, report: None, then: None });
        self.apply(&Command::Results { session: 1, results: results.collect() });
    }

    /// Lets the parent and the child end.
    fn outcome(&mut self) -> (TaskState, Vec<JobSlice>) {
        [Op::Parent(99), Op::Turn(99), Op::Run(999), Op::Run(999)].into_iter().for_each(|op| self.run(op));
        let ended = self.store.ended(&self.machine, TASK).expect("the task has ended");
        let slice = |job| decode_value(&self.store.rows[&rows::job_slice(job)], "slice").unwrap();
        (ended.state(), (TASK + 1..).take(ended.task.jobs as usize).map(slice).collect())
    }

    /// Checks that the jobs read consecutive events, and returns whether these are all that the parent has written.
    fn reads_all(&self, slices: &[JobSlice]) -> bool {
        let events = |(file, events): (u32, u64)| (0..events).map(move |event| (file, event));
        let all: Vec<_> = (0..)
            .zip(self.case.outputs.concat())
            .skip(self.case.rule.limits.offset as usize)
            .flat_map(events)
            .collect();
        let mut read = Vec::new();
        for slice in slices {
            assert_eq!(slice.events_before, read.len() as u64);
            let own = slice.files.clone().map(|n| (n, self.file(n).events.unwrap())).flat_map(events);
            read.extend(own.skip(slice.skip as usize).take(slice.events.unwrap() as usize));
        }
        assert_eq!(read, all[..read.len()]);
        read == all
    }
}

proptest! {
    #![proptest_config(crate::cases(500))]

    #[test]
    fn a_child_does_not_depend_on_when_it_was_submitted(case in case(), ops in vec(op(), 0..60)) {
        let (mut early, mut late) = (Child::new(&case), Child::new(&case));
        ops.into_iter().for_each(|op| early.run(op));
        let (state, slices) = early.outcome();
        assert_eq!((state, slices.clone()), late.outcome());
        let is_limited = case.rule.limits.total_files.or(case.rule.limits.total_events).is_some();
        assert!(early.reads_all(&slices) && !case.is_killed || is_limited || state != TaskState::Done);
    }
}

fn by_files(ranges: u64, scouts: u32, is_killed: bool) -> Case {
    let rule = Rule { limits: Limits { ranges, ..Limits::default() }, secondaries: Vec::new() };
    Case { rule, trigger: Trigger::ParentsOutput, scouts, outputs: vec![vec![1]; 5], is_killed }
}

#[test]
fn a_child_continues_after_a_retry_of_its_parent_and_its_rows_are_deleted_with_it() {
    let mut child = Child::new(&by_files(2, 0, true));
    let (state, before) = child.outcome();
    assert_eq!(state, TaskState::Finished);
    (child.case.is_killed, child.case.outputs) = (false, vec![vec![1]; 8]);
    let record = child.store.ended(&child.machine, TASK).unwrap();
    let retry = duties::resume(record, Outputs::default(), child.machine.rounds(), &Default::default());
    child.apply(&Command::Retry(retry.unwrap().into()));
    let (state, after) = child.outcome();
    assert!(state == TaskState::Done && after.starts_with(&before) && child.reads_all(&after), "{state:?} {after:?}");

    let forget = duties::forget(child.store.ended_workflows().collect(), |_| false, u64::MAX, child.machine.rounds());
    child.apply(&update(forget.unwrap()));
    assert_eq!(child.store.rows.range(rows::input_file(0, List::Primary, 0)..rows::job_slice(u64::MAX)).count(), 0);
}

#[test]
fn failed_scouts_stop_a_growing_task_until_it_is_retried() {
    let mut child = Child::new(&by_files(1, 2, false));
    for _ in 0..3 {
        [Op::Parent(1), Op::Turn(9)].into_iter().for_each(|op| child.run(op));
        child.end_jobs(9, Outcome::FailedForGood);
    }
    let counts = child.store.ended(&child.machine, TASK).unwrap().task.counts;
    assert_eq!([JobState::Failed, JobState::Closed].map(|state| counts[state as usize]), [2, 1]);
    child.apply(&child.store.amendment(&child.machine, TASK, true, Amend::default()).unwrap());
    let (state, slices) = child.outcome();
    assert_eq!((state, slices.len()), (TaskState::Done, 5));
}

#[test]
fn a_divided_job_keeps_each_secondary_file_with_its_primary_one() {
    let mut rule = by_files(3, 0, false).rule;
    rule.secondaries =
        [Amount::PerRange(2.0), Amount::PerJob(1)].map(|amount| Secondary { amount, reuse: Reuse::Never }).into();
    let files = |count| vec![InputFile::default(); count];
    let delivery = Delivery { files: files(6), secondary: vec![(0, files(12)), (1, files(3))], is_last: true };
    let mut turn = rule.turn(&FeedState { spare: 9, ..FeedState::default() }, Vec::new(), delivery);
    let parts = rule.divide(&mut turn.commit.lists, &turn.slices[1], &files(3), (2, None)).unwrap();
    let parts: Vec<_> = parts.into_iter().map(|part| (part.files, part.secondary)).collect();
    assert_eq!(parts, [(3..5, vec![(1, 13..14), (0, 6..10)]), (5..6, vec![(0, 10..12), (1, 14..15)])]);
    assert!(rule.divide(&mut turn.commit.lists, &turn.slices[0], &files(3), (2, None)).is_err(), "no file is left");
}

#[test]
fn a_goal_counts_once_the_source_is_complete() {
    let mut child = Child::with_goal(&by_files(1, 0, false), 500);
    [Op::Parent(4), Op::Turn(9), Op::Run(3)].into_iter().for_each(|op| child.run(op));
    assert!(child.machine.task(TASK).unwrap().is_live());
    [Op::Parent(9), Op::Turn(9)].into_iter().for_each(|op| child.run(op));
    let counts = child.store.ended(&child.machine, TASK).unwrap().task.counts;
    assert_eq!([JobState::Finished, JobState::Closed].map(|state| counts[state as usize]), [3, 2]);
}
