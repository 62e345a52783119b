//! A leader whose clock jumps.

use super::*;
use crate::limits::CLOCK_BEHIND_MS;
use moso_queue::base::limits::{EXPIRY_DOUBT_MS, START_DOUBT_MS};

const DAY_MS: u64 = 86_400_000;

/// Submits a job, or an array of one, with a start time and an expiry date. Returns the job's number.
fn dated(one: &mut One, array: u32, not_before_ms: u64, expires_at_ms: u64) -> u64 {
    let Command::Submit(submit) = one.submission(1 - array as usize, array, 0) else { unreachable!() };
    match one.command(&Command::Submit(Box::new(Submit { not_before_ms, expires_at_ms, ..*submit }))) {
        Reply::Submitted { task, .. } => task + 1,
        other => panic!("{other:?}"),
    }
}

#[test]
fn dates_that_a_wrong_clock_skips_stay() {
    let mut one = One::new();
    let tomorrow_ms = one.wall + DAY_MS;
    let expiring = [0, 1].map(|array| dated(&mut one, array, 0, tomorrow_ms));
    dated(&mut one, 0, tomorrow_ms, 0);
    one.wall += 10 * DAY_MS;
    one.ticks(START_DOUBT_MS - 1_000);
    assert_eq!((one.lease(1, 9), one.core.state().live()), (vec![], 3));
    one.wall -= 10 * DAY_MS;
    one.ticks(2 * START_DOUBT_MS);
    assert_eq!(one.lease(1, 9), expiring.map(|job| (job, 1)));
}

#[test]
fn dates_that_pass_in_a_downtime_come_later() {
    let mut one = One::new();
    let tomorrow_ms = one.wall + DAY_MS;
    let (expiring, starting) = (dated(&mut one, 0, 0, tomorrow_ms), dated(&mut one, 0, tomorrow_ms, 0));
    one.wall += 10 * DAY_MS;
    one.ticks(START_DOUBT_MS + 1_000);
    assert_eq!(one.lease(1, 9), [(starting, 1)]);
    one.ticks(EXPIRY_DOUBT_MS - START_DOUBT_MS);
    assert!(one.core.state().job(expiring).is_none());
}

#[test]
fn a_clock_that_falls_behind_is_believed_after_a_long_time() {
    let mut one = One::new();
    one.wall -= DAY_MS;
    one.ticks(CLOCK_BEHIND_MS - 1_000);
    assert!(one.core.state().now_ms().abs_diff(one.wall + DAY_MS) <= 61_000);
    one.ticks(2_000);
    assert!(one.core.state().now_ms() <= one.wall);
}

#[test]
fn a_client_confirms_a_clock_unless_it_was_never_set() {
    for (behind_ms, era) in [(DAY_MS, 1), (50 * 365 * DAY_MS, 0)] {
        let mut one = One::new();
        one.wall -= behind_ms;
        one.tick();
        let submission = one.submission(1, 0, 0);
        let accepted = matches!(one.command(&submission), Reply::Submitted { .. });
        assert_eq!((accepted, one.core.state().jumps().era()), (era > 0, era));
    }
}
