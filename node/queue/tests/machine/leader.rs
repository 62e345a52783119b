//! The commands for workflows that a leader makes of what it reads in the machine and the store.

use crate::store::Store;
use moso_queue::Machine;
use moso_queue::base::codec::decode_value;
use moso_queue::leader::duties;
use moso_queue::records::blob::{Blob, BlobChange};
use moso_queue::records::command::{Action, Amend, Command, EndedAs, RetryCommand, Target, Update};
use moso_queue::records::job::EndedJob;
use moso_queue::records::notice::Notices;
use moso_queue::records::remake::Remade;
use moso_queue::records::rows;
use std::collections::BTreeSet;

pub fn update(update: Update) -> Command {
    Command::Update(Box::new(update))
}

/// An action on a workflow and all its live jobs.
pub fn act_on_whole(machine: &Machine, task: u64, action: Action) -> Command {
    let end = machine.workflow_of(task).map_or(task, |workflow| workflow.end);
    let jobs = machine.jobs().from(task).take_while(|job| job.seq < end).map(|job| Target::Job(job.seq));
    let rests = machine.records_of(task).filter(|step| step.rest_len() > 0).map(|step| Target::Rest(step.seq));
    let targets = std::iter::once(Target::Whole(task)).chain(jobs).chain(rests).collect();
    Command::Act { action, targets, actor: "ann".into() }
}

impl Store {
    /// The notifications of a task, from memory or else from their row.
    pub fn notices(&self, machine: &Machine, task: u64) -> Option<Notices> {
        let stored = || self.rows.get(&rows::ended_notices(task)).map(|row| decode_value(row, "notices").unwrap());
        machine.notices(task).cloned().or_else(stored)
    }

    /// Changes a task, and with `retry` runs the unsuccessful jobs of this step again.
    pub fn amendment(&self, machine: &Machine, step: u64, retry: bool, amend: Amend) -> Option<Command> {
        let archived = self.archived(machine, step)?;
        let chosen = archived.choose(&BTreeSet::new(), |_| retry);
        let body = |seq| Ok::<_, ()>(self.bodies.get(&seq).cloned());
        let (retry, ..) = archived.command(&chosen.jobs, 1, "ann", body).unwrap();
        Some(Command::Retry(Box::new(RetryCommand { amend: Some(Box::new(amend)), ..retry })))
    }

    /// Runs a job of this step again even if it has finished. `None`: the stale jobs.
    pub fn remake(&self, machine: &Machine, step: u64, job: Option<u64>) -> Result<Command, &'static str> {
        let mut archived = self.archived(machine, step).ok_or("no such task")?;
        let step = archived.step().clone();
        let wanted = |ended: &EndedJob| job.map_or(step.is_stale(ended.job.seq), |job| job == ended.job.seq);
        archived.remake(wanted).map_err(|(why, _)| why.text())?;
        let chosen = archived.choose(&BTreeSet::new(), wanted);
        let body = |seq| Ok::<_, ()>(self.bodies.get(&seq).cloned());
        let (mut retry, ..) = archived.command(&chosen.jobs, 1, "ann", body).unwrap();
        archived
            .find_outputs::<()>(&mut retry, |keys| Ok(self.rows.range(keys).map(|(_, row)| row.clone()).collect()))
            .unwrap();
        Ok(Command::Retry(Box::new(retry)))
    }

    /// Tells a task that its parent remakes an output.
    pub fn mark_stale(&self, machine: &Machine, task: u64, output: u32, round: u64) -> Option<Command> {
        let remade = Remade { task: 7, round, outputs: (output..output + 1).into() };
        // The scripts have no leader that remakes jobs, so they get the command of old logs.
        match duties::mark_stale(&self.archived(machine, task)?.task, remade, machine.rounds())? {
            Update::Remake { round, task, ended, remade } => Some(update(Update::Stale { round, task, ended, remade })),
            _ => None,
        }
    }

    pub fn notify(&self, machine: &Machine, task: u64, stop: bool, add: Vec<Box<str>>) -> Command {
        let ended = self.ended(machine, task);
        let ended = ended.map(|ended| EndedAs { state: ended.state(), is_workflow: ended.workflow.is_some() });
        update(Update::Notify { round: machine.rounds(), task, stored: self.notices(machine, task), ended, stop, add })
    }

    /// Deletes the workflows that ended before this time.
    pub fn forget(&self, machine: &Machine, before_ms: u64) -> Command {
        let ends = self.rows.range(rows::by_end("", 0, 0)..rows::by_end("", before_ms, 0));
        let ended = ends.map(|(key, _)| rows::end_of(key));
        let ended = ended.map(|(ms, seq)| (self.ended(machine, seq).unwrap().workflow.unwrap().workflow, ms));
        update(Update::Forget { round: machine.rounds(), ended: ended.collect() })
    }

    pub fn blob(&self, name: &str) -> Option<Blob> {
        self.rows.get(&rows::blob(name)).map(|row| decode_value(row, "blob").unwrap())
    }

    /// Replaces the blobs with these names, as far as they exist.
    pub fn swap(&self, machine: &Machine, names: &[&str], add: Option<Blob>, quota_bytes: u64) -> BlobChange {
        let remove = names.iter().filter_map(|name| self.blob(name)).collect();
        BlobChange { rounds: machine.blob_rounds(), remove, add, chunk: None, quota_bytes }
    }
}
