//! Reads the store together with the changes that it lacks, so that a read needs no write.
//!
//! No write is in progress during a [`peek`], so the store plus the unwritten changes are the confirmed state. The
//! reactor copies the changes that a read will need, and the read continues on another thread. If the store is written
//! meanwhile, it then has all of them and perhaps newer ones, as it may after [`on_reactor`](super::on_reactor).

use super::archive::ALL_DAYS;
use super::{damaged, on_disk, peek};
use crate::local_shards::local::LocalShards;
use crate::shared_state::request::ConfirmedState;
use bytes::Bytes;
use moso_base::error::Error;
use moso_queue::base::codec::decode_value;
use moso_queue::machine::unwritten::RowChanges;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::rows;
use moso_queue::{Fault, Machine, Unwritten};
use moso_store::keys::EndedKind;
use moso_store::state::{Applied, StateStore};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

pub(super) type Keys = Range<Vec<u8>>;

/// What will be read. For anything else, a [`Peeked`] lacks the unwritten changes.
#[derive(Default)]
pub(super) struct Wanted {
    pub rows: Vec<Vec<u8>>,
    /// The reactor copies all their unwritten rows, so these must be few.
    pub ranges: Vec<Keys>,
    /// For [`Peeked::ended_task`] and [`Peeked::ended_workflow`].
    pub tasks: BTreeSet<u64>,
    /// For [`Peeked::ended_task_up_to`].
    pub task_up_to: Option<u64>,
    pub body: Option<u64>,
}

impl Wanted {
    pub fn rows(keys: impl IntoIterator<Item = Vec<u8>>) -> Wanted {
        Wanted { rows: keys.into_iter().collect(), ..Wanted::default() }
    }

    pub fn ranges(ranges: impl IntoIterator<Item = Keys>) -> Wanted {
        Wanted { ranges: ranges.into_iter().collect(), ..Wanted::default() }
    }

    pub fn tasks(tasks: impl IntoIterator<Item = u64>) -> Wanted {
        Wanted { tasks: tasks.into_iter().collect(), ..Wanted::default() }
    }

    pub fn task_up_to(seq: u64) -> Wanted {
        Wanted { task_up_to: Some(seq), ..Wanted::default() }
    }
}

/// The keys of the ended workflows with this number or a lower one.
pub(super) fn workflows_up_to(seq: u64) -> Keys {
    rows::ended_workflow(0)..rows::ended_workflow(seq.saturating_add(1))
}

/// A store, and some of the changes that it lacked at a peek. Its reads block.
pub(super) struct Peeked {
    store: Arc<StateStore>,
    rows: RowChanges,
    /// The store's position at the peek, if `rows` has any.
    applied: Option<Applied>,
    /// Records of ended tasks. An empty one says that the task was reopened or deleted.
    tasks: BTreeMap<u64, Bytes>,
    /// A number and its body, or `None` if that was dropped.
    body: Option<(u64, Option<Bytes>)>,
}

fn position(store: &StateStore) -> Option<Applied> {
    store.applied().map(|(applied, _)| applied)
}

impl Peeked {
    pub fn of(state: &ConfirmedState<'_>, wanted: Wanted) -> Peeked {
        Peeked::new(state.store.clone(), state.volatile.unwritten(), wanted)
    }

    /// The store alone, for a read that follows a write, or that may lag.
    pub fn stored(store: Arc<StateStore>) -> Peeked {
        Peeked { store, rows: RowChanges::default(), applied: None, tasks: BTreeMap::new(), body: None }
    }

    fn new(store: Arc<StateStore>, unwritten: &Unwritten, wanted: Wanted) -> Peeked {
        let single = wanted.rows.into_iter().chain(wanted.tasks.iter().copied().map(rows::ended_workflow));
        let single = single.map(|key| Range { end: [&key[..], &[0][..]].concat(), start: key });
        let rows = unwritten.rows(single.chain(wanted.ranges).chain(wanted.task_up_to.map(workflows_up_to)));
        // Of the records of one task, the last counts.
        let (ended, mut tasks) = (unwritten.ended_tasks(), BTreeMap::new());
        let highest = wanted.task_up_to.and_then(|seq| ended.iter().filter(|end| end.0 <= seq).max_by_key(|end| end.0));
        let searched = if wanted.tasks.is_empty() { &[] } else { ended };
        for (seq, _, record) in searched.iter().filter(|end| wanted.tasks.contains(&end.0)).chain(highest) {
            tasks.insert(*seq, record.clone());
        }
        let body = wanted.body.and_then(|seq| match unwritten.drops_body(seq) {
            true => Some((seq, None)),
            false => unwritten.body(seq).map(|body| (seq, Some(body))),
        });
        // The position is behind a lock that background work holds too, so the reactor takes it only if it must.
        let applied = if rows.is_empty() { None } else { position(&store) };
        Peeked { store, rows, applied, tasks, body }
    }

