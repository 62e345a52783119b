//! `moso user offboard`: ends the rights that would outlast a person's login.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, say};
use crate::format::limits::jobs_of;
use crate::format::text;
use anyhow::{Context as _, Result};
use moso_client::{Client, Code};
use moso_credentials::token::LEEWAY_S;
use moso_proto::object::Subject;
use serde_json::json;

pub async fn run(client: &Client, name: &str, dry_run: bool, out: &Output) -> Result<()> {
    if name.is_empty() || !Subject::of_key(name).is_single_user() {
        return Err(Usage(format!("{name:?} is not the name of one user")).into());
    } else if client.user().as_deref() == Some(name) {
        return Err(Usage("this would lock you out: ask another operator to run it".into()).into());
    }
    // The lock comes first, so that no new schedule appears. A node's clock may be ahead of this one.
    if !dry_run {
        let from_s = text::now_ms() / 1_000 + LEEWAY_S;
        super::set::set(
            client,
            name,
            &[("locked".into(), "true".into()), ("tokens_from_s".into(), from_s.to_string())],
        )
        .await?;
    }
    let unfinished = || format!("cannot end all schedules of {name}: run the command again");
    let mut schedules = client.schedules(None).await.with_context(unfinished)?;
    schedules.retain(|schedule| schedule.owner == name || schedule.author == name);
    for schedule in schedules.iter().filter(|_| !dry_run) {
        let handle = client.schedule(&schedule.name).owner(&schedule.owner);
        // Another owner needs the definition to declare the schedule again.
        let ended = if schedule.owner == name { handle.remove().await } else { handle.pause().await };
        if let Err(error) = ended
            && error.code() != Some(Code::NotFound)
        {
            return Err(error).with_context(unfinished);
        }
    }
    let (removed, paused): (Vec<_>, Vec<_>) = schedules.into_iter().partition(|schedule| schedule.owner == name);
    out.show(&json!({ "user": name, "removed": removed, "paused": paused, "dry_run": dry_run }), |_| {
        let is = if dry_run { "would be" } else { "is" };
        let mut lines =
            vec![format!("user {name} {is} locked out, and every token of theirs and their workers {is} revoked")];
        lines.extend(removed.iter().map(|own| format!("schedule {} {is} removed", own.name)));
        lines.extend(paused.iter().map(|other| {
            format!("schedule {} {is} paused: its owner {} must renew and resume it", other.name, other.owner)
        }));
        lines.join("\n")
    })?;
    let live = super::live(client, jobs_of(name)).await?;
    if let jobs @ 1.. = live.live() {
        say(format!("their jobs ({jobs}) continue: `moso kill --owner {}` ends them", text::quoted(name)));
    } else if removed.is_empty() && paused.is_empty() {
        say(format!("found no schedules or live jobs of {name:?}: check the spelling if you expected some"));
    }
    Ok(())
}
