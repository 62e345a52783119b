//! Datasets and containers, and the files in them.

use crate::Rucio;
use crate::error::{Error, Result};
use reqwest::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A file of a dataset.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct File {
    pub scope: String,
    pub name: String,
    pub bytes: Option<u64>,
    pub adler32: Option<String>,
    pub guid: Option<String>,
    pub events: Option<u64>,
    /// Its luminosity block, which only [`Rucio::files_in_detail`] tells.
    pub lumiblocknr: Option<u64>,
    /// `FILE`, `DATASET` or `CONTAINER`, if the call tells it.
    #[serde(default, rename = "did_type", alias = "type")]
    kind: String,
    is_open: Option<bool>,
    /// The number of files that a dataset had when it was closed.
    pub(crate) length: Option<u64>,
}

impl File {
    pub(crate) fn is_closed_dataset(&self) -> bool {
        self.kind == "DATASET" && self.is_open == Some(false)
    }
}

/// How much of a dataset a site has.
#[derive(Debug, Deserialize)]
pub struct Site {
    pub rse: String,
    #[serde(default, rename = "available_length")]
    files: Option<u64>,
    #[serde(default, rename = "length")]
    of: Option<u64>,
}

impl Site {
    /// Files that are there, and files of the dataset.
    pub fn files(&self) -> (u64, u64) {
        (self.files.unwrap_or(0), self.of.unwrap_or(0))
    }
}

/// A file that a site has, as it is registered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Replica {
    pub scope: String,
    pub name: String,
    pub bytes: u64,
    pub adler32: String,
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub meta: Value,
}

/// Files at a site that become part of a dataset.
#[derive(Clone, Debug, Serialize)]
pub struct Attachment {
    pub scope: String,
    pub name: String,
    pub rse: String,
    #[serde(rename = "dids")]
    pub files: Vec<Replica>,
}

impl Rucio {
    /// The records of those names that a scope has, whether as files, datasets or containers.
    pub async fn known(&self, scope: &str, names: &[String]) -> Result<Vec<File>> {
        let dids: Vec<Value> = names.iter().map(|name| json!({ "scope": scope, "name": name })).collect();
        let body = json!({ "dids": dids, "plugin": "DID_COLUMN" });
        match self.lines(Method::POST, self.address(&["dids", "bulkmeta"], &[])?, Some(&body)).await {
            Err(error) if error.is_missing() => Ok(Vec::new()),
            found => found,
        }
    }

    pub(crate) async fn record(&self, scope: &str, name: &str) -> Result<Option<File>> {
        match self.get(&["dids", scope, name, "meta"], &[]).await {
            Err(error) if error.is_missing() => Ok(None),
            found => Ok(found?.pop()),
        }
    }

    /// The datasets in a container and in those within it, each once and sorted. Anything else stands for itself.
    pub async fn sets_in(&self, scope: &str, name: &str) -> Result<Vec<(String, String)>> {
        let kind = self.record(scope, name).await?.unwrap_or_default().kind;
        let (mut next, mut seen, mut sets) =
            (vec![(scope.to_owned(), name.to_owned(), kind)], BTreeSet::new(), Vec::new());
        while let Some((scope, name, kind)) = next.pop() {
            match seen.insert((scope.clone(), name.clone())) {
                true if kind == "CONTAINER" => {
                    let inside: Vec<File> = self.get(&["dids", &scope, &name, "dids"], &[]).await?;
                    next.extend(inside.into_iter().map(|one| (one.scope, one.name, one.kind)));
                }
                true => sets.push((scope, name)),
                false => {}
            }
        }
        sets.sort();
        Ok(sets)
    }

    /// The sites that have files of a dataset. Rucio counts none for a container.
    pub async fn sites(&self, scope: &str, dataset: &str) -> Result<Vec<Site>> {
        self.get(&["replicas", scope, dataset, "datasets"], &[("deep", "True")]).await
    }

    /// Like [`sites`](Self::sites), also for the datasets of a container together.
    pub async fn sites_of_all(&self, scope: &str, name: &str) -> Result<Vec<Site>> {
        let (mut counts, mut all) = (BTreeMap::<String, u64>::new(), 0);
        for (scope, dataset) in self.sets_in(scope, name).await? {
            let sites = self.sites(&scope, &dataset).await?;
            all += match sites.iter().map(|site| site.files().1).max() {
                Some(files) => files,
                None => self.files(&scope, &dataset).await?.len() as u64,
            };
            sites.iter().for_each(|site| *counts.entry(site.rse.clone()).or_default() += site.files().0);
        }
        Ok(counts.into_iter().map(|(rse, files)| Site { rse, files: Some(files), of: Some(all) }).collect())
    }

    /// Fails if Rucio's schema forbids this name for a file. Each installation has its own.
    pub async fn check_name(&self, scope: &str, name: &str) -> Result<()> {
        // The schema is checked first, and the storage, which does not exist, before anything is changed.
        let files = [json!({ "scope": scope, "name": name })];
        let body =
            json!({ "attachments": [{ "scope": scope, "name": "check", "rse": "MOSO_NAME_CHECK", "dids": files }] });
        match self.call(Method::POST, self.address(&["dids", "attachments"], &[])?, Some(&body)).await {
            Err(error) if error.is_invalid() || !error.is_final() => Err(error),
            _ => Ok(()),
        }
    }

    /// Makes an open dataset, or a container of datasets. It may be there already.
    pub async fn create(&self, scope: &str, name: &str, is_container: bool) -> Result<()> {
        let kind = if is_container { "CONTAINER" } else { "DATASET" };
        self.make(&["dids", scope, name], &json!({ "type": kind })).await
    }

