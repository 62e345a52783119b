//! Asks the cluster about the jobs in a run's queues, to compare them with the ledger.

use super::ledger::{KILLED_GROUP, Tally};
use anyhow::{Context, Result, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::{CountRequest, ListRequest, Selector, TaskView};
use moso_proto::object::{Queue, kind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

const PAGE: u32 = 5_000;
/// With more queues than this, one list of all tasks replaces one per queue.
const QUEUES_LISTED: usize = 32;
/// Queues that are created at once.
const CREATING: usize = 64;
/// A cluster that does not answer within this time is not suspected of having lost jobs.
const ANSWER: Duration = Duration::from_secs(3);

pub struct Census {
    client: Client,
    queues: Mutex<BTreeSet<String>>,
}

pub fn compare_count(what: &str, found: u64, expected: RangeInclusive<u64>) -> Result<()> {
    let (least, most) = expected.into_inner();
    let expected = if least == most { least.to_string() } else { format!("{least} to {most}") };
    ensure!((least..=most).contains(&found), "the cluster reports {found} {what}, but the ledger has {expected}");
    Ok(())
}

impl Census {
    pub fn new(client: Client) -> Census {
        Census { client, queues: Mutex::default() }
    }

    /// Creates queues whose jobs all belong to this run.
    pub async fn add_queues(&self, names: &[String], queue: &Queue) -> Result<()> {
        self.queues.lock().extend(names.iter().cloned());
        let create = async |name: &String| {
            self.client
                .put_object(kind::QUEUE, name, queue, None)
                .await
                .map(drop)
                .with_context(|| format!("queue {name}"))
        };
        stream::iter(names).map(create).buffer_unordered(CREATING).try_collect().await
    }

    pub async fn count_live(&self, selector: Selector) -> Result<u64> {
        let request = CountRequest { selector: Some(selector), by_queue: true, ..CountRequest::default() };
        let rows = self.client.count_live(request).await.context("cannot count the live jobs")?;
        let queues = self.queues.lock();
        Ok(rows.iter().filter(|row| queues.contains(&row.queue)).map(|row| row.live()).sum())
    }

    /// The live jobs, without those of tasks that are to be killed.
    pub async fn live(&self) -> Result<u64> {
        let all = self.count_live(Selector::default()).await?;
        Ok(all.saturating_sub(self.count_live(Selector { group: KILLED_GROUP.into(), ..Selector::default() }).await?))
    }

    /// Compares the number of live jobs. Jobs may be submitted meanwhile, but none may end.
    pub async fn compare_live(&self, tally: impl Fn() -> Tally) -> Result<()> {
        let (before, live, after) = (tally(), self.live().await?, tally());
        compare_count("live jobs", live, before.live - before.unacknowledged..=after.live + after.awaiting_retry)
    }

    /// A job ends in the ledger before it does in the cluster, so the cluster can never have fewer.
    pub async fn has_lost_jobs(&self, tally: impl Fn() -> Tally) -> bool {
        let (before, live) = (tally(), tokio::time::timeout(ANSWER, self.count_live(Selector::default())).await);
        matches!(live, Ok(Ok(live)) if live + (tally().ended - before.ended) < before.live - before.unacknowledged)
    }

    /// Lists all tasks, and counts their jobs by state.
    pub async fn states(&self) -> Result<BTreeMap<String, u64>> {
        let (queues, mut states) = (self.queues.lock().clone(), BTreeMap::<_, u64>::new());
        let mut add = |task: TaskView| {
            let counts = task.counts.into_iter().filter(|_| queues.contains(&task.queue));
            counts.for_each(|count| *states.entry(count.state).or_default() += u64::from(count.jobs));
        };
        let page = async |request| self.client.list_tasks(request).await.map(|page| (page.tasks, page.cursor));
        let all = BTreeSet::from([String::new()]);
        for queue in if queues.len() > QUEUES_LISTED { &all } else { &queues } {
            list(queue, page, &mut add).await.context("cannot list the tasks")?;
        }
        Ok(states)
    }
}

pub async fn list<T>(
    queue: &str,
    page: impl AsyncFn(ListRequest) -> moso_client::Result<(Vec<T>, String)>,
    mut take: impl FnMut(T),
) -> Result<()> {
    let mut cursor = String::new();
    loop {
        let selector = Some(Selector { queue: queue.to_owned(), ..Selector::default() });
        let (entries, next) =
            page(ListRequest { selector, limit: PAGE, cursor: cursor.clone(), ..ListRequest::default() }).await?;
        entries.into_iter().for_each(&mut take);
        if next.is_empty() {
            return Ok(());
        }
        ensure!(next != cursor, "the cluster returned the cursor {next:?} twice in a row");
        cursor = next;
    }
}
