//! Takes the turns of [feeds](moso_queue::records::plan::feed). The submitter's node takes the first one if it can, and
//! the leader of the task's shard takes all others.

mod read;
mod source;

pub use read::Purpose;

use super::turns::take_turns;
use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::input::turn::obstacle_text;
use crate::job::params::TaskParams;
use crate::service::PandaService;
use moso_proto::TaskId;
use moso_proto::step::Role;
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::leader::feeding::{FeedState, Turn};
use moso_queue::leader::task_views::queue_name;
use moso_queue::records::plan::feed::{SourceState, Trigger};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause after a turn is at least this many times its duration, so that polling a large dataset keeps neither a
/// core nor Rucio busy.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(120);
/// Maximum number of a parent's jobs in one turn. Their files take about 100 MB.
const OUTPUTS_MAX: u32 = 50_000;

const OPEN: &str = "it reads new files as they appear, until its input datasets are closed";

impl PandaService {
    pub(crate) async fn feed_tasks(&self, stopping: watch::Receiver<bool>) {
        let list = || async { self.node.unfed().await.into_iter().map(|task| (task, ())).collect() };
        take_turns(list, |task, ()| Box::pin(self.feed_task(task)), stopping).await;
    }

    async fn feed_task(&self, task: TaskId) -> (TaskId, Duration) {
        let start = Instant::now();
        if let Ok(mut state) = self.feed_state(task.0).await
            && state.is_fed
            && let Err(refusal) = self.take_feed_turn(task, &mut state).await
        {
            tracing::warn!(
                task = task.0,
                error = refusal.message,
                will_retry = refusal.is_retryable,
                "cannot create jobs"
            );
            let (source, note) = match refusal.is_retryable {
                true => (SourceState::Open, format!("its next jobs cannot be created yet: {}", refusal.message)),
                false => (SourceState::Incomplete, refusal.message),
            };
            // If this is lost, the next turn finds the same.
            let _ = self.node.feed(task, state.unchanged(source, cut(&note, TEXT_BYTES_MAX), rand::random())).await;
        }
        (task, (start.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX))
    }

    async fn take_feed_turn(&self, task: TaskId, state: &mut FeedState) -> Result<(), Refusal> {
        let Body::Task(mut body) = self.body_of(&self.node.finished(task, Role::Work, 0..0).await?).await? else {
            return Err(Refusal::new("the task has no PanDA parameters"));
        };
        body.site = queue_name(&self.view(), state.queue);
        let is_deferred = state.jobs == 0 && body.source.is_some_and(|source| source.is_unchecked);
        if is_deferred {
            self.check_not_draining(&body.site)?;
        }
        let is_streamed = state.feed.trigger == Trigger::ParentsOutput;
        if let Some(parent) =
            state.parent.as_mut().filter(|parent| is_streamed && parent.unread.len() > OUTPUTS_MAX as usize)
        {
            (parent.unread.end, parent.has_ended) = (parent.unread.start + OUTPUTS_MAX, false);
        }
        let lists = body.params.clone();
        let (mut turn, notes) = self.next_turn(task.0, &mut body, lists, state).await?;
        let jobs = state.jobs..state.jobs + turn.commit.jobs;
        let warning = if is_deferred && !jobs.is_empty() { self.prepare_outputs(&body).await? } else { None };
        self.check_output_names(Some(task.0), &body, &state.names, jobs.clone()).await?;
        let is_open = turn.commit.source == SourceState::Open && TaskParams::of(&body.params).run_until_closed;
        let notes = Vec::from_iter(warning.map(super::lost_writer_warning).into_iter().chain(notes)).join("; ");
        if state.feed.lists.warning.is_empty() {
            turn.commit.lists.warning = cut(&notes, TEXT_BYTES_MAX).into();
        }
        let obstacle = turn.obstacle.as_ref().map(|obstacle| obstacle_text(&body, obstacle, jobs.end));
        turn.commit.note = cut(obstacle.as_deref().unwrap_or(if is_open { OPEN } else { "" }), TEXT_BYTES_MAX).into();
        let is_idle = turn.commit.source == SourceState::Open && !is_streamed && turn.new_files().is_empty();
        let pause_s = if is_idle { state.idle_pause_s() } else { 0 };
        let recorded = self.record_turn(task, &mut state.feed.token, turn, pause_s).await;
        recorded.map_err(|fault| Refusal { is_retryable: true, ..fault.into() })
    }

    /// `token` follows the commands that have been applied. After a failure, the shard's leader repeats the turn.
    pub(crate) async fn record_turn(
        &self,
        task: TaskId,
        token: &mut u64,
        turn: Turn,
        pause_s: u32,
    ) -> Result<(), Fault> {
        for fed in turn.commands(*token, rand::random(), pause_s) {
            let next = fed.to;
            self.node.feed(task, fed).await?;
            *token = next;
        }
        Ok(())
    }
}
