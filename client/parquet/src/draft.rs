//! Gives a finished file its name, one writer at a time.
//!
//! Writers share a folder, perhaps over NFS, and any of them may stall or be killed at any step, so none can hold a
//! lock. Instead a writer renames its file to a *claim*, removes all other claims, lists the folder, and renames its
//! claim to the real name if what it sees allows that. Of two writers, one has made its claim before the other looks
//! for claims. So either its last rename fails, or the other one sees its file.

use crate::access;
use crate::error::at;
use crate::file::Writer;
use crate::listing::{Listing, folders, is_gone, rename_attempts};
use crate::row::Table;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How often, and how long each time, a writer waits for another's claim before it takes that one for stalled.
const WAITS: u32 = 50;
const WAIT: Duration = Duration::from_millis(20);
const CLAIM: &str = ".claim";

/// A file under a name that readers skip. It is removed unless it is published.
pub(crate) struct Draft {
    day: PathBuf,
    name: String,
    /// Sets this file's names apart from all others.
    pub tag: String,
}

impl Draft {
    pub fn create(day: &Path, node: u32) -> io::Result<(Draft, Writer)> {
        access::create_folder(day)?;
        let tag = format!("{:08x}", RandomState::new().hash_one(node) as u32);
        let name = format!(".{tag}.unfinished-{node}");
        let file = access::create_file(&day.join(&name))?;
        Ok((Draft { day: day.to_owned(), name, tag }, Writer::new(file, Table::of(day))?))
    }

    /// Returns the day's files. If [`publish`](Self::publish) succeeds, no other was published in between.
    pub fn claim(&mut self) -> io::Result<Listing> {
        wait_for_claims(&self.day)?;
        let claim = format!(".{}{CLAIM}", self.tag);
        self.rename(&claim)?;
        self.name = claim;
        remove_claims(&self.day, &self.name)?;
        Listing::of(&self.day)
    }

    pub fn publish(self, name: &str) -> io::Result<()> {
        self.rename(name)?;
        access::sync(&self.day)
    }

    fn rename(&self, name: &str) -> io::Result<()> {
        std::fs::rename(self.day.join(&self.name), self.day.join(name)).map_err(at(&self.day.join(name)))
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(self.day.join(&self.name));
    }
}

pub(crate) fn wait_for_claims(day: &Path) -> io::Result<()> {
    for _ in 0..WAITS {
        if !Listing::once(day)?.drafts.iter().any(|name| name.ends_with(CLAIM)) {
            break;
        }
        std::thread::sleep(WAIT);
    }
    Ok(())
}

pub(crate) fn remove_claims(day: &Path, own: &str) -> io::Result<()> {
    remove(day, Listing::once(day)?.drafts.iter().filter(|name| name.ends_with(CLAIM) && *name != own))
}

/// Removes files that another may be removing too.
pub(crate) fn remove<'a>(day: &Path, names: impl IntoIterator<Item = &'a String>) -> io::Result<()> {
    names.into_iter().map(|name| day.join(name)).try_for_each(|path| match std::fs::remove_file(&path) {
        Err(error) if is_gone(&error) => Ok(()),
        removed => removed.map_err(at(&path)),
    })
}

/// Removes the files that this node had not finished when it was killed, and renames those of earlier versions.
///
/// # Errors
/// If the folder cannot be read or changed.
pub fn tidy(folder: &Path, node: u32) -> io::Result<()> {
    rename_attempts(folder)?;
    let own = format!(".unfinished-{node}");
    for day in folders(folder, 0).map_err(at(folder))? {
        remove(&day, Listing::once(&day)?.drafts.iter().filter(|name| name.ends_with(&own)))?;
    }
    Ok(())
}
