//! Shows how far an action on many jobs has come, and what it has changed if it is interrupted.

use super::output::say;
use crate::format::text;
use anyhow::{Result, anyhow};
use std::cell::Cell;
use std::io::{IsTerminal, stderr};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, interval_at};

const ON_TERMINAL: Duration = Duration::from_secs(1);
const IN_LOGS: Duration = Duration::from_secs(10);

/// Runs `action`, which reports the number of changed jobs to the function that it gets.
pub async fn follow<T>(dry_run: bool, action: impl AsyncFnOnce(&dyn Fn(u64)) -> Result<T>) -> Result<T> {
    let (jobs, done) = (Cell::new(0), if dry_run { "counted" } else { "changed" });
    let period = if stderr().is_terminal() { ON_TERMINAL } else { IN_LOGS };
    let (mut ticks, mut shown) = (interval_at(Instant::now() + ON_TERMINAL, period), None);
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let note = |changed| jobs.set(changed);
    let mut action = std::pin::pin!(action(&note));
    loop {
        tokio::select! {
            result = &mut action => return result,
            _ = ticks.tick() => {}
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
        }
        if jobs.get() > 0 && shown.replace(jobs.get()) != Some(jobs.get()) {
            say(format!("{} {done} so far", text::counted(jobs.get(), "job")));
        }
    }
    Err(anyhow!(
        "interrupted after {} {done}, and possibly one more batch: run the command again to complete it",
        text::plural(jobs.get(), "job was", "jobs were")
    ))
}
