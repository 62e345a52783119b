//! Nodes, workers and the passing of time.

use crate::reports::Reports;
use crate::shard::{self, Shard};
use crate::workload::{TaskSpec, Worker};
use moso_queue::dispatch::Place;
use moso_queue::dispatch::askers::{Asker, Askers};
use moso_queue::dispatch::choice::{Dice, Ledger, Search};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::pick::{NewJobs, Preferences, Recipient};
use moso_queue::dispatch::preference::{Better, Places};
use moso_queue::dispatch::query::{Findings, LeaseQuery, Part};
use moso_queue::dispatch::share::ShareOrder;
use moso_queue::dispatch::usage::{InUse, Usage};
use moso_queue::leader::leases::usage;
use moso_queue::meta::example::view;
use moso_queue::records::command::{Action, JobResult, Outcome, Submit, SubmitJob, Target};
use moso_queue::{ClassKey, Command, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Nodes send hints at this interval. The usage is summed up in every second tick, and arrives in the next one.
pub const TICK_MS: u64 = 100;
/// A worker that has got nothing asks again after this time, unless one of its jobs ends first.
const IDLE_MS: u64 = 1_000;

/// A setting under which no lease goes by age.
pub const STRICT_PRIORITY: (&str, &str, &str) = ("setting", "sloppy_dispatch_percent", r#"{"value":0}"#);

struct Node {
    ledgers: BTreeMap<u32, Ledger>,
    /// By shard.
    hints: Vec<Arc<Vec<QueueHint>>>,
}

/// An attempt of a job.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Positions in [`Cluster::tasks`] and [`Cluster::workers`].
    pub task: usize,
    pub worker: usize,
    pub started_ms: u64,
    pub ends_ms: u64,
    shard: usize,
    lease: (u64, u32),
}

pub struct Cluster {
    pub facts: Facts,
    pub dice: Dice,
    pub shards: Vec<Shard>,
    pub workers: Vec<Worker>,
    pub tasks: Vec<TaskSpec>,
    /// All attempts in the order of their start, and those that have not ended.
    pub runs: Vec<Run>,
    pub running: Vec<Run>,
    /// The percentage of first attempts that fail.
    pub failing_percent: u64,
    /// Jobs take exactly their run time, so those that start together end together.
    pub is_in_lockstep: bool,
    /// The percentage of the requests to shards that are lost with the credit in them, and of the replies to the others.
    pub lost_percent: u64,
    /// Lost replies with leases, to a step that asked several shards.
    pub lost_of_several: usize,
    /// The worker, shard and attempt of the leases in lost replies. They return to their shards in the next tick.
    unsettled: Vec<(usize, usize, (u64, u32))>,
    /// The number of submissions that were leased in their own entry.
    pub leased_at_once: usize,
    /// The number of replies with jobs that workers have got.
    pub replies: usize,
    /// How many shards the requests have asked: in total, and the most for one that got jobs.
    pub asked: usize,
    pub asked_max: usize,
    /// `None`: all nodes receive every report.
    pub reports: Option<Reports>,
    nodes: Vec<Node>,
    askers: Askers,
    usage_sent: Option<Usage>,
    /// Positions in `tasks`, by shard and number.
    numbers: BTreeMap<(usize, u64), usize>,
}

struct Known<'a>(&'a Facts, &'a Askers);

impl Preferences for Known<'_> {
    fn better_place(&self, class: &ClassKey, here: &Place) -> Option<Better> {
        let Known(Facts { meta, wall_ms, mono_ms, .. }, askers) = *self;
        Places { meta, askers, mark: &|_| None, grade: &|_, _| 0, wall_ms: *wall_ms, mono_ms: *mono_ms }
            .better(class, here)
    }

    fn is_suspect(&self, _: &Place) -> bool {
        false
    }
}

