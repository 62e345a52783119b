//! The table of live jobs: a slab of records, and a paged directory from sequence numbers to slots. All replicas
//! iterate in the order of sequence numbers.

use super::Marks;
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use crate::records::job::{Job, Progress, WorkDone};
use std::collections::BTreeMap;

const PAGE: usize = 128;
const CHUNK: usize = 1_024;
const NONE: u32 = u32::MAX;
/// Maximum number of jobs of which a shard knows what holds them up. An outage may concern all that run.
const WAITS_MAX: usize = 10_000;
/// Maximum number of jobs whose [`WorkDone`] a shard keeps, which limits that memory to about 30 MB.
const WORK_DONE_MAX: usize = 300_000;

/// Live jobs of a shard.
#[derive(Default)]
pub struct Slots {
    jobs: Slab,
    pages: BTreeMap<u64, Box<Page>>,
    /// An empty page. When jobs come one by one, each would otherwise make its own.
    spare: Option<Box<Page>>,
    /// Volatile: what workers have said about attempts.
    progress: BTreeMap<u64, Progress>,
    /// Volatile: attempts, and what holds them up.
    waits: BTreeMap<u64, (u32, String)>,
    /// Volatile: attempts, and how much of their work they have done.
    work_done: BTreeMap<u64, (u32, WorkDone)>,
    marks: Marks<u64>,
}

/// A live job of which only the volatile fields can be changed. These are not stored, so the job is not marked.
pub struct Volatile<'a>(&'a mut Job);

impl Volatile<'_> {
    #[inline]
    pub fn set_beat_ms(&mut self, beat_ms: u64) {
        self.0.beat_ms = beat_ms;
    }

    #[inline]
    pub fn set_phase(&mut self, phase: u8) {
        self.0.phase = phase;
    }

    #[inline]
    pub fn set_reserved(&mut self, reserved: bool) {
        self.0.reserved = reserved;
    }
}

impl std::ops::Deref for Volatile<'_> {
    type Target = Job;

    #[inline]
    fn deref(&self) -> &Job {
        self.0
    }
}

/// Grows and shrinks in chunks, because moving millions of records at once would stop the shard. It has no gaps, or a
/// single remaining job would keep the memory of the largest backlog that the shard has ever had.
#[derive(Default)]
struct Slab {
    chunks: Vec<Vec<Job>>,
    len: usize,
}

impl Slab {
    /// Returns the job's slot.
    fn push(&mut self, job: Job) -> u32 {
        let chunk = self.len / CHUNK;
        if chunk == self.chunks.len() {
            // Most shards never fill the first chunk.
            self.chunks.push(Vec::with_capacity(if chunk == 0 { 0 } else { CHUNK }));
        }
        self.chunks[chunk].push(job);
        self.len += 1;
        (self.len - 1) as u32
    }

    /// Removes a job, and moves the last one into its slot.
    fn swap_remove(&mut self, slot: usize) -> Job {
        self.len -= 1;
        let last = self.chunks[self.len / CHUNK].pop().expect("the slot has a job");
        // The margin keeps jobs that come and go at the end of a chunk from allocating the next one each time.
        self.chunks.truncate((self.len + CHUNK / 2) / CHUNK + 1);
        if slot == self.len { last } else { std::mem::replace(&mut self[slot], last) }
    }

    fn capacity(&self) -> usize {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK + last.capacity())
    }
}

impl std::ops::Index<usize> for Slab {
    type Output = Job;

    fn index(&self, slot: usize) -> &Job {
        &self.chunks[slot / CHUNK][slot % CHUNK]
    }
}

impl std::ops::IndexMut<usize> for Slab {
    fn index_mut(&mut self, slot: usize) -> &mut Job {
        &mut self.chunks[slot / CHUNK][slot % CHUNK]
    }
}

struct Page {
    slots: [u32; PAGE],
    used: u32,
    /// `false` while no job was added with a lease, or edited. A search for leases skips such a page.
    may_have_leases: bool,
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

    /// Marks the job for writing.
    pub(crate) fn edit(&mut self, seq: u64) -> Option<&mut Job> {
        self.edit_if(seq, |_| true)
    }

    /// Marks the job for writing if it meets the condition.
    pub(crate) fn edit_if(&mut self, seq: u64, condition: impl FnOnce(&Job) -> bool) -> Option<&mut Job> {
        let (number, at) = place(seq);
        let page = self.pages.get_mut(&number).filter(|page| page.slots[at] != NONE)?;
        let job = &mut self.jobs[page.slots[at] as usize];
        if !condition(job) {
            return None;
        }
        page.may_have_leases = true;
        self.marks.add(seq);
        Some(job)
    }

