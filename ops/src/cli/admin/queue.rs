//! `moso queue`.

use super::fields as object_fields;
use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use crate::format::text::fields;
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::{Client, Code};
use moso_proto::JobState;
use moso_proto::object::{Queue as Object, QueueState, kind::QUEUE};
use moso_proto::pool::{is_pool, name_of};
use moso_proto::v1::{ListRequest, Selector};
use serde::Serialize;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Queue {
    /// Create a queue.
    Create {
        name: String,
        /// Fields, as for `set`.
        #[arg(value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
    },
    /// List queues with the number of jobs in them.
    List,
    /// Show a queue's fields.
    Show { name: String },
    /// Change fields: state, reason, until_ms, lease_ttl_ms, heartbeat_ms, max_running, max_memory_mib,
    /// max_wall_time_s, tags. Durations may be written as 10m or 2h.
    Set {
        name: String,
        #[arg(required = true, value_parser = input::assignment, value_name = "KEY=VALUE")]
        fields: Vec<(String, String)>,
    },
    /// Stop giving jobs to workers. Submissions are still accepted, and running jobs continue.
    Pause {
        name: String,
        /// Resume automatically after this time.
        #[arg(long = "for", value_parser = input::duration, value_name = "TIME")]
        time: Option<Duration>,
        /// Reason, shown to people.
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Accept submissions and give out jobs again.
    Resume { name: String },
    /// Refuse new submissions; jobs already submitted still run.
    Drain {
        name: String,
        /// Reason, shown to people.
        #[arg(long, default_value = "")]
        reason: String,
    },
    /// Remove a queue, or a list of queues to which somebody submitted, that has no jobs left.
    Remove { name: String },
}

#[derive(Serialize)]
struct Row {
    name: String,
    #[serde(flatten)]
    queue: Object,
    ready: u64,
    leased: u64,
    waiting_workers: u64,
}

impl Queue {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let (name, queue) = match self {
            Queue::List => return list(client, out).await,
            Queue::Remove { name } => return remove(client, &name_of(&name), out).await,
            Queue::Show { name } => {
                let (queue, _) = client.require_object(QUEUE, &name).await?;
                (name, queue)
            }
            Queue::Create { name, fields } => {
                if name.is_empty() {
                    return Err(Usage("a queue needs a name".into()).into());
                }
                let queue = object_fields::assign(&Object::default(), &fields)?;
                let created = client.put_object(QUEUE, &name, &queue, Some(0)).await;
                if created.as_ref().is_err_and(|error| error.code() == Some(Code::VersionMismatch))
                    && client.find_object::<Object>(QUEUE, &name).await?.is_some()
                {
                    bail!("queue {name} exists already; `moso queue set {name} KEY=VALUE` changes it");
                }
                created?;
                (name, queue)
            }
            Queue::Set { name, fields } => {
                let queue = client
                    .change_object::<_, anyhow::Error>(QUEUE, &name, |queue: &mut Object| {
                        *queue = object_fields::assign(queue, &fields)?;
                        Ok(())
                    })
                    .await?;
                (name, queue)
            }
            Queue::Pause { name, time, reason } => {
                let until = time.map_or(0, |t| text::now_ms().saturating_add(t.as_millis() as u64));
                let queue = client.set_queue_state(&name, QueueState::Paused, until, &reason).await?;
                (name, queue)
            }
            Queue::Resume { name } => {
                let queue = client.set_queue_state(&name, QueueState::Online, 0, "").await?;
                (name, queue)
            }
            Queue::Drain { name, reason } => {
                let queue = client.set_queue_state(&name, QueueState::Brokeroff, 0, &reason).await?;
                (name, queue)
            }
        };
        out.show(&queue, |queue| show(&name, queue))
    }
}

async fn remove(client: &Client, name: &str, out: &Output) -> Result<()> {
    let live = JobState::ALL.into_iter().filter(|state| !state.is_final()).map(|state| state.to_string());
    let selector = Selector { queue: name.to_owned(), states: live.collect(), ..Selector::default() };
    let request = ListRequest { selector: Some(selector), limit: 1, ..ListRequest::default() };
    if let Some(job) = client.list_jobs(request).await?.jobs.first() {
        bail!("{name} still has jobs, such as {}: end them, or move them to another queue", job.job_id);
    }
    client.delete_object(QUEUE, name, None).await?;
    list(client, out).await
}

async fn list(client: &Client, out: &Output) -> Result<()> {
    let queues = client.find_objects::<Object>(QUEUE).await?;
    let counts = client.cluster().await?.queues;
    let row = |(name, queue)| {
        let count = counts.iter().find(|count| count.queue == name);
        let count = count.cloned().unwrap_or_default();
        Row { name, queue, ready: count.ready, leased: count.leased, waiting_workers: count.waiting_workers }
    };
    let rows: Vec<Row> = queues.into_iter().filter(|(name, _)| !is_pool(name)).map(row).collect();
    out.show(&rows, |rows| {
        let mut table = Table::new(["QUEUE", "STATE", "READY", "LEASED", "WAITING WORKERS", "REASON"]);
        for row in rows {
            table.row([
                &row.name,
                &state(row.queue.state),
                &row.ready,
                &row.leased,
                &row.waiting_workers,
                &row.queue.reason,
            ]);
        }
        let mut text = table.render();
        let pools: Vec<_> = counts.iter().filter(|count| is_pool(&count.queue) && count.ready > 0).collect();
        if !pools.is_empty() {
            let mut table = Table::new(["READY FOR ANY OF", "JOBS"]);
            pools.into_iter().for_each(|pool| table.row([&pool.queue, &pool.ready]));
            text += &format!("\n{}", table.render());
        }
        text
    })
}

fn show(name: &str, queue: &Object) -> String {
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
    ])
}

fn state(state: QueueState) -> String {
    format!("{state:?}").to_lowercase()
}
