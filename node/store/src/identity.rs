//! Identifies a data folder, and remembers those of the other nodes, so that no identity is ever used twice.

use super::folders::sync_folder;
use super::presence::Present;
use super::{folders, private};
use moso_base::error::{Error, FolderFault, Result};
use moso_proto::shards::FOUNDING_INCARNATION;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Mutex, PoisonError};

/// Version of the data folder's format. Later ones are refused.
pub const FOLDER_FORMAT: u32 = 5;
/// The format of moso 0.1 to 0.5, whose files have the same fields.
const FOLDER_FORMAT_MIN: u32 = 4;

pub const IDENTITY: &str = "IDENTITY";
/// The installer's permit to use an empty folder. It is removed when the folder gets its identity.
pub const FIRST_START: &str = "FIRST_START";
const SEEN: &str = "SEEN";
const REPLICAS: &str = "REPLICAS";
const KNOWN_SHARDS: &str = "KNOWN_SHARDS";
const LOCK: &str = "LOCK";
/// Marks a folder into which a backup is being restored.
const RESTORING: &str = "RESTORING";

/// Random id of a data folder. A node that lost its folder gets a new one, so it cannot be mistaken for the node that
/// made promises before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoreId(pub u128);

impl StoreId {
    /// The first 40 bits of a restored directory's id. The backup's checksum follows, and so reaches other nodes in the
    /// handshake, whose format is fixed.
    const RESTORED: u128 = 0xba_c0de_ba5e;

    pub fn restored_from(backup: u32) -> StoreId {
        StoreId(Self::RESTORED << 88 | u128::from(backup) << 56 | u128::from(rand::random::<u64>() >> 8))
    }

    /// Stands for any restored directory, until its node has connected.
    const ANY_RESTORED: StoreId = StoreId(Self::RESTORED << 88);

    fn is_restored(self) -> bool {
        self.0 >> 88 == Self::RESTORED
    }

    /// Whether both directories were restored, but from different backups.
    pub fn has_other_backup_than(self, other: StoreId) -> bool {
        self.is_restored() && other.is_restored() && self.0 >> 56 != other.0 >> 56
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for StoreId {
    type Err = String;
    fn from_str(text: &str) -> std::result::Result<Self, String> {
        match u128::from_str_radix(text, 16) {
            Ok(number) if text.len() == 32 => Ok(StoreId(number)),
            _ => Err(format!("{text:?} is not a store ID of 32 hexadecimal digits")),
        }
    }
}

impl TryFrom<String> for StoreId {
    type Error = String;
    fn try_from(text: String) -> std::result::Result<Self, String> {
        text.parse()
    }
}

impl From<StoreId> for String {
    fn from(id: StoreId) -> String {
        id.to_string()
    }
}

/// Owner of a data folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    pub format: u32,
    pub cluster: String,
    pub node: u32,
    /// Id of this folder.
    pub store: StoreId,
}

/// A data folder, locked by this process until it is dropped.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    identity: Identity,
    _lock: File,
}

impl DataFolder {
    /// Opens a node's data folder. An empty one is assigned to the node.
    ///
    /// # Errors
    /// `Folder` if it belongs to another node, or is missing, in use, incomplete, damaged or not writable; `NewerFormat`.
    pub fn open(path: &Path, cluster: &str, node: u32) -> Result<DataFolder> {
        DataFolder::check_exists(path)?;
        let lock = lock(path)?;
        let identity = match DataFolder::examine(path, cluster, node)? {
            Some(identity) => identity,
            None => assign(path, cluster, node, StoreId(rand::random()))?,
        };
        make_private(path)?;
        Ok(DataFolder { path: path.to_owned(), identity, _lock: lock })
    }

