//! Listings that are known to be complete. If Rucio fails after the first row it only closes the connection, and a proxy
//! may pass that on as the end of the answer.

use crate::error::{Error, Result};
use crate::{File, Rucio};
use serde::Deserialize;

#[derive(Deserialize)]
struct Counted {
    length: u64,
}

impl Rucio {
    /// The files of a dataset, or of all in a container.
    pub async fn files(&self, scope: &str, name: &str) -> Result<Vec<File>> {
        self.all_files(scope, name, &[]).await
    }

    /// Like [`files`](Self::files), with their luminosity blocks. This costs the server more.
    pub async fn files_in_detail(&self, scope: &str, name: &str) -> Result<Vec<File>> {
        self.all_files(scope, name, &[("long", "True")]).await
    }

    async fn all_files(&self, scope: &str, name: &str, query: &[(&str, &str)]) -> Result<Vec<File>> {
        let list = || async {
            let length = self.length(scope, name).await?;
            let files: Vec<File> = self.get(&["dids", scope, name, "files"], query).await?;
            self.check_length(scope, name, length, files.len()).await.map(|()| files)
        };
        match list().await {
            Err(Error::Incomplete(_)) => list().await,
            listed => listed,
        }
    }

    /// The number of files in a dataset or container. Ask before listing them, because files may be added meanwhile.
    pub async fn length(&self, scope: &str, name: &str) -> Result<u64> {
        match self.record(scope, name).await?.filter(File::is_closed_dataset).and_then(|set| set.length) {
            Some(length) => Ok(length),
            None => self.count(scope, name).await,
        }
    }

    /// Fails if fewer files were `listed` than there are, given the [`length`](Self::length) before the listing.
    pub async fn check_length(&self, scope: &str, name: &str, length: u64, listed: usize) -> Result<()> {
        // Files may have been removed, even from a closed dataset.
        if listed as u64 >= length || listed as u64 >= self.count(scope, name).await? {
            return Ok(());
        }
        Err(Error::Incomplete(format!("it lists only {listed} of the {length} files of {scope}:{name}")))
    }

    async fn count(&self, scope: &str, name: &str) -> Result<u64> {
        match self.get::<Counted>(&["dids", scope, name, "status"], &[("dynamic_depth", "FILE")]).await {
            Err(error) if error.is_missing() => Ok(0),
            found => (found?.pop().map(|counted| counted.length))
                .ok_or_else(|| Error::Incomplete(format!("it does not count the files of {scope}:{name}"))),
        }
    }

    /// The names of datasets and containers that match a pattern with `*`.
    pub async fn find(&self, scope: &str, pattern: &str) -> Result<Vec<String>> {
        let (path, query) = (["dids", scope, "dids", "search"], [("type", "collection"), ("name", pattern)]);
        // Rucio cannot count them, but two answers are unlikely to break off at the same row.
        let (first, second): (Vec<String>, Vec<String>) =
            (self.get(&path, &query).await?, self.get(&path, &query).await?);
        match [first.len(), second.len()] {
            [one, other] if one == other => Ok(second),
            [one, other] => {
                Err(Error::Incomplete(format!("it finds {one} and then {other} names for {scope}:{pattern}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use std::sync::{Arc, Mutex};

    /// A server with this record of a dataset of `counted` files, whose successive listings have so many rows.
    async fn server(record: Value, counted: u64, listings: &[usize]) -> Rucio {
        let listings = Arc::new(Mutex::new(listings.to_vec()));
        let answer = move |uri: axum::http::Uri| {
            let rows = |row: &str| format!("{row}\n").repeat(listings.lock().unwrap().remove(0));
            std::future::ready(match uri.path().rsplit('/').next().unwrap() {
                "meta" => record.to_string(),
                "status" => json!({ "length": counted }).to_string(),
                "search" => rows(r#""set""#),
                _ => rows(r#"{"scope": "s", "name": "f"}"#),
            })
        };
        crate::tests::served(axum::Router::new().fallback(answer), "auth_token = t").await
    }

    #[tokio::test]
    async fn a_listing_that_is_shorter_than_its_dataset_is_repeated_and_then_fails() {
        for (kind, is_open, counted, listings, expected) in [
            ("DATASET", false, 5, &[5][..], Some(5)),
            ("DATASET", false, 5, &[3, 5], Some(5)),
            ("DATASET", false, 5, &[3, 0], None),
            // A file was removed after the dataset had been closed.
            ("DATASET", false, 4, &[4], Some(4)),
            // The length in these records is outdated.
            ("DATASET", true, 7, &[5, 6], None),
            ("CONTAINER", false, 7, &[5, 6], None),
            ("DATASET", true, 7, &[8], Some(8)),
        ] {
            let record = json!({"scope": "s", "name": "set", "did_type": kind, "is_open": is_open, "length": 5});
            let listed = server(record, counted, listings).await.files("s", "set").await;
            let listed = listed.map(|files| files.len()).map_err(|error| error.is_temporary());
            assert_eq!(listed, expected.ok_or(true), "{kind} {is_open} {listings:?}");
        }
    }

    #[tokio::test]
    async fn a_search_must_find_the_same_twice() {
        let rucio = server(Value::Null, 0, &[2, 1, 2, 2]).await;
        assert!(rucio.find("s", "*").await.unwrap_err().is_temporary());
        assert_eq!(rucio.find("s", "*").await.unwrap().len(), 2);
    }
}
