//! A replica's state in RocksDB.

use crate::local_shards::state_writer::{Outcome, StateWrite, StateWriter};
use crate::shared_state::ends::{Ends, Source};
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_proto::ShardId;
use moso_queue::machine::unwritten::Record;
use moso_shard::core::Write;
use moso_shard::group::{Progress, Store};
use moso_shard::jobs::Jobs;
use moso_shard::objects::Objects;
use moso_shard::{Machine, Position};
use moso_store::keys::EndedKind;
use moso_store::state::{Applied, StateBatch, StateStore};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Writes of up to this many records and bytes are made at once: they take less time than waking a thread.
const QUICK_RECORDS: usize = 128;
const QUICK_BYTES: usize = 256 << 10;
/// Pause before a write that has stalled is attempted again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// A machine whose changes are stored as records.
pub trait Records: Machine<Changes: Send> + 'static {
    /// Approximate number of records.
    fn count(changes: &Self::Changes) -> usize;

    /// Approximate size of the records.
    fn bytes(changes: &Self::Changes) -> usize;

    /// Adds the changes to a batch.
    fn put(write: &Write<Self>, batch: &mut StateBatch<'_>);

    /// Tells the history what has ended.
    fn pass_ends(_changes: &Self::Changes, _shard: u16, _ends: &Ends) {}
}

impl Records for Jobs {
    fn count(changes: &Self::Changes) -> usize {
        changes.count()
    }

    fn bytes(changes: &Self::Changes) -> usize {
        changes.bytes()
    }

    fn pass_ends(changes: &Self::Changes, shard: u16, ends: &Ends) {
        ends.add(Source::EarlierEnds, shard, changes.earlier_ends());
        ends.add(Source::Attempts, shard, changes.attempts());
        ends.add(Source::Jobs, shard, changes.ended_jobs());
        ends.add(Source::Rests, shard, changes.ended_rests());
        ends.add_mark(shard, changes.history_mark);
    }

    fn put(write: &Write<Self>, batch: &mut StateBatch<'_>) {
        batch.put_packed(write.changes.ended_jobs(), write.changes.ended_tasks());
        write.changes.records(|record| match record {
            Record::EndedJob(..) | Record::EndedTask(..) => {}
            Record::Body(seq, Some(body)) => batch.put_body_from(seq, body, &write.sources),
            Record::Job(seq, Some(job)) if seq >= write.changes.new_from => batch.put_new_job(seq, job),
            record => put(batch, record, write.at),
        });
        put_order(batch, EndedKind::Job, &write.changes.order(false), write.at.index);
        put_order(batch, EndedKind::Task, &write.changes.order(true), write.at.index);
        batch.index(&write.changes);
        batch.allow_rows();
        batch.put_meta(META_RECORD, &write.changes.meta.encode());
    }
}

impl Records for Objects {
    fn count(changes: &Self::Changes) -> usize {
        changes.len()
    }

    fn bytes(changes: &Self::Changes) -> usize {
        changes.values().flatten().map(|value| value.len()).sum()
    }

    fn put(write: &Write<Self>, batch: &mut StateBatch<'_>) {
        for (key, value) in &write.changes {
            match value {
                Some(value) => batch.put_record(key, value),
                None => batch.delete_record(key),
            }
        }
    }
}

/// The store in use.
pub struct GroupStore {
    current: Arc<StateStore>,
    /// The write in progress.
    write: Option<StateWrite>,
    /// When to pass the write to the writer's thread; `None`: it has been passed.
    begin_at: Option<Instant>,
    /// An attempt at the write has failed.
    stalled: bool,
    /// The last attempt failed because the disk was full.
    full: bool,
    leads: bool,
    /// The shard, and where its ended jobs go: while it is led here, and for the next write, which has the rest.
    ends: Option<(u16, Arc<Ends>)>,
}

impl GroupStore {
    pub fn new(current: Arc<StateStore>) -> Self {
        GroupStore { current, write: None, begin_at: None, stalled: false, full: false, leads: false, ends: None }
    }

    /// A leader passes ended jobs on to the history.
    pub fn set_leads(&mut self, leads: bool, shard: u16, ends: &Arc<Ends>) {
        self.leads = leads;
        ends.interrupt(shard);
        if leads && ShardId(shard) != ShardId::META {
            self.ends = Some((shard, ends.clone()));
        }
    }

    pub fn current(&self) -> &Arc<StateStore> {
        &self.current
    }

    pub fn is_done(&self) -> bool {
        self.write.is_none()
    }

    pub fn in_progress(&self) -> Option<StateWrite> {
        self.write.clone()
    }

    /// Passes a waiting write to the writer. Returns whether a write has found the disk full since the last call.
    pub fn hand_over(&mut self, writer: &StateWriter) -> bool {
        if let Some(write) = &self.write
            && self.begin_at.take_if(|at| *at <= Instant::now()).is_some()
        {
            writer.begin(write.clone());
        }
        std::mem::take(&mut self.full)
    }

    fn stall(&mut self, full: bool) {
        (self.stalled, self.full, self.begin_at) = (true, full, Some(Instant::now() + RETRY_AFTER));
    }
}

