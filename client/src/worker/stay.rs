//! Decides how often a worker changes its stream. The time is always an argument.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// How long a worker stays after it has followed advice. The time doubles while advice keeps coming, because no node is
/// right for a queue that is split over many.
const STAY_MIN: Duration = Duration::from_secs(1);
const STAY_MAX: Duration = Duration::from_secs(180);
/// How long a node that has not answered is left alone. A firewall may hide it permanently.
const UNREACHED_PAUSE: Duration = Duration::from_secs(180);
/// A direct connection saves enough on this many frames to pay for its handshake. A worker that takes longer than
/// [`FRAMES_TIME_MAX`] for them costs little anyway, and shares its client's connection.
const FRAMES_MIN: u32 = 256;
const FRAMES_TIME_MAX: Duration = Duration::from_secs(30);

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

/// Decides when a worker that uses gRPC tries a direct connection.
#[derive(Default)]
pub(super) struct Directness {
    /// The frames since this time.
    counted: Option<(Instant, u32)>,
    /// A proxy may never pass such a connection, so the pause after an attempt doubles.
    pause: Duration,
    tried_at: Option<Instant>,
}

impl Directness {
    /// Counts a frame, and returns whether to try now.
    pub fn is_due(&mut self, now: Instant) -> bool {
        self.counted.take_if(|(since, _)| *since + FRAMES_TIME_MAX < now);
        self.counted.get_or_insert((now, 0)).1 += 1;
        let is_busy = self.counted.take_if(|(_, frames)| *frames == FRAMES_MIN).is_some();
        if !is_busy || self.tried_at.is_some_and(|at| now < at + self.pause) {
            return false;
        }
        (self.tried_at, self.pause) = (Some(now), (self.pause * 2).clamp(STAY_MIN, UNREACHED_PAUSE));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_worker_tries_a_direct_connection_and_ever_less_often() {
        let tries = |frames_per_s: u32| -> Vec<u32> {
            let (mut directness, start) = (Directness::default(), Instant::now());
            let is_due = |frame: &u32| directness.is_due(start + Duration::from_secs((frame / frames_per_s).into()));
            (0..500 * frames_per_s).filter(is_due).map(|frame| frame / frames_per_s).collect()
        };
        assert!(tries(5).is_empty());
        assert_eq!(tries(FRAMES_MIN), [0, 1, 3, 7, 15, 31, 63, 127, 255, 435]);
    }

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
