//! The limits of users and groups, and how they inherit those of everybody.

pub use super::subject::{EVERY_GROUP, GROUP, LABEL};
use super::{EVERYBODY, Subject, User, is_default};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Further fields of the [`User`] with the same name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Account {
    /// Cores of the jobs leased at once (PanDA's CAP_RUNNING_USER_CORES); 0: no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub max_cores: u64,
    /// Shares that they may use with all their parts, although these are restricted or they were assigned another.
    #[serde(skip_serializing_if = "is_default")]
    pub shares: Vec<String>,
    /// Their usage counts this many times when users take turns; 0: once.
    #[serde(skip_serializing_if = "is_default")]
    pub usage_factor: f64,
    /// Fields of any of their objects that are not inherited: there 0 or `false` holds as it is.
    #[serde(skip_serializing_if = "is_default")]
    pub exempt: Vec<String>,
}

/// Further limits of the [`User`] with the same name. Unlike in a user or an [`Account`], readers ignore unknown fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Quota {
    /// GPUs of the jobs leased at once; 0: no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub max_gpus: u64,
    /// The queues in which the user may run workers for their own jobs; `*` means all.
    #[serde(skip_serializing_if = "is_default")]
    pub own_workers: Vec<String>,
}

impl Quota {
    /// The names of the fields.
    pub const FIELDS: &[&str] = &["max_gpus", "own_workers"];
}

/// What holds for a user or a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Limits {
    /// The fields that both forms have.
    #[serde(flatten)]
    pub user: User,
    /// As in [`Account`].
    #[serde(skip_serializing_if = "is_default")]
    pub max_cores: u64,
    /// As in [`Quota`].
    #[serde(skip_serializing_if = "is_default")]
    pub own_workers: Vec<String>,
    /// As in [`Quota`].
    #[serde(skip_serializing_if = "is_default")]
    pub max_gpus: u64,
    /// As in [`Account`].
    #[serde(skip_serializing_if = "is_default")]
    pub shares: Vec<String>,
    /// As in [`Account`].
    #[serde(skip_serializing_if = "is_default")]
    pub usage_factor: f64,
    /// The fields whose values are those of `*` or `group:*`.
    #[serde(skip_serializing_if = "is_default")]
    pub inherited: Vec<&'static str>,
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

/// The objects of all users and groups.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Accounts {
    /// By name, as are the next.
    pub users: BTreeMap<String, User>,
    /// Their further fields.
    pub accounts: BTreeMap<String, Account>,
    /// Their quotas.
    pub quotas: BTreeMap<String, Quota>,
}

impl Accounts {
    /// Collects users and their accounts.
    pub fn new(
        users: impl IntoIterator<Item = (String, User)>,
        accounts: impl IntoIterator<Item = (String, Account)>,
    ) -> Self {
        Accounts {
            users: users.into_iter().collect(),
            accounts: accounts.into_iter().collect(),
            quotas: BTreeMap::new(),
        }
    }

    /// Adds quotas.
    pub fn with_quotas(mut self, quotas: impl IntoIterator<Item = (String, Quota)>) -> Self {
        self.quotas.extend(quotas);
        self
    }

