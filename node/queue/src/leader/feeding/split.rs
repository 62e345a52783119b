//! The splitter, which turns a list of files into slices.
//!
//! As in PanDA, the list is first cut into *ranges*, which end with each file and after every so many events. A job gets
//! consecutive ranges until the next one would exceed a limit. The result depends only on the files and their order, not
//! on how many of them are known at a time.

use crate::records::plan::feed::{InputFile, JobSlice, Position};

/// How much input each job, and the whole task, gets. A job gets at least one range.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Limits {
    /// The number of events after which the list is cut. `None`: each file is one range.
    pub range_events: Option<u64>,
    /// That count starts again with each file, and the end of a file is not joined with the next one. This is for
    /// programs that are not told where in a file to begin.
    pub aligns_with_files: bool,
    /// This and the next two limit a job.
    pub ranges: u64,
    pub events: Option<u64>,
    pub bytes: Option<u64>,
    /// The number of files at the start of the list that the task skips.
    pub offset: u32,
    pub total_files: Option<u64>,
    pub total_events: Option<u64>,
}

fn reaches(amount: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| amount >= limit)
}

fn exceeds(amount: u64, more: Option<u64>, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| amount.saturating_add(more.unwrap_or(0)) > limit)
}

impl Limits {
    /// Whether a file whose events are unknown cannot be processed. It then gets a slice of its own.
    pub fn needs_counts(&self) -> bool {
        self.range_events.or(self.total_events).is_some()
    }

    /// The next slices, each with its number of ranges. `files` is the list from `from.file` on. Files that do not fill
    /// a slice are left for later, unless they are the last.
    pub fn split(self, from: Position, files: &[InputFile], is_last: bool) -> Splitter<'_> {
        Splitter { limits: self, files, base: from.file, is_last, position: from, has_enough: false }
    }
}

pub struct Splitter<'a> {
    limits: Limits,
    files: &'a [InputFile],
    base: u32,
    is_last: bool,
    /// Where the next slice begins.
    pub position: Position,
    /// The task needs no more input. This is final once the iterator has ended.
    pub has_enough: bool,
}

#[derive(Clone, Copy)]
struct EventRange<'a> {
    file: &'a InputFile,
    events: Option<u64>,
    end: Position,
}

impl<'a> Splitter<'a> {
    /// The range that begins at this position, if it is known and the task needs it.
    fn range_at(&mut self, at: Position) -> Option<EventRange<'a>> {
        let limits = self.limits;
        self.has_enough = reaches(at.file.saturating_sub(limits.offset).into(), limits.total_files)
            || reaches(at.events, limits.total_events);
        let file = self.files.get((at.file - self.base) as usize).filter(|_| !self.has_enough)?;
        let next_file = Position { file: at.file + 1, event: 0, ..at };
        if at.file < limits.offset {
            return Some(EventRange { file, events: None, end: next_file });
        }
        let Some((length, all)) = limits.range_events.zip(file.events) else {
            let events = at.events.saturating_add(file.events.unwrap_or(0));
            return Some(EventRange {
                file,
                events: file.events,
                end: Position { events, begun: (0, 0), ..next_file },
            });
        };
        let starts_afresh = at.event == 0 && (limits.aligns_with_files || at.begun.1 != file.section);
        let (length, unread) = (length.max(1), all.saturating_sub(at.event));
        let begun = if starts_afresh { 0 } else { at.begun.0 % length };
        let mut events = unread.min(length - begun);
        // Many programs have the length of a range among their constant arguments, and would ignore a shorter one. So a
        // range that would pass the limit is left out, unless it is the only one.
        if exceeds(at.events, Some(events), limits.total_events) {
            self.has_enough = at.events > 0;
            events = limits.total_events.filter(|_| !self.has_enough)?;
        }
        let end = if events == unread { next_file } else { Position { event: at.event + events, ..at } };
        let end = Position { events: at.events.saturating_add(events), begun: (begun + events, file.section), ..end };
        Some(EventRange { file, events: Some(events), end })
    }

    /// Skips what no job needs.
    fn first_range(&mut self) -> Option<EventRange<'a>> {
        let counts_events = self.limits.range_events.and(self.limits.events).is_some();
        loop {
            let range = self.range_at(self.position)?;
            if self.position.file >= self.limits.offset && !(counts_events && range.events == Some(0)) {
                return Some(range);
            }
            self.position = range.end;
        }
    }
}

impl Iterator for Splitter<'_> {
    type Item = (JobSlice, u64);

    fn next(&mut self) -> Option<Self::Item> {
        let (limits, first) = (self.limits, self.first_range()?);
        let is_usable = |range: EventRange<'_>| range.events.is_some() || !limits.needs_counts();
        let (start, mut end) = (self.position, first.end);
        let (mut ranges, mut bytes, mut events) = (1, first.file.bytes.unwrap_or(0), first.events);
        let is_alone = !is_usable(first) || limits.aligns_with_files && limits.events.is_some() && start.event > 0;
        while !is_alone
            && ranges < limits.ranges
            && !reaches(bytes, limits.bytes)
            && !reaches(end.events - start.events, limits.events)
        {
            let next = match self.range_at(end) {
                Some(next) => next,
                None if self.has_enough || self.is_last => break,
                None => return None,
            };
            // As in PanDA, each range counts with the size of its whole file.
            let more_bytes = next.file.bytes;
            if (next.file.section, next.file.group) != (first.file.section, first.file.group)
                || !is_usable(next)
                || exceeds(end.events - start.events, next.events, limits.events)
                || exceeds(bytes, more_bytes, limits.bytes)
            {
                break;
            }
            (ranges, bytes, end) = (ranges + 1, bytes.saturating_add(more_bytes.unwrap_or(0)), next.end);
            events = events.zip(next.events).map(|(sum, more)| sum.saturating_add(more));
        }
        self.position = end;
        let files = start.file..end.file + u32::from(end.event > 0);
        Some((
            JobSlice { files, skip: start.event, events_before: start.events, events, secondary: Vec::new() },
            ranges,
        ))
    }
}
