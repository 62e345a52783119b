//! The limits of users and groups, and which shares their jobs get and may use.

use super::MetaView;
use crate::meta::{SHARE_UNDEFINED, USER_DEFAULT};
use moso_proto::object::share_rules::{ShareRules, is_within};
use moso_proto::object::{EVERY_GROUP, Limits, Subject, User};
use moso_proto::pilot;
use moso_proto::pool::Patterns;
use std::collections::BTreeMap;

/// What decides the share of a task.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traits<'a> {
    pub owner: &'a str,
    pub group: &'a str,
    pub label: &'a str,
    pub name: &'a str,
    pub campaign: &'a str,
    pub processing_type: &'a str,
    pub body_type: &'a str,
}

/// What holds for each name, with what it inherits.
#[derive(Debug, Default, PartialEq)]
pub(super) struct AllLimits {
    by_name: BTreeMap<String, Limits>,
    /// Of a user without an object, as the next is of such a group.
    user: Limits,
    group: Limits,
    /// Whether anybody has a cap on live jobs.
    caps_live: bool,
    caps_running: bool,
}

/// The limits of a view that has no objects yet.
static NONE: std::sync::LazyLock<AllLimits> = std::sync::LazyLock::new(AllLimits::default);

impl AllLimits {
    pub(super) fn new(users: &BTreeMap<String, User>) -> Self {
        let by_name: BTreeMap<_, _> = users.keys().map(|name| (name.clone(), Limits::of(name, users))).collect();
        let caps_live = by_name.values().any(|limits| limits.max_live > 0);
        let caps_running =
            by_name.values().any(|limits| limits.max_running > 0 || limits.max_cores > 0 || limits.max_gpus > 0);
        let [user, group] = [USER_DEFAULT, EVERY_GROUP].map(|name| Limits::of(name, users));
        AllLimits { by_name, user, group, caps_live, caps_running }
    }
}

/// The rules for shares, with the patterns of each row in the order of its fields.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Sharing {
    rules: ShareRules,
    patterns: Vec<[Patterns; 6]>,
}

impl From<ShareRules> for Sharing {
    fn from(rules: ShareRules) -> Self {
        let patterns = rules.rows.iter().map(|row| row.patterns().map(|(_, list)| Patterns::of_list(list)));
        Sharing { patterns: patterns.collect(), rules }
    }
}

impl MetaView {
    fn all_limits(&self) -> &AllLimits {
        self.limits.as_deref().unwrap_or(&NONE)
    }

    /// The limits of a user, or of `group:NAME`.
    pub fn user(&self, name: &str) -> &Limits {
        let all = self.all_limits();
        all.by_name.get(name).unwrap_or(if Subject::of_key(name).is_group() { &all.group } else { &all.user })
    }

    /// The name under which a group has its limits. `None`: the jobs have no group.
    pub fn group_name(&self, group: &str) -> Option<String> {
        (!group.is_empty()).then(|| Subject::Group(group).key().into_owned())
    }

    /// Whether this owner or this group may not start jobs.
    pub fn is_banned(&self, owner: &str, group: &str) -> bool {
        self.user(owner).banned || self.group_name(group).is_some_and(|name| self.user(&name).banned)
    }

    /// Whether any user or group has a cap on live jobs. If not, these are not counted.
    pub fn caps_live_jobs(&self) -> bool {
        self.all_limits().caps_live
    }

    /// Whether anybody has a cap on running jobs, cores or GPUs.
    pub fn caps_running_jobs(&self) -> bool {
        self.all_limits().caps_running
    }

    /// The names whose usage counts more or less than once.
    pub fn weighted_users(&self) -> impl Iterator<Item = &str> {
        self.all_limits().by_name.iter().filter(|(_, limits)| limits.usage_factor > 0.0).map(|(name, _)| name.as_str())
    }

    /// The share of a task that names none: the first that it may use of those that the rules, PanDA's names, its owner,
    /// its group, its label and `*` give.
    pub fn share_of(&self, task: &Traits<'_>) -> &str {
        let Traits { owner, group, label, name, campaign, processing_type, body_type } = *task;
        let values = [owner, group, label, name, campaign, processing_type];
        let rows = self.sharing.rules.rows.iter().zip(&self.sharing.patterns);
        let matching = rows.filter(|(_, patterns)| patterns.iter().zip(values).all(|(list, value)| list.have(value)));
        let by_rules = matching.map(|(row, _)| row.share.as_str());
        let of_panda = [group, label].into_iter().filter(|_| body_type == pilot::BODY_TYPE);
        let objects = [Subject::User(owner), Subject::Group(group), Subject::Label(label), Subject::User(USER_DEFAULT)];
        let by_objects = objects.into_iter().filter_map(|subject| match subject {
            _ if subject.name().is_empty() || self.users.by_name.is_empty() => None,
            Subject::Group(_) => Some(self.user(&subject.key()).share.as_str()),
            _ => self.own_share(&subject.key()),
        });
        let named = by_rules.chain(of_panda).chain(by_objects).filter(|name| !name.is_empty());
        let mut shares = named.filter_map(|name| Some(self.share(name)?.name.as_str()));
        shares.find(|share| self.may_use_share(share, owner, group, label).is_ok()).unwrap_or(SHARE_UNDEFINED)
    }

    /// The share in this name's own object, if both exist.
    fn own_share(&self, name: &str) -> Option<&str> {
        let share = self.users.by_name.get(name)?.user.share.as_str();
        Some(share).filter(|share| !share.is_empty() && self.share(share).is_some())
    }

    /// Whether an operator has given a user or `group:NAME` a right to this share.
    pub fn has_right_to(&self, share: &str, name: &str) -> bool {
        let (limits, restricted) = (self.user(name), self.sharing.rules.restriction(share).unwrap_or_default());
        // A right to a share does not open a part of it that is restricted itself.
        let opens = |given: &&String| !given.is_empty() && given.len() >= restricted.len();
        limits.shares.iter().chain([&limits.share]).filter(opens).any(|given| is_within(share, given))
    }

    /// Whether jobs with this owner, group and label may be in a share.
    ///
    /// # Errors
    /// Why not.
    pub fn may_use_share(&self, share: &str, owner: &str, group: &str, label: &str) -> Result<(), String> {
        let of_group = || self.group_name(group).is_some_and(|name| self.has_right_to(share, &name));
        if self.has_right_to(share, owner) || of_group() {
            return Ok(());
        }
        if self.sharing.rules.restriction(share).is_some() {
            return Err("it is restricted".to_owned());
        }
        // The share of everybody gives way to what operators have said about some tasks. A task's name, campaign and
        // processing type are its owner's choice, so they would restrict nobody.
        let is_offered = || {
            let mut rows = self.sharing.rules.rows.iter().zip(&self.sharing.patterns);
            let by_rule = rows.any(|(row, [owners, groups, labels, ..])| {
                row.share == share && owners.have(owner) && groups.have(group) && labels.have(label)
            });
            by_rule || share == group || self.own_share(&Subject::Label(label).key()) == Some(share)
        };
        match self.own_share(owner).or_else(|| self.own_share(USER_DEFAULT).filter(|_| !is_offered())) {
            Some(assigned) if !is_within(share, assigned) => Err(format!("they are assigned to the share {assigned}")),
            _ => Ok(()),
        }
    }
}
