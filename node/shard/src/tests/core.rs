//! The core of a shard with one replica, driven by the test: how its leader handles commands, leases and time.

mod clocks;
mod giving;
mod levels;
mod setbacks;
mod writes;

use super::cluster::{Disk, Reader, SHARD};
use crate::core::{Answer, Core, CoreOutput, Rejected};
use crate::jobs::leases::ExpiryPolicy;
use crate::jobs::timeouts::TimeoutTable;
use crate::jobs::{HeartbeatReply, Jobs, LeaseTo, Policy};
use crate::limits::{BATCH_BYTES_MAX, ENTRY_BYTES_TARGET, LEASE_LOOK_MS, PHASES_MAX};
use crate::machine::Priority;
use crate::{Append, ConfState, Message, MessageType, Position, Replica, ReplicaConfig, Role};
use bytes::Bytes;
use moso_proto::object::{Timeout, TimeoutAction, TimeoutSince, Timeouts};
use moso_proto::{JobState, ShardId};
use moso_queue::base::limits::LEASE_JOBS_MAX;
use moso_queue::dispatch::ready::{Popped, Wanted};
use moso_queue::leader::ready_jobs::INDEX_REBUILD_STALE_MIN;
use moso_queue::records::command::{
    Action, Command, JobResult, Outcome, Reply, ResultStatus, Submit, SubmitJob, Target,
};
use moso_queue::records::job::{Progress, Used};
use moso_queue::{ClassKey, Machine};
use std::collections::VecDeque;
use std::sync::Arc;

const QUEUE: u32 = 3;
const TTL_MS: u32 = 1_000;

fn result_of((seq, attempt): (u64, u32), outcome: Outcome) -> JobResult {
    JobResult { seq, attempt, outcome, report: None, then: None }
}

fn policy(rows: Vec<Timeout>) -> Policy {
    Policy {
        expiry: ExpiryPolicy { grace_ms: 0, breaker_percent: 100 },
        timeouts: Arc::new(TimeoutTable::new(&Timeouts { rows }, |_| None)),
        downtimes: Arc::default(),
    }
}

fn lease_to(session: u64, request: u32) -> LeaseTo<'static> {
    LeaseTo { session, worker: "w", ttl_ms: TTL_MS, request, queue: 0 }
}

fn open_replica(disk: Disk) -> (Replica, Reader) {
    let (reader, durable) = (Reader::default(), disk.durable());
    *reader.disk.lock().unwrap() = disk;
    (Replica::open(ReplicaConfig::new(SHARD, 1), durable, Box::new(reader.clone())).unwrap(), reader)
}

/// A shard whose only replica, or the first of three, is simulated here.
struct One {
    core: Core<Jobs, u32>,
    reader: Reader,
    now: u64,
    wall: u64,
    writes: VecDeque<Append>,
    writes_at_once: bool,
    writes_state: bool,
    answers: Vec<(u32, Answer<Reply>)>,
    reads: Vec<u64>,
    submissions: u8,
}

impl One {
    fn new() -> One {
        let mut one = One::among(&[1]);
        one.core.replica().campaign().unwrap();
        one.turn();
        assert!(one.core.serves());
        one.tick();
        one
    }

    fn among(voters: &[u64]) -> One {
        One::open(Disk::new(voters), Machine::new(ShardId(SHARD)))
    }

    fn open(disk: Disk, machine: Machine) -> One {
        let (replica, reader) = open_replica(disk);
        let jobs = Jobs::new(machine, policy(Vec::new()));
        One {
            core: Core::new(replica, jobs, Position::default(), 2_000),
            reader,
            now: 1_000_000,
            wall: 1_800_000_000_000,
            writes: VecDeque::new(),
            writes_at_once: true,
            writes_state: true,
            answers: Vec::new(),
            reads: Vec::new(),
            submissions: 0,
        }
    }

