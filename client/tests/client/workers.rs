//! The worker: heartbeats, kills, fencing, reconnects, drains.

use crate::node::{Node, ack, describe, lease, leases_for, within};
use moso_client::v1::{
    CommandKind, Fault, HeartbeatReply, JobCommand, Lease, LeaseReply, NodeFrame, Outcome, Resources, ResultAck,
};
use moso_client::{Client, Code, Error, Job, JobOutcome, Phase, Result, Stop, Worker, WorkerHandle, WorkerReport};
use std::future::Future;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A lease that does not expire during a test.
const LONG_MS: u32 = 3_600_000;

struct Running {
    handle: WorkerHandle,
    task: JoinHandle<Result<WorkerReport>>,
}

async fn start<F, Fut>(node: &Node, slots: usize, handler: F) -> Running
where
    F: Fn(Job) -> Fut + Send + 'static,
    Fut: Future<Output = JobOutcome> + Send + 'static,
{
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let worker = Worker::new(&client).queue("q").slots(slots).node(node.address.as_str());
    Running { handle: worker.handle(), task: tokio::spawn(worker.run(handler)) }
}

impl Running {
    async fn report(self) -> WorkerReport {
        within(self.task).await.unwrap().unwrap()
    }
}

/// A job that runs until it is stopped, and reports the reason to the test.
fn until_stopped(told: mpsc::Sender<(u64, Stop)>) -> impl Fn(Job) -> futures::future::BoxFuture<'static, JobOutcome> {
    move |job| {
        let told = told.clone();
        Box::pin(async move {
            let stop = job.stopped().await;
            told.send((job.id, stop)).await.unwrap();
            JobOutcome::cancelled()
        })
    }
}

#[tokio::test]
async fn a_batch_is_reported_in_one_frame_with_the_next_request() {
    let mut node = Node::start().await;
    let running = start(&node, 100, |job| async move { JobOutcome::finished().output(job.body) }).await;
    let mut peer = node.accept().await;
    let batch = (1..=100).map(|id| lease(id, LONG_MS, LONG_MS)).collect();
    let asked = peer.give(batch).await.lease.unwrap();
    assert_eq!((asked.max_jobs, asked.queues), (100, vec!["q".to_owned()]));

    let frame = peer.recv().await;
    assert_eq!(frame.results.len(), 100);
    assert_eq!(frame.lease.unwrap().max_jobs, 100);
    for result in &frame.results {
        assert_eq!(result.outcome(), Outcome::Finished);
        assert_eq!(result.output, format!("body {}", result.job_id));
        assert!(result.started_ms > 0);
    }
    peer.send(NodeFrame { results: ack(1..=100), ..NodeFrame::default() }).await;
    running.handle.drain();
    assert!(peer.accept_until_drained().await.is_empty());
    assert_eq!(running.report().await.finished, 100);
}

#[tokio::test]
async fn a_worker_offers_what_its_jobs_leave_of_the_machine() {
    let mut node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let machine = Resources { cores: 4, memory_mib: 1_000, disk_mib: 0 };
    let worker = Worker::new(&client).queue("q").machine(machine);
    let handle = worker.handle();
    let (told, mut stops) = mpsc::channel(16);
    let task = tokio::spawn(worker.run(until_stopped(told)));
    let mut peer = node.accept().await;
    let with = |id, cores, memory_mib| {
        let needs = Some(Resources { cores, memory_mib, disk_mib: 0 });
        Lease { needs, ..lease(id, LONG_MS, LONG_MS) }
    };
    // The second job does not fit beside the first.
    let asked = peer.give(vec![with(1, 3, 900), with(2, 2, 0)]).await.lease.unwrap();
    assert_eq!((asked.max_jobs, asked.total, asked.memory_mib), (4, Some(machine), 1_000));
    let frame = peer.recv_when(|frame| frame.lease.is_some()).await;
    assert_eq!((frame.results[0].job_id, frame.results[0].outcome()), (2, Outcome::Released));
    let left = Resources { cores: 1, memory_mib: 100, disk_mib: 0 };
    assert_eq!(frame.lease.unwrap().total, Some(left));

    // The job ends while that request is open.
    let kill = JobCommand { job_id: 1, attempt: 1, command: CommandKind::Tobekilled.into() };
    peer.send(NodeFrame { commands: vec![kill], results: ack([2].into_iter()), ..NodeFrame::default() }).await;
    within(stops.recv()).await.unwrap();
    let asked = peer.recv_when(|frame| frame.lease.is_some()).await.lease.unwrap();
    assert_eq!(asked.total, Some(machine));
    handle.drain();
    peer.send(NodeFrame { results: ack([1].into_iter()), ..NodeFrame::default() }).await;
    peer.accept_until_drained().await;
    assert_eq!(within(task).await.unwrap().unwrap().cancelled, 1);
}

