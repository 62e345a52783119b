//! Keeps a run apart from the real work on a cluster that it did not create.
//!
//! The names of its queues get a random prefix, so it changes no existing object and no real worker gets its jobs.
//! Users' jobs can still reach these queues through a pool such as `*`, so its workers only ask for jobs with [`LABEL`].

use anyhow::Result;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, Kill, Selector};
use moso_client::{Client, Code};
use moso_proto::object::{Queue, QueueState, kind};
use std::time::Duration;

/// The label of all jobs that the bench submits.
pub const LABEL: &str = "moso-bench";
/// PanDA's code for a job that its owner has killed.
const KILL_CODE: u32 = 9;
/// Number of queues that are removed concurrently. A run may have thousands.
const CONCURRENT: usize = 16;
/// Submissions in flight may arrive after a kill, so it is repeated up to this many times, with this pause.
const KILL_ROUNDS: u32 = 10;
const KILL_PAUSE: Duration = Duration::from_millis(100);

/// The default has no prefix, and is for a cluster that was created for the run.
#[derive(Clone, Debug, Default)]
pub struct Namespace {
    prefix: String,
}

impl Namespace {
    pub fn random() -> Namespace {
        Namespace { prefix: format!("bench-{:08x}-", rand::random::<u32>()) }
    }

    /// The namespace that contains a queue, if a run created it.
    pub fn of(object: &str) -> Option<Namespace> {
        let name = object.to_ascii_lowercase();
        let (number, _) = name.strip_prefix("bench-")?.split_once('-')?;
        let is_run = number.len() == 8 && number.bytes().all(|byte| byte.is_ascii_hexdigit());
        Some(Namespace { prefix: format!("bench-{number}-") }).filter(|run| is_run && run.owns(object))
    }

    /// The name of the run, such as `bench-1f0c93ab`.
    pub fn run(&self) -> &str {
        self.prefix.trim_end_matches('-')
    }

    pub fn has_prefix(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// The name of a queue of this run.
    pub fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn owns(&self, name: &str) -> bool {
        // Pools are stored in capitals, and one that also lists another queue was created by a user.
        self.has_prefix() && name.to_ascii_lowercase().split(',').all(|part| part.starts_with(&self.prefix))
    }

    /// Kills the jobs that the run has left, and deletes its queues.
    pub async fn remove(&self, client: &Client) -> Result<()> {
        let live = client.list_objects(kind::QUEUE).await?.into_iter().filter(|object| !object.json.is_empty());
        let queues: Vec<_> = live.map(|object| object.name).filter(|name| self.owns(name)).collect();
        let removals = stream::iter(&queues).map(|queue| empty(client, queue));
        removals.buffer_unordered(CONCURRENT).try_collect::<()>().await?;
        Ok(stream::iter(&queues).map(|queue| delete(client, queue)).buffer_unordered(CONCURRENT).try_collect().await?)
    }
}

/// Closes a queue, because the submitters of an interrupted run are still at work, and kills the run's jobs in it.
async fn empty(client: &Client, queue: &str) -> moso_client::Result<()> {
    if !moso_proto::pool::is_pool(queue) {
        client.put_object(kind::QUEUE, queue, &Queue { state: QueueState::Offline, ..Queue::default() }, None).await?;
    }
    for _ in 0..KILL_ROUNDS {
        tokio::time::sleep(KILL_PAUSE).await;
        if kill_jobs(client, queue).await? == 0 {
            break;
        }
    }
    Ok(())
}

async fn delete(client: &Client, queue: &str) -> moso_client::Result<()> {
    match client.delete_object(kind::QUEUE, queue, None).await {
        // The reply to an earlier try was lost.
        Err(error) if error.code() == Some(Code::NotFound) => Ok(()),
        deleted => deleted.map(drop),
    }
}

async fn kill_jobs(client: &Client, queue: &str) -> moso_client::Result<u64> {
    let selector = Some(Selector { queue: queue.into(), label: LABEL.into(), ..Selector::default() });
    let action = Some(Action::Kill(Kill { code: KILL_CODE }));
    client.act(ActRequest { selector, action, ..ActRequest::default() }).await.map(|reply| reply.changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_is_recognised_by_the_names_of_its_objects() {
        let run = Namespace::random();
        assert_eq!(Namespace::of(&run.name("a-1")).unwrap().run(), run.run());
        for other in ["bench-1", "bench-held-1", "bench-physical-1", "bench-0123abcd", "bench-0123abcd-a,BNL"] {
            assert!(Namespace::of(other).is_none(), "{other}");
        }
    }

    #[test]
    fn only_the_objects_of_this_run_are_its_own() {
        let run = Namespace::random();
        let queue = run.name("CERN");
        assert!(run.owns(&queue) && run.owns(&format!("{queue},{queue}2").to_uppercase()));
        for other in ["CERN", "*", "bench-1", &format!("{queue},BNL"), &Namespace::random().name("CERN")] {
            assert!(!run.owns(other) && !Namespace::default().owns(other), "{other}");
        }
    }
}
