//! The table of live jobs: a slab of records, and a paged directory from sequence numbers to slots. All replicas
//! iterate in the order of sequence numbers.

use crate::job::{Job, Used};
use std::collections::BTreeMap;

const PAGE: usize = 128;
const CHUNK: usize = 1_024;
const NONE: u32 = u32::MAX;

/// Live jobs of a shard.
#[derive(Default)]
pub struct Slots {
    jobs: Slab,
    free: Vec<u32>,
    pages: BTreeMap<u64, Box<Page>>,
    /// Volatile: attempts, and what they have used.
    used: BTreeMap<u64, (u32, Used)>,
}

/// Grows in chunks, because moving millions of records at once would stop the shard.
#[derive(Default)]
struct Slab(Vec<Vec<Job>>);

impl Slab {
    fn push(&mut self, job: Job) {
        match self.0.last_mut() {
            Some(last) if last.len() < CHUNK => last.push(job),
            _ => self.0.push(vec![job]),
        }
    }

    fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK + last.len())
    }

    fn capacity(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * CHUNK + last.capacity())
    }
}

impl std::ops::Index<usize> for Slab {
    type Output = Job;

    fn index(&self, slot: usize) -> &Job {
        &self.0[slot / CHUNK][slot % CHUNK]
    }
}

impl std::ops::IndexMut<usize> for Slab {
    fn index_mut(&mut self, slot: usize) -> &mut Job {
        &mut self.0[slot / CHUNK][slot % CHUNK]
    }
}

struct Page {
    slots: [u32; PAGE],
    used: u32,
}

fn place(seq: u64) -> (u64, usize) {
    (seq / PAGE as u64, (seq % PAGE as u64) as usize)
}

impl Slots {
    fn slot(&self, seq: u64) -> Option<usize> {
        let (page, at) = place(seq);
        let slot = self.pages.get(&page)?.slots[at];
        (slot != NONE).then_some(slot as usize)
    }

    pub fn get(&self, seq: u64) -> Option<&Job> {
        self.slot(seq).map(|slot| &self.jobs[slot])
    }

    pub fn get_mut(&mut self, seq: u64) -> Option<&mut Job> {
        self.slot(seq).map(|slot| &mut self.jobs[slot])
    }

    /// The job's number must not be in use.
    pub fn insert(&mut self, job: Job) {
        let (page, at) = place(job.seq);
        let slot = match self.free.pop() {
            Some(slot) => {
                self.jobs[slot as usize] = job;
                slot
            }
            None => {
                self.jobs.push(job);
                (self.jobs.len() - 1) as u32
            }
        };
        let page = self.pages.entry(page).or_insert_with(|| Box::new(Page { slots: [NONE; PAGE], used: 0 }));
        assert_eq!(page.slots[at], NONE, "a sequence number is used once");
        page.slots[at] = slot;
        page.used += 1;
    }

    pub fn remove(&mut self, seq: u64) -> Option<Job> {
        let (number, at) = place(seq);
        let page = self.pages.get_mut(&number)?;
        let slot = std::mem::replace(&mut page.slots[at], NONE);
        if slot == NONE {
            return None;
        }
        page.used -= 1;
        if page.used == 0 {
            self.pages.remove(&number);
        }
        self.free.push(slot);
        self.used.remove(&seq);
        Some(self.jobs[slot as usize].clone())
    }

    /// Records what a job's current attempt has used so far.
    pub fn set_used(&mut self, seq: u64, used: Used) {
        if let Some(attempt) = self.get(seq).filter(|job| job.state.is_leased()).map(|job| job.attempt) {
            self.used.insert(seq, (attempt, used));
        }
    }

    /// Resources that a running job has used so far, as far as this replica knows.
    pub fn used(&self, job: &Job) -> Used {
        let said = self.used.get(&job.seq).filter(|(attempt, _)| job.state.is_leased() && *attempt == job.attempt);
        said.map(|(_, used)| *used).unwrap_or_default()
    }

    pub fn len(&self) -> usize {
        self.jobs.len() - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Jobs with at least this number, in order.
    pub fn from(&self, seq: u64) -> impl Iterator<Item = &Job> {
        let (first, _) = place(seq);
        self.pages
            .range(first..)
            .flat_map(|(_, page)| page.slots.iter().filter(|&&slot| slot != NONE))
            .map(|&slot| &self.jobs[slot as usize])
            .filter(move |job| job.seq >= seq)
    }

    /// Calls `f` for every job in no particular order. Only for changing volatile fields.
    pub fn for_each_volatile(&mut self, mut f: impl FnMut(&mut Job)) {
        for page in self.pages.values() {
            for &slot in page.slots.iter().filter(|&&slot| slot != NONE) {
                f(&mut self.jobs[slot as usize]);
            }
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.jobs.capacity() * size_of::<Job>()
            + self.free.capacity() * 4
            + self.pages.len() * (size_of::<Page>() + 32)
            + self.used.len() * 48
    }

    /// Frees memory if most of it is unused.
    pub fn shrink(&mut self) {
        if self.is_empty() && self.jobs.capacity() > 1024 {
            *self = Slots::default();
        }
    }
}
