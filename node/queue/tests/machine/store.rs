//! Stands for a node's disk: stores records as a node does, and loads machines from them.

use bytes::Bytes;
use moso_proto::ShardId;
use moso_queue::machine::MetaRecord;
use moso_queue::records::command::Extend;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::{EndedJob, EndedRest};
use moso_queue::records::rows::{self, Row};
use moso_queue::{ArchivedTask, Effects, Machine};
use std::collections::{BTreeMap, BTreeSet};

pub const SHARD: ShardId = ShardId(1);

/// A shard that has applied nothing but this level.
pub fn empty_machine(level: u32) -> Machine {
    Machine::load(SHARD, MetaRecord { level, ..MetaRecord::default() })
}

/// Stored records by kind.
#[derive(Clone, Default)]
pub struct Store {
    pub meta: Bytes,
    pub classes: BTreeMap<u32, Bytes>,
    pub tasks: BTreeMap<u64, Bytes>,
    pub jobs: BTreeMap<u64, Bytes>,
    pub bodies: BTreeMap<u64, Bytes>,
    pub submissions: BTreeMap<[u8; 16], [u8; 16]>,
    pub ended_jobs: BTreeMap<u64, Bytes>,
    pub ended_tasks: BTreeMap<u64, Bytes>,
    /// Array jobs that have ended without a record.
    pub ended_rests: Vec<std::ops::Range<u64>>,
    /// How many ends the history has been told of.
    pub ends: u64,
    /// Jobs and arrays that ended without success, whose bodies are kept.
    pub kept: BTreeSet<u64>,
    pub rows: BTreeMap<Vec<u8>, Bytes>,
}

fn put<K: Ord>(records: &mut BTreeMap<K, Bytes>, key: K, encode: impl FnOnce(&mut Vec<u8>) -> bool) {
    let mut buffer = Vec::new();
    if encode(&mut buffer) {
        records.insert(key, buffer.into());
    } else {
        records.remove(&key);
    }
}

impl Store {
    /// Stores the effects of one or more entries.
    pub fn write(&mut self, machine: &Machine, effects: &Effects) {
        for &seq in &effects.jobs {
            put(&mut self.jobs, seq, |out| machine.encode_job(seq, out));
        }
        for &seq in &effects.tasks {
            put(&mut self.tasks, seq, |out| machine.encode_task(seq, out));
        }
        for &id in &effects.classes {
            put(&mut self.classes, id.0, |out| machine.encode_class(id, out));
        }
        self.bodies.extend(effects.bodies.iter().cloned());
        effects.bodies_dropped.iter().for_each(|seq| drop(self.bodies.remove(seq)));
        self.kept.extend(effects.bodies_kept.iter().map(|(seq, _)| seq));
        let lives = |seq: u64| machine.job(seq).is_some() || machine.task(seq).is_some();
        let retry = effects.bodies.iter().map(|(seq, _)| *seq).filter(|&seq| lives(seq));
        for seq in effects.bodies_dropped.iter().copied().chain(retry) {
            self.kept.remove(&seq);
        }
        for (seq, time, record) in &effects.ended_rests {
            let EndedRest { jobs, first } = EndedRest::decode(*seq, record.clone()).unwrap();
            assert!(first.job.state.is_final() && (first.job.seq, first.ended_ms) == (jobs[0].start, *time));
            self.ends += jobs.iter().map(|jobs| jobs.end - jobs.start).sum::<u64>();
            self.ended_rests.extend(jobs);
        }
        for (seq, ..) in &effects.earlier_ends {
            let ends_here = effects.ended_jobs.iter().any(|(ended, _, record)| ended == seq && !record.is_empty());
            let was_rest = self.ended_rests.iter().any(|jobs| jobs.contains(seq));
            assert!(ends_here || was_rest || self.ended_jobs.contains_key(seq), "job {seq} had not ended");
        }
        for (seq, time, record) in &effects.ended_jobs {
            if record.is_empty() {
                let may_end_alike = machine.job(*seq).is_some() && *time == machine.now_ms();
                assert!(!may_end_alike || machine.level() < 8, "job {seq} is rerun as it ends");
                // Array jobs that were never made had no record.
                drop(self.ended_jobs.remove(seq));
                continue;
            }
            let ended = EndedJob::decode(*seq, record.clone()).unwrap();
            assert!(ended.job.state.is_final() && ended.ended_ms == *time);
            assert!(self.ended_jobs.insert(*seq, record.clone()).is_none(), "job {seq} ended twice");
            self.ends += 1;
        }
        for (seq, time, record) in &effects.ended_tasks {
            if record.is_empty() {
                assert!(self.ended_tasks.remove(seq).is_some(), "task {seq} had not ended");
                continue;
            }
            let ended = EndedTask::decode(*seq, record.clone()).unwrap();
            assert!(ended.state().is_final() && ended.task.ended_ms == *time);
            assert!(self.ended_tasks.insert(*seq, record.clone()).is_none(), "task {seq} ended twice");
        }
        self.submissions.extend(effects.submissions.iter().copied());
        if let Some(below) = effects.submissions_below {
            self.submissions = self.submissions.split_off(&below);
        }
        if let Some(from) = effects.submissions_from {
            self.submissions.split_off(&from);
        }
        self.write_rows(&effects.rows);
        self.meta = machine.meta_record().encode().into();
    }

