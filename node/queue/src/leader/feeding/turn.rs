//! Computes one turn of a feed, and the commands that record it.

use super::{FeedState, Limits, Secondary, TURN_PAUSE_S};
use crate::records::plan::feed::{Commit, Fed, InputFile, JobSlice, List, Lists, Position, SourceState, Supply};

/// Approximate size of the rows in one command, so that it delays other commands only briefly.
const COMMAND_BYTES: usize = 512 << 10;
/// What a row costs besides its variable parts.
const ROW_BYTES: usize = 100;

/// How a task's lists become jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rule {
    pub limits: Limits,
    pub secondaries: Vec<Secondary>,
}

/// What a source delivers in one turn.
#[derive(Clone, Debug, Default)]
pub struct Delivery {
    pub files: Vec<InputFile>,
    /// The supplies, each with the number of its input. A later turn has them only if some have grown, and then all.
    pub secondary: Vec<(u16, Vec<InputFile>)>,
    /// No more files are expected, so the last job may be short.
    pub is_last: bool,
}

/// Why a list cannot be split any further.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// This supply has too few files for the next job.
    Shortage(Supply),
    NoJobIds,
}

#[derive(Clone, Debug, Default)]
pub struct Turn {
    /// The primary list from `base` on, of which the rows below `stored` exist.
    files: Vec<InputFile>,
    base: u32,
    stored: u32,
    pub secondary: Vec<InputFile>,
    pub first_job: u32,
    pub slices: Vec<JobSlice>,
    pub obstacle: Option<Obstacle>,
    /// The caller adds the note, and what the new jobs need.
    pub commit: Commit,
}

impl Rule {
    /// `unsplit` has the rows in [`FeedState::unsplit`].
    pub fn turn(&self, state: &FeedState, mut unsplit: Vec<InputFile>, delivery: Delivery) -> Turn {
        let (mut lists, is_last) = (state.feed.lists.clone(), delivery.is_last);
        unsplit.extend(delivery.files);
        let mut turn = Turn {
            files: unsplit,
            base: lists.next.file,
            stored: lists.files,
            first_job: state.jobs,
            ..Turn::default()
        };
        let base = lists.secondary().end;
        if !delivery.secondary.is_empty() {
            lists.supplies.clear();
        }
        for (input, files) in delivery.secondary {
            let (start, sizes) = (base + turn.secondary.len() as u32, files.iter().filter_map(|file| file.bytes));
            let (total_bytes, largest_bytes) = (sizes.clone().fold(0, u64::saturating_add), sizes.max().unwrap_or(0));
            lists.supplies.push(Supply {
                input,
                files: start..start + files.len() as u32,
                used: state.feed.lists.supplies.get(lists.supplies.len()).map_or(0, |old| old.used),
                total_bytes,
                largest_bytes,
            });
            turn.secondary.extend(files);
        }
        self.split(&mut turn, lists.clone(), is_last, state.spare);
        // This needs the whole list, and so is not for tasks whose jobs must not depend on when their files arrive.
        let may_share = state.jobs == 0 && is_last && !state.reads_as_written() && self.limits.range_events.is_some();
        if may_share && matches!(turn.obstacle, Some(Obstacle::Shortage(_))) {
            self.split(&mut turn, Lists { shares_secondary: true, ..lists.clone() }, is_last, state.spare);
            if turn.obstacle.is_some() {
                self.split(&mut turn, lists, is_last, state.spare);
            }
        }
        let Commit { source, lists, taken, .. } = &mut turn.commit;
        if *source == SourceState::Enough {
            let needed = lists.next.file + u32::from(lists.next.event > 0);
            turn.files.truncate((needed.max(turn.stored) - turn.base) as usize);
        } else if *source == SourceState::Open && is_last && state.parent.as_ref().is_none_or(|parent| parent.has_ended)
        {
            // Files that are added later begin with a full range.
            (*source, lists.next.begun) = (SourceState::Complete, (0, 0));
        }
        lists.files = turn.base + turn.files.len() as u32;
        *taken = state.parent.as_ref().map_or(0, |parent| parent.unread.end);
        turn
    }

    fn split(&self, turn: &mut Turn, mut lists: Lists, is_last: bool, spare: u32) {
        let mut splitter = self.limits.split(lists.next, &turn.files, is_last);
        turn.slices.clear();
        turn.obstacle = loop {
            let Some((mut slice, ranges)) = splitter.next() else {
                lists.next = splitter.position;
                break None;
            };
            if turn.slices.len() >= spare as usize {
                break Some(Obstacle::NoJobIds);
            }
            if let Err(obstacle) = self.add_secondary(&mut lists, &mut slice, ranges, |_| true) {
                break Some(obstacle);
            }
            (lists.next, lists.largest.events) =
                (splitter.position, lists.largest.events.max(slice.events.unwrap_or(0)));
            turn.slices.push(slice);
        };
        let source = match turn.obstacle {
            Some(_) => SourceState::Incomplete,
            None if splitter.has_enough => SourceState::Enough,
            None => SourceState::Open,
        };
        turn.commit = Commit { source, lists, jobs: turn.slices.len() as u32, ..Commit::default() };
    }

