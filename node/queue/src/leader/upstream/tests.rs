use super::follower::ENDS_MAX;
use super::*;
use moso_proto::ShardId;
use moso_proto::TaskState::{self, Aborted, Done, Failed, Finished};

/// Each of these tasks of shard 2 is awaited by one of shard 1.
fn waiting(tasks: impl IntoIterator<Item = u64>, any: bool) -> [Dependencies; 1] {
    let wait = |task| Wait { after: ShardId(2).id(task), task, any, is_met: false, of: 1 };
    let waits = Vec::from_iter(tasks.into_iter().map(wait));
    [Dependencies { shard: 1, waits: waits.into(), readers: Vec::new() }]
}

/// Runs a round in which shard 2 knows these ends. Returns how many tasks it was asked for, and how many waits are met.
fn round(
    follower: &mut Follower,
    shards: &[Dependencies],
    rounds: u64,
    ends: &[(u64, Option<TaskState>)],
) -> (usize, usize) {
    let (mut asked, mut met) = (0, 0);
    for poll in follower.polls(shards) {
        let Query::Ends(tasks) = &poll.query else { panic!("no task reads outputs") };
        assert!(poll.shard == 2 && tasks.len() <= ENDS_MAX);
        asked += tasks.len();
        let tasks = ends.iter().copied().filter(|(task, _)| tasks.contains(task)).collect();
        for news in follower.receive(poll, Response::Ends(Ended { rounds, tasks })) {
            let (1, News::Seen(waits)) = news else { panic!("{news:?}") };
            met += waits.len();
        }
    }
    (asked, met)
}

#[test]
fn only_success_starts_a_task_unless_it_accepts_any_end() {
    for (state, met) in [(Some(Done), 1), (Some(Finished), 0), (Some(Aborted), 0), (None, 0)] {
        let with = |any| round(&mut Follower::default(), &waiting([7], any), 0, &[(7, state)]).1;
        assert_eq!((with(false), with(true)), (met, 1), "{state:?}");
    }
}

#[test]
fn a_failure_is_read_once_until_jobs_of_its_shard_are_rerun() {
    let (mut follower, shards) = (Follower::default(), waiting([7], false));
    let rounds = [(0, Failed), (0, Failed), (1, Done), (1, Done)]
        .map(|(rounds, end)| round(&mut follower, &shards, rounds, &[(7, Some(end))]));
    assert_eq!(rounds, [(1, 0), (0, 0), (0, 0), (1, 1)]);
}

#[test]
fn a_cached_end_does_not_start_a_task_after_a_retry() {
    let mut follower = Follower::default();
    round(&mut follower, &waiting([7], false), 0, &[(7, Some(Failed))]);
    assert_eq!(round(&mut follower, &waiting([7], true), 1, &[]), (0, 0));
}

#[test]
fn each_met_wait_is_reported_once_in_every_round() {
    let (mut follower, shards) = (Follower::default(), waiting(1..=12_000, false));
    let ends = [(1, Some(Done)), (12_000, Some(Done))];
    assert_eq!(round(&mut follower, &shards, 0, &ends), (12_000, 2));
    assert_eq!(round(&mut follower, &shards, 0, &ends), (11_998, 2));
}

/// Runs a round for a task that waits for task 7 of the shards 2 and 3, whose ends are `None` while they are live.
/// Returns which dependencies are reported as met, if there is news.
fn round_of_two(
    follower: &mut Follower,
    recorded: [bool; 2],
    shards: [(u64, Option<Option<TaskState>>); 2],
) -> Option<Vec<bool>> {
    let wait = |(shard, is_met)| Wait { after: ShardId(shard).id(7), task: 1, any: false, is_met, of: 2 };
    let waits = Vec::from_iter((2..).zip(recorded).map(wait)).into();
    let mut news = Vec::new();
    for poll in follower.polls(&[Dependencies { shard: 1, waits, readers: Vec::new() }]) {
        let (rounds, end) = shards[usize::from(poll.shard) - 2];
        let tasks = end.filter(|_| poll.query == Query::Ends(vec![7])).map(|end| (7, end)).into_iter().collect();
        news.extend(follower.receive(poll, Response::Ends(Ended { rounds, tasks })));
    }
    let (_, News::Seen(waits)) = news.pop()? else { panic!("no task reads outputs") };
    Some(waits.iter().map(|wait| wait.is_met).collect())
}

#[test]
fn a_dependency_that_was_met_is_checked_again_with_the_last_one() {
    for (first, is_met) in [(Some(Some(Done)), true), (Some(None), true), (Some(Some(Failed)), false), (None, false)] {
        let seen = round_of_two(&mut Follower::default(), [true, false], [(0, first), (0, Some(Some(Done)))]);
        assert_eq!(seen, Some(vec![is_met, true]), "{first:?}");
    }
    assert_eq!(round_of_two(&mut Follower::default(), [true, false], [(0, Some(Some(Done))), (0, None)]), None);
}

#[test]
fn reruns_of_other_tasks_neither_undo_a_dependency_nor_keep_a_task_waiting() {
    let (mut follower, done) = (Follower::default(), Some(Some(Done)));
    assert_eq!(round_of_two(&mut follower, [true, false], [(0, done), (0, None)]), None);
    assert_eq!(round_of_two(&mut follower, [true, false], [(1, done), (1, done)]), None);
    assert_eq!(round_of_two(&mut follower, [true, false], [(2, done), (2, done)]), Some(vec![true, true]));
}
