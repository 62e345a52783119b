//! Migrates the keys that earlier releases wrote into configuration files, so that those files still load.

use toml::{Table, Value};

/// Switches that no longer choose anything: founding always needs every member, and a node with certificates may always
/// listen on any address.
const SWITCHES: [&str; 2] = ["bootstrap_needs_all", "listen_anywhere"];
const LEVEL_LIMIT: &str = "feature_level_max";
/// The default of that key in each release, with which it limited nothing.
const NO_LIMITS: [i64; 5] = [2, 7, 8, 9, 10];
/// `--print-config` wrote all keys, so these tell its output from a limit that somebody has chosen.
const PRINTED_WITH_LIMIT: [&str; 2] = ["listen_anywhere", "disk_stuck_ms"];

/// Removes the retired keys whose meaning holds without them.
pub fn migrate(table: &mut Table) {
    let is_default = table.get(LEVEL_LIMIT).and_then(Value::as_integer).is_some_and(|level| NO_LIMITS.contains(&level));
    if is_default && PRINTED_WITH_LIMIT.iter().all(|key| table.contains_key(*key)) {
        table.remove(LEVEL_LIMIT);
    }
    table.retain(|key, _| !is_migrated(key));
}

pub(super) fn is_migrated(key: &str) -> bool {
    SWITCHES.contains(&key)
}

/// The message for a retired key whose meaning cannot be kept.
pub(super) fn refusal(key: &str) -> Option<String> {
    (key == LEVEL_LIMIT).then(|| format!("{key}: a node can no longer be limited to a feature level: remove this key"))
}