#[tokio::test]
async fn a_heartbeat_carries_all_jobs_with_their_phases() {
    let mut node = Node::start().await;
    let (told, mut stops) = mpsc::channel(16);
    let stopped = until_stopped(told);
    let running = start(&node, 3, move |job| {
        if job.id == 2 {
            job.set_phase(Phase::Starting);
        }
        stopped(job)
    })
    .await;
    let mut peer = node.accept().await;
    let batch = (1..=3).map(|id| lease(id, LONG_MS, 20)).collect();
    peer.give(batch).await;
    assert_eq!(peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().seq, 1);
    // The first heartbeats may be sent before the handler is called.
    let first = peer.recv_when(|frame| frame.heartbeat.as_ref().is_some_and(|beat| beat.phases.contains(&1))).await;
    for seq in (first.heartbeat.unwrap().seq + 1..).take(3) {
        let beat = peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap();
        assert_eq!(beat.seq, seq);
        let mut rows: Vec<_> = (0..3).map(|i| (beat.jobs[i], beat.attempts[i], beat.phases[i])).collect();
        rows.sort();
        assert_eq!(rows, [(1, 1, 2), (2, 1, 1), (3, 1, 2)]);
    }
    running.handle.abort();
    let results = peer.accept_until_drained().await;
    // They were not killed, so they are returned.
    assert_eq!(results.len(), 3);
    assert!(results.iter().all(|r| r.outcome() == Outcome::Released));
    assert_eq!(stops.recv().await.unwrap().1, Stop::Shutdown);
    assert_eq!(running.report().await.released, 3);
}

#[tokio::test]
async fn a_new_job_is_reported_long_before_its_first_heartbeat_is_due() {
    let mut node = Node::start().await;
    let (told, _stops) = mpsc::channel(16);
    let running = start(&node, 1, until_stopped(told)).await;
    let mut peer = node.accept().await;
    peer.give(vec![lease(1, LONG_MS, LONG_MS)]).await;
    let beat = peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap();
    assert_eq!((beat.jobs, beat.phases), (vec![1], vec![2]));
    running.handle.abort();
    peer.accept_until_drained().await;
    running.report().await;
}

#[tokio::test]
async fn a_kill_reaches_the_closure() {
    let mut node = Node::start().await;
    let (told, mut stops) = mpsc::channel(16);
    let running = start(&node, 2, until_stopped(told)).await;
    let mut peer = node.accept().await;
    let batch = (1..=2).map(|id| lease(id, LONG_MS, LONG_MS)).collect();
    peer.give(batch).await;
    let kill = |job_id, attempt| JobCommand { job_id, attempt, command: CommandKind::Tobekilled.into() };
    // The first command is for an earlier attempt, the second for the current one.
    peer.send(NodeFrame { commands: vec![kill(1, 7), kill(2, 1)], ..NodeFrame::default() }).await;
    assert_eq!(within(stops.recv()).await.unwrap(), (2, Stop::Killed));
    let frame = peer.recv_when(|frame| !frame.results.is_empty()).await;
    assert_eq!(frame.results[0].job_id, 2);
    assert_eq!(frame.results[0].outcome(), Outcome::Cancelled);
    running.handle.abort();
    peer.send(NodeFrame { results: ack([2].into_iter()), ..NodeFrame::default() }).await;
    assert_eq!(peer.accept_until_drained().await[0].job_id, 1);
    let report = running.report().await;
    assert_eq!((report.cancelled, report.released), (1, 1));
}

#[tokio::test]
async fn without_answers_to_heartbeats_jobs_are_fenced() {
    let mut node = Node::start().await;
    let (told, mut stops) = mpsc::channel(16);
    let running = start(&node, 2, until_stopped(told)).await;
    let mut peer = node.accept().await;
    peer.give(vec![lease(1, 200, 20), lease(2, LONG_MS, 20)]).await;
    assert_eq!(within(stops.recv()).await.unwrap(), (1, Stop::Fenced));
    assert!(stops.try_recv().is_err());
    running.handle.abort();
    let results = peer.accept_until_drained().await;
    assert!(results.iter().all(|r| r.outcome() == Outcome::Released));
    running.report().await;
}

