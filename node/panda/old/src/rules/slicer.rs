//! Divides the files of finished jobs into [slices](moso_queue::records::workflow::slices).
//!
//! The result depends only on the files and their order, not on how many of them are known at a time.

use crate::rules::secondary::times;
use moso_queue::records::workflow::slices::{Cursor, SECONDARIES_MAX, SLICES_MAX, Slice, Sliced, Slicing};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSize {
    pub bytes: u64,
    pub events: Option<u64>,
}

/// How much input each job, and the whole step, gets. A job gets at least one file, or a part of one.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Limits {
    pub files: u64,
    pub bytes: Option<u64>,
    pub events: Option<u64>,
    /// Whether a job may begin and end within a file, so that it has exactly `events`.
    pub splits_files: bool,
    /// Whether a job with several files must have all their events even so.
    pub joins_whole_files: bool,
    /// Whether a file whose events are unknown cannot be processed. It then gets a slice of its own.
    pub needs_counts: bool,
    pub total_files: Option<u64>,
    pub total_events: Option<u64>,
    /// How many files of each secondary input a job gets for each of its own.
    pub ratios: [f64; SECONDARIES_MAX],
}

impl Limits {
    /// The next slices. `outputs` has the files of each finished job from `from.output` on. Files that do not fill a
    /// slice are left for the next call, unless they are the last.
    pub fn slice(&self, from: Cursor, outputs: &[Vec<FileSize>], is_last: bool) -> Sliced {
        let mut slicer =
            Slicer { limits: self, at: from, open: None, open_bytes: 0, drops_rest: false, slices: Vec::new() };
        while let Some(files) = outputs.get((slicer.at.output - from.output) as usize) {
            match files.get(slicer.at.file as usize) {
                None => (slicer.at.output, slicer.at.file) = (slicer.at.output + 1, 0),
                Some(_) if slicer.has_enough() || slicer.slices.len() == SLICES_MAX => break,
                Some(&file) => slicer.advance(file),
            }
        }
        let has_enough = slicer.has_enough();
        if is_last || has_enough {
            slicer.close();
        }
        let next = slicer.open.map_or(slicer.at, |open| open.start);
        Sliced { from, to: Slicing { next, examined: slicer.at.output, has_enough }, slices: slicer.slices }
    }

    /// The positions of the files that the step still needs, wholly or in part, after its `last` slice, and whether it
    /// needs no later ones. `files` begins with the first file of the finished job in which that slice starts.
    pub fn unsliced(&self, last: Slice, files: &[FileSize]) -> (Vec<usize>, bool) {
        let (start, in_last) = (last.start, last.events.unwrap_or(0));
        let (mut sliced, mut total) = (start.event.saturating_add(in_last), start.total_events.saturating_add(in_last));
        let (mut needed, before) = (Vec::new(), total);
        for (nth, (position, file)) in (0_u64..).zip(files.iter().enumerate().skip(start.file as usize)) {
            let events = file.events.unwrap_or(0);
            let unread = events.saturating_sub(sliced);
            sliced = sliced.saturating_sub(events);
            let is_sliced = nth < u64::from(last.files) && (unread == 0 || last.events.is_none());
            if is_sliced || self.splits_files && file.events == Some(0) {
                continue;
            }
            // The file's first range completes the job that the files before it have begun.
            let begun = self.events.and_then(|each| (total - before).checked_rem(each)).unwrap_or(0);
            let least = if self.splits_files && total > 0 { unread.min(room(begun, self.events)).max(1) } else { 1 };
            if reaches(start.total_files + nth, self.total_files) || least > room(total, self.total_events) {
                return (needed, true);
            }
            needed.push(position);
            total = total.saturating_add(unread);
        }
        (needed, false)
    }
}

struct Slicer<'a> {
    limits: &'a Limits,
    at: Cursor,
    /// The slice that is being filled.
    open: Option<Slice>,
    open_bytes: u64,
    /// The next range of events would pass the limit for the whole step.
    drops_rest: bool,
    slices: Vec<Slice>,
}

fn reaches(amount: u64, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| amount >= limit)
}

/// How much more than `amount` a limit allows.
fn room(amount: u64, limit: Option<u64>) -> u64 {
    limit.map_or(u64::MAX, |limit| limit.saturating_sub(amount))
}

impl Slicer<'_> {
    fn has_enough(&self) -> bool {
        self.drops_rest
            || reaches(self.at.total_files, self.limits.total_files)
            || reaches(self.at.total_events, self.limits.total_events)
    }

    /// Skips the file at the cursor, closes the open slice before it, or adds it to that slice.
    fn advance(&mut self, file: FileSize) {
        let limits = self.limits;
        let unread = file.events.map(|events| events.saturating_sub(self.at.event));
        if limits.splits_files && unread == Some(0) && self.open.is_none() {
            return self.pass_file();
        }
        let is_unusable = limits.needs_counts && unread.is_none();
        let wanted = room(self.open.and_then(|open| open.events).unwrap_or(0), limits.events);
        let takes_part = limits.splits_files && !(limits.joins_whole_files && self.open.is_some());
        let mut events = unread.map(|unread| if takes_part { unread.min(wanted) } else { unread });
        let fits = !is_unusable && events.unwrap_or(0) <= wanted && file.bytes <= room(self.open_bytes, limits.bytes);
        if self.open.is_some() && !fits {
            return self.close();
        }
        // As in any other task, a range that would pass the limit is left out, unless it is the only one.
        let allowed = room(self.at.total_events, limits.total_events);
        if limits.splits_files && events > Some(allowed) {
            if self.at.total_events > 0 {
                self.drops_rest = true;
                return;
            }
            events = Some(allowed);
        }
        let open = self.add(file.bytes, events);
        if events == unread {
            self.pass_file();
        }
        let is_full = u64::from(open.files) >= limits.files
            || limits.joins_whole_files && open.start.event > 0
            || reaches(open.events.unwrap_or(0), limits.events)
            || reaches(self.open_bytes, limits.bytes);
        if is_full || is_unusable {
            self.close();
        }
    }

    /// Adds so many events of the file at the cursor to the open slice, and returns that.
    fn add(&mut self, bytes: u64, events: Option<u64>) -> Slice {
        let open = self.open.get_or_insert(Slice { start: self.at, events: Some(0), ..Slice::default() });
        (open.end, open.files) = (self.at.output + 1, open.files + 1);
        open.events = open.events.zip(events).map(|(sum, events)| sum.saturating_add(events));
        self.open_bytes = self.open_bytes.saturating_add(bytes);
        self.at.event += events.unwrap_or(0);
        self.at.total_events = self.at.total_events.saturating_add(events.unwrap_or(0));
        *open
    }

    fn pass_file(&mut self) {
        self.at = Cursor { file: self.at.file + 1, event: 0, total_files: self.at.total_files + 1, ..self.at };
    }

    fn close(&mut self) {
        let Some(slice) = self.open.take() else { return };
        for (used, ratio) in self.at.secondary_files.iter_mut().zip(self.limits.ratios) {
            // So many files are used only if they are reused, and then it does no harm to start over.
            *used = used.wrapping_add(times(ratio, slice.files as usize) as u32);
        }
        self.slices.push(slice);
        self.open_bytes = 0;
    }
}
