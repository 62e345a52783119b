//! Counts a shard's jobs by their stage. This reads only counters, so it costs the same however many jobs there are.

use super::Filter;
use crate::dispatch::usage;
use crate::records::class::ClassId;
use crate::records::failure::{self, Subject};
use crate::{ClassKey, Machine};
use moso_proto::{JobStage, JobState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fields to group by.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct By {
    pub queue: bool,
    pub share: bool,
    pub owner: bool,
    pub kind: bool,
}

/// What the jobs of a row have in common. Fields that are not grouped by are 0 or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Group {
    pub queue: u32,
    pub share: u32,
    pub owner: Arc<str>,
    pub kind: Arc<str>,
}

/// The numbers of one row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// In the order of [`JobStage::ALL`].
    jobs: [u64; JobStage::ALL.len()],
    /// The ready jobs that the limit of their task holds back.
    pub limited: u64,
    /// Of the running jobs, as is the next.
    pub cores: u64,
    pub gpus: u64,
    /// Since when the oldest ready job has been ready.
    pub oldest_ms: Option<u64>,
}

pub type Rows = BTreeMap<Group, Counts>;

impl Counts {
    pub fn of(&self, stage: JobStage) -> u64 {
        self.jobs[stage as usize]
    }

    fn add_live(&mut self, class: &ClassKey, stage: JobStage, jobs: u32) {
        self.jobs[stage as usize] += u64::from(jobs);
        if stage == JobStage::Running {
            self.cores += u64::from(jobs) * u64::from(class.cores);
            self.gpus += u64::from(jobs) * u64::from(usage::gpus(class));
        }
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, more: Counts) {
        self.jobs.iter_mut().zip(more.jobs).for_each(|(sum, jobs)| *sum += jobs);
        self.limited += more.limited;
        self.cores += more.cores;
        self.gpus += more.gpus;
        self.oldest_ms = self.oldest_ms.into_iter().chain(more.oldest_ms).min();
    }
}

impl By {
    fn group(self, queue: u32, share: u32, owner: &Arc<str>, kind: &Arc<str>) -> Group {
        Group {
            queue: if self.queue { queue } else { 0 },
            share: if self.share { share } else { 0 },
            owner: if self.owner { owner.clone() } else { Arc::default() },
            kind: if self.kind { kind.clone() } else { Arc::default() },
        }
    }
}

/// Counts the live jobs that match the filter, which must have no IDs, states or failure. `limited` returns how many
/// ready jobs of a class the limits of their tasks hold back.
pub fn count_live(machine: &Machine, filter: &Filter, by: By, limited: impl Fn(ClassId) -> u64) -> Rows {
    let (mut rows, tallies) = (Rows::new(), &machine.tallies);
    let group = |key: &ClassKey| by.group(key.queue, key.share, &key.owner, &key.body_type);
    for (id, class) in machine.classes().iter() {
        if class.counts.iter().all(|&jobs| jobs == 0) || !filter.class(&class.key, 0) {
            continue;
        }
        let mut counts = Counts { limited: limited(id), oldest_ms: tallies.ready_since_ms(id), ..Counts::default() };
        for state in JobState::ALL.into_iter().filter(|&state| class.counts[state as usize] > 0) {
            counts.add_live(&class.key, JobStage::of(state, 0), class.counts[state as usize]);
        }
        let retrying = u64::from(tallies.retrying(id));
        counts.jobs[JobStage::Scheduled as usize] -= retrying;
        counts.jobs[JobStage::Retrying as usize] = retrying;
        *rows.entry(group(&class.key)).or_default() += counts;
    }
    // A job that another queue runs for a pool still belongs to the pool.
    if let Some(home) = filter.queue {
        for (id, stage, jobs) in tallies.away_from(home) {
            let key = &machine.classes().get(id).key;
            if key.queue != home && filter.class(key, home) {
                rows.entry(group(key)).or_default().add_live(key, stage, jobs);
            }
        }
    }
    rows
}

/// Adds one of the totals that the index of unsuccessful records keeps. It knows neither owners nor shares.
pub fn add_unsuccessful(rows: &mut Rows, by: By, group: &failure::Group, jobs: u64) {
    if let (Subject::Job(state), 1..) = (group.of, jobs) {
        let row = rows.entry(by.group(group.queue, 0, &Arc::default(), &group.kind)).or_default();
        row.jobs[JobStage::of(state, 0) as usize] += jobs;
    }
}

/// The ready jobs of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    pub jobs: u64,
    /// Since when the oldest has been ready.
    pub oldest_ms: u64,
}

impl Backlog {
    /// Adds this to the backlog that a queue has so far.
    pub fn add_to(self, all: &mut BTreeMap<u32, Backlog>, queue: u32) {
        let sum = all.entry(queue).or_insert(Backlog { jobs: 0, ..self });
        *sum = Backlog { jobs: sum.jobs + self.jobs, oldest_ms: sum.oldest_ms.min(self.oldest_ms) };
    }
}

/// Has only the queues with ready jobs.
pub fn backlogs(machine: &Machine) -> BTreeMap<u32, Backlog> {
    let mut all = BTreeMap::new();
    for (id, class) in machine.classes().iter().filter(|(_, class)| class.ready() > 0) {
        let oldest_ms = machine.tallies.ready_since_ms(id).unwrap_or(machine.now_ms());
        Backlog { jobs: class.ready(), oldest_ms }.add_to(&mut all, class.key.queue);
    }
    all
}
