//! Asks for the health of the nodes.

use crate::client::{Client, admin};
use crate::error::{Error, Result};
use moso_proto::health::Status;
use moso_proto::v1::ClusterRequest;

impl Client {
    /// Like [`cluster`](Self::cluster), with the ends of the nodes' certificates and the state of their clocks.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn status(&self) -> Result<Status> {
        let request = ClusterRequest { local: false };
        let reply = self.call(None, request, |node, call| async move { admin(&node).cluster(call).await }).await?;
        Status::from_json(&reply.json).map_err(|error| Error::Defect {
            node: "any".into(),
            message: format!("cannot parse its view of the cluster: {error}"),
        })
    }
}
