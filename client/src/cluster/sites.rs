//! Questions about sites: dry runs of changes, and the jobs of a batch job.

use crate::client::Client;
use crate::error::Result;
use crate::net::connector::Connection;
use crate::net::pool::Node;
use moso_proto::v1::sites_client::SitesClient;
use moso_proto::v1::{BatchJobRequest, Consequence, DryRunRequest, PutObjectRequest};
use moso_proto::{Code, MESSAGE_BYTES_MAX, META_CODE};
use tonic::Status;
use tonic::metadata::MetadataValue;

impl Client {
    /// Says what these changes of queues, their data for pilots or the time-outs would mean for the jobs that exist now.
    /// Nothing is changed.
    ///
    /// # Errors
    /// The same as [`put_object`](Self::put_object). The code is [`Code::WrongState`] while the cluster has older nodes.
    pub async fn dry_run(&self, changes: Vec<PutObjectRequest>) -> Result<Vec<Consequence>> {
        let ask = |node: Node, call| async move { sites(&node).dry_run(call).await.map_err(too_old) };
        Ok(self.call(None, DryRunRequest { changes }, ask).await?.consequences)
    }

    /// The jobs that ran in a batch job. `name`: its batch id, or Harvester's name and its number of the worker, such as
    /// `CERN_central_A/812`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error). The code is [`Code::WrongState`] while the cluster has older nodes.
    pub async fn find_by_batch_job(&self, name: &str) -> Result<Vec<u64>> {
        let ask = |node: Node, call| async move { sites(&node).find_by_batch_job(call).await.map_err(too_old) };
        Ok(self.call(None, BatchJobRequest { name: name.to_owned() }, ask).await?.jobs)
    }
}

fn sites(node: &Node) -> SitesClient<Connection> {
    SitesClient::new(node.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

pub(crate) fn too_old(status: Status) -> Status {
    below_level(status, moso_proto::level::PLACEMENT)
}

/// Makes an older node, which lacks the service, answer like a newer one whose cluster still has older nodes.
pub(crate) fn below_level(status: Status, level: u32) -> Status {
    if status.code() != tonic::Code::Unimplemented {
        return status;
    }
    let mut status =
        Status::failed_precondition(format!("this operation requires feature level {level}: upgrade all nodes"));
    status.metadata_mut().insert(META_CODE, MetadataValue::from_static(Code::WrongState.name()));
    status
}
