//! Splits a list of files into jobs.

use crate::error::{Error, Result, refuse};
use crate::location::Input;
use crate::parameters::{JOBS_MAX, Parameters};
use moso_proto::split::{Portion, Rule};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Maximum number of files of a job, whose names must fit on a command line.
pub const JOB_FILES_MAX: u32 = 5_000;

/// How much each job reads. A file that is larger than the maximum gets a job of its own. Default: one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SplitRule {
    /// Maximum number of files, from 1 to [`JOB_FILES_MAX`].
    pub files: u32,
    /// Maximum size of the files together.
    pub bytes: u64,
    /// Maximum number of events, which then decides alone. 0: events do not matter.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub events: u64,
    /// The events in each file that no list names as `FILE^EVENTS`. 0: unknown.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub events_per_file: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The events of one job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Events {
    /// How many it works on: `{events}`.
    pub count: u64,
    /// How many come before them in its file, or in a task without files: `{skip}`.
    pub skip: u64,
    /// The number of the first among all events of the task, from 1: `{first}`.
    pub first: u64,
}

impl Events {
    /// Those of the job at this position, in a task without input files. `None`: there is no such job.
    pub fn of_job(total: u64, per_job: u64, index: u32) -> Option<Events> {
        Rule::Events(per_job).job(std::iter::once((0, total)), index.into()).map(|job| Events::of(&job, 0))
    }

    /// `before`: the events of the task's earlier files.
    fn of(job: &Portion, before: u64) -> Events {
        Events { count: job.events, skip: job.skip, first: job.first.saturating_add(before) }
    }
}

impl Default for SplitRule {
    fn default() -> Self {
        SplitRule::files(1)
    }
}

impl SplitRule {
    /// At most this many files, of any size.
    pub fn files(files: u32) -> Self {
        SplitRule { files, bytes: u64::MAX, events: 0, events_per_file: 0 }
    }

    /// As many files as fit into this size.
    pub fn bytes(bytes: u64) -> Self {
        SplitRule { bytes, ..SplitRule::files(JOB_FILES_MAX) }
    }

    /// At most this many events: a part of one file, or whole files if all have `per_file` events and these fit.
    pub fn events(per_job: u64, per_file: u64) -> Self {
        SplitRule { events: per_job, events_per_file: per_file, ..SplitRule::files(JOB_FILES_MAX) }
    }

    /// The files of each job, as ranges of the list: as many as fit, in their order. No job gets files that
    /// [`find`](crate::find) has found in different folders, patterns, datasets or lists.
    pub fn split(self, inputs: &[Input]) -> Vec<Range<usize>> {
        let jobs = |(start, files)| self.portions(files).map(move |job| start + job.files.start..start + job.files.end);
        samples(inputs).flat_map(jobs).collect()
    }

    fn portions(self, inputs: &[Input]) -> impl Iterator<Item = Portion> {
        let (files, bytes) = (self.files as usize, self.bytes);
        let is_even = inputs.iter().all(|input| input.events.is_none());
        let rule = match Rule::of_events(self.events, is_even.then_some(self.events_per_file)) {
            _ if self.events == 0 => Rule::Files { files, bytes },
            Rule::Files { files: fit, .. } => Rule::Files { files: fit.min(files), bytes },
            parts => parts,
        };
        rule.jobs(inputs.iter().map(move |input| (input.bytes, input.events.unwrap_or(self.events_per_file))))
    }

    /// Refuses a file that would get no job.
    fn check_events(self, inputs: &[Input]) -> Result<()> {
        let is_unread = |input: &&Input| self.events > 0 && input.events.unwrap_or(self.events_per_file) == 0;
        match inputs.iter().find(is_unread) {
            Some(Input { path, events: Some(_), .. }) => refuse!("{path} has 0 events: remove it from the inputs"),
            Some(Input { path, .. }) => refuse!(
                "moso does not know how many events {path} has: specify the events per file, or use a list of \
                 FILE^EVENTS entries"
            ),
            None => Ok(()),
        }
    }

