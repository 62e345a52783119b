//! For those who start and stop workers.

use crate::client::Client;
use crate::error::Result;
use crate::net::connector::Connection;
use crate::net::pool::Node;
use moso_proto::v1::provisioning_client::ProvisioningClient;
use moso_proto::v1::{
    Demand, DemandRequest, Leave, ServedOwner, ServedOwnerRequest, StopWorkersRequest, WorkerTokenRequest,
};
use moso_proto::{MESSAGE_BYTES_MAX, Secret};
use std::time::Duration;

impl Client {
    /// The ready jobs that a kind of worker could take if it were large enough, as far as caps let them start.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). The caller must be allowed to take jobs from the worker's queues.
    pub async fn demand(&self, request: DemandRequest) -> Result<Vec<Demand>> {
        let ask = |node: Node, call| async move { provisioning(&node).demand(call).await };
        Ok(self.call(None, request, ask).await?.demands)
    }

    /// Asks the worker of this name, or all workers of this machine, to end after their running jobs. Returns their names.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). Only operators may ask the workers of other users.
    pub async fn drain_workers(&self, name: &str) -> Result<Vec<String>> {
        self.ask_to_leave(name, false).await
    }

    /// Like [`drain_workers`](Self::drain_workers), but they stop their jobs and give them back.
    ///
    /// # Errors
    /// The same.
    pub async fn stop_workers(&self, name: &str) -> Result<Vec<String>> {
        self.ask_to_leave(name, true).await
    }

    /// Gets a token with which workers can take jobs from these queues. It has none of the caller's other rights, and may
    /// outlast the token of a submitter or operator. Locking the caller or revoking their tokens ends it too.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). The caller must be allowed to take jobs from the queues, and `lifetime` must be at most
    /// 90 days.
    pub async fn worker_token(&self, queues: Vec<String>, lifetime: Duration) -> Result<Secret> {
        self.owner_worker_token(queues, "", lifetime).await
    }

    /// Like [`worker_token`](Self::worker_token), but the workers can take and read only the jobs of `owner`.
    ///
    /// # Errors
    /// The same.
    pub async fn owner_worker_token(&self, queues: Vec<String>, owner: &str, lifetime: Duration) -> Result<Secret> {
        let ask = |node: Node, call| async move { provisioning(&node).issue_worker_token(call).await };
        let lifetime_s = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let request = WorkerTokenRequest { queues, lifetime_s, owner: owner.into() };
        Ok(Secret::new(self.call(None, request, ask).await?.token))
    }

    /// Whose jobs a worker with this client's credentials may run from these queues without a sandbox. `owner` is the user
    /// that it asks for, or empty.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). It is refused if the caller may not take these jobs, or if the credentials are not those
    /// of `owner`.
    pub async fn served_owner(&self, queues: Vec<String>, owner: &str) -> Result<ServedOwner> {
        let ask = |node: Node, call| async move { provisioning(&node).get_served_owner(call).await };
        self.call(None, ServedOwnerRequest { queues, owner: owner.into() }, ask).await
    }

    async fn ask_to_leave(&self, name: &str, at_once: bool) -> Result<Vec<String>> {
        let ask = |node: Node, call| async move { provisioning(&node).stop_workers(call).await };
        Ok(self
            .call(None, StopWorkersRequest { name: name.to_owned(), leave: Some(Leave { at_once }) }, ask)
            .await?
            .names)
    }
}

fn provisioning(node: &Node) -> ProvisioningClient<Connection> {
    ProvisioningClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
