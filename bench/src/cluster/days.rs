//! Lets days pass within minutes: libfaketime moves the nodes' wall clocks ahead, one step per second, and submissions
//! carry the same time. Monotonic time is unaffected.
//!
//! A submission's ID must be within an hour of its shard's time, which may be only five clock steps. A node or a call
//! can lag by more on a busy machine, so the clocks wait for old submissions, and submissions wait for late clocks.

use super::clock::{Clocks, working_faketime};
use anyhow::{Context, Result, anyhow, ensure};
use moso_client::{Client, Submission};
use moso_local::LocalOptions;
use moso_proto::JobState;
use moso_proto::object::{Setting, Timeouts, kind};
use moso_proto::setting::{ARCHIVE_DAYS, DELETE_BY_DATE};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep};

pub const DAY: Duration = Duration::from_hours(24);
/// Interval of the clock steps, which is also how often libfaketime reads the offset.
const STEP: Duration = Duration::from_secs(1);
/// With shorter days, one clock step would use up most of the hour by which submissions may be ahead.
const DAY_MIN: Duration = Duration::from_secs(120);
/// The token of a local cluster expires after 30 days on the nodes' clocks, and the last jobs need time to end.
const TLS_DAYS_MAX: f64 = 29.0;
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// A node that has not followed its clock after this long is not merely slow.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

pub fn steps() -> Interval {
    let mut ticks = interval(STEP);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Counts the steps of the clocks. A submission holds a reference to the step in which it began.
#[derive(Default)]
struct Steps {
    current: Arc<u32>,
    previous: Weak<u32>,
}

impl Steps {
    /// Begins a step and returns its number, unless a submission from before the current step is still in progress.
    fn advance(&mut self) -> Option<u32> {
        if self.previous.strong_count() > 0 {
            return None;
        }
        self.previous = Arc::downgrade(&self.current);
        self.current = Arc::new(*self.current + 1);
        Some(*self.current)
    }
}

pub struct Days {
    pub day: Duration,
    nodes: u32,
    clocks: Arc<Clocks>,
    steps: Mutex<Steps>,
    _offset_files: TempDir,
}

impl Days {
    /// Checks the length of a run. If `day` is set, it also gives adjustable clocks to the nodes of `options`.
    pub async fn prepare(day: Option<Duration>, run_s: f64, options: &mut LocalOptions) -> Result<Option<Arc<Days>>> {
        ensure!(day.is_none_or(|day| day >= DAY_MIN), "--day must be at least {DAY_MIN:?}");
        let days = run_s / day.unwrap_or(DAY).as_secs_f64();
        ensure!(
            !options.secure || days <= TLS_DAYS_MAX,
            "{days:.1} days would pass on the nodes, but the token for --tls lasts only for a run of {TLS_DAYS_MAX} \
             days: raise --day or lower --minutes"
        );
        let Some(day) = day else { return Ok(None) };
        let library = working_faketime(options.ready_timeout).await.map_err(|why| anyhow!("--day: {why}"))?;
        let files = tempfile::tempdir().context("cannot create a temporary directory")?;
        let clocks = Arc::new(Clocks::new(library, files.path(), options.nodes)?);
        options.hooks = clocks.clone();
        Ok(Some(Arc::new(Days { day, nodes: options.nodes, clocks, steps: Mutex::default(), _offset_files: files })))
    }

    /// Makes the cluster keep ended jobs for only one of these days, and removes the timeout of `sent`.
    pub async fn configure(&self, operator: &Client) -> Result<()> {
        // Heartbeats keep their real interval, so the 30 minutes in which a worker must report that a job has started
        // would pass before its next heartbeat.
        let mut timeouts = Timeouts::default();
        timeouts.rows.retain(|row| row.state != JobState::Sent);
        operator.put_object(kind::TIMEOUTS, "default", &timeouts, None).await.context("cannot change the timeouts")?;
        let kept = Setting { value: ARCHIVE_DAYS.min };
        operator.put_object(kind::SETTING, ARCHIVE_DAYS.name, &kept, None).await.context("cannot set archive_days")?;
        // Shards take the clock's steps for jumps, which otherwise do not count towards retention periods.
        let on = Setting { value: 1 };
        operator
            .put_object(kind::SETTING, DELETE_BY_DATE.name, &on, None)
            .await
            .context("cannot set delete_by_date")?;
        Ok(())
    }

    /// Moves the clocks. Call this at each of the [`steps`].
    pub fn step(&self) -> Result<()> {
        self.steps.lock().advance();
        (1..=self.nodes).try_for_each(|node| self.clocks.set(node, self.ahead().as_secs() as i64))
    }

    /// How far the nodes' clocks are ahead.
    pub fn ahead(&self) -> Duration {
        (STEP * *self.steps.lock().current).mul_f64((DAY.div_duration_f64(self.day) - 1.0).max(0.0))
    }

    /// Gives a submission an ID with the nodes' time, and passes it to `send` until their clocks have reached that.
    pub async fn submit<T, F>(&self, submission: Submission, send: impl Fn(Submission) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let _step = Arc::clone(&self.steps.lock().current);
        let id = later(submission.id(), self.ahead());
        let (submission, started) = (submission.with_id(id), Instant::now());
        loop {
            match send(submission.clone()).await {
                // This refusal has no code of its own.
                Err(error) if format!("{error:#}").contains("in the future") && started.elapsed() < RETRY_TIMEOUT => {}
                sent => return sent,
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// Moves the time in a submission's ID, whose first six bytes are the Unix time in ms, big endian.
fn later(id: [u8; 16], by: Duration) -> [u8; 16] {
    u128::from_be_bytes(id).wrapping_add(by.as_millis() << 80).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clocks_wait_for_a_slow_submission() {
        let mut steps = Steps::default();
        let slow = Arc::clone(&steps.current);
        assert_eq!([steps.advance(), steps.advance()], [Some(1), None]);
        drop(slow);
        assert_eq!([steps.advance(), steps.advance()], [Some(2), Some(3)]);
    }
}