impl Cluster {
    /// A cluster with the queue `Q`, these objects, and otherwise the default settings.
    pub fn new(seed: u64, nodes: u32, shards: usize, objects: &[(&str, &str, &str)]) -> Self {
        let (meta, now_ms) = (Arc::new(view(nodes, &[&[("queue", "Q", "{}")], objects].concat())), 1_800_000_000_000);
        let order = Arc::new(ShareOrder::at(&meta, &Usage::default()));
        Cluster {
            facts: Facts { meta, order, wall_ms: now_ms, mono_ms: now_ms, ..Facts::default() },
            dice: Dice(seed),
            shards: (0..shards).map(|index| Shard::new(index, now_ms)).collect(),
            workers: Vec::new(),
            tasks: Vec::new(),
            runs: Vec::new(),
            running: Vec::new(),
            failing_percent: 0,
            is_in_lockstep: false,
            lost_percent: 0,
            lost_of_several: 0,
            unsettled: Vec::new(),
            leased_at_once: 0,
            replies: 0,
            asked: 0,
            asked_max: 0,
            reports: None,
            nodes: (0..nodes).map(|_| Node { ledgers: BTreeMap::new(), hints: vec![Arc::default(); shards] }).collect(),
            askers: Askers::default(),
            usage_sent: None,
            numbers: BTreeMap::new(),
        }
    }

    /// Submits a task to a random shard.
    pub fn submit(&mut self, mut spec: TaskSpec) {
        spec.class.queue = self.facts.meta.queue(spec.queue).unwrap().id;
        spec.class.share = self.facts.meta.share(spec.share).unwrap().id;
        let submit = Submit {
            submission: (u128::from(self.facts.wall_ms) << 80 | self.tasks.len() as u128).to_be_bytes(),
            class: spec.class.clone(),
            priority: spec.priority,
            array: if spec.is_array { spec.jobs } else { 0 },
            jobs: vec![SubmitJob::default(); if spec.is_array { 0 } else { spec.jobs as usize }],
            max_running: spec.max_running,
            ..Submit::default()
        };
        let at = self.dice.below(self.shards.len() as u64) as usize;
        let (task, taker) = (self.shards[at].machine.next_seq(), self.taker(at, &submit));
        let (jobs, submit) = ((task + 1..).take(submit.jobs.len()).collect(), Command::Submit(Box::new(submit)));
        self.numbers.insert((at, task), self.tasks.len());
        self.tasks.push(spec);
        let Some((worker, Recipient { session, ttl_ms, queue, .. })) = taker else {
            self.shards[at].apply(&submit, self.facts.wall_ms);
            return;
        };
        let lease = Command::Lease { session, worker: "w".into(), ttl_ms, request: 0, queue, jobs };
        let reply = self.shards[at].apply_together(&[&submit, &lease], self.facts.wall_ms);
        let Reply::Leased(leases) = reply else { panic!("the lease has failed") };
        self.start(worker, at, &leases);
        self.workers[worker].asks_ms = self.facts.wall_ms;
        self.leased_at_once += 1;
    }

    /// The worker at a shard's node whose credit is parked, and takes all jobs of a submission.
    fn taker(&self, shard: usize, submit: &Submit) -> Option<(usize, Recipient)> {
        let (Facts { meta, wall_ms, .. }, node) = (&self.facts, self.node_of(shard));
        let jobs = NewJobs::of(submit, self.shards[shard].ready.index(), *wall_ms)?;
        let has_work = |source: u32| {
            self.shards.iter().enumerate().any(|(at, shard)| match self.node_of(at) == node {
                true => !shard.ready.index().is_empty(source),
                false => self.nodes[node].hints[at].iter().any(|hint| hint.queue == source && hint.ready > 0),
            })
        };
        let mut waiting = self.workers.iter().enumerate().filter(|(at, one)| one.waits && self.node_of(*at) == node);
        waiting.find_map(|(at, one)| {
            let query = one.request(at, meta.queue(one.queue).unwrap().id).0;
            let (filter, to) = jobs.offer_to(query, meta, &Known(&self.facts, &self.askers), *wall_ms)?;
            (!filter.sources.into_iter().any(has_work)).then_some((at, to))
        })
    }