    /// Runs turns until there is no work left.
    fn turn(&mut self) {
        loop {
            self.core.flush(self.wall);
            let mut out = CoreOutput::default();
            self.core.turn(self.now, &mut out).unwrap();
            if self.writes_state {
                self.core.take_write();
            }
            self.writes.extend(out.appends);
            self.answers.extend(out.answers);
            self.reads.extend(out.reads);
            let has_level_to_propose = !self.core.serves() && self.core.has_batches();
            if !self.writes_at_once || self.writes.is_empty() && !has_level_to_propose {
                return;
            }
            self.write();
        }
    }

    fn write(&mut self) {
        while let Some(append) = self.writes.pop_front() {
            self.reader.disk.lock().unwrap().write(&append);
            self.core.replica().persisted(append.number);
        }
    }

    fn tick(&mut self) {
        self.now += 100;
        self.wall += 100;
        self.core.tick(self.now, self.wall);
        self.turn();
    }

    fn ticks(&mut self, ms: u64) {
        (0..ms / 100).for_each(|_| self.tick());
    }

    fn command(&mut self, command: &Command) -> Reply {
        self.core.command(&command.to_bytes(), 0).unwrap();
        self.turn();
        match self.answers.pop() {
            Some((0, Answer::Reply(reply))) => reply,
            other => panic!("{other:?}"),
        }
    }

    fn submission(&mut self, jobs: usize, array: u32, body: usize) -> Command {
        self.submissions += 1;
        let mut submission = [self.submissions; 16];
        submission[..6].copy_from_slice(&self.wall.to_be_bytes()[2..]);
        let job = SubmitJob { body: Bytes::from(vec![0; body]), ..SubmitJob::default() };
        let class = ClassKey { queue: QUEUE, cores: 1, ..ClassKey::default() };
        let jobs = vec![job; jobs];
        Command::Submit(Box::new(Submit { submission, class, jobs, array, ..Submit::default() }))
    }

    /// Submits jobs. Returns the number of the first one.
    fn submit(&mut self, jobs: usize, array: u32) -> u64 {
        let command = self.submission(jobs, array, 0);
        match self.command(&command) {
            Reply::Submitted { task, repeated: false, .. } => task + 1,
            other => panic!("{other:?}"),
        }
    }

    fn pop(&self, max: usize) -> Vec<Popped> {
        let mut popped = Vec::new();
        let wanted = Wanted::any(max);
        self.core.index().unwrap().pop(QUEUE, &wanted, &mut popped);
        popped
    }

    /// Takes jobs from the index and leases them for a session. Returns jobs and attempts.
    fn lease(&mut self, session: u64, max: usize) -> Vec<(u64, u32)> {
        self.lease_for(session, max, TTL_MS)
    }

    fn lease_for(&mut self, session: u64, max: usize, ttl_ms: u32) -> Vec<(u64, u32)> {
        self.lease_to(LeaseTo { ttl_ms, ..lease_to(session, 1) }, max)
    }

    fn lease_to(&mut self, to: LeaseTo<'_>, max: usize) -> Vec<(u64, u32)> {
        let popped = self.pop(max);
        if self.core.lease(&popped, &to, 1).unwrap().is_some() {
            return Vec::new();
        }
        self.turn();
        match self.answers.pop() {
            Some((1, Answer::Reply(Reply::Leased(leases)))) => leases,
            other => panic!("{other:?}"),
        }
    }

    fn result(&mut self, session: u64, lease: (u64, u32), outcome: Outcome) -> ResultStatus {
        match self.command(&Command::Results { session, results: vec![result_of(lease, outcome)] }) {
            Reply::Results(statuses) => statuses[0],
            other => panic!("{other:?}"),
        }
    }

    fn ready(&self) -> u64 {
        self.core.index().unwrap().ready(QUEUE)
    }

    fn state(&self, seq: u64) -> Option<JobState> {
        self.core.state().job(seq).map(|job| job.state)
    }
}

