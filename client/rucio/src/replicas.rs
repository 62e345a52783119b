//! Where files are, and where new ones go.

use crate::Rucio;
use crate::error::{Error, Result};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of names in one call, as in Rucio's own client.
pub(crate) const NAMES_MAX: usize = 1_000;

/// Scope and name.
pub type FileName = (String, String);

/// The copies of a file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Replicas {
    pub scope: String,
    pub name: String,
    pub bytes: Option<u64>,
    pub adler32: Option<String>,
    pub md5: Option<String>,
    /// By the address itself.
    #[serde(rename = "pfns")]
    pub addresses: BTreeMap<String, Address>,
    /// Such as `AVAILABLE`, by site.
    pub states: BTreeMap<String, String>,
}

/// What Rucio knows about the address of a copy.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Address {
    pub rse: String,
    /// The best has the lowest number.
    pub priority: i64,
    /// `DISK` or `TAPE`.
    #[serde(rename = "type")]
    pub medium: String,
}

/// A way to a site's storage.
#[derive(Clone, Debug, Deserialize)]
pub struct Protocol {
    pub scheme: String,
    /// The folder of all files.
    pub prefix: Option<String>,
    domains: Value,
}

/// The storages that Rucio's operators have closed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Closed {
    pub for_reading: BTreeSet<String>,
    pub for_writing: BTreeSet<String>,
}

pub(crate) fn dids(names: &[FileName]) -> Value {
    names.iter().map(|(scope, name)| json!({ "scope": scope, "name": name })).collect()
}

impl Rucio {
    /// The storages that are closed at the moment.
    pub async fn closed(&self) -> Result<Closed> {
        let all: Vec<Value> = self.get(&["rses", ""], &[]).await?;
        let without = |right: &str| {
            all.iter()
                .filter(|rse| rse[right] == false)
                .filter_map(|rse| rse["rse"].as_str())
                .map(str::to_owned)
                .collect()
        };
        Ok(Closed { for_reading: without("availability_read"), for_writing: without("availability_write") })
    }

    /// The state of each copy of these files, or of the files in these datasets, by storage.
    pub(crate) async fn states(&self, names: &[FileName]) -> Result<BTreeMap<FileName, BTreeMap<String, String>>> {
        let mut all = BTreeMap::new();
        for names in names.chunks(NAMES_MAX) {
            let body = json!({ "dids": dids(names), "all_states": true, "ignore_availability": true });
            let url = self.address(&["replicas", "list"], &[])?;
            let found: Vec<Replicas> = match self.lines(Method::POST, url, Some(&body)).await {
                Err(error) if error.is_missing() => Vec::new(),
                found => found?,
            };
            all.extend(found.into_iter().map(|file| ((file.scope, file.name), file.states)));
        }
        Ok(all)
    }

    /// The storages that have each of these files, or of the files in these datasets.
    pub async fn storages(&self, names: &[FileName]) -> Result<BTreeMap<FileName, Vec<String>>> {
        let having = |states: BTreeMap<String, String>| {
            states.into_iter().filter(|(_, state)| state == "AVAILABLE").map(|(storage, _)| storage).collect()
        };
        Ok(self.states(names).await?.into_iter().map(|(file, states)| (file, having(states))).collect())
    }

    async fn replicas(&self, scope: &str, name: &str, mut options: Value) -> Result<Vec<Replicas>> {
        options["dids"] = json!([{ "scope": scope, "name": name }]);
        match self.lines(Method::POST, self.address(&["replicas", "list"], &[])?, Some(&options)).await {
            Err(error) if error.is_missing() => Ok(Vec::new()),
            found => found,
        }
    }

    /// The copies of a file that can be read now by one of these schemes. Unless it is asked for schemes, Rucio names
    /// only one address for each site.
    pub async fn readable(&self, scope: &str, name: &str, schemes: &[&str]) -> Result<Replicas> {
        let options = json!({ "schemes": schemes, "resolve_archives": false, "ignore_availability": false });
        Ok(self.replicas(scope, name, options).await?.pop().unwrap_or_default())
    }

    /// All copies of a file, also those that are lost, on their way, or at a site that is down.
    pub async fn all_replicas(&self, scope: &str, name: &str) -> Result<Replicas> {
        let options = json!({ "all_states": true, "ignore_availability": true });
        Ok(self.replicas(scope, name, options).await?.pop().unwrap_or_default())
    }

    /// Whether any site has a file.
    pub async fn is_stored(&self, scope: &str, name: &str) -> Result<bool> {
        let found = self.replicas(scope, name, json!({ "ignore_availability": true })).await?;
        Ok(found.iter().any(|file| !file.addresses.is_empty()))
    }

    /// The scopes and names of those files of a dataset or container that some site has.
    pub async fn stored(&self, scope: &str, name: &str) -> Result<BTreeSet<(String, String)>> {
        let found = self.replicas(scope, name, json!({ "ignore_availability": true })).await?.into_iter();
        let is_stored = |file: &Replicas| file.states.values().any(|state| state == "AVAILABLE");
        Ok(found.filter(is_stored).map(|file| (file.scope, file.name)).collect())
    }

    /// The protocols by which a site's storage takes files, the best first. Fails if Rucio knows no such storage.
    pub async fn protocols_for_writing(&self, rse: &str) -> Result<Vec<Protocol>> {
        let url = self.address(&["rses", rse, "protocols"], &[])?;
        let mut all: Vec<Protocol> = read(self.call(Method::GET, url, None).await?.text().await?)?;
        let rank = |protocol: &Protocol| protocol.domains["wan"]["write"].as_u64();
        all.retain(|protocol| rank(protocol).is_some());
        // 0 is the best rank, but meant "never" in older versions of Rucio.
        all.sort_by_key(|protocol| (rank(protocol) == Some(0), rank(protocol)));
        Ok(all)
    }

    /// The address that a new file gets at a site.
    pub async fn place(&self, rse: &str, scheme: &str, scope: &str, name: &str) -> Result<String> {
        let query = [("lfn", &*format!("{scope}:{name}")), ("operation", "write"), ("scheme", scheme)];
        let url = self.address(&["rses", rse, "lfns2pfns"], &query)?;
        let places: BTreeMap<String, String> = read(self.call(Method::GET, url, None).await?.text().await?)?;
        let none = || Error::Odd("lfns2pfns".into(), format!("{rse} returned no URL for {scope}:{name}"));
        places.into_values().next().ok_or_else(none)
    }
}

fn read<T: serde::de::DeserializeOwned>(text: String) -> Result<T> {
    serde_json::from_str(&text).map_err(|error| Error::Odd("a storage element query".into(), error.to_string()))
}
