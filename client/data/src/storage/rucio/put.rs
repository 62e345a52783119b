//! Writes a job's outputs to its site's storage, and registers them once they are checked there.

use super::{doors, failure, name_taken, parts, path_of, server};
use crate::error::{Error, IoContext as _, Result, blocking, refuse};
use crate::storage::sums::{Summer, Sums};
use crate::storage::{Attempt, Patience, Upload, webdav, xroot};
use aws_lc_rs::digest::{SHA256, digest};
use moso_rucio::{Attachment, Protocol, Replica, Rucio};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How long a stored file may wait for another job to register it, and how often that is looked at.
const REGISTRATION_WAIT: Duration = Duration::from_secs(30);
const REGISTRATION_POLL: Duration = Duration::from_secs(2);
/// For how long a worker relies on what it has learnt about a dataset's rule and a site's protocols.
const REMEMBERED: Duration = Duration::from_secs(300);
/// Maximum number of uploads of a file that arrives damaged.
const UPLOADS_MAX: u32 = 3;

/// Stores files, and registers them all in one step, so that none stems from another attempt than the others. If an
/// earlier attempt has done so, its files stay. Returns the sizes.
pub async fn put(uploads: &[&Upload], attempt: &Attempt, patience: &Patience) -> Result<Vec<u64>> {
    let Some(first) = uploads.first() else { return Ok(Vec::new()) };
    let server = server().await.map_err(|error| first.failed(error))?;
    let Some(rse) = server.settings().find("rse").or(attempt.site.as_deref()) else {
        let text = "the worker has no storage for outputs: set RUCIO_RSE, or give its queue a tag rse:NAME";
        return Err(first.failed(Error::Invalid(text.into())));
    };
    let lock = lock_of(first.file().to_string());
    let (_turn, mut files, mut new) = (lock.lock().await, Vec::new(), Vec::new());
    for upload in uploads {
        let patience = &patience.during(format!("cannot write {}", upload.file()));
        let mut file = Outgoing::new(server, rse, upload, attempt).await?;
        if !file.store_or_find(patience).await.map_err(|error| upload.failed(error))? {
            new.push(file.attachment()?);
        }
        files.push(file);
    }
    let patience = &patience.during(format!("cannot register {}", first.file()));
    let registered = patience.retry(|| async {
        register(server, &new).await?;
        let mut sizes = Vec::new();
        for file in &files {
            // Rucio ignores a duplicate, and another task may have taken the name meanwhile.
            sizes.push(file.registered().await?.or(file.sums.bytes).unwrap_or(0));
        }
        Ok(sizes)
    });
    registered.await.map_err(|error| error.during(format!("cannot register {}", first.file())))
}

/// A file on its way to a storage.
struct Outgoing<'a> {
    server: &'a Rucio,
    rse: &'a str,
    upload: &'a Upload,
    attempt: &'a Attempt,
    sums: Sums,
    /// This attempt has begun an upload, so what the storage has is its own.
    has_begun: Arc<AtomicBool>,
}

impl<'a> Outgoing<'a> {
    async fn new(server: &'a Rucio, rse: &'a str, upload: &'a Upload, attempt: &'a Attempt) -> Result<Self> {
        let sums = Sums::of(&upload.from, 0..u64::MAX, false).await?;
        let mut begun = attempt.begun.lock().unwrap_or_else(PoisonError::into_inner);
        let has_begun = begun.entry((upload.from.clone(), upload.file().to_string())).or_default().clone();
        Ok(Outgoing { server, rse, upload, attempt, sums, has_begun })
    }

