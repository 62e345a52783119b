//! Data sets in Rucio, which knows the sites that have a file.

use super::Input;
use adler2::Adler32;
use anyhow::{Context, Result, bail};
use moso_rucio::{Attachment, Replica, Rucio, Settings};
use serde_json::Value;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{OnceCell, oneshot};

/// Begins the names of data sets and their files: `rucio:SCOPE:NAME`, for outputs with `/FILE` after it.
pub const RUCIO: &str = "rucio:";
/// How long Rucio keeps what it has copied for a task.
const KEPT: Duration = Duration::from_secs(30 * 86_400);

/// Scope and name of `rucio:SCOPE:NAME`.
pub fn split(name: &str) -> Result<(&str, &str)> {
    let parts = name.strip_prefix(RUCIO).and_then(|rest| rest.split_once(':'));
    parts
        .filter(|(scope, name)| !scope.is_empty() && !name.is_empty())
        .with_context(|| format!("{name}: expected rucio:SCOPE:NAME"))
}

async fn server() -> Result<&'static Rucio> {
    static SERVER: OnceCell<Rucio> = OnceCell::const_new();
    Ok(SERVER.get_or_try_init(async || Rucio::new(Settings::of_environment()?)).await?)
}

/// The files of a data set.
pub async fn files(name: &str) -> Result<Vec<Input>> {
    let (scope, set) = split(name)?;
    let files = server().await?.files(scope, set).await?;
    let input = |file: moso_rucio::File| Input {
        path: format!("{RUCIO}{}:{}", file.scope, file.name),
        bytes: file.bytes.unwrap_or(0),
    };
    Ok(files.into_iter().map(input).collect())
}

/// The sites that have a data set, with the number of its files that are there, and of all.
pub async fn sites(name: &str) -> Result<Vec<(String, u64, u64)>> {
    let (scope, set) = split(name)?;
    let count = |site: moso_rucio::Site| {
        let (here, all) = site.files();
        (site.rse, here, all)
    };
    Ok(server().await?.sites(scope, set).await?.into_iter().map(count).collect())
}

/// The path of an address such as `file://localhost:0/data/x`.
fn path_of(address: &str) -> Option<&Path> {
    let rest = address.strip_prefix("file://")?;
    Some(Path::new(&rest[rest.find('/')?..]))
}

/// Brings a file here, unless this machine sees it. Returns where it is.
pub async fn fetch(name: &str, to: &Path) -> Result<PathBuf> {
    let (scope, file) = split(name)?;
    let places = server().await?.addresses(scope, file).await?;
    if let Some(path) = places.iter().filter_map(|place| path_of(place)).find(|path| path.exists()) {
        return Ok(path.to_owned());
    }
    let web = places.iter().find_map(|place| web_of(place));
    let Some(address) = web else {
        bail!("{name} is nowhere that this machine can read: Rucio names {}", places.join(", "));
    };
    let mut content = server().await?.http().get(&address).send().await?.error_for_status()?;
    let mut file = tokio::fs::File::create(to).await?;
    while let Some(part) = content.chunk().await? {
        file.write_all(&part).await?;
    }
    file.flush().await?;
    Ok(to.to_owned())
}

/// The address for HTTP, which WebDAV doors speak.
fn web_of(place: &str) -> Option<String> {
    match place.split_once("://")? {
        ("https" | "davs", rest) => Some(format!("https://{rest}")),
        ("http" | "dav", rest) => Some(format!("http://{rest}")),
        _ => None,
    }
}

/// Creates a data set for outputs. Refuses one that has files, because Rucio never gives a name twice.
pub async fn create(name: &str) -> Result<()> {
    let (scope, set) = split(name)?;
    server().await?.create(scope, set, false).await?;
    match files(name).await?.first() {
        Some(file) => bail!("{name} has files already, such as {}: choose another name", file.path),
        None => Ok(()),
    }
}

/// Lets Rucio copy a data set to a site. Fails with the state of the copy until all files are there.
pub async fn bring(name: &str, site: &str) -> Result<()> {
    let (scope, set) = split(name)?;
    let server = server().await?;
    server.bring(scope, set, site, KEPT).await?;
    let rule = server.rules(scope, set).await?.into_iter().find(|rule| rule.rse_expression == site);
    let rule = rule.context("Rucio has no rule for the copy")?;
    if rule.state == "OK" {
        return Ok(());
    }
    let all = rule.files_there + rule.files_on_their_way + rule.files_stuck;
    let why = rule.error.map(|error| format!(": {error}")).unwrap_or_default();
    bail!("{} of {all} files of {set} are at {site}, {} are stuck{why}", rule.files_there, rule.files_stuck)
}

/// Closes a data set: it is complete.
pub async fn close(name: &str) -> Result<()> {
    let (scope, set) = split(name)?;
    server().await?.set_open(scope, set, false).await?;
    Ok(())
}

/// Copies a file to the storage of this worker's site, registers it and adds it to its data set. If an earlier attempt has done
/// so, its file stays.
pub async fn put(from: &Path, name: &str) -> Result<()> {
    let (set, file) = name.rsplit_once('/').context("an output needs a name")?;
    let (scope, set) = split(set)?;
    let server = server().await?;
    let rse = server.settings().get("rse")?;
    if !server.addresses(scope, file).await?.is_empty() {
        return Ok(server.add(scope, set, file).await?);
    }
    let place = server.place(rse, scope, file).await?;
    copy(from, &place).await.with_context(|| format!("cannot write {place}"))?;
    let (bytes, adler32) = sum(from)?;
    let [scope, name] = [scope, file].map(str::to_owned);
    let files = vec![Replica { scope: scope.clone(), name, bytes, adler32, meta: Value::Null }];
    register(server, Attachment { scope, name: set.to_owned(), rse: rse.to_owned(), files }).await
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
    // Those that are not told try alone. The job may have been stopped meanwhile.
    batch.into_iter().filter(|_| is_done).for_each(|(_, done)| done.send(()).unwrap_or_default());
    drop(turn);
    match registered.await {
        Ok(()) => Ok(()),
        // One that is refused does not hold up the others.
        Err(_) => Ok(server.attach(&[file]).await?),
    }
}

async fn copy(from: &Path, place: &str) -> Result<()> {
    if let Some(path) = path_of(place) {
        let folder = path.parent().context("the path has no folder")?;
        tokio::fs::create_dir_all(folder).await?;
        let half = folder.join(format!(".{:016x}.part", rand::random::<u64>()));
        tokio::fs::copy(from, &half).await?;
        tokio::fs::File::open(&half).await?.sync_all().await?;
        return Ok(tokio::fs::rename(&half, path).await?);
    }
    let address = web_of(place).with_context(|| "moso writes to folders and WebDAV doors only")?;
    let file = tokio::fs::File::open(from).await?;
    server().await?.http().put(address).body(file).send().await?.error_for_status()?;
    Ok(())
}

/// Size and checksum, as Rucio writes them.
fn sum(path: &Path) -> Result<(u64, String)> {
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
    fn names_and_addresses_are_read() {
        assert_eq!(split("rucio:user.me:run7").unwrap(), ("user.me", "run7"));
        assert!(split("rucio:run7").is_err() && split("rucio::x").is_err());
        assert_eq!(path_of("file://localhost:0/data/x"), Some(Path::new("/data/x")));
        assert_eq!(path_of("root://x//y"), None);
        assert_eq!(web_of("davs://x:443/y").unwrap(), "https://x:443/y");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "Wikipedia").unwrap();
        assert_eq!(sum(file.path()).unwrap(), (9, "11e60398".to_owned()));
    }
}
