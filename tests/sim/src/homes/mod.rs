//! Simulates how homes move, apart from Raft. Any call may be lost, repeated or delayed for the rest of the run, and any
//! caller may crash or have an old table. Meanwhile clients with wrong clocks submit, repeat and retry, hours pass, and the
//! cluster is restored from backups that were made at any moment. Each run begins with the tasks of a cluster without homes.
//!
//! The machines and all steps of [`moso_queue::leader::homes`] are real.

mod clients;
mod cluster;

use super::Coverage;
use clients::QUEUE;
use cluster::{Backup, Call, Caller, Cluster, SHARDS};
use moso_proto::homes::{Range, position};
use moso_proto::id::{shard_of_name, shard_of_submission};
use moso_proto::level::LEVEL;
use moso_queue::Fault;
use moso_queue::base::limits::{DAY_MS, HOME_PAGE_POINTS};
use moso_queue::records::command::{Action, Command, JobResult, Outcome, Submit, SubmitJob, Target};
use moso_queue::records::origin::{Origin, UniqueKey};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

const STEPS: usize = 1_500;
/// Few keys and few processes at a time make races likely.
const KEYS: usize = 3;
const PROCESSES_MAX: usize = 6;

type Process = Pin<Box<dyn Future<Output = &'static str>>>;

struct Run {
    rng: SmallRng,
    cluster: Rc<RefCell<Cluster>>,
    processes: Vec<Process>,
    /// Calls that are delivered, or delivered again, much later.
    late: Vec<Call>,
    /// Everything that clients have sent, with `unless_waiting`.
    sent: Vec<(Submit, bool)>,
    backup: Backup,
    cover: Coverage,
}

/// Keys with the same text have the same point, whoever owns them.
fn key(text: usize, owner: &str) -> UniqueKey {
    UniqueKey { key: text.to_string().into(), owner: owner.into(), queue: QUEUE.into(), body_type: "kind".into() }
}

fn contended_keys() -> impl Iterator<Item = UniqueKey> {
    (0..KEYS).map(|text| key(text, "ann")).chain([key(0, "bob")])
}

/// Runs a seed.
///
/// # Errors
/// If an invariant is violated. The message of the panic says which.
pub fn run(seed: u64) -> Result<Coverage, String> {
    std::panic::catch_unwind(|| simulate(seed)).map_err(|_| format!("seed {seed} has failed"))
}

fn simulate(seed: u64) -> Coverage {
    // Some runs have enough keys for several pages.
    let quiet_keys =
        if seed % 1_000 == 1 { KEYS..KEYS + 3 * SHARDS as usize * HOME_PAGE_POINTS / 2 } else { KEYS..KEYS + 4 };
    let cluster = Rc::new(RefCell::new(Cluster::new(seed.is_multiple_of(50))));
    let (processes, late, sent, backup, cover) = Default::default();
    let mut run = Run { rng: SmallRng::seed_from_u64(seed), cluster, processes, late, sent, backup, cover };
    run.submit_before_upgrade(quiet_keys.clone().map(|text| key(text, "quiet")).chain(contended_keys()));
    (0..STEPS).for_each(|_| run.step());
    run.calm_down(quiet_keys.map(|text| key(text, "quiet")));
    run.cover
}

impl Run {
    fn new_submission(&mut self, key: Option<UniqueKey>) -> Submit {
        let now_ms = self.cluster.borrow().now_ms;
        let clock_ms =
            *[now_ms, now_ms, now_ms, now_ms + 600_000, now_ms - 600_000].choose(&mut self.rng).expect("some");
        let submission = (u128::from(clock_ms) << 80 | u128::from(self.rng.random::<u64>()) << 16).to_be_bytes();
        let not_before_ms = if self.rng.random_ratio(1, 5) { now_ms + 365 * DAY_MS } else { 0 };
        let (origin, jobs) = (Origin::new(key, None), vec![SubmitJob::default()]);
        Submit { submission, origin, jobs, not_before_ms, ..Submit::default() }
    }

    fn commit_to_all(&self, command: &Command) {
        (1..=SHARDS).for_each(|shard| drop(self.cluster.borrow_mut().commit(shard, &command.to_bytes())));
    }

    /// Release 0.5 chose a shard by the hash of the key or the ID.
    fn submit_before_upgrade(&mut self, keys: impl Iterator<Item = UniqueKey>) {
        self.commit_to_all(&Command::Level(10));
        for key in keys.map(Some).chain([None, None]) {
            let submit = self.new_submission(key.clone());
            let by_id = shard_of_submission(&submit.submission, SHARDS);
            let shard = key.as_ref().map_or(by_id, |key| shard_of_name(QUEUE, &key.key, SHARDS));
            self.cluster.borrow_mut().commit(shard.0, &Command::Submit(submit.clone().into()).to_bytes());
            if key.is_none_or(|key| &*key.owner != "quiet") {
                self.sent.push((submit, false));
            }
        }
        self.commit_to_all(&Command::Level(LEVEL));
    }

