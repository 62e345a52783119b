//! Runs the golden scripts in `scripts/`. After each command, all invariants are checked, and a machine loaded from the
//! stored records must equal the current one.
//!
//! `UPDATE_GOLDENFILES=1 cargo nextest run --release -p moso-queue scripts` rewrites the expected output. Read the
//! difference before you commit it.

use crate::language::{Command, Fields, submission};
use crate::phrases::Context;
use crate::store::{SHARD, Store};
use crate::{print, print_rows};
use moso_proto::level::LEVEL;
use moso_queue::machine::check;
use moso_queue::records::command::{self, EntryBuilder, Extend, JobResult, Outcome, Reply, Submit, Target};
use moso_queue::{Effects, Machine};
use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

/// Start of the scripts' clock. Not 0, which means "never" in records.
pub const START_MS: u64 = 1_000_000_000;

pub struct Shard {
    machine: Machine,
    store: Store,
    now_ms: u64,
    submissions: u64,
    brief: bool,
    delays: bool,
    delayed: Option<command::Command>,
}

impl Shard {
    /// An empty shard whose leader has logged this level.
    pub fn at(level: u32) -> Self {
        let (machine, store) = (Machine::new(SHARD), Store::default());
        let mut shard =
            Shard { machine, store, now_ms: START_MS, submissions: 0, brief: false, delays: false, delayed: None };
        shard.apply(&command::Command::Level(level)).unwrap();
        shard
    }

    fn apply(&mut self, command: &command::Command) -> Result<(Reply, Effects), Box<dyn Error>> {
        let mut entry = EntryBuilder::default();
        entry.push_command(command);
        let (mut effects, mut replies) = (Effects::default(), Vec::new());
        self.machine.apply(entry.finish(self.now_ms), &mut effects, &mut replies)?;
        self.store.write(&self.machine, &effects);
        Ok((replies.remove(0), effects))
    }

    /// Applies or delays a command, and prints the outcome.
    fn propose(&mut self, command: command::Command) -> Result<String, Box<dyn Error>> {
        if std::mem::take(&mut self.delays) {
            self.delayed = Some(command);
            return Ok(String::new());
        }
        let (reply, effects) = self.apply(&command)?;
        Ok(print::reply(&reply)
            + &match self.brief {
                true => print_rows::workflows(&self.machine, &self.store),
                false => print::effects(&self.machine, &effects),
            })
    }

    fn run_jobs(&mut self, outcome: &str, jobs: &[u64]) -> Result<String, Box<dyn Error>> {
        let (session, worker, jobs) = (7, "w7".into(), jobs.to_vec());
        let lease = command::Command::Lease { session, worker, ttl_ms: 60_000, request: 1, queue: 0, jobs };
        let (Reply::Leased(leased), _) = self.apply(&lease)? else { return Err("no lease".into()) };
        let outcome = if outcome == "finished" { Outcome::Finished } else { Outcome::FailedForGood };
        let results =
            leased.iter().map(|&(seq, attempt)| JobResult { seq, attempt, outcome, report: None, then: None });
        match leased.is_empty() {
            true => Ok(print::reply(&Reply::Leased(leased))),
            false => self.propose(command::Command::Results { session, results: results.collect() }),
        }
    }

    fn retry(&mut self, task: u64, jobs: &[u64], attempts: u32, round: Option<u64>) -> Result<String, Box<dyn Error>> {
        let mut archived = self.store.archived(&self.machine, task).ok_or("no such task")?;
        archived.round = round.unwrap_or(archived.round);
        let chosen = archived.choose(&BTreeSet::new(), |job| jobs.is_empty() || jobs.contains(&job.job.seq));
        let body = |seq| Ok::<_, Box<dyn Error>>(self.store.bodies.get(&seq).cloned());
        let (retry, _, gone) = archived.command(&chosen.jobs, attempts, "ann", body)?;
        assert!(gone.is_empty(), "bodies of {gone:?} are gone");
        let blocked = match chosen.blocked.len() {
            0 => String::new(),
            count => format!("{count} blocked\n"),
        };
        Ok(blocked + &self.propose(command::Command::Retry(Box::new(retry)))?)
    }

