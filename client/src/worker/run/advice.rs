//! Moves a worker to the node that its own node advises, and a busy worker to a [direct](moso_proto::direct) connection.
//!
//! The worker opens a stream to that node while its work goes on. It then asks for no more jobs, and changes streams as
//! soon as the old one owes it neither leases nor acknowledgements. So nothing is lost, repeated or left to settle.

use super::Run;
use crate::net::wire::Wire;
use crate::worker::stay::{Directness, Stay};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::time::{Duration, Instant};

/// The worker stays if the old stream still owes it an answer after this time: its queues have run dry, or a shard is
/// slow. The new node waits five times as long for the hello.
const HANDOVER_MAX: Duration = Duration::from_secs(2);

/// The next stream, or else the address of the advised node. That is `None` if the worker has tried its own node.
pub(super) type Opened = Result<Box<Wire>, Option<String>>;

#[derive(Default)]
pub(super) struct Advice {
    stay: Stay,
    directness: Directness,
    opening: Option<BoxFuture<'static, Opened>>,
    /// The next stream, and when to give it up.
    next: Option<(Box<Wire>, Instant)>,
}

impl Advice {
    /// Waits until the advised node has answered or failed. Cancel-safe.
    pub async fn opened(&mut self) -> Opened {
        let Some(opening) = &mut self.opening else { return std::future::pending().await };
        let opened = opening.await;
        self.opening = None;
        opened
    }

    /// Gives up the next stream, because the worker leaves its node in another way.
    pub fn cancel(&mut self) {
        (self.opening, self.next) = (None, None);
    }

    /// While the worker is about to change streams: when it gives up.
    pub fn handover_end(&self) -> Option<Instant> {
        self.next.as_ref().map(|(_, end)| *end)
    }
}

impl Run {
    pub(super) fn on_advice(&mut self, address: &str, now: Instant) {
        let (client, advice) = (&self.worker.client, &mut self.advice);
        let is_free = self.worker.session.node.is_none() && client.options().discover;
        if !is_free || advice.opening.is_some() || advice.next.is_some() {
            return;
        }
        if client.pool().known(address).is_none() {
            // The node is new. The advice will come again.
            self.session.refresh_nodes();
            return;
        }
        // The pool picks another node if this one has just failed or sent workers away, or is behind a load balancer.
        let node = client.pool().pick(Some(address), now);
        if &*node.address == address && advice.stay.follows(address, now) && address != self.session.node() {
            let (client, address, is_direct) = (client.clone(), address.to_owned(), self.session.is_direct());
            let opening = async move {
                let direct = if is_direct { Wire::reach_directly(&client, node.clone()).await } else { None };
                let wire = if direct.is_some() { direct } else { Wire::reach(&client, node).await };
                wire.map(Box::new).ok_or(Some(address))
            };
            advice.opening = Some(opening.boxed());
        }
    }

    /// Counts a frame from the node, and opens a direct connection to that node if they are many.
    pub(super) fn count_frame(&mut self, now: Instant) {
        let (client, advice) = (&self.worker.client, &mut self.advice);
        if self.session.is_direct() || self.move_at.is_some() || advice.opening.is_some() || advice.next.is_some() {
            return;
        }
        if advice.directness.is_due(now)
            && client.options().tls.is_some()
            && let Some(node) = client.pool().known(self.session.node())
        {
            let client = client.clone();
            advice.opening =
                Some(async move { Wire::reach_directly(&client, node).await.map(Box::new).ok_or(None) }.boxed());
        }
    }

    pub(super) fn on_opened(&mut self, opened: Opened, now: Instant) {
        match opened {
            Ok(wire) => self.advice.next = Some((wire, now + HANDOVER_MAX)),
            Err(None) => {}
            Err(Some(address)) => {
                self.advice.stay.not_reached(address, now);
                if self.connecting.is_none() && self.move_at.is_none() {
                    // The client would take a timeout for a sign of overload, and be slow to give up in a failover.
                    self.worker.client.pool().mark_up(self.session.node());
                }
            }
        }
    }

    /// Whether results are kept for the next stream. While a request is open they are not, as it may wait for work.
    pub(super) fn keeps_results(&self) -> bool {
        self.advice.next.is_some() && !self.session.awaits_lease()
    }

    pub(super) async fn change_streams_if_quiet(&mut self, now: Instant) {
        let Some(end) = self.advice.handover_end() else { return };
        if end <= now || self.connecting.is_some() || self.is_draining() {
            self.advice.next = None;
        } else if !self.session.awaits_lease()
            && self.session.unacked() == 0
            && let Some((wire, _)) = self.advice.next.take()
        {
            tracing::debug!(node = wire.node(), is_direct = wire.is_direct(), "changing to another stream");
            self.on_new_stream(now);
            if let Err(error) = Box::pin(self.session.move_to(*wire)).await {
                self.on_broken(error);
            }
        }
    }
}
