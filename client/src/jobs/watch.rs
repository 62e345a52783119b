//! Watches a task until it has ended.

use crate::client::Client;
use crate::error::Result;
use crate::net::watches::{Source, is_last};
use futures::stream::{BoxStream, StreamExt as _, TryStreamExt as _, unfold};
use moso_proto::v1::{Selector, TaskView};

impl Client {
    /// Returns the task's view, and again after a change, until the task has ended. Changes are noticed within 0.1 s, or
    /// within 1 s after a long time without any. A client can watch any number of tasks, but each 5,000 add a second.
    ///
    /// The stream ends with an error like those of [`task`](Self::task).
    pub fn watch_task(&self, id: u64) -> BoxStream<'static, Result<TaskView>> {
        unfold(Some((self.clone(), None)), move |state| async move {
            let (client, mut watch) = state?;
            let view = client.watches().next(&client, id, &mut watch).await;
            let rest = (!is_last(&view)).then_some((client, watch));
            Some((view, rest))
        })
        .boxed()
    }

    /// Waits until a task has ended, and returns its last view. `succeeded` there says whether it did.
    ///
    /// # Errors
    /// The same as [`watch_task`](Self::watch_task).
    pub async fn wait_for_task(&self, id: u64) -> Result<TaskView> {
        self.watch_task(id).try_fold(TaskView::default(), async |_, view| Ok(view)).await
    }
}

impl Source for Client {
    async fn task(&self, id: u64) -> Result<TaskView> {
        Client::task(self, id).await
    }

    async fn tasks(&self, ids: &[u64]) -> Result<Vec<TaskView>> {
        self.stream_tasks(Selector::of_tasks(ids.iter().copied())).try_collect().await
    }
}
