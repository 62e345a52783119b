//! Proposes the [slices](moso_queue::records::workflow::slices) for the tasks of the shards that this node leads.
//!
//! Each turn starts from replicated state, so a new leader simply continues, and a lost proposal is made again.

use super::turns::take_turns;
use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::merge;
use crate::service::PandaService;
use moso_proto::TaskId;
use moso_proto::step::Role;
use moso_queue::records::workflow::slices::Unsliced;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause after a task's turn, as a multiple of the turn's time. Each turn reads the reports of a slice that is not
/// full yet again, which must not keep a core busy.
const PAUSE_FACTOR: u32 = 10;
/// The longest pause, and that after an error.
const PAUSE_MAX: Duration = Duration::from_secs(5);

impl PandaService {
    pub(crate) async fn slice_tasks(&self, stopping: watch::Receiver<bool>) {
        take_turns(|| self.node.unsliced(), |task, due| self.slicing_turn(task, due), stopping).await;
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
        if let Some(foreign) = self.foreign_of(&body).filter(|_| due.parent.is_some()) {
            return foreign.slice(self, task, &body, due).await;
        }
        let (mut unmerged, mut unread) = (Vec::new(), due.from.output..due.outputs);
        loop {
            let page = self.node.finished(task, Role::Work, unread.clone()).await?;
            unmerged.extend(self.specs_of(&page).await?.iter().map(merge::size));
            unread.start += page.jobs.len() as u32;
            let sliced = merge::slice(&body.params, due.from, &unmerged, due.is_last && unread.is_empty());
            if unread.is_empty() || !sliced.slices.is_empty() {
                return Ok(self.node.sliced(task, due.role, sliced).await?);
            }
        }
    }
}
