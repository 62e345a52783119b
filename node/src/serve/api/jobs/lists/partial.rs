//! Lists that leave out the shards without a leader if the caller allows it, and pages that end before a deadline.

use crate::shared_state::health::HealthState;
use moso_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tonic::Request;

/// The shards that a list leaves out.
#[derive(Default)]
pub struct Missing(BTreeSet<u16>);

impl Missing {
    pub fn allowed_by(request: &v1::ListRequest, health_state: &HealthState) -> Missing {
        match request.partial {
            true => Missing(health_state.outlook().health.leaderless.clone()),
            false => Missing::default(),
        }
    }

    /// Removes these shards from those that a list needs, and forgets the ones that it does not need.
    pub fn take_from<T>(&mut self, needed: &mut BTreeMap<u16, T>) {
        self.0.retain(|shard| needed.remove(shard).is_some());
    }

    pub fn into_shards(self) -> Vec<u32> {
        self.0.into_iter().map(u32::from).collect()
    }
}

/// When a page must be sent, however short it is, so that the caller can continue.
#[derive(Clone, Copy, Default)]
pub struct Deadline(Option<Instant>);

impl Deadline {
    pub fn of<T>(request: &Request<T>) -> Deadline {
        let timeout = request.metadata().get("grpc-timeout").and_then(|value| parse_timeout(value.to_str().ok()?));
        Deadline(timeout.and_then(|timeout| Instant::now().checked_add(timeout / 3 * 2)))
    }

    pub fn is_near(self) -> bool {
        self.0.is_some_and(|at| Instant::now() >= at)
    }
}

/// tonic enforces this header, but does not expose its value.
fn parse_timeout(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_hours(1),
        "M" => Duration::from_mins(1),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_ends_only_for_a_caller_whose_deadline_is_near() {
        let mut request = Request::new(());
        assert!(!Deadline::of(&request).is_near());
        for (timeout, is_near) in [(Duration::from_hours(2), false), (Duration::ZERO, true)] {
            request.set_timeout(timeout);
            assert_eq!(Deadline::of(&request).is_near(), is_near);
        }
        assert_eq!(["250m", "", "5", "-1S"].map(parse_timeout), [Some(Duration::from_millis(250)), None, None, None]);
    }
}