    /// Stores the file. Returns `true` if it is in its dataset already.
    async fn store_or_find(&mut self, patience: &Patience) -> Result<bool> {
        let (mut uploads, mut found) = (1, None::<Instant>);
        loop {
            // A file that is stored but not registered is that of a job which is about to register it, or was left by
            // an attempt that was lost.
            let is_left = found.is_some_and(|found| found.elapsed() > REGISTRATION_WAIT);
            match self.try_once(is_left && self.attempt.number > 1, patience).await {
                Ok(Some(is_registered)) => return Ok(is_registered),
                Ok(None) if is_left => refuse!(
                    "{} already has a file with this name that is not registered in Rucio and was not written by \
                     this job: choose another name, or replace the file with `moso retry`",
                    self.rse
                ),
                Ok(None) => {
                    found.get_or_insert_with(Instant::now);
                    tokio::time::sleep(REGISTRATION_POLL).await;
                }
                Err(Error::Corrupt(_)) if uploads < UPLOADS_MAX => uploads += 1,
                Err(error) => patience.wait(error).await?,
            }
        }
    }

    /// `None`: another file is in the way.
    async fn try_once(&mut self, replace: bool, patience: &Patience) -> Result<Option<bool>> {
        let ((scope, dataset), name) = (parts(&self.upload.folder)?, &self.upload.name);
        let protocols = prepare(self.server, scope, dataset, self.rse).await?;
        if self.registered().await?.is_some() && self.server.is_stored(scope, name).await.map_err(failure)? {
            // After a restore, the dataset may be closed, and has the file then.
            if self.server.is_open(scope, dataset).await.map_err(failure)? {
                self.server.add(scope, dataset, name).await.map_err(failure)?;
            }
            return Ok(Some(true));
        }
        let mut outage = None;
        for protocol in usable(&protocols, self.rse)? {
            let address = self.server.place(self.rse, &protocol.scheme, scope, name).await.map_err(failure)?;
            match self.store(&address, replace || self.has_begun.load(Relaxed), patience).await {
                Err(error) if error.is_temporary() => drop(outage.get_or_insert(error)),
                stored => return stored.map(|is_stored| is_stored.then_some(false)),
            }
        }
        outage.map_or(Ok(None), Err)
    }

    /// Writes the file and checks it. Returns `false` if another file is there, unless that may be replaced.
    async fn store(&mut self, address: &str, replace: bool, patience: &Patience) -> Result<bool> {
        let (from, sums) = (&self.upload.from, self.sums);
        if let Some(to) = path_of(address) {
            let (from, to) = (from.to_owned(), to.to_owned());
            // The thread goes on if this future is dropped, and must then not publish the file.
            let (wanted, has_begun) = (Arc::new(()), self.has_begun.clone());
            let is_wanted = Arc::downgrade(&wanted);
            return blocking(move || {
                let is_stored = copy(&from, &sums, &to, replace, || is_wanted.strong_count() > 0)?;
                has_begun.fetch_or(is_stored, Relaxed);
                Ok(is_stored)
            })
            .await;
        }
        let Some(address) = webdav::address(address, &self.upload.name) else {
            if !replace && xroot::exists(address).await? {
                return Ok(false);
            }
            self.has_begun.store(true, Relaxed);
            let put = xroot::put(from, &sums, address, replace).await;
            self.has_begun.store(replace || !matches!(put, Ok(false)), Relaxed);
            return put;
        };
        let doors = doors().await?;
        if replace {
            doors.delete(&address, patience).await?;
        } else if doors.exists(&address, patience).await? {
            return Ok(false);
        }
        self.has_begun.store(true, Relaxed);
        if !doors.put(from, sums.bytes.unwrap_or(0), &address, patience).await? {
            self.has_begun.store(replace, Relaxed);
            return if replace {
                refuse!("cannot replace the existing file at this path: the server did not delete it")
            } else {
                Ok(false)
            };
        }
        let checked = patience.retry(|| doors.verify(&address, &sums, patience)).await;
        if let Err(Error::Corrupt(_)) = checked {
            doors.delete(&address, patience).await?;
        }
        checked.map(|()| true)
    }