    /// The names that have an object of any kind, sorted.
    pub fn names(&self) -> Vec<&str> {
        let mut names: Vec<&str> =
            self.users.keys().chain(self.accounts.keys()).chain(self.quotas.keys()).map(String::as_str).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// What holds for a name: its own fields, and for each that is not set the one of its [parent](parent_of).
    pub fn limits(&self, name: &str) -> Limits {
        let account = self.accounts.get(name);
        let Quota { max_gpus, own_workers } = self.quotas.get(name).cloned().unwrap_or_default();
        let Account { max_cores, shares, usage_factor, exempt } = account.cloned().unwrap_or_default();
        let user = self.users.get(name).cloned().unwrap_or_default();
        let mut own = Limits { user, max_cores, max_gpus, own_workers, shares, usage_factor, inherited: Vec::new() };
        let Some(all) = parent_of(name).map(|parent| self.limits(parent)) else { return own };
        let mut heir = Heir { exempt: &exempt, inherited: Vec::new() };
        heir.take("max_running", &mut own.user.max_running, all.user.max_running);
        heir.take("max_cores", &mut own.max_cores, all.max_cores);
        heir.take("max_gpus", &mut own.max_gpus, all.max_gpus);
        heir.take("max_live", &mut own.user.max_live, all.user.max_live);
        heir.take("jobs_per_s", &mut own.user.jobs_per_s, all.user.jobs_per_s);
        heir.take("calls_per_s", &mut own.user.calls_per_s, all.user.calls_per_s);
        heir.take("max_priority", &mut own.user.max_priority, all.user.max_priority);
        heir.take("share", &mut own.user.share, all.user.share);
        heir.take("own_workers", &mut own.own_workers, all.own_workers);
        heir.take("shares", &mut own.shares, all.shares);
        heir.take("usage_factor", &mut own.usage_factor, all.usage_factor);
        // An earlier revocation of one user's tokens must not spare them a later one of all.
        if own.user.tokens_from_s < all.user.tokens_from_s {
            own.user.tokens_from_s = 0;
        }
        heir.take("tokens_from_s", &mut own.user.tokens_from_s, all.user.tokens_from_s);
        // Programs that know no accounts can only admit a user by giving them an object, and that may be an operator.
        if account.is_some() || !self.users.contains_key(name) {
            heir.take("banned", &mut own.user.banned, all.user.banned);
            heir.take("locked", &mut own.user.locked, all.user.locked);
        }
        Limits { inherited: heir.inherited, ..own }
    }
}

struct Heir<'a> {
    exempt: &'a [String],
    inherited: Vec<&'static str>,
}

impl Heir<'_> {
    fn take<T: Default + PartialEq>(&mut self, field: &'static str, own: &mut T, parents: T) {
        if is_default(own) && !is_default(&parents) && !self.exempt.iter().any(|exempt| exempt == field) {
            *own = parents;
            self.inherited.push(field);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Accounts {
        let all = User { max_running: 2, max_live: 9, tokens_from_s: 70, banned: true, ..User::default() };
        let own = User { max_live: 5, tokens_from_s: 10, ..User::default() };
        let free = Account { exempt: vec!["max_running".into(), "banned".into()], ..Account::default() };
        let cores = Account { max_cores: 8, ..Account::default() };
        let users = [("*", all), ("ann", own.clone()), ("bob", own.clone()), ("old", own)];
        let accounts = [("*", cores.clone()), ("ann", Account::default()), ("bob", free), (EVERY_GROUP, cores)];
        Accounts::new(users.map(|(n, user)| (n.into(), user)), accounts.map(|(n, more)| (n.into(), more)))
    }

    #[test]
    fn fields_are_inherited_one_by_one() {
        let accounts = accounts();
        for (name, expected) in [
            ("new", (2, 9, 8, 70, true)),
            ("ann", (2, 5, 8, 70, true)),
            ("bob", (0, 5, 8, 70, false)),
            ("old", (2, 5, 8, 70, false)),
            ("group:higgs", (0, 0, 8, 0, false)),
            ("limit:seats", (0, 0, 0, 0, false)),
        ] {
            let has = accounts.limits(name);
            assert_eq!(
                (has.max_running, has.max_live, has.max_cores, has.tokens_from_s, has.banned),
                expected,
                "{name}"
            );
        }
        assert_eq!(accounts.limits("bob").inherited, ["max_cores", "tokens_from_s"]);
    }

    #[test]
    fn a_cap_on_gpus_is_inherited() {
        let exempt = Account { exempt: vec!["max_gpus".into()], ..Account::default() };
        let quotas = [("*", 4), ("ann", 2), (EVERY_GROUP, 16)]
            .map(|(name, max_gpus)| (name.to_owned(), Quota { max_gpus, ..Quota::default() }));
        let all = Accounts::new([], [("bob".to_owned(), exempt)]).with_quotas(quotas);
        assert_eq!(["new", "ann", "bob", "group:higgs"].map(|name| all.limits(name).max_gpus), [4, 2, 0, 16]);
    }

    #[test]
    fn readers_of_a_quota_ignore_unknown_fields() {
        assert_eq!(serde_json::from_str::<Quota>(r#"{"max_gpus":2,"later":1}"#).unwrap().max_gpus, 2);
    }
}
