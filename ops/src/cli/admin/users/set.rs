//! `moso user set`. The fields of a name are in three objects, which people need not know.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table};
use crate::fields;
use crate::format::limits::{jobs_of, obstacles};
use anyhow::Result;
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_proto::TaskState;
use moso_proto::object::account::{Account, Accounts, EVERY_GROUP, Quota, fields_of, parent_of};
use moso_proto::object::{EVERYBODY, Subject, User, kind};
use moso_proto::v1::{CountRequest, LiveCount, Selector};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The fields that are in an [`Account`].
const OF_ACCOUNT: [&str; 3] = ["max_cores", "shares", "usage_factor"];

/// The value of a field that is not set.
fn unset(field: &str) -> Value {
    match field {
        "banned" | "locked" => json!(false),
        "share" => json!(""),
        "shares" | "own_workers" => json!([]),
        "usage_factor" => json!(0.0),
        _ => json!(0),
    }
}

/// Sets those fields of an object that are `its`. An empty value unsets one.
fn assign<T>(object: &T, fields: &[(String, String)], its: impl Fn(&str) -> bool) -> Result<T>
where
    T: Serialize + serde::de::DeserializeOwned,
{
    let fields = fields.iter().filter(|(field, _)| its(field));
    let unused: Vec<(&str, Value)> = fields.clone().map(|(field, _)| (field.as_str(), unset(field))).collect();
    let text = |(field, value): &(String, String)| match unset(field) {
        unset @ (Value::Bool(_) | Value::Number(_)) if value.is_empty() => (field.clone(), unset.to_string()),
        _ => (field.clone(), value.clone()),
    };
    fields::assign_also(object, &unused, &fields.map(text).collect::<Vec<_>>())
}

fn user_with(user: &User, fields: &[(String, String)]) -> Result<User> {
    assign(user, fields, |field| !OF_ACCOUNT.contains(&field) && !Quota::FIELDS.contains(&field))
}

fn quota_with(quota: &Quota, fields: &[(String, String)]) -> Result<Quota> {
    assign(quota, fields, |field| Quota::FIELDS.contains(&field))
}

/// `0` and `false` mean what they say, so they exempt from what would be inherited now.
fn account_with(account: &Account, name: &str, fields: &[(String, String)], all: &Accounts) -> Result<Account> {
    let mut account = assign(account, fields, |field| OF_ACCOUNT.contains(&field))?;
    let parents = parent_of(name).map_or(Value::Null, |parent| json!(all.limits(parent)));
    // Without an account, a user's object has admitted them. Setting another field must not shut them out.
    if all.users.contains_key(name) && !all.accounts.contains_key(name) {
        let own = json!(all.limits(name));
        let is_spared = |field: &&str| parents[*field] == true && own[*field] != true;
        account.exempt.extend(["banned", "locked"].into_iter().filter(is_spared).map(str::to_owned));
    }
    let own =
        [json!(user_with(&User::default(), fields)?), json!(account), json!(quota_with(&Quota::default(), fields)?)];
    for (field, value) in fields {
        let is_set = |object: &Value| object.get(field).is_some_and(|value| *value != unset(field));
        account.exempt.retain(|other| other != field);
        if !value.is_empty() && !own.iter().any(is_set) && is_set(&parents) {
            account.exempt.push(field.clone());
        }
    }
    Ok(account)
}

/// All objects as they would be after the change.
async fn changed(client: &Client, all: &Accounts, name: &str, fields: &[(String, String)]) -> Result<Accounts> {
    if let Some((field, _)) = fields.iter().find(|(field, _)| !fields_of(name).contains(&field.as_str())) {
        let known = fields_of(name).join(", ");
        return Err(Usage(format!("there is no field {field:?} for {name}; the fields are {known}")).into());
    }
    let mut then = all.clone();
    let user = user_with(&all.users.get(name).cloned().unwrap_or_default(), fields)?;
    let account = account_with(&all.accounts.get(name).cloned().unwrap_or_default(), name, fields, all)?;
    // A share that is assigned may be created later.
    for share in account.shares.iter().filter(|_| fields.iter().any(|(field, _)| field == "shares")) {
        client.require_object::<Value>(kind::SHARE, share).await?;
    }
    let old_quota = all.quotas.get(name).cloned().unwrap_or_default();
    let quota = quota_with(&old_quota, fields)?;
    if quota != old_quota {
        for queue in quota.own_workers.iter().filter(|queue| *queue != "*" && !old_quota.own_workers.contains(queue)) {
            client.require_object::<Value>(kind::QUEUE, queue).await?;
        }
        then.quotas.insert(name.to_owned(), quota);
    }
    then.users.insert(name.to_owned(), user);
    then.accounts.insert(name.to_owned(), account);
    Ok(then)
}

