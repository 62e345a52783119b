//! Collects ended jobs, and decides when they are worth a file.

use super::archive::{Stores, Unread};
use super::background::Shutdown;
use crate::model::views;
use crate::shared_state::NodeState;
use crate::shared_state::ends::{Source, Taken, include};
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error::damaged_record;
use moso_parquet::{Day, Layout, Row};
use moso_proto::ShardId;
use moso_proto::history::{ATTEMPTS, RETRIED, day_folder};
use moso_proto::v1::JobView;
use moso_queue::meta::MetaView;
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::job::{Attempt, EndedJob, EndedRest};
use moso_queue::records::retention::HistoryMark;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// So many jobs are written at once, and read from the archive in a round.
const FILE_JOBS: usize = 50_000;
/// While so many jobs wait, because the folder fails, no more are taken.
const WAITING_MAX: usize = 4 * FILE_JOBS;
/// Under steady load, smaller files are written at this interval, ms: 1,440 a day, however many shards there are.
const FILE_EVERY_MS: u64 = 60_000;
/// So many may be written sooner, so that a quiet cluster's jobs do not wait.
const BURST_FILES: u64 = 60;
/// Number of days whose files are watched: those written last.
const WATCHED_DAYS: usize = 2;

/// The kinds of files in a day. They are written in this order, so a job's earlier end stops counting before its next one
/// appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Table {
    Retried,
    Attempts,
    Jobs,
}

/// Limits the number of small files.
#[derive(Default)]
struct Allowance {
    /// When the files so far would have been due without a burst, by the monotonic clock.
    due_ms: u64,
}

impl Allowance {
    fn allows(&self, now_ms: u64) -> bool {
        self.due_ms < now_ms + BURST_FILES * FILE_EVERY_MS
    }

    fn spend(&mut self, now_ms: u64) {
        if self.allows(now_ms) {
            self.due_ms = self.due_ms.max(now_ms) + FILE_EVERY_MS;
        }
    }
}

pub struct Writer {
    folder: PathBuf,
    node_state: Arc<NodeState>,
    is_prepared: bool,
    has_collected: bool,
    is_catching_up: bool,
    /// For each source.
    archive: [Unread; 4],
    /// Array jobs that become rows when there is room, because millions may end at once: their day, the row of one of
    /// them, and their IDs.
    rests: VecDeque<(u16, Row, Range<u64>)>,
    /// Rows that may be new, by day.
    waiting: BTreeMap<(u16, Table), Vec<Row>>,
    /// Days with the files of each table. The one written last comes last.
    watched: Vec<(u16, [Day; 3])>,
    allowance: Allowance,
    /// Whether the writer has had an archive to read since the files were last complete.
    is_behind: bool,
    /// Limits the files that are written early for that reason, in case leaders keep changing.
    catch_up_allowance: Allowance,
    /// What the history has once all that it has taken is written.
    marks: BTreeMap<u16, HistoryMark>,
    is_urgent: bool,
    /// The shard, record and view of the previous job. Jobs that are reported or cancelled together often have
    /// identical records, which are then decoded only once.
    previous: Option<(u16, Bytes, JobView)>,
}

impl Writer {
    pub fn new(folder: PathBuf, node_state: Arc<NodeState>) -> Writer {
        let (archive, waiting, watched, allowance, catch_up_allowance) = Default::default();
        Writer {
            folder,
            node_state,
            is_prepared: false,
            has_collected: false,
            is_catching_up: false,
            archive,
            rests: VecDeque::new(),
            waiting,
            watched,
            allowance,
            is_behind: false,
            catch_up_allowance,
            previous: None,
            marks: BTreeMap::new(),
            is_urgent: false,
        }
    }

    /// The shards whose archives are still to be read.
    pub fn unread_shards(&self) -> BTreeSet<u16> {
        self.archive.iter().flat_map(Unread::shards).collect()
    }

    /// How far the files are known to be complete, for each shard that has nothing left to write.
    pub fn written_marks(&self) -> Vec<(u16, HistoryMark)> {
        let unread = self.unread_shards();
        self.marks
            .iter()
            .filter(|(shard, _)| self.waiting.is_empty() && self.rests.is_empty() && !unread.contains(shard))
            .map(|(shard, mark)| (*shard, *mark))
            .collect()
    }

