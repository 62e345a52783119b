//! How the program was called, for reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::SystemTime;

/// Options are identified by their long names, without the dashes.
#[derive(Debug, Default)]
pub struct Invocation {
    pub started: Option<SystemTime>,
    /// The options that have an effect, including their defaults.
    pub options: BTreeMap<String, String>,
    /// The cluster under test, as it described itself.
    pub cluster: OnceLock<serde_json::Value>,
    pub(super) given: BTreeSet<String>,
}

impl Invocation {
    pub fn is_given(&self, option: &str) -> bool {
        self.given.contains(option)
    }
}