fn commit<M: Records>(store: &StateStore, write: &Write<M>) -> Outcome {
    if store.is_stopped() {
        return Ok(false);
    }
    let start = Instant::now();
    let mut batch = store.writer_for(M::bytes(&write.changes));
    M::put(write, &mut batch);
    store.commit(batch, Applied { index: write.at.index, term: write.at.term }, write.members.as_ref())?;
    moso_base::process::STATE_WRITES.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    metrics::histogram!("moso_stage_seconds", "stage" => "state").record(start.elapsed());
    Ok(true)
}

impl<M: Records> Store<M> for GroupStore {
    type Snapshot = Arc<StateStore>;
    type Error = Error;

    fn write(&mut self, write: Write<M>) {
        if let Some((shard, ends)) = &self.ends {
            M::pass_ends(&write.changes, *shard, ends);
        }
        self.ends.take_if(|_| !self.leads);
        let quick = M::count(&write.changes) <= QUICK_RECORDS && write.log_bytes <= QUICK_BYTES;
        let store = self.current.clone();
        let write = StateWrite::new(move || commit(&store, &write));
        if quick {
            write.attempt();
        }
        (self.write, self.begin_at, self.stalled) = (Some(write), Some(Instant::now()), false);
    }

    fn progress(&mut self, wait: bool) -> Result<Progress, Error> {
        match self.write.as_ref().and_then(|write| write.outcome(wait)) {
            None => {}
            Some(Ok(true)) => self.write = None,
            Some(Ok(false)) => self.stall(false),
            Some(Err(error)) if error.is_no_space() => self.stall(true),
            // The log has everything, so the replica can go on voting until it is rebuilt.
            Some(Err(_)) if self.current.is_damaged() => self.stall(false),
            Some(Err(error)) => return Err(error),
        }
        Ok(match self.write {
            None => Progress::Done,
            Some(_) if self.stalled => Progress::Stalled,
            Some(_) => Progress::Writing,
        })
    }

    fn switch(&mut self, snapshot: Arc<StateStore>) -> Arc<StateStore> {
        self.write = None;
        snapshot.attach_like(&self.current);
        std::mem::replace(&mut self.current, snapshot)
    }

    fn remove(&mut self, snapshot: Arc<StateStore>) {
        remove(snapshot);
    }
}

/// Removes a store's folder once nothing reads it. If that fails, the next start removes it.
pub fn remove(store: Arc<StateStore>) {
    let wait_and_remove = move || {
        let dir = store.dir().to_owned();
        let mut store = store;
        loop {
            match Arc::try_unwrap(store) {
                Ok(last) => break drop(last),
                Err(shared) => store = shared,
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        if let Err(error) = moso_store::folders::discard_state(&dir) {
            tracing::warn!(dir = %dir.display(), %error, "cannot remove an old state directory");
        }
    };
    let thread = std::thread::Builder::new().name("remover".into()).spawn(wait_and_remove);
    if let Err(error) = thread {
        tracing::warn!(%error, "cannot remove an old state directory; will retry at the next start");
    }
}

/// Adds the order in which jobs or tasks ended.
fn put_order(
    batch: &mut StateBatch<'_>,
    kind: EndedKind,
    ends: &[(moso_queue::records::time::Position, u64)],
    index: u64,
) {
    for same in ends.chunk_by(|a, b| a.0 == b.0) {
        let seqs: Vec<u8> = same.iter().flat_map(|(_, seq)| seq.to_be_bytes()).collect();
        let position = same[0].0;
        batch.put_order(day_of(position.time_ms()), kind, position.0, index, &seqs);
    }
}

/// Adds a record to the batch that is written with the applied index.
pub fn put(batch: &mut StateBatch<'_>, record: Record<'_>, position: Position) {
    match record {
        Record::Job(seq, Some(bytes)) => batch.put_job(seq, bytes),
        Record::Job(seq, None) => batch.delete_job(seq),
        Record::Task(seq, Some(bytes)) => batch.put_task(seq, bytes),
        Record::Task(seq, None) => batch.delete_task(seq),
        Record::Class(id, Some(bytes)) => batch.put_class(id.0, bytes),
        Record::Class(id, None) => batch.delete_class(id.0),
        Record::Body(seq, Some(bytes)) => batch.put_body(seq, bytes),
        Record::Body(seq, None) => batch.delete_body(seq),
        Record::Change(n, change) => {
            let row = crate::model::views::encode_change(change);
            batch.put_history(day_of(change.time_ms), change.seq, position.index, n, &row);
        }
        Record::Attempt(seq, time_ms, bytes) => batch.put_attempt(day_of(time_ms), seq, bytes),
        Record::EarlierEnd(seq, time_ms, bytes) => batch.put_earlier_end(seq, time_ms, bytes),
        Record::EndedRest(seq, time_ms, bytes) => batch.put_ended_rest(day_of(time_ms), seq, bytes),
        Record::Kept(seq, time_ms) => batch.keep_body(day_of(time_ms), seq),
        Record::EndedJob(seq, time_ms, bytes) => batch.put_ended_job(day_of(time_ms), seq, bytes),
        Record::EndedTask(seq, time_ms, bytes) => batch.put_ended_task(day_of(time_ms), seq, bytes),
        Record::Submission(id, bytes) => batch.put_dedup(id, bytes),
        Record::SubmissionsBelow(id) => batch.delete_dedup_below(id),
        Record::SubmissionsFrom(id) => batch.delete_dedup_from(id),
        Record::Row(row) => batch.change_row(row),
    }
}

/// Key of the job machine's clock and counters.
pub const META_RECORD: u8 = 1;
