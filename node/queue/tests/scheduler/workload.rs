//! Describes tasks and workers.

use moso_proto::v1::Resources;
use moso_queue::ClassKey;
use moso_queue::dispatch::choice::{Capacity, WideJob};
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::dispatch::query::LeaseQuery;
use moso_queue::dispatch::usage::InUse;

#[derive(Clone, Debug)]
pub struct TaskSpec {
    /// The cluster fills in the numbers of the queue and the share.
    pub class: ClassKey,
    pub queue: &'static str,
    pub share: &'static str,
    pub priority: i32,
    pub jobs: u32,
    pub is_array: bool,
    pub max_running: u32,
    /// The average run time of a job.
    pub run_ms: u64,
}

pub fn task(owner: &str, jobs: u32) -> TaskSpec {
    let class = ClassKey { owner: owner.into(), cores: 1, ..ClassKey::default() };
    TaskSpec { class, queue: "Q", share: "", priority: 0, jobs, is_array: true, max_running: 0, run_ms: 20_000 }
}

impl TaskSpec {
    /// Its jobs run for longer than any scenario.
    pub fn long(self) -> Self {
        TaskSpec { run_ms: 86_400_000, ..self }
    }

    pub fn cores(mut self, cores: u32) -> Self {
        self.class.cores = cores;
        self
    }

    pub fn tag(mut self, tag: &str) -> Self {
        self.class.tags.push(tag.into());
        self
    }
}

#[derive(Clone)]
pub struct Worker {
    pub queue: &'static str,
    pub cores: u32,
    pub gpus: u32,
    /// 0: not limited.
    pub memory_mib: u32,
    /// A pilot runs one job of any size at a time.
    pub is_pilot: bool,
    /// When it asks next. The first time is its arrival.
    pub asks_ms: u64,
    /// Its last request has got nothing, so its credit stands.
    pub waits: bool,
    pub used: InUse,
    pub used_mib: u32,
    pub wide: Option<WideJob>,
}

pub fn worker(cores: u32) -> Worker {
    Worker {
        queue: "Q",
        cores,
        gpus: 0,
        memory_mib: 0,
        is_pilot: false,
        asks_ms: 0,
        waits: false,
        used: InUse::default(),
        used_mib: 0,
        wide: None,
    }
}

pub fn pilot() -> Worker {
    Worker { is_pilot: true, ..worker(8) }
}

impl Worker {
    pub fn is_full(&self) -> bool {
        self.used.cores >= if self.is_pilot { 1 } else { self.cores.into() }
    }

    pub fn request(&self, number: usize, queue: u32) -> (LeaseQuery, Option<Capacity>) {
        let resources = |cores, memory_mib| Resources { cores, memory_mib, disk_mib: 0 };
        let memory_mib = if self.memory_mib == 0 { 0 } else { (self.memory_mib - self.used_mib).max(1) };
        let gpus = |count: u32| (count > 0).then(|| ("gpu".to_owned(), count)).into_iter().collect();
        let (cores, counts) = (self.cores - self.used.cores as u32, gpus(self.gpus - self.used.gpus as u32));
        let query = LeaseQuery {
            queue,
            max: if self.is_pilot { 1 } else { cores },
            session: number as u64 + 1,
            machine: number.to_string().into(),
            offer: WorkerOffer {
                cores,
                memory_mib,
                counts,
                capacity_counts: gpus(self.gpus),
                ..WorkerOffer::default()
            },
            total: resources(cores, memory_mib),
            ..LeaseQuery::default()
        };
        let machine = resources(self.cores, self.memory_mib);
        (query, (!self.is_pilot).then(|| Capacity { machine, ..Capacity::default() }))
    }
}
