//! Calls that count, retry or delete the jobs of many tasks. Each does a bounded amount of work.

use moso_queue::leader::control::Account;
use moso_queue::leader::control::Tally;
use moso_queue::leader::control::batch::Charges;
use moso_queue::leader::retry::RetryCall;
use moso_queue::leader::select::{Caller, Filter};
use moso_store::state::IndexKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Reads the shard's time. No job has ended or changed later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetTime {}

/// Groups the failed jobs below this key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupFailures {
    pub filter: Filter,
    pub caller: Caller,
    pub below: IndexKey,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountedFailures {
    /// The number of jobs for each cause, and the latest of them.
    pub counts: BTreeMap<String, (u64, IndexKey)>,
    pub next: Option<IndexKey>,
    /// Whether the index covers the whole archive.
    pub is_indexed: bool,
}

/// Finds tasks that may have ended jobs which a call selects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindCandidates {
    pub call: RetryCall,
    pub at: Search,
}

/// A position in that search. Live tasks come first, so that none is missed that ends meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Search {
    Live(u64),
    /// In the index, below this key: the jobs that are alone in their task, and then all other tasks.
    Singles(IndexKey),
    Others(IndexKey),
    /// In all ended tasks, after this day and number. This replaces the index if finished jobs are selected.
    Archive(Option<(u16, u64)>),
    /// A separate search, in the workflows that have outlived their day in the archive.
    OldWorkflows(u64),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Candidate {
    pub task: u64,
    /// The day of its end, if that is known.
    pub day: Option<u16>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Candidates {
    pub tasks: Vec<Candidate>,
    pub next: Option<Search>,
}

/// Retries jobs of as many of these tasks as fit into one command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RetryTasks {
    pub tasks: Vec<Candidate>,
    pub call: RetryCall,
    pub caller: Caller,
    /// Whether the jobs have been counted towards their owners' limits.
    pub is_charged: bool,
    /// The owners and groups whose jobs are left for later.
    pub postponed: BTreeSet<Account>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Retried {
    /// The number of tasks that were examined, and those of them that need commands of their own.
    pub done: usize,
    pub others: Vec<u64>,
    /// If there are any, nothing has changed.
    pub charges: Charges,
    pub tally: Tally,
}

/// A task with several windows may have to be read twice.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Pass {
    Check,
    Delete { has_jobs_elsewhere: bool },
}

/// Deletes as many jobs of these tasks as fit into one command.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteTasks {
    pub tasks: Vec<Candidate>,
    /// The step and position at which the first task is continued.
    pub from: Option<(Pass, (u64, u32))>,
    pub call: RetryCall,
    pub caller: Caller,
    /// Those of the tasks on which others depend.
    pub needed: BTreeSet<u64>,
    /// Whether `needed` covers ended downstream tasks too. If not, workflows are left alone.
    pub with_workflows: bool,
    /// Whether to do nothing instead of skipping jobs that the history still lacks.
    pub awaits_history: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Deleted {
    /// The number of tasks that were examined completely, and where to continue the next one.
    pub done: usize,
    pub from: Option<(Pass, (u64, u32))>,
    pub workflows: Vec<Candidate>,
    pub tally: Tally,
    pub values: Vec<StoredValue>,
}

/// The ID of a task, and the name of a file that one of its jobs has returned.
pub type StoredValue = (u64, String);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeleteValues {
    pub values: Vec<StoredValue>,
}

/// Finds the IDs of all tasks that the shard's live tasks wait for, or whose outputs they read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FindNeeded {}
