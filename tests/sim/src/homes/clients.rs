//! What nodes do for their clients and for the cluster. Each function returns the name under which its outcome is counted.

use super::cluster::{Caller, SHARDS};
use bytes::Bytes;
use moso_proto::homes::point_of_submission;
use moso_proto::{Code, ShardId};
use moso_queue::Reply;
use moso_queue::base::limits::DEDUP_WINDOW_MS;
use moso_queue::leader::homes::{self, Shards};
use moso_queue::machine::submission_time_ms;
use moso_queue::records::command::{Command, RetryCommand, Submit};
use moso_queue::records::home::Route;

pub const QUEUE: &str = "Q";

pub async fn submit(node: Caller, submit: Submit, unless_waiting: bool) -> &'static str {
    let id = submit.submission;
    let point = submit.unique_key().map_or_else(|| point_of_submission(QUEUE, &id), |key| key.point());
    let (is_repeat, encoded) =
        (node.cluster.borrow().created.contains_key(&id), Command::Submit(submit.clone().into()).to_bytes());
    let outcome = homes::submit(&node, Route { point, unless_waiting, ..Route::default() }, &submit, &encoded).await;
    let cluster = node.cluster.borrow();
    match outcome {
        Ok((shard, Reply::Submitted { task, repeated, .. })) => {
            assert_eq!(cluster.created.get(&id), Some(&ShardId(shard).id(task)), "the reply names the task of its ID");
            match (repeated, cluster.table().of(moso_proto::homes::position(point)) == shard) {
                (true, false) => "repeats recognised by a former home",
                (true, true) => "repeats recognised at home",
                (false, _) => "tasks",
            }
        }
        Ok((shard, Reply::Duplicate { .. })) => {
            let is_old = submission_time_ms(&id) + DEDUP_WINDOW_MS <= cluster.now_ms;
            assert!(!is_repeat || is_old, "a repeat was taken for a duplicate");
            if shard == node.home_now(point) { "duplicates at home" } else { "duplicates in a former home" }
        }
        Err(fault) if fault.code == Code::SubmissionExpired => {
            assert!(submission_time_ms(&id) + DEDUP_WINDOW_MS <= cluster.now_ms, "{fault:?}");
            "repeats refused as too old"
        }
        Err(fault) if fault.code.is_retryable() => "failed calls",
        other => panic!("a submission got {other:?}"),
    }
}

impl Caller {
    fn home_now(&self, point: u64) -> u16 {
        self.cluster.borrow().table().of(moso_proto::homes::position(point))
    }
}

/// Reopens an ended task as its shard's leader does.
pub async fn retry(node: Caller, shard: u16, task: u64) -> &'static str {
    let (round, (ended, job)) = {
        let own = &node.cluster.borrow().shards[&shard];
        (own.machine.rounds(), own.ended[&task].clone())
    };
    let key = ended.task.unique_key().cloned();
    let is_away = key.as_ref().is_some_and(|key| node.home_now(key.point()) != shard);
    match homes::claim_keys(&node, (shard, round), key.into_iter().collect()).await {
        Ok(taken) if taken.is_empty() => {}
        Ok(_) => return "retries refused because another shard has the key",
        Err(_) => return "failed calls",
    }
    let (ended, jobs) = (Some(Box::new((ended, Bytes::new()))), vec![(job, Bytes::new())]);
    let retry = RetryCommand { round, task, ended, jobs, ..RetryCommand::default() };
    match node.propose(shard, Command::Retry(retry.into()).to_bytes().into()).await {
        Ok(_) if is_away => "retries away from home",
        Ok(_) => "retries at home",
        Err(fault) if fault.code == Code::VersionMismatch => "retries voided",
        Err(_) => "failed calls",
    }
}

/// Several nodes may think that they lead the meta group, each with its own table.
pub async fn hand_over(node: Caller) -> &'static str {
    let table = node.cluster.borrow().tables[node.table.get()].clone();
    if table.handover.is_none() || homes::hand_over(&node, &table, SHARDS).await.is_err() {
        return "handovers that did not end";
    }
    let is_in_time = node.cluster.borrow_mut().put(&table.settled());
    let _ = homes::forget(&node, &table).await;
    if is_in_time { "handovers" } else { "late handovers" }
}

pub async fn release_claims(node: Caller, shard: u16) -> &'static str {
    match homes::release_claims(&node, shard, 0).await {
        Ok((1.., _)) => "releases",
        _ => "checks of claims without a release",
    }
}
