//! Reads a file of Rucio from the nearest copy that is whole.

use super::{doors, failure, path_of, server};
use crate::error::{Error, Result, refuse};
use crate::storage::download::Download;
use crate::storage::sums::Sums;
use crate::storage::{Patience, webdav, xroot};
use moso_rucio::{Replicas, Rucio};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const SCHEMES: [&str; 7] = ["file", "davs", "https", "dav", "http", "root", "roots"];
/// For how long a server that was away is asked last, so that not every file waits for it.
const AVOIDED: Duration = Duration::from_secs(300);

/// Copies a file to `to`, unless this machine sees it. Returns the path at which it can be read.
pub async fn fetch(scope: &str, name: &str, to: &Path, site: Option<&str>, patience: &Patience) -> Result<PathBuf> {
    let server = server().await?;
    let site = server.settings().find("rse").or(site);
    let mut fetch =
        Fetch { server, scope, name, to, site, patience, copy: Download::new(Some(to)), refused: BTreeMap::new() };
    loop {
        let before = fetch.copy.bytes();
        match fetch.try_each().await {
            Ok(path) => return Ok(path),
            Err(error) => {
                if fetch.copy.bytes() > before {
                    patience.goes_on();
                }
                patience.wait(error).await?;
            }
        }
    }
}

struct Fetch<'a> {
    server: &'a Rucio,
    scope: &'a str,
    name: &'a str,
    to: &'a Path,
    site: Option<&'a str>,
    patience: &'a Patience,
    /// All copies have the same bytes, so one can continue another.
    copy: Download,
    /// Why addresses are of no use.
    refused: BTreeMap<String, String>,
}

impl Fetch<'_> {
    async fn try_each(&mut self) -> Result<PathBuf> {
        let replicas = self.server.readable(self.scope, self.name, &SCHEMES).await.map_err(failure)?;
        let file = Sums::parse(replicas.bytes, replicas.adler32.as_deref(), replicas.md5.as_deref());
        let mut outage = None;
        for address in in_order(&replicas, self.site) {
            if self.refused.contains_key(address) {
                continue;
            }
            match self.read(address, &file).await {
                Ok(path) => return Ok(path),
                Err(error @ Error::Io { .. }) if path_of(address).is_none() => return Err(error),
                Err(error) if error.is_temporary() => {
                    away().insert(host(address).to_owned(), Instant::now());
                    outage.get_or_insert(error);
                }
                Err(error) => {
                    tracing::warn!("cannot use a copy of {}:{}: {error}", self.scope, self.name);
                    self.refused.insert(address.to_owned(), error.to_string());
                }
            }
        }
        match outage {
            Some(error) => Err(error),
            None => Err(self.why_none(&replicas).await?),
        }
    }

    async fn read(&mut self, address: &str, file: &Sums) -> Result<PathBuf> {
        let shown = address.split('?').next().unwrap_or_default();
        let Some(address) = webdav::address(address, self.name) else {
            if path_of(address).is_none() {
                self.copy.restart();
                xroot::fetch(address, self.to).await?;
            }
            let path = path_of(address).unwrap_or(self.to);
            return file.check(&Sums::of(path, 0..u64::MAX, file.needs_md5()).await?, shown).map(|()| path.into());
        };
        loop {
            doors().await?.fetch(&address, file, &mut self.copy, self.patience).await?;
            let Err(error) = file.check(&self.copy.sums(), shown) else { return Ok(self.to.into()) };
            // The damage may stem from the copy with which the download began.
            let is_to_blame = !self.copy.is_resumed;
            self.copy.restart();
            if is_to_blame {
                return Err(error);
            }
        }
    }

    /// Why no copy could be read, although no server was away.
    async fn why_none(&self, readable: &Replicas) -> Result<Error> {
        let all = self.server.all_replicas(self.scope, self.name).await.map_err(failure)?;
        let is_offered = |rse: &String| readable.addresses.values().any(|address| address.rse == *rse);
        let has_scheme = |rse: &String| {
            let mut own = all.addresses.iter().filter(|(_, address)| address.rse == *rse);
            own.any(|(address, _)| SCHEMES.contains(&address.split(':').next().unwrap_or_default()))
        };
        let will_come = |(rse, state): &(&String, &String)| match state.as_str() {
            "AVAILABLE" => !is_offered(rse) && has_scheme(rse),
            state => state == "TEMPORARY_UNAVAILABLE",
        };
        if let Some((rse, _)) = all.states.iter().find(will_come) {
            let text = format!("Rucio reports that the copy at {rse} is temporarily unavailable");
            return Ok(Error::Storage { text, is_temporary: true });
        }
        if !self.refused.is_empty() {
            let text = self.refused.values().cloned().collect::<Vec<_>>().join("; ");
            return Ok(Error::Storage { text, is_temporary: false });
        }
        if !all.states.values().any(|state| state == "AVAILABLE") {
            refuse!("according to Rucio, the file is not available at any site");
        }
        let named: Vec<&str> = all.addresses.keys().filter_map(|address| address.split('?').next()).collect();
        refuse!(
            "this machine cannot read any copy of the file: it supports only mounted directories, WebDAV and \
             root:// (with xrdcp), and the copies are at {}",
            named.join(", ")
        )
    }
}

/// The addresses that this machine can read: disks before tapes, what it sees before what it must copy, its own site
/// before others, and then by Rucio's rank.
fn in_order<'a>(replicas: &'a Replicas, site: Option<&str>) -> Vec<&'a str> {
    let is_usable = |address: &str| {
        path_of(address).is_some_and(Path::exists) || webdav::address(address, "").is_some() || xroot::reaches(address)
    };
    let mut usable: Vec<_> = replicas.addresses.iter().filter(|(address, _)| is_usable(address)).collect();
    let mut away = away();
    away.retain(|_, since| since.elapsed() < AVOIDED);
    usable.sort_by_key(|(address, known)| {
        let (is_far, is_copied) = (Some(&*known.rse) != site, path_of(address).is_none());
        (
            known.medium == "TAPE",
            away.contains_key(host(address)),
            is_copied,
            is_far,
            xroot::reaches(address),
            known.priority,
        )
    });
    usable.into_iter().map(|(address, _)| address.as_str()).collect()
}

fn host(address: &str) -> &str {
    address.split('/').nth(2).unwrap_or_default()
}

/// The servers that were away lately.
fn away() -> MutexGuard<'static, BTreeMap<String, Instant>> {
    static AWAY: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
    AWAY.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_copy_is_read_first() {
        let replicas = serde_json::json!({"pfns": {
            "davs://tape/f": {"rse": "HERE", "priority": 1, "type": "TAPE"},
            "davs://a/f": {"rse": "A", "priority": 3},
            "davs://b/f": {"rse": "B", "priority": 2},
            "davs://down/f": {"rse": "HERE", "priority": 4},
            "davs://here/f": {"rse": "HERE", "priority": 5},
            "file:///": {"rse": "C", "priority": 6},
            "file:///not/mounted": {"rse": "HERE", "priority": 7},
            "srm://here/f": {"rse": "HERE", "priority": 8},
        }});
        away().insert("down".into(), Instant::now());
        let replicas: Replicas = serde_json::from_value(replicas).unwrap();
        let hosts: Vec<&str> = in_order(&replicas, Some("HERE")).into_iter().map(host).collect();
        assert_eq!(hosts, ["", "here", "b", "a", "down", "tape"]);
    }
}
