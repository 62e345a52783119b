//! Runs one schedule with the leader's decisions: by the golden scripts in `scripts/schedules/`, and by random steps.
//! Times are minutes since a full hour.

use crate::store::{SHARD, Store};
use moso_proto::{Code, level};
use moso_queue::leader::schedules::{self, Decision};
use moso_queue::machine::check;
use moso_queue::records::command::{Action, EntryBuilder, Submit, Target};
use moso_queue::records::schedule::{Change, Definition, OWNER_SCHEDULES_MAX, Schedule, ScheduleKey};
use moso_queue::{Command, Effects, Fault, Machine, Reply};
use proptest::prelude::*;
use std::error::Error;

const START_MS: u64 = 1_800_000_000_000;
const MINUTE_MS: u64 = 60_000;

#[derive(Clone, Debug, goldenscript::Command)]
enum Step {
    /// Declares the schedule, with a period of `every` minutes.
    Put {
        every: u64,
        #[arg(key, optional)]
        overlap: bool,
        #[arg(key, optional)]
        skip: bool,
    },
    Pause,
    Resume,
    Remove,
    /// Lets minutes pass, with a decision after each. `jobs=0` makes the shard refuse the tasks.
    Run {
        minutes: u64,
        #[arg(key, optional)]
        locked: bool,
        #[arg(key, optional)]
        jobs: Option<u32>,
    },
    /// Sets the clock, as downtime or a wrong clock does.
    Jump {
        minute: u64,
    },
    /// Proposes the last decision again, as a former leader might.
    Repeat,
    /// Ends the schedule's last task.
    Kill,
    Restore,
}

struct Shard {
    machine: Machine,
    store: Store,
    now_ms: u64,
    decision: Option<Command>,
    /// The period of every task that was created.
    fired: Vec<u64>,
}

fn key() -> ScheduleKey {
    ScheduleKey::new("ann", "report")
}

impl Shard {
    fn new() -> Self {
        let (machine, store) = (Machine::new(SHARD), Store::default());
        let mut shard = Shard { machine, store, now_ms: START_MS, decision: None, fired: Vec::new() };
        shard.set_clock(START_MS);
        shard
    }

    fn apply(&mut self, command: &Command) -> Reply {
        let (mut entry, mut effects, mut replies) = (EntryBuilder::default(), Effects::default(), Vec::new());
        entry.push_command(command);
        self.machine.apply(entry.finish(self.now_ms), &mut effects, &mut replies).unwrap();
        self.store.write(&self.machine, &effects);
        if matches!(replies[0], Reply::Submitted { .. }) {
            self.fired.push((self.machine.schedule(&key()).unwrap().last_period_ms - START_MS) / MINUTE_MS);
        }
        replies.remove(0)
    }

    fn change(&mut self, change: Change) {
        self.apply(&schedules::command(key(), change));
    }

    fn set_clock(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.apply(&Command::Level(level::LEVEL));
    }

    fn decide(&mut self, locked: bool, array: u32) {
        let Some(due) = schedules::due(&self.machine, self.now_ms).next() else { return };
        assert!(schedules::wake_ms(&self.machine) <= self.now_ms);
        let command = match due.decide() {
            Decision::Propose(command) => command,
            Decision::Fire(firing) if locked => firing.command(Err(Fault::new(Code::Forbidden, "ann is locked out"))),
            Decision::Fire(firing) => {
                let task = Submit { submission: firing.submission_id(), array, ..Submit::default() };
                firing.command(Ok(Command::Submit(task.into())))
            }
        };
        self.apply(&command);
        self.decision = Some(command);
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Put { every, overlap: allows_overlap, skip: skips_missed } => {
                let cron = format!("*/{every} * * * *").into();
                self.change(Change::Put(Definition { cron, allows_overlap, skips_missed, ..Definition::default() }));
            }
            Step::Pause => self.change(Change::Pause),
            Step::Resume => self.change(Change::Resume),
            Step::Remove => self.change(Change::Remove),
            Step::Run { minutes, locked, jobs } => (0..minutes).for_each(|_| {
                self.set_clock(self.now_ms + MINUTE_MS);
                self.decide(locked, jobs.unwrap_or(1));
            }),
            Step::Jump { minute } => {
                self.set_clock(START_MS + minute * MINUTE_MS);
                self.decide(false, 1);
            }
            Step::Repeat => self.decision.clone().iter().for_each(|command| drop(self.apply(command))),
            Step::Kill => {
                let targets = self.machine.schedules().map(|schedule| Target::Rest(schedule.last_task)).collect();
                self.apply(&Command::Act { action: Action::Kill(9), targets, actor: "ann".into() });
            }
            Step::Restore => {
                let rows = self.store.load().mark_restored();
                self.store.write_rows(&rows);
                self.machine = self.store.load();
            }
        }
        check::check(&self.machine).unwrap();
        check::compare(&self.machine, &self.store.load()).unwrap();
    }
}