#[tokio::test]
async fn a_fenced_job_that_may_run_only_once_is_not_given_back() {
    let mut node = Node::start().await;
    let (told, mut stops) = mpsc::channel(16);
    let running = start(&node, 1, until_stopped(told)).await;
    let mut peer = node.accept().await;
    peer.give(vec![moso_client::v1::Lease { runs_once: true, ..lease(1, 200, 20) }]).await;
    assert_eq!(within(stops.recv()).await.unwrap(), (1, Stop::Fenced));
    running.handle.abort();
    let results = peer.accept_until_drained().await;
    assert_eq!((results[0].outcome(), results[0].errors[0].code), (Outcome::Failed, 100));
    assert_eq!(running.report().await.released, 0);
}

#[tokio::test]
async fn a_lost_lease_stops_the_job_and_its_result_is_not_sent() {
    let mut node = Node::start().await;
    let (told, mut stops) = mpsc::channel(16);
    let running = start(&node, 1, until_stopped(told)).await;
    let mut peer = node.accept().await;
    peer.give(vec![lease(1, LONG_MS, 20)]).await;
    let beat = peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap();
    peer.send(NodeFrame {
        heartbeat: Some(HeartbeatReply { seq: beat.seq, lost: vec![1], ..HeartbeatReply::default() }),
        ..NodeFrame::default()
    })
    .await;
    assert_eq!(within(stops.recv()).await.unwrap(), (1, Stop::Lost));
    // The slot is free again.
    let frame = peer.recv_when(|frame| frame.lease.is_some()).await;
    assert!(frame.results.is_empty());
    running.handle.drain();
    assert!(peer.accept_until_drained().await.is_empty());
    assert_eq!(running.report().await.lost, 1);
}

#[tokio::test]
async fn a_worker_goes_on_at_another_node() {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 0);
    let (release, released) = tokio::sync::watch::channel(false);
    let running = start(&a, 2, move |job| {
        let mut released = released.clone();
        async move {
            if job.id == 2 {
                released.wait_for(|released| *released).await.unwrap();
            }
            JobOutcome::finished()
        }
    })
    .await;
    let mut peer = a.accept().await;
    let number = peer.recv().await.hello.unwrap().session;
    peer.give(vec![lease(1, LONG_MS, LONG_MS), lease(2, LONG_MS, LONG_MS)]).await;
    // The worker reports job 1, but the node fails before it answers.
    peer.recv_when(|frame| !frame.results.is_empty()).await;
    drop(peer);

    let mut peer = b.accept().await;
    assert_eq!(peer.recv().await.hello.unwrap().session, number);
    let frame = peer.recv_when(|frame| !frame.results.is_empty()).await;
    assert_eq!(frame.results[0].job_id, 1);
    let beat = match frame.heartbeat {
        Some(beat) => beat,
        None => peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap(),
    };
    let mut said: Vec<_> = beat.jobs.iter().zip(&beat.attempts).collect();
    said.sort();
    assert_eq!((said, beat.settled_request), (vec![(&1, &1), (&2, &1)], 2), "the result is not acknowledged");
    let undecided = ResultAck { retry: vec![1], ..ResultAck::default() };
    peer.send(NodeFrame { results: Some(undecided), ..NodeFrame::default() }).await;
    let frame = peer.recv_when(|frame| !frame.results.is_empty()).await;
    assert_eq!(frame.results[0].job_id, 1);
    peer.send(NodeFrame { results: ack([1].into_iter()), ..NodeFrame::default() }).await;
    release.send(true).unwrap();
    running.handle.drain();
    assert_eq!(peer.accept_until_drained().await[0].job_id, 2);
    assert_eq!(running.report().await.finished, 2);
}

#[tokio::test]
async fn a_node_that_stops_is_left() {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 0);
    let running = start(&a, 1, |_| async { JobOutcome::finished() }).await;
    let mut old = a.accept().await;
    let open = old.recv_when(|frame| frame.lease.is_some()).await.lease.unwrap();
    old.send(NodeFrame { drain: true, ..NodeFrame::default() }).await;
    let mut peer = b.accept().await;
    let frame = peer.recv_when(|frame| frame.lease.is_some()).await;
    assert_eq!(frame.lease.as_ref().unwrap().request_id, open.request_id + 1);
    let beat = match &frame.heartbeat {
        Some(beat) => beat.clone(),
        None => peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap(),
    };
    assert_eq!((beat.jobs.len(), beat.settled_request), (0, open.request_id), "what was leased and not seen is free");
    peer.send(leases_for(&frame, vec![lease(1, LONG_MS, LONG_MS)])).await;
    running.handle.drain();
    // Depending on the timing, the job was run or returned. In both cases there is a result.
    assert_eq!(peer.accept_until_drained().await.len(), 1);
    running.report().await;
}