    /// Adds a registered file to a dataset, or a dataset to a container.
    pub async fn add(&self, scope: &str, to: &str, name: &str) -> Result<()> {
        self.add_across((scope, to), (scope, name)).await
    }

    /// Like [`add`](Self::add), but each of the two names comes with its own scope.
    pub async fn add_across(&self, to: (&str, &str), (scope, name): (&str, &str)) -> Result<()> {
        self.make(&["dids", to.0, to.1, "dids"], &json!({ "dids": [{ "scope": scope, "name": name }] })).await
    }

    /// Whether Rucio knows a file, dataset or container of this name.
    pub async fn exists(&self, scope: &str, name: &str) -> Result<bool> {
        Ok(self.record(scope, name).await?.is_some())
    }

    /// Whether a dataset takes further files.
    pub async fn is_open(&self, scope: &str, name: &str) -> Result<bool> {
        Ok(self.record(scope, name).await?.and_then(|set| set.is_open).unwrap_or(true))
    }

    /// Opens a dataset, or closes it: then it is complete. Returns whether that changed it.
    pub async fn set_open(&self, scope: &str, name: &str, open: bool) -> Result<bool> {
        let url = self.address(&["dids", scope, name, "status"], &[])?;
        match self.call(Method::PUT, url, Some(&json!({ "open": open }))).await {
            // The dataset has this state already.
            Err(Error::Refused { status: StatusCode::CONFLICT, .. }) => Ok(false),
            set => set.map(|_| true),
        }
    }

    /// Lets Rucio delete a dataset with its rules after this time. `None`: it stays.
    pub async fn set_lifetime(&self, scope: &str, name: &str, time: Option<Duration>) -> Result<()> {
        self.make(&["dids", scope, name, "meta", "lifetime"], &json!({ "value": time.map(|time| time.as_secs()) }))
            .await
    }

    /// Registers files and adds them to their datasets, in one step for each dataset. Those that are there already
    /// stay.
    pub async fn attach(&self, attachments: &[Attachment]) -> Result<()> {
        match self.attach_all(attachments).await {
            // Somebody has registered one of the files at the same moment, and Rucio has undone the call for all of
            // them.
            Err(error) if error.is_duplicate() => {}
            done => return done,
        }
        for Attachment { scope, name, rse, files } in attachments {
            for file in files {
                let (scope, name, rse) = (scope.clone(), name.clone(), rse.clone());
                self.attach_one(Attachment { scope, name, rse, files: vec![file.clone()] }).await?;
            }
        }
        Ok(())
    }

    /// Takes files of a dataset's own scope out of it, even if it is closed. The files stay registered.
    pub async fn detach(&self, scope: &str, dataset: &str, names: &[String]) -> Result<()> {
        let dids: Vec<Value> = names.iter().map(|name| json!({ "scope": scope, "name": name })).collect();
        let url = self.address(&["dids", scope, dataset, "dids"], &[])?;
        self.call(Method::DELETE, url, Some(&json!({ "dids": dids }))).await.map(drop)
    }

    async fn attach_one(&self, one: Attachment) -> Result<()> {
        let file = &one.files[0];
        match self.attach_all(std::slice::from_ref(&one)).await {
            Err(error) if error.is_duplicate() && self.is_stored(&file.scope, &file.name).await? => {
                self.add_across((&one.scope, &one.name), (&file.scope, &file.name)).await
            }
            done => done,
        }
    }

    async fn attach_all(&self, attachments: &[Attachment]) -> Result<()> {
        let body = json!({ "attachments": attachments, "ignore_duplicate": true });
        self.call(Method::POST, self.address(&["dids", "attachments"], &[])?, Some(&body)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Attaches files at a server that refuses every call with the file `raced`, which somebody else has registered, or
    /// with `nowhere`, which has no replica. Also returns the files that reach the dataset.
    async fn attach(names: &[&str]) -> (Result<()>, Vec<String>) {
        let (added, in_set) = std::sync::mpsc::channel();
        let answer = async move |path: axum::http::Uri, axum::Json(body): axum::Json<Value>| {
            let files = body.pointer("/attachments/0/dids").unwrap_or(&body["dids"]).as_array().unwrap();
            let names: Vec<String> = files.iter().map(|file| file["name"].as_str().unwrap().to_owned()).collect();
            match path.path() {
                "/replicas/list" if names == ["raced"] => {
                    (StatusCode::OK, r#"{"pfns": {"file:///x": {"rse": "CERN"}}}"#)
                }
                "/replicas/list" => (StatusCode::OK, ""),
                "/dids/attachments" if names.iter().any(|name| name == "raced" || name == "nowhere") => {
                    (StatusCode::CONFLICT, r#"{"ExceptionClass": "FileAlreadyExists"}"#)
                }
                _ => {
                    names.into_iter().for_each(|name| added.send(name).unwrap());
                    (StatusCode::CREATED, "")
                }
            }
        };
        let rucio = crate::tests::served(axum::Router::new().fallback(answer), "auth_token = t").await;
        let file = |name: &&str| Replica {
            scope: "s".into(),
            name: (*name).into(),
            bytes: 1,
            adler32: String::new(),
            meta: Value::Null,
        };
        let files = names.iter().map(file).collect();
        let set = Attachment { scope: "s".into(), name: "set".into(), rse: "CERN".into(), files };
        let result = rucio.attach(&[set]).await;
        (result, in_set.try_iter().collect())
    }

    #[tokio::test]
    async fn a_duplicate_does_not_count_as_the_registration_of_other_files() {
        let (result, in_set) = attach(&["a", "raced", "b"]).await;
        result.unwrap();
        assert_eq!(in_set, ["a", "raced", "b"]);
        let (result, in_set) = attach(&["nowhere"]).await;
        assert!(result.is_err() && in_set.is_empty());
    }
}