    /// The shard of a task, and its number there.
    pub fn locate(&self, task: usize) -> (usize, u64) {
        *self.numbers.iter().find(|(_, position)| **position == task).unwrap().0
    }

    /// Applies an action to all live jobs of a task.
    pub fn act(&mut self, task: usize, action: Action) {
        let (shard, seq) = self.locate(task);
        let jobs = self.shards[shard].machine.jobs().from(seq).take_while(|job| job.task == seq);
        let targets = jobs.map(|job| Target::Job(job.seq)).chain([Target::Rest(seq)]).collect();
        self.shards[shard].apply(&Command::Act { action, targets, actor: "op".into() }, self.facts.wall_ms);
    }

    pub fn started_of(&self, task: usize) -> usize {
        self.runs.iter().filter(|run| run.task == task).count()
    }

    pub fn running_of(&self, task: usize) -> usize {
        self.running.iter().filter(|run| run.task == task).count()
    }

    /// Lets time pass in a cluster that has no workers yet.
    pub fn skip(&mut self, ms: u64) {
        self.facts.wall_ms += ms;
        self.facts.mono_ms += ms;
    }

    pub fn run(&mut self, seconds: u64) {
        (0..seconds * 1_000 / TICK_MS).for_each(|_| self.tick());
    }

    pub fn tick(&mut self) {
        self.skip(TICK_MS);
        self.exchange_hints();
        self.end_jobs();
        while self.answer_requests() {}
    }

    fn exchange_hints(&mut self) {
        if let Some(usage) = self.usage_sent.take() {
            self.facts.order = Arc::new(ShareOrder::at(&self.facts.meta, &usage));
            self.facts.usage = Arc::new(usage);
        } else {
            let sum = self.usage_sent.insert(Usage::default());
            self.shards.iter().for_each(|shard| sum.add(&usage(&shard.machine, &self.facts.meta)));
        }
        let count = self.nodes.len();
        for (at, shard) in self.shards.iter_mut().enumerate().filter(|(_, shard)| shard.has_changed) {
            shard.has_changed = false;
            shard.ready.tidy(&shard.machine);
            let hints = Arc::new(shard.hints(shard.ready.index().queues(), &self.facts));
            match self.reports {
                Some(_) => self.nodes[at % count].hints[at] = hints,
                None => self.nodes.iter_mut().for_each(|node| node.hints[at] = hints.clone()),
            }
        }
        let Some(reports) = &mut self.reports else { return };
        reports.exchange(&self.shards, &self.facts);
        for &(from, to) in &reports.sent {
            for at in (from..self.shards.len()).step_by(count) {
                self.nodes[to].hints[at] = Arc::clone(&self.nodes[from].hints[at]);
            }
        }
    }

    fn end_jobs(&mut self) {
        let now_ms = self.facts.wall_ms;
        for (worker, shard, (seq, attempt)) in self.unsettled.drain(..) {
            let results = vec![JobResult { seq, attempt, outcome: Outcome::Released, report: None, then: None }];
            self.shards[shard].apply(&Command::Results { session: worker as u64 + 1, results }, now_ms);
        }
        for run in self.running.extract_if(.., |run| run.ends_ms <= now_ms) {
            let (seq, attempt) = run.lease;
            let fails = attempt == 1 && self.dice.below(100) < self.failing_percent;
            let outcome = if fails { Outcome::Failed } else { Outcome::Finished };
            let results = vec![JobResult { seq, attempt, outcome, report: None, then: None }];
            self.shards[run.shard].apply(&Command::Results { session: run.worker as u64 + 1, results }, now_ms);
            let (worker, freed) = (&mut self.workers[run.worker], InUse::of(&self.tasks[run.task].class, 1));
            worker.used.cores -= freed.cores;
            worker.used.gpus -= freed.gpus;
            worker.used_mib -= self.tasks[run.task].class.memory_mib;
            worker.asks_ms = now_ms;
        }
    }