    /// The GUID of the file, and the one that version 0.2 and its attempts gave it. They are the same in each attempt,
    /// also under another job's id after a restore, and so tell the job's own file from that of another.
    fn guids(&self) -> [String; 2] {
        let (Upload { folder, name, writer, .. }, Attempt { task, job, .. }) = (self.upload, self.attempt);
        let set = folder.to_string().replacen("rucio:", "", 1);
        [format!("{set}/{name} of task {task}, {writer}"), format!("{set}/{name} of job {job}")].map(|text| {
            digest(&SHA256, text.as_bytes()).as_ref()[..16].iter().map(|byte| format!("{byte:02x}")).collect()
        })
    }

    /// The size of this job's file in Rucio. Fails if the name belongs to another file.
    async fn registered(&self) -> Result<Option<u64>> {
        let (scope, name) = (parts(&self.upload.folder)?.0, &self.upload.name);
        let known = self.server.known(scope, std::slice::from_ref(name)).await.map_err(failure)?;
        let Some(known) = known.first() else { return Ok(None) };
        let guid = known.guid.as_deref().unwrap_or_default().replace('-', "").to_ascii_lowercase();
        // If the earlier attempt's file is lost, only the same content can take its place.
        let is_equal = Sums::parse(known.bytes, known.adler32.as_deref(), None) == self.sums;
        match self.guids().contains(&guid) {
            true if is_equal || self.server.is_stored(scope, name).await.map_err(failure)? => Ok(known.bytes),
            _ => Err(name_taken(scope, name)),
        }
    }

    fn attachment(&self) -> Result<Attachment> {
        let (scope, dataset) = parts(&self.upload.folder)?;
        let file = Replica {
            scope: scope.to_owned(),
            name: self.upload.name.clone(),
            bytes: self.sums.bytes.unwrap_or(0),
            adler32: format!("{:08x}", self.sums.adler32.unwrap_or(1)),
            meta: serde_json::json!({ "guid": self.guids()[0] }),
        };
        Ok(Attachment {
            scope: scope.to_owned(),
            name: dataset.to_owned(),
            rse: self.rse.to_owned(),
            files: vec![file],
        })
    }
}

/// Makes sure that a rule will keep what is written to a dataset at a site. Returns the site's protocols.
async fn prepare(server: &Rucio, scope: &str, dataset: &str, rse: &str) -> Result<Vec<Protocol>> {
    type Known = BTreeMap<String, (Instant, Vec<Protocol>)>;
    static KNOWN: tokio::sync::Mutex<Known> = tokio::sync::Mutex::const_new(BTreeMap::new());
    let (mut known, key) = (KNOWN.lock().await, format!("{rse} {scope}:{dataset}"));
    known.retain(|_, (since, _)| since.elapsed() < REMEMBERED);
    if let Some((_, protocols)) = known.get(&key) {
        return Ok(protocols.clone());
    }
    let protocols = server.protocols_for_writing(rse).await.map_err(failure)?;
    usable(&protocols, rse)?;
    let kept = server.keep(scope, dataset, rse).await;
    kept.map_err(|error| failure(error).during(format!("cannot create a Rucio rule to keep the outputs at {rse}")))?;
    known.insert(key, (Instant::now(), protocols.clone()));
    Ok(protocols)
}

/// The protocols that this machine can write with, those that need no other program first. A folder that it does not
/// see must not be created, or the file would lie on its own disk.
fn usable<'a>(protocols: &'a [Protocol], rse: &str) -> Result<Vec<&'a Protocol>> {
    let start =
        |protocol: &Protocol| format!("{}://{}", protocol.scheme, protocol.prefix.as_deref().unwrap_or_default());
    let is_usable = |protocol: &&Protocol| {
        let start = start(protocol);
        path_of(&start).is_some_and(Path::is_dir) || webdav::address(&start, "").is_some() || xroot::reaches(&start)
    };
    let mut usable: Vec<&Protocol> = protocols.iter().filter(is_usable).collect();
    usable.sort_by_key(|protocol| xroot::reaches(&start(protocol)));
    if usable.is_empty() {
        let text = format!(
            "this machine cannot write to {rse}: it supports only mounted directories, WebDAV and root:// (with \
             xrdcp), and the storage is only accessible through {}",
            protocols.iter().map(start).collect::<Vec<_>>().join(", ")
        );
        return Err(Error::Storage { text, is_temporary: false });
    }
    Ok(usable)
}

