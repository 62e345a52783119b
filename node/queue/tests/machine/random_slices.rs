//! A task that slices its parent's outputs gets each event once, however proposals are lost, repeated and reordered.

use crate::language::Fields;
use crate::leader::{act_on_whole, update};
use crate::phrases::Context;
use crate::random_workflows::lease;
use crate::scripts::START_MS;
use crate::store::{SHARD, Store};
use moso_proto::{TaskState, level};
use moso_queue::base::codec::decode_value;
use moso_queue::machine::check;
use moso_queue::records::command::{Action, Amend, Command, EntryBuilder, JobResult, Outcome, Update};
use moso_queue::records::rows;
use moso_queue::records::workflow::Outputs;
use moso_queue::records::workflow::slices::{Cursor, Slice, Sliced, Slicing};
use moso_queue::{Effects, Machine};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

const TASK: u64 = 1;
/// The number of events in each output of the parent.
const EVENTS: u64 = 10;

#[derive(Clone, Debug)]
enum Op {
    /// The parent writes so many more outputs, and may end. It is retried if it had ended.
    Parent(u32, Option<bool>),
    /// A leader prepares slices. Leaders choose different sizes, so that a second acceptance would show.
    Propose {
        events: u64,
        slices_max: usize,
        is_delayed: bool,
    },
    /// Any earlier proposal arrives, perhaps again.
    Deliver(Index),
    Lease(usize),
    Report(Outcome),
    Kill,
    Retry,
    Reload,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (0..4u32, prop::option::weighted(0.2, any::<bool>())).prop_map(|(more, end)| Op::Parent(more, end)),
        8 => (3..25u64, 1..4usize, any::<bool>())
            .prop_map(|(events, slices_max, is_delayed)| Op::Propose { events, slices_max, is_delayed }),
        6 => any::<Index>().prop_map(Op::Deliver),
        2 => (1..9usize).prop_map(Op::Lease),
        2 => prop::sample::select(vec![Outcome::Finished, Outcome::FailedForGood]).prop_map(Op::Report),
        1 => Just(Op::Kill),
        3 => Just(Op::Retry),
        2 => Just(Op::Reload),
    ]
}

fn cursor(events: u64) -> Cursor {
    Cursor { output: (events / EVENTS) as u32, event: events % EVENTS, total_events: events, ..Cursor::default() }
}

struct Child {
    machine: Machine,
    store: Store,
    outputs: u32,
    proposals: Vec<Command>,
    /// What each job reads, and the sum of their events.
    slices: Vec<Slice>,
    events: u64,
}

