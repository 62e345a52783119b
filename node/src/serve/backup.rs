//! Makes a snapshot of a shard's state for a backup, and streams it to the operator.
//!
//! Each shard is copied at a different index. A task is in one shard, so it is consistent with its jobs and counts, but
//! two tasks may be as far apart in time as the backup took. The meta group comes last: jobs refer to queues, shares
//! and users by numbers that are never reused, so the meta group then knows them all. If it came first, it could lack a
//! new queue, and give the queue's number to another one after the restore.
//!
//! An upload is in the shard that its name chooses, which may be copied before that of its task. So the operator's program
//! then reads the uploads that have changed since, and adds them to the copies.

use crate::coordination::router::Router;
use crate::local_shards::local::{QUERY_TIMEOUT, in_time};
use crate::local_shards::machine::{Figures, figures};
use crate::local_shards::snapshot::outgoing::{Content, Outgoing};
use crate::serve::api::caller::caller;
use crate::serve::identity::Guard;
use crate::serve::status::status;
use crate::shared_state::request::{self, ConfirmedState};
use moso_base::clock::Clock;
use moso_base::error::Error;
use moso_proto::Code;
use moso_proto::v1::{self, backup_part::Part, backups_server::Backups};
use moso_queue::Fault;
use moso_queue::records::rows;
use moso_shard::objects::Objects;
use moso_store::SharedRocks;
use moso_store::state::{Checkpoint, StateStore};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// Maximum snapshots that a node makes for backups at the same time. Each loads a shard's state a second time.
const BACKUPS_MAX: usize = 2;
/// Maximum bytes in a part.
const PART_BYTES: usize = 1 << 20;
/// Maximum numbers of uploads' descriptions and of their chunks in a reply. Either is at most about 2 MiB.
const DESCRIPTIONS_MAX: usize = 1_000;
const CHUNKS_MAX: usize = 8;
/// Maximum parts queued for the network, so that the disk is read while others are sent.
const PARTS_WAITING: usize = 2;
/// Clients that do not take a part within this time are disconnected.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);

type Parts = mpsc::Sender<Result<v1::BackupPart, Status>>;

/// Makes backups of the shards led here.
pub struct BackupSource {
    pub router: Arc<Router>,
    pub data: PathBuf,
    /// RocksDB's memory and threads.
    pub shared: Arc<SharedRocks>,
    pub clock: Clock,
    pub guard: Arc<Guard>,
    /// Maximum transfer rate of a snapshot, MiB/s.
    pub mib_per_s: u64,
}

#[derive(Clone)]
pub struct BackupsApi {
    source: Arc<BackupSource>,
    permits: Arc<Semaphore>,
}

/// Folder of a snapshot, deleted when dropped. After a crash, the next start deletes it.
struct Directory {
    dir: PathBuf,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Directory {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.dir)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot delete a snapshot; will retry at the next start");
        }
    }
}

impl BackupsApi {
    pub fn new(source: BackupSource) -> Self {
        BackupsApi { source: Arc::new(source), permits: Arc::new(Semaphore::new(BACKUPS_MAX)) }
    }

    /// Begins a snapshot, whose parts arrive at the receiver.
    async fn begin(&self, shard: u32) -> Result<mpsc::Receiver<Result<v1::BackupPart, Status>>, Fault> {
        let shard = self.source.led_here(shard)?;
        // Before each shard, because what moves later would be in neither its snapshot nor the meta group's.
        moso_migrate::check_complete(&*self.source.router).await?;
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| Fault {
            retry_after_ms: 2_000,
            ..Fault::new(
                Code::Busy,
                format!("this node is already creating {BACKUPS_MAX} backup snapshots, which is the limit"),
            )
        })?;
        let disk = self.source.router.node_state.health.disk();
        if let Some(why) = disk.refusal().filter(|_| disk.ledger.room(moso_store::disk::Draw::Cleanup) == 0) {
            return Err(Fault::new(Code::WrongState, why));
        }
        let store = self.source.confirmed(shard).await?;
        let dir =
            moso_store::outgoing_dir(&self.source.data).join(format!("backup-{shard}-{:016x}", rand::random::<u64>()));
        let directory = Directory { dir, _permit: permit };
        let (send, receive) = mpsc::channel(PARTS_WAITING);
        let source = self.source.clone();
        tokio::spawn(async move {
            let start = Instant::now();
            let run = source.run(shard, store, directory, &send);
            let result = tokio::select! {
                result = run => result,
                // Work in progress on another thread deletes the folder when it ends.
                () = send.closed() => Err(went_away()),
            };
            match result {
                Ok(bytes) => tracing::info!(shard, bytes, took = ?start.elapsed(), "sent a snapshot for a backup"),
                Err(fault) => {
                    tracing::warn!(shard, error = %fault.message, "cannot send a snapshot for a backup");
                    let fault = source.router.node_state.retry_if_damaged(shard, fault);
                    let status = status(fault, &source.router.node_state.meta.load());
                    let _ = tokio::time::timeout(TAKEN_WITHIN, send.send(Err(status))).await;
                }
            }
        });
        Ok(receive)
    }
}

