//! Collects entries for the audit log. The meta group writes them as soon as it has a leader, so calls need not wait.
//! The node's own log has them at once.

use crate::coordination::router::Router;
use moso_queue::meta::limits::AUDIT_EVENTS_MAX;
use moso_queue::meta::{AuditEvent, MetaCommand};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum entries waiting to be written. Further ones are only in the node's own log.
const EVENTS_MAX: usize = 4_096;
/// A user's refused attempts are recorded at most this often, ms. Those in between are counted.
const TRIES_EVERY_MS: u64 = 10_000;
/// Maximum users whose attempts are counted separately.
const USERS_MAX: usize = 1_000;
/// Pause before a failed write is repeated.
const PAUSE: Duration = Duration::from_millis(500);

pub struct AuditTrail {
    events: mpsc::Sender<AuditEvent>,
    /// For each user: when an attempt was last recorded, and how many came since.
    tries: Mutex<BTreeMap<String, (u64, u64)>>,
}

impl AuditTrail {
    /// A trail, and the receiver for [`run`].
    pub fn new() -> (Self, mpsc::Receiver<AuditEvent>) {
        let (events, waiting) = mpsc::channel(EVENTS_MAX);
        (AuditTrail { events, tries: Mutex::default() }, waiting)
    }

    pub(super) fn write(&self, event: AuditEvent) {
        let AuditEvent { actor, action, target, outcome, .. } = &event;
        tracing::info!(%actor, %action, %target, %outcome, "audit");
        if self.events.try_send(event).is_err() {
            metrics::counter!("moso_audit_lost_total").increment(1);
        }
    }

    /// Records a refused attempt. Frequent ones are only counted.
    pub(super) fn tried(&self, event: AuditEvent, now_ms: u64) {
        let more = {
            let mut tries = self.tries.lock();
            if tries.len() >= USERS_MAX {
                tries.retain(|_, (at_ms, _)| now_ms.saturating_sub(*at_ms) < TRIES_EVERY_MS);
            }
            if tries.len() >= USERS_MAX {
                return;
            }
            let (at_ms, more) = tries.entry(event.actor.clone()).or_default();
            if *at_ms > 0 && now_ms.saturating_sub(*at_ms) < TRIES_EVERY_MS {
                *more += 1;
                return;
            }
            *at_ms = now_ms;
            std::mem::take(more)
        };
        let outcome = match more {
            0 => "forbidden".to_owned(),
            more => format!("forbidden; {more} more since the last entry"),
        };
        self.write(AuditEvent { outcome, ..event });
    }
}

/// Writes entries to the audit log until the node stops. If a reply is lost, an entry may be written twice.
pub async fn run(waiting: &mut mpsc::Receiver<AuditEvent>, router: Arc<Router>) {
    while let Some(first) = waiting.recv().await {
        let mut events = vec![first];
        while events.len() < AUDIT_EVENTS_MAX
            && let Ok(event) = waiting.try_recv()
        {
            events.push(event.cut());
        }
        let command = MetaCommand::Audit { events }.encode();
        while let Err(fault) = router.meta_command(command.clone().into()).await {
            tracing::debug!(error = %fault.message, "cannot write to the audit log; trying again");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_attempts_is_counted() {
        let (trail, mut events) = AuditTrail::new();
        let event = |actor: &str| AuditEvent { actor: actor.into(), ..AuditEvent::default() };
        (0..1_000).for_each(|n| trail.tried(event("eve"), 1 + n));
        trail.tried(event("bob"), 2);
        trail.tried(event("eve"), 1 + TRIES_EVERY_MS);
        let seen: Vec<_> = std::iter::from_fn(|| events.try_recv().ok()).map(|w| (w.actor, w.outcome)).collect();
        let expected =
            [("eve", "forbidden"), ("bob", "forbidden"), ("eve", "forbidden; 999 more since the last entry")];
        assert_eq!(seen, expected.map(|(actor, outcome)| (actor.to_owned(), outcome.to_owned())));
        (0..10_000).for_each(|n| trail.tried(event(&n.to_string()), 1 + TRIES_EVERY_MS));
    }
}
