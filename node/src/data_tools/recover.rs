//! Makes a backup from the data directories of the nodes that have survived the loss of a majority. Restoring it creates a
//! new cluster, so no replica's id is used again, and new jobs skip the numbers that the lost nodes may have given out.

use super::folder::StoppedFolder;
use super::restore::{self, copy_files, sync_folder};
use crate::local_shards::group::{META_RECORD, Records};
use crate::local_shards::machine::{figures, load_machine, needed_bodies};
use crate::local_shards::maintenance::policy;
use crate::local_shards::snapshot::receiver::checksum;
use moso_base::error::{Error, Result};
use moso_proto::backup::{Backup, BackupFile, BackupShard, FORMAT, LIST};
use moso_queue::machine::MetaRecord;
use moso_queue::meta::{MetaMachine, MetaView};
use moso_shard::core::Write;
use moso_shard::jobs::Jobs;
use moso_shard::objects::Objects;
use moso_shard::{BOOTSTRAP, ConfState, Position};
use moso_store::{Applied, SegmentLog, SharedOptions, SharedRocks, StateStore};
use raft::eraftpb::EntryType;
use std::fs;
use std::path::{Path, PathBuf};

/// Bytes of log that are applied at a time.
const READ_BYTES: u64 = 8 << 20;
const WARNING: &str = "\
What may be lost: anything that the cluster acknowledged without these nodes, either just before it failed or while
these nodes were down or unreachable. Tasks submitted in that time are gone, and jobs that ended in that time will run
again. A few requests that were never acknowledged may take effect.
Never start the old nodes again. Stop their workers, and run `moso-node restore` with this backup on every new node.
";

/// Create a backup from the data directories of stopped nodes, after the cluster has lost its majority permanently.
///
/// The directories are not changed. Each shard is taken from the directory that has its most recent log.
#[derive(Debug, clap::Args)]
pub struct Recover {
    /// Data directories of all surviving nodes.
    #[arg(required = true, value_name = "DIR")]
    folders: Vec<PathBuf>,
    /// Directory for the backup, which must be new or empty.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Latest backup of the same cluster. Used for shards that have no newer copy on a surviving node.
    #[arg(long, value_name = "DIR")]
    backup: Option<PathBuf>,
    /// Create an empty shard for each shard that has no surviving copy. Its jobs are lost.
    #[arg(long)]
    empty_missing: bool,
}

struct Recovery<'a> {
    to: &'a Path,
    shared: SharedRocks,
    survivors: Vec<(StoppedFolder, SegmentLog)>,
    /// The highest number that a recovered shard would give out next.
    next_seq: u64,
    report: String,
}