    /// Whether the last round has left jobs in the archive only because it could not hold more.
    pub fn is_catching_up(&self) -> bool {
        self.is_catching_up
    }

    /// Whether any round has taken the ended jobs. None can before the node knows the cluster's objects.
    pub fn has_collected(&self) -> bool {
        self.has_collected
    }

    /// Takes the jobs that have ended, and notes what must be read from the archive.
    pub fn collect(mut self, shutdown: &Shutdown) -> Writer {
        if !std::mem::replace(&mut self.is_prepared, true) {
            let prepared = moso_parquet::prepare(&self.folder);
            if let Err(error) = prepared.and(moso_parquet::tidy(&self.folder, self.node_state.node)) {
                tracing::warn!(%error, "cannot prepare the history directory");
            }
        }
        if !self.knows_objects() || self.waiting() >= WAITING_MAX {
            return self;
        }
        self.has_collected = true;
        let Taken { records, bytes, missed, begun, marks, is_urgent, .. } = self.node_state.ends().take();
        let [earlier_ends, attempts, mut jobs, rests] = records;
        self.marks.extend(marks);
        self.is_urgent |= is_urgent;
        // A file is sorted by job, and records are much cheaper to sort than rows.
        jobs.sort_by_key(|(shard, seq, _)| (*shard, *seq));
        for unread in &mut self.archive {
            unread.whole.extend(&begun);
            missed.iter().for_each(|(place, seqs)| include(&mut unread.places, *place, seqs.clone()));
        }
        let bytes = Bytes::from(bytes);
        // Nearly all rows are of today, and a growing vector would copy them into fresh memory several times.
        let today = day_of(self.node_state.clock.wall_ms());
        self.waiting.entry((today, Table::Jobs)).or_default().reserve(jobs.len());
        self.waiting.entry((today, Table::Attempts)).or_default().reserve(jobs.len() + attempts.len());
        for (source, records) in
            [(Source::EarlierEnds, earlier_ends), (Source::Attempts, attempts), (Source::Rests, rests)]
        {
            for (shard, seq, place) in records.into_iter().take_while(|_| shutdown.check().is_ok()) {
                self.push(source, shard, (seq, bytes.slice(place)));
            }
        }
        for same in jobs.chunk_by(|a, b| a.2 == b.2) {
            let (shard, _, place) = same[0].clone();
            self.push_same(shard, same.iter().map(|(_, seq, _)| *seq), &bytes.slice(place));
            if shutdown.check().is_err() {
                break;
            }
        }
        self.waiting.retain(|_, rows| !rows.is_empty());
        // Its record would keep all of `bytes` in memory.
        self.previous = None;
        self.look_for_losses();
        let led: BTreeSet<u16> = self.node_state.led_here().map(|slot| slot.shard).collect();
        self.archive.iter_mut().for_each(|unread| unread.retain(|shard| led.contains(&shard)));
        self.marks.retain(|shard, _| led.contains(shard) && !shutdown.has_begun());
        self
    }

    /// Whether this node has the names of all queues.
    fn knows_objects(&self) -> bool {
        let (node_state, meta) = (&self.node_state, self.node_state.meta.load());
        meta.version() > 0 && !node_state.shards.iter().any(|slot| node_state.is_ahead_of(slot, &meta))
    }

