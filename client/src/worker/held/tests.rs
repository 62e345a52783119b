use super::heartbeats::PROGRESS_INTERVAL;
use super::*;
use crate::worker::test_log::warnings;
use moso_proto::v1::{CommandKind, HeartbeatReply, JobCommand, Measures, ProgressReport};

const TTL: Duration = Duration::from_secs(60);

fn lease(job_id: u64, attempt: u32) -> Lease {
    Lease { job_id, attempt, ttl_ms: TTL.as_millis() as u32, heartbeat_ms: 15_000, ..Lease::default() }
}

fn take(held: &mut Held, lease: Lease, now: Instant) -> Job {
    match held.insert(lease, now, 1) {
        Taken::New(job) => job,
        _ => panic!("the lease was not taken"),
    }
}

fn reply(seq: u64) -> HeartbeatReply {
    HeartbeatReply { seq, ..HeartbeatReply::default() }
}

#[test]
fn a_heartbeat_carries_every_lease_and_its_phase() {
    let (mut held, now) = (Held::default(), Instant::now());
    let first = take(&mut held, lease(1, 1), now);
    take(&mut held, lease(2, 3), now);
    assert!(matches!(held.insert(lease(2, 3), now, 1), Taken::Twice));
    assert!(matches!(held.insert(lease(2, 4), now, 1), Taken::Busy));
    first.set_phase(Phase::Starting);
    first.set_usage(Duration::from_secs(2), 300);
    let beat = held.heartbeat(now);
    let mut rows: Vec<_> = beat.jobs.iter().zip(&beat.attempts).zip(&beat.phases).collect();
    rows.sort();
    assert_eq!(rows, [((&1, &1), &1), ((&2, &3), &2)]);
    assert_eq!(held.heartbeat_interval(), Some(Duration::from_secs(15)));
    let measures = Measures {
        jobs: vec![1],
        attempts: vec![1],
        cpu_ms: vec![2_000],
        memory_peak_kib: vec![300],
        ..Measures::default()
    };
    assert_eq!(held.measures(), measures);
}

#[test]
fn progress_is_sent_early_at_a_limited_rate_and_then_repeated() {
    use futures::FutureExt;

    let (mut held, now) = (Held::default(), Instant::now());
    let lease = Lease { job_id: 1, attempt: 2, ..Lease::default() };
    let Taken::New(job) = held.insert(lease, now, 1) else { panic!("the lease is new") };
    job.set_progress(1, 10, "");
    assert!(held.progress_changed().now_or_never().is_some());
    assert_eq!(held.progress_at(now), Some(now));
    job.set_progress(1, 10, "");
    assert!(held.progress_changed().now_or_never().is_none(), "nothing has changed");

    job.set_progress(2, 10, &"€".repeat(100));
    let progress = Some(moso_proto::v1::JobProgress { done: 2, total: 10, message: "€".repeat(66) });
    for _ in 0..2 {
        let seq = held.heartbeat(now).seq;
        assert_eq!(held.measures().progress, [ProgressReport { job_id: 1, attempt: 2, progress: progress.clone() }]);
        assert_eq!(held.progress_at(now), None);
        held.answered(&HeartbeatReply { seq, ..HeartbeatReply::default() });
        assert_eq!(held.progress_at(now), Some(now + PROGRESS_INTERVAL));
    }
}

#[test]
fn a_job_times_out_unless_it_was_stopped_before() {
    let (mut held, now, s) = (Held::default(), Instant::now(), Duration::from_secs);
    let [first, second] = [1, 2].map(|job_id| {
        let lease = Lease { job_id, ..Lease::default() };
        let Taken::New(job) = held.insert(lease, now, 1) else { panic!("the lease is new") };
        held.set_deadline(job_id, now, s(job_id));
        job
    });
    let log = warnings(|| held.time_out(now + s(1)));
    assert!(log.contains("the job timed out after 1 s job=1"), "{log}");
    assert_eq!((first.stop(), second.stop(), held.next_deadline()), (Some(Stop::Killed), None, Some(now + s(2))));
    held.stop_all();
    assert_eq!(warnings(|| held.time_out(now + s(2))), "");
    assert_eq!((first.is_timed_out(), second.is_timed_out(), held.next_deadline()), (true, false, None));
}

#[test]
fn fences_three_quarters_after_the_sending_of_the_last_acknowledged_heartbeat() {
    let (mut held, t0) = (Held::default(), Instant::now());
    let job = take(&mut held, lease(1, 1), t0);
    let sent = t0 + Duration::from_secs(15);
    let beat = held.heartbeat(sent);
    held.answered(&reply(beat.seq));
    held.heartbeat(t0 + Duration::from_secs(30));
    assert_eq!(held.fence(t0 + TTL * 3 / 4), 0);
    assert_eq!(held.fence_at(), Some(sent + TTL * 3 / 4));
    assert_eq!(held.fence(sent + TTL * 3 / 4), 1);
    assert_eq!(job.stop(), Some(Stop::Fenced));
    assert_eq!(held.fence(sent + TTL), 0);
}