    /// Leaves the lists unchanged if it fails.
    fn add_secondary(
        &self,
        lists: &mut Lists,
        slice: &mut JobSlice,
        ranges: u64,
        is_wanted: fn(&Secondary) -> bool,
    ) -> Result<(), Obstacle> {
        let (pairs, offset) = (lists.shares_secondary || self.limits.range_events.is_none(), self.limits.offset);
        let paired = pairs.then(|| slice.files.start.saturating_sub(offset)..slice.files.end.saturating_sub(offset));
        let mut supplies = lists.supplies.clone();
        for of_input in supplies.chunk_by_mut(|one, next| one.input == next.input) {
            let Some(input) = self.secondaries.get(usize::from(of_input[0].input)).copied().filter(is_wanted) else {
                continue;
            };
            let is_large_enough =
                of_input.iter().map(|supply| supply.files.len() as u64).sum::<u64>() >= input.least(ranges);
            for supply in of_input {
                let parts = input.take(supply, ranges, paired.clone()).filter(|_| is_large_enough);
                let parts = parts.ok_or_else(|| Obstacle::Shortage(supply.clone()))?;
                slice
                    .secondary
                    .extend(parts.into_iter().filter(|part| !part.is_empty()).map(|part| (supply.input, part)));
            }
        }
        lists.supplies = supplies;
        Ok(())
    }

    /// Divides a job of whole files into jobs of at most so many files and bytes. The first one takes its place, and keeps
    /// those of its secondary files that do not belong to particular primary ones.
    pub fn divide(
        &self,
        lists: &mut Lists,
        job: &JobSlice,
        files: &[InputFile],
        (ranges, bytes): (u64, Option<u64>),
    ) -> Result<Vec<JobSlice>, Obstacle> {
        let start = Position { file: job.files.start, events: job.events_before, ..Position::default() };
        let is_paired: fn(&Secondary) -> bool = |input| input.per_file().is_some();
        let mut parts = Vec::new();
        for (mut part, ranges) in (Limits { ranges, bytes, ..Limits::default() }).split(start, files, true) {
            if parts.is_empty() {
                part.secondary.clone_from(&job.secondary);
                part.secondary.retain(|(input, _)| !self.secondaries.get(usize::from(*input)).is_some_and(is_paired));
            }
            self.add_secondary(lists, &mut part, ranges, if parts.is_empty() { is_paired } else { |_| true })?;
            parts.push(part);
        }
        Ok(parts)
    }
}

impl Turn {
    /// The files from the first that was not split before, and the position of that one.
    pub fn files(&self) -> (&[InputFile], u32) {
        (&self.files, self.base)
    }

    pub fn new_files(&self) -> &[InputFile] {
        &self.files[(self.stored - self.base) as usize..]
    }

    pub fn files_of(&self, slice: &JobSlice) -> &[InputFile] {
        &self.files[(slice.files.start - self.base) as usize..(slice.files.end - self.base) as usize]
    }

    /// Each command must be applied before the next is proposed. `token` is the feed's, and `random` tells this turn from
    /// all others. `pause_s` is the time until the next turn.
    pub fn commands(self, mut token: u64, mut random: u64, pause_s: u32) -> impl Iterator<Item = Fed> {
        let primary = (self.base..).zip(self.files).skip((self.stored - self.base) as usize);
        let secondary = self.commit.lists.secondary().zip(self.secondary).map(|(n, file)| (List::Secondary, n, file));
        let mut files = primary.map(|(n, file)| (List::Primary, n, file)).chain(secondary);
        let (mut slices, mut commit) = ((self.first_job..).zip(self.slices), Some(self.commit));
        std::iter::from_fn(move || {
            random = random.wrapping_add(1);
            let (from, mut bytes) = (std::mem::replace(&mut token, random), 0);
            let mut fed = Fed { from, to: token, pause_s: TURN_PAUSE_S, ..Fed::default() };
            while bytes < COMMAND_BYTES {
                if let Some(row) = files.next() {
                    bytes +=
                        ROW_BYTES + row.2.description.len() + row.2.storages.iter().map(String::len).sum::<usize>();
                    fed.files.push(row);
                } else if let Some(row) = slices.next() {
                    bytes += ROW_BYTES + size_of_val(&row.1.secondary[..]);
                    fed.slices.push(row);
                } else {
                    return Some(Fed { commit: Some(commit.take()?), pause_s, ..fed });
                }
            }
            Some(fed)
        })
    }
}
