//! What a leader holds back while the one before may still answer from its memory.

use super::One;
use crate::core::Rejected;
use moso_queue::records::command::{Command, RetryCommand};

#[test]
fn an_early_successor_takes_jobs_at_once_but_retries_and_quota_only_after_an_election_timeout() {
    let mut one = One::among(&[1]);
    one.core.replica().forget_leader();
    one.core.replica().campaign().unwrap();
    one.turn();
    one.submit(1, 0);
    let retries = [
        Command::Retry(Box::default()).to_bytes(),
        Command::RetryAll { not_before_ms: 0, tasks: vec![RetryCommand::default()] }.to_bytes(),
    ];
    for _ in 1..crate::ReplicaConfig::new(1, 1).election_ticks {
        one.tick();
        assert!(one.core.sure(one.now) && !one.core.may_hold_quota(one.now));
        assert!(retries.iter().all(|retry| one.core.command(retry, 1) == Err((Rejected::NotLeader, 1))));
    }
    one.tick();
    assert!(one.core.may_hold_quota(one.now));
    assert!(retries.iter().all(|retry| one.core.command(retry, 1).is_ok()));
}
