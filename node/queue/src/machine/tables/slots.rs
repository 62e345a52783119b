//! The table of live jobs. All replicas iterate in the order of sequence numbers.

use super::Marks;
use super::paged::Paged;
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use crate::records::job::{Job, Progress, WorkDone};
use std::collections::BTreeMap;

/// Maximum number of jobs of which a shard knows what holds them up. An outage may concern all that run.
const WAITS_MAX: usize = 10_000;
/// Maximum number of jobs whose [`WorkDone`] a shard keeps, which limits that memory to about 30 MB.
const WORK_DONE_MAX: usize = 300_000;

/// Live jobs of a shard.
#[derive(Default)]
pub struct Slots {
    /// A job is flagged if it was added with a lease, or edited. A search for leases skips the others.
    jobs: Paged<Job>,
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

impl Slots {
    pub fn get(&self, seq: u64) -> Option<&Job> {
        self.jobs.get(seq)
    }

    /// Marks the job for writing.
    pub(crate) fn edit(&mut self, seq: u64) -> Option<&mut Job> {
        self.edit_if(seq, |_| true)
    }

    /// Marks the job for writing if it meets the condition.
    pub(crate) fn edit_if(&mut self, seq: u64, condition: impl FnOnce(&Job) -> bool) -> Option<&mut Job> {
        let job = self.jobs.flag_if(seq, condition)?;
        self.marks.add(seq);
        Some(job)
    }

    pub(crate) fn volatile(&mut self, seq: u64) -> Option<Volatile<'_>> {
        self.jobs.get_mut(seq).map(Volatile)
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
        let (seq, is_leased) = (job.seq, job.state.is_leased());
        self.jobs.insert(seq, job);
        if is_leased {
            self.jobs.flag_if(seq, |_| true);
        }
    }

    pub(crate) fn remove(&mut self, seq: u64) -> Option<Job> {
        let job = self.jobs.remove(seq)?;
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
        self.jobs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Jobs with at least this number, in order.
    pub fn from(&self, seq: u64) -> impl Iterator<Item = &Job> {
        self.jobs.range(seq..u64::MAX).map(|(_, job)| job)
    }

    /// The leased jobs, in order.
    pub fn leased(&self) -> impl Iterator<Item = &Job> {
        self.jobs.flagged().filter(|job| job.state.is_leased())
    }

    pub(crate) fn for_each_volatile(&mut self, f: impl FnMut(Volatile<'_>)) {
        self.jobs.values_mut().map(Volatile).for_each(f);
    }

    pub fn memory_bytes(&self) -> usize {
        self.jobs.memory_bytes()
            + self.progress.len() * 128
            + self.work_done.len() * (96 + moso_proto::progress::MESSAGE_BYTES_MAX)
            + self.waits.len() * crate::base::limits::TEXT_BYTES_MAX
    }
}