#[test]
fn what_a_running_attempt_has_used_is_known_until_it_ends() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    one.lease(5, 1);
    let used = Used { cpu_ms: 2_000, memory_peak_kib: 300 };
    let knows =
        |one: &One| one.core.state().job(seq).map(|job| one.core.state().progress(job).unwrap_or_default().used);
    for (session, attempt, known) in [(6, 1, Used::default()), (5, 2, Used::default()), (5, 1, used)] {
        one.core.measured(session, [Progress { seq, attempt, used, ..Progress::default() }]);
        assert_eq!(knows(&one), Some(known), "session {session}, attempt {attempt}");
    }
    one.result(5, (seq, 1), Outcome::Released);
    assert_eq!(knows(&one), Some(Used::default()));
    one.lease(5, 1);
    assert_eq!(knows(&one), Some(Used::default()), "the next attempt has used nothing yet");
}

#[test]
fn a_lease_is_kept_by_heartbeats_and_ended_by_its_result() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    assert_eq!(one.lease(5, 10), [(seq, 1)]);
    for _ in 0..30 {
        one.ticks(300);
        assert_eq!(one.core.heartbeat(5, &[(seq, 1, 2)], None, one.now), Some(HeartbeatReply::default()));
    }
    assert_eq!(one.state(seq), Some(JobState::Running));
    let lost = Some(HeartbeatReply { lost: vec![seq], ..HeartbeatReply::default() });
    assert_eq!(one.core.heartbeat(6, &[(seq, 1, 2)], None, one.now), lost, "another's session");
    assert_eq!(one.core.heartbeat(5, &[(seq, 2, 2)], None, one.now), lost, "another attempt");
    assert_eq!(one.result(5, (seq, 1), Outcome::Finished), ResultStatus::Accepted);
    assert_eq!(one.core.heartbeat(5, &[(seq, 1, 2)], None, one.now), lost);
    assert_eq!(one.lease(5, 10), []);
}

#[test]
fn jobs_time_out_whether_they_have_a_record_or_not() {
    let mut one = One::new();
    let (label, queue) = Default::default();
    let (since, action) = (TimeoutSince::Change, TimeoutAction::Close);
    let row = Timeout { state: JobState::Activated, label, queue, limit_s: 10, since, action, code: 51 };
    one.core.set_policy(policy(vec![row]));
    one.ticks(2_000);
    one.submit(2, 0);
    one.submit(0, 5_000);
    one.ticks(9_000);
    assert_eq!(one.core.state().live(), 5_002);
    one.ticks(5_000);
    assert_eq!(one.core.state().live(), 0);
}

#[test]
fn a_silent_lease_goes_to_another_worker_with_a_new_attempt() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    assert_eq!(one.lease(5, 1), [(seq, 1)]);
    one.ticks(u64::from(TTL_MS) - 100);
    assert_eq!(one.state(seq), Some(JobState::Sent));
    one.ticks(1_000);
    assert_eq!(one.state(seq), Some(JobState::Activated));
    assert_eq!(one.lease(6, 1), [(seq, 2)]);
    let late = one.result(5, (seq, 1), Outcome::Finished);
    assert!(matches!(late, ResultStatus::Refused(_)), "{late:?}");
    assert_eq!(one.result(6, (seq, 2), Outcome::Finished), ResultStatus::Accepted);
}

#[test]
fn no_heartbeat_is_taken_once_the_expiry_is_proposed_or_the_leader_is_not_sure() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    one.lease(5, 1);
    // The disk hangs: the expiry is proposed but not applied.
    one.writes_at_once = false;
    one.ticks(2 * u64::from(TTL_MS));
    assert_eq!(one.state(seq), Some(JobState::Sent));
    let lost = Some(HeartbeatReply { lost: vec![seq], ..HeartbeatReply::default() });
    assert_eq!(one.core.heartbeat(5, &[(seq, 1, 1)], None, one.now), lost);
    one.now += 10_000;
    assert_eq!(one.core.heartbeat(5, &[(seq, 1, 1)], None, one.now), None, "after a stall nobody is sure to lead");
}