    pub(crate) fn volatile(&mut self, seq: u64) -> Option<Volatile<'_>> {
        self.slot(seq).map(|slot| Volatile(&mut self.jobs[slot]))
    }

    /// The job's number must not be in use.
    pub(crate) fn insert(&mut self, job: Job) {
        self.marks.add(job.seq);
        self.put(job);
    }

    pub(crate) fn load(&mut self, job: Job, _: Loading) {
        self.put(job);
    }

    pub(crate) fn take_marks(&mut self, effects: &mut Effects) {
        self.marks.move_to(&mut effects.jobs);
    }

    fn put(&mut self, job: Job) {
        let (page, at) = place(job.seq);
        let is_leased = job.state.is_leased();
        let slot = self.jobs.push(job);
        let empty = || {
            self.spare.take().unwrap_or_else(|| Box::new(Page { slots: [NONE; PAGE], used: 0, may_have_leases: false }))
        };
        let page = self.pages.entry(page).or_insert_with(empty);
        assert_eq!(page.slots[at], NONE, "a sequence number is used once");
        page.slots[at] = slot;
        page.used += 1;
        page.may_have_leases |= is_leased;
    }

    pub(crate) fn remove(&mut self, seq: u64) -> Option<Job> {
        let (number, at) = place(seq);
        let page = self.pages.get_mut(&number)?;
        let slot = std::mem::replace(&mut page.slots[at], NONE);
        if slot == NONE {
            return None;
        }
        page.used -= 1;
        if page.used == 0 {
            page.may_have_leases = false;
            self.spare = self.pages.remove(&number);
        }
        let job = self.jobs.swap_remove(slot as usize);
        if (slot as usize) < self.jobs.len {
            let (page, at) = place(self.jobs[slot as usize].seq);
            self.pages.get_mut(&page).expect("a live job has a page").slots[at] = slot;
        }
        if !self.progress.is_empty() || !self.waits.is_empty() || !self.work_done.is_empty() {
            self.work_done.remove(&seq);
            self.progress.remove(&seq);
            self.waits.remove(&seq);
        }
        self.marks.add(seq);
        Some(job)
    }

    /// Records what a job's current attempt has used so far.
    pub(crate) fn set_progress(&mut self, progress: Progress) {
        if self.get(progress.seq).is_some_and(|job| job.state.is_leased() && job.attempt == progress.attempt) {
            self.progress.entry(progress.seq).or_default().update(progress);
        }
    }

    /// What the worker of a running job has said to this replica.
    pub fn progress(&self, job: &Job) -> Option<&Progress> {
        self.progress.get(&job.seq).filter(|progress| job.state.is_leased() && progress.attempt == job.attempt)
    }

    pub(crate) fn set_waits(&mut self, seq: u64, text: String) {
        self.waits.remove(&seq);
        let attempt = self.get(seq).filter(|job| job.state.is_leased()).map(|job| job.attempt);
        if let Some(attempt) = attempt.filter(|_| !text.is_empty() && self.waits.len() < WAITS_MAX) {
            self.waits.insert(seq, (attempt, text));
        }
    }

    /// What holds up a running job, as far as this replica knows.
    pub fn waits(&self, job: &Job) -> &str {
        let said = self.waits.get(&job.seq).filter(|(attempt, _)| job.state.is_leased() && *attempt == job.attempt);
        said.map_or("", |(_, text)| text)
    }

    pub(crate) fn set_work_done(&mut self, session: u64, seq: u64, attempt: u32, work: WorkDone) {
        let is_held = |job: &Job| job.state.is_leased() && job.attempt == attempt && job.session == session;
        let has_room = self.work_done.len() < WORK_DONE_MAX || self.work_done.contains_key(&seq);
        if has_room && self.get(seq).is_some_and(is_held) {
            self.work_done.insert(seq, (attempt, work));
        }
    }

    /// How much of its work a running job has done, as far as this replica knows.
    pub fn work_done(&self, job: &Job) -> Option<&WorkDone> {
        let (attempt, work) = self.work_done.get(&job.seq)?;
        (job.state.is_leased() && *attempt == job.attempt).then_some(work)
    }

    pub fn has_waits(&self) -> bool {
        !self.waits.is_empty()
    }

    pub fn len(&self) -> usize {
        self.jobs.len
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

    /// The leased jobs, in order.
    pub fn leased(&self) -> impl Iterator<Item = &Job> {
        self.pages
            .values()
            .filter(|page| page.may_have_leases)
            .flat_map(|page| page.slots.iter().filter(|&&slot| slot != NONE))
            .map(|&slot| &self.jobs[slot as usize])
            .filter(|job| job.state.is_leased())
    }

    /// Calls `f` for every job in no particular order.
    pub(crate) fn for_each_volatile(&mut self, mut f: impl FnMut(Volatile<'_>)) {
        for page in self.pages.values() {
            for &slot in page.slots.iter().filter(|&&slot| slot != NONE) {
                f(Volatile(&mut self.jobs[slot as usize]));
            }
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.jobs.capacity() * size_of::<Job>()
            + self.pages.len() * (size_of::<Page>() + 32)
            + self.progress.len() * 128
            + self.work_done.len() * (96 + moso_proto::progress::MESSAGE_BYTES_MAX)
            + self.waits.len() * crate::base::limits::TEXT_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::class::ClassId;
    use moso_proto::JobState;

    #[test]
    fn memory_follows_the_live_jobs_even_if_some_never_end() {
        let add = |slots: &mut Slots, seq| slots.insert(Job::new(seq, seq / 7, ClassId(0), JobState::Waiting, 0));
        let (mut used, mut fresh, stays) = (Slots::default(), Slots::default(), |seq: &u64| seq.is_multiple_of(500));
        (1..=20_000).for_each(|seq| add(&mut used, seq));
        // The factor shuffles the numbers.
        for seq in (0..20_000).map(|nth| nth * 7_919 % 20_000 + 1).filter(|seq| !stays(seq)) {
            assert_eq!(used.remove(seq).map(|job| (job.seq, job.task)), Some((seq, seq / 7)));
        }
        (1..=20_000).filter(stays).for_each(|seq| add(&mut fresh, seq));
        assert!(used.from(0).eq(fresh.from(0)) && used.len() == 40);
        assert!(used.memory_bytes() <= fresh.memory_bytes() + CHUNK * size_of::<Job>(), "{}", used.memory_bytes());
    }
}
