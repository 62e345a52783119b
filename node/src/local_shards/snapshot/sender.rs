//! The leader's side: creates a snapshot and sends it to a follower.

use super::outgoing::Outgoing;
use super::{CHUNK_BYTES, ChunkHead, Done, Offer, TRANSFERS_MAX};
use crate::local_shards::calls::SnapshotChunk;
use crate::local_shards::mailbox::{Mailbox, Task, reactor_of};
use crate::local_shards::state_writer::StateWrite;
use crate::model::rpc::{Call, decode_fault};
use crate::net::peer::{CallError, Peers};
use crate::shared_state::NodeState;
use bytes::Bytes;
use moso_base::error::Error;
use moso_proto::Code;
use moso_proto::shards::node_of;
use moso_shard::{ConfState, Position, TransferProgress};
use moso_store::SharedRocks;
use moso_store::state::StateStore;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// Timeout for the reply to an offer or a chunk.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time that the follower has after the last chunk to read every record and load the machine, plus a second for each
/// [`VERIFIED_BYTES_PER_S`].
const VERIFY_TIME: Duration = Duration::from_secs(900);
const VERIFIED_BYTES_PER_S: u64 = 1 << 20;
/// First pause before a snapshot is offered again. It is short, because the receiver may be busy with a small one.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The pause doubles up to this.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// A snapshot without progress for this long is given up. Raft requests another one if needed.
const STUCK: Duration = Duration::from_secs(60);

/// The same for a node without a connection, which must not keep the snapshots for other nodes waiting.
const DISCONNECTED: Duration = Duration::from_secs(10);

/// Sends snapshots to followers, a few at a time.
pub struct Sender {
    runtime: tokio::runtime::Handle,
    node_state: Arc<NodeState>,
    peers: Arc<Peers>,
    mailboxes: Vec<Arc<Mailbox>>,
    data: PathBuf,
    shared: Arc<SharedRocks>,
    permits: Arc<Semaphore>,
    bytes_per_s: u64,
}

impl Sender {
    /// Must be called within the runtime that will send the snapshots.
    pub fn new(
        node_state: Arc<NodeState>,
        peers: Arc<Peers>,
        mailboxes: Vec<Arc<Mailbox>>,
        data: PathBuf,
        shared: Arc<SharedRocks>,
        mib_per_s: u64,
    ) -> Self {
        Sender {
            runtime: tokio::runtime::Handle::current(),
            node_state,
            peers,
            mailboxes,
            data,
            shared,
            permits: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            bytes_per_s: mib_per_s.max(1) << 20,
        }
    }

    /// Starts sending a snapshot to a follower, which includes `write`. Reports the outcome to the shard's reactor.
    pub fn begin(self: &Arc<Self>, shard: u16, peer: u64, store: Arc<StateStore>, write: Option<StateWrite>) {
        let sender = self.clone();
        self.runtime.spawn(async move {
            let Ok(permit) = sender.permits.clone().acquire_owned().await else { return };
            let start = Instant::now();
            let _ = tokio::task::spawn_blocking(move || write.as_ref().map(StateWrite::attempt)).await;
            let dir = moso_store::outgoing_dir(&sender.data).join(format!("{shard}-{peer}"));
            let result = sender.run(shard, peer, store, &dir).await;
            let _ = tokio::task::spawn_blocking(move || std::fs::remove_dir_all(dir)).await;
            drop(permit);
            if let Some(slot) = sender.node_state.shard(shard) {
                slot.change.lock().failed_snapshot = result.as_ref().err().map(|error| (peer, error.to_string()));
            }
            let progress = match result {
                Ok((at, members, bytes)) => {
                    metrics::counter!("moso_snapshots_sent_total").increment(1);
                    tracing::info!(shard, peer, index = at.index, bytes, took = ?start.elapsed(), "copied");
                    TransferProgress::Received(at, members)
                }
                Err(error) => {
                    metrics::counter!("moso_snapshots_failed_total").increment(1);
                    tracing::warn!(shard, peer, %error, "cannot send a snapshot");
                    TransferProgress::Failed
                }
            };
            sender.tell(shard, peer, progress);
        });
    }

    fn tell(&self, shard: u16, peer: u64, progress: TransferProgress) {
        self.mailboxes[reactor_of(shard, self.mailboxes.len())].task(Task::Transfer { shard, peer, progress });
    }

