//! Reads and changes the blobs of a shard led here. A change reads the descriptions that it replaces, and is refused
//! with `VersionMismatch` if another one came in between. Every call may be repeated.

use super::peeked::{Keys, Peeked, Wanted, live_or_stored, peek_store};
use super::{ShardCall, ShardQuery, on_disk, peek, store_of};
use crate::local_shards::calls::{AdoptBlob, DeleteValues, HasEarlierTask};
use crate::local_shards::calls::{BlobsOfTask, ChangeBlob, GetBlob, IsBlobKept, Keep, ReadChunk, TasksWithFile};
use crate::local_shards::local::LocalShards;
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::{Code, setting};
use moso_queue::records::blob::{Blob, BlobChange};
use moso_queue::records::command::Command;
use moso_queue::records::rows;
use moso_queue::{Fault, Machine};
use moso_store::state::StateStore;
use moso_uploads::names::is_value;

/// Maximum number of blobs in one list.
const LISTED_MAX: usize = 1_000;

fn get(peeked: &Peeked, name: &str) -> Result<Option<Blob>, Fault> {
    peeked.value(&rows::blob(name), "uploaded file's metadata")
}

fn get_all(peeked: &Peeked, names: &[String]) -> Result<Vec<Blob>, Fault> {
    names.iter().filter_map(|name| get(peeked, name).transpose()).collect()
}

/// The names in a part of an index of blobs.
fn listed(peeked: &Peeked, keys: Keys) -> Result<Vec<String>, Fault> {
    Ok(peeked.first(keys, LISTED_MAX)?.iter().map(|(key, _)| rows::blob_name(key).to_owned()).collect())
}

/// The keys that say which workflows keep a blob.
fn keepers(name: &str) -> Keys {
    rows::by_blob(name, 0)..rows::by_blob(name, u64::MAX)
}

/// Some of the blobs whose time is up, as far as this replica has written them.
pub async fn expired_blobs(local: &LocalShards, shard: u16, now_ms: u64) -> Result<Vec<Blob>, Fault> {
    let stored = Peeked::stored(store_of(local, shard)?);
    let keys = rows::blob_by_expiry(0, "")..rows::blob_by_expiry(now_ms, "");
    on_disk(move || get_all(&stored, &listed(&stored, keys)?)).await
}

/// The descriptions that a change depends on.
fn read_by(call: &ChangeBlob) -> Wanted {
    let (name, other): (&str, Option<&str>) = match call {
        ChangeBlob::Begin { upload, name } => (name.as_str(), Some(&*upload.name)),
        ChangeBlob::Chunk { name, .. } | ChangeBlob::Keep { name, .. } => (name.as_str(), None),
        ChangeBlob::Put { blob, upload, .. } => (&*blob.name, upload.as_deref()),
        ChangeBlob::Swap { old, .. } => (&*old.name, None),
    };
    Wanted::rows(other.into_iter().chain([name]).map(rows::blob))
}

