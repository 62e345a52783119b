//! Datasets in Rucio, which knows the sites that have a file.

use super::webdav;
use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::location::{Input, Location};
use adler2::Adler32;
use moso_rucio::{Attachment, Replica, Rucio, Settings};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OnceCell, oneshot};

/// How long Rucio keeps what it has copied for a task.
const KEPT: Duration = Duration::from_secs(30 * 86_400);
/// How long a stored file may stay unregistered before another job replaces it, and how often that job looks.
const REGISTRATION_WAIT: Duration = Duration::from_secs(30);
const REGISTRATION_POLL: Duration = Duration::from_secs(2);
/// Maximum number of names in one question to Rucio, as its own client asks.
const NAMES_MAX: usize = 1_000;

/// How much of a dataset a site has.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct SiteFiles {
    /// The name of the site's storage.
    pub site: String,
    /// Number of files that are there.
    pub files: u64,
    /// Number of files in the dataset.
    pub of: u64,
}

/// The sites that have files of a dataset.
///
/// # Errors
/// If the location is not a dataset, or Rucio fails.
pub async fn sites(dataset: &Location) -> Result<Vec<SiteFiles>> {
    let (scope, name) = parts(dataset)?;
    let count = |site: moso_rucio::Site| {
        let (files, of) = site.files();
        SiteFiles { site: site.rse, files, of }
    };
    Ok(server().await?.sites(scope, name).await.map_err(failure)?.into_iter().map(count).collect())
}

/// Has Rucio copy a dataset to a site.
///
/// # Errors
/// Until all files are there, an error that says how far the copy is.
pub async fn bring(dataset: &Location, site: &str) -> Result<()> {
    let ((scope, name), server) = (parts(dataset)?, server().await?);
    server.bring(scope, name, site, KEPT).await.map_err(failure)?;
    let rules = server.rules(scope, name).await.map_err(failure)?;
    let Some(rule) = rules.into_iter().find(|rule| rule.rse_expression == site) else {
        refuse!("Rucio has no rule for the copy of {name} to {site}");
    };
    if rule.state == "OK" {
        return Ok(());
    }
    let all = rule.files_there + rule.files_on_their_way + rule.files_stuck;
    let why = rule.error.map(|error| format!(": {error}")).unwrap_or_default();
    refuse!("{} of {all} files of {name} are at {site}, {} are stuck{why}", rule.files_there, rule.files_stuck)
}

/// Closes a dataset, which says that it is complete.
///
/// # Errors
/// If the location is not a dataset, or Rucio fails.
pub async fn close(dataset: &Location) -> Result<()> {
    let (scope, name) = parts(dataset)?;
    server().await?.set_open(scope, name, false).await.map(drop).map_err(failure)
}

fn parts(dataset: &Location) -> Result<(&str, &str)> {
    match dataset {
        Location::Rucio { scope, name } => Ok((scope, name)),
        other => refuse!("{other}: expected rucio:SCOPE:NAME"),
    }
}

fn failure(error: moso_rucio::Error) -> Error {
    Error::storage(&error, error.is_temporary())
}

async fn server() -> Result<&'static Rucio> {
    static SERVER: OnceCell<Rucio> = OnceCell::const_new();
    SERVER.get_or_try_init(|| async { Rucio::new(Settings::of_environment()?) }).await.map_err(failure)
}

/// The files of a dataset.
pub(crate) async fn files(scope: &str, dataset: &str) -> Result<Vec<Input>> {
    let input = |file: moso_rucio::File| {
        Input::new(Location::Rucio { scope: file.scope, name: file.name }, file.bytes.unwrap_or(0))
    };
    Ok(server().await?.files(scope, dataset).await.map_err(failure)?.into_iter().map(input).collect())
}

/// The path of an address such as `file://localhost:0/data/x`.
fn path_of(address: &str) -> Option<&Path> {
    let rest = address.strip_prefix("file://")?;
    Some(Path::new(&rest[rest.find('/')?..]))
}

/// Copies a file to `to`, unless this machine sees it. Returns the path at which it can be read.
pub(crate) async fn fetch(scope: &str, name: &str, to: &Path) -> Result<PathBuf> {
    let server = server().await?;
    let replicas = server.addresses(scope, name).await.map_err(failure)?;
    if let Some(path) = replicas.iter().filter_map(|replica| path_of(replica)).find(|path| path.exists()) {
        return Ok(path.to_owned());
    }
    let Some(address) = replicas.iter().find_map(|replica| webdav::address(replica, name)) else {
        refuse!("the file is nowhere that this machine can read: Rucio names {}", replicas.join(", "));
    };
    let file = server.known(scope, &[name.to_owned()]).await.map_err(failure)?.pop().unwrap_or_default();
    webdav::fetch(server.http(), &address, to, file.bytes, file.adler32.as_deref()).await.map(|()| to.to_owned())
}

