//! The keys of the configuration file, with the range and unit of each number.

use moso_base::limits::NODE_MAX;
use toml::{Table, Value};

struct Number {
    key: &'static str,
    min: i64,
    max: i64,
    unit: &'static str,
}

const fn number(key: &'static str, min: i64, max: i64, unit: &'static str) -> Number {
    Number { key, min, max, unit }
}

const NUMBERS: &[Number] = &[
    number("node", 1, NODE_MAX as i64, "node number"),
    number("shards", 1, moso_proto::id::SHARD_MAX as i64, "shards"),
    number("replicas", 1, 5, "replicas"),
    number("reactors", 1, 8, "threads"),
    number("api_threads", 1, 256, "threads"),
    number("api_connections", 16, 1_000_000, "connections"),
    number("address_connections", 1, 1_000_000, "connections"),
    number("http_connections", 4, 100_000, "connections"),
    number("api_memory_mib", 32, 1 << 20, "MiB"),
    number("panda_body_s", 1, 90, "s"),
    number("panda_upload_s", 1, 31_536_000, "s"),
    number("raft_tick_ms", 10, 10_000, "ms"),
    number("election_ticks", 2, 1_000, "ticks"),
    number("heartbeat_ticks", 1, 500, "ticks"),
    number("log_segment_mib", 1, 1_024, "MiB"),
    number("state_write_buffer_mib", 1, 256, "MiB"),
    number("state_memory_mib", 8, 1 << 20, "MiB"),
    number("block_cache_mib", 1, 1 << 20, "MiB"),
    number("compaction_threads", 1, 64, "threads"),
    number("log_keep_mib", 1, 1 << 20, "MiB"),
    number("scrub_s", 0, 365 * 86_400, "s"),
    number("snapshot_mib_per_s", 1, 100_000, "MiB/s"),
    number("reserve_mib", 1, 1 << 16, "MiB"),
    number("disk_low_mib", 1, 1 << 20, "MiB"),
    number("disk_stuck_ms", 100, 50_000, "ms"),
];

const TEXTS: [&str; 18] = [
    "cluster",
    "data",
    "history",
    "rucio",
    "notify",
    "mail_server",
    "mail_from",
    "api",
    "peer",
    "http",
    "panda",
    "panda_wrappers",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "token_keys",
    "token_issuers",
    "session_keys",
];
const SWITCHES: [&str; 2] = ["insecure", "join"];
const MEMBERS: &str = "members";

pub(super) fn is_text(key: &str) -> bool {
    TEXTS.contains(&key)
}

pub(super) fn is_known(key: &str) -> bool {
    key == MEMBERS || SWITCHES.contains(&key) || is_text(key) || NUMBERS.iter().any(|number| number.key == key)
}

/// Reports unknown keys, and values with a wrong type or out of range.
pub(super) fn check(table: &Table, errors: &mut Vec<String>) {
    for (key, value) in table {
        if let Some(number) = NUMBERS.iter().find(|number| number.key == key) {
            let Number { min, max, unit, .. } = number;
            if !value.as_integer().is_some_and(|value| (*min..=*max).contains(&value)) {
                // TOML reads 1.000 as 1.0.
                let digits = if value.is_float() { ", without a point" } else { "" };
                errors.push(format!("{key} = {value}: must be a whole number from {min} to {max} ({unit}){digits}"));
            }
        } else if is_text(key) {
            if !value.is_str() {
                errors.push(format!("{key} = {value}: must be a string in quotes"));
            }
        } else if SWITCHES.contains(&key.as_str()) {
            if !value.is_bool() {
                errors.push(format!("{key} = {value}: must be true or false"));
            }
        } else if key != MEMBERS {
            errors.push(unknown(key));
        } else if let Value::Array(members) = value {
            members.iter().enumerate().for_each(|(position, member)| check_member(position + 1, member, errors));
        } else {
            errors.push("members: must be [[members]] tables".to_owned());
        }
    }
}

/// Removes the keys that [`check`] refuses. Returns the known ones among them.
pub(super) fn remove_invalid(table: &mut Table) -> Vec<&'static str> {
    let mut removed = Vec::new();
    table.retain(|key, value| {
        let mut errors = Vec::new();
        check(&Table::from_iter([(key.to_owned(), value.clone())]), &mut errors);
        removed.extend(known().find(|known| *known == key && !errors.is_empty()));
        errors.is_empty()
    });
    removed
}

fn check_member(position: usize, member: &Value, errors: &mut Vec<String>) {
    let Value::Table(member) = member else {
        errors.push("members: must be [[members]] tables".to_owned());
        return;
    };
    for key in ["node", "api", "peer", "http"] {
        if !member.contains_key(key) {
            errors.push(format!("members, entry {position}: {key} is missing"));
        }
    }
    for (key, value) in member {
        match key.as_str() {
            "node" if value.as_integer().is_some_and(|node| (1..=i64::from(NODE_MAX)).contains(&node)) => {}
            "node" => errors.push(format!(
                "members, entry {position}: node = {value}: must be a whole number from 1 to {NODE_MAX} (node number)"
            )),
            "api" | "peer" | "http" | "zone" if value.is_str() => {}
            "api" | "peer" | "http" | "zone" => {
                errors.push(format!("members, entry {position}: {key} = {value}: must be a string in quotes"));
            }
            _ => errors.push(format!(
                "members, entry {position}: {key}: unknown key; valid keys are node, api, peer, http, zone"
            )),
        }
    }
}

pub(super) fn known() -> impl Iterator<Item = &'static str> {
    let numbers = NUMBERS.iter().map(|number| number.key);
    TEXTS.into_iter().chain(SWITCHES).chain([MEMBERS]).chain(numbers)
}

/// The message for an unknown key. Perhaps only its unit is wrong.
pub(super) fn unknown(key: &str) -> String {
    if let Some(refusal) = super::retired::refusal(key) {
        return refusal;
    }
    let stem = |key: &str| key.rsplit_once('_').map_or_else(|| key.to_owned(), |(stem, _)| stem.to_owned());
    let same = |number: &&Number| stem(number.key) == stem(key) || stem(number.key) == key;
    match NUMBERS.iter().find(same) {
        Some(number) => format!("{key}: unknown key; {} is specified in {}", number.key, number.unit),
        None => {
            let known: Vec<_> = known().collect();
            format!("{key}: unknown key; valid keys are {}", known.join(", "))
        }
    }
}
