use super::fake::{Cluster, LIFE_MS, NOW_MS};
use crate::uploads::permit_name;
use crate::{Host as _, may_have_upload, missing_uploads};
use moso_proto::Code;
use moso_proto::object::kind::{PANDA_FILE, PANDA_TASK};
use moso_queue::records::blob::{Blob, CHUNK_BYTES};
use serde_json::{Value, json};

const EXPIRES_MS: u64 = 5_000_000;

/// Stores an upload of task 7 as earlier versions did, and returns its hash.
fn upload(cluster: &Cluster, name: &str, nodes: &[u32], content: &[u8]) -> String {
    let hash = cluster.file(nodes, content);
    let object = json!({"sha256": hash, "size": content.len(), "user": "ann", "task": 7, "expires_ms": EXPIRES_MS});
    cluster.put(PANDA_FILE, name, "moso", object);
    hash
}

fn large() -> Vec<u8> {
    (0..2 * CHUNK_BYTES + 5).map(|at| (at % 251) as u8).collect()
}

fn blob(cluster: &Cluster, name: &str) -> Blob {
    cluster.state().blobs[name].0.clone()
}

fn content(cluster: &Cluster, name: &str) -> Option<Vec<u8>> {
    cluster.state().blobs.get(name).map(|(_, content)| content.clone())
}

#[tokio::test]
async fn uploads_move_with_all_their_facts_from_whichever_node_has_them() {
    let cluster = Cluster::new();
    let all = [("here", &[1, 2], large()), ("there", &[2, 3], b"x".repeat(CHUNK_BYTES)), ("empty", &[3, 3], vec![])];
    let hashes = all.clone().map(|(name, nodes, content)| upload(&cluster, name, nodes, &content));
    cluster.put(PANDA_FILE, "sum-1", "bob", json!({"name": "here", "expires_ms": 1}));
    cluster.put(PANDA_FILE, "sum-task-1", "bob", json!({"claims": "user.bob.x/", "user": "bob", "expires_ms": 1}));
    cluster.file(&[2], b"no object names this");
    std::fs::write(cluster.path(1, "upload-0.part"), "arriving").unwrap();
    assert_eq!(cluster.can_back_up().await.unwrap_err().code, Code::Unavailable);

    cluster.run().await;
    for ((name, _, expected), hash) in all.into_iter().zip(hashes) {
        let Blob { owner, task, expires_ms, note, .. } = blob(&cluster, name);
        assert_eq!((&*owner, task, expires_ms, &*note), ("ann", 7, EXPIRES_MS, &*hash));
        assert_eq!(content(&cluster, name), Some(expected));
    }
    let Blob { owner, expires_ms, note, bytes, .. } = blob(&cluster, "sum-1");
    assert_eq!((&*owner, expires_ms, &*note, bytes), ("bob", 1, "here", 0));
    assert_eq!(cluster.names(PANDA_FILE), ["sum-task-1"], "a claim is not an upload");
    assert_eq!(cluster.files(), [1, 0, 0], "only the arriving upload is left");
    cluster.can_back_up().await.unwrap();
}

#[tokio::test]
async fn a_crash_between_the_copy_and_the_deletion_is_harmless() {
    let cluster = Cluster::new();
    upload(&cluster, "code", &[1, 2], b"old");
    cluster.state().crashes = true;
    cluster.pass().await;
    cluster.pass().await;
    assert_eq!(content(&cluster, "code").unwrap(), b"old");
    assert_eq!((cluster.names(PANDA_FILE).len(), cluster.files()), (1, [1, 1, 0]));

    cluster.state().blobs.get_mut("code").unwrap().1 = b"uploaded since".into();
    cluster.state().crashes = false;
    cluster.run().await;
    assert_eq!(content(&cluster, "code").unwrap(), b"uploaded since");
    assert_eq!((cluster.names(PANDA_FILE).len(), cluster.files()), (0, [0; 3]));
    assert_eq!(cluster.state().copies, 1);
}

#[tokio::test]
async fn a_node_that_is_down_delays_only_the_files_that_no_other_has() {
    let cluster = Cluster::new();
    upload(&cluster, "shared", &[2, 3], b"shared");
    upload(&cluster, "rare", &[2], b"rare");
    cluster.state().down.insert(2);
    cluster.pass().await;
    assert_eq!(cluster.names(PANDA_FILE), ["rare"]);
    let fault = cluster.migration(3).upload(&cluster.node(3), "rare").await.unwrap_err();
    assert!(fault.code == Code::Unavailable && fault.message.contains("only on node 2"), "{fault:?}");
    assert!(cluster.can_back_up().await.unwrap_err().message.contains("1 left"));

    cluster.state().down.clear();
    cluster.run().await;
    assert_eq!((content(&cluster, "rare").unwrap(), cluster.files()), (b"rare".into(), [0; 3]));
}

