//! Verifies the log of a stopped node: checksums, gaps, terms and hard states.

use crate::data_tools::finding::{Remedy, Report};
use moso_queue::meta::MetaCommand;
use moso_queue::records::command::{Command, read_entry};
use moso_store::SegmentLog;
use moso_store::folders::log_dir;
use moso_store::log::{Surveyed, Use, survey};
use raft::eraftpb::{Entry, EntryType};
use std::path::Path;

/// Bytes of entries read at a time.
const READ_BYTES: u64 = 8 << 20;

/// Verifies the log in a data folder. Returns the log if it can be read.
pub fn verify(data: &Path, report: &mut Report<'_>) -> Option<SegmentLog> {
    let dir = log_dir(data);
    if !dir.exists() {
        report.finding("log", "the directory is missing", Remedy::ReplaceNode);
        return None;
    }
    let (files, missing) = match survey(&dir) {
        Ok(found) => found,
        Err(error) => {
            report.finding("log", &error, Remedy::CheckDisk.unless_newer(&error));
            return None;
        }
    };
    let mut told = !missing.is_empty();
    for number in missing {
        report.finding(format_args!("log, segment {number}"), "is missing", Remedy::ReplaceNode);
    }
    let opened = SegmentLog::open_read_only(&dir);
    for file in &files {
        told |= verify_file(file, opened.is_ok(), report);
    }
    let used = files.iter().filter(|file| matches!(file.part, Use::Newest(_) | Use::Needed(_)));
    let (used, batches) = used.fold((0, 0), |(used, batches), file| (used + 1, batches + file.batches));
    report.note(format_args!(
        "log: {used} segments in use, {batches} complete writes, {} unused files or files kept for job bodies",
        files.len() - used
    ));
    match opened {
        Ok(log) => {
            log.shards().into_iter().for_each(|shard| verify_shard(&log, shard, report));
            Some(log)
        }
        Err(error) => {
            if !told {
                report.finding("log", error, Remedy::ReplaceNode);
            }
            None
        }
    }
}

/// Reports damage in a file. Returns whether it makes the log unreadable.
fn verify_file(file: &Surveyed, log_opens: bool, report: &mut Report<'_>) -> bool {
    let name = format!("log/{}", super::name(&file.path));
    let mut grave = false;
    for (at, what) in &file.damage {
        // There are two copies of the head, and the log may not need the file at all.
        let copy = *at == 0 && (file.part != Use::Unknown || log_opens);
        grave |= !copy;
        let remedy = if copy { Remedy::CheckDisk } else { Remedy::ReplaceNode };
        report.finding(format_args!("{name} at byte {at}"), what, remedy);
    }
    if let Some(at) = file.restored {
        let what = "the last block is damaged; the node restores it from its copy when it starts";
        report.finding(format_args!("{name} at byte {at}"), what, Remedy::CheckDisk);
    }
    if file.torn {
        report.note(format_args!(
            "{name} at byte {}: an incomplete write, typical of a crash; it was never acknowledged",
            file.end
        ));
    }
    grave
}

fn verify_shard(log: &SegmentLog, shard: u16, report: &mut Report<'_>) {
    let held = log.load(shard);
    let location = |index: u64| format!("log of shard {shard}, index {index}");
    let mut last_term = held.truncated.1;
    let mut next = held.first_index;
    while next <= held.last_index {
        let entries = match log.entries(shard, next, held.last_index + 1, READ_BYTES) {
            Ok(entries) => entries,
            Err(error) => {
                report.finding(location(next), error, Remedy::ReplaceNode);
                return;
            }
        };
        for entry in entries {
            if entry.term < last_term {
                let what = format!("its term ({}) is lower than the previous entry's term ({last_term})", entry.term);
                report.finding(location(entry.index), what, Remedy::ReplaceNode);
            }
            last_term = entry.term;
            if let Err(what) = decodes(shard, &entry) {
                report.finding(location(entry.index), what, Remedy::ReplaceNode);
            }
            next = entry.index + 1;
        }
    }
    let state = &held.hard_state;
    if state.term < last_term {
        let what =
            format!("the last vote's term ({}) is lower than the last log entry's term ({last_term})", state.term);
        report.finding(location(held.last_index), what, Remedy::ReplaceNode);
    }
    if state.commit > held.last_index {
        let what =
            format!("entry {} is committed, but the log ends before it: the end of the log is lost", state.commit);
        report.finding(location(held.last_index), what, Remedy::ReplaceNode);
    }
}

/// Checks that an entry can be decoded.
fn decodes(shard: u16, entry: &Entry) -> std::result::Result<(), String> {
    if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
        return Ok(());
    }
    if shard == 0 {
        let (_, command) = entry.data.split_first_chunk::<8>().ok_or("the meta group log entry is too short")?;
        return MetaCommand::decode(command).map(drop).map_err(|error| error.to_string());
    }
    let all = || -> std::result::Result<(), moso_queue::Error> {
        let (_, commands) = read_entry(entry.data.clone())?;
        commands.into_iter().try_for_each(|command| Command::decode(command).map(drop))
    };
    all().map_err(|error| error.to_string())
}
