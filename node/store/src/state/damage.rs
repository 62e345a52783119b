//! Remembers that a state is damaged, whichever read or write has found that out.

use super::StateStore;
use moso_base::error::Error;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// A file in the state's directory. Without it, a restart would hide the damage until the same block is read again.
const MARK: &str = "DAMAGE";

#[derive(Default)]
pub(super) struct Damage {
    is_found: AtomicBool,
    /// `None` for a state that must not be changed.
    mark: Option<PathBuf>,
}

impl Damage {
    pub fn kept_in(dir: &Path) -> Damage {
        Damage { is_found: is_marked_damaged(dir).into(), mark: Some(damage_mark(dir)) }
    }
}

/// The file that marks the state in `dir` as damaged. Operators may create it too.
pub fn damage_mark(dir: &Path) -> PathBuf {
    dir.join(MARK)
}

pub fn is_marked_damaged(dir: &Path) -> bool {
    damage_mark(dir).exists()
}

impl StateStore {
    pub fn is_damaged(&self) -> bool {
        self.damage.is_found.load(Relaxed)
    }

    /// Marks this empty state as the stand-in for a damaged one. Its own files are not worth keeping.
    pub fn stand_in(&self) {
        self.damage.is_found.store(true, Relaxed);
    }

    /// Passes an error on. If it is damage, the replica gives up its leadership and is rebuilt.
    pub fn noted(&self, error: Error) -> Error {
        if let Some(mark) = &self.damage.mark
            && error.is_damage()
            && !error.is_damaged_body()
            && !self.damage.is_found.swap(true, Relaxed)
        {
            tracing::error!(%error, "a replica is damaged, and will be rebuilt once the other replicas form a \
                 majority");
            if let Err(error) = std::fs::write(mark, format!("{error}\n")) {
                tracing::warn!(%error, "cannot write {}", mark.display());
            }
        }
        error
    }
}