impl goldenscript::Runner for Shard {
    type Command = Step;

    fn run(&mut self, step: &Step, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        self.step(step);
        let state = match self.machine.schedule(&key()) {
            Some(Schedule { skipped_periods, missed_periods, error, .. }) => {
                let error = error.as_ref().map_or_else(String::new, |(_, text)| format!("; {text}"));
                format!("skipped {skipped_periods}, missed {missed_periods}{error}")
            }
            None => "removed".into(),
        };
        Ok(format!(
            "at {}: fired {:?}, {state}\n",
            (self.now_ms - START_MS) / MINUTE_MS,
            std::mem::take(&mut self.fired)
        ))
    }
}

#[test]
fn scripts() {
    for name in ["periods", "clocks"] {
        let path = format!("{}/scripts/schedules/{name}.txt", env!("CARGO_MANIFEST_DIR"));
        goldenscript::run(&mut Shard::new(), path).unwrap();
    }
}

#[test]
fn an_owner_cannot_fill_a_shard() {
    let mut shard = Shard::new();
    let mut put = |owner, name: usize| {
        let key = ScheduleKey::new(owner, &name.to_string());
        shard.apply(&schedules::command(key, Change::Put(Definition::default()))) == Reply::Done
    };
    assert!((0..OWNER_SCHEDULES_MAX).all(|name| put("ann", name)));
    assert!(!put("ann", OWNER_SCHEDULES_MAX) && put("ann", 0) && put("an", 0));
}

/// A shard at minute 10, whose task for that period has been refused.
fn failing() -> Shard {
    let mut shard = Shard::new();
    shard.step(&Step::Put { every: 10, overlap: false, skip: false });
    shard.step(&Step::Run { minutes: 10, locked: true, jobs: None });
    assert!(shard.machine.schedule(&key()).unwrap().error.is_some());
    shard
}

#[test]
fn a_period_that_was_due_before_an_outage_does_not_displace_the_latest() {
    let mut shard = failing();
    shard.set_clock(START_MS + 11 * MINUTE_MS);
    // The new leader decides before it has written an entry.
    shard.now_ms = START_MS + 1_003 * MINUTE_MS;
    shard.decide(false, 1);
    shard.step(&Step::Run { minutes: 3, locked: false, jobs: None });
    assert_eq!(shard.fired, [1_000]);
}

#[test]
fn declaring_a_failing_schedule_again_clears_its_error_and_retries_at_once() {
    for (every, fired) in [(10, vec![10]), (20, vec![])] {
        let mut shard = failing();
        shard.step(&Step::Put { every, overlap: false, skip: false });
        shard.decide(false, 1);
        assert_eq!(shard.machine.schedule(&key()).unwrap().error, None);
        assert_eq!(shard.fired, fired);
    }
}

fn steps() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..30u64, prop::bool::weighted(0.2)).prop_map(|(minutes, locked)| Step::Run { minutes, locked, jobs: None }),
        3 => prop_oneof![0..200u64, 1_000..1_100u64].prop_map(|minute| Step::Jump { minute }),
        1 => any::<(bool, bool)>().prop_map(|(overlap, skip)| Step::Put { every: 10, overlap, skip }),
        3 => prop::sample::select(vec![Step::Pause, Step::Resume, Step::Repeat, Step::Kill]),
    ]
}

proptest! {
    #![proptest_config(crate::cases(64))]

    #[test]
    fn whatever_clocks_did_each_period_fires_exactly_once(steps in prop::collection::vec(steps(), 0..30)) {
        let (mut shard, put) = (Shard::new(), Step::Put { every: 10, overlap: true, skip: false });
        shard.step(&put);
        steps.iter().for_each(|step| shard.step(step));
        // The clock is corrected, and then stays right.
        let run = Step::Run { minutes: 200, locked: false, jobs: None };
        [put, Step::Resume, Step::Jump { minute: 0 }, run].iter().for_each(|step| shard.step(step));
        shard.fired.sort_unstable();
        prop_assert!(shard.fired.is_sorted_by(|a, b| a < b), "{:?}", shard.fired);
        prop_assert!((1..=20).all(|n| shard.fired.contains(&(n * 10))), "{:?}", shard.fired);
    }
}