impl Recover {
    /// Returns a report for the operator.
    pub fn run(&self) -> Result<String> {
        let refuse = |reason: String| Error::Backup { path: self.to.clone(), reason };
        let mut recovery = Recovery::open(&self.folders, &self.to)?;
        let older = self.backup.as_deref().map(|dir| restore::read(dir).map(|backup| (dir, backup))).transpose()?;
        let cluster = recovery.survivors[0].0.identity.cluster.clone();
        let mut names = recovery
            .survivors
            .iter()
            .map(|(folder, _)| &folder.identity.cluster)
            .chain(older.iter().map(|old| &old.1.cluster));
        if let Some(other) = names.find(|name| **name != cluster) {
            return Err(refuse(format!("the sources belong to two different clusters, {cluster:?} and {other:?}")));
        }
        let no_meta =
            || refuse("no directory has a readable replica of the meta group: restore an older backup".into());
        let mut parts = vec![recovery.newest(0)?.ok_or_else(no_meta)?];
        let objects = StateStore::open_read_only(&self.to.join(Backup::folder(0)), 0, &recovery.shared)?.records()?;
        let shards = MetaView::new(&MetaMachine::load(objects.into_iter())?)?.shards().replicas.len() as u16;
        if shards == 0 {
            return Err(no_meta());
        }
        if let Some((_, backup)) = older.as_ref().filter(|(_, backup)| backup.shards > shards) {
            let (has, advice) = (backup.shards, "restore the backup instead");
            return Err(refuse(format!(
                "the backup has {has} shards, but the directories have only {shards}: {advice}"
            )));
        }
        let old = |shard: u16| older.as_ref().and_then(|(dir, all)| Some((*dir, all.parts.get(usize::from(shard))?)));
        let is_ahead = |one: &BackupShard, other: &BackupShard| (one.term, one.index) > (other.term, other.index);
        let (mut missing, mut is_outdated) = (Vec::new(), false);
        for shard in 1..=shards {
            match (recovery.newest(shard)?, old(shard)) {
                // The position alone could prefer a backup from a history that an earlier restore has abandoned.
                (Some(part), Some(old)) if is_ahead(old.1, &part) && old.1.time_ms > part.time_ms => {
                    is_outdated = true;
                    parts.push(recovery.copy(old)?);
                }
                (Some(part), _) => parts.push(part),
                (None, Some(old)) => parts.push(recovery.copy(old)?),
                (None, None) => missing.push(shard),
            }
        }
        if let Some(old) = old(0).filter(|old| is_outdated && is_ahead(old.1, &parts[0])) {
            parts[0] = recovery.copy(old)?;
        }
        if !missing.is_empty() && !self.empty_missing {
            let advice =
                "delete it, and run this command again with more directories, with --backup, or with --empty-missing";
            return Err(refuse(format!(
                "the new backup is incomplete, because none of the directories contains shards {missing:?}: {advice}"
            )));
        }
        let now_ms = std::time::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        let time_ms = parts.iter().map(|part| part.time_ms).filter(|time| *time > 0).max().unwrap_or(now_ms);
        for shard in missing {
            parts.push(recovery.empty(shard, now_ms)?);
        }
        parts.sort_by_key(|part| part.shard);
        let (list, path) = (Backup { format: FORMAT, cluster, shards, time_ms, parts }.seal(), self.to.join(LIST));
        fs::write(&path, list).and_then(|()| fs::File::open(&path)?.sync_all()).map_err(writing(&path))?;
        sync_folder(&self.to).map(|()| recovery.report + "\n" + WARNING)
    }
}

impl<'a> Recovery<'a> {
    fn open(folders: &[PathBuf], to: &'a Path) -> Result<Self> {
        let shared = SharedRocks::new(&SharedOptions::default())?;
        if moso_store::identity::make_folder(to).and_then(|()| fs::read_dir(to)).map_err(writing(to))?.next().is_some()
        {
            return Err(Error::Backup { path: to.to_owned(), reason: "is not empty: choose a new directory".into() });
        }
        let (mut survivors, mut report) = (Vec::new(), String::new());
        for path in folders {
            let mut folder = StoppedFolder::open(path)?;
            folder.choose_states(&shared);
            let log = match SegmentLog::open_read_only(&moso_store::log_dir(path)) {
                // The states are still of use. The empty directory opens as an empty log.
                Err(Error::Folder { .. } | Error::Damaged { .. }) => SegmentLog::open_read_only(to)?,
                log => log?,
            };
            if log.shards().is_empty() {
                let node = folder.identity.node;
                report += &format!(
                    "node {node}: its log is damaged or empty; any entries that existed only in that log are LOST\n"
                );
            }
            survivors.push((folder, log));
        }
        Ok(Recovery { to, shared, survivors, next_seq: 0, report })
    }