#[tokio::test]
async fn a_worker_renews_its_leases_before_it_leaves_a_node() {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 0);
    let _running = start(&a, 1, |_| std::future::pending()).await;
    let mut old = a.accept().await;
    let request = old.recv_when(|frame| frame.lease.is_some()).await;
    old.send(NodeFrame { drain: true, ..leases_for(&request, vec![lease(1, LONG_MS, LONG_MS)]) }).await;
    assert_eq!(old.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().jobs, [1]);
    // It moves although the node does not answer.
    assert_eq!(b.accept().await.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().jobs, [1]);
}

#[tokio::test]
async fn an_idle_worker_ends_without_its_cluster() {
    let mut node = Node::start().await;
    let running = start(&node, 1, |_| async { JobOutcome::finished() }).await;
    let mut peer = node.accept().await;
    peer.recv_when(|frame| frame.lease.is_some()).await;
    drop(node);
    drop(peer);
    running.handle.drain();
    assert_eq!(running.report().await, WorkerReport::default());
}

#[tokio::test]
async fn a_panic_is_a_failure_of_the_job() {
    let mut node = Node::start().await;
    let running = start(&node, 1, |_| async { panic!("as the test wants it") }).await;
    let mut peer = node.accept().await;
    peer.give(vec![lease(1, LONG_MS, LONG_MS)]).await;
    let frame = peer.recv_when(|frame| !frame.results.is_empty()).await;
    assert_eq!(frame.results[0].outcome(), Outcome::Failed);
    assert_eq!(frame.results[0].errors[0].source, "worker");
    assert_eq!(frame.results[0].errors[0].text, "the job's closure panicked: as the test wants it");
    running.handle.drain();
    peer.send(NodeFrame { results: ack([1].into_iter()), ..NodeFrame::default() }).await;
    peer.accept_until_drained().await;
    assert_eq!(running.report().await.failed, 1);
}

#[tokio::test]
async fn a_queue_that_does_not_exist_ends_the_worker() {
    let mut node = Node::start().await;
    let running = start(&node, 1, |_| async { JobOutcome::finished() }).await;
    let mut peer = node.accept().await;
    let request = peer.recv_when(|frame| frame.lease.is_some()).await.lease.unwrap();
    let fault = Fault { code: Code::NotFound.name().into(), message: "no queue is named q".into(), ..Fault::default() };
    peer.send(NodeFrame {
        lease: Some(LeaseReply { request_id: request.request_id, fault: Some(fault), ..LeaseReply::default() }),
        ..NodeFrame::default()
    })
    .await;
    let played = peer.accept_until_drained();
    let (result, _) = within(async { tokio::join!(running.task, played) }).await;
    let error = result.unwrap().unwrap_err();
    assert!(matches!(error, Error::Refused { code: Code::NotFound, .. }), "{error}");
}

#[tokio::test]
async fn prefetched_jobs_wait_for_a_slot_and_go_back_behind_a_long_job() {
    let mut node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let worker = Worker::new(&client).queue("q").prefetch(8);
    let handle = worker.handle();
    let task = tokio::spawn(worker.run(|job| async move {
        if job.id == 1_000 {
            job.stopped().await;
        }
        JobOutcome::finished()
    }));
    let mut peer = node.accept().await;
    let leases = |ids: std::ops::Range<u64>| ids.map(|id| lease(id, LONG_MS, LONG_MS)).collect();
    // Requests grow while jobs are short.
    let (mut next, mut results) = (1, Vec::new());
    let mut frame = peer.recv_when(|frame| frame.lease.is_some()).await;
    assert_eq!(frame.lease.as_ref().unwrap().max_jobs, 1);
    while frame.lease.as_ref().is_none_or(|asked| asked.max_jobs < 3) {
        if let Some(asked) = &frame.lease {
            let first = next;
            next += u64::from(asked.max_jobs);
            peer.send(leases_for(&frame, leases(first..next))).await;
        }
        frame = peer.recv().await;
        results.append(&mut frame.results);
    }
    assert_eq!(frame.lease.as_ref().unwrap().wait_ms, 0);
    let kill = JobCommand { job_id: 1_002, attempt: 1, command: CommandKind::Tobekilled.into() };
    peer.send(NodeFrame { commands: vec![kill], ..leases_for(&frame, leases(1_000..1_003)) }).await;
    while results.last().is_none_or(|result| result.job_id != 1_002) {
        results.extend(peer.recv().await.results);
    }
    let last = results[results.len() - 2..].iter().map(|result| (result.job_id, result.outcome(), result.started_ms));
    assert!(last.eq([(1_001, Outcome::Released, 0), (1_002, Outcome::Cancelled, 0)]), "{results:?}");
    peer.send(NodeFrame { results: ack(results.iter().map(|result| result.job_id)), ..NodeFrame::default() }).await;
    handle.abort();
    peer.accept_until_drained().await;
    assert_eq!(within(task).await.unwrap().unwrap().finished, next);
}

