//! Watches a task until it has ended.

use crate::client::Client;
use crate::error::Result;
use crate::error::Unreached;
use crate::jobs::query::shard_of_task;
use crate::net::retry::{Failure, Tries};
use crate::net::stubs::jobs;
use futures::stream::{BoxStream, StreamExt, unfold};
use moso_proto::TaskState;
use moso_proto::v1::{TaskRequest, TaskView};
use tonic::Streaming;

/// A watch while it waits for the next view.
struct Watch {
    client: Client,
    task: u64,
    views: Option<(String, Streaming<TaskView>)>,
    ended: bool,
}

impl Client {
    /// Returns the task's view, and again after each change (at most ten times a second), until the task has ended. If
    /// the stream is lost, it is opened again on another node, so a view may repeat.
    ///
    /// The stream ends with an error like those of [`task`](Self::task), or if no node answers within the retry budget.
    pub fn watch_task(&self, id: u64) -> BoxStream<'static, Result<TaskView>> {
        let watch = Watch { client: self.clone(), task: id, views: None, ended: false };
        unfold(watch, |mut watch| async move {
            if watch.ended {
                return None;
            }
            let view = watch.next().await;
            watch.ended = view.as_ref().map_or(true, |view| has_ended(&view.state));
            Some((view, watch))
        })
        .boxed()
    }

    /// Waits until a task has ended, and returns its last view. `succeeded` there says whether it did.
    ///
    /// # Errors
    /// The same as [`watch_task`](Self::watch_task).
    pub async fn wait_for_task(&self, id: u64) -> Result<TaskView> {
        let mut watch = Watch { client: self.clone(), task: id, views: None, ended: false };
        loop {
            let view = watch.next().await?;
            if has_ended(&view.state) {
                return Ok(view);
            }
        }
    }
}

impl Watch {
    async fn next(&mut self) -> Result<TaskView> {
        let client = self.client.clone();
        client.check_has_cluster()?;
        let mut tries = Tries::new(&client, shard_of_task(self.task));
        let mut was_open = self.views.is_some();
        loop {
            let (node, failure) = match self.views.as_mut() {
                None => match self.open(&mut tries).await {
                    Ok(()) => continue,
                    Err(failed) => failed,
                },
                Some((node, views)) => match views.message().await {
                    Ok(Some(view)) => return Ok(view),
                    Ok(None) => {
                        (node.clone(), Failure::Transport(Unreached::Connection, "the node closed the stream".into()))
                    }
                    Err(status) => (node.clone(), Failure::of(&status, node)),
                },
            };
            self.views = None;
            // The time in which the task did not change was no attempt to reach the cluster.
            if std::mem::take(&mut was_open) {
                tries = Tries::new(&client, shard_of_task(self.task));
            }
            tries.after(failure, &node).await?;
        }
    }

    async fn open(&mut self, tries: &mut Tries<'_>) -> std::result::Result<(), (String, Failure)> {
        let node = tries.node();
        let address = node.address.to_string();
        let request = TaskRequest { task_id: self.task };
        let deadline = self.client.options().call_deadline;
        match tokio::time::timeout(deadline, jobs(&node).watch_task(request)).await {
            Ok(Ok(response)) => {
                self.client.pool().mark_up(&address);
                self.views = Some((address, response.into_inner()));
                Ok(())
            }
            Ok(Err(status)) => {
                let failure = Failure::of(&status, &address);
                Err((address, failure))
            }
            Err(_) => Err((address, Failure::timeout(deadline))),
        }
    }
}

fn has_ended(state: &str) -> bool {
    use TaskState::{Aborted, Done, Failed, Finished};
    [Done, Finished, Failed, Aborted].iter().any(|s| s.name() == state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_with_the_task() {
        for state in [TaskState::Ready, TaskState::Running] {
            assert!(!has_ended(state.name()));
        }
        for state in [TaskState::Done, TaskState::Finished, TaskState::Failed, TaskState::Aborted] {
            assert!(state.is_final() && has_ended(state.name()));
        }
    }
}