/// `adopts`: as described at [`AdoptBlob`].
async fn change(local: &LocalShards, shard: u16, mut call: ChangeBlob, adopts: bool) -> Result<Option<Blob>, Fault> {
    // What jobs return is still stored on a nearly full disk, or the backlog could not drain.
    match &call {
        ChangeBlob::Begin { name, .. } if !is_value(name) => local.admit_work(shard)?,
        ChangeBlob::Put { blob, chunk: Some(_), .. } if !is_value(&blob.name) => local.admit_work(shard)?,
        _ => {}
    }
    let wanted = read_by(&call);
    let read = peek(local, shard, move |s| (s.machine.blob_rounds(), s.machine.now_ms(), Peeked::of(&s, wanted)));
    let (rounds, shard_ms, peeked) = read.await?;
    let wall_ms = local.node_state.clock.wall_ms();
    // With a date from a clock that is far behind, a blob would be deleted as soon as the clock is corrected.
    let now_ms = if shard_ms > wall_ms + moso_queue::base::limits::JUMP_MS { shard_ms } else { wall_ms };
    if let ChangeBlob::Put { blob, .. } | ChangeBlob::Begin { upload: blob, .. } = &mut call {
        blob.expires_ms = blob.expires_ms.saturating_add(now_ms - wall_ms);
    }
    let decided = move || decide(&peeked, if adopts { giving_way(&peeked, call)? } else { call }, now_ms);
    let (reply, change) = on_disk(decided).await?;
    if change != BlobChange::default() {
        let quota_mib = local.node_state.meta.load().setting(&setting::USER_FILES_MIB);
        let quota_bytes = if adopts { u64::MAX } else { quota_mib << 20 };
        let command = Command::Blobs(Box::new(BlobChange { rounds, quota_bytes, ..change }));
        local.command(shard, command.to_bytes().into()).await?;
    }
    Ok(reply)
}

/// Turns a `Put` whose name is taken into a call that only deletes its content.
fn giving_way(peeked: &Peeked, call: ChangeBlob) -> Result<ChangeBlob, Fault> {
    let ChangeBlob::Put { blob, upload, .. } = &call else { return Ok(call) };
    let Some(known) = get(peeked, &blob.name)? else { return Ok(call) };
    Ok(match upload.as_ref().map(|name| get(peeked, name)).transpose()?.flatten() {
        Some(upload) => ChangeBlob::Swap { old: upload, new: None },
        None => ChangeBlob::Swap { old: known.clone(), new: Some(known) },
    })
}

/// The reply, and the change that must be made first.
fn decide(peeked: &Peeked, call: ChangeBlob, now_ms: u64) -> Result<(Option<Blob>, BlobChange), Fault> {
    let swap = |old: Option<Blob>, new: Option<Blob>| match old == new {
        true => (new, BlobChange::default()),
        false => (new.clone(), BlobChange { remove: Vec::from_iter(old), add: new, ..BlobChange::default() }),
    };
    Ok(match call {
        ChangeBlob::Begin { upload, name } => match (get(peeked, &upload.name)?, get(peeked, &name)?) {
            // A repeat may come after the upload is complete. Its expiry would then delete the blob's chunks.
            (None, done) if done.as_ref().is_none_or(|done| done.content != upload.content) => swap(None, Some(upload)),
            (known, _) => swap(known.clone(), known),
        },
        ChangeBlob::Chunk { name, number, bytes } => {
            let upload = get(peeked, &name)?.ok_or_else(too_slow)?;
            let (reply, chunk) = (Some(upload.clone()), Some((upload.content, number, bytes)));
            (reply, BlobChange { remove: vec![upload.clone()], add: Some(upload), chunk, ..BlobChange::default() })
        }
        ChangeBlob::Put { blob, chunk, upload, replaces_foreign } => {
            let upload = upload.map(|name| get(peeked, &name)).transpose()?;
            let change = put(get(peeked, &blob.name)?, blob.clone(), upload, replaces_foreign)?;
            let chunk = chunk.filter(|_| change.add.as_ref().is_some_and(|new| new.content == blob.content));
            (Some(blob.clone()), BlobChange { chunk: chunk.map(|bytes| (blob.content, 0, bytes)), ..change })
        }
        ChangeBlob::Keep { name, keep } => {
            let old = get(peeked, &name)?.filter(|old| keep.owner.as_ref().is_none_or(|owner| **owner == *old.owner));
            swap(old.clone(), old.map(|old| kept(old, &keep, now_ms)))
        }
        ChangeBlob::Swap { old, new } => match get(peeked, &old.name)? {
            Some(now) if now == old => swap(Some(old), new),
            now => swap(now.clone(), now),
        },
    })
}

fn too_slow() -> Fault {
    Fault::new(Code::Timeout, "the upload took too long, so the partial file was deleted")
}

