//! Users as releases before 0.6 stored them: in up to three objects with the same name.
//!
//! Old log entries are checked against these types. A refusal quotes the parser's message, which names the struct and its
//! fields, and the audit log stores it. So never rename, reorder or add anything.

pub(super) mod merge;

use serde::{Deserialize, Serialize};

pub(super) const ACCOUNT: &str = "account";
pub(super) const QUOTA: &str = "quota";
/// The kinds of object whose fields are now those of a user.
pub const MERGED_KINDS: [&str; 2] = [ACCOUNT, QUOTA];

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct User {
    max_running: u64,
    banned: bool,
    #[serde(skip_serializing_if = "is_default")]
    locked: bool,
    #[serde(skip_serializing_if = "is_default")]
    tokens_from_s: u64,
    #[serde(skip_serializing_if = "is_default")]
    calls_per_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    jobs_per_s: u32,
    #[serde(skip_serializing_if = "is_default")]
    max_live: u64,
    #[serde(skip_serializing_if = "is_default")]
    max_priority: u32,
    #[serde(skip_serializing_if = "is_default")]
    share: String,
    #[serde(skip_serializing_if = "is_default")]
    starts_per_min: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Account {
    #[serde(skip_serializing_if = "is_default")]
    max_cores: u64,
    #[serde(skip_serializing_if = "is_default")]
    shares: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub usage_factor: f64,
    #[serde(skip_serializing_if = "is_default")]
    pub exempt: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Quota {
    #[serde(skip_serializing_if = "is_default")]
    max_gpus: u64,
    #[serde(skip_serializing_if = "is_default")]
    own_workers: Vec<String>,
}

impl Quota {
    pub const FIELDS: [&str; 2] = ["max_gpus", "own_workers"];
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
