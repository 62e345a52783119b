//! `moso queue`.

mod edit;
mod exclusions;
mod import;
mod outages;

use super::dry_run::Consequences;
use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::kinds;
use crate::cli::output::{Output, Table};
use crate::cli::survey::stored_homes;
use crate::format::exclusions::{Decision, summary};
use crate::format::text::fields;
use crate::format::{storage, text};
use crate::sites::site::{Site, state};
use crate::sites::unsupported;
use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use moso_client::{Client, Code, Error};
use moso_proto::JobState;
use moso_proto::homes::{Homes, Range};
use moso_proto::object::kind::{OUTAGES, PANDA_QUEUE, QUEUE};
use moso_proto::object::{Queue as Object, QueueState};
use moso_proto::pool::{is_pool, name_of};
use moso_proto::v1::{ListRequest, Selector};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Queue {
    /// Create a queue.
    Create {
        #[command(flatten)]
        target: Target,
        /// Fields, as for `set`.
        #[arg(value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
        /// Allow unknown fields and pass them on to pilots.
        #[arg(long)]
        new_field: bool,
        /// Succeed without changing anything if the queue exists.
        #[arg(long)]
        if_missing: bool,
    },
    /// List queues with the number of jobs in them.
    List,
    /// Show a queue's fields, including those set for PanDA pilots, its home shard, and its jobs by kind.
    Show {
        name: String,
        /// Show all fields that pilots read, including defaults.
        #[arg(long)]
        all: bool,
    },
    /// Change fields: state, reason, until_ms, lease_ttl_ms, heartbeat_ms, max_running, max_memory_mib,
    /// max_wall_time_s, tags; or those that pilots read, such as corecount, maxrss, catchall or astorages.read_lan.
    /// Durations may be written as 10m or 2h, sizes as 16G. `tags+=TAG` adds a tag, and `tags-=TAG` removes one.
    Set {
        #[command(flatten)]
        target: Target,
        #[arg(required = true, value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
        /// Allow unknown fields and pass them on to pilots.
        #[arg(long)]
        new_field: bool,
    },
    /// Reset fields to their defaults, or to their imported values.
    Unset {
        #[command(flatten)]
        target: Target,
        #[arg(required = true, value_name = "KEY")]
        fields: Vec<String>,
    },
    /// Create and update queues from CRIC's JSON. Values set by operators are kept.
    Import(import::Import),
    /// Stop giving jobs to workers. Submissions are still accepted, and running jobs continue.
    Pause {
        #[command(flatten)]
        target: Target,
        /// Resume automatically after this time.
        #[arg(long = "for", value_parser = input::duration, value_name = "TIME")]
        time: Option<Duration>,
        /// Reason to show to users.
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Accept submissions and give out jobs again.
    Resume(Target),
    /// Refuse new submissions; jobs already submitted still run.
    Drain {
        #[command(flatten)]
        target: Target,
        /// Reason to show to users.
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Schedule a downtime, during which the queue's workers can be unreachable without losing their jobs. Workers that
    /// can still reach the cluster keep getting jobs, unless the queue is also paused.
    Downtime(outages::DowntimeArgs),
    /// Let jobs keep running while their worker is disconnected, even though another attempt may start elsewhere.
    Overlap(outages::OverlapArgs),
    /// List the queues and machines that are excluded because jobs fail there, and any overrides set by operators.
    Exclusions { name: Option<String> },
    /// Stop sending jobs to a queue or to one of its machines. Running jobs continue.
    Exclude(exclusions::Place),
    /// Lift an exclusion. With --for, the queue or machine keeps getting jobs for that long, even if they fail.
    Include(exclusions::Place),
    /// Remove a queue, or a pool (a list of queues that jobs were submitted to). It must have no jobs left.
    Remove(Target),
}

/// The queue that a command changes.
#[derive(Debug, Args)]
pub struct Target {
    name: String,
    /// Only show what would change, and what that would mean for jobs.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct Row {
    name: String,
    #[serde(flatten)]
    queue: Object,
    ready: u64,
    leased: u64,
    waiting_workers: u64,
    /// What keeps work away from it.
    #[serde(skip_serializing_if = "String::is_empty")]
    excluded: String,
}

impl Queue {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Queue::List => list(client, out).await,
            Queue::Import(import) => import.run(client, out).await,
            Queue::Remove(target) => remove(client, &name_of(&target.name), target.dry_run, out).await,
            Queue::Downtime(args) => args.run(client, out).await,
            Queue::Overlap(args) => args.run(client, out).await,
            Queue::Exclusions { name } => exclusions::list(client, name.as_deref(), out).await,
            Queue::Exclude(place) => place.exclude(client, out).await,
            Queue::Include(place) => place.include(client, out).await,
            Queue::Show { name, all } => {
                let site = Site::read(client, &name).await?;
                let counts = crate::format::kinds::count(client, &existing(&site)?.name).await;
                print(client, &site, all, Some(counts), out).await
            }
            Queue::Create { target, fields, new_field, if_missing } => {
                if if_missing
                    && client
                        .find_object::<serde_json::Value>(moso_proto::object::kind::QUEUE, &target.name)
                        .await?
                        .is_some()
                {
                    return Box::pin(Queue::Show { name: target.name, all: false }.run(client, out)).await;
                }
                let create = |site: &Site| match &site.name {
                    name if site.exists() => {
                        bail!("queue {name} already exists; use `moso queue set {name} KEY=VALUE` to change it")
                    }
                    _ => edit::set(site, &fields, new_field),
                };
                if target.name.is_empty() {
                    return Err(Usage("a queue name is required".into()).into());
                }
                target.change(client, out, create).await.inspect(|()| warn_unsupported(unsupported::assigned(&fields)))
            }
            Queue::Set { target, fields, new_field } => target
                .change(client, out, |site| edit::set(existing(site)?, &fields, new_field))
                .await
                .inspect(|()| warn_unsupported(unsupported::assigned(&fields))),
            Queue::Unset { target, fields } => {
                target.change(client, out, |site| edit::unset(existing(site)?, &fields)).await
            }
            Queue::Pause { target, time, reason } => {
                let until = time.map_or(0, |t| text::now_ms().saturating_add(t.as_millis() as u64));
                target.change(client, out, |site| in_state(site, QueueState::Paused, until, &reason)).await
            }
            Queue::Resume(target) => target.change(client, out, |site| in_state(site, QueueState::Online, 0, "")).await,
            Queue::Drain { target, reason } => {
                target.change(client, out, |site| in_state(site, QueueState::Brokeroff, 0, &reason)).await
            }
        }
    }
}