    /// Reads on in the archive, and writes what is due.
    pub fn write(mut self, stores: Stores, is_last: bool, shutdown: &Shutdown) -> Writer {
        self.is_behind |= !self.unread_shards().is_empty();
        self.is_catching_up =
            self.knows_objects() && Source::ALL.map(|source| self.read(source, &stores, shutdown)).contains(&true);
        drop(stores);
        let now_ms = self.node_state.clock.mono_ms();
        let has_read_all = self.unread_shards().is_empty() && self.rests.is_empty();
        // Jobs from an archive may already have waited for a whole interval on the shard's previous leader.
        let is_overdue = self.is_behind && has_read_all && self.catch_up_allowance.allows(now_ms);
        if std::mem::take(&mut self.is_urgent)
            || is_last
            || is_overdue
            || self.waiting() >= FILE_JOBS
            || self.allowance.allows(now_ms)
        {
            let mut days = BTreeSet::new();
            for ((day, table), mut rows) in std::mem::take(&mut self.waiting) {
                match self.day(day)[table as usize].add(&mut rows, Layout::Parts, &mut || shutdown.check()) {
                    Ok(0) => {}
                    Ok(bytes) => {
                        metrics::counter!("moso_history_written_bytes_total").increment(bytes);
                        if table == Table::Retried {
                            self.node_state.ends().retried_days.lock().insert(day);
                        }
                        if days.insert(day) {
                            self.allowance.spend(now_ms);
                            if is_overdue {
                                self.catch_up_allowance.spend(now_ms);
                            }
                        }
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot write the history files; will retry");
                        self.waiting.insert((day, table), rows);
                        self.is_catching_up = false;
                    }
                }
            }
            if !self.node_state.ends().retried_days.lock().is_empty() {
                self.node_state.ends().removal_due.notify_one();
            }
            self.node_state.ends().fails.store(!self.waiting.is_empty(), Ordering::Relaxed);
            metrics::gauge!("moso_history_failing").set(u8::from(!self.waiting.is_empty()));
        }
        let is_written = self.waiting.is_empty() && has_read_all;
        self.is_behind &= !is_written;
        self.node_state.ends().set_written(is_written);
        self
    }

