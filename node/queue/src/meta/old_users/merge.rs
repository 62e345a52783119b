//! Merges the old objects of each name into one user.

use super::{ACCOUNT, Account, QUOTA, Quota, is_default};
use crate::meta::{MetaError, MetaMachine, check};
use moso_proto::object::user::{fields_of, parent_of};
use moso_proto::object::{User, kind};
use std::collections::BTreeMap;

/// Returns the users that have the same limits as the machine's objects of the three old kinds, by name.
///
/// The result becomes replicated state when the level is logged, so it must never change either.
pub fn merged_users(machine: &MetaMachine) -> Result<BTreeMap<String, User>, MetaError> {
    let mut users = BTreeMap::<String, User>::new();
    for stored in machine.list(kind::USER) {
        users.insert(stored.name.clone(), check::read(stored)?);
    }
    // A user object without an account inherited neither a ban nor a lock.
    let mut admitted = users.clone();
    admitted.retain(|name, _| machine.get(ACCOUNT, name).is_none());
    for (name, mut user) in admitted {
        let Some(all) = parent_of(&name).and_then(|parent| users.get(parent)) else { continue };
        let spared = [("banned", all.banned && !user.banned), ("locked", all.locked && !user.locked)];
        let spared = spared.into_iter().filter(|(field, is_spared)| *is_spared && fields_of(&name).contains(field));
        user.exempt = spared.map(|(field, _)| field.to_owned()).collect();
        users.insert(name, user);
    }
    for stored in machine.list(ACCOUNT) {
        let Account { max_cores, shares, usage_factor, exempt } = check::read(stored)?;
        let user = users.entry(stored.name.clone()).or_default();
        (user.max_cores, user.shares, user.usage_factor, user.exempt) = (max_cores, shares, usage_factor, exempt);
    }
    for stored in machine.list(QUOTA) {
        let Quota { max_gpus, own_workers } = check::read(stored)?;
        let user = users.entry(stored.name.clone()).or_default();
        (user.max_gpus, user.own_workers) = (max_gpus, own_workers);
    }
    // Removing a named limit left its empty account behind, which must not bring it back.
    users.retain(|name, user| !is_default(user) || machine.get(kind::USER, name).is_some());
    Ok(users)
}