impl Target {
    async fn change(&self, client: &Client, out: &Output, change: impl Fn(&Site) -> Result<Site>) -> Result<()> {
        let before = Site::read(client, &self.name).await?;
        if !self.dry_run {
            return print(client, &before.change(client, change).await?, false, None, out).await;
        }
        let after = change(&before)?;
        let (changes, consequences) = (after.changes(&before), Consequences::of(client, after.puts()?.into()).await?);
        let mut table = Table::new(["FIELD", "NOW", "THEN"]);
        changes.iter().for_each(|one| table.row([&text::plain(&one.field), &shown(&one.from), &shown(&one.to)]));
        let said = match (before.exists(), changes.is_empty()) {
            (true, true) => "No field would change.\n".to_owned(),
            (true, false) => table.render(),
            (false, true) => format!("{} would be created.\n", self.name),
            (false, false) => format!("{} would be created.\n{}", self.name, table.render()),
        };
        let all = json!({"dry_run": true, "queue": self.name, "changes": changes, "consequences": consequences});
        out.show(&all, |_| said + &consequences.render())
    }
}

fn existing(site: &Site) -> Result<&Site> {
    let missing = || Error::Refused { code: Code::NotFound, message: format!("no queue is named {:?}", site.name) };
    Ok(Some(site).filter(|site| site.exists()).ok_or_else(missing)?)
}

fn warn_unsupported(fields: impl IntoIterator<Item = String>) {
    if let Some(warning) = unsupported::warning(fields) {
        crate::cli::output::say(warning);
    }
}

fn in_state(site: &Site, state: QueueState, until_ms: u64, reason: &str) -> Result<Site> {
    let mut site = existing(site)?.clone();
    (site.queue.state, site.queue.until_ms, site.queue.reason) = (state, until_ms, reason.to_owned());
    Ok(site)
}

async fn remove(client: &Client, name: &str, dry_run: bool, out: &Output) -> Result<()> {
    let live = JobState::ALL.into_iter().filter(|state| !state.is_final()).map(|state| state.to_string());
    let selector = Selector { queue: name.to_owned(), states: live.collect(), ..Selector::default() };
    let request = ListRequest { selector: Some(selector), limit: 1, ..ListRequest::default() };
    if let Some(job) = client.list_jobs(request).await?.jobs.first() {
        bail!("{name} still has jobs, such as {}: cancel them, or move them to another queue", job.job_id);
    }
    let site = Site::read(client, name).await?;
    if dry_run {
        // For the jobs of its pools, a queue that is gone is like one that is offline.
        let puts = if is_pool(name) { Vec::new() } else { in_state(&site, QueueState::Offline, 0, "")?.puts()?.into() };
        let consequences = Consequences::of(client, puts).await?;
        let all = json!({"dry_run": true, "queue": name, "consequences": consequences});
        return out.show(&all, |_| format!("{name} would be removed.\n{}", consequences.render()));
    }
    client.delete_object(QUEUE, name, None).await?;
    // A later queue of this name must not inherit them.
    if !site.stored_data().is_empty() {
        client.delete_object(PANDA_QUEUE, name, None).await?;
    }
    if outages::read(client, name).await?.is_some() {
        client.delete_object(OUTAGES, name, None).await?;
    }
    list(client, out).await
}

