//! Lets the tasks of the shards that this node leads take turns at work outside the log.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use moso_proto::TaskId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior};

/// How often the shards are asked what is due.
const EVERY: Duration = Duration::from_millis(500);
/// Maximum number of tasks that a node works on at a time. Each holds its new files in memory.
const TASKS_AT_ONCE: usize = 16;
/// Runs until `stopping`. A task whose parent's shard is unavailable holds up no other.
///
/// `list` finds what is due, and `turn` returns its task and the pause before that has another.
pub(super) async fn take_turns<T, L, F>(
    list: impl Fn() -> L,
    turn: impl Fn(TaskId, T) -> F,
    mut stopping: watch::Receiver<bool>,
) where
    L: Future<Output = Vec<(TaskId, T)>>,
    F: Future<Output = (TaskId, Duration)>,
{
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
            due = list().await;
            due.retain(|(task, _)| !turns.contains_key(task));
        }
        while running.len() < TASKS_AT_ONCE
            && let Some((task, work)) = due.pop()
        {
            turns.insert(task, None);
            running.push(turn(task, work));
        }
    }
}