    fn caller(&mut self, is_current: bool) -> Caller {
        let behind = if is_current || self.rng.random_ratio(3, 4) { 0 } else { self.rng.random_range(0..4) };
        let table = (self.cluster.borrow().tables.len() - 1).saturating_sub(behind);
        Caller { cluster: self.cluster.clone(), table: table.into() }
    }

    fn step(&mut self) {
        self.cluster.borrow_mut().now_ms += self.rng.random_range(0..3);
        match self.rng.random_range(0..1_000) {
            0..600 => self.deliver(),
            600..850 if self.processes.len() < PROCESSES_MAX => self.start(),
            850..920 => self.run_job(),
            920..955 => self.move_range(),
            955..975 if !self.late.is_empty() => {
                let call = self.late.swap_remove(self.rng.random_range(0..self.late.len()));
                self.cluster.borrow_mut().deliver(&call, false);
            }
            975..985 if !self.processes.is_empty() => {
                drop(self.processes.swap_remove(self.rng.random_range(0..self.processes.len())))
            }
            985..998 => self.back_up(),
            998.. => {
                for _ in 0..self.rng.random_range(1..20) {
                    self.pass_minutes();
                }
            }
            _ => {}
        }
        self.poll();
        contended_keys().for_each(|key| self.cluster.borrow().check_key(&key));
    }

    fn pass_minutes(&self) {
        self.cluster.borrow_mut().now_ms += 240_000;
        self.commit_to_all(&Command::Prune { below_ms: u64::MAX });
    }