    pub(crate) fn check(self) -> Result<()> {
        match self.files {
            1..=JOB_FILES_MAX => Ok(()),
            files => Err(Error::Invalid(format!("cannot use {files} files per job: choose from 1 to {JOB_FILES_MAX}"))),
        }
    }
}

/// The files of each sample, with the position of the first.
fn samples(inputs: &[Input]) -> impl Iterator<Item = (usize, &[Input])> {
    let samples = inputs.chunk_by(|one, next| one.sample == next.sample);
    samples.scan(0, |end, files| Some((std::mem::replace(end, *end + files.len()), files)))
}

/// How a retry has cut jobs into pieces, which are further jobs with the same files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pieces {
    /// The positions of the jobs that were cut. They write nothing.
    pub replaced: BTreeSet<u32>,
    /// For each piece, the first job that had its files, and the number of files before them in that job.
    pub origins: BTreeMap<u32, (u32, u32)>,
}

/// The jobs of a task with their input files.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    pub inputs: Vec<Input>,
    /// The files of each job. Empty if the jobs read none.
    pub ranges: Vec<Range<usize>>,
    /// The events of each job. Empty unless the files are split by events.
    pub events: Vec<Events>,
    /// Empty unless the jobs have parameters in place of files.
    pub parameters: Parameters,
    /// The files that the task sends along or has its parameters from. Like inputs, they are never replaced.
    pub sources: Vec<Input>,
    pub pieces: Pieces,
    pub count: u32,
}

impl Jobs {
    pub fn without_inputs(count: u32) -> Jobs {
        Jobs { count, ..Jobs::default() }
    }

    /// Whether anything but their numbers tells the jobs apart.
    pub fn differ(&self) -> bool {
        !self.inputs.is_empty() || !self.parameters.is_empty()
    }

    /// Adds jobs for further files.
    pub fn add(&mut self, mut inputs: Vec<Input>, rule: SplitRule) -> Result<()> {
        rule.check_events(&inputs)?;
        for (start, files) in samples(&inputs) {
            let start = self.inputs.len() + start;
            let before = self.last_event();
            for job in rule.portions(files) {
                if self.ranges.len() == JOBS_MAX {
                    refuse!("the task has more than {JOBS_MAX} jobs: increase the files, size or events per job");
                }
                self.ranges.push(start + job.files.start..start + job.files.end);
                self.events.extend((rule.events > 0).then(|| Events::of(&job, before)));
            }
        }
        self.inputs.append(&mut inputs);
        self.count = self.ranges.len() as u32;
        Ok(())
    }

    /// Pieces repeat the events of earlier jobs.
    fn last_event(&self) -> u64 {
        let last = self.events.iter().enumerate().rfind(|(at, _)| !self.pieces.origins.contains_key(&(*at as u32)));
        last.map_or(0, |(_, last)| last.first.saturating_add(last.count) - 1)
    }

    /// Adds a job for some of the files of the job at `index`, which it replaces together with other pieces.
    pub fn push_piece(&mut self, index: u32, files: Range<usize>) {
        let all = self.files(index);
        // Files are in one job only if each has the same number of events.
        let events = self.events.get(index as usize).map(|whole| {
            let each = whole.count / all.len() as u64;
            Events { count: each * files.len() as u64, skip: 0, first: whole.first + each * files.start as u64 }
        });
        let (origin, before) = self.pieces.origins.get(&index).copied().unwrap_or((index, 0));
        let inputs = all[files.clone()].to_vec();
        self.pieces.origins.insert(self.count, (origin, before + files.start as u32));
        self.pieces.replaced.insert(index);
        self.push(&inputs, events);
    }

    /// The positions, from `first` on, of the jobs that may write.
    pub fn writers(&self, first: u32) -> impl Iterator<Item = u32> + Send {
        (first..self.count).filter(|index| !self.pieces.replaced.contains(index))
    }

