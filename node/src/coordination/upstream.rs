//! [Follows the upstream tasks](moso_queue::leader::upstream) of the shards led here.

use super::router::Router;
use crate::local_shards::calls::{GetOutputs, GetRemade, ResumeTask, WhichEnded};
use crate::local_shards::local::LocalShards;
use crate::local_shards::query::peek;
use crate::shared_state::ShardSlot;
use crate::shared_state::request::{JobRequest, Request};
use futures::future::join_all;
use moso_proto::ShardId;
use moso_queue::Fault;
use moso_queue::leader::duties::{self, Due, Facts};
use moso_queue::leader::retry::{RetryCall, RetryReply};
use moso_queue::leader::upstream::resume::{self, Leaders};
use moso_queue::leader::upstream::{Dependencies, Follower, News, Poll, Query, Response, locate};
use moso_queue::records::command::Update;
use moso_queue::records::remake::Remade;
use moso_queue::records::workflow::Outputs;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Timeout for the reply of a shard without a leader. The shard is asked again in the next round.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two checks for stale jobs and reopened tasks.
const RESUME_PAUSE: Duration = Duration::from_secs(1);

/// What a poller follows. Each kind has its own rounds, so that slow polls of one do not delay the other.
#[derive(Clone, Copy)]
pub enum Kind {
    Ends,
    Outputs,
}

impl Kind {
    fn is_due(self, slot: &ShardSlot) -> bool {
        match self {
            Kind::Ends => slot.pending.load(Ordering::Relaxed),
            Kind::Outputs => slot.has_effects.load(Ordering::Relaxed),
        }
    }

    /// The pause between two rounds, as a multiple of the last one's duration. This limits polling to about a hundredth
    /// of a core. A round for outputs mostly waits for quorum reads and commits.
    fn pause_factor(self) -> u32 {
        match self {
            Kind::Ends => 100,
            Kind::Outputs => 30,
        }
    }
}

/// Runs until the node stops.
pub async fn follow(router: Arc<Router>, kind: Kind) {
    let follower = Mutex::new(Follower::default());
    loop {
        let start = Instant::now();
        let slots = router.node_state.led_here().filter(|slot| kind.is_due(slot));
        let shards = join_all(slots.map(|slot| timeout(REPLY_TIMEOUT, dependencies(&router.local, slot.shard, kind))));
        let shards: Vec<_> = shards.await.into_iter().flatten().collect();
        let polls = follower.lock().polls(&shards);
        join_all(
            polls.into_iter().map(|poll| router.while_led(poll.shard, REPLY_TIMEOUT, send(&router, &follower, poll))),
        )
        .await;
        let pause = (start.elapsed() * kind.pause_factor()).clamp(PAUSE_MIN, PAUSE_MAX);
        sleep_until(router.node_state.clock.beat_after(pause)).await;
    }
}

async fn dependencies(local: &LocalShards, shard: u16, kind: Kind) -> Dependencies {
    let mut found = Dependencies { shard, ..Dependencies::default() };
    match kind {
        Kind::Ends => {
            let (reply, response) = oneshot::channel();
            if local.request(shard, Request::Own(JobRequest::Waits(reply))).is_ok() {
                found.waits = response.await.unwrap_or_default();
            }
        }
        Kind::Outputs => found.readers = due(local, shard).await.following,
    }
    found
}

/// Empty if this node no longer leads the shard.
async fn due(local: &LocalShards, shard: u16) -> Due {
    let (meta, usage) = (local.node_state.meta.load_full(), local.node_state.accounting.usage().clone());
    let due = peek(local, shard, move |s| duties::due(s.machine, Facts { meta: &meta, usage: &usage }));
    due.await.unwrap_or_default()
}

async fn send(router: &Router, follower: &Mutex<Follower>, poll: Poll) -> Result<(), Fault> {
    let response = match &poll.query {
        Query::Ends(tasks) => Response::Ends(router.query(poll.shard, &WhichEnded { tasks: tasks.clone() }).await?),
        Query::Outputs(seen) => Response::Outputs(router.query(poll.shard, &GetOutputs { seen: seen.clone() }).await?),
    };
    let news = follower.lock().receive(poll, response);
    let deliveries = news.into_iter().map(|(shard, news)| async move {
        match news {
            News::Seen(waits) => router.local.request(shard, Request::Own(JobRequest::Met(waits))),
            News::Update(update) => router.update(shard, *update).await,
        }
    });
    join_all(deliveries).await.into_iter().collect()
}

/// Runs until the node stops. It needs every shard, so it is separate from [`follow`], which must not wait for an
/// unavailable one.
pub async fn resume_reopened(router: Arc<Router>) {
    loop {
        sleep_until(router.node_state.clock.beat_after(RESUME_PAUSE)).await;
        join_all(router.node_state.with_effects().map(|shard| resume_in(&router, ShardId(shard)))).await;
    }
}

async fn resume_in(router: &Router, shard: ShardId) {
    let Due { stale, reopened, .. } = due(&router.local, shard.0).await;
    for step in stale.into_iter().map(|step| shard.id(step)) {
        if let Err(fault) = resume::remake(router, step, true).await {
            tracing::debug!(step, reason = fault.message, "cannot rerun stale jobs; will retry");
        }
    }
    for reopened in reopened {
        if let Err(fault) = resume::complete(router, shard, reopened).await {
            let task = shard.id(reopened.task);
            tracing::debug!(task, reason = fault.message, "cannot resume the downstream tasks; will retry");
        }
    }
}

impl Leaders for Router {
    async fn remade(&self, task: u64) -> Result<Option<Remade>, Fault> {
        let (shard, task) = locate(task);
        self.query(shard, &GetRemade { task }).await
    }

    async fn readers(&self, task: u64) -> Result<Vec<u64>, Fault> {
        Ok(self.followers(vec![task]).await?.into_iter().map(|(_, reader)| reader).collect())
    }

    async fn outputs(&self, task: u64) -> Result<Outputs, Fault> {
        let (shard, task) = locate(task);
        let call = GetOutputs { seen: vec![(task, Outputs::default())] };
        Ok(self.query(shard, &call).await?.pop().flatten().unwrap_or_default().outputs)
    }

    async fn resume(&self, task: u64, parent: Outputs, remade: Option<Remade>) -> Result<(), Fault> {
        let (shard, task) = locate(task);
        self.write(shard, &ResumeTask { task, parent, remade }).await
    }

    async fn record(&self, shard: u16, update: Update) -> Result<(), Fault> {
        self.update(shard, update).await
    }

    async fn retry_stale(&self, shard: u16, call: RetryCall) -> Result<RetryReply, Fault> {
        self.write(shard, &call).await
    }
}
