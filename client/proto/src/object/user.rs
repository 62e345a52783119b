//! The limits of users and groups, and how they inherit those of everybody.

use super::{EVERY_GROUP, EVERYBODY, Subject, is_default};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limits of one user, or with the name `group:NAME` of all jobs of a group. `label:NAME` has the share of jobs with a
/// label. Fields that are not set are [inherited](Limits::of) from the user `*`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct User {
    /// Jobs leased at once (PanDA's CAP_RUNNING_USER_JOBS, 10,000); 0: no limit.
    pub max_running: u64,
    /// Whether they may not start jobs.
    pub banned: bool,
    /// Whether all their calls are refused.
    #[serde(skip_serializing_if = "is_default")]
    pub locked: bool,
    /// Tokens issued before this time are refused, Unix s. Set it to revoke stolen tokens; 0: none are revoked.
    #[serde(skip_serializing_if = "is_default")]
    pub tokens_from_s: u64,
    /// Calls per second at each node; 0: no limit. A stream counts as one call.
    #[serde(skip_serializing_if = "is_default")]
    pub calls_per_s: u32,
    /// Jobs submitted per second at each node; 0: no limit. Bursts of twice as many are allowed.
    #[serde(skip_serializing_if = "is_default")]
    pub jobs_per_s: u32,
    /// Jobs that have not ended, waiting or running; 0: no limit. Enforced with figures up to 400 ms old.
    #[serde(skip_serializing_if = "is_default")]
    pub max_live: u64,
    /// Highest priority that they may give their jobs; 0: the default, 1000. Operators may use any.
    #[serde(skip_serializing_if = "is_default")]
    pub max_priority: u32,
    /// The share of jobs that name none, to which it confines a user; empty: as for the group, the label or `*`.
    #[serde(skip_serializing_if = "is_default")]
    pub share: String,
    /// Jobs that may start in a minute, if this is a limit that jobs share; 0: any number.
    #[serde(skip_serializing_if = "is_default")]
    pub starts_per_min: u64,
    /// Cores of the jobs leased at once (PanDA's CAP_RUNNING_USER_CORES); 0: no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub max_cores: u64,
    /// The queues in which the user may run workers for their own jobs; `*` means all.
    #[serde(skip_serializing_if = "is_default")]
    pub own_workers: Vec<String>,
    /// GPUs of the jobs leased at once; 0: no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub max_gpus: u64,
    /// Shares that they may use with all their parts, although these are restricted or they were assigned another.
    #[serde(skip_serializing_if = "is_default")]
    pub shares: Vec<String>,
    /// Their usage counts this many times when users take turns; 0: once.
    #[serde(skip_serializing_if = "is_default")]
    pub usage_factor: f64,
    /// The fields that are not inherited, so that 0 or `false` holds as it is.
    #[serde(skip_serializing_if = "is_default")]
    pub exempt: Vec<String>,
}

/// What holds for a user or a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Limits {
    /// The value of each field. The exemptions have been applied, so `exempt` is empty.
    #[serde(flatten)]
    pub user: User,
    /// The fields whose values are those of `*` or `group:*`.
    #[serde(skip_serializing_if = "is_default")]
    pub inherited: Vec<&'static str>,
}

