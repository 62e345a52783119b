//! Verifies the archive and the status log of a replica: every record can be decoded and is filed under the right day,
//! and each ended job has one.

use crate::data_tools::finding::{Remedy, Report, name_some};
use crate::model::views::decode_change;
use bytes::Bytes;
use moso_base::error::{Result, damaged_record};
use moso_queue::Machine;
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::{Attempt, EndedJob, EndedRest};
use moso_queue::records::task::Task;
use moso_store::StateStore;
use moso_store::keys::EndedKind;
use std::collections::BTreeSet;

#[derive(Default)]
struct Archive {
    /// Numbers of ended jobs, in the order of their keys.
    jobs: Vec<u64>,
    /// For each ended task whose jobs must all have records: the number after its last job, the number of ended jobs,
    /// and the day of submission.
    tasks: Vec<(u64, u64, u64, u64)>,
    /// The oldest day with tasks that has not been thinned. Of earlier days, only some jobs were kept.
    oldest: Option<u16>,
    /// Numbers of records under a wrong key.
    misplaced: BTreeSet<u64>,
    /// Tasks up to this number may have lost some jobs by a deletion.
    partly_deleted: u64,
}

/// Verifies the archive. Sets `archived` to the number of ended jobs.
pub fn verify(store: &StateStore, machine: &Machine, report: &mut Report<'_>, archived: &mut usize) -> Result<()> {
    let shard = machine.shard().0;
    let mut archive = read(store, machine, shard)?;
    *archived = archive.jobs.len();
    archive.jobs.sort_unstable();
    let twice: BTreeSet<u64> = archive.jobs.windows(2).filter(|two| two[0] == two[1]).map(|two| two[0]).collect();
    name_some(shard, &twice, "has two records in the archive", report);
    let alive = archive.jobs.iter().copied().filter(|&seq| machine.job(seq).is_some()).collect();
    name_some(shard, &alive, "has not ended, but is in the archive", report);
    name_some(shard, &archive.misplaced, "it is archived under the wrong day, or has an invalid ID", report);
    if archive.jobs.len() as u64 > machine.ended_jobs() {
        let what = format!(
            "the archive contains more jobs ({}) than have ended ({})",
            archive.jobs.len(),
            machine.ended_jobs()
        );
        report.finding(format_args!("shard {shard}"), what, Remedy::ReplaceReplica(shard));
    }
    let live = machine.tasks_from(0).filter_map(|task| expected(&task, task.created_ms));
    name_some(shard, &incomplete(&archive, live), "has jobs that have ended but are missing from the archive", report);
    let ended = archive.tasks.iter().copied();
    name_some(
        shard,
        &incomplete(&archive, ended),
        "has ended, but some of its jobs have no record in the archive",
        report,
    );
    verify_rows(store, machine, report)
}

fn read(store: &StateStore, machine: &Machine, shard: u16) -> Result<Archive> {
    let mut archive = Archive { partly_deleted: machine.retention().partly_deleted, ..Archive::default() };
    let (mut first_day, mut last_thinned) = (None, None);
    for day in store.ended_days(0..=u16::MAX)? {
        last_thinned = store.has_begun_thinning(day)?.then_some(day).or(last_thinned);
    }
    store.for_each_ended(|day, kind, seq, bytes| {
        let whole_day = Some(day).filter(|day| Some(*day) > last_thinned);
        first_day = first_day.or(whole_day);
        let bytes = Bytes::copy_from_slice(bytes);
        let damaged = |error: moso_queue::Error| damaged_record(shard, seq, &error);

        let ended_ms = match kind {
            EndedKind::Job => {
                archive.jobs.push(seq);
                EndedJob::decode(seq, bytes).map_err(damaged)?.ended_ms
            }
            EndedKind::Task => {
                archive.oldest = archive.oldest.or(whole_day);
                let task = EndedTask::decode(seq, bytes).map_err(damaged)?.task;
                archive.tasks.extend(expected(&task, task.created_ms));
                task.ended_ms
            }
        };
        if ended_ms / DAY_MS != u64::from(day) || seq >= machine.next_seq() {
            archive.misplaced.insert(seq);
        }
        Ok(())
    })?;
    archive.oldest = archive.oldest.or(first_day);
    Ok(archive)
}

/// For a task: its number, the number after its last job, how many jobs must have a record, and the time of submission.
/// `None`: it had array jobs without a record.
fn expected(task: &Task, created_ms: u64) -> Option<(u64, u64, u64, u64)> {
    let behind = task.first() + u64::from(task.jobs);
    let unmade = task.rest_ended().is_some() || task.plan.as_ref().is_some_and(|plan| !plan.progress.ended.is_empty());
    (!unmade).then(|| (task.seq, behind, u64::from(task.ended()), created_ms))
}

/// Tasks for which the archive has too few or too many jobs. Ignores tasks that are older than the oldest day, because
/// some of their jobs may have been deleted.
fn incomplete(archive: &Archive, tasks: impl Iterator<Item = (u64, u64, u64, u64)>) -> BTreeSet<u64> {
    let oldest = archive.oldest.map_or(u64::MAX, |day| u64::from(day) * DAY_MS);
    let before = |seq: u64| archive.jobs.partition_point(|&job| job < seq) as u64;
    tasks
        .filter(|&(seq, behind, ..)| seq > archive.partly_deleted || behind == seq + 2)
        .filter(|&(seq, behind, ended, created_ms)| created_ms >= oldest && before(behind) - before(seq) != ended)
        .map(|(seq, ..)| seq)
        .collect()
}

fn verify_rows(store: &StateStore, machine: &Machine, report: &mut Report<'_>) -> Result<()> {
    let shard = machine.shard().0;
    let mut misplaced = BTreeSet::new();
    store.for_each_row(|day, seq, bytes| {
        let row = decode_change(seq, Bytes::copy_from_slice(bytes)).map_err(|e| damaged_record(shard, seq, &e))?;
        if row.time_ms / DAY_MS != u64::from(day) || seq >= machine.next_seq() {
            misplaced.insert(seq);
        }
        Ok(())
    })?;
    for day in store.ended_days(0..=u16::MAX)? {
        let mut damage = None;
        store.attempts(day, 0..u64::MAX, |seq, record| {
            damage = Attempt::decode(seq, record).err().map(|error| damaged_record(shard, seq, &error));
            damage.is_none()
        })?;
        damage.take().map_or(Ok(()), Err)?;
        store.earlier_ends(day, 0..u64::MAX, |seq, record| {
            damage = EndedJob::decode(seq, record).err().map(|error| damaged_record(shard, seq, &error));
            damage.is_none()
        })?;
        damage.take().map_or(Ok(()), Err)?;
        store.ended_rests(day, 0..u64::MAX, |seq, record| {
            damage = EndedRest::decode(seq, record).err().map(|error| damaged_record(shard, seq, &error));
            damage.is_none()
        })?;
        damage.map_or(Ok(()), Err)?;
    }
    name_some(
        shard,
        &misplaced,
        "its status log entry is stored under the wrong day, or has an invalid job ID",
        report,
    );
    Ok(())
}
