//! What a worker does when its node refuses it or cannot be reached, and when it leaves.

use super::Run;
use crate::error::Error;
use crate::net::wire::Wire;
use crate::worker::Control;
use crate::worker::handlers::Call;
use crate::worker::lifetime::Leaving;
use futures::FutureExt as _;
use moso_proto::Code;
use moso_proto::v1::Fault;
use std::time::{Duration, Instant};

/// If a stream ends sooner than this, the worker backs off before it opens the next.
const STREAM_SHORT: Duration = Duration::from_secs(2);
/// A move to another node that takes no longer than this does not restart the idle timeout.
const MOVE_MAX: Duration = Duration::from_secs(1);
/// A stopping node serves its streams for three more seconds.
const LAST_HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a worker asks its node for the others, at most. They may all have been replaced by the time that it needs one.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);
/// How long a worker with a shutdown timeout waits for the cluster after an abort. This is enough for a failover.
const SHUTDOWN_CUT_OFF: Duration = Duration::from_secs(10);

impl Run {
    /// The loop runs at least as often as it sends heartbeats or requests, so this needs no timer.
    pub(super) fn refresh_nodes_if_due(&mut self, now: Instant) {
        if self.connecting.is_none() && self.refresh_at <= now {
            self.refresh_at = next_refresh(now);
            self.session.refresh_nodes();
        }
    }

    /// The worker renews its leases before it moves. The other nodes may be slow to accept it, because all workers of
    /// this node arrive at once, and in a rolling restart it may have to move again.
    pub(super) fn on_dismissal(&mut self, now: Instant) {
        tracing::info!(node = self.session.node(), "the node asked this worker to switch to another node");
        self.advice.cancel();
        self.heartbeat_at = now;
        self.move_at.get_or_insert(if self.held.is_empty() { now } else { now + LAST_HEARTBEAT_TIMEOUT });
    }

    pub(super) fn move_if_due(&mut self, now: Instant) {
        if self.move_at.is_some_and(|at| at <= now) {
            self.reconnect(now);
        } else if self.connecting.is_none() && self.doubt.leave_at().is_some_and(|at| at <= now) {
            tracing::warn!(node = self.session.node(), "the node is not acknowledging heartbeats; trying another node");
            self.worker.client.pool().leave(self.session.node(), now);
            self.reconnect(now);
        }
    }

    /// Replaces the current stream.
    pub(super) fn reconnect(&mut self, now: Instant) {
        (self.disconnected_at, self.move_at) = (now, None);
        self.advice.cancel();
        if now.duration_since(self.connected_at) >= STREAM_SHORT {
            self.reconnect_backoff.reset();
        }
        self.connect_after_backoff();
    }

    pub(super) fn on_control(&mut self, now: Instant) {
        let timeout = self.worker.shutdown_timeout;
        match self.control() {
            Control::Run | Control::Retire => {}
            Control::Drain => self.abort_at = timeout.and_then(|timeout| now.checked_add(timeout)),
            Control::Abort | Control::Evict => {
                self.held.stop_all();
                if timeout.is_some() && !self.has_given_up {
                    let cut_off = self.worker.lifetime.cut_off_timeout.get_or_insert(SHUTDOWN_CUT_OFF);
                    *cut_off = SHUTDOWN_CUT_OFF.min(*cut_off);
                }
            }
        }
    }

    pub(super) fn leave_if_due(&mut self, now: Instant) {
        if self.abort_at.take_if(|at| *at <= now).is_some() {
            self.worker.handle().abort();
        }
        let is_cut_off = self.connecting.is_some() || self.session.unacked() > 0 || self.held.is_in_outage();
        let has_work_to_save = self.control() < Control::Abort && (self.has_results() || !self.held.is_empty());
        self.worker.lifetime.grace_end = self.held.grace_end().filter(|_| has_work_to_save);
        // One that is cut off must say so, and not end as if there were no work.
        let has_node = self.connecting.is_none() || now < self.disconnected_at + MOVE_MAX;
        let is_idle = self.held.is_empty() && !self.is_draining() && has_node;
        self.worker.lifetime.note(is_idle, is_cut_off, now);
        while let Some(why) = self.worker.lifetime.take_due(now) {
            self.leave(why);
        }
    }

    pub(super) fn leave(&mut self, why: Leaving) {
        self.handlers.call(Call::Leave(why));
        self.is_time_up |= why == Leaving::TimeIsUp;
        if why == Leaving::CutOff {
            let addresses = self.session.node().to_owned();
            let unheard = Error::Unreachable {
                addresses,
                cause: crate::Unreached::Connection,
                reason: "the node is not responding or is not recording results".into(),
            };
            self.failure.get_or_insert(self.unreached.take().unwrap_or(unheard));
            self.has_given_up = true;
        }
        let waits = matches!(why, Leaving::Idle | Leaving::Drained);
        self.worker.handle().raise(if waits { Control::Retire } else { Control::Abort });
    }

    pub(super) fn on_fault(&mut self, fault: Fault, now: Instant) {
        let error = self.session.fault(fault);
        tracing::warn!(node = self.session.node(), %error, "the node reported an error");
        if self.is_final(&error) {
            // The node may refuse a draining worker's empty request, which is as good as an answer.
            if !self.is_draining() {
                self.failure = Some(error);
            }
            return;
        }
        let asked = error.retry_after().unwrap_or_default();
        self.lease_after = now + asked + self.lease_backoff.wait();
    }

    pub(super) fn on_broken(&mut self, error: Error) {
        tracing::warn!(session = self.session.number(), %error, "reconnecting");
        if self.is_final(&error) {
            self.failure.get_or_insert(error);
            self.held.stop_all();
        }
        self.reconnect(Instant::now());
    }

    /// Whether the cluster rejects this worker for good. A token or certificate in a file may be renewed late: until
    /// then, jobs run on as without a cluster.
    fn is_final(&self, error: &Error) -> bool {
        match error {
            Error::Refused { code: Code::Unauthenticated, .. } => !self.session.renews_identity(),
            error => matches!(error, Error::Refused { .. }),
        }
    }

    pub(super) async fn on_wire(&mut self, wire: Wire, now: Instant) {
        self.connecting = None;
        self.on_new_stream(now);
        if let Err(error) = self.session.attach(wire).await {
            self.on_broken(error);
        }
    }

    pub(super) fn on_new_stream(&mut self, now: Instant) {
        (self.recalled_at, self.unreached, self.move_at) = (None, None, None);
        (self.status, self.status_at) = (None, Some(now));
        self.connected_at = now;
        self.doubt.moved();
        // Tell the node at once that the leases are still held.
        self.heartbeat_at = now;
    }

    pub(super) fn on_no_wire(&mut self, error: Error) {
        tracing::warn!(session = self.session.number(), %error, "cannot open a session with any node");
        if self.is_final(&error) || self.control() >= Control::Abort {
            self.held.stop_all();
            self.failure.get_or_insert(error);
        } else {
            self.unreached = Some(error);
        }
        self.connect_after_backoff();
    }

    fn connect_after_backoff(&mut self) {
        let (wait, wire) = (self.reconnect_backoff.wait(), self.session.new_wire());
        self.connecting = Some(
            async move {
                tokio::time::sleep(wait).await;
                wire.await
            }
            .boxed(),
        );
    }
}

/// The time is random, so that workers that started together do not ask together.
pub(super) fn next_refresh(now: Instant) -> Instant {
    now + REFRESH_INTERVAL.mul_f64(rand::random_range(0.5..=1.0))
}
