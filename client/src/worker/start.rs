//! Opens a worker's first session.

use super::Worker;
use super::control::Control;
use crate::net::tls::connect;
use crate::{Result, Session};
use std::time::{Duration, Instant};

/// A worker waits for a busy cluster for this many retry budgets: a quarter of an hour by default.
const BUDGETS: u32 = 15;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl Worker {
    pub(super) async fn first_session(&self) -> Result<Session> {
        let patience =
            self.lifetime.cut_off_timeout.unwrap_or(self.client.options().retry_budget.saturating_mul(BUDGETS));
        let began = Instant::now();
        loop {
            let error = match self.client.open_session(self.session.clone(), true).await {
                Err(error) if error.is_retryable() && began.elapsed() < patience => error,
                result => return result,
            };
            if *self.control.borrow() != Control::Run || !self.is_a_node_listening().await {
                return Err(error);
            }
            tracing::warn!(%error, "the cluster is too busy to accept this worker; will retry");
            tokio::time::sleep(CONNECT_TIMEOUT.mul_f64(rand::random())).await;
        }
    }

    /// The client has reached these addresses before, so silence is taken for a full queue of connections.
    async fn is_a_node_listening(&self) -> bool {
        for address in self.client.addresses() {
            if !matches!(tokio::time::timeout(CONNECT_TIMEOUT, connect(address.into())).await, Ok(Err(_))) {
                return true;
            }
        }
        false
    }
}