#[moso_async_impl::async_impl]
impl Backups for BackupsApi {
    type BackupStream = ReceiverStream<Result<v1::BackupPart, Status>>;

    async fn backup(&self, request: Request<v1::BackupRequest>) -> Result<Response<Self::BackupStream>, Status> {
        let who = caller(&request)?;
        let shard = request.into_inner().shard;
        let guard = &self.source.guard;
        if !who.operator {
            guard.tried(&who, &format!("backup shard {shard}"));
        }
        let begun = match who.operator {
            true => {
                guard.did(&who.user, "backup", format!("shard {shard}"), "asked".to_owned());
                self.begin(shard).await
            }
            false => Err(guard.forbid(&who, "not an operator", "only operators may back up the cluster")),
        };
        match begun {
            Ok(parts) => Ok(Response::new(ReceiverStream::new(parts))),
            Err(fault) => Err(status(fault, &self.source.router.node_state.meta.load())),
        }
    }

    async fn read_uploads(&self, request: Request<v1::UploadRowsRequest>) -> Result<Response<v1::UploadRows>, Status> {
        let who = caller(&request)?;
        let rows = match who.operator {
            true => self.source.upload_rows(request.into_inner()).await,
            false => Err(self.source.guard.forbid(&who, "not an operator", "only operators may back up the cluster")),
        };
        rows.map(Response::new).map_err(|fault| status(fault, &self.source.router.node_state.meta.load()))
    }
}

impl BackupSource {
    async fn upload_rows(&self, request: v1::UploadRowsRequest) -> Result<v1::UploadRows, Fault> {
        let (shard, keys) = (self.led_here(request.shard)?, request.from.to_vec()..request.to.to_vec());
        let kinds = [(rows::all_blobs(), DESCRIPTIONS_MAX), (rows::all_chunks(), CHUNKS_MAX)];
        let Some((_, limit)) = kinds.into_iter().find(|(all, _)| all.start <= keys.start && keys.end <= all.end) else {
            return Err(Fault::new(
                Code::Invalid,
                "the keys must be those of uploads' descriptions or of their chunks",
            ));
        };
        let store = self.confirmed(shard).await?;
        let found = on_disk(move || store.first_keyed(keys, limit)).await?;
        let mut pace = Pace { start: Instant::now(), bytes: 0, bytes_per_s: self.mib_per_s.max(1) << 20 };
        pace.sent(found.iter().map(|(_, value)| value.len() as u64).sum()).await;
        Ok(v1::UploadRows {
            rows: found.into_iter().map(|(key, value)| v1::UploadRow { key: key.into(), value }).collect(),
        })
    }

    /// The shard's number, if this node leads it. Otherwise the fault names the leader.
    fn led_here(&self, shard: u32) -> Result<u16, Fault> {
        let node_state = &self.router.node_state;
        let missing = || Fault::new(Code::NotFound, format!("there is no shard {shard}"));
        let number = u16::try_from(shard).map_err(|_| missing())?;
        let leader = node_state.leader(number).ok_or_else(missing)?;
        match leader == node_state.node {
            true => Ok(number),
            false => Err(Fault { leader, ..Fault::not_leader(number) }),
        }
    }

