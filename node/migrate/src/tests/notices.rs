use super::fake::{Cluster, NOW_MS};
use moso_proto::object::kind::NOTIFY;
use moso_proto::{ShardId, TaskState, v1};
use moso_queue::records::notice::Notices;
use serde_json::{Value, json};

const SEQ: u64 = 17;

fn told(count: u32, state: &str, ended_ms: u64) -> Value {
    json!({"count": count, "state": state, "ended_ms": ended_ms, "error": ""})
}

/// Adds a task with these targets, and returns its ID.
fn add(cluster: &Cluster, state: &str, ended_ms: u64, targets: Value) -> u64 {
    let task_id = ShardId(1).id(SEQ);
    let task = v1::TaskView { task_id, state: state.into(), ended_ms, ..v1::TaskView::default() };
    cluster.state().tasks.insert(task_id, task);
    cluster.put(NOTIFY, &task_id.to_string(), "moso", targets);
    task_id
}

async fn moved(state: &str, ended_ms: u64, targets: Value) -> Notices {
    let cluster = Cluster::new();
    let id = add(&cluster, state, ended_ms, targets);
    cluster.migration(2).notices_of(&cluster.node(2), id).await.unwrap();
    assert!(cluster.names(NOTIFY).is_empty());
    cluster.state().notices[&id].clone()
}

fn due(notices: &Notices) -> Vec<&str> {
    notices.due().map(|target| &*target.address).collect()
}

#[tokio::test]
async fn a_running_task_continues_its_count() {
    let notices = moved("running", 0, json!({"a": told(2, "", 0), "b": told(1, "failed", 50)})).await;
    assert_eq!((notices.task, notices.state, notices.events, due(&notices)), (SEQ, None, 2, vec![]));
    let ended = Notices { state: Some(TaskState::Done), events: 3, ..notices };
    assert_eq!(due(&ended), ["a", "b"]);
}

#[tokio::test]
async fn only_the_targets_that_have_not_heard_of_the_end_are_due() {
    let failing = json!({"count": 0, "state": "", "ended_ms": 0, "error": "refused"});
    let notices = moved("done", 90, json!({"a": told(1, "done", 90), "b": failing})).await;
    assert_eq!((notices.events, due(&notices), notices.since_ms), (1, vec!["b"], NOW_MS));
    assert_eq!((notices.targets[0].told, &*notices.targets[1].error), (Some((1, TaskState::Done)), "refused"));

    let notices = moved("failed", 90, json!({"a": told(1, "failed", 90), "b": told(1, "failed", 50)})).await;
    assert_eq!((notices.events, due(&notices)), (2, vec!["b"]), "b knows only of an earlier end");
}

#[tokio::test]
async fn what_has_arrived_is_not_sent_again() {
    let notices = moved("done", 90, json!({"a": told(3, "done", 90), "b": told(1, "done", 90)})).await;
    assert_eq!((notices.state, notices.events, notices.since_ms), (Some(TaskState::Done), 3, 90));
    assert!(due(&notices).is_empty());
    assert_eq!(due(&moved("paused", 0, json!({"a": told(1, "paused", 0), "b": told(0, "", 0)})).await), ["b"]);
}

#[tokio::test]
async fn a_repeat_after_a_crash_keeps_what_the_shard_has_sent_since() {
    let cluster = Cluster::new();
    let id = add(&cluster, "done", 90, json!({"a": told(0, "", 0)}));
    cluster.put(NOTIFY, &(id + 1).to_string(), "moso", json!({"of a task that is gone": told(0, "", 0)}));
    cluster.state().crashes = true;
    cluster.pass().await;
    assert!(cluster.can_back_up().await.unwrap_err().message.contains("2 left"));
    cluster.state().notices.get_mut(&id).unwrap().targets[0].told = Some((1, TaskState::Done));
    cluster.state().crashes = false;
    cluster.run().await;
    assert!(cluster.names(NOTIFY).is_empty());
    assert_eq!(cluster.state().notices.values().map(|notices| due(notices).len()).collect::<Vec<_>>(), [0]);
}
