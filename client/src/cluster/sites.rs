//! Questions about sites: dry runs of changes, and the jobs of a batch job.

use crate::client::Client;
use crate::error::Result;
use crate::net::connector::Connection;
use crate::net::pool::Node;
use moso_proto::MESSAGE_BYTES_MAX;
use moso_proto::v1::sites_client::SitesClient;
use moso_proto::v1::{BatchJobRequest, Consequence, DryRunRequest, PutObjectRequest};

impl Client {
    /// Says what these changes of queues, their data for pilots or the time-outs would mean for the jobs that exist now.
    /// Nothing is changed.
    ///
    /// # Errors
    /// The same as [`put_object`](Self::put_object).
    pub async fn dry_run(&self, changes: Vec<PutObjectRequest>) -> Result<Vec<Consequence>> {
        let ask = |node: Node, call| async move { sites(&node).dry_run(call).await };
        Ok(self.call(None, DryRunRequest { changes }, ask).await?.consequences)
    }

    /// The jobs that ran in a batch job. `name`: its batch id, or Harvester's name and its number of the worker, such as
    /// `CERN_central_A/812`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn find_by_batch_job(&self, name: &str) -> Result<Vec<u64>> {
        let ask = |node: Node, call| async move { sites(&node).find_by_batch_job(call).await };
        Ok(self.call(None, BatchJobRequest { name: name.to_owned() }, ask).await?.jobs)
    }
}

fn sites(node: &Node) -> SitesClient<Connection> {
    SitesClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}
