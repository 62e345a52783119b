//! Has Rucio copy the input of tasks to a site, and lets their jobs go as it arrives.
//!
//! A task's shard records which jobs still wait. Its leader goes on from there, and learns from Rucio what is on its
//! way, so a repeat changes nothing.

use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::input::files::description;
use crate::node::Undelivered;
use crate::rucio::inputs::file_name;
use crate::service::PandaService;
use moso_proto::step::Role;
use moso_proto::{TaskId, setting};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::records::near::Transfer;
use moso_queue::records::plan::feed::List;
use moso_rucio::{Arrival, FileName, near};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Shortest and longest pause between two looks at a task. In between, it is a tenth of the time in which nothing arrived.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// A look covers twice as many files as may be on their way, so that a slow one does not leave the link idle, within this
/// range.
const LOOK_FILES: Range<usize> = 1_000..20_000;

/// The next jobs whose input is brought.
#[derive(Default)]
struct Next {
    /// The position of each job, and those of its files in the task's input.
    jobs: Vec<(u32, Range<usize>)>,
    /// The position of each of their files, and that of the first job that needs it.
    files: BTreeMap<usize, u32>,
    /// The first job that is left for a later look.
    later: Option<u32>,
}

/// How far a transfer has come.
struct Progress {
    transfer: Transfer,
    /// Half-open ranges of the jobs that can start although an earlier job still waits.
    ahead: Vec<(u32, u32)>,
}

impl From<Transfer> for Progress {
    fn from(transfer: Transfer) -> Self {
        Progress { transfer, ahead: Vec::new() }
    }
}

impl Next {
    /// Takes whole jobs until they have `files_max` files.
    fn of(waiting: impl Iterator<Item = (u32, Range<usize>)>, files_max: usize) -> Next {
        let mut next = Next::default();
        for (job, own) in waiting {
            if next.files.len() >= files_max {
                next.later = Some(job);
                break;
            }
            for file in own.clone() {
                next.files.entry(file).or_insert(job);
            }
            next.jobs.push((job, own));
        }
        next
    }

    /// `arrivals` has an entry for each file, and `max` is the storage's limit on transfers.
    fn progress(&self, old: &Transfer, arrivals: &[Arrival], max: usize) -> Progress {
        let missing = self.files.keys().zip(arrivals).filter(|(_, arrival)| !arrival.is_settled());
        let missing: BTreeSet<usize> = missing.map(|(file, _)| *file).collect();
        let (mut waits_from, mut ahead) = (None, Vec::<(u32, u32)>::new());
        for (job, own) in &self.jobs {
            if missing.range(own.clone()).next().is_some() {
                waits_from.get_or_insert(*job);
            } else if let Some(last) = ahead.last_mut().filter(|last| last.1 == *job) {
                last.1 += 1;
            } else if waits_from.is_some() {
                ahead.push((*job, job + 1));
            }
        }
        let (waits_from, summary) = (waits_from.or(self.later), Arrival::summary(arrivals, &old.to, max));
        if waits_from.is_none() && arrivals.iter().any(|arrival| *arrival != Arrival::There) {
            return given_up(old, &format!("only {summary}")).into();
        }
        let is_next = |(arrival, job): &(&Arrival, &u32)| **arrival == Arrival::There && Some(**job) >= waits_from;
        let files = arrivals.iter().zip(self.files.values()).filter(is_next).count() as u32;
        let note = waits_from.map(|_| format!("for the next jobs, {summary}")).unwrap_or_default();
        Progress { transfer: Transfer { waits_from, files, note: note.into(), ..old.clone() }, ahead }
    }
}

/// The end of a transfer that has not brought all files.
fn given_up(old: &Transfer, why: &str) -> Transfer {
    let note = format!("its jobs read their input from afar, because {why}");
    Transfer { waits_from: None, note: note.into(), ..old.clone() }
}

