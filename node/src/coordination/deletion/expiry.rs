//! Deletes the successful jobs of the shards led here after `keep_finished_s`.

use super::Deleter;
use crate::coordination::router::Router;
use crate::local_shards::calls::{Candidate, RetryCall};
use crate::local_shards::query::{ends_from, on_disk, on_reactor};
use moso_base::clock::day_of;
use moso_base::error::Error;
use moso_proto::{JobState, setting};
use moso_queue::leader::control::Tally;
use moso_queue::leader::rights::Principal;
use moso_queue::records::retention::RetentionCommand;
use moso_queue::records::time::Position;
use moso_queue::{Command, Fault};
use moso_store::keys::EndedKind;
use moso_store::state::StateStore;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);
/// Approximate number of tasks for which a shard has its turn.
const PAGE_TASKS: usize = 2_000;

pub async fn run(router: Arc<Router>) {
    let mut lag_ms = BTreeMap::new();
    loop {
        let kept_ms = router.node_state.meta.load().setting(&setting::KEEP_FINISHED_S) * 1_000;
        let led: Vec<u16> = router.node_state.used_here().map(|slot| slot.shard).filter(|_| kept_ms > 0).collect();
        lag_ms.retain(|shard, _| led.contains(shard));
        let (mut deleter, mut has_more) =
            (Deleter::new(&router, Principal { operator: true, ..Principal::default() }), false);
        for shard in led {
            match expire_some(&mut deleter, shard, kept_ms, lag_ms.entry(shard).or_default()).await {
                Ok(more) => has_more |= more,
                Err(fault) => tracing::warn!(shard, reason = fault.message, "cannot delete finished jobs; will retry"),
            }
        }
        metrics::gauge!("moso_finished_expiry_lag_seconds")
            .set(lag_ms.values().max().map_or(0.0, |ms| *ms as f64 / 1e3));
        if !has_more {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns whether more tasks are due. Sets `lag_ms` to how long the first of these tasks has been due.
async fn expire_some(deleter: &mut Deleter<'_>, shard: u16, kept_ms: u64, lag_ms: &mut u64) -> Result<bool, Fault> {
    let (local, node_state) = (&deleter.router.local, deleter.router.node_state.clone());
    let read = on_reactor(local, shard, move |s| {
        let due_ms = node_state.kept_since_ms(s.machine, kept_ms).min(s.machine.now_ms() + 1);
        let until = Position::new(s.machine.jumps().era(), due_ms.min(node_state.history_before_ms(s.machine)));
        (s.store.clone(), Position(s.machine.retention().expired), until)
    });
    let (store, from, until) = read.await?;
    let ends = on_disk(move || page(&store, from, until).map_err(Error::into_fault)).await?;
    *lag_ms = ends.first().map_or(0, |(first, _)| until.time_ms().saturating_sub(Position(*first).time_ms()));
    let Some(&(last, _)) = ends.last() else { return Ok(false) };
    // A task that has run again has several ends.
    let days: BTreeMap<u64, u16> =
        ends.iter().map(|&(position, task)| (task, day_of(Position(position).time_ms()))).collect();
    let tasks = days.into_iter().map(|(task, day)| Candidate { task, day: Some(day) }).collect();
    let call = RetryCall { states: vec![JobState::Finished], ended_ms: 0..until.time_ms(), ..RetryCall::default() };
    // Workflows have a retention period of their own.
    deleter.run(shard, tasks, &call, false, &mut Tally::default()).await?;
    local.command(shard, Command::Retention(Box::new(RetentionCommand::Expired(last + 1))).to_bytes().into()).await?;
    Ok(ends.len() >= PAGE_TASKS)
}

/// The positions and numbers of the first tasks that ended in this range, including all at the last of these positions.
fn page(store: &StateStore, from: Position, until: Position) -> Result<Vec<(u64, u64)>, Error> {
    let mut ends = ends_from(store, EndedKind::Task, until.era(), from, PAGE_TASKS)?;
    ends.retain(|(position, _)| *position < until.0);
    if let Some(&(last, _)) = ends.last() {
        ends.extend(store.order_within(
            EndedKind::Task,
            day_of(Position(last).time_ms()),
            last..last + 1,
            usize::MAX,
        )?);
    }
    Ok(ends)
}
