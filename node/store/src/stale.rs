//! Remembers that a replica has lost entries. After a restart, nobody would tell it again before it votes.

use super::identity::{FOLDER_FORMAT, read_sealed, write_sealed};
use moso_base::error::{Error, Result};
use moso_shard::Stale;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

#[derive(Serialize, Deserialize)]
struct StaleFile {
    format: u32,
    term: u64,
    leader: u64,
}

/// A file in the data directory, which exists while one replica is stale.
pub struct StaleMark {
    data: PathBuf,
    name: String,
}

impl StaleMark {
    pub fn new(data: &Path, shard: u16, peer: u64) -> Self {
        StaleMark { data: data.to_owned(), name: format!("STALE-{shard}-{peer}") }
    }

    pub fn load(&self) -> Result<Option<Stale>> {
        Ok(read_sealed(&self.data, &self.name)?.map(|StaleFile { term, leader, .. }| Stale { term, leader }))
    }

    pub fn store(&self, Stale { term, leader }: Stale) -> Result<()> {
        write_sealed(&self.data, &self.name, &StaleFile { format: FOLDER_FORMAT, term, leader })
    }

    pub fn remove(&self) -> Result<()> {
        let path = self.data.join(&self.name);
        std::fs::remove_file(&path).map_err(|error| Error::io(format!("removing {}", path.display()), error))
    }
}