    /// Whether the copied rows still count. After a write they would hide newer rows, and contradict others.
    fn lacks_rows(&self) -> bool {
        !self.rows.is_empty() && position(&self.store) == self.applied
    }

    pub fn row(&self, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        match self.rows.get(key) {
            Some(row) if self.lacks_rows() => Ok(row),
            _ => self.store.keyed(key).map_err(Error::into_fault),
        }
    }

    /// A decoded row. `what` names it in errors.
    pub fn value<T: Serialize + DeserializeOwned>(&self, key: &[u8], what: &'static str) -> Result<Option<T>, Fault> {
        self.row(key)?.map(|row| decode_value(&row, what).map_err(damaged)).transpose()
    }

    /// The first `limit` rows with these keys.
    pub fn first(&self, keys: Keys, limit: usize) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        let rows = self.merged(&keys, limit, |limit| self.store.first_keyed(keys.clone(), limit))?;
        Ok(rows.into_iter().take(limit).collect())
    }

    /// The last `limit` rows with these keys, the last first.
    pub fn last(&self, keys: Keys, limit: usize) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        let rows = self.merged(&keys, limit, |limit| self.store.last_keyed(keys.clone(), limit))?;
        Ok(rows.into_iter().rev().take(limit).collect())
    }

    fn merged(
        &self,
        keys: &Keys,
        limit: usize,
        read: impl Fn(usize) -> Result<Vec<(Vec<u8>, Bytes)>, Error>,
    ) -> Result<BTreeMap<Vec<u8>, Bytes>, Fault> {
        let stored = read(limit.saturating_add(self.rows.deleted_max(keys))).map_err(Error::into_fault)?;
        match self.rows.is_empty() || self.lacks_rows() {
            true => Ok(self.rows.applied_to(keys, stored)),
            // The write may have come during the read.
            false => Ok(read(limit).map_err(Error::into_fault)?.into_iter().collect()),
        }
    }

    /// The body may have been dropped since the peek.
    pub fn body(&self, seq: u64) -> Result<Option<Bytes>, Fault> {
        match &self.body {
            Some((of, body)) if *of == seq => Ok(body.clone()),
            _ => self.store.body(seq).map_err(Error::into_fault),
        }
    }

    /// The stored record of an ended job or task. `row`: the key under which a workflow keeps a copy of it.
    pub fn archived(&self, kind: EndedKind, seq: u64, row: &[u8]) -> Result<Option<Bytes>, Fault> {
        Ok(match self.store.ended(kind, seq, ALL_DAYS).map_err(Error::into_fault)? {
            // Day 0 stands for that copy.
            Some((0, _)) if self.rows.get(row) == Some(None) => None,
            found => found.map(|(_, record)| record),
        })
    }

    /// An ended workflow, for as long as its rows are kept.
    pub fn ended_workflow(&self, seq: u64) -> Result<Option<EndedTask>, Fault> {
        self.row(&rows::ended_workflow(seq))?.map(|record| EndedTask::decode(seq, record).map_err(damaged)).transpose()
    }

    pub fn ended_task(&self, seq: u64) -> Result<Option<EndedTask>, Fault> {
        // A workflow's row takes one read, and the archive one for each day.
        let key = rows::ended_workflow(seq);
        let record = match self.row(&key)?.or_else(|| self.tasks.get(&seq).cloned()) {
            Some(record) => (!record.is_empty()).then_some(record),
            None => self.archived(EndedKind::Task, seq, &key)?,
        };
        record.map(|record| EndedTask::decode(seq, record).map_err(damaged)).transpose()
    }

    /// The only ended task that may have a step or job with this number. The caller must check whether it has.
    pub fn ended_task_up_to(&self, seq: u64) -> Result<Option<EndedTask>, Fault> {
        let stored = self.store.ended_task_before(seq.saturating_add(1), ALL_DAYS).map_err(Error::into_fault)?;
        let unwritten = self.tasks.range(..=seq).next_back().map(|(task, _)| *task);
        stored.map(|(task, _)| task).max(unwritten).map_or(Ok(None), |task| self.ended_task(task))
    }
}