#[tokio::test]
async fn a_cautious_worker_prefetches_only_jobs_that_would_survive_it() {
    let mut node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let worker = Worker::new(&client).queue("q").prefetch_cautiously();
    let task = tokio::spawn(worker.run(|_| async { JobOutcome::finished() }));
    let mut peer = node.accept().await;
    let mut asked_ahead = async |id, spare_attempt| {
        let frame = peer.recv_when(|frame| frame.lease.is_some()).await;
        let lease = moso_client::v1::Lease { spare_attempt, ..lease(id, LONG_MS, LONG_MS) };
        peer.send(leases_for(&frame, vec![lease])).await;
        frame.lease.unwrap().wait_ms == 0
    };
    for id in 1..=100 {
        assert!(!asked_ahead(id, false).await, "before job {id}");
    }
    let mut id = 101;
    while !asked_ahead(id, true).await {
        id += 1;
        assert!(id < 1_000, "jobs with an attempt to spare are never prefetched");
    }
    assert!(id > 132, "prefetches before job {id}");
    task.abort();
}

#[tokio::test]
async fn heartbeats_go_on_while_a_handler_blocks_its_runtime() {
    let mut node = Node::start().await;
    let (address, (blocks, mut is_blocked)) = (node.address.clone(), mpsc::unbounded_channel());
    let worker = std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let worker = Worker::new(&Client::connect([address]).await.unwrap()).queue("q");
            let handle = worker.handle();
            let handler = |_| {
                let (release, released) = std::sync::mpsc::channel();
                blocks.send(release).unwrap();
                handle.drain();
                async move { released.recv().unwrap() }
            };
            worker.run(handler).await.unwrap()
        })
    });
    let mut peer = node.accept().await;
    let name = peer.recv().await.hello.unwrap().worker;
    assert!(!moso_client::proto::worker::machine_of(&name).is_empty(), "the default name is {name:?}");
    peer.give(vec![lease(1, LONG_MS, 20)]).await;
    let release = within(is_blocked.recv()).await.unwrap();
    for _ in 0..20 {
        peer.recv_when(|frame| frame.heartbeat.is_some()).await;
    }
    release.send(JobOutcome::finished()).unwrap();
    assert_eq!(peer.accept_until_drained().await[0].outcome(), Outcome::Finished);
    assert_eq!(tokio::task::spawn_blocking(|| worker.join().unwrap()).await.unwrap().finished, 1);
}

#[tokio::test]
async fn a_node_that_cannot_confirm_heartbeats_is_left() {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    describe(&[&a, &b], 0);
    let _running = start(&a, 1, |_| std::future::pending()).await;
    let mut old = a.accept().await;
    let session = old.recv().await.hello.unwrap().session;
    old.give(vec![lease(1, 3_000, 1_500)]).await;
    let seq = old.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().seq;
    let reply = HeartbeatReply { seq, unknown: vec![1], ..HeartbeatReply::default() };
    old.send(NodeFrame { heartbeat: Some(reply), ..NodeFrame::default() }).await;
    let mut new = b.accept().await;
    assert_eq!(new.recv().await.hello.unwrap().session, session);
    assert_eq!(new.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().jobs, [1]);
}

