//! What works while one shard, or the target of a move, is down.

use super::backup::moso;
use crate::common::{Cluster, DEADLINE, task, until};
use moso_client::proto::homes::Range;
use moso_client::proto::object::{ShardTable, kind};
use moso_client::v1::ListRequest;
use moso_client::{Client, ClientOptions, Submission};
use moso_local::LocalOptions;
use std::time::Duration;

/// Three nodes with one shard each, of which the third is dead. Its shard is the home of all queues.
async fn without_node_3() -> Cluster {
    let mut cluster = Cluster::start_with(LocalOptions { shards: 3, replicas: Some(1), ..Default::default() }).await;
    cluster.queue("Q").await;
    cluster.set("rebalance", 0).await;
    cluster.move_home(Range::ALL, 3).await;
    let epoch = cluster.settled_homes().await.0.epoch;
    cluster.nodes.kill(3).unwrap();
    for address in &cluster.nodes.addrs()[..2] {
        until("clients are sent elsewhere", async || {
            let homes = cluster.client.status_at(address, DEADLINE).await.map(|status| status.homes);
            homes.is_ok_and(|homes| homes.epoch == epoch && !homes.shards_in(Range::ALL).contains(&3))
        })
        .await;
    }
    cluster
}

#[tokio::test]
async fn new_tasks_avoid_a_dead_shard_and_lists_do_not_hide_it() {
    let cluster = without_node_3().await;
    let addresses = &cluster.nodes.addrs()[..2];
    let client = Client::connect(addresses.to_vec()).await.unwrap();
    for _ in 0..12 {
        client.submit(Submission::new(task("Q")).job("x")).await.unwrap();
    }
    let partial = client.with_partial_lists();
    assert_eq!(partial.list_tasks(ListRequest::default()).await.unwrap().tasks.len(), 12);
    assert_eq!(partial.missing_shards(), [3]);
    let listed = moso(&addresses[0], &["jobs", "--partial"]).await;
    assert!(listed.code == Some(0) && listed.stderr.contains("no leader: 3"), "{listed:?}");

    let options = ClientOptions { retry_budget: Duration::ZERO, discover: false, ..ClientOptions::default() };
    let strict = Client::connect_with(addresses.to_vec(), options).await.unwrap();
    let error = strict.list_tasks(ListRequest::default()).await.unwrap_err();
    assert!(error.to_string().contains("shard 3"), "{error}");
}

#[tokio::test]
async fn a_move_to_a_dead_node_says_so_and_can_be_cancelled() {
    let cluster = without_node_3().await;
    let address = cluster.nodes.addrs().remove(0);
    moso(&address, &["cluster", "move", "1", "--from", "1", "--to", "3", "--no-wait"]).await.json();
    until("the move is reported", async || {
        cluster.client.status().await.unwrap().moves.iter().any(|one| one.is_stuck && one.waits_for.contains("node 3"))
    })
    .await;
    moso(&address, &["cluster", "cancel-move", "1"]).await.json();
    let (table, _) = cluster.client.require_object::<ShardTable>(kind::SHARDS, "table").await.unwrap();
    assert!(table.replicas[0] == [1] && table.leaving.is_empty(), "{table:?}");
}

#[tokio::test]
async fn the_jobs_of_a_dead_leader_are_counted_once() {
    let mut cluster = Cluster::start_with(LocalOptions { shards: 1, ..Default::default() }).await;
    cluster.queue("Q").await;
    cluster.submit_array(task("Q"), 5).await;
    for is_led_by_1 in [true, false] {
        until("node 2 counts five jobs", async || {
            let Some(view) = cluster.nodes.view(2).await else { return false };
            let (shard, ready) = (&view.shards[1], view.queues.iter().map(|queue| queue.ready).sum::<u64>());
            (shard.leader == 1) == is_led_by_1 && shard.ready == 5 && ready == 5
        })
        .await;
        if is_led_by_1 {
            cluster.nodes.kill(1).unwrap();
        }
    }
}