#[test]
fn a_lease_that_never_reached_its_worker_is_taken_back_and_no_other() {
    let mut one = One::new();
    let (first, settled) = (one.submit(4, 0), Some(HeartbeatReply { settled: true, ..HeartbeatReply::default() }));
    let ttl_ms = 600_000;
    let lease = |one: &mut One, session, request| one.lease_to(LeaseTo { ttl_ms, ..lease_to(session, request) }, 1);
    assert_eq!(lease(&mut one, 5, u32::MAX), [(first, 1)]);
    assert_eq!(lease(&mut one, 5, 0), [(first + 1, 1)], "lost, and counted round");
    assert_eq!(lease(&mut one, 5, 1), [(first + 2, 1)], "its answer is on the way");
    assert_eq!(lease(&mut one, 6, 1), [(first + 3, 1)]);
    let held = [(first, 1, 2)];
    assert_eq!(one.core.heartbeat(5, &held, None, one.now), Some(HeartbeatReply::default()));
    one.ticks(2_000);
    assert_eq!(one.state(first + 1), Some(JobState::Sent), "the list may have been partial");
    assert_eq!(one.core.heartbeat(5, &held, Some(0), one.now), settled);
    one.ticks(1_100);
    let states: Vec<_> = (0..4).map(|at| one.state(first + at)).collect();
    let kept = Some(JobState::Sent);
    assert_eq!(states, [Some(JobState::Running), Some(JobState::Activated), kept, kept]);
    // The revoked lease does not count as an attempt of the next one, and a late report does not affect it.
    let last_attempt = |seq| one.core.state().job(seq).map(|job| job.last_attempt);
    assert_eq!(last_attempt(first + 1), last_attempt(first).map(|last| last + 1));
    assert_eq!(lease(&mut one, 5, 2), [(first + 1, 2)]);
    assert_eq!(one.core.heartbeat(5, &held, Some(0), one.now), settled);
    one.ticks(1_100);
    assert_eq!(one.state(first + 1), kept);
}

#[test]
fn a_stall_of_the_leader_silences_nobody() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    one.lease(5, 1);
    one.ticks(500);
    one.now += 60_000;
    one.ticks(300);
    assert_eq!(one.state(seq), Some(JobState::Sent));
    one.ticks(2_000);
    assert_eq!(one.state(seq), Some(JobState::Activated));
}

#[test]
fn a_long_lease_is_forgotten_soon_after_its_job_has_ended_and_kept_otherwise() {
    const DAY_MS: u32 = 86_400_000;
    let mut one = One::new();
    let first = one.submit(1_001, 0);
    let leases: Vec<_> = (0..2).flat_map(|_| one.lease_for(5, LEASE_JOBS_MAX, DAY_MS)).collect();
    assert_eq!(leases.len(), 1_001);
    let results = leases[1..].iter().map(|lease| result_of(*lease, Outcome::Finished)).collect();
    one.command(&Command::Results { session: 5, results });
    let filed = |one: &One| one.core.memory_bytes() - one.core.state().memory_bytes();
    let before = filed(&one);
    one.ticks(LEASE_LOOK_MS + 1_000);
    assert!(filed(&one) + 1_000 * 16 <= before, "{} after {before}", filed(&one));
    assert_eq!(one.state(first), Some(JobState::Sent), "a day has not passed");
}

