//! `moso backup create`.

use super::folder;
use crate::cli::exit::Usage;
use crate::cli::output::Output;
use crate::format::text;
use anyhow::{Context, Result, bail};
use moso_client::v1::{BackupHead, UploadRow};
use moso_client::{Client, Error, ShardCopy};
use moso_local::private;
use moso_node::data_tools::uploads::OpenCopy;
use moso_proto::backup::LastBackup;
use moso_proto::backup::{Backup, BackupFile, BackupShard, FORMAT};
use moso_proto::object::kind;
use std::fs::OpenOptions;
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

/// Maximum number of attempts at copying a shard, because leaders change and nodes stop.
const TRIES: u32 = 6;
/// Wait between attempts; long enough to elect a new leader.
const PAUSE: Duration = Duration::from_secs(3);

/// Backs up the cluster to `dir`. The list of files comes last: a folder without it is not a backup.
pub async fn create(client: &Client, dir: &Path, out: &Output) -> Result<Backup> {
    make_empty(dir)?;
    let view = client.cluster().await?;
    let mut shards = view.shards.iter().map(|shard| shard.shard).max().unwrap_or(0);
    let mut cluster: Option<String> = None;
    let mut parts: Vec<BackupShard> = Vec::new();
    loop {
        // Shard 0, with the objects, comes last, so that it knows every queue, share and user that the jobs refer to.
        let shard = Some(parts.len() as u16 + 1).filter(|shard| *shard <= shards).unwrap_or(0);
        for part in parts.iter_mut().filter(|_| shard == 0) {
            let shard = part.shard;
            add_uploads(client, dir, part)
                .await
                .with_context(|| format!("cannot back up the uploads of shard {shard}"))?;
        }
        let (head, part) = take(client, dir, shard).await?;
        let name = head.cluster;
        if cluster.get_or_insert_with(|| name.clone()) != &name {
            bail!(
                "shard {shard} belongs to cluster {name:?}, but the other shards belong to {:?}",
                cluster.unwrap_or_default()
            );
        }
        shards = shards.max(head.shards.try_into()?);
        if shard == 0 && parts.len() < shards.into() {
            // The cluster has added shards meanwhile.
            let folder = dir.join(Backup::folder(0));
            std::fs::remove_dir_all(&folder).with_context(|| folder.display().to_string())?;
            continue;
        }
        out.note(format!(
            "shard {shard}: {}, {}",
            text::counted(part.live_jobs, "live job"),
            text::bytes(part.bytes())
        ))?;
        parts.push(part);
        if shard == 0 {
            break;
        }
    }
    parts.rotate_right(1);
    let cluster = cluster.context("the cluster has no shards")?;
    let backup = Backup { format: FORMAT, cluster, shards, time_ms: text::now_ms(), parts };
    folder::write(dir, &backup)?;
    folder::warn_if_open(dir);
    let mut record = LastBackup::default();
    record.bytes = backup.parts.iter().map(BackupShard::bytes).sum();
    if let Err(error) = client.put_object(kind::BACKUP, LastBackup::NAME, &record, None).await {
        tracing::warn!("the backup is complete, but the cluster could not record when it was taken: {error}");
    }
    Ok(backup)
}

/// Adds the uploads that were stored or attached to a task after their shard was copied.
async fn add_uploads(client: &Client, dir: &Path, part: &mut BackupShard) -> Result<()> {
    let (mut copy, mut keys) = (OpenCopy::open(dir, part)?, OpenCopy::descriptions());
    while let Some(descriptions) = next_rows(client, part.shard, &mut keys).await? {
        for description in descriptions {
            let Some(change) = copy.compare(&description.value)? else { continue };
            let (mut keys, mut missing) = change.missing_chunks();
            while missing > 0
                && let Some(chunks) = next_rows(client, part.shard, &mut keys).await?
            {
                missing = missing.saturating_sub(chunks.len() as u32);
                chunks.into_iter().try_for_each(|chunk| copy.add_chunk(chunk.key.into(), chunk.value))?;
            }
            if missing == 0 { copy.apply(&change)? } else { copy.abandon(&change)? }
        }
    }
    Ok(copy.close(part)?)
}

/// Reads the first rows with these keys, and removes theirs from the range.
async fn next_rows(client: &Client, shard: u16, keys: &mut Range<Vec<u8>>) -> Result<Option<Vec<UploadRow>>> {
    let rows = client.upload_rows(shard, keys.clone()).await?;
    let Some(last) = rows.last() else { return Ok(None) };
    keys.start = [&last.key[..], &[0]].concat();
    Ok(Some(rows))
}

fn make_empty(dir: &Path) -> Result<()> {
    let what = || dir.display().to_string();
    private::create(dir).with_context(what)?;
    if std::fs::read_dir(dir).with_context(what)?.next().is_some() {
        let reason = format!(
            "{} is not empty: choose another directory, or delete its contents if they are from an interrupted backup",
            what()
        );
        return Err(Usage(reason).into());
    }
    // If the folder is somebody else's, the modes of what is put into it have to do.
    let _ = private::close(dir);
    Ok(())
}

/// Copies a shard. If the copy breaks off, deletes what has arrived and tries again.
async fn take(client: &Client, dir: &Path, shard: u16) -> Result<(BackupHead, BackupShard)> {
    let folder = dir.join(Backup::folder(shard));
    let mut tries = 1;
    loop {
        let error = match take_once(client, &folder, shard).await {
            Ok(taken) => return Ok(taken),
            Err(error) => error,
        };
        let passing = error.downcast_ref::<Error>().is_some_and(Error::is_retryable);
        if !passing || tries == TRIES {
            return Err(error.context(format!("cannot back up shard {shard}")));
        }
        tracing::warn!(shard, error = %format!("{error:#}"), "failed to copy a shard; retrying");
        if folder.exists() {
            std::fs::remove_dir_all(&folder).with_context(|| folder.display().to_string())?;
        }
        tries += 1;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn take_once(client: &Client, folder: &Path, shard: u16) -> Result<(BackupHead, BackupShard)> {
    let mut copy = client.backup(shard).await?;
    let head = copy.head().clone();
    private::create(folder).with_context(|| folder.display().to_string())?;
    let files = write_files(&mut copy, folder, &head).await?;
    folder::sync(folder)?;
    let part = BackupShard {
        shard,
        index: head.index,
        term: head.term,
        digest: format!("{:016x}", head.digest),
        live_jobs: head.live_jobs,
        tasks: head.tasks,
        ended_jobs: head.ended_jobs,
        objects: head.objects,
        time_ms: head.time_ms,
        files,
    };
    Ok((head, part))
}

/// Writes the files as they arrive. Their names are safe: the client has checked them.
async fn write_files(copy: &mut ShardCopy, folder: &Path, head: &BackupHead) -> Result<Vec<BackupFile>> {
    let mut written = Vec::new();
    let mut next = copy.next().await?;
    for (place, file) in head.files.iter().enumerate() {
        let path = folder.join(&file.name);
        let what = || path.display().to_string();
        let mut target = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&path).with_context(what)?;
        let mut crc32c = 0;
        while let Some((_, bytes)) = next.take_if(|(of, _)| *of == place) {
            target.write_all(&bytes).with_context(what)?;
            crc32c = crc32c::crc32c_append(crc32c, &bytes);
            next = copy.next().await?;
        }
        target.sync_all().with_context(what)?;
        written.push(BackupFile { name: file.name.clone(), bytes: file.bytes, crc32c });
    }
    Ok(written)
}
