use super::*;
use crate::local_shards::local::tests::leader;
use crate::net::peer::{Answer, PeerConfig, PeerHandler, Peers};
use crate::shared_state::inbox::Inbox;
use crate::shared_state::request::tests::released;
use crate::shared_state::request::{JobRequest, Request};
use bytes::Bytes;
use futures::FutureExt as _;
use moso_proto::ShardId;
use moso_store::{DataFolder, StoreId};
use tokio::net::TcpListener;

struct Nobody;

impl PeerHandler for Nobody {
    fn raft(&self, _: u32, _: Vec<(u16, Bytes)>) {}
    fn call(&self, _: u32, _: u16, _: u8, _: Bytes) -> Answer {
        unreachable!("there is no other node")
    }
    fn hints(&self, _: u32, _: Bytes) {}
    fn connection_lost(&self, _: u32) {}
}

/// The router of a node without others that leads shard 1, and the shard's inbox.
pub(crate) async fn alone() -> (Arc<Router>, Arc<Inbox<Request>>) {
    let (local, inbox) = leader();
    let folder = tempfile::tempdir().unwrap();
    let config = PeerConfig {
        cluster: "test".to_owned(),
        node: 1,
        store: StoreId(1),
        seen: Arc::new(DataFolder::open(folder.path(), "test", 1).unwrap().seen().unwrap()),
        tls: None,
    };
    let listen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let migration = Arc::new(moso_migrate::Migration::new(Default::default(), Default::default()));
    (Arc::new(Router::new(local, Arc::new(Peers::start(config, listen, Arc::new(Nobody))), migration)), inbox)
}

/// Attempt 2 of job 5, leased to session 7.
pub(crate) fn leases(router: &Arc<Router>) -> Leases {
    let lease = v1::Lease { job_id: ShardId(1).id(5), attempt: 2, ..v1::Lease::default() };
    Leases { leases: vec![lease], session: 7, router: Arc::downgrade(router) }
}

#[tokio::test]
async fn leases_go_back_unless_they_are_delivered() {
    let (router, inbox) = alone().await;
    assert_eq!(leases(&router).delivered().len(), 1);
    tokio::task::yield_now().await;
    assert!(inbox.is_empty());
    drop(leases(&router));
    tokio::task::yield_now().await;
    assert_eq!(released(&inbox), Some((7, vec![5])));
}

#[test]
fn a_job_that_fits_nobody_does_not_cost_more_with_more_workers() {
    let pauses = [1, 1_000, usize::MAX].map(|waiting| unfit_pause(waiting, UNFIT_PAUSE));
    assert_eq!(pauses, [UNFIT_PAUSE, Duration::from_millis(500), UNFIT_PAUSE_MAX]);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_cannot_take_a_job_wakes_the_next_and_pauses_briefly_at_first() {
    let (router, inbox) = alone().await;
    let (node_state, index) = (router.node_state.clone(), moso_queue::ReadyIndex::default());
    node_state.meta.publish(moso_queue::meta::example::view(1, &[("queue", "Q", "{}")]));
    let queue = node_state.meta.load().queue("Q").unwrap().id;
    index.push(9, moso_queue::ClassId(0), &Arc::new(moso_queue::ClassKey { queue, ..Default::default() }), 0);
    node_state.shards.note_used(1);
    node_state.shard(1).unwrap().index.store(Some(Arc::new(index)));
    let request = WorkRequest {
        queues: vec![queue],
        max: 1,
        offer: WorkerOffer::default(),
        total: Resources::default(),
        task: Some(TaskId(ShardId(1).id(1))),
        session: 7,
        request: 1,
        worker: "w".into(),
        wait: RECHECK_AFTER,
        capacity: None,
        wide: Arc::default(),
    };
    let (dispatcher, next) = (Dispatcher::new(router), node_state.dispatch.waiting().of(queue).enter());
    let (mut leasing, mut attempts_ms) = (pin!(dispatcher.lease(&request, std::future::pending())), Vec::new());
    for now_ms in 0..20 {
        assert!(leasing.as_mut().now_or_never().is_none());
        if let Some((Request::Own(JobRequest::LeaseTask { reply, .. }), _)) = inbox.take() {
            reply.none(None);
            attempts_ms.push(now_ms);
            assert!(leasing.as_mut().now_or_never().is_none());
        }
        tokio::time::advance(Duration::from_millis(1)).await;
    }
    assert!(next.woken().now_or_never().is_some());
    assert!((4..=5).contains(&attempts_ms.len()), "attempts at {attempts_ms:?} virtual ms");
}

#[test]
fn only_faults_of_the_request_itself_end_it() {
    let mut attempt = LeaseAttempt::default();
    assert_eq!(attempt.found(Ok(Leases::default())), Ok(false));
    assert_eq!(attempt.found(Err(Fault::busy(1))), Ok(false));
    assert!(!attempt.leased.unsettled);
    let fault = Fault::new(Code::TooLarge, "");
    assert_eq!(attempt.found(Err(fault.clone())), Err(fault));
    assert_eq!(attempt.found(Err(Fault::not_leader(1))), Ok(false));
    assert!(attempt.leased.unsettled, "the lease may have been given all the same");
}