/// Runs a blocking read of the confirmed state, without a write.
pub(super) async fn peek_store<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    wanted: Wanted,
    read: impl FnOnce(&Peeked) -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    live_or_stored(local, shard, |_| None, wanted, read).await
}

/// Returns what `live` finds in memory, and otherwise does the same as [`peek_store`].
pub(super) async fn live_or_stored<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    live: impl FnOnce(&Machine) -> Option<T> + Send + 'static,
    wanted: Wanted,
    read: impl FnOnce(&Peeked) -> Result<T, Fault> + Send + 'static,
) -> Result<T, Fault> {
    let found = peek(local, shard, move |s| match live(s.machine) {
        Some(found) => ControlFlow::Break(found),
        None => ControlFlow::Continue(Peeked::of(&s, wanted)),
    });
    match found.await? {
        ControlFlow::Break(found) => Ok(found),
        ControlFlow::Continue(peeked) => on_disk(move || read(&peeked)).await,
    }
}

/// The same for each of these tasks, in their order.
pub(super) async fn live_or_ended_tasks<T: Send + 'static>(
    local: &LocalShards,
    shard: u16,
    tasks: Vec<u64>,
    live: impl Fn(&Machine, u64) -> Option<T> + Send + 'static,
    ended: impl Fn(&Peeked, u64) -> Result<Option<T>, Fault> + Send + 'static,
) -> Result<Vec<Option<T>>, Fault> {
    let found = peek(local, shard, move |s| {
        let found: Vec<(u64, Option<T>)> = tasks.into_iter().map(|task| (task, live(s.machine, task))).collect();
        let gone = Wanted::tasks(found.iter().filter(|(_, live)| live.is_none()).map(|(task, _)| *task));
        (found, Peeked::of(&s, gone))
    });
    let (found, peeked) = found.await?;
    on_disk(move || {
        found.into_iter().map(|(task, live)| if live.is_some() { Ok(live) } else { ended(&peeked, task) }).collect()
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::Effects;
    use moso_queue::records::rows::Row;
    use moso_shard::ConfState;
    use moso_store::{SharedOptions, SharedRocks};

    #[test]
    fn unwritten_rows_count_until_the_store_is_written() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), SharedRocks::new(&SharedOptions::default()).unwrap());
        let store = Arc::new(StateStore::open(&dir.path().join("state"), 1, &shared).unwrap());
        let commit = |index: u64, rows: &[Row]| {
            let mut batch = store.writer();
            rows.iter().for_each(|row| batch.change_row(row));
            store.commit(batch, Applied { index, term: 1 }, Some(&ConfState::default())).unwrap();
        };
        let put = |name: &str, value: &'static str| Row::Put(rows::blob(name), value.into());
        commit(1, &[put("a", "old a"), put("b", "old b"), put("c", "old c")]);

        let changes = [Row::Delete(rows::blob("a")), put("b", "new b"), put("d", "new d")];
        let mut unwritten = Unwritten::new(&Machine::new(moso_proto::ShardId(1)));
        let mut effects = Effects::default();
        effects.rows.extend(changes.clone());
        unwritten.take(&mut effects);
        let one = Peeked::new(store.clone(), &unwritten, Wanted::rows(["a", "b"].map(rows::blob)));
        let all = Peeked::new(store.clone(), &unwritten, Wanted::ranges([rows::all_blobs()]));
        let values = |rows: Result<Vec<(Vec<u8>, Bytes)>, Fault>| -> Vec<Bytes> {
            rows.unwrap().into_iter().map(|(_, value)| value).collect()
        };
        assert_eq!(one.row(&rows::blob("a")).unwrap(), None);
        assert_eq!(one.row(&rows::blob("b")).unwrap().unwrap(), "new b");
        assert_eq!(values(all.first(rows::all_blobs(), 2)), ["new b", "old c"]);
        assert_eq!(values(all.last(rows::all_blobs(), 9)), ["new d", "old c", "new b"]);

        commit(2, &[&changes[..], &[put("a", "newer a"), Row::Delete(rows::blob("b"))][..]].concat());
        assert_eq!(one.row(&rows::blob("b")).unwrap(), None);
        assert_eq!(values(all.first(rows::all_blobs(), 9)), ["newer a", "old c", "new d"]);
    }
}
