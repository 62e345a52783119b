//! How users log in to the cluster.

use crate::client::Client;
use crate::error::Result;
use crate::net::pool::Node;
use moso_proto::v1::login_client::LoginClient;
use moso_proto::v1::{LoginOfferRequest, LoginProvider};

impl Client {
    /// The identity providers that the cluster offers to `moso login`.
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn login_providers(&self) -> Result<Vec<LoginProvider>> {
        let ask = |node: Node, call| async move { LoginClient::new(node.channel.clone()).get_login_offer(call).await };
        Ok(self.call(None, LoginOfferRequest {}, ask).await?.providers)
    }
}
