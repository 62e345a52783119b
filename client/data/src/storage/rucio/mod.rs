//! Datasets in Rucio, which knows the sites that have a file.

mod fetch;
mod put;

pub(crate) use fetch::fetch;
pub(crate) use put::put;

use super::webdav::Doors;
use crate::error::{Error, Result, refuse};
use crate::location::{Input, Location};
use moso_proto::object::Queue;
use moso_rucio::{Arrival, FileName, Rucio, Settings, near};
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::sync::OnceCell;

/// Number of times that a job checks whether a dataset has arrived, at most ten minutes apart: for about 15 hours.
pub const ARRIVAL_CHECKS_MAX: u32 = 100;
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
    Ok(server().await?.sites_of_all(scope, name).await.map_err(failure)?.into_iter().map(count).collect())
}

/// Has Rucio copy a dataset to a site, within the default limit for a site.
///
/// # Errors
/// Until all files are there, an error that says how far the copy is.
pub async fn bring(dataset: &Location, site: &str) -> Result<()> {
    bring_within(dataset, site, &[]).await?.map_or(Ok(()), |stuck| Err(Error::Refused(stuck)))
}

/// Like [`bring`], within the limit that these queues set for the site. `Some`: why the last files will not come.
///
/// # Errors
/// While further files can come, an error that says how far the copy is.
pub async fn bring_within(dataset: &Location, site: &str, queues: &[(String, Queue)]) -> Result<Option<String>> {
    let ((scope, name), server) = (parts(dataset)?, server().await?);
    let files = server.files(scope, name).await.map_err(failure)?;
    let files: Vec<FileName> = files.into_iter().map(|file| (file.scope, file.name)).collect();
    let max = near::transfers_max(&crate::sites::of(queues, "*"), site);
    let arrivals = server.bring_files(&files, site, max).await.map_err(failure)?;
    let text = format!("{name}: {}", Arrival::summary(&arrivals, site, max));
    match arrivals.iter().all(Arrival::is_settled) {
        true => Ok(arrivals.iter().any(|arrival| *arrival != Arrival::There).then_some(text)),
        false => Err(Error::Refused(text)),
    }
}

/// The storages that have all files of a dataset, unless another storage has some of them.
pub(crate) async fn whole(dataset: &Location) -> Result<Option<Vec<String>>> {
    let (scope, name) = parts(dataset)?;
    Ok(near::whole(&server().await?.sites_of_all(scope, name).await.map_err(failure)?))
}

/// The storages that cannot be read or written at the moment.
pub(crate) async fn closed() -> Result<moso_rucio::Closed> {
    server().await?.closed().await.map_err(failure)
}

/// The storages that have each of these files. None for a file that is not in Rucio.
pub(crate) async fn storages(files: &[Input]) -> Result<Vec<Vec<String>>> {
    let name = |file: &Input| match file.is_in_rucio().then(|| file.path.parse()) {
        Some(Ok(Location::Rucio { scope, name })) => Some((scope, name)),
        _ => None,
    };
    let names: Vec<FileName> = files.iter().filter_map(name).collect();
    let mut found = server().await?.storages(&names).await.map_err(failure)?;
    Ok(files.iter().map(|file| name(file).and_then(|name| found.remove(&name)).unwrap_or_default()).collect())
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
    match error.is_invalid() {
        true => Error::Refused(error.to_string()),
        false => Error::storage(&error, error.is_temporary()),
    }
}

async fn server() -> Result<&'static Rucio> {
    static SERVER: OnceCell<Rucio> = OnceCell::const_new();
    SERVER.get_or_try_init(|| async { Rucio::new(Settings::of_environment()?) }).await.map_err(failure)
}

async fn doors() -> Result<&'static Doors> {
    static DOORS: OnceCell<Doors> = OnceCell::const_new();
    let make = || async {
        let server = server().await?;
        let certificate = Box::new(|| server.settings().storage_certificate());
        Ok(Doors {
            http: server.storage_client().map_err(failure)?,
            token: moso_rucio::credentials::bearer_token,
            certificate,
        })
    };
    DOORS.get_or_try_init(make).await
}

/// The files of a dataset.
pub(crate) async fn files(scope: &str, dataset: &str) -> Result<Vec<Input>> {
    let input = |file: moso_rucio::File| {
        Input::new(Location::Rucio { scope: file.scope, name: file.name }, file.bytes.unwrap_or(0))
    };
    Ok(server().await?.files(scope, dataset).await.map_err(failure)?.into_iter().map(input).collect())
}

/// Those of a dataset's files that no site has.
pub(crate) async fn lost(dataset: &Location, files: &[Input]) -> Result<Vec<usize>> {
    if sites(dataset).await?.iter().any(|site| site.files == site.of) {
        return Ok(Vec::new());
    }
    let (scope, name) = parts(dataset)?;
    let stored = server().await?.stored(scope, name).await.map_err(failure)?;
    let is_stored = |at: &usize| match files[*at].path.parse() {
        Ok(Location::Rucio { scope, name }) => stored.contains(&(scope, name)),
        _ => true,
    };
    Ok((0..files.len()).filter(|at| !is_stored(at)).collect())
}

/// The path of an address such as `file://localhost:0/data/x`.
fn path_of(address: &str) -> Option<&Path> {
    let rest = address.strip_prefix("file://")?;
    Some(Path::new(&rest[rest.find('/')?..]))
}

/// Creates a dataset for outputs, unless it exists.
pub(crate) async fn create(scope: &str, dataset: &str) -> Result<()> {
    server().await?.create(scope, dataset, false).await.map_err(failure)
}

/// Refuses names for outputs that the dataset's scope has already, because Rucio never gives a name twice. The dataset
/// of a new task must also be empty.
pub(crate) async fn check_unused(dataset: &Location, names: &[String], is_new: bool) -> Result<()> {
    let ((scope, set), server) = (parts(dataset)?, server().await?);
    if is_new
        && !server.known(scope, &[set.to_owned()]).await.map_err(failure)?.is_empty()
        && let Some(file) = files(scope, set).await?.first()
    {
        refuse!("{dataset} already contains files, such as {}: choose another dataset name", file.path);
    }
    let mut tried = BTreeSet::new();
    for batch in names.chunks(NAMES_MAX) {
        for name in batch.iter().filter(|name| has_untried(name, &mut tried)).collect::<Vec<_>>() {
            let forbidden =
                |error| failure(error).during(format!("Rucio does not allow the name {name:?} for an output"));
            server.check_name(scope, name).await.map_err(forbidden)?;
        }
        if let Some(taken) = server.known(scope, batch).await.map_err(failure)?.first() {
            return Err(name_taken(scope, &taken.name));
        }
    }
    Ok(())
}

/// Whether a name has anything that Rucio may forbid, and that no earlier name had: a first character, a later one, or
/// its length.
fn has_untried(name: &str, tried: &mut BTreeSet<(bool, u32)>) -> bool {
    let doubtful = name.char_indices().filter(|&(at, c)| !c.is_ascii_alphanumeric() && (at == 0 || !"._-".contains(c)));
    let signs = doubtful
        .map(|(at, c)| (at == 0, c as u32))
        .chain((name.len() > 200).then(|| (false, u32::MAX - name.len() as u32)));
    signs.filter(|sign| tried.insert(*sign)).count() > 0
}

fn name_taken(scope: &str, name: &str) -> Error {
    Error::Refused(format!(
        "Rucio already has a different file named {scope}:{name}, and names must be unique within a scope: \
         rename the outputs, for example by including the dataset name"
    ))
}
