//! `moso share`, `moso shares`: how the cores are divided.

use super::import::Import;
use crate::cli::output::{Output, Table};
use crate::format::shares::{Targets, count, divide, of, parts, week};
use anyhow::Result;
use clap::Subcommand;
use moso_client::Client;
use moso_proto::level;
use moso_proto::object::{Share as Target, kind};
use serde::Serialize;
use std::path::Path;

#[derive(Debug, Subcommand)]
pub enum Share {
    /// Set a share's target, relative to those of the shares beside it. `Production/MC` is a part of `Production`.
    Set {
        name: String,
        #[arg(value_parser = crate::format::parse::target)]
        target: f64,
        /// Change nothing, but show how many cores each share would get, as long as the same jobs run and wait.
        #[arg(long)]
        dry_run: bool,
    },
    /// List shares with what they use.
    List,
    /// Set shares as in PanDA, from its table GLOBAL_SHARES.
    Import(Import),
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
            Share::List => {}
        }
        list(client, out).await
    }
}

async fn list(client: &Client, out: &Output) -> Result<()> {
    let targets: Targets = client.find_objects(kind::SHARE).await?;
    let cluster = client.cluster().await?;
    // Older nodes do not count jobs by share.
    let live = if cluster.feature_level < level::PLANS { Vec::new() } else { client.count_live(count()).await? };
    let groups = Some(Path::new(&cluster.history)).filter(|folder| folder.is_dir()).map(|folder| week().run(folder));
    let week =
        groups.transpose()?.map(|groups| groups.into_iter().map(|(mut group, sum)| (group.remove(0), sum.cpu_ms)));
    let parts = parts(targets, &live, week.map(Iterator::collect));
    out.show(&parts, |parts| {
        let mut table = Table::new(["SHARE", "TARGET", "PERCENT", "CORES", "NOW %", "WEEK %", "READY", ""]);
        for part in parts {
            let [percent, now] = [part.percent, part.now].map(|percent| format!("{percent:.1}"));
            let week = part.week.map_or_else(String::new, |week| format!("{week:.1}"));
            let state = if part.is_below() { "below its target" } else { "" };
            table.row([&part.name, &part.target, &percent, &part.live.cores, &now, &week, &part.live.ready, &state]);
        }
        table.render()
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