impl Child {
    fn new() -> Child {
        let (machine, store) = (Machine::new(SHARD), Store::default());
        let fields = [("array", "1"), ("parent", "1"), ("any_end", "true"), ("sliced", "work")];
        let fields = Fields(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        let context = Context { machine: &machine, store: &store, now_ms: START_MS, number: 1 };
        let submit = context.build("submit", 0, fields).unwrap();
        let mut child = Child { machine, store, outputs: 0, proposals: Vec::new(), slices: Vec::new(), events: 0 };
        child.apply(&Command::Level(level::LEVEL));
        child.apply(&submit);
        child
    }

    fn apply(&mut self, command: &Command) {
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        entry.push_command(command);
        let now_ms = self.machine.now_ms().max(START_MS) + 1;
        self.machine.apply(entry.finish(now_ms), &mut effects, &mut Vec::new()).unwrap();
        self.store.write(&self.machine, &effects);
        assert_eq!(check::check(&self.machine), Ok(()));
        assert_eq!(check::compare(&self.machine, &self.store.load()), Ok(()));
    }

    fn proposal(&self, events: u64, slices_max: usize) -> Option<Command> {
        let due = self.machine.steps(TASK)?.unsliced()?;
        let (mut at, all, mut slices) = (due.from.total_events, u64::from(due.outputs) * EVENTS, Vec::new());
        while slices.len() < slices_max && at < all && (due.is_last || at + events <= all) {
            let (start, next) = (cursor(at), all.min(at + events));
            let end = next.div_ceil(EVENTS) as u32;
            slices.push(Slice { start, end, files: end - start.output, events: Some(next - at) });
            at = next;
        }
        let examined = if slices.len() < slices_max { due.outputs } else { cursor(at).output };
        let to = Slicing { next: cursor(at), examined, has_enough: false };
        Some(update(Update::Sliced { task: TASK, role: due.role, sliced: Sliced { from: due.from, slices, to } }))
    }

    fn command(&mut self, op: Op) -> Option<Command> {
        match op {
            Op::Parent(more, succeeded) => {
                self.outputs += more;
                let seen = Outputs { jobs: self.outputs, last_ms: 0, succeeded };
                Some(update(match succeeded {
                    Some(_) => Update::ParentEnded { round: self.machine.rounds(), task: TASK, seen },
                    None => Update::Parent { task: TASK, seen: Some(seen) },
                }))
            }
            Op::Propose { events, slices_max, is_delayed } => {
                let proposal = self.proposal(events, slices_max)?;
                self.proposals.push(proposal.clone());
                (!is_delayed).then_some(proposal)
            }
            Op::Deliver(index) => (!self.proposals.is_empty()).then(|| index.get(&self.proposals).clone()),
            Op::Lease(count) => Some(lease(&self.machine, &*self.machine.task(TASK)?, count)),
            Op::Report(outcome) => {
                let leased = self.machine.jobs().from(0).filter(|job| job.state.is_leased());
                let results = leased.map(|job| JobResult {
                    seq: job.seq,
                    attempt: job.attempt,
                    outcome,
                    report: None,
                    then: None,
                });
                Some(Command::Results { session: 1, results: results.collect() })
            }
            Op::Kill => Some(act_on_whole(&self.machine, TASK, Action::Kill(9))),
            Op::Retry => self.store.amendment(&self.machine, TASK, true, Amend::default()),
            Op::Reload => {
                self.machine = self.store.load();
                None
            }
        }
    }

    /// Afterwards, the earlier jobs must have their slices still, and each new one must continue its predecessor.
    fn run(&mut self, op: Op) {
        let Some(command) = self.command(op) else { return };
        self.apply(&command);
        let work = self.store.archived(&self.machine, TASK).unwrap().step().clone();
        let read = |at| decode_value(&self.store.rows[&rows::slice(work.first() + u64::from(at))], "slice").unwrap();
        let slices: Vec<Slice> = (0..work.jobs).map(read).collect();
        for slice in slices.strip_prefix(&self.slices[..]).expect("no slice changes") {
            assert!(slice.start == cursor(self.events) && slice.end <= self.outputs, "{slice:?} after {command:?}");
            self.events += slice.events.unwrap();
        }
        self.slices = slices;
    }

    /// The parent succeeds, and so do all jobs that can run.
    fn run_to_end(&mut self) {
        self.run(Op::Parent(0, Some(true)));
        self.run(Op::Propose { events: 17, slices_max: usize::MAX, is_delayed: false });
        self.run(Op::Lease(usize::MAX));
        self.run(Op::Report(Outcome::Finished));
    }
}

proptest! {
    #![proptest_config(crate::cases(300))]

    #[test]
    fn each_event_of_the_parent_goes_to_one_job(ops in vec(op(), 1..80)) {
        let mut child = Child::new();
        ops.into_iter().for_each(|op| child.run(op));
        child.run(Op::Parent(1, None));
        child.run_to_end();
        child.run(Op::Retry);
        child.run_to_end();
        assert_eq!(child.events, u64::from(child.outputs) * EVENTS);
        assert_eq!(child.store.ended(&child.machine, TASK).map(|task| task.state()), Some(TaskState::Done));
    }
}