/// A share may be created after it was assigned, but more often its name is mistyped.
pub async fn warn_of_share(client: &Client, fields: &[(String, String)], out: &Output) -> Result<()> {
    for (_, share) in fields.iter().filter(|(field, share)| field == "share" && !share.is_empty()) {
        if client.find_object::<Value>(kind::SHARE, share).await?.is_none() {
            out.cut(format!(
                "warning: no share is named {share:?}, so this has no effect until `moso share set` creates it"
            ))?;
        }
    }
    Ok(())
}

pub async fn set(client: &Client, name: &str, fields: &[(String, String)]) -> Result<()> {
    let all = super::accounts(client).await?;
    let then = changed(client, &all, name, fields).await?;
    // This comes first, so that a new user is at no moment free of a ban of everybody.
    if all.accounts.get(name) != then.accounts.get(name) {
        let change = |account: &mut Account| account_with(account, name, fields, &all).map(|new| *account = new);
        client.change_or_create_object(kind::ACCOUNT, name, change).await?;
    }
    if all.quotas.get(name) != then.quotas.get(name) {
        let change = |quota: &mut Quota| quota_with(quota, fields).map(|new| *quota = new);
        client.change_or_create_object(kind::QUOTA, name, change).await?;
    }
    let change = |user: &mut User| user_with(user, fields).map(|new| *user = new);
    client.change_or_create_object(kind::USER, name, change).await.map(drop)
}

#[derive(Serialize)]
struct Effect {
    name: String,
    live: LiveCount,
    /// Each as `FIELD OLD -> NEW`.
    changes: Vec<String>,
    stopped_by: Vec<String>,
}

/// Shows whose limits would change, among those with jobs, and what would hold them back.
pub async fn preview(client: &Client, name: &str, fields: &[(String, String)], out: &Output) -> Result<()> {
    let now = super::accounts(client).await?;
    let then = changed(client, &now, name, fields).await?;
    let effect = |(name, live): (String, LiveCount)| {
        let limits = then.limits(&name);
        let [old, new] = [json!(now.limits(&name)), json!(limits)];
        let change = |field: &&str| {
            let [old, new] = [&old, &new].map(|limits| limits.get(field).cloned().unwrap_or_else(|| unset(field)));
            (old != new).then(|| format!("{field} {old} -> {new}"))
        };
        let changes: Vec<String> = fields_of(&name).iter().filter_map(change).collect();
        (!changes.is_empty()).then(|| Effect { stopped_by: obstacles(&limits, &live), name, live, changes })
    };
    let effects: Vec<Effect> = concerned(client, name).await?.into_iter().filter_map(effect).collect();
    out.show(&effects, |effects| {
        if effects.is_empty() {
            return "nothing would change".to_owned();
        }
        let mut table = Table::new(["USER", "RUNNING", "CORES", "READY", "WOULD CHANGE", "THEN STOPPED BECAUSE"]);
        for Effect { name, live, changes, stopped_by } in effects {
            table.row([name, &live.running, &live.cores, &live.ready, &changes.join(", "), &stopped_by.join("; ")]);
        }
        format!("{}\nNothing was changed. Lowering a limit does not stop running jobs.", table.render().trim_end())
    })
}

/// This name and those with live jobs that inherit from it, each with these jobs.
async fn concerned(client: &Client, name: &str) -> Result<Vec<(String, LiveCount)>> {
    let mut found = vec![(name.to_owned(), LiveCount::default())];
    let mut names = BTreeSet::new();
    match name {
        EVERYBODY => {
            let live = client.count_live(CountRequest { by_owner: true, ..CountRequest::default() }).await?;
            found.extend(live.into_iter().map(|live| (live.owner.clone(), live)));
        }
        EVERY_GROUP => {
            let states = TaskState::LIVE.map(|state| state.name().to_owned()).to_vec();
            let mut tasks = client.stream_tasks(Selector { states, ..Selector::default() });
            while let Some(task) = tasks.try_next().await? {
                names.extend((!task.group.is_empty()).then(|| Subject::Group(&task.group).key().into_owned()));
            }
        }
        _ => names.extend(found.pop().map(|(name, _)| name)),
    }
    for name in names {
        let live = super::live(client, jobs_of(&name)).await?;
        found.push((name, live));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_exempts_from_a_cap_and_nothing_inherits_it() {
        let everybody = (EVERYBODY.to_owned(), User { max_running: 5, ..User::default() });
        let (mut all, mut account) = (Accounts::new([everybody], []), Account::default());
        for (word, expected) in
            [("banned=false", 5), ("max_running=0", 0), ("max_cores=4", 0), ("max_running=", 5), ("max_running=7", 7)]
        {
            let fields = [crate::cli::input::assignment(word).unwrap()];
            account = account_with(&account, "ann", &fields, &all).unwrap();
            all.users.insert("ann".into(), user_with(&User::default(), &fields).unwrap());
            all.accounts.insert("ann".into(), account.clone());
            assert_eq!(all.limits("ann").max_running, expected, "{word}");
        }
        assert_eq!((account.max_cores, account.exempt.len()), (4, 0));
    }
}
