//! Lets the downstream tasks of a task read on when it runs again after its end.

use super::JobsApi;
use moso_queue::Fault;
use moso_queue::leader::upstream::resume;

impl JobsApi {
    /// Resumes the whole chain before the call returns, so that a caller who then waits for its last task does not see
    /// that task's earlier end. The leaders of the shards make up for whatever fails here.
    pub(super) async fn resume_followers(&self, task: u64) {
        let mut parents = vec![task];
        while let Some(parent) = parents.pop() {
            parents.extend(next_parents(parent, resume::readers_of(&*self.router, parent).await));
        }
    }
}

/// A downstream task's ID, and the result of resuming it.
type Resumed = (u64, Result<(), Fault>);

/// Logs the failures, and returns all downstream tasks. A call may have failed because a leader resumed the task first.
fn next_parents(parent: u64, results: Result<Vec<Resumed>, Fault>) -> Vec<u64> {
    let results = results.unwrap_or_else(|fault| {
        tracing::warn!(task = parent, reason = fault.message, "cannot resume the downstream tasks; will retry");
        Vec::new()
    });
    let mut tasks = Vec::new();
    for (task, result) in results {
        if let Err(fault) = result {
            tracing::warn!(task, reason = fault.message, "cannot resume a downstream task; will retry");
        }
        tasks.push(task);
    }
    tasks
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::Code;

    #[test]
    fn one_failure_does_not_end_the_chain() {
        let fault = Fault::new(Code::Unavailable, "no leader");
        assert_eq!(next_parents(1, Ok(vec![(2, Err(fault)), (3, Ok(()))])), [2, 3]);
    }
}
