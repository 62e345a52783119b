//! Lets two nodes confirm each other's connections without replies.
//!
//! A ping leaves together with a report, but its pong costs a write and a wake-up of its own, for every pair of nodes.
//! In a large cluster, a node therefore sends a pong on its own connection in place of the ping, which means "I still
//! hear you on yours". It pings again as soon as such confirmations stop.

use super::frame::Frame;
use crate::model::limits::{PEER_PING_INTERVAL, PEER_SILENCE_MAX};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The pings and pongs that have arrived on another node's connection to this one.
#[derive(Default)]
pub(super) struct Keepalive {
    received: Mutex<Option<Instant>>,
    confirmed: Mutex<Option<Instant>>,
}

impl Keepalive {
    pub fn record(&self, frame: &Frame, now: Instant) {
        *self.received.lock() = Some(now);
        if matches!(frame, Frame::Pong) {
            *self.confirmed.lock() = Some(now);
        }
    }

    /// When the other node last confirmed that it hears this one.
    pub fn confirmed(&self) -> Option<Instant> {
        *self.confirmed.lock()
    }

    /// What to send when a ping is due.
    pub fn frames(&self, now: Instant) -> Vec<Frame> {
        let hears = self.received.lock().is_some_and(|at| now < at + PEER_SILENCE_MAX / 2);
        let is_heard = self.confirmed().is_some_and(|at| now < at + 2 * PEER_PING_INTERVAL);
        match (hears, is_heard) {
            (true, true) => vec![Frame::Pong],
            (true, false) => vec![Frame::Pong, Frame::Ping],
            (false, _) => vec![Frame::Ping],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::peer::frame::Frame::{Ping, Pong};

    #[test]
    fn pings_stop_only_while_both_nodes_hear_each_other() {
        let (keepalive, now) = (Keepalive::default(), Instant::now());
        assert_eq!(keepalive.frames(now), [Ping]);
        keepalive.record(&Ping, now);
        assert_eq!(keepalive.frames(now), [Pong, Ping]);
        keepalive.record(&Pong, now);
        assert_eq!(keepalive.frames(now + PEER_PING_INTERVAL), [Pong]);
        assert_eq!(keepalive.frames(now + 2 * PEER_PING_INTERVAL), [Pong, Ping]);
        assert_eq!(keepalive.frames(now + PEER_SILENCE_MAX / 2), [Ping]);
    }
}
