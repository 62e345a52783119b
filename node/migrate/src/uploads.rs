//! Turns old uploads into the blobs that the same requests would store today.
//!
//! An object of the kind `panda_file` is one of these:
//!
//! | Fields | Meaning | Blob |
//! |---|---|---|
//! | `sha256`, `user`, `task` | An upload | The same name, with the hash as its note |
//! | `name` | Finds an upload by its checksum | The same name, with that name as its note |
//! | `key`, `job`, `attempt` | Lets a build upload the library of this name | [`permit_name`], with these fields as its note |
//! | The same, and `sha256` | The library has arrived | Also the same name, with the note [`BUILT`] |
//! | `claims` | A PanDA task's name is in use | None: it is not an upload, and stays |
//!
//! Long parameters of a PanDA task have no such object. The task's field `file` and its jobs' bodies have their hash.

use crate::copy::{Copied, copy};
use crate::folder::Folder;
use crate::host::Host;
use crate::objects::Stored;
use moso_proto::object::kind::{PANDA_FILE, PANDA_TASK};
use moso_queue::Fault;
use moso_queue::records::blob::Blob;
use moso_uploads::{Hash, hex, unhex};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The note of a library.
const BUILT: &str = "built";
/// Begins the name of a blob that lets a build upload its library.
pub const PERMIT: &str = "sum-key-";
/// Begins the name of a blob with long parameters.
pub const PARAMS: &str = "params/";
/// The field of a PanDA task with the hash of its long parameters.
const PARAMS_FIELD: &str = "file";

pub fn permit_name(library: &str) -> String {
    format!("{PERMIT}{}", &hex(&Sha256::digest(library).into())[..32])
}

pub fn is_upload(object: &Stored) -> bool {
    !object.fields.contains_key("claims")
}

pub async fn list(host: &dyn Host) -> Result<Vec<Stored>, Fault> {
    Ok(Stored::list(host, PANDA_FILE).await?.into_iter().filter(is_upload).collect())
}

/// The file that an upload names.
pub fn content_of(upload: &Stored) -> Option<Hash> {
    upload.text("sha256").and_then(unhex)
}

/// The file with a PanDA task's long parameters.
pub fn params_of(task: &Stored) -> Option<Hash> {
    task.text(PARAMS_FIELD).and_then(unhex)
}

pub fn params_name(hash: &Hash) -> String {
    format!("{PARAMS}{}", hex(hash))
}

/// Moves the upload with this name, if there is one. One that has expired moves too, because its shard knows best
/// whether a task still needs it.
pub async fn move_upload(host: &dyn Host, folder: &Folder, name: &str) -> Result<(), Fault> {
    let Some(upload) = Stored::get(host, PANDA_FILE, name).await?.filter(is_upload) else { return Ok(()) };
    let (expires_ms, task) = (upload.number("expires_ms"), upload.number("task"));
    let (is_library, owner) = (upload.fields.contains_key("key"), owner_of(host, &upload).await?);
    let blob = |name: &str, note: &str| Blob {
        name: name.into(),
        owner: owner.as_str().into(),
        expires_ms,
        task,
        note: note.into(),
        ..Blob::default()
    };
    if is_library {
        let mut permit = upload.fields.clone();
        permit.retain(|field, _| ["key", "job", "attempt", "expires_ms"].contains(&field.as_str()));
        copy(host, folder, blob(&permit_name(name), &Value::from(permit).to_string()), None).await?;
    }
    let copied = match (content_of(&upload), upload.text("name")) {
        (Some(hash), _) if is_library => copy(host, folder, blob(name, BUILT), Some(hash)).await?,
        (Some(hash), _) => copy(host, folder, blob(name, &hex(&hash)), Some(hash)).await?,
        (None, Some(target)) => copy(host, folder, blob(name, target), None).await?,
        (None, None) => Copied::Yes,
    };
    if upload.delete(host).await? && copied == Copied::Lost {
        tracing::warn!(name, owner, task, "no node has this upload, so jobs that need it will fail: upload it again");
    }
    Ok(())
}

/// A shard refuses to replace another user's blob, so names without a `user` need their right owner too.
async fn owner_of(host: &dyn Host, upload: &Stored) -> Result<String, Fault> {
    if let Some(user) = upload.text("user") {
        return Ok(user.to_owned());
    }
    // A library is named `sources.TASK.…`, and was last changed by the cluster itself.
    if upload.fields.contains_key("key")
        && let Some(id) = upload.name().split('.').nth(1)
        && let Some(task) = Stored::get(host, PANDA_TASK, id).await?
    {
        return Ok(task.text("user").unwrap_or_default().to_owned());
    }
    Ok(upload.object.author.clone())
}

/// Moves a PanDA task's long parameters. The code that continues the task keeps their blob beyond `life_ms`.
pub async fn move_params(host: &dyn Host, folder: &Folder, task: Stored, life_ms: u64) -> Result<(), Fault> {
    let Some(hash) = params_of(&task) else { return Ok(()) };
    let (id, owner) = (task.name().to_owned(), task.text("user").unwrap_or_default().into());
    let blob = Blob { name: params_name(&hash).into(), owner, expires_ms: host.now_ms() + life_ms, ..Blob::default() };
    if copy(host, folder, blob, Some(hash)).await? == Copied::Lost && task.remove_field(host, PARAMS_FIELD).await? {
        tracing::warn!(task = id, "no node has this task's parameters, so its jobs cannot start: submit it again");
    }
    Ok(())
}