#[test]
fn a_phase_that_finds_no_room_is_told_again() {
    let mut one = One::new();
    let count = PHASES_MAX + 1;
    one.submit(0, count as u32);
    let mut leases = Vec::new();
    while leases.len() < count {
        let more = one.lease_for(5, LEASE_JOBS_MAX, 600_000);
        assert!(!more.is_empty(), "the array runs dry at {}", leases.len());
        leases.extend(more);
    }
    let beats: Vec<_> = leases.iter().map(|&(seq, attempt)| (seq, attempt, 2)).collect();
    for _ in 0..2 {
        assert_eq!(one.core.heartbeat(5, &beats, None, one.now), Some(HeartbeatReply::default()));
        one.ticks(1_100);
    }
    let running = leases.iter().filter(|(seq, _)| one.state(*seq) == Some(JobState::Running)).count();
    assert_eq!(running, count);
}

#[test]
fn submissions_are_shed_before_leases_and_results_last() {
    let mut one = One::new();
    let seq = one.submit(2, 0);
    assert_eq!(one.lease(5, 1), [(seq, 1)]);
    one.writes_at_once = false;
    let results = vec![result_of((seq, 1), Outcome::Finished)];
    let result = Command::Results { session: 5, results }.to_bytes();
    // Nothing is flushed, so batched commands stay.
    let large = one.submission(4, 0, 1 << 20).to_bytes();
    let mut gathered = 0;
    while one.core.command(&large, 9).is_ok() {
        gathered += large.len();
    }
    assert!((BATCH_BYTES_MAX..2 * BATCH_BYTES_MAX).contains(&gathered));
    assert_eq!(one.core.command(&large, 9), Err((Rejected::Busy, 9)));
    assert_eq!(one.core.room(Priority::Medium), Ok(()));
    assert_eq!(one.core.command(&result, 9), Ok(()));

    // Commands other than submissions may fill it further.
    let text: Box<str> = "x".repeat(1 << 20).into();
    let act = Command::Act { action: Action::Hold(text), targets: Vec::new(), actor: "op".into() }.to_bytes();
    while one.core.room(Priority::Medium).is_ok() {
        one.core.command(&act, 9).unwrap();
    }
    let popped = one.pop(1);
    assert_eq!((popped.len(), one.ready()), (1, 0));
    assert_eq!(one.core.lease(&popped, &lease_to(6, 1), 9), Err((Rejected::Busy, 9)));
    assert_eq!(one.ready(), 1, "a job whose lease is shed goes back");
    assert_eq!(one.core.command(&result, 9), Ok(()));
    while one.core.command(&act, 9).is_ok() {}
    assert_eq!(one.core.command(&result, 9), Err((Rejected::Busy, 9)));
}

#[test]
fn commands_above_the_target_make_several_entries_and_keep_their_order() {
    let mut one = One::new();
    one.writes_at_once = false;
    let commands: Vec<_> = (0..20).map(|_| one.submission(1, 0, 50_000).to_bytes()).collect();
    for (at, command) in commands.iter().enumerate() {
        one.core.command(command, at as u32).unwrap();
    }
    let large = one.submission(4, 0, 2 * ENTRY_BYTES_TARGET).to_bytes();
    one.core.command(&large, 20).unwrap();
    one.writes_at_once = true;
    one.turn();
    let order: Vec<u32> = one.answers.iter().map(|(at, _)| *at).collect();
    assert!(order.iter().copied().eq(0..21), "{order:?}");
    let sizes: Vec<usize> = one.reader.disk.lock().unwrap().entries.values().map(|e| e.data.len()).collect();
    assert!(sizes.iter().filter(|&&size| size > ENTRY_BYTES_TARGET / 2).count() >= 5, "{sizes:?}");
    assert!(sizes.iter().all(|&size| size <= ENTRY_BYTES_TARGET || size > large.len()), "{sizes:?}");
}

