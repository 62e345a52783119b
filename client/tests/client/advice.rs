//! A worker whose node advises another one.

use crate::node::{Node, Peer, ack, describe, lease, leases_for, within};
use futures::FutureExt as _;
use moso_client::v1::{NodeFrame, WorkerFrame};
use moso_client::{Client, JobOutcome, Result, Worker, WorkerHandle, WorkerReport};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// A lease that does not expire during a test.
const LONG_MS: u32 = 3_600_000;

/// A worker, and the node's side of its stream.
struct Scene {
    handle: WorkerHandle,
    task: JoinHandle<Result<WorkerReport>>,
    peer: Peer,
    session: u64,
    advised: String,
    /// The number of jobs that were leased, which is also the ID of the last.
    leased: u64,
    reported: Vec<u64>,
}

impl Scene {
    /// The client learns of the advised node only once the worker is connected to the first.
    async fn start(first: &mut Node, advised: &Node, configure: impl FnOnce(Worker) -> Worker) -> Scene {
        let client = Client::connect([first.address.clone()]).await.unwrap();
        let worker = configure(Worker::new(&client).queue("q").slots(4));
        let (handle, task) = (worker.handle(), tokio::spawn(worker.run(|_| async { JobOutcome::finished() })));
        let mut peer = first.accept().await;
        let session = peer.recv().await.hello.unwrap().session;
        describe(&[&*first, advised], 1);
        client.cluster().await.unwrap();
        Scene { handle, task, peer, session, advised: advised.address.clone(), leased: 0, reported: Vec::new() }
    }

    /// Answers the next frame with acknowledgements, a job if it asks for any, and the advice. Returns that frame.
    async fn serve(&mut self) -> WorkerFrame {
        let frame = self.peer.recv().await;
        assert!(frame.heartbeat.as_ref().is_none_or(|beat| beat.settled_request == 0), "no lease can have been lost");
        if frame.moved {
            return frame;
        }
        let mut answer = NodeFrame::default();
        if frame.lease.is_some() {
            self.leased += 1;
            answer = leases_for(&frame, vec![lease(self.leased, LONG_MS, LONG_MS)]);
        }
        let jobs = frame.results.iter().map(|result| result.job_id);
        self.reported.extend(jobs.clone());
        self.peer.send(NodeFrame { results: ack(jobs), advised_node: self.advised.clone(), ..answer }).await;
        frame
    }

    /// Fails if the worker leaves before it has asked for 30 more jobs.
    async fn serve_many(&mut self) {
        let enough = self.leased + 30;
        while self.leased < enough {
            assert!(!self.serve().await.moved);
        }
    }

    /// Ends the worker, which must have reported each job once.
    async fn finish(mut self) {
        self.handle.drain();
        self.reported.extend(self.peer.accept_until_drained().await.iter().map(|result| result.job_id));
        within(self.task).await.unwrap().unwrap();
        self.reported.sort_unstable();
        assert_eq!(self.reported, (1..=self.leased).collect::<Vec<u64>>());
    }
}

/// A node at whose address nobody answers, and the port of that address.
async fn silent_node() -> (Node, TcpListener) {
    let (mut node, port) = (Node::start().await, TcpListener::bind("127.0.0.1:0").await.unwrap());
    node.address = port.local_addr().unwrap().to_string();
    (node, port)
}

#[tokio::test]
async fn a_worker_follows_advice_without_losing_a_lease_or_repeating_a_result() {
    let (mut a, mut b) = (Node::start().await, Node::start().await);
    let mut scene = Scene::start(&mut a, &b, |worker| worker).await;
    within(async { while !scene.serve().await.moved {} }).await;
    let hello = loop {
        scene.peer = b.accept().await;
        // On a stalled machine, the worker may have given up an earlier stream.
        if let Some(frame) = scene.peer.recv_unless_closed().await {
            break frame.hello.unwrap();
        }
    };
    assert_eq!(hello.session, scene.session);
    scene.serve_many().await;
    scene.finish().await;
}

#[tokio::test]
async fn work_goes_on_while_the_advised_node_does_not_answer() {
    let (mut a, (b, port)) = (Node::start().await, silent_node().await);
    let mut scene = Scene::start(&mut a, &b, |worker| worker).await;
    let (connection, ()) = tokio::join!(within(port.accept()), scene.serve_many());
    scene.serve_many().await;
    drop(connection.unwrap());
    scene.serve_many().await;
    scene.finish().await;
}

#[tokio::test]
async fn a_worker_whose_program_chose_its_node_ignores_advice() {
    let (mut a, (b, port)) = (Node::start().await, silent_node().await);
    let chosen = a.address.clone();
    let mut scene = Scene::start(&mut a, &b, |worker| worker.node(chosen)).await;
    scene.serve_many().await;
    scene.finish().await;
    assert!(port.accept().now_or_never().is_none());
}