    /// A node never creates its folder: after a typo, or without its disk, it would start a second cluster.
    ///
    /// # Errors
    /// `Folder` if the path does not lead to a directory.
    pub fn check_exists(path: &Path) -> Result<()> {
        let reason = match fs::metadata(path) {
            Ok(found) if found.is_dir() => return Ok(()),
            Ok(_) => "is not a directory: correct `data`".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                "does not exist: mount its disk, or correct `data`. Only if this node is new, create the directory, owned by \
                 the node's account"
                    .to_owned()
            }
            Err(error) => format!("cannot be read: {error}"),
        };
        Err(refuse(path, reason))
    }

    /// Checks that a node could start on a folder, which may be in use. `None`: it is empty.
    ///
    /// # Errors
    /// `Folder` if it belongs to another node, or is missing, incomplete or damaged; `NewerFormat`.
    pub fn examine(path: &Path, cluster: &str, node: u32) -> Result<Option<Identity>> {
        DataFolder::check_exists(path)?;
        match read_sealed::<Identity>(path, IDENTITY)? {
            Some(identity) if identity.cluster == cluster && identity.node == node => {
                check_log(path).map(|()| Some(identity))
            }
            Some(identity) => {
                let owner = format!("node {} of cluster {:?}", identity.node, identity.cluster);
                Err(refuse(path, format!("belongs to {owner}, not to node {node} of cluster {cluster:?}")))
            }
            None => check_empty(path).map(|()| None),
        }
    }

    /// Reads the other small files without which a node cannot start.
    pub fn examine_records(path: &Path) -> Result<()> {
        read_sealed::<IncarnationsFile>(path, REPLICAS)?;
        read_sealed::<SeenFile>(path, SEEN)?;
        known_shards(path).map(drop)
    }

    /// The parts that stay as long as the node runs.
    pub fn lasting_parts(&self) -> Result<Vec<Present>> {
        let parts = [self.path.join(IDENTITY), folders::log_dir(&self.path), folders::shards_dir(&self.path)];
        parts.iter().map(|path| Present::open(path)).collect()
    }

    /// Reads the identity of a stopped node's folder, without changing anything. No node can start on the folder until
    /// the returned file is dropped.
    ///
    /// # Errors
    /// `Folder` if a node is running on it, or it is damaged or not a data folder; `NewerFormat`.
    pub fn look(path: &Path) -> Result<(Identity, Option<File>)> {
        let lock = match File::open(path.join(LOCK)) {
            Ok(file) => match file.try_lock() {
                Ok(()) => Some(file),
                Err(TryLockError::WouldBlock) => {
                    return Err(refuse(path, "a node is running on it: stop the node first".to_owned()));
                }
                Err(TryLockError::Error(error)) => return Err(refuse(path, format!("cannot be locked: {error}"))),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(refuse(path, format!("cannot be read: {error}"))),
        };
        let missing =
            || refuse(path, format!("contains no {IDENTITY}: it is not a node's data directory, or files are missing"));
        let identity = read_sealed::<Identity>(path, IDENTITY)?.ok_or_else(missing)?;
        read_sealed::<SeenFile>(path, SEEN)?;
        known_shards(path)?;
        Ok((identity, lock))
    }

    /// Creates a data folder whose content comes from `fill`. Until that is complete and on disk, no node can start on
    /// it.
    ///
    /// # Errors
    /// `Folder` if it is not empty, in use or not writable; `Io`; and the errors of `fill`.
    pub fn fill(
        path: &Path,
        cluster: &str,
        node: u32,
        store: StoreId,
        fill: impl FnOnce(&Path) -> Result<()>,
    ) -> Result<DataFolder> {
        make_folder(path).map_err(|error| refuse(path, format!("cannot be created: {error}")))?;
        let lock = lock(path)?;
        if let Some(Identity { cluster, node, .. }) = read_sealed::<Identity>(path, IDENTITY)? {
            let reason = format!("belongs to node {node} of cluster {cluster:?}: choose an empty or new directory");
            return Err(refuse(path, reason));
        }
        check_empty(path)?;
        let io = |error| Error::io(format!("writing {RESTORING} in {}", path.display()), error);
        File::create(path.join(RESTORING)).and_then(|file| file.sync_all()).map_err(io)?;
        sync_folder(path).map_err(io)?;
        make_private(path)?;
        fill(path)?;
        sync_folder(path).map_err(io)?;
        let identity = assign(path, cluster, node, store)?;
        // Once there is an identity, this file no longer matters.
        let _ = fs::remove_file(path.join(RESTORING));
        Ok(DataFolder { path: path.to_owned(), identity, _lock: lock })
    }

    /// Whether an earlier version of moso was the last to run on this folder.
    pub fn is_outdated(&self) -> bool {
        self.identity.format < FOLDER_FORMAT
    }

    /// Keeps earlier versions from opening the folder. Call this before changing its logs or states.
    pub fn upgrade(&mut self) -> Result<()> {
        if self.is_outdated() {
            self.identity = assign(&self.path, &self.identity.cluster, self.identity.node, self.identity.store)?;
        }
        Ok(())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The incarnations of this node's replicas. The incarnation of the bootstrap replicas counts as used.
    pub fn incarnations(&self) -> Result<Incarnations> {
        let stored = read_sealed::<IncarnationsFile>(&self.path, REPLICAS)?;
        let highest = stored.map_or(FOUNDING_INCARNATION, |file| file.highest);
        Ok(Incarnations { folder: self.path.clone(), highest: Mutex::new(highest) })
    }

    /// The ids of the other nodes' data folders.
    pub fn seen(&self) -> Result<Seen> {
        let stored = read_sealed::<SeenFile>(&self.path, SEEN)?;
        let stores = stored.map_or_else(BTreeMap::new, |file| file.stores);
        Ok(Seen { folder: self.path.clone(), stores: Mutex::new(stores) })
    }
}

/// The highest incarnation of any replica that this node has had. Incarnations rise with time in the whole cluster, so
/// a shard table with a lower one is outdated. Stored in a file.
#[derive(Debug)]
pub struct Incarnations {
    folder: PathBuf,
    highest: Mutex<u32>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IncarnationsFile {
    format: u32,
    highest: u32,
}

impl Incarnations {
    /// Whether this node never had a replica with this incarnation.
    pub fn is_unused(&self, incarnation: u32) -> bool {
        incarnation > *self.highest.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this node never had a replica with this incarnation. If so, records it.
    ///
    /// # Errors
    /// `Io` if that cannot be written. Then the replica must not be created.
    pub fn is_new(&self, incarnation: u32) -> Result<bool> {
        let mut highest = self.highest.lock().unwrap_or_else(PoisonError::into_inner);
        if incarnation <= *highest {
            return Ok(false);
        }
        write_sealed(&self.folder, REPLICAS, &IncarnationsFile { format: FOLDER_FORMAT, highest: incarnation })?;
        *highest = incarnation;
        Ok(true)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ShardsFile {
    format: u32,
    known: u16,
}

/// The number of shards that the node knows; 0: only the founding ones.
pub fn known_shards(folder: &Path) -> Result<u16> {
    Ok(read_sealed::<ShardsFile>(folder, KNOWN_SHARDS)?.map_or(0, |file| file.known))
}

pub fn store_known_shards(folder: &Path, known: u16) -> Result<()> {
    write_sealed(folder, KNOWN_SHARDS, &ShardsFile { format: FOLDER_FORMAT, known })
}

/// The id of each other node's data folder when it first connected. Stored in a file.
#[derive(Debug)]
pub struct Seen {
    folder: PathBuf,
    stores: Mutex<BTreeMap<u32, StoreId>>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SeenFile {
    format: u32,
    stores: BTreeMap<u32, StoreId>,
}

impl Seen {
    /// Has a restored folder refuse these nodes unless theirs were restored too. Their shards would be empty.
    pub fn expect_restored(folder: &Path, nodes: impl Iterator<Item = u32>) -> Result<()> {
        let stores = nodes.map(|node| (node, StoreId::ANY_RESTORED)).collect();
        write_sealed(folder, SEEN, &SeenFile { format: FOLDER_FORMAT, stores })
    }

    /// Checks that `node` still has the data folder with which it first connected. The first time, this writes to the
    /// disk, which takes a few milliseconds.
    ///
    /// # Errors
    /// `Folder` if the node has another folder, so its data was lost or exchanged; `Io` if a new id cannot be written.
    /// Refuse the node in both cases.
    pub fn meet(&self, node: u32, store: StoreId) -> Result<()> {
        let mut stores = self.stores.lock().unwrap_or_else(PoisonError::into_inner);
        match stores.get(&node) {
            Some(known) if *known == store => Ok(()),
            Some(&StoreId::ANY_RESTORED) if !store.is_restored() => {
                let reason = format!(
                    "node {node} was not restored from the cluster's backup: stop it, empty its data directory, and run \
                     `moso-node restore` there"
                );
                Err(refuse(&self.folder, reason))
            }
            Some(known) if *known != StoreId::ANY_RESTORED => {
                let reason = format!(
                    "node {node} has store ID {store}, but previously had {known}: it lost its data folder and must \
                     rejoin with a new node number"
                );
                Err(Error::Folder { path: self.folder.clone(), fault: FolderFault::PeerLostData, reason })
            }
            _ => {
                let mut file = SeenFile { format: FOLDER_FORMAT, stores: stores.clone() };
                file.stores.insert(node, store);
                write_sealed(&self.folder, SEEN, &file)?;
                *stores = file.stores;
                Ok(())
            }
        }
    }
}

fn refuse(path: &Path, reason: String) -> Error {
    Error::folder(path, reason)
}

/// Assigns an empty folder to a node.
fn assign(path: &Path, cluster: &str, node: u32, store: StoreId) -> Result<Identity> {
    let identity = Identity { format: FOLDER_FORMAT, cluster: cluster.to_owned(), node, store };
    write_sealed(path, IDENTITY, &identity)?;
    // Beside an identity, it permits nothing.
    let _ = fs::remove_file(path.join(FIRST_START));
    Ok(identity)
}

/// Closes a node's folder to other accounts. Its parts are closed too, because the folder itself may be a volume that
/// belongs to somebody else.
fn make_private(path: &Path) -> Result<()> {
    let parts = [folders::log_dir(path), folders::shards_dir(path), folders::sandboxes_dir(path)];
    for part in &parts {
        make_folder(part).map_err(|error| Error::io(format!("making {}", part.display()), error))?;
    }
    let closed = private::close(path);
    if let Ok(true) = closed {
        tracing::info!(folder = %path.display(), "other accounts had access to the data directory; access is now \
             restricted to its owner");
    }
    for part in &parts {
        if let (Err(error), Err(_)) = (private::close(part), &closed) {
            tracing::warn!(%error, folder = %part.display(), "other accounts may be able to read job data: run \
                 `chmod 700` on this directory");
        }
    }
    Ok(())
}

fn lock(path: &Path) -> Result<File> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path.join(LOCK));
    let file = file.map_err(|error| refuse(path, format!("is not writable: {error}")))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(refuse(path, "is in use by another process".to_owned())),
        Err(TryLockError::Error(error)) => Err(refuse(path, format!("cannot be locked: {error}"))),
    }
}

/// The states of a young node may be so far behind its log that nothing else would miss it.
fn check_log(path: &Path) -> Result<()> {
    let has_states = fs::read_dir(folders::shards_dir(path)).is_ok_and(|mut states| states.next().is_some());
    if has_states && !folders::log_dir(path).exists() {
        let reason = "has shard state but no log, so entries that this node acknowledged are lost: put the `log` \
             directory back, or add the node again with an empty directory and a new node number";
        return Err(refuse(path, reason.to_owned()));
    }
    Ok(())
}

/// Without an identity, a folder may only contain the node's configuration, the installer's permit, and what a crash
/// during its creation leaves.
fn check_empty(path: &Path) -> Result<()> {
    if path.join(RESTORING).exists() {
        let reason = "a restore into it was interrupted: delete everything in it and restore again";
        return Err(refuse(path, reason.to_owned()));
    }
    let unreadable = |error: io::Error| refuse(path, format!("cannot be read: {error}"));
    let making = format!("{IDENTITY}.new");
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let name = entry.map_err(unreadable)?.file_name();
        let name = name.to_string_lossy();
        if ![LOCK, FIRST_START, "lost+found", &making].contains(&&*name) && !name.ends_with(".toml") {
            let reason =
                format!("contains {name:?} but no {IDENTITY}: it is not a data directory, or files are missing");
            return Err(refuse(path, reason));
        }
    }
    Ok(())
}

/// A file's content with its checksum.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Sealed {
    crc32c: u32,
    content: serde_json::Value,
}

/// Reads a file with a checksum; `None` if it does not exist.
pub(super) fn read_sealed<T: DeserializeOwned>(folder: &Path, name: &str) -> Result<Option<T>> {
    let damaged = |reason: String| Error::Folder {
        path: folder.to_owned(),
        fault: FolderFault::Damaged,
        reason: format!(
            "{name} is damaged ({reason}), so this node's Raft votes and acknowledgements cannot be trusted: \
                 keep the directory, and add the node again with an empty directory and a new node number"
        ),
    };
    let bytes = match fs::read(folder.join(name)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(refuse(folder, format!("{name} cannot be read: {error}"))),
    };
    let sealed: Sealed = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    if crc32c::crc32c(sealed.content.to_string().as_bytes()) != sealed.crc32c {
        return Err(damaged("wrong checksum".to_owned()));
    }
    // The format comes first, because a newer one may have other fields.
    let format = sealed.content.get("format").and_then(serde_json::Value::as_u64);
    match format.and_then(|format| u32::try_from(format).ok()) {
        Some(format) if format > FOLDER_FORMAT => Err(Error::NewerFormat {
            what: format!("{name} in {}", folder.display()),
            found: format,
            known: FOLDER_FORMAT,
        }),
        Some(format) if format < FOLDER_FORMAT_MIN => Err(refuse(
            folder,
            format!(
                "{name} has format {format}, but this version reads only {FOLDER_FORMAT_MIN} to {FOLDER_FORMAT}: start the version that \
                 wrote it, or choose an empty directory"
            ),
        )),
        Some(_) => serde_json::from_value(sealed.content).map(Some).map_err(|error| damaged(error.to_string())),
        None => Err(damaged("no format".to_owned())),
    }
}

/// Replaces a file atomically and durably: writes a new one, syncs it, renames it, and syncs the folder.
pub(super) fn write_sealed(folder: &Path, name: &str, content: &impl Serialize) -> Result<()> {
    let content = serde_json::to_value(content).expect("numbers, strings and maps are JSON");
    let sealed = Sealed { crc32c: crc32c::crc32c(content.to_string().as_bytes()), content };
    let mut bytes = serde_json::to_vec_pretty(&sealed).expect("numbers, strings and maps are JSON");
    bytes.push(b'\n');
    let write = || -> io::Result<()> {
        let aside = folder.join(format!("{name}.new"));
        let mut file = File::create(&aside)?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        fs::rename(&aside, folder.join(name))?;
        sync_folder(folder)
    };
    write().map_err(|error| Error::io(format!("writing {} in {}", name, folder.display()), error))
}

/// Creates a private folder and its missing parents, so that a crash does not undo it.
pub fn make_folder(path: &Path) -> io::Result<()> {
    make_with(path, private::create)
}

fn make_with(path: &Path, create: fn(&Path) -> io::Result<()>) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Parents may hold what others need, such as the history.
    make_with(parent, |parent| fs::create_dir(parent))?;
    match create(path) {
        // Another process may have created it at the same time.
        Err(error) if !path.is_dir() => Err(error),
        _ => sync_folder(parent),
    }
}