    /// Returns the position, members and size in bytes of the snapshot that the follower received.
    async fn run(
        &self,
        shard: u16,
        peer: u64,
        store: Arc<StateStore>,
        dir: &Path,
    ) -> Result<(Position, ConfState, u64), Error> {
        if !self.peers.is_connected(node_of(peer)) {
            return Err(Error::Read { what: "a snapshot's receiver", reason: CallError::Unreachable.to_string() });
        }
        // The flush takes a while, and the log that follows the snapshot must be kept meanwhile.
        let applied = store.applied().map_or(0, |(applied, _)| applied.index);
        self.tell(shard, peer, TransferProgress::Created(applied));
        let (target, shared, source) = (dir.to_owned(), self.shared.clone(), Arc::downgrade(&store));
        let made = tokio::task::spawn_blocking(move || Outgoing::create(&store, &target, &shared));
        let outgoing = Arc::new(made.await.map_err(|_| gone("the snapshot's thread"))??);
        let checkpoint = &outgoing.checkpoint;
        if !has_member(&checkpoint.members, peer) {
            return Err(Error::Read {
                what: "a snapshot",
                reason: "it was taken before the receiving replica joined the shard".into(),
            });
        }
        self.tell(shard, peer, TransferProgress::Created(checkpoint.applied.index));
        let offer = Offer {
            id: rand::random(),
            to: peer,
            index: checkpoint.applied.index,
            term: checkpoint.applied.term,
            members: Offer::members(&checkpoint.members),
            auto_leave: checkpoint.members.auto_leave,
            files: checkpoint.files.iter().filter(|(name, bytes)| is_needed(name, *bytes)).cloned().collect(),
        };
        let mut transfer = Transfer { sender: self, shard, offer: &offer, outgoing: &outgoing, sent: 0 };
        let (mut best, mut since, mut pause) = (0, Instant::now(), PAUSE_MIN);
        loop {
            let error = match transfer.attempt().await {
                Ok(()) => break,
                Err(error) => error,
            };
            if transfer.sent > best {
                (best, since) = (transfer.sent, Instant::now());
            }
            if !is_passing(&error) && transfer.sent == offer.bytes() || error == CallError::TooLarge {
                // The files could not be read, or the receiver has refused their content, which may be damaged here too.
                let outgoing = outgoing.clone();
                let verify = move || outgoing.verify();
                if let (Ok(Err(damage)), Some(source)) = (tokio::task::spawn_blocking(verify).await, source.upgrade()) {
                    return Err(source.noted(damage));
                }
            }
            let patience = patience(self.peers.is_connected(node_of(peer)), transfer.sent, offer.bytes());
            if since.elapsed() > patience || !is_passing(&error) {
                return Err(Error::Read { what: "a snapshot's receiver", reason: reason(&error) });
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
        let at = Position { index: offer.index, term: offer.term };
        Ok((at, checkpoint.members.clone(), offer.bytes()))
    }
}

/// How long a transfer may go without sending more of its `bytes`. Giving up during the verification would only start
/// the same work again.
fn patience(is_connected: bool, sent: u64, bytes: u64) -> Duration {
    match is_connected {
        false => DISCONNECTED,
        true if sent < bytes => STUCK,
        true => verify_time(bytes),
    }
}

fn verify_time(bytes: u64) -> Duration {
    VERIFY_TIME + Duration::from_secs(bytes / VERIFIED_BYTES_PER_S)
}

/// RocksDB writes its options and an empty WAL again when it opens a state, and each file costs the receiver a sync.
fn is_needed(name: &str, bytes: u64) -> bool {
    !(name.starts_with("OPTIONS-") || name.ends_with(".log") && bytes == 0)
}

/// Raft ignores a snapshot whose members lack its receiver, but only after all of it was copied.
fn has_member(members: &ConfState, peer: u64) -> bool {
    [&members.voters, &members.learners, &members.voters_outgoing].iter().any(|peers| peers.contains(&peer))
}

fn gone(what: &'static str) -> Error {
    Error::Read { what, reason: "it has stopped".into() }
}

/// A refusal in the receiver's own words, which say what it lacks.
fn reason(error: &CallError) -> String {
    let CallError::Refused { body, .. } = error else { return error.to_string() };
    decode_fault(body).message
}

/// Whether a retry with the same snapshot may succeed.
fn is_passing(error: &CallError) -> bool {
    match error {
        CallError::Unreachable | CallError::Busy | CallError::Timeout => true,
        CallError::TooLarge => false,
        CallError::Refused { body, .. } => {
            matches!(decode_fault(body).code, Code::Busy | Code::NotLeader)
        }
    }
}

struct Transfer<'a> {
    sender: &'a Sender,
    shard: u16,
    offer: &'a Offer,
    outgoing: &'a Arc<Outgoing>,
    /// Bytes that the follower is known to have.
    sent: u64,
}

impl Transfer<'_> {
    /// Offers the snapshot and sends the parts that the follower does not have.
    async fn attempt(&mut self) -> Result<(), CallError> {
        let held = self.call(self.offer, CALL_TIMEOUT).await?;
        self.sent = held.iter().sum();
        let mut checksums = Vec::with_capacity(self.offer.files.len());
        for (file, (name, bytes)) in self.offer.files.iter().enumerate() {
            let from = held.get(file).copied().unwrap_or(0).min(*bytes);
            checksums.push(self.file(file as u32, name, from).await?);
        }
        let done = Done { id: self.offer.id, checksums };
        self.call(&done, verify_time(self.offer.bytes())).await?;
        Ok(())
    }