/// Creates a dataset for outputs, unless it exists.
pub(crate) async fn create(scope: &str, dataset: &str) -> Result<()> {
    server().await?.create(scope, dataset, false).await.map_err(failure)
}

/// Refuses names for outputs that the dataset's scope has already, because Rucio never gives a name twice. The dataset
/// of a new task must also be empty.
pub(crate) async fn check_unused(
    dataset: &Location,
    mut names: impl Iterator<Item = String>,
    is_new: bool,
) -> Result<()> {
    let ((scope, set), server) = (parts(dataset)?, server().await?);
    if is_new
        && !server.known(scope, &[set.to_owned()]).await.map_err(failure)?.is_empty()
        && let Some(file) = files(scope, set).await?.first()
    {
        refuse!("{dataset} has files already, such as {}: choose another name", file.path);
    }
    loop {
        let batch: Vec<String> = names.by_ref().take(NAMES_MAX).collect();
        if batch.is_empty() {
            return Ok(());
        }
        if let Some(taken) = server.known(scope, &batch).await.map_err(failure)?.first() {
            return Err(name_taken(scope, &taken.name));
        }
    }
}

fn name_taken(scope: &str, name: &str) -> Error {
    Error::Refused(format!(
        "Rucio has another file named {scope}:{name}, and names are unique in a scope: choose other names for the \
         outputs, such as with the dataset's name in them"
    ))
}

/// Copies a file to the storage of this worker's site, registers it, and adds it to its dataset. If an earlier attempt
/// of the job has done so, that file stays.
pub(crate) async fn put(from: &Path, scope: &str, dataset: &str, name: &str, job: u64) -> Result<()> {
    let server = server().await?;
    let rse = server.settings().get("rse").map_err(failure)?;
    let path = from.to_owned();
    let (bytes, adler32) = blocking(move || sum(&path).context(|| format!("cannot read {}", path.display()))).await?;
    let guid = guid(scope, dataset, name, job);
    let meta = serde_json::json!({ "guid": guid });
    let file = Replica { scope: scope.to_owned(), name: name.to_owned(), bytes, adler32, meta };
    let lock = lock_of(format!("{scope}:{name}"));
    let (_turn, started) = (lock.lock().await, Instant::now());
    loop {
        if is_registered(server, &file, &guid).await? {
            return server.add(scope, dataset, name).await.map_err(failure);
        }
        // A file that is stored but not registered is either that of a job which is about to register it, or was left
        // by an attempt that was lost.
        let address = server.place(rse, scope, name).await.map_err(failure)?;
        let stored = store(server, from, &file, &address, started.elapsed() > REGISTRATION_WAIT).await;
        match stored.map_err(|error| error.during(format!("cannot write {address}")))? {
            true => break,
            false => tokio::time::sleep(REGISTRATION_POLL).await,
        }
    }
    let files = vec![file.clone()];
    register(server, Attachment { scope: scope.to_owned(), name: dataset.to_owned(), rse: rse.to_owned(), files })
        .await?;
    // Rucio ignores a duplicate, and another task may have taken the name meanwhile.
    is_registered(server, &file, &guid).await.map(drop)
}

/// The lock by which the jobs of this process that write the same name take turns.
fn lock_of(name: String) -> Arc<tokio::sync::Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    locks.entry(name).or_default().clone()
}