#[tokio::test]
async fn a_job_with_a_grace_period_sees_its_lease_unconfirmed_and_confirmed_again() {
    let mut node = Node::start().await;
    let client = Client::connect([node.address.clone()]).await.unwrap();
    let (started, mut jobs) = mpsc::unbounded_channel();
    let worker = Worker::new(&client).queue("q");
    let _running = tokio::spawn(worker.run(move |job| {
        started.send(job).unwrap();
        std::future::pending()
    }));
    let mut peer = node.accept().await;
    peer.give(vec![Lease { outage_grace_s: 3_600, ..lease(1, 400, 50) }]).await;
    let job = within(jobs.recv()).await.unwrap();
    within(job.unconfirmed()).await;
    assert_eq!((job.is_confirmed(), job.stop()), (false, None));
    let answer = async {
        loop {
            let seq = peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().seq;
            let reply = HeartbeatReply { seq, ..HeartbeatReply::default() };
            peer.send(NodeFrame { heartbeat: Some(reply), ..NodeFrame::default() }).await;
        }
    };
    tokio::select! {
        () = answer => {}
        () = within(job.confirmed()) => assert_eq!(job.stop(), None),
    }
}

#[tokio::test]
async fn a_lease_whose_reply_was_held_up_is_returned_without_starting() {
    let mut node = Node::start().await;
    let running = start(&node, 2, |_| async { JobOutcome::finished() }).await;
    let mut peer = node.accept().await;
    let request = peer.recv_when(|frame| frame.lease.is_some()).await;
    let mut reply = leases_for(&request, vec![lease(1, 100, 25), lease(2, LONG_MS, LONG_MS)]);
    reply.lease.as_mut().unwrap().waited_ms = Some(0);
    tokio::time::sleep(Duration::from_millis(100)).await;
    peer.send(reply).await;
    let mut results = Vec::new();
    while results.len() < 2 {
        results.extend(peer.recv().await.results);
    }
    let ends: Vec<_> = results.iter().map(|result| (result.job_id, result.outcome(), result.started_ms > 0)).collect();
    assert_eq!(ends, [(1, Outcome::Released, false), (2, Outcome::Finished, true)]);
    running.task.abort();
}

#[tokio::test]
async fn heartbeats_list_a_result_until_it_is_acknowledged() {
    let mut node = Node::start().await;
    let running = start(&node, 1, |_| async { JobOutcome::finished() }).await;
    let mut peer = node.accept().await;
    peer.give(vec![lease(1, LONG_MS, 20)]).await;
    peer.recv_when(|frame| !frame.results.is_empty()).await;
    for _ in 0..10 {
        assert_eq!(peer.recv_when(|frame| frame.heartbeat.is_some()).await.heartbeat.unwrap().jobs, [1]);
    }
    running.task.abort();
}

#[tokio::test]
async fn a_worker_drains_while_a_handler_ignores_a_kill_and_ends_unless_it_returns() {
    for returns in [false, true] {
        let mut node = Node::start().await;
        let client = Client::connect([node.address.clone()]).await.unwrap();
        let worker = Worker::new(&client).queue("q").slots(3).cancel_grace(Duration::MAX).stop_timeout(Duration::ZERO);
        let (end, ending) = tokio::sync::watch::channel(0);
        let task = tokio::spawn(worker.run(move |job| {
            let mut ending = ending.clone();
            async move { ending.wait_for(|id| *id == job.id).await.map(|_| JobOutcome::finished()).unwrap() }
        }));
        let mut peer = node.accept().await;
        peer.give(vec![lease(1, LONG_MS, 20), lease(2, LONG_MS, 20)]).await;
        peer.recv_when(|frame| frame.lease.is_some()).await;
        let kill = JobCommand { job_id: 1, attempt: 1, command: CommandKind::Tobekilled.into() };
        peer.send(NodeFrame { commands: vec![kill], ..NodeFrame::default() }).await;
        let recall = peer.recv_when(|frame| frame.lease.as_ref().is_some_and(|asked| asked.max_jobs == 0)).await;
        peer.send(leases_for(&recall, Vec::new())).await;
        for _ in 0..5 {
            let frame = peer.recv().await;
            assert!(frame.results.is_empty() && frame.lease.is_none(), "{frame:?}");
            assert!(frame.heartbeat.is_none_or(|beat| beat.jobs.contains(&1)));
        }
        if returns {
            end.send_replace(1);
            peer.recv_when(|frame| frame.lease.as_ref().is_some_and(|asked| asked.max_jobs == 2)).await;
            task.abort();
        } else {
            end.send_replace(2);
            let results = peer.accept_until_drained().await;
            let ends: Vec<_> = results.iter().map(|result| (result.job_id, result.outcome())).collect();
            assert_eq!(ends, [(2, Outcome::Finished), (1, Outcome::Cancelled)]);
            assert!(matches!(within(task).await.unwrap(), Err(Error::Stuck { .. })));
        }
    }
}
