//! Proposes the [slices](moso_queue::records::workflow::slices) for the tasks of the shards that this node leads.
//!
//! Each turn starts from replicated state, so a new leader simply continues, and a lost proposal is made again.

use crate::http::reply::Refusal;
use crate::job::body::{Body, Rules};
use crate::job::chain::Follower;
use crate::job::merge::{self, Finished};
use crate::job::needs::Defaults;
use crate::job::slicer::FileSize;
use crate::service::PandaService;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use moso_proto::TaskId;
use moso_proto::step::Role;
use moso_queue::records::workflow::slices::Unsliced;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

/// How often the shards are asked what is due.
const EVERY: Duration = Duration::from_millis(500);
/// Maximum number of tasks that a node slices at a time. Each holds a page of reports in memory.
const TASKS_AT_ONCE: usize = 16;
/// The pause after a task's turn, as a multiple of the turn's time. Each turn reads the reports of a slice that is not
/// full yet again, which must not keep a core busy.
const PAUSE_FACTOR: u32 = 10;
/// The longest pause, and that after an error.
const PAUSE_MAX: Duration = Duration::from_secs(5);

impl PandaService {
    /// Runs until `stopping`. A task whose parent's shard is unavailable holds up no other.
    pub(crate) async fn slice_tasks(&self, mut stopping: watch::Receiver<bool>) {
        let mut running = FuturesUnordered::new();
        // When each task may have its next turn; `None`: it has one now.
        let mut turns: BTreeMap<TaskId, Option<Instant>> = BTreeMap::new();
        let (mut due, mut ticks) = (Vec::new(), tokio::time::interval(EVERY));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_time = tokio::select! {
                _ = ticks.tick() => true,
                Some((task, pause)) = running.next() => {
                    turns.insert(task, Some(Instant::now() + pause));
                    false
                }
                _ = stopping.wait_for(|stopping| *stopping) => return,
            };
            if is_time && due.is_empty() {
                turns.retain(|_, turn| turn.is_none_or(|time| time > Instant::now()));
                due = self.node.unsliced().await;
                due.retain(|(task, _)| !turns.contains_key(task));
            }
            while running.len() < TASKS_AT_ONCE
                && let Some((task, unsliced)) = due.pop()
            {
                turns.insert(task, None);
                running.push(self.slicing_turn(task, unsliced));
            }
        }
    }

    /// Returns the task, and the pause before its next turn.
    async fn slicing_turn(&self, task: TaskId, due: Unsliced) -> (TaskId, Duration) {
        let start = Instant::now();
        match self.propose_slices(task, due).await {
            Ok(()) => (task, (start.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)),
            Err(refusal) => {
                tracing::warn!(
                    task = task.0,
                    error = refusal.message,
                    "cannot create jobs for new outputs; will retry"
                );
                (task, PAUSE_MAX)
            }
        }
    }

    /// Reads pages of reports until they fill at least one slice, or there are no more.
    async fn propose_slices(&self, task: TaskId, due: Unsliced) -> Result<(), Refusal> {
        let Body::Task(body) = self.body_of(&self.node.finished(task, due.role, 0..0).await?).await? else {
            return Err(Refusal::new("the task has no PanDA parameters"));
        };
        let follower = due.parent.map(|_| Follower::of(&body.params, body.rules));
        let limits = match &follower {
            Some(follower) => follower.limits(Defaults::of(&self.view()).input_bytes),
            None => merge::limits(&body.params),
        };
        let mut outputs = Vec::new();
        let mut unread = due.from.output..due.outputs;
        loop {
            let page = match due.parent {
                Some(parent) => self.node.final_outputs(TaskId(parent), unread.clone()).await?,
                None => self.node.finished(task, Role::Work, unread.clone()).await?,
            };
            for job in self.specs_of(&page).await? {
                outputs.push(sizes(follower.as_ref(), &job)?);
            }
            unread.start += page.jobs.len() as u32;
            let sliced = limits.slice(due.from, &outputs, due.is_last && unread.is_empty());
            if unread.is_empty() || !sliced.slices.is_empty() {
                return Ok(self.node.sliced(task, due.role, sliced).await?);
            }
        }
    }
}

fn sizes(follower: Option<&Follower<'_>>, job: &Finished) -> Result<Vec<FileSize>, Refusal> {
    match follower {
        Some(follower) => Ok(follower.files(job, Rules::V0_5)?.iter().map(|file| follower.size(file)).collect()),
        None => Ok(vec![merge::size(job)]),
    }
}
