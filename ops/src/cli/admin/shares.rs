//! `moso share`, `moso shares`: how the cores are divided.

mod import;
mod rules;

use crate::cli::output::{Output, Table};
use crate::format::shares::{Part, Targets, count, divide, of, parts, week};
use crate::format::text;
use anyhow::Result;
use clap::Subcommand;
use import::Import;
use moso_client::Client;
use moso_proto::object::share_rules::is_within;
use moso_proto::object::{Limits, Share as Target, Subject, kind};
use moso_proto::v1::LiveCount;
use serde::Serialize;
use std::path::Path;

#[derive(Debug, Subcommand)]
pub enum Share {
    /// Set a share's target, relative to its sibling shares. `Production/MC` is a subshare of `Production`.
    Set {
        name: String,
        #[arg(value_parser = crate::format::parse::target)]
        target: f64,
        /// Only show how many cores each share would get with the jobs that are currently running and waiting.
        #[arg(long)]
        dry_run: bool,
    },
    /// List shares and their usage.
    List,
    /// Import shares from PanDA's GLOBAL_SHARES table.
    Import(Import),
    /// Restrict a share and its subshares to users who have been granted access, for example with `moso user set ann
    /// shares=NAME`.
    Restrict { name: String },
    /// Lift a share's restriction, so that anyone who is not assigned to another share can use it.
    Open { name: String },
    /// Assign tasks to shares by owner, group, label, name, campaign or processing type.
    #[command(subcommand)]
    Rule(rules::Rule),
    /// Remove a share; its jobs then count as jobs of an unknown share.
    Remove { name: String },
}

impl Share {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Share::Set { name, target, dry_run: true } => return preview(client, name, target, out).await,
            Share::Set { name, target, .. } => {
                client.put_object(kind::SHARE, &name, &Target { target }, None).await?;
            }
            Share::Remove { name } => {
                client.delete_object(kind::SHARE, &name, None).await?;
            }
            Share::Import(import) => return import.run(client, out).await,
            Share::Restrict { name } => rules::restrict(client, &name, true).await?,
            Share::Open { name } => rules::restrict(client, &name, false).await?,
            Share::Rule(rule) => return rule.run(client, out).await,
            Share::List => {}
        }
        list(client, out).await
    }
}

#[derive(Serialize)]
struct Row {
    #[serde(flatten)]
    part: Part,
    /// The users and groups with a right to it. Absent: it is not restricted.
    #[serde(skip_serializing_if = "Option::is_none")]
    only_for: Option<Vec<String>>,
}

async fn list(client: &Client, out: &Output) -> Result<()> {
    let targets: Targets = client.find_objects(kind::SHARE).await?;
    let cluster = client.cluster().await?;
    let live = client.count_live(count()).await?;
    let groups = Some(Path::new(&cluster.history)).filter(|folder| folder.is_dir()).map(|folder| week().run(folder));
    let week =
        groups.transpose()?.map(|groups| groups.into_iter().map(|(mut group, sum)| (group.remove(0), sum.cpu_ms)));
    let parts = parts(targets, &live, week.map(Iterator::collect));
    let (rules, users) = (crate::shares::rules::read(client).await?, super::users::objects(client).await?);
    let limits: Vec<_> = users.keys().map(|name| (name.as_str(), Limits::of(name, &users))).collect();
    let row = |part: Part| {
        let only_for = rules.restriction(&part.name).map(|whole| {
            let opens = |given: &String| is_within(&part.name, given) && is_within(given, whole);
            let entitled = limits.iter().filter(|(_, has)| has.shares.iter().chain([&has.share]).any(opens));
            entitled
                .map(|(name, _)| (*name).to_owned())
                .filter(|name| !matches!(Subject::of_key(name), Subject::Label(_)))
                .collect()
        });
        Row { part, only_for }
    };
    out.show(&parts.into_iter().map(row).collect::<Vec<_>>(), |rows| {
        let mut table =
            Table::new(["SHARE", "TARGET", "PERCENT", "CORES", "GPUS", "NOW %", "WEEK %", "READY", "FOR", ""]);
        for Row { part, only_for } in rows {
            let [percent, now] = [part.percent, part.now].map(|percent| format!("{percent:.1}"));
            let week = part.week.map_or_else(String::new, |week| format!("{week:.1}"));
            let state = if part.is_below() { "below its target" } else { "" };
            let who = match only_for.as_deref() {
                None => "all".to_owned(),
                Some([]) => "operators".to_owned(),
                Some(names @ ([_] | [_, _] | [_, _, _])) => names.join(" "),
                Some(names) => text::plural(names.len(), "user or group", "users and groups"),
            };
            let LiveCount { cores, gpus, ready, .. } = &part.live;
            table.row([
                &part.name,
                &part.target,
                &percent,
                cores,
                &text::some(*gpus),
                &now,
                &week,
                ready,
                &who,
                &state,
            ]);
        }
        match rules.rows.is_empty() {
            true => table.render(),
            false => format!("{}\n\n{}", table.render().trim_end(), rules::render(&rules.rows)),
        }
    })
}

#[derive(Serialize)]
struct Change {
    share: String,
    cores: u64,
    now: f64,
    then: f64,
}

async fn preview(client: &Client, name: String, target: f64, out: &Output) -> Result<()> {
    let (mut targets, live): (Targets, _) =
        (client.find_objects(kind::SHARE).await?, client.count_live(count()).await?);
    let now = divide(&targets, &live);
    targets.retain(|(other, _)| *other != name);
    targets.push((name, Target { target }));
    let then = divide(&targets, &live);
    let change = |(share, cores): (&String, &f64)| Change {
        cores: of(&live, share).cores,
        now: now.get(share).copied().unwrap_or(0.0).round(),
        then: cores.round(),
        share: share.clone(),
    };
    let changes: Vec<Change> = then.iter().map(change).collect();
    out.show(&changes, |changes| {
        let mut table = Table::new(["SHARE", "CORES", "PART NOW", "PART THEN"]);
        changes.iter().for_each(|row| table.row([&row.share, &row.cores, &row.now, &row.then]));
        table.render()
    })
}