impl Limits {
    /// What holds for a name: its own fields, and for each that is not set the one of its [parent](parent_of). `users`
    /// has the objects by name.
    pub fn of(name: &str, users: &BTreeMap<String, User>) -> Limits {
        let mut own = users.get(name).cloned().unwrap_or_default();
        let mut heir = Heir { exempt: std::mem::take(&mut own.exempt), inherited: Vec::new() };
        if let Some(all) = parent_of(name).and_then(|parent| users.get(parent)) {
            heir.take("max_running", &mut own.max_running, &all.max_running);
            heir.take("max_cores", &mut own.max_cores, &all.max_cores);
            heir.take("max_gpus", &mut own.max_gpus, &all.max_gpus);
            heir.take("max_live", &mut own.max_live, &all.max_live);
            heir.take("jobs_per_s", &mut own.jobs_per_s, &all.jobs_per_s);
            heir.take("calls_per_s", &mut own.calls_per_s, &all.calls_per_s);
            heir.take("max_priority", &mut own.max_priority, &all.max_priority);
            heir.take("share", &mut own.share, &all.share);
            heir.take("own_workers", &mut own.own_workers, &all.own_workers);
            heir.take("shares", &mut own.shares, &all.shares);
            heir.take("usage_factor", &mut own.usage_factor, &all.usage_factor);
            // An earlier revocation of one user's tokens must not spare them a later one of all.
            if own.tokens_from_s < all.tokens_from_s {
                own.tokens_from_s = 0;
            }
            heir.take("tokens_from_s", &mut own.tokens_from_s, &all.tokens_from_s);
            heir.take("banned", &mut own.banned, &all.banned);
            heir.take("locked", &mut own.locked, &all.locked);
        }
        Limits { user: own, inherited: heir.inherited }
    }
}

impl std::ops::Deref for Limits {
    type Target = User;

    fn deref(&self) -> &User {
        &self.user
    }
}

/// The name from which this one inherits.
pub fn parent_of(name: &str) -> Option<&'static str> {
    match Subject::of_key(name) {
        Subject::User(EVERYBODY) | Subject::Group(EVERYBODY) | Subject::Label(_) | Subject::Limit(_) => None,
        Subject::Group(_) => Some(EVERY_GROUP),
        Subject::User(_) => Some(EVERYBODY),
    }
}

/// The fields that have an effect under this name.
pub fn fields_of(name: &str) -> &'static [&'static str] {
    match Subject::of_key(name) {
        Subject::Group(_) => {
            &["max_running", "max_cores", "max_gpus", "max_live", "max_priority", "share", "shares", "banned"]
        }
        Subject::Label(_) => &["share"],
        Subject::Limit(_) => &["max_running", "starts_per_min"],
        Subject::User(_) => &[
            "max_running",
            "max_cores",
            "max_gpus",
            "max_live",
            "jobs_per_s",
            "calls_per_s",
            "max_priority",
            "share",
            "shares",
            "usage_factor",
            "banned",
            "locked",
            "tokens_from_s",
            "own_workers",
        ],
    }
}

struct Heir {
    exempt: Vec<String>,
    inherited: Vec<&'static str>,
}

impl Heir {
    fn take<T: Clone + Default + PartialEq>(&mut self, field: &'static str, own: &mut T, parents: &T) {
        if is_default(own) && !is_default(parents) && !self.exempt.iter().any(|exempt| exempt == field) {
            own.clone_from(parents);
            self.inherited.push(field);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn users() -> BTreeMap<String, User> {
        let users = json!({
            "*": {"max_running": 2, "max_live": 9, "max_cores": 8, "max_gpus": 4, "tokens_from_s": 70, "banned": true},
            "ann": {"max_live": 5, "max_gpus": 2, "tokens_from_s": 10},
            "bob": {"max_live": 5, "exempt": ["max_running", "max_gpus", "banned"]},
            "group:*": {"max_cores": 8, "max_gpus": 16},
        });
        serde_json::from_value(users).unwrap()
    }

    #[test]
    fn fields_are_inherited_one_by_one() {
        for (name, expected) in [
            ("new", (2, 9, 8, 4, 70, true)),
            ("ann", (2, 5, 8, 2, 70, true)),
            ("bob", (0, 5, 8, 0, 70, false)),
            ("group:higgs", (0, 0, 8, 16, 0, false)),
            ("limit:seats", (0, 0, 0, 0, 0, false)),
        ] {
            let has = Limits::of(name, &users());
            let found = (has.max_running, has.max_live, has.max_cores, has.max_gpus, has.tokens_from_s, has.banned);
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn limits_show_what_is_inherited_and_no_exemptions() {
        let expected = json!({
            "max_running": 0, "banned": false, "tokens_from_s": 70, "max_live": 5, "max_cores": 8,
            "inherited": ["max_cores", "tokens_from_s"],
        });
        assert_eq!(json!(Limits::of("bob", &users())), expected);
    }
}
