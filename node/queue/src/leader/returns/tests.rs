use super::*;
use crate::dispatch::Place;
use crate::dispatch::facts::Facts;
use crate::dispatch::pick::{LeaseFilter, Preferences};
use crate::dispatch::preference::Better;
use crate::dispatch::query::{LeaseQuery, Selection, Turn};
use crate::leader::ready_jobs::ReadyJobs;
use crate::records::command::{Command, EntryBuilder, JobResult, Outcome, Submit};
use crate::{ClassKey, Effects};
use moso_proto::{JobState, ShardId, level};

struct Indifferent;

impl Preferences for Indifferent {
    fn better_place(&self, _: &ClassKey, _: &Place) -> Option<Better> {
        None
    }

    fn is_suspect(&self, _: &Place) -> bool {
        false
    }
}

struct Shard {
    machine: Machine,
    returns: Returns,
    facts: Facts,
    now_ms: u64,
}

impl Shard {
    fn new() -> Shard {
        let facts = Facts { meta: crate::meta::example::view(1, &[("queue", "Q", "{}")]).into(), ..Facts::default() };
        let mut shard = Shard { machine: Machine::new(ShardId(1)), returns: Returns::default(), facts, now_ms: 1 };
        shard.apply(&Command::Level(level::LEVEL));
        shard
    }

    fn apply(&mut self, command: &Command) {
        let mut entry = EntryBuilder::default();
        entry.push_command(command);
        self.machine.apply(entry.finish(self.now_ms), &mut Effects::default(), &mut Vec::new()).unwrap();
    }

    /// All tasks have the same class. Returns the number of the first job.
    fn submit(&mut self, array: u32) -> u64 {
        let (task, queue) = (self.machine.next_seq(), self.facts.meta.queue("Q").unwrap().id);
        let (class, submission) = (ClassKey { queue, ..ClassKey::default() }, u128::from(task).to_be_bytes());
        self.now_ms += 1;
        self.apply(&Command::Submit(Submit { submission, class, array, ..Submit::default() }.into()));
        task + 1
    }

    fn lease(&mut self, session: u64, seq: u64) -> Job {
        let (worker, jobs) = ("w".into(), vec![seq]);
        self.apply(&Command::Lease { session, worker, ttl_ms: 3_600_000, request: 0, queue: 0, jobs });
        self.machine.job(seq).filter(|job| job.state.is_leased()).unwrap().clone()
    }

    fn give_back(&mut self, session: u64, seq: u64) {
        let job = self.lease(session, seq);
        self.returns.returned(&self.machine, &job, self.now_ms);
        let result = JobResult { seq, attempt: job.attempt, outcome: Outcome::NotStarted, report: None, then: None };
        self.apply(&Command::Results { session, results: vec![result] });
    }

    fn pick(&self, session: u64, selection: Selection) -> Vec<u64> {
        let queue = self.facts.meta.queue("Q").unwrap().id;
        let query = LeaseQuery { queue, max: 100, session, selection, ..LeaseQuery::default() };
        let (mut filter, _) = LeaseFilter::new(query, &self.facts.meta, self.now_ms).unwrap();
        filter.withheld = self.returns.withheld(1, session, self.now_ms);
        let (picked, _) = filter.pick(ReadyJobs::new(&self.machine).index(), &self.facts, &Indifferent);
        picked.iter().map(|job| job.seq).collect()
    }

    /// Returns a job, and waits for the end of the pause. The result is for how long only others could take the job.
    fn pause_ms(&mut self, session: u64, seq: u64) -> u64 {
        self.give_back(session, seq);
        let job = self.machine.job(seq).unwrap();
        let (is_waiting, ready_ms) = (job.state != JobState::Activated, job.ready_ms.max(self.now_ms));
        while self.returns.withheld(1, session, self.now_ms).contains(seq) {
            self.now_ms += 500;
        }
        if is_waiting {
            self.apply(&Command::Wake { jobs: vec![seq] });
        }
        self.now_ms - ready_ms
    }
}

#[test]
fn only_that_task_is_withheld_and_only_from_that_worker() {
    for jobs in [1, 9] {
        let mut shard = Shard::new();
        let (broken, healthy) = (shard.submit(jobs), shard.submit(1));
        shard.give_back(7, broken);
        assert_eq!(shard.pick(7, Selection::default()), [healthy]);
        assert_eq!(shard.pick(8, Selection::default()).len() as u32, jobs + 1);
    }
}

#[test]
fn the_turn_of_a_withheld_task_goes_to_the_next_one() {
    let mut shard = Shard::new();
    // Its second job keeps the time of its submission.
    let broken = shard.submit(2);
    shard.give_back(7, broken);
    let (class, until_ms) = (shard.machine.job(broken).unwrap().class.0, shard.now_ms);
    let healthy = shard.submit(1);
    let turns = vec![Turn { class, priority: 0, jobs: 1, until_ms, horizon_ms: 0 }];
    assert_eq!(shard.pick(7, Selection { turns, ..Selection::default() }), [healthy]);
}

#[test]
fn the_pause_begins_when_the_job_is_ready_again() {
    let mut shard = Shard::new();
    let job = shard.submit(1);
    let pauses = [(); 10].map(|()| shard.pause_ms(7, job));
    assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000, 30_000, 30_000]);
    shard.now_ms += KEEP_MS;
    shard.returns.tidy(shard.now_ms);
    assert!(shard.returns.is_empty());
}

#[test]
fn the_pause_is_long_while_the_task_runs_and_ends_when_the_worker_has_run_a_job() {
    let mut shard = Shard::new();
    let job = shard.submit(2);
    let other = shard.lease(7, job + 1);
    shard.apply(&Command::Phase { jobs: vec![(other.seq, other.attempt, 2)] });
    assert_eq!((0..12).map(|_| shard.pause_ms(7, job)).last(), Some(PROVEN_PAUSE_MS_MAX));
    shard.give_back(7, job);
    shard.returns.ran(&shard.machine, &other);
    assert!(shard.returns.withheld(1, 7, shard.now_ms).is_empty());
}