    fn poll(&mut self) {
        self.processes.retain_mut(|process| match process.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => {
                self.cover.count(outcome);
                false
            }
            Poll::Pending => true,
        });
    }

    fn deliver(&mut self) {
        let mut cluster = self.cluster.borrow_mut();
        let Some(at) = (0..cluster.calls.len()).choose(&mut self.rng) else { return };
        let (call, fate) = (cluster.calls.swap_remove(at), self.rng.random_range(0..40));
        if fate >= 2 {
            cluster.deliver(&call, fate >= 3);
        }
        call.response.borrow_mut().get_or_insert(Err(Fault::not_leader(call.shard)));
        self.late.extend((1..8).contains(&fate).then_some(call));
    }

    fn start(&mut self) {
        let (node, shard) = (self.caller(false), self.rng.random_range(1..=SHARDS));
        let ended = self.cluster.borrow().shards[&shard].ended.keys().copied().choose(&mut self.rng);
        let process: Process = match (self.rng.random_range(0..10), ended) {
            (0..3, _) if self.cluster.borrow().tables[node.table.get()].handover.is_some() => {
                Box::pin(clients::hand_over(node))
            }
            (3, _) => Box::pin(clients::release_claims(node, shard)),
            (4..7, Some(task)) => Box::pin(clients::retry(node, shard, task)),
            (7, _) => {
                let recent = &self.sent[self.sent.len().saturating_sub(1 << self.rng.random_range(0..8))..];
                let (submit, unless_waiting) = recent.choose(&mut self.rng).expect("some were sent").clone();
                Box::pin(clients::submit(node, submit, unless_waiting))
            }
            _ => {
                let key = contended_keys().map(Some).chain([None]).choose(&mut self.rng).flatten();
                let (submit, unless_waiting) = (self.new_submission(key), self.rng.random_ratio(1, 4));
                self.sent.push((submit.clone(), unless_waiting));
                Box::pin(clients::submit(node, submit, unless_waiting))
            }
        };
        self.processes.push(process);
        // A retry reads its task when it starts.
        self.poll();
    }

    /// Starts, fails or kills the job of a contended key.
    fn run_job(&mut self) {
        let mut cluster = self.cluster.borrow_mut();
        let Some(holder) = contended_keys().flat_map(|key| cluster.holders(&key)).choose(&mut self.rng) else { return };
        let (shard, seq) = ((holder.task >> 40) as u16, moso_proto::TaskId(holder.task).seq() + 1);
        let job = cluster.shards[&shard].machine.job(seq).expect("a live task has its job");
        let command = match self.rng.random_range(0..3) {
            _ if job.state.is_leased() => {
                let result =
                    JobResult { seq, attempt: job.attempt, outcome: Outcome::FailedForGood, report: None, then: None };
                Command::Results { session: 1, results: vec![result] }
            }
            0 => {
                Command::Lease { session: 1, worker: "w".into(), ttl_ms: 1_000, request: 0, queue: 0, jobs: vec![seq] }
            }
            _ => Command::Act { action: Action::Kill(0), targets: vec![Target::Job(seq)], actor: "ann".into() },
        };
        cluster.commit(shard, &command.to_bytes());
    }

    /// Moves a range that begins and ends at or beside the position of a key.
    fn move_range(&mut self) {
        let mut cluster = self.cluster.borrow_mut();
        let at = position(contended_keys().choose(&mut self.rng).expect("there are some").point());
        let (own, _) = cluster.table().iter().find(|(range, _)| range.contains(at)).expect("the table is complete");
        let first = *[own.first, own.first, at].choose(&mut self.rng).expect("some");
        let last = *[own.last, own.last, at].choose(&mut self.rng).expect("some");
        if let Ok(moved) = cluster.table().moved(Range { first, last }, self.rng.random_range(1..=SHARDS)) {
            assert!(cluster.put(&moved));
        }
    }

    /// Copies one more group, and sometimes restores a complete backup.
    fn back_up(&mut self) {
        let (mut cluster, backup) = (self.cluster.borrow_mut(), &mut self.backup);
        let missing = (0..=SHARDS)
            .filter(|group| if *group == 0 { backup.objects.is_none() } else { !backup.logs.contains_key(group) });
        match missing.choose(&mut self.rng) {
            Some(0) => backup.objects = Some(cluster.meta.encode_records()),
            Some(shard) => drop(backup.logs.insert(shard, cluster.shards[&shard].log.clone())),
            None if self.rng.random() => *backup = Backup::default(),
            None => {
                *cluster = Cluster::restored(std::mem::take(backup), cluster.now_ms + 60_000);
                (self.processes, self.late) = Default::default();
                let has_twins = contended_keys().any(|key| cluster.holders(&key).len() > 1);
                self.cover.count(if has_twins { "restores with a key in two shards" } else { "restores" });
            }
        }
    }

    /// Runs one process without faults.
    fn complete(&mut self, mut process: Process) -> &'static str {
        loop {
            if let Poll::Ready(outcome) = process.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                return outcome;
            }
            let call = self.cluster.borrow_mut().calls.pop();
            call.inspect(|call| self.cluster.borrow_mut().deliver(call, true));
        }
    }

    /// Without faults, the handover ends, every key works, and no claim outlasts its task.
    fn calm_down(&mut self, quiet_keys: impl Iterator<Item = UniqueKey>) {
        self.processes.clear();
        self.cluster.borrow_mut().calls.clear();
        let node = self.caller(true);
        self.complete(Box::pin(clients::hand_over(node)));
        assert_eq!(self.cluster.borrow().table().handover, None);
        for key in quiet_keys.chain(contended_keys()) {
            let is_live = !self.cluster.borrow().holders(&key).is_empty();
            assert!(is_live || &*key.owner != "quiet", "{key:?} is lost");
            let (node, submit) = (self.caller(true), self.new_submission(Some(key)));
            let outcome = self.complete(Box::pin(clients::submit(node, submit, false)));
            assert!(if is_live { outcome.starts_with("duplicates") } else { outcome == "tasks" }, "{outcome}");
        }
        for shard in 1..=SHARDS {
            let jobs = self.cluster.borrow().shards[&shard]
                .machine
                .jobs()
                .from(0)
                .map(|job| (job.seq, job.attempt))
                .collect::<Vec<_>>();
            let fail =
                |&(seq, attempt)| JobResult { seq, attempt, outcome: Outcome::FailedForGood, report: None, then: None };
            let kill = Command::Act {
                action: Action::Kill(0),
                targets: jobs.iter().map(|job| Target::Job(job.0)).collect(),
                actor: "ann".into(),
            };
            for command in [Command::Results { session: 1, results: jobs.iter().map(fail).collect() }, kill] {
                self.cluster.borrow_mut().commit(shard, &command.to_bytes());
            }
        }
        for _ in 0..4 {
            self.pass_minutes();
        }
        for shard in 1..=SHARDS {
            while self.cluster.borrow().shards[&shard].machine.claims() > 0 {
                let node = self.caller(true);
                assert_eq!(self.complete(Box::pin(clients::release_claims(node, shard))), "releases");
            }
            let cluster = self.cluster.borrow();
            let listed: Vec<Range> =
                cluster.table().iter().filter(|(_, home)| *home == shard).map(|(range, _)| range).collect();
            assert_eq!(cluster.shards[&shard].machine.home().map_or(&[][..], |home| &home.ranges), listed);
        }
    }
}