    /// Answers one request of each worker that wants jobs. The requests run concurrently: all choose a shard before any
    /// gets its answer. Returns whether there were any.
    fn answer_requests(&mut self) -> bool {
        let facts = self.facts.clone();
        let asking = self.workers.iter().enumerate().filter(|(_, one)| one.asks_ms <= facts.wall_ms && !one.is_full());
        let requests: Vec<_> =
            asking.map(|(at, one)| (at, one.request(at, facts.meta.queue(one.queue).unwrap().id))).collect();
        let known_to =
            |worker: usize| self.reports.as_ref().map(|reports| reports.known_at(self.node_of(worker), &facts));
        let known: Vec<Option<Facts>> = requests.iter().map(|(worker, _)| known_to(*worker)).collect();
        let mut open = Vec::new();
        for ((worker, (query, capacity)), known) in requests.iter().zip(&known) {
            let facts = known.as_ref().unwrap_or(&facts);
            let mut search = Search::new(
                query.clone().into(),
                capacity.as_ref(),
                facts.clone().into(),
                Dice(self.dice.below(u64::MAX) ^ 1),
            );
            self.begin(*worker, query, &mut search);
            open.push((*worker, query, search));
        }
        for step in 1.. {
            let next =
                |(worker, query, search): &mut (usize, &LeaseQuery, Search)| search.next(self.ledger(*worker, query));
            let chosen: Vec<_> = open.iter_mut().map(next).collect();
            for ((worker, query, mut search), chosen) in std::mem::take(&mut open).into_iter().zip(chosen) {
                let before = self.runs.len();
                match chosen.map(|parts| self.ask_all(worker, query, parts, &mut search)) {
                    Some(false) => {
                        open.push((worker, query, search));
                        continue;
                    }
                    Some(true) => self.asked_max = self.asked_max.max(step),
                    None => {
                        (self.workers[worker].asks_ms, self.workers[worker].waits) = (facts.wall_ms + IDLE_MS, true)
                    }
                }
                let needs: Vec<_> = self.runs[before..].iter().map(|run| self.tasks[run.task].class.needs()).collect();
                let mut wide = self.workers[worker].wide;
                search.end(needs.into_iter(), &mut wide, self.ledger(worker, query));
                self.workers[worker].wide = wide;
            }
            if open.is_empty() {
                break;
            }
        }
        !requests.is_empty()
    }

    /// Workers and the leaders of shards are spread evenly over the nodes.
    fn node_of(&self, worker_or_shard: usize) -> usize {
        worker_or_shard % self.nodes.len()
    }

    fn ledger(&mut self, worker: usize, query: &LeaseQuery) -> &mut Ledger {
        let node = self.node_of(worker);
        self.nodes[node].ledgers.entry(query.queue).or_default()
    }

    fn begin(&mut self, worker: usize, query: &LeaseQuery, search: &mut Search) {
        let idle = Worker { used: InUse::default(), used_mib: 0, ..self.workers[worker].clone() };
        let idle = idle.request(worker, query.queue).0;
        self.askers
            .note(query.queue, Asker { machine: idle.machine, offer: idle.offer, at_ms: self.facts.mono_ms, from: 0 });
        let (node, sources) = (self.node_of(worker), self.facts.meta.sources(query.queue, self.facts.wall_ms));
        for (at, shard) in self.shards.iter().enumerate() {
            let is_local = self.node_of(at) == node;
            let fresh = (is_local && shard.has_changed).then(|| shard.hints(sources.iter().copied(), &self.facts));
            let hints = fresh.as_ref().unwrap_or(&self.nodes[node].hints[at]).iter();
            hints.filter(|hint| sources.contains(&hint.queue)).for_each(|hint| search.add(at as u16, is_local, hint));
        }
        if let Some(wide) = self.workers[worker].wide {
            search.resume(wide, self.ledger(worker, query));
        }
    }