    fn verify(&self) -> Result<(), Box<dyn Error>> {
        check::check(&self.machine)?;
        self.store.check_bodies(&self.machine);
        let loaded = self.store.load();
        check::check(&loaded)?;
        check::compare(&self.machine, &loaded)?;
        if loaded.digest() != self.machine.digest() {
            return Err("a machine loaded from the records has another digest".into());
        }
        Ok(())
    }

    /// Submits and kills many single jobs, to exceed the number of remembered submissions.
    fn flood(&mut self, count: u64) -> Result<String, Box<dyn Error>> {
        for _ in 0..count {
            self.submissions += 1;
            let submit =
                Submit { submission: submission(self.now_ms, self.submissions), array: 1, ..Submit::default() };
            let (reply, _) = self.apply(&command::Command::Submit(Box::new(submit)))?;
            let Reply::Submitted { task, .. } = reply else { return Err(format!("{reply:?}").into()) };
            self.apply(&command::Command::Act {
                action: command::Action::Kill(9),
                targets: vec![Target::Rest(task)],
                actor: "flood".into(),
            })?;
        }
        Ok(format!("{count} submissions\n{}", print::window(&self.machine)))
    }
}

impl goldenscript::Runner for Shard {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &goldenscript::Context) -> Result<String, Box<dyn Error>> {
        let out = match command {
            Command::At { time } => {
                self.now_ms = time.0;
                String::new()
            }
            Command::Until { time } => {
                while self.now_ms < time.0 {
                    self.now_ms = time.0.min(self.now_ms + moso_queue::base::limits::JUMP_MS);
                    self.apply(&command::Command::Level(self.machine.level()))?;
                }
                String::new()
            }
            Command::Level { level } => {
                *self = Shard::at(*level);
                String::new()
            }
            Command::Show => print::show(&self.machine),
            Command::Flood { count } => self.flood(*count)?,
            Command::Rerun { task, jobs, attempts, round } => self.retry(*task, jobs, attempts.unwrap_or(3), *round)?,
            Command::Extend { task, jobs, from, number } => {
                self.submissions += 1;
                let submission = submission(self.now_ms, number.unwrap_or(self.submissions));
                let extend =
                    Extend { submission, from: *from, jobs: *jobs, ..self.store.extension(&self.machine, *task) };
                self.propose(command::Command::Extend(Box::new(extend)))?
            }
            Command::Task { verb, task, fields } => {
                self.submissions += 1;
                let Shard { machine, store, now_ms, submissions, .. } = self;
                let context = Context { machine, store, now_ms: *now_ms, number: *submissions };
                let command = context.build(verb, *task, Fields(fields.clone()))?;
                self.propose(command)?
            }
            Command::Run { outcome, jobs } => self.run_jobs(outcome, jobs)?,
            Command::Rows => print_rows::all(&self.store),
            Command::Brief => {
                self.brief = true;
                String::new()
            }
            Command::Delay => {
                self.delays = true;
                String::new()
            }
            Command::Deliver => {
                let command = self.delayed.take().ok_or("no command is delayed")?;
                self.propose(command)?
            }
            Command::Restore => {
                let rows = self.store.load().mark_restored();
                self.store.write_rows(&rows);
                self.machine = self.store.load();
                String::new()
            }
            command => {
                self.submissions += 1;
                let command = command.build(&self.machine, self.now_ms, self.submissions)?;
                self.propose(command)?
            }
        };
        self.verify().map_err(|error| format!("{error}\nafter:\n{out}"))?;
        Ok(out)
    }
}

/// The scripts in a folder of this package.
pub fn paths(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut paths: Vec<_> = std::fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|e| e == "txt"));
    paths.sort();
    assert!(!paths.is_empty(), "no scripts in {}", folder.display());
    paths
}

#[test]
fn scripts() {
    for path in paths("scripts") {
        println!("{}", path.display());
        goldenscript::run(&mut Shard::at(LEVEL), &path).unwrap();
    }
}
