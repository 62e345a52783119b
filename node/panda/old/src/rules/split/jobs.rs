//! Computes the input of each job from a task's rule. The cost grows with the number of files, not with that of jobs.

use super::{JobInput, SplitRule, bytes_of};
use crate::rules::split_rule::Resplit;
use moso_panda::job::select;
use moso_proto::split::{Rule, Size};
use serde_json::Value;
use std::ops::Range;

/// Maximum number of retries that split a task's jobs, because each is replayed whenever a job is made. Halving a job
/// of 1,000 files this often leaves single files.
pub const RESPLITS_MAX: usize = 10;

/// One job, or consecutive jobs that read equal parts of the same file.
struct Run {
    jobs: u64,
    files: Range<usize>,
    /// Number of its files before a retry took some away.
    first_files: usize,
    /// This and the next two are as in the first job's [`JobInput`].
    skip: u64,
    first: u64,
    events: u64,
}

impl Run {
    fn job<'a>(&self, files: &'a [&'a Value], index: u64) -> JobInput<'a> {
        let before = index * self.events;
        JobInput {
            files: files.get(self.files.clone()).unwrap_or_default(),
            at: self.files.start,
            skip: self.skip + before,
            first: self.first.saturating_add(before),
            events: self.events,
        }
    }
}

/// The result of splitting a task, in which any job is found in logarithmic time.
pub struct JobIndex {
    /// Each with the position of its first job.
    runs: Vec<(u64, Run)>,
}

impl JobIndex {
    /// What the job at `position` works on. Empty for a position beyond the last job.
    pub fn job_input<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        let position = u64::from(position);
        match self.runs[..self.runs.partition_point(|(start, _)| *start <= position)].last() {
            Some((start, run)) if position - start < run.jobs => run.job(files, position - start),
            _ => JobInput { files: &[], at: files.len(), skip: 0, first: 0, events: 0 },
        }
    }
}

/// Groups a part of the files into jobs. `first` is the number of its first event.
fn by_files(rule: Rule, sizes: &[Size], part: Range<usize>, first: u64) -> impl Iterator<Item = Run> {
    let at = part.start;
    rule.jobs(sizes[part].iter().copied()).map(move |job| Run {
        jobs: 1,
        files: at + job.files.start..at + job.files.end,
        first_files: job.files.len(),
        skip: 0,
        first: first.saturating_add(job.first - 1),
        events: job.events,
    })
}

impl Resplit {
    fn pieces<'a>(&self, sizes: &'a [Size], job: &Run) -> impl Iterator<Item = Run> + use<'a> {
        by_files(Rule::Files { files: self.files, bytes: self.bytes }, sizes, job.files.clone(), job.first)
    }

    fn apply(&self, sizes: &[Size], runs: &mut Vec<Run>) {
        let (mut rest, mut added) = (runs.iter_mut(), Vec::new());
        for &(skipped, count) in &self.jobs {
            for job in rest.by_ref().skip(skipped).take(count) {
                let mut pieces = self.pieces(sizes, job);
                if let Some(kept) = pieces.next() {
                    *job = Run { first_files: job.first_files, ..kept };
                }
                added.extend(pieces);
            }
        }
        runs.append(&mut added);
    }
}

impl SplitRule {
    /// The size of each file. The events of a task without input count as one file.
    pub fn sizes(&self, files: &[&Value]) -> Vec<Size> {
        let each = Some(self.events_in).filter(|&events| events > 0);
        let events = |file| select::events_in(file, each, self.overrides_events).unwrap_or(0);
        let own = files.iter().map(|&file| (bytes_of(file).unwrap_or(0), events(file)));
        own.chain((files.is_empty() && self.files == 0).then_some((0, self.events_in))).collect()
    }

    /// All jobs, in the order of their positions.
    fn runs(&self, sizes: &[Size]) -> Vec<Run> {
        let rule = Rule::Files { files: self.files, bytes: if self.bytes == 0 { u64::MAX } else { self.bytes } };
        // Anybody can submit a body with other positions.
        let added = if self.added.is_sorted() { &self.added[..] } else { &[] };
        let ends = added.iter().copied().filter(|at| (1..sizes.len()).contains(at)).chain([sizes.len()]);
        let mut resplits = self.resplits.iter().take(RESPLITS_MAX).peekable();
        let (mut runs, mut start, mut first) = (Vec::new(), 0, 1_u64);
        for end in ends {
            if self.files == 0 {
                self.by_events(sizes, start..end, first, &mut runs);
            } else {
                runs.extend(by_files(rule, sizes, start..end, first));
                while let Some(resplit) = resplits.next_if(|resplit| resplit.after == end) {
                    resplit.apply(sizes, &mut runs);
                }
            }
            first = sizes[start..end].iter().fold(first, |sum, size| sum.saturating_add(size.1));
            start = end;
        }
        runs
    }

