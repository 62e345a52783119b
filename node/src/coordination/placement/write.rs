//! Changes objects on the cluster's own behalf. A change that fails is decided again in a later round.

use crate::coordination::router::Router;
use moso_proto::object::{ShardTable, kind};
use moso_queue::meta::{MetaCommand, SHARDS_NAME};

/// The author that is recorded for these changes.
const AUTHOR: &str = "placement";

/// Writes the table, unless it has changed since `version`.
pub async fn put_table(router: &Router, table: &ShardTable, version: u64) {
    let json = serde_json::to_string(table).expect("numbers and lists are JSON");
    put(router, kind::SHARDS, SHARDS_NAME, json, Some(version)).await;
}

pub async fn put(router: &Router, kind: &str, name: &str, json: String, expected_version: Option<u64>) {
    let command =
        MetaCommand::Put { kind: kind.into(), name: name.into(), json, expected_version, author: AUTHOR.into() };
    if let Err(fault) = router.meta_command(command.encode().into()).await {
        tracing::info!(kind, name, error = %fault.message, "a metadata update was rejected");
    }
}