    pub fn write_rows(&mut self, rows: &[Row]) {
        for row in rows {
            match row {
                Row::Put(key, value) => drop(self.rows.insert(key.clone(), value.clone())),
                Row::Delete(key) => drop(self.rows.remove(key)),
                Row::DeleteRange(keys) => {
                    assert!(keys.start <= keys.end, "RocksDB refuses {keys:?}");
                    self.rows.retain(|key, _| !keys.contains(key));
                }
            }
        }
    }

    /// Loads a machine from the records.
    pub fn load(&self) -> Machine {
        let mut machine = Machine::load(SHARD, MetaRecord::decode(self.meta.clone()).unwrap());
        for (&id, record) in &self.classes {
            machine.load_class(id, record.clone()).unwrap();
        }
        for (&seq, record) in &self.tasks {
            machine.load_task(seq, record.clone(), || self.bodies.get(&seq).cloned()).unwrap();
        }
        for (&seq, record) in &self.jobs {
            machine.load_job(seq, record.clone()).unwrap();
        }
        for (&submission, &record) in &self.submissions {
            machine.load_submission(submission, record);
        }
        for (key, value) in self.rows.range(rows::loaded()) {
            machine.load_row(key, value).unwrap();
        }
        machine
    }

    /// The workflows that have ended and are not forgotten.
    pub fn ended_workflows(&self) -> impl Iterator<Item = EndedTask> {
        let records = self.rows.range(rows::ended_workflow(0)..rows::ended_workflow(u64::MAX));
        records.map(|(key, record)| EndedTask::decode(rows::last_number(key), record.clone()).unwrap())
    }

    /// The ended task that is or has this step, as a leader puts it into a command.
    pub fn ended(&self, machine: &Machine, step: u64) -> Option<EndedTask> {
        let (&seq, record) = self.ended_tasks.range(..=step).next_back()?;
        let mut ended = EndedTask::decode(seq, record.clone()).unwrap();
        if let Some(workflow) = &mut ended.workflow {
            self.rows.get(&rows::ended_workflow(seq))?;
            workflow.notices = self.notices(machine, seq);
        }
        Some(ended).filter(|ended| ended.parts().any(|(part, _)| part.seq == step))
    }

    /// What a leader reads before jobs of a task run again.
    pub fn archived(&self, machine: &Machine, task: u64) -> Option<ArchivedTask> {
        let live = machine.task(task);
        let live = live.as_deref();
        let ended = match live {
            Some(task) => machine.record_of(task),
            None => self.ended(machine, task)?,
        };
        let (first, count) =
            ended.parts().find(|(part, _)| part.seq == task).map(|(part, _)| (part.first(), part.jobs))?;
        let records = self.ended_jobs.range(first..first + u64::from(count));
        let jobs = records.map(|(&seq, record)| ((seq - first) as u32, EndedJob::decode(seq, record.clone()).unwrap()));
        let known = |at: &u32| self.ended_jobs.contains_key(&(first + u64::from(*at)));
        let lives = |at: &u32| machine.job(first + u64::from(*at)).is_some();
        let unmade = (0..count).filter(|at| !known(at) && !lives(at));
        Some(ArchivedTask::new(machine.rounds(), (ended, task), live.is_some(), jobs.collect(), unmade))
    }

    /// More jobs for a task, with what a leader reads if it has ended.
    pub fn extension(&self, machine: &Machine, task: u64) -> Extend {
        let ended = self.ended(machine, task);
        let ended = ended.map(|ended| Box::new((ended, self.bodies.get(&task).cloned().unwrap_or_default())));
        Extend { task, round: machine.rounds(), ended, ..Extend::default() }
    }

    /// Every live job must have its body, and there must be no others, which would fill the disk.
    pub fn check_bodies(&self, machine: &Machine) {
        let mut needed = self.kept.clone();
        needed.extend(self.ended_workflows().flat_map(|ended| ended.workflow.unwrap().workflow.steps()));
        for task in machine.tasks_from(0) {
            if task.array || task.deps().is_some() {
                needed.insert(task.seq);
            }
            if !task.array {
                let end = task.first() + u64::from(task.jobs);
                needed.extend(machine.jobs().from(task.first()).map(|j| j.seq).take_while(|&seq| seq < end));
            }
        }
        assert_eq!(self.bodies.keys().copied().collect::<BTreeSet<_>>(), needed, "bodies kept");
    }
}