impl PandaService {
    /// Runs until `stopping`. Tasks take turns, so that each sees the rules of the one before.
    pub(crate) async fn bring_inputs(&self, mut stopping: watch::Receiver<bool>) {
        let mut turns: BTreeMap<TaskId, Instant> = BTreeMap::new();
        loop {
            let round = async {
                tokio::time::sleep(PAUSE_MIN).await;
                turns.retain(|_, turn| *turn > Instant::now());
                for due in self.node.undelivered().await {
                    if let std::collections::btree_map::Entry::Vacant(turn) = turns.entry(due.task) {
                        let start = Instant::now();
                        self.bring_some(&due).await;
                        turn.insert(Instant::now() + (due.idle / 10).max(start.elapsed()).min(PAUSE_MAX));
                    }
                }
            };
            tokio::select! {
                () = round => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    async fn bring_some(&self, due: &Undelivered) {
        let Some(old) = &due.near.transfer else { return };
        let view = self.view();
        let sites = view.queue_by_id(due.queue).map(|queue| self.sites(&queue.name)).unwrap_or_default();
        let open = || sites.iter().filter(|site| site.is_open);
        let progress: Progress = match open().next().is_some() && !open().any(|site| site.reads_from(&old.to)) {
            true => given_up(old, &format!("none of its open queues is near {} any more", old.to)).into(),
            false => self
                .ask_for_next(due, old)
                .await
                .unwrap_or_else(|refusal| Transfer { note: refusal.message.into(), ..old.clone() }.into()),
        };
        let Progress { transfer: mut new, ahead } = progress;
        let starts_ahead = new.waiting_without(&ahead).is_some();
        let has_advanced = starts_ahead || new.waits_from != old.waits_from || new.files > old.files;
        let wait_s = view.setting(&setting::TRANSFER_WAIT_S);
        if !has_advanced && due.idle.as_secs() >= wait_s {
            new = given_up(old, &format!("nothing arrived for {wait_s} s (transfer_wait_s): {}", new.note));
        }
        new.note = cut(&new.note, TEXT_BYTES_MAX).into();
        // If an update is lost, the next turn finds the same.
        if new != *old {
            let _ = self.node.delivered(due.task, new).await;
        }
        if starts_ahead {
            let _ = self.node.delivered_ahead(due.task, ahead).await;
        }
    }

    /// Asks for the files of the next jobs, and returns how far they have come.
    async fn ask_for_next(&self, due: &Undelivered, old: &Transfer) -> Result<Progress, Refusal> {
        let unknown = || Refusal::new(format!("node {} has no `rucio` in its configuration", self.node.number()));
        let rucio = &self.catalogue.as_ref().ok_or_else(unknown)?.rucio;
        let max = near::transfers_max(&self.sites("*"), &old.to);
        let (next, names) =
            self.next_files(due, old, max.saturating_mul(2).clamp(LOOK_FILES.start, LOOK_FILES.end)).await?;
        Ok(next.progress(old, &rucio.bring_files(&names, &old.to, max).await?, max))
    }

    /// Like [`next_files`](Self::next_files), for a task with a source.
    async fn next_fed_files(
        &self,
        due: &Undelivered,
        transfer: &Transfer,
        files_max: usize,
    ) -> Result<(Next, Vec<FileName>), Refusal> {
        let later = transfer.waits_from.unwrap_or(0)..self.feed_state(due.task.0).await?.jobs;
        let mut waiting: Vec<u32> = later.filter(|&job| transfer.is_for(job)).take(LOOK_FILES.end + 1).collect();
        let unread = if waiting.len() > LOOK_FILES.end { waiting.pop() } else { None };
        let slices = self.job_slices(due.task.0, waiting).await?;
        let needed = slices.into_iter().map(|(job, slice)| match due.near.storages_at(job) == &*transfer.to {
            true => (job, slice.files.start as usize..slice.files.end as usize),
            false => (job, 0..0),
        });
        let mut next = Next::of(needed, files_max);
        next.later = next.later.or(unread);
        let keys = next.files.keys().map(|&file| (List::Primary, file as u32)).collect();
        let rows = self.files_at(due.task.0, keys).await?;
        Ok((next, rows.values().map(|row| file_name(&description(row))).collect()))
    }

    /// The next jobs that wait, and the names of their files.
    async fn next_files(
        &self,
        due: &Undelivered,
        transfer: &Transfer,
        files_max: usize,
    ) -> Result<(Next, Vec<FileName>), Refusal> {
        let body = self.body_of(&self.node.finished(due.task, Role::Work, 0..0).await?).await?;
        let Body::Task(body) = body else { return Ok(Default::default()) };
        if body.is_fed() {
            return self.next_fed_files(due, transfer, files_max).await;
        }
        let Some(rules) = &body.foreign else { return Ok(Default::default()) };
        let (files, jobs) = rules.files_of_jobs(&body)?;
        let later = (0..).zip(jobs).skip(transfer.waits_from.unwrap_or(0) as usize);
        // A job that prefers another storage has its input there.
        let needed = |(job, own)| (job, if due.near.storages_at(job) == &*transfer.to { own } else { 0..0 });
        let next = Next::of(later.filter(|(job, _)| transfer.is_for(*job)).map(needed), files_max);
        let names = next.files.keys().map(|&file| file_name(files[file])).collect();
        Ok((next, names))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Arrival::{OnItsWay, There};

    #[test]
    fn a_job_waits_only_for_its_own_files() {
        // The second job shares a file with each of its neighbours. The last job is beyond this look.
        let next = Next::of((0..).zip([0..1, 0..2, 1..2, 2..3, 3..4]), 3);
        for (arrivals, waits_from, ahead) in [
            ([OnItsWay, There, There], 0, vec![(2, 4)]),
            ([There, OnItsWay, There], 1, vec![(3, 4)]),
            ([OnItsWay, Arrival::Stuck("lost".into()), Arrival::Queued], 0, vec![(2, 3)]),
            ([There, There, There], 4, vec![]),
        ] {
            let progress = next.progress(&Transfer::default(), &arrivals, 10);
            assert_eq!((progress.transfer.waits_from, progress.ahead), (Some(waits_from), ahead), "{arrivals:?}");
        }
    }
}
