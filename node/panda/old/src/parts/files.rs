//! The uploads of tasks. Their shards do not know these tasks, so they are kept from here.

use super::PartedTask;
use moso_panda::PandaService;
use moso_panda::foreign::{BLOB, FOLDER};
use moso_panda::job::params::Params;
use moso_queue::Fault;
use serde_json::Value;
use std::collections::BTreeSet;

/// Makes a reference to long parameters by their hash one to the blob that they have been moved to.
pub fn name_blob(short: &mut Params) {
    if let Some(Value::String(hash)) = short.remove("$file") {
        short.insert(BLOB.to_owned(), format!("{FOLDER}{hash}").into());
    }
}

/// The value for [`PartedTask::file`].
pub fn file_of(short: &Params) -> Option<String> {
    Some(short.get(BLOB)?.as_str()?.strip_prefix(FOLDER)?.to_owned())
}

/// Keeps the sandboxes, libraries and long parameters of all tasks for a further while.
pub async fn keep_uploads(service: &PandaService) -> Result<(), Fault> {
    let names = |task: PartedTask| [task.sandbox, task.library, task.file.map(|file| format!("{FOLDER}{file}"))];
    let names: BTreeSet<String> = PartedTask::all(service).await?.into_iter().flat_map(names).flatten().collect();
    let mut kept = Ok(());
    // An upload that cannot be reached now must not let the others expire.
    for name in names {
        kept = kept.and(service.uploads.renew(&name, None).await.map(drop));
    }
    kept
}
