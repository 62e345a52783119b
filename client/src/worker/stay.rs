//! Decides how often a worker follows its node's advice to move. The time is always an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a worker stays after it has followed advice. The time doubles while advice keeps coming, because no node is
/// right for a queue that is split over many.
const STAY_MIN: Duration = Duration::from_secs(1);
const STAY_MAX: Duration = Duration::from_secs(180);
/// How long a node that has not answered is left alone. A firewall may hide it permanently.
const UNREACHED_PAUSE: Duration = Duration::from_secs(180);

#[derive(Default)]
pub(super) struct Stay {
    length: Duration,
    until: Option<Instant>,
    advised_at: Option<Instant>,
    /// When each of these addresses may be tried again.
    unreached: HashMap<String, Instant>,
}

impl Stay {
    /// Whether to follow advice that names this node. If so, the next stay begins.
    pub fn follows(&mut self, node: &str, now: Instant) -> bool {
        if self.advised_at.replace(now).is_some_and(|at| at + STAY_MAX <= now) {
            self.length = Duration::ZERO;
        }
        self.unreached.retain(|_, until| now < *until);
        if self.until.is_some_and(|until| now < until) || self.unreached.contains_key(node) {
            return false;
        }
        self.length = (self.length * 2).clamp(STAY_MIN, STAY_MAX);
        self.until = Some(now + self.length);
        true
    }

    /// Notes that an advised node has not answered.
    pub fn not_reached(&mut self, node: String, now: Instant) {
        self.unreached.insert(node, now + UNREACHED_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stays_grow_while_advice_keeps_coming_and_are_short_again_after_it_has_stopped() {
        let (mut stay, start) = (Stay::default(), Instant::now());
        let mut followed = |seconds: std::ops::Range<u64>| -> Vec<u64> {
            seconds.filter(|s| stay.follows("a:1", start + Duration::from_secs(*s))).collect()
        };
        assert_eq!(followed(0..620), [0, 1, 3, 7, 15, 31, 63, 127, 255, 435, 615]);
        assert_eq!(followed(800..805), [800, 801, 803]);
    }

    #[test]
    fn a_node_that_has_not_answered_is_not_tried_again_soon() {
        let (mut stay, now) = (Stay::default(), Instant::now());
        stay.not_reached("a:1".into(), now);
        assert!(!stay.follows("a:1", now + UNREACHED_PAUSE / 2));
        assert!(stay.follows("b:2", now + UNREACHED_PAUSE / 2));
        assert!(stay.follows("a:1", now + UNREACHED_PAUSE));
    }
}
