//! A named queue, which is the entry point of the typed API.

use super::kind::check_name;
use super::options::JobOptions;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::schedules::default_owner;
use moso_proto::object::{self, kind::QUEUE};
use moso_proto::v1::TaskSpec;
use moso_proto::{Code, pool};
use std::fmt;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A queue of typed jobs, returned by [`Client::queue`]. Clones are cheap and share the client's connections.
#[derive(Clone)]
pub struct Queue {
    pub(crate) client: Client,
    pub(crate) name: Arc<str>,
    /// Lets concurrent callers share one attempt to create the queue.
    exists: Arc<OnceCell<()>>,
}

impl Client {
    /// Returns the queue with this name, without contacting the cluster.
    ///
    /// If the queue does not exist and the caller is an operator, as on a cluster started by `moso up`, its first job,
    /// schedule or worker creates it. Other callers get [`Code::NotFound`]. An existing queue is never changed.
    pub fn queue(&self, name: impl AsRef<str>) -> Queue {
        Queue { client: self.clone(), name: name.as_ref().into(), exists: Arc::default() }
    }
}

impl Queue {
    /// The name of the queue.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The client that the queue uses.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Creates the queue unless it exists.
    pub(crate) async fn ensure(&self) -> Result<()> {
        self.exists.get_or_try_init(|| self.create()).await.copied()
    }

    async fn create(&self) -> Result<()> {
        let name = self.name();
        if pool::is_pool(name) {
            return Ok(());
        }
        match self.client.find_object::<serde::de::IgnoredAny>(QUEUE, name).await {
            Ok(None) => {}
            // A caller who may not read the queue may still be allowed to use it.
            Ok(Some(_)) | Err(Error::Refused { code: Code::Forbidden, .. }) => return Ok(()),
            Err(error) => return Err(error),
        }
        match self.client.put_object(QUEUE, name, &object::Queue::default(), Some(0)).await {
            Ok(_) => tracing::info!(queue = name, "created the queue"),
            Err(error) if error.code() == Some(Code::VersionMismatch) => {}
            Err(error) if error.code() == Some(Code::Forbidden) => {
                let message = format!(
                    "queue {name:?} does not exist: check the name, or ask an operator to create it with \
                     `moso queue create`"
                );
                return Err(Error::Refused { code: Code::NotFound, message });
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn spec(&self, kind: &str, options: &JobOptions) -> Result<TaskSpec> {
        check_name(kind)?;
        Ok(TaskSpec { queue: self.name().to_owned(), owner: default_owner(&self.client), ..options.spec(kind)? })
    }
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Queue").field(&self.name).finish()
    }
}