    /// Asks the shards of one step. Returns whether the worker has got any jobs.
    fn ask_all(&mut self, worker: usize, query: &LeaseQuery, parts: Vec<Part>, search: &mut Search) -> bool {
        let before = self.runs.len();
        let (leased, findings): (Vec<u32>, Vec<Findings>) =
            parts.into_iter().map(|part| self.ask(worker, query, part)).unzip();
        let mut reply = self.runs.split_off(before);
        search.sort_by_rank(&mut reply, &leased);
        self.runs.append(&mut reply);
        search.answered(&leased, &findings, self.ledger(worker, query));
        let jobs: u32 = leased.iter().sum();
        assert!(jobs <= query.max, "worker {worker} has got more jobs than it asked for");
        self.replies += usize::from(jobs > 0);
        jobs > 0
    }

    /// Asks a shard, starts the jobs that it leases, and returns their number.
    fn ask(&mut self, worker: usize, query: &LeaseQuery, part: Part) -> (u32, Findings) {
        let (shard, is_one_of_several) = (usize::from(part.shard), part.selection.other_shards > 0);
        if self.loses_message() {
            return Default::default();
        }
        let known = Known(&self.facts, &self.askers);
        let (leases, findings) = shard::lease(&mut self.shards, shard, part.into_query(query), &self.facts, &known);
        if self.loses_message() {
            self.lost_of_several += usize::from(is_one_of_several && !leases.is_empty());
            self.unsettled.extend(leases.into_iter().map(|lease| (worker, shard, lease)));
            return Default::default();
        }
        let (node, left) = (self.node_of(worker), findings.left.clone().unwrap());
        let hints = Arc::make_mut(&mut self.nodes[node].hints[shard]);
        hints.retain(|old| left.iter().all(|new| new.queue != old.queue));
        hints.extend(left);
        self.asked += 1;
        self.start(worker, shard, &leases);
        (leases.len() as u32, findings)
    }

    fn start(&mut self, worker: usize, shard: usize, leases: &[(u64, u32)]) {
        let started_ms = self.facts.wall_ms;
        for &lease in leases {
            self.workers[worker].waits = false;
            let task = self.numbers[&(shard, self.shards[shard].machine.job(lease.0).unwrap().task)];
            let (run_ms, taken) = (self.tasks[task].run_ms, InUse::of(&self.tasks[task].class, 1));
            let ends_ms = started_ms + if self.is_in_lockstep { run_ms } else { run_ms / 2 + self.dice.below(run_ms) };
            self.runs.push(Run { task, worker, started_ms, ends_ms, shard, lease });
            self.running.extend(self.runs.last());
            self.workers[worker].used_mib += self.tasks[task].class.memory_mib;
            let Worker { used, cores, gpus, .. } = &mut self.workers[worker];
            (used.cores, used.gpus) = (used.cores + taken.cores, used.gpus + taken.gpus);
            assert!(used.cores <= (*cores).into() && used.gpus <= (*gpus).into(), "worker {worker} is overloaded");
        }
    }

    fn loses_message(&mut self) -> bool {
        self.lost_percent > 0 && self.dice.below(100) < self.lost_percent
    }

    /// Runs for some time, and returns the average cores in use by each of these users.
    pub fn measure<const N: usize>(&mut self, seconds: u64, users: [&str; N]) -> [f64; N] {
        let (ticks, mut cores) = (seconds * 1_000 / TICK_MS, [0.0; N]);
        for _ in 0..ticks {
            self.tick();
            for (sum, user) in cores.iter_mut().zip(users) {
                *sum += self.facts.usage.of(user).cores as f64 / ticks as f64;
            }
        }
        cores
    }
}