/// `upload`: the blob with the content, if one was named.
fn put(
    old: Option<Blob>,
    mut new: Blob,
    upload: Option<Option<Blob>>,
    replaces_foreign: bool,
) -> Result<BlobChange, Fault> {
    if old.as_ref().is_some_and(|old| old.content == new.content) {
        return Ok(BlobChange::default());
    }
    if upload.as_ref().is_some_and(Option::is_none) {
        return Err(too_slow());
    }
    if let Some(old) = &old {
        if old.owner != new.owner && old.note != new.note && !replaces_foreign {
            return Err(Fault::new(
                Code::Conflict,
                format!("another user has already uploaded a different file named {}", old.name),
            ));
        }
        // Whoever needed the name still does, and only its first owner may change what it stands for.
        (new.shards, new.task) = (old.shards.clone(), if new.task > 0 { new.task } else { old.task });
        if !replaces_foreign && old.owner != new.owner {
            new = Blob { expires_ms: new.expires_ms.max(old.expires_ms), ..old.clone() };
        }
    }
    Ok(BlobChange {
        remove: old.into_iter().chain(upload.flatten()).collect(),
        add: Some(new),
        ..BlobChange::default()
    })
}

fn kept(mut blob: Blob, keep: &Keep, now_ms: u64) -> Blob {
    if blob.expires_ms < now_ms + keep.for_ms {
        blob.expires_ms = now_ms + 2 * keep.for_ms;
    }
    blob.shards.extend(keep.shard.filter(|shard| !blob.shards.contains(shard)));
    Blob { task: keep.task.unwrap_or(blob.task), ..blob }
}

impl ShardCall for ChangeBlob {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Option<Blob>, Fault> {
        change(asked.local, asked.shard, self, false).await
    }
}

impl ShardCall for AdoptBlob {
    async fn run(self, asked: ShardQuery<'_>) -> Result<(), Fault> {
        change(asked.local, asked.shard, self.change, true).await.map(drop)
    }
}

impl ShardCall for GetBlob {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Option<Blob>, Fault> {
        let wanted = Wanted::rows([rows::blob(&self.name)]);
        peek_store(local, shard, wanted, move |peeked| get(peeked, &self.name)).await
    }
}

impl ShardCall for ReadChunk {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Bytes, Fault> {
        let key = rows::chunk(&self.content, self.number);
        let chunk = peek_store(local, shard, Wanted::rows([key.clone()]), move |peeked| peeked.row(&key)).await?;
        chunk.ok_or_else(|| Fault::new(Code::NotFound, "the file was replaced or deleted while it was being read"))
    }
}

impl ShardCall for BlobsOfTask {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Vec<Blob>, Fault> {
        let keys = rows::blob_by_task(self.task, "")..rows::blob_by_task(self.task.saturating_add(1), "");
        let names =
            peek_store(local, shard, Wanted::ranges([keys.clone()]), move |peeked| listed(peeked, keys)).await?;
        if names.is_empty() {
            return Ok(Vec::new());
        }
        let wanted = Wanted::rows(names.iter().map(|name| rows::blob(name)));
        let mut blobs = peek_store(local, shard, wanted, move |peeked| get_all(peeked, &names)).await?;
        // Another task may have taken a blob over between the two reads.
        blobs.retain(|blob| blob.task == self.task);
        Ok(blobs)
    }
}

impl ShardCall for IsBlobKept {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<bool, Fault> {
        let keys = keepers(&self.name);
        let by_schedule = move |machine: &Machine| {
            let mut names = machine.schedules().flat_map(|schedule| &schedule.definition.files);
            names.any(|name| **name == *self.name).then_some(true)
        };
        let wanted = Wanted::ranges([keys.clone()]);
        live_or_stored(local, shard, by_schedule, wanted, move |peeked| Ok(!peeked.first(keys, 1)?.is_empty())).await
    }
}