    /// Applies the newest log of a shard, as an election would choose it, to any readable state that it continues.
    fn newest(&mut self, shard: u16) -> Result<Option<BackupShard>> {
        let end =
            |log: &SegmentLog| (log.term(shard, log.load(shard).last_index).unwrap_or(0), log.load(shard).last_index);
        self.survivors.sort_by_cached_key(|(_, log)| std::cmp::Reverse(end(log)));
        let (count, best) = (self.survivors.len(), end(&self.survivors[0].1));
        // A whole state is preferred to a salvaged one, but a newer log matters more than that.
        let tries = |log_at| {
            [false, true]
                .into_iter()
                .flat_map(move |salvages| (log_at..count).map(move |state_at| (log_at, state_at, salvages)))
        };
        for (log_at, state_at, salvages) in (0..count).flat_map(tries).filter(|(.., salvages)| shard > 0 || !salvages) {
            let (folder, log) = (&self.survivors[state_at].0, &self.survivors[log_at].1);
            let Some(replica) = folder.replicas.iter().rfind(|replica| replica.shard == shard) else { continue };
            let node = folder.identity.node;
            let loss = if end(log) < best { "; the later entries of a damaged replica are LOST" } else { "" };
            let copied = if salvages {
                self.salvage(shard, &replica.path)
            } else {
                self.copy_state(&replica.path).map(|()| String::new())
            };
            let replayed = copied.and_then(|lost| Ok((self.replayed(shard, &replica.path, log)?, lost)));
            let checked = |store: &StateStore| if salvages || shard == 0 { Ok(()) } else { check_bodies(shard, store) };
            let replayed = replayed.and_then(|(store, lost)| checked(&store).map(|()| (store, lost)));
            match replayed.and_then(|(store, lost)| Ok((self.seal(shard, store)?, lost))) {
                Ok((part, lost)) => {
                    self.report +=
                        &format!("shard {shard}: from node {node}, with {} live jobs{loss}{lost}\n", part.live_jobs);
                    return Ok(Some(part));
                }
                Err(error) if error.is_damage() => {
                    let what = if salvages || shard == 0 { "skipping" } else { "found damage in" };
                    eprintln!("moso-node: {what} a replica of node {node}: {error}");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Takes a shard from the backup in `dir`.
    fn copy(&mut self, (dir, part): (&Path, &BackupShard)) -> Result<BackupShard> {
        let (shard, to) = (part.shard, self.to.join(Backup::folder(part.shard)));
        moso_store::remove_folder(&to).map_err(writing(&to))?;
        copy_files(&dir.join(Backup::folder(shard)), &to, part)?;
        self.report += &format!("shard {shard}: the backup has the newest copy; everything since then is LOST\n");
        Ok(part.clone())
    }

    fn work_dir(&self) -> Result<PathBuf> {
        let dir = self.to.join("work");
        moso_store::remove_folder(&dir).and_then(|()| fs::create_dir(&dir)).map_err(writing(&dir))?;
        Ok(dir)
    }

    fn copy_state(&self, state: &Path) -> Result<()> {
        let dir = self.work_dir()?;
        let copy = |file: fs::DirEntry| fs::copy(file.path(), dir.join(file.file_name())).map(drop);
        let copied = fs::read_dir(state).and_then(|mut files| files.try_for_each(|file| copy(file?)));
        copied.map_err(|error| Error::io(format!("copying {}", state.display()), error))
    }

    /// Copies a state, and takes its damaged bodies from the other survivors. Returns a remark about those that none has.
    fn salvage(&self, shard: u16, state: &Path) -> Result<String> {
        let open = |path: &Path| StateStore::open_read_only(path, shard, &self.shared);
        let (store, replicas) = (open(state)?, self.survivors.iter().flat_map(|(folder, _)| &folder.replicas));
        let others: Vec<_> =
            replicas.filter(|one| one.shard == shard && one.path != state).flat_map(|one| open(&one.path)).collect();
        let machine = load_machine(shard, &store)?;
        let bodies = &needed_bodies(&store, &machine)? | &store.kept_bodies()?;
        let substitute = |seq| {
            others.iter().find_map(|other| {
                // Only the body of a task can change, so an outdated state may have another one.
                let is_same = machine.job(seq).is_some()
                    || other.applied().map(|at| at.0.index) >= store.applied().map(|at| at.0.index);
                other
                    .body(seq)
                    .ok()?
                    .filter(|body| store.matches_pointer(seq, body).is_ok_and(|matches| matches.unwrap_or(is_same)))
            })
        };
        let lost = store.salvage(&self.work_dir()?, &self.shared, bodies.iter().copied(), substitute)?;
        let ids: Vec<u64> = lost.iter().take(10).map(|seq| moso_proto::ShardId(shard).id(*seq)).collect();
        match lost.len() {
            0 => Ok(String::new()),
            // A backup, even an old one, is of more use then.
            count if count > bodies.len().div_ceil(2) => {
                Err(Error::damaged(shard, "body", lost[0], "most job bodies are unreadable"))
            }
            count => {
                Ok(format!("; the bodies of {count} jobs or tasks are LOST, and these will fail (first IDs: {ids:?})"))
            }
        }
    }

    /// The copied state with the whole log applied. A follower learns late which entries were acknowledged.
    fn replayed(&self, shard: u16, state: &Path, log: &SegmentLog) -> Result<StateStore> {
        let store = StateStore::open(&self.to.join("work"), shard, &self.shared)?;
        // The bodies are in the log of the state's own node, whichever log is applied.
        store.attach(moso_store::log::Segments::found_in(&moso_store::folders::log_dir_of_state(state)));
        match shard {
            0 => replay(Objects::new(MetaMachine::load(store.records()?.into_iter())?), shard, &store, log)?,
            _ => replay(Jobs::new(load_machine(shard, &store)?, policy(&MetaView::default())), shard, &store, log)?,
        }
        Ok(store)
    }

    /// Nobody knows how many numbers a lost shard has used, so it skips a quarter of those that the others have left.
    /// It gets the current time, from which each restore computes how many more to skip.
    fn empty(&mut self, shard: u16, now_ms: u64) -> Result<BackupShard> {
        let (store, others) = (StateStore::open(&self.work_dir()?, shard, &self.shared)?, self.next_seq);
        let (mut batch, next_seq) =
            (store.writer(), others + moso_queue::base::limits::SEQ_MAX.saturating_sub(others) / 4);
        batch.put_meta(META_RECORD, &MetaRecord { next_seq, now_ms, ..MetaRecord::default() }.encode());
        store.commit(batch, Applied { index: BOOTSTRAP.index, term: BOOTSTRAP.term }, Some(&ConfState::default()))?;
        self.report += &format!("shard {shard}: empty; all of its jobs are LOST\n");
        self.seal(shard, store).inspect(|_| self.next_seq = others)
    }

    /// Turns the state in the working directory into a part of the backup.
    fn seal(&mut self, shard: u16, store: StateStore) -> Result<BackupShard> {
        store.verify()?;
        let (figures, mut time_ms) = (figures(shard, &store)?, 0);
        if let Some(Ok(record)) = store.meta(META_RECORD)?.map(MetaRecord::decode) {
            (self.next_seq, time_ms) = (self.next_seq.max(record.next_seq), record.now_ms);
        }
        let (made, work) =
            (store.checkpoint(&self.to.join(Backup::folder(shard)), &self.shared)?, store.dir().to_owned());
        drop(store);
        moso_store::remove_folder(&work).map_err(writing(&work))?;
        let file = |(name, bytes): &(String, u64)| {
            let path = made.dir.join(name);
            fs::File::open(&path).and_then(|file| file.sync_all()).map_err(writing(&path))?;
            Ok(BackupFile { name: name.clone(), bytes: *bytes, crc32c: checksum(&path)? })
        };
        Ok(BackupShard {
            shard,
            index: made.applied.index,
            term: made.applied.term,
            digest: format!("{:016x}", figures.digest),
            live_jobs: figures.live_jobs,
            tasks: figures.tasks,
            ended_jobs: figures.ended_jobs,
            objects: figures.objects,
            time_ms,
            files: made.files.iter().map(file).collect::<Result<_>>()?,
        })
    }
}

fn check_bodies(shard: u16, store: &StateStore) -> Result<()> {
    let absent = store.absent_bodies(needed_bodies(store, &load_machine(shard, store)?)?)?;
    absent.first().map_or(Ok(()), |seq| Err(Error::damaged(shard, "body", *seq, "it is missing")))
}

fn replay<M: Records>(mut machine: M, shard: u16, store: &StateStore, log: &SegmentLog) -> Result<()> {
    let held = log.load(shard);
    let applied = store.applied().map(|(at, _)| at).filter(|at| at.index >= held.truncated.0);
    let mut at = applied.ok_or_else(|| {
        Error::damaged(shard, "state", 0, "entries are missing between the state and the start of the log")
    })?;
    while at.index < held.last_index {
        for entry in log.entries(shard, at.index + 1, held.last_index + 1, READ_BYTES)? {
            at = Applied { index: entry.index, term: entry.term };
            // A restore replaces the members, so their changes do not matter.
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                let applied = machine.apply(entry.data, 0, &mut M::Events::default(), &mut Vec::new());
                applied.map_err(|reason| Error::damaged(shard, "log entry", at.index, reason))?;
            }
        }
        let (mut batch, position) = (store.writer(), Position { index: at.index, term: at.term });
        M::put(
            &Write { changes: machine.take_changes(0), at: position, members: None, log_bytes: 0, sources: Vec::new() },
            &mut batch,
        );
        store.commit(batch, at, None).and_then(|()| store.flush())?;
    }
    Ok(())
}

fn writing(path: &Path) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::io(format!("writing {}", path.display()), error)
}
