//! Asks the cluster what became of the jobs, to compare it with the generator's ledger.

use crate::harness::run::Run;
use anyhow::{Context, Result, ensure};
use moso_client::v1::{ListRequest, Selector, TaskView};
use moso_proto::JobState;
use serde::Serialize;
use std::collections::{BTreeMap, HashMap};

const PAGE: u32 = 5_000;
/// With more queues than this, one list of all tasks replaces one per queue.
const QUEUES_LISTED: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Count {
    pub tasks: u64,
    pub states: BTreeMap<String, u64>,
    /// Jobs of tasks that the cluster does not know.
    pub missing: u64,
}

impl Count {
    pub fn ended(&self) -> u64 {
        let is_final = |name: &str| name.parse().is_ok_and(JobState::is_final);
        let states = self.states.iter();
        states.filter(|(name, _)| is_final(name)).map(|(_, n)| n).sum()
    }

    pub fn of(&self, state: JobState) -> u64 {
        self.states.get(state.name()).copied().unwrap_or(0)
    }

    /// The jobs of these tasks, by state.
    pub async fn of_tasks(client: &moso_client::Client, tasks: &[u64]) -> Result<Count> {
        let mut count = Count::default();
        for &task in tasks {
            count.add(&client.task(task).await.with_context(|| format!("cannot read task {task}"))?);
        }
        Ok(count)
    }

    fn add(&mut self, task: &TaskView) {
        self.tasks += 1;
        for count in &task.counts {
            *self.states.entry(count.state.clone()).or_default() += u64::from(count.jobs);
        }
    }
}

/// Counts the run's jobs: by lists of its queues, and one by one for tasks missing there.
pub async fn count(run: &Run, queues: &[String]) -> Result<Count> {
    let mut open: HashMap<u64, u32> = run.tasks().into_iter().collect();
    let mut count = Count::default();
    let all = [String::new()];
    for queue in if queues.len() > QUEUES_LISTED { &all } else { queues } {
        let page = async |request| run.client.list_tasks(request).await.map(|page| (page.tasks, page.cursor));
        let known = |task: TaskView| {
            if open.remove(&task.task_id).is_some() {
                count.add(&task);
            }
        };
        list(queue, page, known).await.context("cannot list tasks")?;
    }
    for (task, jobs) in open {
        match run.client.task(task).await {
            Ok(view) => count.add(&view),
            Err(error) if error.code() == Some(moso_client::Code::NotFound) => {
                tracing::error!(task, "a task that the cluster acknowledged is missing");
                count.missing += u64::from(jobs);
            }
            Err(error) => return Err(error).context(format!("task {task}")),
        }
    }
    Ok(count)
}

pub async fn list<T>(
    queue: &str,
    page: impl AsyncFn(ListRequest) -> moso_client::Result<(Vec<T>, String)>,
    mut take: impl FnMut(T),
) -> Result<()> {
    let mut cursor = String::new();
    loop {
        let selector = Some(Selector { queue: queue.to_owned(), ..Selector::default() });
        let (entries, next) = page(ListRequest { selector, limit: PAGE, cursor: cursor.clone() }).await?;
        entries.into_iter().for_each(&mut take);
        if next.is_empty() {
            return Ok(());
        }
        ensure!(next != cursor, "the cluster returned the cursor {next:?} twice in a row");
        cursor = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_client::v1::StateCount;

    #[test]
    fn final_states_are_ended() {
        let counts = [("finished", 90), ("failed", 5), ("running", 3), ("closed", 2)];
        let task = TaskView {
            counts: counts.iter().map(|(state, jobs)| StateCount { state: (*state).to_owned(), jobs: *jobs }).collect(),
            ..TaskView::default()
        };
        let mut count = Count::default();
        count.add(&task);
        count.add(&task);
        assert_eq!((count.tasks, count.ended()), (2, 194));
        assert_eq!(count.of(JobState::Finished), 180);
        assert_eq!(count.of(JobState::Pending), 0);
    }
}
