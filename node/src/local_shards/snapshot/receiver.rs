//! The follower's side: receives a snapshot's files, verifies them, opens their state, and passes it to the shard's
//! reactor.
//!
//! The sender is a node of this cluster, but its input is not trusted: names must stay in the folder, files cannot
//! exceed their offered size, checksums are compared, every record is read, and the machine must load.

use super::{ChunkHead, Done, Offer, Prepared, TRANSFERS_MAX};
use crate::local_shards::mailbox::{Mailbox, Task, reactor_of};
use crate::local_shards::open;
use moso_base::error::Error;
use moso_proto::Code;
use moso_queue::Fault;
use moso_shard::Position;
use moso_store::SharedRocks;
use moso_store::disk::{Claim, Disk, Draw};
use moso_store::state::{BodyFiles, StateStore};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A snapshot that received nothing for this long may be replaced by another of its shard, from a later leader.
const IDLE: Duration = Duration::from_secs(10);
/// After this long, it also gives its place to that of another shard. A sender on a slow link is heard from sooner.
const DISPLACED: Duration = Duration::from_secs(30);
/// A sender gives up after this long without progress.
const ABANDONED: Duration = Duration::from_secs(60);

/// A snapshot being received.
struct Incoming {
    offer: Offer,
    /// The folder until the snapshot is complete.
    part: PathBuf,
    files: Vec<Part>,
    touched: Instant,
    claim: Claim,
    /// The snapshot was passed to the reactor.
    prepared: bool,
}

impl Incoming {
    /// Bytes received of each file.
    fn held(&self) -> Vec<u64> {
        match self.prepared {
            // The sender repeats its offer if the reply to `done` was lost.
            true => self.offer.files.iter().map(|(_, bytes)| *bytes).collect(),
            false => self.files.iter().map(|part| part.held).collect(),
        }
    }
}

struct Part {
    file: File,
    held: u64,
}

/// Receives snapshots. Its methods block on the disk.
pub struct Receiver {
    data: PathBuf,
    mailboxes: Vec<Arc<Mailbox>>,
    shared: Arc<SharedRocks>,
    disk: Arc<Disk>,
    incoming: Mutex<BTreeMap<u16, Arc<Mutex<Incoming>>>>,
}

impl Receiver {
    /// Receives snapshots into `data`.
    pub fn new(data: PathBuf, mailboxes: Vec<Arc<Mailbox>>, shared: Arc<SharedRocks>, disk: Arc<Disk>) -> Self {
        Receiver { data, mailboxes, shared, disk, incoming: Mutex::default() }
    }

    /// Accepts an offer for the replica `local` of a shard. Returns how many bytes of each file have been received.
    ///
    /// # Errors
    /// `Busy` while other snapshots are being received; `Invalid` for a malformed offer.
    pub fn offer(&self, shard: u16, local: u64, offer: Offer) -> Result<Vec<u64>, Fault> {
        if local != offer.to {
            let reason = format!("replica {} of shard {shard} does not exist on this node (yet)", offer.to);
            return Err(Fault::new(Code::NotLeader, reason));
        }
        if !offer.is_sound() {
            return Err(Fault::new(Code::Invalid, "the snapshot has invalid file names or sizes"));
        }
        let mut all = self.incoming.lock();
        if let Some(snapshot) = all.get(&shard) {
            // Waiting for a verification here would hold up the snapshots of all shards.
            let in_use = || busy(format!("a snapshot of shard {shard} is being written or verified"));
            let mut snapshot = snapshot.try_lock().ok_or_else(in_use)?;
            if snapshot.offer.id == offer.id {
                snapshot.touched = Instant::now();
                return Ok(snapshot.held());
            }
        }
        drop_idle(&mut all, |other| if other == shard { IDLE } else { DISPLACED });
        if all.get(&shard).is_some_and(|snapshot| !snapshot.try_lock().is_some_and(|snapshot| snapshot.prepared)) {
            return Err(busy(format!("another snapshot of shard {shard} is already being received")));
        }
        let arriving =
            all.iter().filter(|(other, snapshot)| **other != shard && !snapshot.try_lock().is_some_and(|c| c.prepared));
        if arriving.count() >= TRANSFERS_MAX {
            return Err(busy("too many snapshots are being received".into()));
        }
        let claim = self.claim(shard, offer.bytes())?;
        let snapshot = self.begin(shard, offer, claim).map_err(Error::into_fault)?;
        let held = snapshot.held();
        all.insert(shard, Arc::new(Mutex::new(snapshot)));
        Ok(held)
    }

    /// Frees the space of the snapshots whose senders have gone.
    pub fn drop_abandoned(&self) {
        self.incoming.try_lock().iter_mut().for_each(|all| drop_idle(all, |_| ABANDONED));
    }