    /// Sends a file from an offset. Returns the checksum of the whole file.
    async fn file(&mut self, file: u32, name: &str, from: u64) -> Result<u32, CallError> {
        let (outgoing, name) = (Arc::clone(self.outgoing), name.to_owned());
        let open = tokio::task::spawn_blocking(move || outgoing.open(&name)).await;
        let Ok(Ok(source)) = open else { return Err(CallError::TooLarge) };
        let source = Arc::new(source);
        let bytes = self.offer.files[file as usize].1;
        let (mut at, mut crc) = (0, 0);
        while at < bytes {
            let length = (bytes - at).min(CHUNK_BYTES as u64) as usize;
            let source = source.clone();
            let read = tokio::task::spawn_blocking(move || source.read(at, length));
            let Ok(Some(chunk)) = read.await else { return Err(CallError::TooLarge) };
            crc = crc32c::crc32c_append(crc, &chunk);
            let end = at + length as u64;
            if end > from {
                self.chunk(
                    ChunkHead { id: self.offer.id, file, at: at.max(from) },
                    &chunk[(from.max(at) - at) as usize..],
                )
                .await?;
            }
            at = end;
        }
        Ok(crc)
    }

    async fn chunk(&mut self, head: ChunkHead, bytes: &[u8]) -> Result<(), CallError> {
        let start = Instant::now();
        self.call(&SnapshotChunk { head, bytes: Bytes::copy_from_slice(bytes) }, CALL_TIMEOUT).await?;
        self.sent += bytes.len() as u64;
        metrics::counter!("moso_snapshot_bytes_sent_total").increment(bytes.len() as u64);
        let least = Duration::from_secs_f64(bytes.len() as f64 / self.sender.bytes_per_s as f64);
        tokio::time::sleep_until(start + least).await;
        Ok(())
    }

    async fn call<C: Call>(&self, call: &C, timeout: Duration) -> Result<C::Reply, CallError> {
        let reply = self.sender.peers.call(node_of(self.offer.to), self.shard, C::KIND, call.encode(), timeout).await?;
        C::decode_reply(reply).map_err(|_| CallError::Unreachable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_logged_in_the_receivers_words() {
        let fault = moso_queue::Fault::new(Code::Busy, "the disk has 7 bytes free");
        let (status, body) = crate::model::rpc::encode_fault(&fault);
        assert_eq!(reason(&CallError::Refused { status, body }), "the disk has 7 bytes free");
        assert_eq!(reason(&CallError::TooLarge), "the message is too large");
    }

    #[test]
    fn a_verification_gets_time_for_its_size() {
        let bytes = 100 << 30;
        assert_eq!([patience(true, bytes - 1, bytes), patience(false, bytes, bytes)], [STUCK, DISCONNECTED]);
        assert!(patience(true, 1, 1) > STUCK && patience(true, bytes, bytes) > 100 * VERIFY_TIME);
    }

    #[test]
    fn learners_and_leaving_voters_are_members() {
        let members =
            ConfState { voters: vec![1], learners: vec![2], voters_outgoing: vec![3], ..ConfState::default() };
        assert_eq!([1, 2, 3, 4].map(|peer| has_member(&members, peer)), [true, true, true, false]);
    }
}