#[tokio::test]
async fn a_file_that_no_node_has_does_not_block_backups() {
    let cluster = Cluster::new();
    upload(&cluster, "lost", &[], b"lost");
    cluster.put(PANDA_TASK, "9", "ann", json!({"id": 9, "user": "ann", "file": cluster.file(&[], b"{}")}));
    cluster.run().await;
    cluster.state().down.insert(3);
    cluster.can_back_up().await.unwrap();
    assert!(cluster.state().blobs.is_empty() && cluster.names(PANDA_FILE).is_empty());
    let task = cluster.node(1).object(PANDA_TASK, "9").await.unwrap().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&task.json).unwrap(), json!({"id": 9, "user": "ann"}));
}

#[tokio::test]
async fn a_damaged_copy_is_passed_over() {
    for intact in [b"small".to_vec(), large()] {
        let cluster = Cluster::new();
        let hash = upload(&cluster, "code", &[3], &intact);
        std::fs::write(cluster.path(1, &hash), [&intact[1..], b"!"].concat()).unwrap();
        std::fs::write(cluster.path(2, &hash), "").unwrap();
        cluster.run().await;
        assert_eq!(content(&cluster, "code"), Some(intact));
    }
}

#[tokio::test]
async fn any_node_moves_what_a_caller_needs_once() {
    let cluster = Cluster::new();
    upload(&cluster, "code", &[1], &large());
    upload(&cluster, "list", &[1], b"list");
    let (node, migration) = (cluster.node(3), cluster.migration(3));
    assert!(may_have_upload(&node.view(), "code"));
    futures::future::try_join_all([(); 5].map(|()| migration.upload(&node, "code"))).await.unwrap();
    migration.uploads_of(&node, 8).await.unwrap();
    assert_eq!((cluster.names(PANDA_FILE), content(&cluster, "code")), (vec!["list".into()], Some(large())));
    migration.uploads_of(&node, 7).await.unwrap();
    assert_eq!((content(&cluster, "list").unwrap(), cluster.state().copies), (b"list".into(), 2));
    assert!(!may_have_upload(&node.view(), "code"));
}

#[tokio::test]
async fn a_panda_task_keeps_its_parameters_its_library_and_the_key_of_its_build() {
    let cluster = Cluster::new();
    let (params, built, building) = (cluster.file(&[2], b"{}"), "sources.9.a.lib.tgz", "sources.9.b.lib.tgz");
    cluster.put(PANDA_TASK, "9", "moso", json!({"id": 9, "user": "ann", "file": params}));
    let permit = json!({"key": "k", "job": 10, "attempt": 1, "expires_ms": EXPIRES_MS});
    cluster.put(PANDA_FILE, building, "moso", permit.clone());
    let mut library = permit.clone();
    library["sha256"] = cluster.file(&[2], b"library").into();
    cluster.put(PANDA_FILE, built, "moso", library);

    let (node, params) = (cluster.node(3), format!("params/{params}"));
    for name in [&permit_name(building), built, &params] {
        assert!(may_have_upload(&node.view(), name));
        cluster.migration(3).upload(&node, name).await.unwrap();
        assert_eq!(&*blob(&cluster, name).owner, "ann");
    }
    assert_eq!(serde_json::from_str::<Value>(&blob(&cluster, &permit_name(building)).note).unwrap(), permit);
    assert_eq!(content(&cluster, building), None);
    assert_eq!((&*blob(&cluster, built).note, content(&cluster, built).unwrap()), ("built", b"library".into()));
    assert_eq!(
        (blob(&cluster, &params).expires_ms, content(&cluster, &params).unwrap()),
        (NOW_MS + LIFE_MS, b"{}".into())
    );
    cluster.run().await;
    assert_eq!((cluster.names(PANDA_TASK), cluster.files()), (vec!["9".into()], [0; 3]));
}

#[test]
fn a_restore_names_the_tasks_whose_files_the_backup_lacks() {
    let cluster = Cluster::new();
    cluster.put(PANDA_FILE, "sum-1", "bob", json!({"name": "code", "expires_ms": 1}));
    cluster.put(PANDA_TASK, "8", "ann", json!({"id": 8, "sandbox": "elsewhere"}));
    assert_eq!(missing_uploads(&cluster.state().meta), None);
    upload(&cluster, "code", &[], b"code");
    cluster.put(PANDA_TASK, "9", "ann", json!({"id": 9, "sandbox": "code"}));
    cluster.put(PANDA_TASK, "10", "ann", json!({"id": 10, "file": cluster.file(&[], b"{}")}));
    let warning = missing_uploads(&cluster.state().meta).unwrap().to_string();
    assert!(warning.contains("(2)") && warning.contains("without them: 7, 9, 10."), "{warning}");
}