    /// Returns whether it has stopped because enough rows wait.
    fn read(&mut self, source: Source, stores: &Stores, shutdown: &Shutdown) -> bool {
        let most = WAITING_MAX.min(self.waiting() + FILE_JOBS);
        loop {
            if source == Source::Rests && !self.expand_rests(most.saturating_sub(self.waiting())) {
                return true;
            }
            if self.waiting() >= most || shutdown.has_begun() || shutdown.check().is_err() {
                break;
            }
            match self.archive[source as usize].next_page(source, stores) {
                Ok(Some((shard, page))) => page.into_iter().for_each(|record| self.push(source, shard, record)),
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(%error, "cannot read archived jobs to write them to the history files; will retry");
                    break;
                }
            }
        }
        self.waiting() >= most
    }

    /// Makes at most `room` rows for array jobs without a record. Returns whether none are left.
    fn expand_rests(&mut self, mut room: usize) -> bool {
        while let Some((day, row, jobs)) = self.rests.front_mut().filter(|_| room > 0) {
            let rows = self.waiting.entry((*day, Table::Jobs)).or_default();
            let before = rows.len();
            rows.extend(jobs.take(room).map(|job| row.with_job(job)));
            room -= rows.len() - before;
            self.rests.pop_front_if(|(.., jobs)| Range::is_empty(jobs));
        }
        self.rests.is_empty()
    }

    /// The rows that wait for the table that has most.
    fn waiting(&self) -> usize {
        let mut rows = [0; 3];
        self.waiting.iter().for_each(|((_, table), waiting)| rows[*table as usize] += waiting.len());
        rows.into_iter().max().unwrap_or(0)
    }

    fn push(&mut self, source: Source, shard: u16, (seq, record): (u64, Bytes)) {
        if let Some((of, same, view)) = &mut self.previous
            && (source, shard) == (Source::Jobs, *of)
            && *same == record
        {
            view.job_id = ShardId(shard).id(seq);
            return push_rows(&mut self.waiting, view);
        }
        // Reading takes long enough for a new queue to have jobs that ended.
        let meta = &self.node_state.meta.load_full();
        let pushed = match source {
            Source::EarlierEnds => EndedJob::decode(seq, record).map(|ended| {
                let rows = self.waiting.entry((day_of(ended.ended_ms), Table::Retried)).or_default();
                Row::push(rows, &view_of(shard, &ended, meta));
            }),
            Source::Attempts => Attempt::decode(seq, record).map(|attempt| self.push_attempt(shard, &attempt, meta)),
            Source::Jobs => {
                EndedJob::decode(seq, record.clone()).map(|ended| self.push_job(shard, record, &ended, meta))
            }
            Source::Rests => EndedRest::decode(seq, record).map(|rest| self.push_rest(shard, rest, meta)),
        };
        if let Err(error) = pushed {
            tracing::error!(error = %damaged_record(shard, seq, &error), "job history: skipped a damaged record");
        }
    }

    fn push_rest(&mut self, shard: u16, EndedRest { jobs, first }: EndedRest, meta: &MetaView) {
        let (mut rows, id) = (Vec::new(), |seq| ShardId(shard).id(seq));
        Row::push(&mut rows, &view_of(shard, &first, meta));
        let day = day_of(first.ended_ms);
        self.rests.extend(jobs.into_iter().map(|jobs| (day, rows[0].clone(), id(jobs.start)..id(jobs.end - 1) + 1)));
    }

    /// Adds jobs that have the same record. The first one's rows are copied if its view can be reused.
    fn push_same(&mut self, shard: u16, mut seqs: impl Iterator<Item = u64> + Clone, record: &Bytes) {
        while let Some(seq) = seqs.next() {
            self.push(Source::Jobs, shard, (seq, record.clone()));
            let Some((of, same, view)) = &self.previous else { continue };
            if *of != shard || same != record {
                continue;
            }
            for table in [Table::Attempts, Table::Jobs]
                .into_iter()
                .filter(|table| *table == Table::Jobs || !view.attempts.is_empty())
            {
                let rows = self.waiting.entry((day_of(view.ended_ms), table)).or_default();
                if let Some(first) = rows.last().cloned() {
                    rows.extend(seqs.clone().map(|seq| first.with_job(ShardId(shard).id(seq))));
                }
            }
            return;
        }
    }

    fn push_job(&mut self, shard: u16, record: Bytes, ended: &EndedJob, meta: &MetaView) {
        let mut view = view_of(shard, ended, meta);
        if ended.has_attempt() {
            view.attempts = vec![views::attempts::last(&view, meta)];
        }
        push_rows(&mut self.waiting, &view);
        // The URL of a log may contain the job's ID.
        self.previous = view.attempts.iter().all(|attempt| attempt.log_url.is_empty()).then_some((shard, record, view));
    }

    fn push_attempt(&mut self, shard: u16, attempt: &Attempt, meta: &MetaView) {
        let mut view = views::attempts::job_after(ShardId(shard), attempt, meta);
        set_kind(&mut view);
        if let Some(cpu_ms) = attempt.late_after_cpu_ms {
            // Rows never change, so this one has only what the row of the loss lacks.
            (view.ready_ms, view.leased_ms, view.started_ms) = (0, 0, 0);
            view.cpu_ms = view.cpu_ms.saturating_sub(cpu_ms);
        }
        Row::push(self.waiting.entry((day_of(view.ended_ms), Table::Attempts)).or_default(), &view);
    }

    fn day(&mut self, day: u16) -> &mut [Day; 3] {
        let files = match self.watched.iter().position(|(watched, _)| *watched == day) {
            Some(at) => self.watched.remove(at).1,
            None => {
                let jobs = self.folder.join(day_folder(u64::from(day) * DAY_MS));
                [jobs.join(RETRIED), jobs.join(ATTEMPTS), jobs].map(|folder| Day::new(folder, self.node_state.node))
            }
        };
        // Old days from the archive must not displace the one on which jobs end now.
        let today = day_of(self.node_state.clock.wall_ms());
        if self.watched.len() >= WATCHED_DAYS {
            self.watched.remove(usize::from(self.watched[0].0 == today));
        }
        &mut self.watched.push_mut((day, files)).1
    }

    /// Somebody may delete or replace a file.
    fn look_for_losses(&mut self) {
        for (day, files) in &mut self.watched {
            // If the folder fails, the next write says so.
            for loss in files.iter_mut().flat_map(|files| files.losses().unwrap_or_default()) {
                if let Some(error) = &loss.damage {
                    tracing::error!(
                        error,
                        "this history file is damaged: delete it; jobs that are still in the archive will be \
                         written again"
                    );
                }
                let led = self.node_state.led_here().map(|slot| slot.shard);
                for shard in led.filter(|shard| loss.shard.is_none_or(|lost| lost == *shard)) {
                    self.archive.iter_mut().for_each(|unread| include(&mut unread.places, (*day, shard), 0..u64::MAX));
                }
            }
        }
    }
}

