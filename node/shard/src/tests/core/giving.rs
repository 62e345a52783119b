//! Jobs that are leased in the entry that submits them.

use super::{One, lease_to};
use crate::core::Answer;
use moso_proto::JobState;
use moso_queue::records::command::{Command, Reply};

#[test]
fn a_job_is_submitted_and_leased_in_one_entry() {
    let mut one = One::new();
    let first = one.submit(1, 0);
    let (submission, index) = (one.submission(1, 0, 0).to_bytes(), one.core.replica_ref().last_index());
    for (session, again) in [(5, false), (6, true)] {
        let next = one.core.next_job().unwrap();
        one.core.command(&submission, 7).unwrap();
        assert_eq!(one.core.next_job(), None, "a submission is in progress");
        one.core.lease_next(next..next + 1, &lease_to(session, 1), 8);
        one.turn();
        let Some((8, Answer::Reply(Reply::Leased(leased)))) = one.answers.pop() else { panic!("no lease") };
        assert!(
            matches!(one.answers.pop(), Some((7, Answer::Reply(Reply::Submitted { repeated, .. }))) if repeated == again)
        );
        assert_eq!(leased, if again { vec![] } else { vec![(next, 1)] }, "a repeated submission makes no job");
    }
    assert_eq!(one.core.replica_ref().last_index(), index + 2);
    assert_eq!((one.ready(), one.state(first + 2)), (1, Some(JobState::Sent)), "only the first job is ready");
}

#[test]
fn only_submissions_in_progress_hide_the_next_number() {
    let mut one = One::new();
    let first = one.submit(1, 0);
    let results = Command::Results { session: 5, results: Vec::new() }.to_bytes();
    one.core.command(&results, 6).unwrap();
    assert_eq!(one.core.next_job(), Some(first + 2));
    let submission = one.submission(3, 0, 0).to_bytes();
    one.core.command(&submission, 7).unwrap();
    one.core.lease_next(first + 2..first + 5, &lease_to(5, 1), 8);
    assert!(one.core.flush(0).is_some() && one.core.next_job().is_none(), "it is proposed, but not applied");
    one.turn();
    let leased = (first + 2..first + 5).map(|seq| (seq, 1)).collect();
    assert_eq!(one.answers.pop(), Some((8, Answer::Reply(Reply::Leased(leased)))));
    assert_eq!(one.core.next_job(), Some(first + 6));
}