#[test]
fn a_job_is_kept_for_the_shorter_of_the_workers_and_the_leases_grace_period() {
    let (s, t0) = (Duration::from_secs, Instant::now());
    let mut held = Held::new(s(600));
    let jobs =
        [0, 100, 9_000].map(|grace| take(&mut held, Lease { outage_grace_s: grace, ..lease(grace.into(), 1) }, t0));
    assert_eq!([44, 45, 144, 145, 600].map(|at| held.fence(t0 + s(at))), [0, 1, 0, 1, 0]);
    assert_eq!(jobs.each_ref().map(Job::stop), [Some(Stop::Fenced), Some(Stop::Fenced), None]);
    assert!(held.is_in_outage());

    let beat = held.heartbeat(t0 + s(600));
    held.answered(&reply(beat.seq));
    assert_eq!((held.fence(t0 + s(601)), held.is_in_outage()), (0, false));
    assert_eq!(jobs.each_ref().map(Job::is_confirmed), [false, false, true]);
    assert_eq!(held.grace_end(), Some(t0 + s(1_245)));
    assert_eq!([1_244, 1_245].map(|at| held.fence(t0 + s(at))), [0, 1]);
}

#[test]
fn a_likely_culprit_shares_no_worker_with_a_job_that_runs_only_once() {
    let (culprit, once) = (Lease { lost_workers: 3, ..lease(1, 1) }, Lease { runs_once: true, ..lease(2, 1) });
    for (first, second) in [(&culprit, &once), (&once, &culprit)] {
        let mut held = Held::default();
        take(&mut held, first.clone(), Instant::now());
        assert_eq!([first, second, &lease(3, 1)].map(|lease| held.conflicts_with(lease, 64)), [false, true, false]);
        held.remove(first.job_id, 1);
        assert!(!held.conflicts_with(second, 64));
    }
}

#[test]
fn an_unknown_job_or_a_younger_lease_is_not_confirmed() {
    let (mut held, t0) = (Held::default(), Instant::now());
    let unknown = take(&mut held, lease(1, 1), t0);
    let beat = held.heartbeat(t0 + Duration::from_secs(20));
    let young = take(&mut held, lease(2, 1), t0);
    held.answered(&HeartbeatReply { unknown: vec![1], lost: vec![2], ..reply(beat.seq) });
    assert_eq!(young.stop(), None);
    assert_eq!(held.fence(t0 + TTL * 3 / 4), 2);
    assert_eq!(unknown.stop(), Some(Stop::Fenced));
}

#[test]
fn a_lost_lease_overrides_other_reasons_and_leaves_the_heartbeat() {
    let (mut held, now) = (Held::default(), Instant::now());
    let job = take(&mut held, lease(1, 2), now);
    let kill = |attempt, command: CommandKind| JobCommand { job_id: 1, attempt, command: command.into() };
    held.command(&kill(1, CommandKind::Tobekilled));
    assert_eq!(job.stop(), None);
    held.command(&kill(2, CommandKind::Softkill));
    assert_eq!(job.stop(), Some(Stop::SoftKilled));
    held.command(&kill(2, CommandKind::Tobekilled));
    assert_eq!(job.stop(), Some(Stop::Killed));
    let beat = held.heartbeat(now);
    held.answered(&HeartbeatReply { lost: vec![1], ..reply(beat.seq) });
    assert_eq!(job.stop(), Some(Stop::Lost));
    held.stop_all();
    assert_eq!(job.stop(), Some(Stop::Lost));
    assert!(held.heartbeat(now).jobs.is_empty());
    assert!(held.remove(1, 1).is_none());
    assert_eq!(held.remove(1, 2).unwrap().stop, Some(Stop::Lost));
    assert_eq!(held.fence_at(), None);
}

#[test]
fn a_job_is_stuck_some_time_after_any_stop_but_a_soft_kill() {
    let (s, t0) = (Duration::from_secs, Instant::now());
    let kill = |command: CommandKind| JobCommand { job_id: 1, attempt: 1, command: command.into() };
    type Stopper<'a> = &'a dyn Fn(&mut Held);
    let stops: [(Stopper<'_>, bool); 6] = [
        (&|held| held.command(&kill(CommandKind::Softkill)), false),
        (&|held| held.command(&kill(CommandKind::Tobekilled)), true),
        (&|held| held.time_out(t0 + s(1)), true),
        (&|held| assert_eq!(held.fence(t0 + TTL), 1), true),
        (&|held| held.answered(&HeartbeatReply { lost: vec![1], ..reply(0) }), true),
        (&Held::stop_all, true),
    ];
    for (stop, is_stuck) in stops {
        let mut held = Held::default();
        take(&mut held, lease(1, 1), t0);
        held.set_deadline(1, t0, s(1));
        stop(&mut held);
        let found = [100, 129, 130, 131].map(|at| held.find_stuck(s(30), t0 + s(at)).len());
        assert_eq!(found, [0, 0, usize::from(is_stuck), 0]);
        held.remove(1, 1);
        assert!(held.stuck().is_empty());
    }
}