/// The GUID of a job's output. It is the same in each attempt, and so tells the job's own file from that of another.
fn guid(scope: &str, dataset: &str, name: &str, job: u64) -> String {
    let sum = digest(&SHA256, format!("{scope}:{dataset}/{name} of job {job}").as_bytes());
    sum.as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether Rucio has this job's file, or one with the same content. Fails if the name belongs to another file.
async fn is_registered(server: &Rucio, file: &Replica, guid: &str) -> Result<bool> {
    let known = server.known(&file.scope, std::slice::from_ref(&file.name)).await.map_err(failure)?;
    let Some(known) = known.first() else { return Ok(false) };
    let is_own = known.guid.as_ref().is_some_and(|known| known.replace('-', "").eq_ignore_ascii_case(guid));
    let is_equal = known.bytes == Some(file.bytes) && known.adler32.as_ref() == Some(&file.adler32);
    if !is_own && !is_equal {
        return Err(name_taken(&file.scope, &file.name));
    }
    Ok(!server.addresses(&file.scope, &file.name).await.map_err(failure)?.is_empty())
}

/// Registers a file, in one call with all that other jobs of this worker have written meanwhile.
async fn register(server: &Rucio, file: Attachment) -> Result<()> {
    static WRITTEN: Mutex<Vec<(Attachment, oneshot::Sender<()>)>> = Mutex::new(Vec::new());
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let written = || WRITTEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (done, registered) = oneshot::channel();
    written().push((file.clone(), done));
    let turn = TURN.lock().await;
    let mut batch = std::mem::take(&mut *written());
    batch.retain(|(_, done)| !done.is_closed());
    let files: Vec<Attachment> = batch.iter().map(|(file, _)| file.clone()).collect();
    let is_done = !files.is_empty() && server.attach(&files).await.is_ok();
    // A job may have been stopped meanwhile, so sending may fail.
    batch.into_iter().filter(|_| is_done).for_each(|(_, done)| done.send(()).unwrap_or_default());
    drop(turn);
    match registered.await {
        Ok(()) => Ok(()),
        // After a failed batch each job tries alone, so that one refused file does not hold up the others.
        Err(_) => server.attach(&[file]).await.map_err(failure),
    }
}

/// Writes a file to a site's storage. Returns `false` if another file is there, unless that may be replaced.
async fn store(server: &Rucio, from: &Path, file: &Replica, address: &str, replace: bool) -> Result<bool> {
    if let Some(to) = path_of(address) {
        let (from, to) = (from.to_owned(), to.to_owned());
        return blocking(move || copy(&from, &to, replace).context(|| "the storage's folder cannot be written")).await;
    }
    let Some(address) = webdav::address(address, &file.name) else {
        refuse!("moso writes to folders and WebDAV servers only")
    };
    match replace {
        true => webdav::delete(server.http(), &address).await,
        false if webdav::exists(server.http(), &address).await? => return Ok(false),
        false => {}
    }
    match webdav::put(server.http_without_redirects(), from, file.bytes, &address).await? {
        false if replace => refuse!("the server has another file there, and does not delete it"),
        false => Ok(false),
        true => webdav::verify(server.http(), &address, file.bytes, &file.adler32).await.map(|()| true),
    }
}

fn copy(from: &Path, to: &Path, replace: bool) -> io::Result<bool> {
    if !replace && to.exists() {
        return Ok(sum(to)? == sum(from)?);
    }
    let folder = to.parent().unwrap_or(to);
    std::fs::create_dir_all(folder)?;
    let partial = tempfile::Builder::new().prefix(".").suffix(".part").tempfile_in(folder)?;
    std::fs::copy(from, &partial)?;
    partial.as_file().sync_all()?;
    match if replace { partial.persist(to) } else { partial.persist_noclobber(to) } {
        Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        kept => Ok(kept.map(|_| true)?),
    }
}

/// A file's size and checksum, as Rucio writes them.
fn sum(path: &Path) -> io::Result<(u64, String)> {
    let (mut file, mut sum, mut bytes) = (std::fs::File::open(path)?, Adler32::new(), 0);
    let mut part = vec![0; 1 << 20];
    loop {
        match file.read(&mut part)? {
            0 => return Ok((bytes, format!("{:08x}", sum.checksum()))),
            read => {
                sum.write_slice(&part[..read]);
                bytes += read as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_checksums_are_as_rucio_writes_them() {
        assert_eq!(path_of("file://localhost:0/data/x"), Some(Path::new("/data/x")));
        assert_eq!(path_of("root://x//y"), None);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Wikipedia").unwrap();
        assert_eq!(sum(file.path()).unwrap(), (9, "11e60398".to_owned()));
    }

    #[test]
    fn another_file_in_the_storage_stays_until_it_may_be_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [first, second, stored] = ["first", "second", "site/ab/file"].map(|name| folder.path().join(name));
        std::fs::write(&first, "one").unwrap();
        std::fs::write(&second, "two").unwrap();
        let store = |from, replace| (copy(from, &stored, replace).unwrap(), std::fs::read_to_string(&stored).unwrap());
        assert_eq!([store(&first, false), store(&first, false)], [(true, "one".into()), (true, "one".into())]);
        assert_eq!([store(&second, false), store(&second, true)], [(false, "one".into()), (true, "two".into())]);
    }
}