    fn claim(&self, shard: u16, bytes: u64) -> Result<Claim, Fault> {
        // Only the meta group can order the rebuilds that make room for the others.
        let claim = self.disk.ledger.claim(if shard == 0 { Draw::Cleanup } else { Draw::Copy }, bytes);
        self.disk.ledger.set_shortage(shard, claim.as_ref().err().copied());
        claim.map_err(|missing| {
            let [size, missing] = [bytes, missing].map(|bytes| bytes.div_ceil(1 << 20));
            // Not `Busy`, on which the sender would keep trying, and hold up its snapshots for other nodes.
            Fault::new(
                Code::Unavailable,
                format!("its disk lacks {missing} MiB for a snapshot of {size} MiB: free some space"),
            )
        })
    }

    fn begin(&self, shard: u16, offer: Offer, claim: Claim) -> Result<Incoming, Error> {
        let whole = moso_store::snapshot_dir(&self.data, shard, offer.to, offer.index);
        let part = whole.with_extension(format!("{}.part", offer.index));
        let io = |error| Error::io(format!("making {}", part.display()), error);
        // Also what an earlier leader left of a snapshot with another index.
        let _ = moso_store::remove_parts(&self.data, Some(shard));
        std::fs::create_dir_all(&part).map_err(io)?;
        let make = |(name, _): &(String, u64)| {
            let file = OpenOptions::new().create_new(true).read(true).write(true).open(part.join(name));
            file.map(|file| Part { file, held: 0 })
        };
        let files = offer.files.iter().map(make).collect::<std::io::Result<Vec<Part>>>().map_err(io)?;
        Ok(Incoming { offer, part, files, claim, touched: Instant::now(), prepared: false })
    }

    fn snapshot(&self, shard: u16, id: u128) -> Result<Arc<Mutex<Incoming>>, Fault> {
        let snapshot = self.incoming.lock().get(&shard).cloned();
        snapshot
            .filter(|snapshot| snapshot.lock().offer.id == id)
            .ok_or_else(|| busy("this node is not receiving that snapshot: restart the transfer".into()))
    }

    /// Appends a chunk to a file. It must start where the received bytes end.
    ///
    /// # Errors
    /// `Busy` if the snapshot must be offered again; `Invalid`, `Internal`.
    pub fn chunk(&self, shard: u16, head: ChunkHead, bytes: &[u8]) -> Result<(), Fault> {
        let snapshot = self.snapshot(shard, head.id)?;
        let mut snapshot = snapshot.lock();
        snapshot.touched = Instant::now();
        let most = snapshot.offer.files.get(head.file as usize).map(|(_, bytes)| *bytes);
        let Some((part, most)) = snapshot.files.get_mut(head.file as usize).zip(most) else {
            return Err(Fault::new(Code::Invalid, "received a chunk of a file that is not in the snapshot"));
        };
        if head.at != part.held {
            return Err(busy(format!("received a chunk at offset {}, but expected offset {}", head.at, part.held)));
        }
        if bytes.len() as u64 > most - part.held {
            return Err(Fault::new(Code::Invalid, "received more bytes than the file's announced size"));
        }
        part.file.write_all_at(bytes, head.at).map_err(|error| Error::io("writing a snapshot", error).into_fault())?;
        part.held += bytes.len() as u64;
        snapshot.claim.spend(bytes.len() as u64);
        Ok(())
    }

    /// Verifies a complete snapshot and passes it to the shard's reactor. Takes as long as reading all of it.
    ///
    /// # Errors
    /// `Busy` if the snapshot must be offered again; `Internal` if it differs from what was sent.
    pub fn done(&self, shard: u16, done: &Done) -> Result<(), Fault> {
        let shared = self.snapshot(shard, done.id)?;
        let mut snapshot = shared.lock();
        if snapshot.prepared {
            return Ok(());
        }
        snapshot.touched = Instant::now();
        match self.finish(shard, &mut snapshot, &done.checksums) {
            Ok(()) => {
                snapshot.prepared = true;
                snapshot.files.clear();
                metrics::counter!("moso_snapshots_received_total").increment(1);
                Ok(())
            }
            Err(error) => {
                let part = snapshot.part.clone();
                drop(snapshot);
                self.incoming.lock().remove(&shard);
                let _ = std::fs::remove_dir_all(part);
                metrics::counter!("moso_snapshots_refused_total").increment(1);
                Err(error.into_fault())
            }
        }
    }

    fn finish(&self, shard: u16, snapshot: &mut Incoming, checksums: &[u32]) -> Result<(), Error> {
        let damaged = |reason: String| Error::Damaged { shard, what: "snapshot", at: snapshot.offer.index, reason };
        for (at, part) in snapshot.files.iter().enumerate() {
            let (name, bytes) = &snapshot.offer.files[at];
            if part.held != *bytes {
                return Err(damaged(format!("{name} is incomplete: received {} of {bytes} bytes", part.held)));
            }
            let crc = checksum(&snapshot.part.join(name))?;
            if checksums.get(at) != Some(&crc) {
                return Err(damaged(format!("{name} has the wrong checksum")));
            }
            part.file.sync_all().map_err(|error| Error::io(format!("syncing snapshot file {name}"), error))?;
        }
        let whole = moso_store::snapshot_dir(&self.data, shard, snapshot.offer.to, snapshot.offer.index);
        // An earlier leader has sent the same state, which may be in use. If it is just being removed, the leader's
        // message is refused, and it sends the snapshot again.
        if whole.exists() {
            return std::fs::remove_dir_all(&snapshot.part).map_err(|error| Error::io("removing a snapshot", error));
        }
        // An open file would keep its space after the import has deleted it.
        snapshot.files.clear();
        BodyFiles::import(&snapshot.part, &snapshot.offer.files, shard, &self.shared)?;
        let opened = put_in_place(&snapshot.part, &whole).and_then(|()| self.open(shard, snapshot, &whole));
        if opened.is_err() {
            let _ = moso_store::folders::discard_state(&whole);
        }
        self.give(shard, opened?)
    }