fn view_of(shard: u16, ended: &EndedJob, meta: &MetaView) -> JobView {
    let mut view = views::ended_job(ShardId(shard), ended, meta);
    set_kind(&mut view);
    view
}

/// Gives every row a kind, so that all files have that column.
fn set_kind(view: &mut JobView) {
    if view.body_type.is_empty() {
        view.body_type = moso_queue::ClassKey::UNTYPED.into();
    }
}

/// Adds the row of an ended job, and that of its last attempt if the view has one. The rows are equal, because files of
/// jobs omit the columns about attempts.
fn push_rows(waiting: &mut BTreeMap<(u16, Table), Vec<Row>>, view: &JobView) {
    let day = day_of(view.ended_ms);
    let jobs = waiting.entry((day, Table::Jobs)).or_default();
    Row::push(jobs, view);
    if let Some(row) = jobs.last().filter(|_| !view.attempts.is_empty()).cloned() {
        waiting.entry((day, Table::Attempts)).or_default().push(row);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::local_shards::local::tests::leader;
    use moso_queue::records::command::{Action, Command, EntryBuilder, JobResult, Outcome, Submit, Target};
    use moso_queue::{ClassKey, Effects, Machine};
    use moso_store::keys::EndedKind;
    use moso_store::state::{Applied, StateStore};
    use moso_store::{SharedOptions, SharedRocks};
    use std::path::Path;

    /// A store whose archive has so many jobs.
    fn archive(directory: &Path, jobs: usize) -> Stores {
        let class = ClassKey { queue: 1, cores: 1, ..ClassKey::default() };
        let result = JobResult { seq: 2, attempt: 1, outcome: Outcome::Finished, report: None, then: None };
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        for command in [
            Command::Submit(Submit { class, array: 1, ..Submit::default() }.into()),
            Command::Lease { session: 1, worker: "w".into(), ttl_ms: 1_000, request: 1, queue: 0, jobs: vec![2] },
            Command::Results { session: 1, results: vec![result] },
        ] {
            entry.push_command(&command);
        }
        Machine::new(ShardId(1)).apply(entry.finish(1_000), &mut effects, &mut Vec::new()).unwrap();
        let store = StateStore::open(directory, 1, &SharedRocks::new(&SharedOptions::default()).unwrap()).unwrap();
        let mut batch = store.writer();
        (2..).take(jobs).for_each(|seq| batch.put_ended_job(0, seq, &effects.ended_jobs[0].2));
        store.commit(batch, Applied { index: 1, term: 1 }, Some(&Default::default())).unwrap();
        [(1, Arc::new(store))].into()
    }

    #[test]
    fn the_writer_pauses_only_when_it_has_caught_up_or_cannot_write() {
        let (directory, node_state) = (tempfile::tempdir().unwrap(), leader().0.node_state.clone());
        let stores = archive(&directory.path().join("state"), 2 * FILE_JOBS + 1);
        node_state.meta.publish(moso_queue::meta::example::view(1, &[("queue", "Q", "{}")]));
        node_state.ends().begin(1);
        let (_running, stopping) = tokio::sync::watch::channel(false);
        let (history, shutdown) = (directory.path().join("history"), Shutdown(stopping));
        let round = |writer: Writer| writer.collect(&shutdown).write(stores.clone(), false, &shutdown);
        let has_lag = || !node_state.ends().lag().is_zero();

        std::fs::write(&history, "not a directory").unwrap();
        let writer = round(Writer::new(history.clone(), node_state.clone()));
        assert!(!writer.is_catching_up() && has_lag());
        std::fs::remove_file(&history).unwrap();
        std::fs::create_dir(&history).unwrap();
        let writer = round(writer);
        assert!(writer.is_catching_up() && has_lag());
        assert!(!round(writer).is_catching_up() && !has_lag());
    }

    #[test]
    fn a_new_leader_writes_the_rest_of_the_archive_without_waiting_for_the_interval() {
        let (directory, node_state) = (tempfile::tempdir().unwrap(), leader().0.node_state.clone());
        let stores = archive(&directory.path().join("state"), 3);
        node_state.meta.publish(moso_queue::meta::example::view(1, &[("queue", "Q", "{}")]));
        let (_running, stopping) = tokio::sync::watch::channel(false);
        let shutdown = Shutdown(stopping);
        let round = |writer: Writer| writer.collect(&shutdown).write(stores.clone(), false, &shutdown);
        let used_up = || Allowance { due_ms: u64::MAX };
        let mut writer = Writer::new(directory.path().join("history"), node_state.clone());
        writer.allowance = used_up();

        node_state.ends().begin(1);
        let writer = round(writer);
        assert_eq!((writer.waiting(), node_state.ends().lag().is_zero()), (0, true));
        assert!(writer.catch_up_allowance.due_ms > 0);

        let (_, seq, record) = stores[&1].scan_ended(EndedKind::Job, None, 1).unwrap()[0].clone();
        node_state.ends().enable();
        node_state.ends().add(Source::Jobs, 1, &[(seq + 3, 0, record)]);
        let mut writer = round(writer);
        assert_eq!(writer.waiting(), 1, "a job that has just ended waits as usual");

        writer.catch_up_allowance = used_up();
        node_state.ends().begin(1);
        assert_eq!(round(writer).waiting(), 4, "leaders that keep changing do not cause a file each time");
    }

    #[test]
    fn a_killed_array_is_written_from_the_archive_a_file_at_a_time() {
        let (directory, node_state) = (tempfile::tempdir().unwrap(), leader().0.node_state.clone());
        let (class, array) = (ClassKey { queue: 1, cores: 1, ..ClassKey::default() }, FILE_JOBS as u32 + 7);
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        entry.push_command(&Command::Submit(Submit { class, array, ..Submit::default() }.into()));
        entry.push_command(&Command::Act {
            action: Action::Kill(9),
            targets: vec![Target::Rest(1)],
            actor: "a".into(),
        });
        Machine::new(ShardId(1)).apply(entry.finish(1_000), &mut effects, &mut Vec::new()).unwrap();
        let stores = archive(&directory.path().join("state"), 0);
        let mut batch = stores[&1].writer();
        batch.put_ended_rest(0, 1, &effects.ended_rests[0].2);
        stores[&1].commit(batch, Applied { index: 2, term: 1 }, None).unwrap();
        node_state.meta.publish(moso_queue::meta::example::view(1, &[("queue", "Q", "{}")]));
        node_state.ends().begin(1);
        node_state.ends().add_mark(1, HistoryMark::default());
        let (_running, stopping) = tokio::sync::watch::channel(false);
        let (history, shutdown) = (directory.path().join("history"), Shutdown(stopping));
        let round = |writer: Writer| writer.collect(&shutdown).write(stores.clone(), false, &shutdown);

        let writer = round(Writer::new(history.clone(), node_state.clone()));
        assert!(writer.is_catching_up() && writer.written_marks().is_empty());
        let writer = round(writer);
        assert!(!writer.is_catching_up() && writer.written_marks().len() == 1);
        let day = history.join(day_folder(0));
        let rows = |file: &moso_parquet::Entry| {
            moso_parquet::Reader::open(&day.join(&file.name)).unwrap().rows(0, &mut || Ok(())).unwrap()
        };
        let jobs = moso_parquet::Listing::of(&day).unwrap().files.iter().flat_map(rows).collect::<Vec<_>>();
        assert!(jobs.iter().map(|row| row.key().0 as u64).eq((2..).take(array as usize).map(|seq| ShardId(1).id(seq))));
    }

    #[test]
    fn a_day_of_steady_load_makes_a_file_a_minute() {
        let (mut allowance, mut written) = (Allowance::default(), Vec::new());
        for now_ms in (DAY_MS..2 * DAY_MS).step_by(5_000) {
            if allowance.allows(now_ms) {
                allowance.spend(now_ms);
                written.push(now_ms);
            }
        }
        assert_eq!(written.len(), 1_500);
        assert!(written[..60].windows(2).all(|pair| pair[1] - pair[0] == 5_000));
        assert!(written.windows(2).all(|pair| pair[1] - pair[0] <= FILE_EVERY_MS));
    }
}
