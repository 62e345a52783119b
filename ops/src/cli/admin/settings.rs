//! `moso settings`.

use super::dry_run::NOTHING_CHANGED;
use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table};
use crate::format::text::{self, fields};
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::Client;
use moso_proto::object::{Setting, kind::SETTING};
use moso_proto::setting::{self, Schema};
use moso_proto::view::{Cluster, ShardView};
use serde_json::json;

#[derive(Debug, Subcommand)]
pub enum Settings {
    /// List all settings with their values.
    List,
    /// Show a setting: value, range, meaning.
    Get { name: String },
    /// Change a setting.
    Set {
        name: String,
        value: u64,
        /// Only show what would change, and how existing jobs and data would be affected.
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the earlier values of a setting, newest first.
    History { name: String },
}

impl Settings {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Settings::List => list(client, out).await,
            Settings::Get { name } => get(client, out, schema(&name)?).await,
            Settings::Set { name, value, dry_run } => {
                let schema = schema(&name)?;
                check(schema, value)?;
                if dry_run {
                    return try_out(client, out, schema, value).await;
                }
                let setting = Setting { value };
                client.put_object(SETTING, schema.name, &setting, None).await?;
                get(client, out, schema).await
            }
            Settings::History { name } => history(client, out, schema(&name)?).await,
        }
    }
}

fn schema(name: &str) -> Result<&'static Schema> {
    setting::find(name).ok_or_else(|| {
        let names: Vec<_> = setting::all().map(|schema| schema.name).collect();
        Usage(format!("there is no setting {name:?}; the settings are {}", names.join(", "))).into()
    })
}

fn check(schema: &Schema, value: u64) -> Result<()> {
    let Schema { name, unit, min, max, .. } = schema;
    match (*min..=*max).contains(&value) {
        true => Ok(()),
        false => Err(Usage(format!("{name} must be between {min} and {max} {unit}, not {value}")).into()),
    }
}

async fn try_out(client: &Client, out: &Output, schema: &Schema, value: u64) -> Result<()> {
    let Schema { name, unit, .. } = *schema;
    if name == setting::FEATURE_LEVEL.name {
        bail!("the feature level cannot be set: the cluster raises it automatically after an upgrade");
    }
    let set = client.find_objects::<Setting>(SETTING).await?;
    let before = |schema: &Schema| set.iter().find(|(name, _)| name == schema.name).map(|(_, setting)| setting.value);
    let after = |schema: &Schema| if schema.name == name { Some(value) } else { before(schema) };
    let now = before(schema).unwrap_or(schema.default);
    let own = if now == value { None } else { effect(&client.cluster().await?, name, (now, value)) };
    // The periods depend on each other, and even a higher value of one setting may shorten another period.
    let (old, new) = (setting::KeptDays::new(before), setting::KeptDays::new(after));
    let shortened = [
        deleted("successful jobs that ended", (old.any, new.any)),
        deleted("unsuccessful jobs that ended", (old.unsuccessful, new.unsuccessful)),
        deleted("tasks with a key, files or steps that ended", (old.with_steps, new.with_steps)),
    ];
    let effect = own.into_iter().chain(shortened.into_iter().flatten()).reduce(|all, one| format!("{all}; {one}"));
    let all = json!({"dry_run": true, "name": name, "from": now, "to": value, "consequence": effect});
    out.show(&all, |_| {
        let (now, then, effect) = (format!("{now} {unit}"), format!("{value} {unit}"), effect.unwrap_or_default());
        let rows =
            fields([("setting", &name), ("meaning", &schema.doc), ("now", &now), ("then", &then), ("effect", &effect)]);
        format!("{rows}\n{NOTHING_CHANGED}")
    })
}

/// What a change of a number of days deletes.
fn deleted(what: &str, (now, value): (u64, u64)) -> Option<String> {
    let time = text::time(text::now_ms().saturating_sub(value * 86_400_000));
    (value < now).then(|| format!("{what} before about {time} would be deleted permanently"))
}

