//! Keeps a run apart from the real work on a cluster that it did not create.
//!
//! The names of its queues and shares get a random prefix, so it changes no existing object and no real worker gets its jobs.
//! Users' jobs can still reach these queues through a pool such as `*`, so its workers only ask for jobs with [`LABEL`].

use anyhow::Result;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActRequest, Kill, Selector};
use moso_client::{Client, Code};
use moso_proto::object::kind;

/// The label of all jobs that the bench submits.
pub const LABEL: &str = "moso-bench";
/// PanDA's code for a job that its owner has killed.
const KILL_CODE: u32 = 9;

/// The default has no prefix, and is for a cluster that was created for the run.
#[derive(Clone, Debug, Default)]
pub struct Namespace {
    prefix: String,
}

impl Namespace {
    pub fn random() -> Namespace {
        Namespace { prefix: format!("bench-{:08x}-", rand::random::<u32>()) }
    }

    pub fn has_prefix(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// The name of a queue or share of this run.
    pub fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn owns(&self, name: &str) -> bool {
        // Pools are stored in capitals, and one that also lists another queue was created by a user.
        self.has_prefix() && name.to_ascii_lowercase().split(',').all(|part| part.starts_with(&self.prefix))
    }

    /// Kills the jobs that the run has left, and deletes its queues and shares.
    pub async fn remove(&self, client: &Client) -> Result<()> {
        for kind in [kind::QUEUE, kind::SHARE] {
            for object in client.list_objects(kind).await?.iter().filter(|object| self.owns(&object.name)) {
                if kind == kind::QUEUE {
                    kill_jobs(client, &object.name).await?;
                }
                match client.delete_object(kind, &object.name, None).await {
                    // The reply to an earlier try was lost.
                    Err(error) if error.code() == Some(Code::NotFound) => {}
                    deleted => drop(deleted?),
                }
            }
        }
        Ok(())
    }
}

async fn kill_jobs(client: &Client, queue: &str) -> moso_client::Result<()> {
    let selector = Some(Selector { queue: queue.into(), label: LABEL.into(), ..Selector::default() });
    let action = Some(Action::Kill(Kill { code: KILL_CODE }));
    client.act(ActRequest { selector, action, ..ActRequest::default() }).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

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
