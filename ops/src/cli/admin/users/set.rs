//! `moso user set`: changes the fields of a user or group, or shows what a change would do.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table};
use crate::fields;
use crate::format::limits::{jobs_of, obstacles};
use anyhow::Result;
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_proto::TaskState;
use moso_proto::object::user::{fields_of, parent_of};
use moso_proto::object::{EVERY_GROUP, EVERYBODY, Limits, Subject, User, kind};
use moso_proto::v1::{CountRequest, LiveCount, Selector};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

type Users = BTreeMap<String, User>;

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

/// Sets fields, and unsets those with an empty value. `0` and `false` mean what they say, so they exempt the user from
/// what would be inherited from `all` now.
fn assign(user: &User, name: &str, fields: &[(String, String)], all: &Users) -> Result<User> {
    let unused: Vec<(&str, Value)> = fields.iter().map(|(field, _)| (field.as_str(), unset(field))).collect();
    let text = |(field, value): &(String, String)| match unset(field) {
        unset @ (Value::Bool(_) | Value::Number(_)) if value.is_empty() => (field.clone(), unset.to_string()),
        _ => (field.clone(), value.clone()),
    };
    let mut user = fields::assign_also(user, &unused, &fields.iter().map(text).collect::<Vec<_>>())?;
    let (own, parents) = (json!(user), json!(parent_of(name).and_then(|parent| all.get(parent))));
    for (field, value) in fields {
        let is_set = |object: &Value| object.get(field).is_some_and(|value| *value != unset(field));
        user.exempt.retain(|other| other != field);
        if !value.is_empty() && !is_set(&own) && is_set(&parents) {
            user.exempt.push(field.clone());
        }
    }
    Ok(user)
}

/// Checks a change, and returns the object as it would be afterwards.
async fn check(client: &Client, all: &Users, name: &str, fields: &[(String, String)]) -> Result<User> {
    if let Some((field, _)) = fields.iter().find(|(field, _)| !fields_of(name).contains(&field.as_str())) {
        let known = fields_of(name).join(", ");
        return Err(Usage(format!("there is no field {field:?} for {name}; the fields are {known}")).into());
    }
    let old = all.get(name).cloned().unwrap_or_default();
    let new = assign(&old, name, fields, all)?;
    // A share that is assigned may be created later.
    for share in new.shares.iter().filter(|_| fields.iter().any(|(field, _)| field == "shares")) {
        client.require_object::<Value>(kind::SHARE, share).await?;
    }
    for queue in new.own_workers.iter().filter(|queue| *queue != "*" && !old.own_workers.contains(queue)) {
        client.require_object::<Value>(kind::QUEUE, queue).await?;
    }
    Ok(new)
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
    let all = super::objects(client).await?;
    check(client, &all, name, fields).await?;
    let change = |user: &mut User| assign(user, name, fields, &all).map(|new| *user = new);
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
    let now = super::objects(client).await?;
    let mut then = now.clone();
    then.insert(name.to_owned(), check(client, &now, name, fields).await?);
    let effect = |(name, live): (String, LiveCount)| {
        let limits = Limits::of(&name, &then);
        let [old, new] = [json!(Limits::of(&name, &now)), json!(limits)];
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
        let everybody = User { max_running: 5, banned: true, ..User::default() };
        let mut all = Users::from([(EVERYBODY.to_owned(), everybody), ("ann".to_owned(), User::default())]);
        for (word, expected) in [
            ("locked=false", (5, true)),
            ("max_running=0", (0, true)),
            ("banned=false", (0, false)),
            ("max_cores=4", (0, false)),
            ("max_running=", (5, false)),
            ("banned=", (5, true)),
            ("max_running=7", (7, true)),
        ] {
            let fields = [crate::cli::input::assignment(word).unwrap()];
            let ann = assign(&all["ann"], "ann", &fields, &all).unwrap();
            all.insert("ann".to_owned(), ann);
            let limits = Limits::of("ann", &all);
            assert_eq!((limits.max_running, limits.banned), expected, "{word}");
        }
        assert_eq!(all["ann"], User { max_running: 7, max_cores: 4, ..User::default() });
    }
}