impl ShardCall for HasEarlierTask {
    async fn run(self, asked: ShardQuery<'_>) -> Result<bool, Fault> {
        let HasEarlierTask { owner, from_ms, before } = self;
        let is_owner = move |user: &str| owner.as_deref().is_none_or(|owner| owner == user);
        let owns = is_owner.clone();
        let is_live = peek(asked.local, asked.shard, move |s| {
            let mut tasks = s.machine.tasks_before(before).take_while(|task| task.created_ms >= from_ms);
            tasks.any(|task| task.role.is_none() && owns(&s.machine.classes().get(task.class).key.owner))
        });
        if is_live.await? {
            return Ok(true);
        }
        let in_archive = move |store: &StateStore| store.may_have_unsuccessful_task(from_ms, before, is_owner);
        asked.read_store(move |store| in_archive(store).map_err(Error::into_fault)).await
    }
}

impl ShardCall for TasksWithFile {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<Vec<u64>, Fault> {
        let (keys, limit) = (keepers(&self.name), self.limit);
        let wanted = Wanted::ranges([keys.clone()]);
        let found = peek_store(local, shard, wanted, move |peeked| peeked.first(keys, limit)).await?;
        Ok(found.iter().map(|(key, _)| rows::last_number(key)).collect())
    }
}

impl ShardCall for DeleteValues {
    async fn run(self, ShardQuery { local, shard, .. }: ShardQuery<'_>) -> Result<(), Fault> {
        let wanted = Wanted::rows(self.values.iter().map(|(_, name)| rows::blob(name)));
        let (rounds, peeked) = peek(local, shard, move |s| (s.machine.blob_rounds(), Peeked::of(&s, wanted))).await?;
        let read = move || {
            let mut blobs = Vec::new();
            // A worker can name any file as its job's value, and can do so twice.
            for (task, name) in std::collections::BTreeSet::from_iter(self.values) {
                blobs.extend(get(&peeked, &name)?.filter(|blob| blob.task == task && is_value(&name)));
            }
            Ok(blobs)
        };
        let change = BlobChange { rounds, remove: on_disk(read).await?, ..BlobChange::default() };
        local.command(shard, Command::Blobs(Box::new(change)).to_bytes().into()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::base::codec::encode_value;
    use moso_shard::ConfState;
    use moso_store::{Applied, SharedOptions, SharedRocks};

    #[test]
    fn an_adopted_file_never_replaces_a_blob_and_leaves_no_content_behind() {
        let (dir, shared) = (tempfile::tempdir().unwrap(), SharedRocks::new(&SharedOptions::default()).unwrap());
        let store = StateStore::open(&dir.path().join("state"), 1, &shared).unwrap();
        let blob =
            |name: &str, content| Blob { name: name.into(), content: [content; 16], bytes: 1, ..Blob::default() };
        let mut batch = store.writer();
        for known in [blob("taken", 1), blob("/upload", 2)] {
            batch.change_row(&rows::Row::Put(rows::blob(&known.name), encode_value(&known).into()));
        }
        store.commit(batch, Applied { index: 1, term: 1 }, Some(&ConfState::default())).unwrap();
        let stored = Peeked::stored(store.into());
        let adopt = |name, upload: Option<&str>| {
            let (chunk, upload) = (upload.is_none().then(|| "x".into()), upload.map(str::to_owned));
            let put = ChangeBlob::Put { blob: blob(name, 2), chunk, upload, replaces_foreign: false };
            decide(&stored, giving_way(&stored, put).unwrap(), 0).unwrap().1
        };
        assert_eq!(adopt("free", None).add, Some(blob("free", 2)));
        assert_eq!(adopt("taken", None), BlobChange::default());
        let only_upload = BlobChange { remove: vec![blob("/upload", 2)], ..BlobChange::default() };
        assert_eq!(adopt("taken", Some("/upload")), only_upload);
    }
}