/// What another value does to what exists now. `None`: nothing that can be known beforehand.
fn effect(cluster: &Cluster, name: &str, (now, value): (u64, u64)) -> Option<String> {
    let deleted = |what: &str| deleted(what, (now, value));
    let shards = |is: &dyn Fn(&ShardView) -> bool| {
        format!(
            "{} of {}",
            cluster.shards.iter().filter(|shard| is(shard)).count(),
            text::counted(cluster.shards.len(), "shard")
        )
    };
    match name {
        "audit_days" => deleted("audit log entries written"),
        "audit_entries_max" => (value < now).then(|| {
            format!("all but the newest {} would be deleted permanently", text::plural(value, "entry", "entries"))
        }),
        "shard_jobs_max" => Some(format!(
            "{} would refuse submissions; existing jobs are not affected",
            shards(&|shard| shard.live >= value)
        )),
        "replicas" if value > cluster.nodes.len() as u64 => {
            Some(format!("the cluster has only {}", text::counted(cluster.nodes.len(), "node")))
        }
        "replicas" if value > 0 => Some(format!(
            "{} would change their number of replicas",
            shards(&|shard| shard.replicas.len() as u64 != value)
        )),
        "body_bytes_max" | "user_tasks_max" | "user_files_mib" | "user_failed_mib" => {
            Some("applies only to new submissions and uploads".to_owned())
        }
        _ => None,
    }
}

async fn list(client: &Client, out: &Output) -> Result<()> {
    let set = client.find_objects::<Setting>(SETTING).await?;
    let value = |schema: &Schema| {
        let found = set.iter().find(|(name, _)| name == schema.name);
        found.map_or(schema.default, |(_, setting)| setting.value)
    };
    let rows: Vec<_> = setting::all().map(|s| to_json(s, value(s))).collect();
    out.show(&rows, |_| {
        let mut table = Table::new(["SETTING", "VALUE", "UNIT", "DEFAULT", "MEANING"]);
        for schema in setting::all() {
            table.row([&schema.name, &value(schema), &schema.unit, &schema.default, &schema.doc]);
        }
        table.render()
    })
}

async fn get(client: &Client, out: &Output, schema: &Schema) -> Result<()> {
    let found = client.find_object::<Setting>(SETTING, schema.name).await?;
    let value = found.map_or(schema.default, |(setting, _)| setting.value);
    out.show(&to_json(schema, value), |_| {
        fields([
            ("setting", &schema.name),
            ("value", &format!("{value} {}", schema.unit)),
            ("default", &format!("{} {}", schema.default, schema.unit)),
            ("range", &format!("{} to {}", schema.min, schema.max)),
            ("meaning", &schema.doc),
        ])
    })
}

fn to_json(schema: &Schema, value: u64) -> serde_json::Value {
    json!({
        "name": schema.name,
        "value": value,
        "unit": schema.unit,
        "min": schema.min,
        "max": schema.max,
        "default": schema.default,
        "meaning": schema.doc,
    })
}

async fn history(client: &Client, out: &Output, schema: &Schema) -> Result<()> {
    let versions = match client.object_history(SETTING, schema.name).await {
        Err(error) if error.code() == Some(moso_client::Code::NotFound) => Vec::new(),
        versions => versions?,
    };
    out.show(&versions, |versions| {
        let mut table = Table::new(["TIME", "VALUE", "VERSION", "BY"]);
        for object in versions {
            let setting = serde_json::from_str::<Setting>(&object.json);
            table.row([
                &text::time(object.time_ms),
                &setting.map_or_else(|_| "default".into(), |setting| setting.value.to_string()),
                &object.version,
                &object.author,
            ]);
        }
        table.render()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ranges_are_checked_before_anything_is_sent() {
        assert!(schema("no_such").unwrap_err().to_string().contains("archive_days"));
        let days = schema("archive_days").unwrap();
        assert!(check(days, days.max).is_ok());
        let error = check(days, days.max + 1).unwrap_err();
        assert!(error.is::<Usage>() && error.to_string().contains("days"), "{error}");
    }
}
