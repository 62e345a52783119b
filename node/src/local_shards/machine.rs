//! Loads a shard's state from its store, and summarises it.

use crate::local_shards::group::META_RECORD;
use bytes::Bytes;
use moso_base::error::{Error, damaged_record};
use moso_proto::ShardId;
use moso_queue::Machine;
use moso_queue::machine::MetaRecord;
use moso_queue::meta::MetaMachine;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::rows;
use moso_store::state::StateStore;
use std::collections::BTreeSet;
/// Loads a shard's machine from its store.
pub fn load_machine(shard: u16, store: &StateStore) -> Result<Machine, Error> {
    let record = match store.meta(META_RECORD)? {
        Some(bytes) => MetaRecord::decode(bytes).map_err(|e| damaged_record(shard, 0, &e))?,
        None => MetaRecord::default(),
    };
    let mut machine = Machine::load(ShardId(shard), record);
    let copy = Bytes::copy_from_slice;
    store.for_each_class(|id, bytes| {
        machine.load_class(id, copy(bytes)).map_err(|e| damaged_record(shard, id.into(), &e))
    })?;
    store.for_each_task(|seq, bytes| {
        // Called only if the task has dependencies. An unreadable body counts as missing.
        let body = || store.body(seq).ok().flatten();
        machine.load_task(seq, copy(bytes), body).map_err(|e| damaged_record(shard, seq, &e))
    })?;
    store.for_each_job(|seq, bytes| machine.load_job(seq, copy(bytes)).map_err(|e| damaged_record(shard, seq, &e)))?;
    store.for_each_dedup(|submission, record| {
        machine.load_submission(submission, record);
        Ok(())
    })?;
    for (key, value) in store.first_keyed(rows::loaded(), usize::MAX)? {
        machine.load_row(&key, &value).map_err(|e| damaged_record(shard, 0, &e))?;
    }
    Ok(machine)
}

/// Summary of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Figures {
    pub digest: u64,
    pub live_jobs: u64,
    pub tasks: u64,
    /// Jobs that ended since the shard was created.
    pub ended_jobs: u64,
    /// Objects of the meta group.
    pub objects: u64,
}

/// Loads a state's machine and summarises it. Takes as much time and memory as starting the replica.
///
/// # Errors
/// `Damaged`, `Read`.
pub fn figures(shard: u16, store: &StateStore) -> Result<Figures, Error> {
    if shard == 0 {
        let machine = MetaMachine::load(store.records()?.into_iter())?;
        return Ok(Figures {
            digest: machine.digest(),
            live_jobs: 0,
            tasks: 0,
            ended_jobs: 0,
            objects: machine.objects(),
        });
    }
    let machine = load_machine(shard, store)?;
    Ok(Figures {
        digest: machine.digest(),
        live_jobs: machine.live(),
        tasks: machine.tasks_from(0).filter(|task| task.is_task()).count() as u64,
        ended_jobs: machine.ended_jobs(),
        objects: 0,
    })
}

/// The numbers of the bodies that a state must have, apart from those that it keeps for retries.
pub fn needed_bodies(store: &StateStore, machine: &Machine) -> Result<BTreeSet<u64>, Error> {
    let shard = machine.shard().0;
    let of_array = |task: u64| machine.task(task).is_some_and(|task| task.array);
    let mut needed: BTreeSet<u64> =
        machine.jobs().from(0).filter(|job| !of_array(job.task)).map(|job| job.seq).collect();
    needed.extend(machine.tasks_from(0).filter(|task| task.array || task.deps().is_some()).map(|task| task.seq));
    for (key, record) in store.first_keyed(rows::ended_workflow(0)..rows::ended_workflow(u64::MAX), usize::MAX)? {
        let seq = rows::last_number(&key);
        let ended = EndedTask::decode(seq, record).map_err(|error| damaged_record(shard, seq, &error))?;
        needed.extend(ended.parts().map(|(step, _)| step.seq));
    }
    Ok(needed)
}