    /// Divides the events of a part of the files into consecutive ranges. `first` is the number of its first event.
    fn by_events(&self, sizes: &[Size], part: Range<usize>, mut first: u64, runs: &mut Vec<Run>) {
        let (mut at, mut skip) = (part.start, 0);
        while at < part.end {
            let allowed = self.total_events.unwrap_or(u64::MAX).saturating_sub(first - 1);
            let (wanted, left) = (self.events.min(allowed), sizes[at].1 - skip);
            if wanted == 0 {
                return;
            }
            if left == 0 {
                (at, skip) = (at + 1, 0);
                continue;
            }
            let jobs = (left.min(allowed) / wanted).max(1);
            let mut run = Run { jobs, files: at..at + 1, first_files: 1, skip, first, events: left.min(wanted) };
            skip += jobs * run.events;
            while run.events < wanted && at + 1 < part.end && run.files.len() < self.spans {
                if self.joins_whole_files && (run.skip > 0 || sizes[at + 1].1 > wanted - run.events) {
                    break;
                }
                at += 1;
                skip = sizes[at].1.min(wanted - run.events);
                run.events += skip;
                run.files.end += 1;
            }
            first = first.saturating_add(jobs * run.events);
            runs.push(Run { first_files: run.files.len(), ..run });
            if first == u64::MAX {
                return;
            }
        }
    }

    /// Returns the rule in which the unfinished jobs have at most `files_max` files and `bytes_max` bytes each. Returns
    /// `None` if none of them is larger. The task must be split into whole files.
    pub fn resplit(
        &self,
        files: &[&Value],
        is_unfinished: impl Fn(usize) -> bool,
        files_max: usize,
        bytes_max: u64,
    ) -> Option<SplitRule> {
        let mut resplit = Resplit { after: files.len(), jobs: Vec::new(), files: files_max, bytes: bytes_max };
        let (sizes, mut next) = (self.sizes(files), 0);
        for (position, job) in self.runs(&sizes).iter().enumerate() {
            if is_unfinished(position) && resplit.pieces(&sizes, job).nth(1).is_some() {
                match resplit.jobs.last_mut() {
                    Some((_, count)) if position == next => *count += 1,
                    _ => resplit.jobs.push((position - next, 1)),
                }
                next = position + 1;
            }
        }
        let mut rule = (!resplit.jobs.is_empty()).then(|| self.clone())?;
        rule.resplits.push(resplit);
        Some(rule)
    }

    /// How many retries have split its jobs.
    pub fn resplits(&self) -> usize {
        self.resplits.len()
    }

    /// The number of jobs.
    pub fn jobs(&self, files: &[&Value]) -> u64 {
        self.runs(&self.sizes(files)).iter().fold(0, |sum, run| sum.saturating_add(run.jobs))
    }

    /// Pairs of a number of consecutive jobs and the number of files with which each of them was created.
    pub fn file_counts(&self, files: &[&Value]) -> Vec<(u64, usize)> {
        self.runs(&self.sizes(files)).iter().map(|run| (run.jobs, run.first_files)).collect()
    }

    /// Which files each job reads.
    pub fn files_of_jobs(&self, files: &[&Value], jobs_max: usize) -> Vec<Range<usize>> {
        let jobs = self.job_inputs(files).take_while(|job| !job.files.is_empty());
        jobs.map(|job| job.at..job.at + job.files.len()).take(jobs_max).collect()
    }

    /// The files and the events of each job, in order.
    pub fn job_inputs<'a>(&self, files: &'a [&'a Value]) -> impl Iterator<Item = JobInput<'a>> + use<'a> {
        let runs = self.runs(&self.sizes(files));
        runs.into_iter().flat_map(move |run| (0..run.jobs).map(move |index| run.job(files, index)))
    }

    /// The most events of a job. 0: unknown.
    pub fn events_max(&self, files: &[&Value]) -> u64 {
        self.runs(&self.sizes(files)).iter().map(|run| run.events).max().unwrap_or(0)
    }

    pub fn index(&self, files: &[&Value]) -> JobIndex {
        let mut next = 0_u64;
        let numbered = |run: Run| {
            let start = next;
            next = next.saturating_add(run.jobs);
            (start, run)
        };
        JobIndex { runs: self.runs(&self.sizes(files)).into_iter().map(numbered).collect() }
    }

    /// What one job works on. Use [`Self::index`] for several jobs.
    pub fn job_input<'a>(&self, files: &'a [&'a Value], position: u32) -> JobInput<'a> {
        // A job's input does not depend on the files after its own, unless a retry has moved them.
        let reach = (position as usize).saturating_add(1).saturating_mul(self.files);
        let relevant = if reach > 0 && self.resplits.is_empty() { &files[..reach.min(files.len())] } else { files };
        self.index(relevant).job_input(files, position)
    }
}