    /// The shard's store, with everything that was acknowledged before: a quorum has confirmed that this node leads,
    /// and a reactor writes its state before it serves a read.
    async fn confirmed(&self, shard: u16) -> Result<Arc<StateStore>, Fault> {
        if shard > 0 {
            return crate::local_shards::query::on_reactor(&self.router.local, shard, |snapshot| {
                snapshot.store.clone()
            })
            .await;
        }
        let (send, answer) = oneshot::channel();
        let query = Box::new(move |snapshot: Option<ConfirmedState<'_, Objects>>| {
            let _ = send.send(snapshot.map(|ConfirmedState { machine, store, .. }| (machine.version(), store.clone())));
        });
        self.router.local.meta_request(request::Request::Query(query))?;
        match in_time(answer, QUERY_TIMEOUT, 0).await? {
            Some((0, _)) => Err(Fault::new(Code::Unavailable, "the cluster has not been created yet")),
            Some((_, store)) => Ok(store),
            None => Err(Fault::not_leader(0)),
        }
    }

    /// Makes the snapshot and sends it; returns the bytes of its files.
    async fn run(&self, shard: u16, store: Arc<StateStore>, directory: Directory, send: &Parts) -> Result<u64, Fault> {
        let (shared, time_ms) = (self.shared.clone(), self.clock.wall_ms());
        let source = Arc::downgrade(&store);
        let made = on_disk(move || {
            let mut outgoing = Outgoing::create(&store, &directory.dir, &shared)?;
            // Otherwise the replica could not be closed meanwhile.
            drop(store);
            // A checkpoint links files without reading them, so the backup's checksums would be those of damaged bytes.
            let figures = outgoing.prepare_backup().and_then(|state| figures(shard, state));
            Ok((directory, Arc::new(outgoing), figures))
        });
        let (_directory, outgoing, figures) = made.await.map_err(|fault| Fault {
            message: format!("on node {}, {}", self.router.node_state.node, fault.message),
            ..fault
        })?;
        let figures = figures.map_err(|error| self.unreadable(source.upgrade(), error))?;
        give(send, Part::Head(self.head(&outgoing.checkpoint, figures, time_ms))).await?;
        let mut pace = Pace { start: Instant::now(), bytes: 0, bytes_per_s: self.mib_per_s.max(1) << 20 };
        for (number, (name, bytes)) in outgoing.checkpoint.files.iter().enumerate() {
            let (outgoing, name) = (outgoing.clone(), name.clone());
            let file = on_disk(move || outgoing.open(&name)).await?;
            send_file(number as u32, Arc::new(file), *bytes, send, &mut pace).await?;
        }
        Ok(pace.bytes)
    }

    /// The fault for a snapshot that cannot be read. It shares its files with `source`.
    fn unreadable(&self, source: Option<Arc<StateStore>>, error: Error) -> Fault {
        if error.is_damaged_body() {
            return error.into_fault();
        }
        let (node, error) =
            (self.router.node_state.node, source.iter().fold(error, |error, source| source.noted(error)));
        Fault::new(Code::Internal, format!("on node {node}, {error}: see `moso doctor`"))
    }

    fn head(&self, checkpoint: &Checkpoint, figures: Figures, time_ms: u64) -> v1::BackupHead {
        let Figures { digest, live_jobs, tasks, ended_jobs, objects } = figures;
        let file = |(name, bytes): &(String, u64)| v1::BackupFile { name: name.clone(), bytes: *bytes };
        v1::BackupHead {
            cluster: self.router.node_state.setup().cluster.clone(),
            shards: self.router.node_state.shards.known().into(),
            index: checkpoint.applied.index,
            term: checkpoint.applied.term,
            digest,
            live_jobs,
            tasks,
            ended_jobs,
            objects,
            time_ms,
            files: checkpoint.files.iter().map(file).collect(),
        }
    }
}

/// Limits the rate of a stream.
struct Pace {
    start: Instant,
    bytes: u64,
    bytes_per_s: u64,
}

impl Pace {
    /// Waits until sending `bytes` bytes more does not exceed the rate.
    async fn sent(&mut self, bytes: u64) {
        self.bytes += bytes;
        metrics::counter!("moso_backup_bytes_sent_total").increment(bytes);
        let least = Duration::from_secs_f64(self.bytes as f64 / self.bytes_per_s as f64);
        tokio::time::sleep_until(self.start + least).await;
    }
}

async fn send_file(number: u32, file: Arc<Content>, bytes: u64, send: &Parts, pace: &mut Pace) -> Result<(), Fault> {
    let mut at = 0;
    while at < bytes {
        let length = (bytes - at).min(PART_BYTES as u64);
        let source = file.clone();
        let unreadable = || Error::Read { what: "a snapshot for a backup", reason: "check the disk".into() };
        let data = on_disk(move || source.read(at, length as usize).ok_or_else(unreadable)).await?;
        let crc32c = crc32c::crc32c(&data);
        give(send, Part::Chunk(v1::BackupChunk { file: number, at, data: data.into(), crc32c })).await?;
        at += length;
        pace.sent(length).await;
    }
    Ok(())
}

async fn give(send: &Parts, part: Part) -> Result<(), Fault> {
    let part = v1::BackupPart { part: Some(part) };
    match tokio::time::timeout(TAKEN_WITHIN, send.send(Ok(part))).await {
        Ok(sent) => sent.map_err(|_| went_away()),
        Err(_) => Err(Fault::new(
            Code::Timeout,
            format!("the client did not read the next chunk within {} s", TAKEN_WITHIN.as_secs()),
        )),
    }
}

fn went_away() -> Fault {
    Fault::new(Code::Timeout, "the client disconnected")
}

/// Runs work that waits for the disk.
async fn on_disk<T: Send + 'static>(f: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Fault> {
    let result = tokio::task::spawn_blocking(f).await;
    let result =
        result.map_err(|_| Fault::new(Code::Internal, "a backup thread exited unexpectedly: see the node's log"))?;
    result.map_err(Error::into_fault)
}
