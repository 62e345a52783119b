//! Finds the tasks that a retry or a deletion must examine.

use super::STEP_TIME;
use crate::local_shards::calls::{Candidate, Candidates, FindCandidates, RetryCall, Search};
use crate::local_shards::query::{ShardCall, ShardQuery, damaged, peek};
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_proto::JobState;
use moso_queue::leader::select::STEP_JOBS;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::failure::{Group, Subject};
use moso_queue::records::rows;
use moso_queue::{Fault, Machine};
use moso_store::keys::EndedKind;
use moso_store::state::{Direction, IndexKey, LAST_KEY, StateStore};
use std::time::Instant;

/// Number of records that one call examines.
const STEP_RECORDS: usize = 2_000;

impl ShardCall for FindCandidates {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Candidates, Fault> {
        let FindCandidates { call, at } = self;
        match at {
            Search::Live(from) => peek(asked.local, asked.shard, move |s| live(s.machine, &call, from)).await,
            Search::Archive(after) => asked.read_store(move |store| archived(store, &call, after)).await,
            Search::OldWorkflows(from) => asked.read_store(move |store| old_workflows(store, &call, from)).await,
            Search::Singles(below) | Search::Others(below) => {
                let read = move |store: &StateStore| {
                    if !finish_index(store).map_err(Error::into_fault)? {
                        return Ok(Candidates { tasks: Vec::new(), next: Some(at) });
                    }
                    indexed(store, &call, matches!(at, Search::Singles(_)), below)
                };
                asked.read_store(read).await
            }
        }
    }
}

/// Works on the index for a while, because somebody waits for it now. Returns whether it is complete.
fn finish_index(store: &StateStore) -> Result<bool, Error> {
    let began = Instant::now();
    while began.elapsed() < STEP_TIME && store.index_more()? {}
    store.is_indexed()
}

fn live(machine: &Machine, call: &RetryCall, from: u64) -> Candidates {
    let mut all = machine.tasks_from(from);
    let wanted =
        all.by_ref().take(STEP_JOBS).filter(|step| call.may_select(step, &machine.classes().get(step.class).key));
    let tasks = wanted.map(|step| Candidate { task: machine.number_of(&step), day: None }).take(STEP_RECORDS).collect();
    let ended =
        if call.states.contains(&JobState::Finished) { Search::Archive(None) } else { Search::Singles(LAST_KEY) };
    Candidates { tasks, next: Some(all.next().map_or(ended, |task| Search::Live(task.seq))) }
}

fn may_select(call: &RetryCall, task: &EndedTask) -> bool {
    task.parts().any(|(step, class)| call.may_select(step, class))
}

fn indexed(store: &StateStore, call: &RetryCall, singles: bool, below: IndexKey) -> Result<Candidates, Fault> {
    let is_wanted = |group: &Group| match group.of {
        Subject::Job(state) => singles && call.states.contains(&state) && call.only.index_group(group),
        Subject::Task { is_single, .. } => !singles && !is_single,
    };
    let groups = store.unsuccessful_groups(is_wanted).map_err(Error::into_fault)?;
    let keys = (call.ended_ms.start, 0)..below;
    let found = store.unsuccessful(&groups, keys, Direction::Down, STEP_RECORDS).map_err(Error::into_fault)?;
    let next = match (found.get(STEP_RECORDS - 1).map(|(last, _)| *last), singles) {
        (last, true) => Some(last.map_or(Search::Others(LAST_KEY), Search::Singles)),
        (last, false) => last.map(Search::Others),
    };
    let mut tasks = Vec::new();
    for ((ended_ms, seq), entry) in found {
        let candidate = Candidate { task: entry.task, day: Some(day_of(ended_ms)) };
        let is_worth_reading = !singles || seq == entry.task + 1 && call.only.index_entry(&entry);
        if is_worth_reading
            && candidate.read(store)?.is_some_and(|task| task.is_single() == singles && may_select(call, &task))
        {
            tasks.push(candidate);
        }
    }
    Ok(Candidates { tasks, next })
}

fn archived(store: &StateStore, call: &RetryCall, after: Option<(u16, u64)>) -> Result<Candidates, Fault> {
    let records = store.scan_ended(EndedKind::Task, after, STEP_RECORDS).map_err(Error::into_fault)?;
    let next = records.continues_after().map(|(day, seq, _)| Search::Archive(Some((*day, *seq))));
    let mut tasks = Vec::new();
    for (day, task, record) in records {
        if may_select(call, &EndedTask::decode(task, record).map_err(damaged)?) {
            tasks.push(Candidate { task, day: Some(day) });
        }
    }
    Ok(Candidates { tasks, next })
}

fn old_workflows(store: &StateStore, call: &RetryCall, from: u64) -> Result<Candidates, Fault> {
    let keys = rows::ended_workflow(from)..rows::ended_workflow(u64::MAX);
    let records = store.scan_keyed(keys, STEP_RECORDS).map_err(Error::into_fault)?;
    let next = records.continues_after().map(|(key, _)| Search::OldWorkflows(rows::last_number(key) + 1));
    let mut tasks = Vec::new();
    for (key, record) in records {
        let task = rows::last_number(&key);
        if may_select(call, &EndedTask::decode(task, record).map_err(damaged)?)
            && matches!(store.ended(EndedKind::Task, task, 0..=u16::MAX).map_err(Error::into_fault)?, Some((0, _)))
        {
            tasks.push(Candidate { task, day: None });
        }
    }
    Ok(Candidates { tasks, next })
}