#[test]
fn jobs_taken_from_the_index_and_given_back_are_leased_by_another() {
    let mut one = One::new();
    one.submit(0, 5_000);
    let popped = one.pop(LEASE_JOBS_MAX);
    assert_eq!(popped.len(), LEASE_JOBS_MAX);
    one.core.put_back(&popped);
    let mut leased = Vec::new();
    loop {
        let more = one.lease(5, LEASE_JOBS_MAX);
        if more.is_empty() {
            break;
        }
        leased.extend(more.into_iter().map(|(seq, _)| seq));
    }
    leased.sort_unstable();
    leased.dedup();
    assert_eq!(leased.len(), 5_000);
}

#[test]
fn a_job_that_goes_back_before_it_has_begun_keeps_its_place_a_few_times() {
    let mut one = One::new();
    let first = one.submit(3, 0);
    // Jobs are ordered by their due times, so a job can only fall behind once time has passed.
    one.tick();
    let order = [(); 5].map(|()| {
        let lease = one.lease(5, 1)[0];
        assert_eq!(one.result(5, lease, Outcome::Released), ResultStatus::Accepted);
        lease.0 - first
    });
    assert_eq!(order, [0, 0, 0, 0, 1], "a job that no worker wants must not hold up the others");
}

#[test]
fn a_job_taken_twice_is_leased_once() {
    let mut one = One::new();
    let seq = one.submit(1, 0);
    let popped = one.pop(1);
    assert_eq!(one.core.lease(&popped, &lease_to(5, 1), 1), Ok(None));
    assert_eq!(one.core.lease(&popped, &lease_to(6, 1), 2), Ok(Some(2)), "it is reserved");
    one.turn();
    assert_eq!(one.answers.pop(), Some((1, Answer::Reply(Reply::Leased(vec![(seq, 1)])))));
}

#[test]
fn jobs_of_an_array_are_not_leased_under_an_earlier_priority() {
    let mut one = One::new();
    let first = one.submit(0, 10);
    let before = one.pop(10);
    let targets = vec![Target::Rest(first - 1)];
    one.command(&Command::Act { action: Action::Priority(-5), targets, actor: "op".into() });
    assert_eq!(one.core.lease(&before, &lease_to(5, 1), 1), Ok(Some(1)));
    let now = one.pop(20);
    assert!(now.len() == 10 && now.iter().all(|popped| popped.priority == -5), "{now:?}");
}

#[test]
fn an_index_of_stale_entries_is_built_anew() {
    let mut one = One::new();
    let live = 500;
    let killed = INDEX_REBUILD_STALE_MIN + 500;
    let first = one.submit(killed as usize, 0);
    one.submit(live, 0);
    let before = Arc::downgrade(one.core.index().unwrap());
    let targets = (first..first + killed).map(Target::Job).collect();
    one.command(&Command::Act { action: Action::Kill(9), targets, actor: "op".into() });
    assert_eq!(one.ready(), killed + live as u64);
    one.ticks(1_100);
    assert!(before.upgrade().is_none());
    assert_eq!(one.ready(), live as u64);
    assert_eq!(one.lease(5, LEASE_JOBS_MAX).len(), live);
}

#[test]
fn reads_are_served_by_a_leader_alone() {
    let mut one = One::new();
    let context = one.core.read().unwrap();
    one.turn();
    assert_eq!(one.reads, [context]);

    let mut follower = One::among(&[1, 2, 3]);
    assert_eq!(follower.core.read(), None);
    assert_eq!(follower.core.heartbeat(5, &[(1, 1, 1)], None, follower.now), None);
    let command = follower.submission(1, 0, 0).to_bytes();
    assert_eq!(follower.core.command(&command, 3), Err((Rejected::NotLeader, 3)));
}

/// The first of three replicas leads. The test plays the others.
fn leader_of_three() -> One {
    let mut one = One::among(&[1, 2, 3]);
    win_election(&mut one);
    // The first entry of the term, and then the level.
    acknowledge(&mut one);
    acknowledge(&mut one);
    assert!(one.core.serves());
    one
}