/// The lock by which the jobs of this process that write the same name take turns.
fn lock_of(name: String) -> Arc<tokio::sync::Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    locks.entry(name).or_default().clone()
}

/// Registers a job's files, in one call with all that other jobs of this worker have written meanwhile.
async fn register(server: &Rucio, files: &[Attachment]) -> Result<()> {
    static WRITTEN: Mutex<Vec<(Vec<Attachment>, oneshot::Sender<()>)>> = Mutex::new(Vec::new());
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    if files.is_empty() {
        return Ok(());
    }
    let written = || WRITTEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (done, registered) = oneshot::channel();
    written().push((files.to_vec(), done));
    let turn = TURN.lock().await;
    let mut batch = std::mem::take(&mut *written());
    batch.retain(|(_, done)| !done.is_closed());
    let all: Vec<Attachment> = batch.iter().flat_map(|(files, _)| files.clone()).collect();
    let is_done = !all.is_empty() && server.attach(&all).await.is_ok();
    // A job may have been stopped meanwhile, so sending may fail.
    batch.into_iter().filter(|_| is_done).for_each(|(_, done)| done.send(()).unwrap_or_default());
    drop(turn);
    match registered.await {
        Ok(()) => Ok(()),
        // After a failed batch each job tries alone, so that one refused file does not hold up the others.
        Err(_) => server.attach(files).await.map_err(failure),
    }
}

/// Copies a file to a storage that is a folder, where it gets its name once it has been read back.
fn copy(from: &Path, file: &Sums, to: &Path, replace: bool, is_wanted: impl Fn() -> bool) -> Result<bool> {
    if !replace && to.symlink_metadata().is_ok() {
        return Ok(false);
    }
    let (folder, failed) = (to.parent().unwrap_or(to), || format!("cannot copy to {}", to.display()));
    std::fs::create_dir_all(folder).context(failed)?;
    let partial = tempfile::Builder::new().prefix(".").suffix(".part").tempfile_in(folder).context(failed)?;
    let copy = || {
        std::fs::copy(from, partial.path())?;
        let (mut summer, mut written) = (Summer::new(false), File::open(partial.path())?);
        std::thread::scope(|scope| {
            let synced = scope.spawn(|| partial.as_file().sync_all());
            summer.read(&mut written, |_| Ok(()))?;
            synced.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map(|()| summer.sums())
        })
    };
    file.check(&copy().context(failed)?, &to.display().to_string())?;
    if !is_wanted() {
        return Ok(false);
    }
    match if replace { partial.persist(to) } else { partial.persist_noclobber(to) } {
        Err(failed) if failed.error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        kept => {
            kept.map_err(io::Error::from).and_then(|_| File::open(folder)?.sync_all()).context(failed).map(|()| true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_file_in_the_storage_stays_until_it_may_be_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let [from, stored] = ["from", "site/ab/file"].map(|name| folder.path().join(name));
        let store = |text: &str, replace| {
            std::fs::write(&from, text).unwrap();
            let copied = copy(&from, &Sums::parse(Some(3), None, None), &stored, replace, || true);
            (copied.ok(), std::fs::read_to_string(&stored).unwrap())
        };
        assert_eq!(
            [store("one", false), store("two", false)],
            [(Some(true), "one".into()), (Some(false), "one".into())]
        );
        assert_eq!([store("t", true), store("two", true)], [(None, "one".into()), (Some(true), "two".into())]);
        std::fs::write(&from, "old").unwrap();
        assert!(!copy(&from, &Sums::parse(Some(3), None, None), &stored, true, || false).unwrap());
        assert_eq!(std::fs::read_to_string(&stored).unwrap(), "two", "an abandoned copy replaces nothing");
    }
}