async fn list(client: &Client, out: &Output) -> Result<()> {
    let queues = client.find_objects::<Object>(QUEUE).await?;
    let (counts, decided) = (client.cluster().await?.queues, exclusions::read(client).await?);
    let row = |(name, queue): (String, Object)| {
        let queue = queue.at(text::now_ms());
        let count = counts.iter().find(|count| count.queue == name);
        let count = count.cloned().unwrap_or_default();
        let excluded = summary(&decided, &name);
        Row { name, queue, ready: count.ready, leased: count.leased, waiting_workers: count.waiting_workers, excluded }
    };
    let rows: Vec<Row> = queues.into_iter().filter(|(name, _)| !is_pool(name)).map(row).collect();
    out.show(&rows, |rows| {
        let mut table = Table::new(["QUEUE", "STATE", "READY", "LEASED", "WAITING WORKERS", "REASON", "EXCLUSIONS"]);
        for row in rows {
            table.row([
                &row.name,
                &state(row.queue.state),
                &row.ready,
                &row.leased,
                &row.waiting_workers,
                &row.queue.reason,
                &text::plain(&row.excluded),
            ]);
        }
        let mut text = table.without_empty("EXCLUSIONS").render();
        let pools: Vec<_> = counts.iter().filter(|count| is_pool(&count.queue) && count.ready > 0).collect();
        if !pools.is_empty() {
            let mut table = Table::new(["READY FOR ANY OF", "JOBS"]);
            pools.into_iter().for_each(|pool| table.row([&pool.queue, &pool.ready]));
            text += &format!("\n{}", table.render());
        }
        text
    })
}

/// Prints a queue with the data that are set for its pilots. `all`: with the defaults too.
async fn print(
    client: &Client,
    site: &Site,
    all: bool,
    counts: Option<crate::format::kinds::KindCounts>,
    out: &Output,
) -> Result<()> {
    let data = if is_pool(&site.name) { Default::default() } else { site.pilot_data() };
    let mut table = Table::new(["PILOTS READ", "FROM", "VALUE"]);
    for (field, value) in data.iter().filter(|(field, _)| all || site.data.contains_key(*field)) {
        let from = match site.data.contains_key(field) {
            true if site.is_imported(field) => "import",
            true => "operator",
            false => "default",
        };
        table.row([&text::plain(field), &from, &shown(value)]);
    }
    let mut table = if all || !site.data.is_empty() { format!("\n{}", table.render()) } else { String::new() };
    let mut fields = json!(site.queue);
    fields["pilot_data"] = data.into();
    let decided: Vec<Decision> =
        exclusions::read(client).await?.into_iter().filter(|one| one.queue == site.name).collect();
    fields["exclusions"] = json!(decided);
    let outages = outages::read(client, &site.name).await?.unwrap_or_default();
    fields["outages"] = json!(outages);
    let mut homes = Vec::new();
    if let Some(counts) = counts {
        homes = homes_of(&site.name, &stored_homes(client).await?);
        fields["homes"] = json!(homes);
        fields["kinds"] = json!(counts.kinds);
        table += &kinds::table(&site.name, &counts);
    }
    out.show(&fields, |_| {
        show(&site.name, &site.queue, &homes)
            + &crate::format::outages::describe(&outages)
            + &exclusions::told(&decided)
            + &table
    })
}

/// A value for people.
fn shown(value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) if !text.is_empty() => text::plain(text),
        value => text::plain(&value.to_string()),
    }
}

/// The shards that get a queue's new tasks. A pool has none to show, because they depend on how a submission spells it.
fn homes_of(queue: &str, homes: &Homes) -> Vec<u16> {
    if is_pool(queue) { Vec::new() } else { homes.shards_in(Range::of_queue(queue)).into_iter().collect() }
}

fn show(name: &str, queue: &Object, homes: &[u16]) -> String {
    let home = if homes.is_empty() { String::new() } else { storage::shards(homes) };
    fields([
        ("queue", &name),
        ("state", &state(queue.state)),
        ("until", &text::time(queue.until_ms)),
        ("reason", &queue.reason),
        ("lease", &text::span_ms(queue.lease_ttl_ms.into())),
        ("heartbeat", &text::span_ms(queue.heartbeat_ms.into())),
        ("max running", &text::some(queue.max_running)),
        ("max memory (MiB)", &text::some(queue.max_memory_mib.into())),
        ("max wall time", &text::span_ms(u64::from(queue.max_wall_time_s) * 1_000)),
        ("tags", &queue.tags.join(", ")),
        ("home", &home),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_names_its_homes() {
        let split = Range::of_queue("images");
        let homes = Homes::default().settled().moved(Range { first: split.last, ..split }, 5).unwrap();
        let home = |queue: &str| {
            let text = show(queue, &Object::default(), &homes_of(queue, &homes));
            text.lines().find_map(|line| Some(line.strip_prefix("home")?.trim().to_owned()))
        };
        assert_eq!(home("images").unwrap(), "shards 1, 5");
        assert_eq!(home("mail").unwrap(), "shard 1");
        assert_eq!(home("images,mail"), None);
    }
}