fn win_election(one: &mut One) {
    one.core.replica().campaign().unwrap();
    one.turn();
    for kind in [MessageType::MsgRequestPreVoteResponse, MessageType::MsgRequestVoteResponse] {
        // A pre-vote is requested for the next term.
        let term = one.core.replica().term() + u64::from(kind == MessageType::MsgRequestPreVoteResponse);
        let mut vote = Message { from: 2, to: 1, term, ..Message::default() };
        vote.set_msg_type(kind);
        one.core.replica().step(vote).unwrap();
        one.turn();
    }
}

/// Replica 2 acknowledges everything that the leader has.
fn acknowledge(one: &mut One) {
    let (term, index) = (one.core.replica().term(), one.core.replica().last_index());
    let mut message = Message { from: 2, to: 1, term, index, ..Message::default() };
    message.set_msg_type(MessageType::MsgAppendResponse);
    one.core.replica().step(message).unwrap();
    one.turn();
}

#[test]
fn a_leader_waits_for_a_majority_and_says_unknown_when_it_loses_the_leadership() {
    let mut one = leader_of_three();
    let command = one.submission(2, 0, 0).to_bytes();
    one.core.command(&command, 1).unwrap();
    one.turn();
    assert!(one.answers.is_empty(), "its own disk is no majority");
    acknowledge(&mut one);
    assert!(matches!(one.answers.pop(), Some((1, Answer::Reply(Reply::Submitted { .. })))));

    // One lease is proposed, one command batched, and one read requested. Then a newer leader sends a message.
    let index = one.core.index().unwrap().clone();
    let popped = one.pop(1);
    assert_eq!(one.core.lease(&popped, &lease_to(5, 1), 2), Ok(None));
    one.turn();
    let gathered = one.submission(1, 0, 0).to_bytes();
    one.core.command(&gathered, 3).unwrap();
    assert!(one.core.read().is_some());
    let term = one.core.replica().term() + 1;
    let mut heartbeat = Message { from: 3, to: 1, term, ..Message::default() };
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    one.core.replica().step(heartbeat).unwrap();
    let mut out = CoreOutput::default();
    one.core.turn(one.now, &mut out).unwrap();
    assert!(matches!(out.role, Some(Role::Follower { leader: Some(3), .. })));
    let mut told: Vec<u32> = out.answers.iter().map(|(owed, _)| *owed).collect();
    told.sort_unstable();
    assert_eq!(told, [2, 3]);
    assert!(out.answers.iter().all(|(_, answer)| *answer == Answer::Unknown));
    assert!(out.reads.is_empty() && !one.core.serves());
    let mut popped = Vec::new();
    let wanted = Wanted::any(10);
    index.pop(QUEUE, &wanted, &mut popped);
    assert!(popped.is_empty(), "the index of a lost leadership gives nothing");
    assert_eq!(one.core.replica_ref().conf_state(), ConfState { voters: vec![1, 2, 3], ..ConfState::default() });
}

/// Raft accepts a snapshot message in one turn and reports it in the next output. In between, the data must be kept.
#[test]
fn a_snapshot_that_is_being_restored_is_neither_replaced_nor_removed() {
    let mut one = One::among(&[1, 2, 3]);
    let machine = || Machine::new(ShardId(SHARD));
    let (at, later) = (Position { term: 1, index: 9 }, Position { term: 1, index: 12 });
    assert!(one.core.prepare(machine(), at));
    let members = ConfState { voters: vec![1, 2, 3], ..ConfState::default() };
    let mut message = Message { from: 2, to: 1, term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.set_snapshot(crate::snapshots::snapshot(at, members));
    one.core.replica().step(message).unwrap();
    assert!(!one.core.prepare(machine(), later));
    assert!(!one.core.unprepare());
    let mut out = CoreOutput::default();
    one.core.turn(one.now, &mut out).unwrap();
    assert_eq!(out.restored, Some(at));
    assert!(one.core.prepare(machine(), later));
    assert!(one.core.unprepare());
}