    /// Adds a job that reads these files.
    pub fn push(&mut self, files: &[Input], events: Option<Events>) {
        match self.ranges.last().filter(|_| events.is_some_and(|events| events.skip > 0)) {
            Some(same_file) => self.ranges.push(same_file.clone()),
            None => {
                self.ranges.push(self.inputs.len()..self.inputs.len() + files.len());
                self.inputs.extend_from_slice(files);
            }
        }
        self.events.extend(events);
        self.count += 1;
    }

    /// The bytes that workers copy for each job from position `first` on. Files that they see are read in place.
    pub fn copied(&self, first: u32) -> impl Iterator<Item = u64> {
        let copied = |files: &[Input]| {
            files.iter().filter(|input| !input.is_path()).fold(0_u64, |sum, input| sum.saturating_add(input.bytes))
        };
        (first..self.count).map(move |index| copied(self.files(index)))
    }

    /// The input files of a job.
    pub fn files(&self, index: u32) -> &[Input] {
        self.ranges.get(index as usize).map_or(&[], |job| &self.inputs[job.clone()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::test_runner::{Config, RngSeed};

    fn inputs(sizes: &[u64]) -> Vec<Input> {
        sizes.iter().map(|&bytes| Input::new("", bytes)).collect()
    }

    #[test]
    fn jobs_get_as_many_files_as_fit() {
        for (files, bytes, sizes, jobs) in [
            (2, u64::MAX, &[1, 1, 1, 1, 1][..], &[0..2, 2..4, 4..5][..]),
            (9, 10, &[4, 6, 1, 20, 0, 9], &[0..2, 2..3, 3..5, 5..6]),
            (1, 10, &[0, 0], &[0..1, 1..2]),
            (5, 0, &[], &[]),
        ] {
            assert_eq!(SplitRule { bytes, ..SplitRule::files(files) }.split(&inputs(sizes)), jobs, "{sizes:?}");
        }
    }

    #[test]
    fn each_event_is_in_one_job_also_after_more_files() {
        let listed = |events| Input { events: Some(events), ..Input::new("", 0) };
        let mut jobs = Jobs::default();
        jobs.add(vec![listed(5), Input::new("", 0)], SplitRule::events(4, 2)).unwrap();
        jobs.add(inputs(&[0; 3]), SplitRule::events(4, 2)).unwrap();
        assert_eq!(jobs.ranges, [0..1, 0..1, 1..2, 2..4, 4..5]);
        let events: Vec<_> = jobs.events.iter().map(|job| (job.first, job.skip, job.count)).collect();
        assert_eq!(events, [(1, 0, 4), (5, 4, 1), (6, 0, 2), (8, 0, 4), (12, 0, 2)]);
        for (file, why) in [(listed(0), "0 events"), (Input::new("", 0), "FILE^EVENTS")] {
            assert!(jobs.add(vec![file], SplitRule::events(4, 0)).unwrap_err().to_string().contains(why));
        }
    }

    proptest::proptest! {
        #![proptest_config(Config { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn each_file_is_in_one_job(sizes in proptest::collection::vec(0_u64..100, 0..60), files in 1_u32..9, bytes in 0_u64..300) {
            let inputs = inputs(&sizes);
            let jobs = SplitRule { bytes, ..SplitRule::files(files) }.split(&inputs);
            let all: Vec<usize> = jobs.iter().cloned().flatten().collect();
            assert_eq!(all, (0..sizes.len()).collect::<Vec<_>>());
            for job in &jobs {
                let sum: u64 = sizes[job.clone()].iter().sum();
                assert!(job.len() <= files as usize && (sum <= bytes || sum == sizes[job.start]));
            }
            // No job could have taken the first file of the next.
            for pair in jobs.windows(2) {
                let sum: u64 = sizes[pair[0].start..=pair[1].start].iter().sum();
                assert!(pair[0].len() == files as usize || sum > bytes);
            }
        }
    }
}