    fn open(&self, shard: u16, snapshot: &Incoming, dir: &Path) -> Result<Prepared, Error> {
        let offer = &snapshot.offer;
        let store = StateStore::open(dir, shard, &self.shared)?;
        store.verify()?;
        let found = store.applied().map(|(applied, conf)| (applied.index, applied.term, conf));
        if found != Some((offer.index, offer.term, offer.conf_state())) {
            let reason = format!("it contains {found:?}, which does not match what the sender announced");
            return Err(Error::Damaged { shard, what: "snapshot", at: offer.index, reason });
        }
        let at = Position { index: offer.index, term: offer.term };
        open::load(shard, Arc::new(store), at)
    }

    /// Passes the snapshot to the reactor. Fails if the replica does not need it.
    fn give(&self, shard: u16, snapshot: Prepared) -> Result<(), Error> {
        let mailbox = &self.mailboxes[reactor_of(shard, self.mailboxes.len())];
        let (taken, answer) = oneshot::channel();
        mailbox.task(Task::Prepared { shard, snapshot, taken });
        match answer.blocking_recv() {
            Ok(true) => Ok(()),
            _ => Err(Error::Contract { shard, reason: "the replica does not need the snapshot".into() }),
        }
    }
}

fn drop_idle(all: &mut BTreeMap<u16, Arc<Mutex<Incoming>>>, limit: impl Fn(u16) -> Duration) {
    all.retain(|shard, snapshot| {
        let time = limit(*shard);
        let idle = snapshot.try_lock().filter(|snapshot| snapshot.touched.elapsed() >= time && !snapshot.prepared);
        idle.map(|snapshot| moso_store::remove_folder(&snapshot.part)).is_none()
    });
}

fn busy(reason: String) -> Fault {
    Fault { retry_after_ms: 1_000, ..Fault::new(Code::Busy, reason) }
}

/// Renames the folder once everything in it is on disk.
fn put_in_place(part: &Path, whole: &Path) -> Result<(), Error> {
    let put = || {
        File::open(part)?.sync_all()?;
        std::fs::rename(part, whole)?;
        match whole.parent() {
            Some(parent) => File::open(parent)?.sync_all(),
            None => Ok(()),
        }
    };
    put().map_err(|error| Error::io(format!("renaming a snapshot to {}", whole.display()), error))
}

pub fn checksum(path: &Path) -> Result<u32, Error> {
    let io = |error| Error::io(format!("reading {}", path.display()), error);
    let mut file = File::open(path).map_err(io)?;
    let mut buffer = vec![0; 1 << 20];
    let mut crc = 0;
    loop {
        match file.read(&mut buffer).map_err(io)? {
            0 => return Ok(crc),
            read => crc = crc32c::crc32c_append(crc, &buffer[..read]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{PEER, head, offer, receiver};
    use super::*;

    #[test]
    fn a_slow_transfer_keeps_what_it_has_sent() {
        let data = tempfile::tempdir().unwrap();
        let (receiver, files) = (receiver(data.path()), [("a", 4)]);
        let pause = |time| receiver.snapshot(1, 1).unwrap().lock().touched = Instant::now() - time;
        receiver.offer(1, PEER, offer(1, &files)).unwrap();
        receiver.chunk(1, head(1, 0, 0), b"abc").unwrap();
        pause(IDLE);
        receiver.offer(2, PEER, offer(2, &files)).unwrap();
        pause(DISPLACED);
        assert_eq!(receiver.offer(1, PEER, offer(1, &files)).unwrap(), [3]);
        pause(IDLE);
        assert_eq!(receiver.offer(1, PEER, offer(3, &files)).unwrap(), [0], "a later leader takes its place");
    }

    #[test]
    fn an_offer_does_not_wait_for_a_verification() {
        let data = tempfile::tempdir().unwrap();
        let (receiver, files) = (receiver(data.path()), [("a", 4)]);
        receiver.offer(1, PEER, offer(1, &files)).unwrap();
        let snapshot = receiver.snapshot(1, 1).unwrap();
        let _verifying = snapshot.lock();
        assert_eq!(receiver.offer(1, PEER, offer(1, &files)).unwrap_err().code, Code::Busy);
        receiver.offer(2, PEER, offer(2, &files)).unwrap();
    }
}
