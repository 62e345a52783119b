//! `moso schedule`.

use super::submit::Submit;
use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table, say};
use crate::cli::{input, last};
use crate::format::{schedule as format, text};
use anyhow::Result;
use clap::{Arg, Args, Subcommand};
use moso_client::Client;
use moso_client::schedules::{Missed, Overlap, ScheduleHandle, ScheduleInfo, ScheduleSpec};
use serde_json::json;
use std::time::Duration;

/// Options of `moso submit` that a schedule refuses. They are still parsed, so that the error can give the reason.
const REFUSED: &[&str] = &[
    "wait",
    "task_key",
    "not_before",
    "expires",
    "after",
    "after_any",
    "input",
    "watch",
    "files_per_job",
    "size_per_job",
    "time_per_job",
    "like",
    "events_per_file",
];

#[derive(Debug, Subcommand)]
pub enum Schedule {
    /// Create a schedule, or replace your schedule of the same name.
    #[command(mut_args = adapt_help)]
    Create(Box<Create>),
    /// List schedules.
    List {
        /// Only schedules of this owner.
        #[arg(long)]
        owner: Option<String>,
    },
    /// Show a schedule with its next runs, last task and last error.
    Show(Named),
    /// Submit the schedule's task once now, for example to test it.
    Run(Named),
    /// Stop submitting tasks until the schedule is resumed.
    Pause(Named),
    /// Continue with the next period.
    Resume(Named),
    /// Create the schedule again with your present rights. One that needs an operator's rights expires without this.
    Renew(Named),
    /// Remove a schedule. Tasks that it has already submitted continue.
    #[command(alias = "delete")]
    Remove(Named),
}

#[derive(Debug, Args)]
pub struct Create {
    /// Name of the schedule.
    #[arg(value_name = "NAME")]
    schedule: String,
    /// When to submit the task: 'MINUTE HOUR DAY MONTH WEEKDAY' in quotes, optionally with seconds first, or a word
    /// such as @daily.
    #[arg(long, value_name = "EXPRESSION")]
    cron: String,
    /// Time zone of the expression, such as Europe/Zurich.
    #[arg(long, alias = "timezone", default_value = "UTC", value_name = "ZONE")]
    time_zone: String,
    /// Whether to skip a period or allow another task if the previous task has not ended.
    #[arg(long, default_value = "skip", value_name = "skip|allow")]
    overlap: Overlap,
    /// After an outage, whether to run the latest missed period, or skip it if it is over five minutes late.
    #[arg(long, default_value = "run-once", value_name = "run-once|skip")]
    missed: Missed,
    /// Close the jobs of each task that are not running after this time, such as 2h.
    #[arg(long, value_parser = input::duration, value_name = "TIME")]
    expires_after: Option<Duration>,
    #[command(flatten)]
    pub task: Submit,
}

#[derive(Debug, Args)]
pub struct Named {
    /// Name of the schedule.
    name: String,
    /// Owner of the schedule. Default: you.
    #[arg(long)]
    owner: Option<String>,
}

fn adapt_help(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "name" => arg.help("Name of the tasks, to which the period is appended. Default: the schedule's name"),
        "stdout" => arg.help("Directory for the jobs' standard output, ending in /, or a path with {task} or {job}"),
        id if REFUSED.contains(&id) => arg.hide(true),
        _ => arg,
    }
}

impl Schedule {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let (done, schedule) = match self {
            Schedule::List { owner } => return out.show(&client.schedules(owner.as_deref()).await?, |all| table(all)),
            Schedule::Show(named) => return show(client, &named.handle(client).info().await?, out).await,
            Schedule::Run(named) => {
                let reply = named.handle(client).run_now().await?;
                last::remember(client, &reply);
                return out.show(&reply, |reply| reply.task_id.to_string());
            }
            Schedule::Create(create) => create.run(client).await?,
            Schedule::Pause(named) => ("paused", named.handle(client).pause().await?),
            Schedule::Resume(named) => ("resumed", named.handle(client).resume().await?),
            Schedule::Renew(named) => ("renewed", named.handle(client).renew().await?),
            Schedule::Remove(named) => {
                let mut removed = named.handle(client).remove().await?;
                (removed.next_ms, removed.rights_until_ms) = Default::default();
                ("removed", removed)
            }
        };
        if let Some(rights) = format::rights(&schedule) {
            say(format!("the schedule needs the rights of an {rights}: `moso schedule renew` extends them"));
        }
        let next = schedule.next_ms.first().map(|ms| format!("; its next run is at {}", text::time(*ms)));
        out.show(&schedule, |_| format!("{done} schedule {}{}", schedule.name, next.unwrap_or_default()))
    }
}

impl Create {
    /// Returns what was done, and the schedule.
    async fn run(self, client: &Client) -> Result<(&'static str, ScheduleInfo)> {
        if self.task.wait {
            return Err(Usage("a schedule never ends, so --wait would not return: omit it".into()).into());
        }
        let options = self.task.resolve(client).await?;
        if options.allow_overlap && self.overlap == Overlap::Skip {
            say("--allow-overlap applies to the attempts of a job; to let tasks overlap, use --overlap allow");
        }
        let existed = client.schedule(&self.schedule).owner(&options.owner).info().await.is_ok();
        let mut spec = ScheduleSpec::new(self.schedule, self.cron).time_zone(self.time_zone);
        (spec.overlap, spec.missed, spec.expires_after) = (self.overlap, self.missed, self.expires_after);
        let schedule = options.schedule(client, spec).await?;
        if schedule.paused {
            say("the schedule is still paused: start it with `moso schedule resume`");
        }
        Ok((if existed { "replaced" } else { "created" }, schedule))
    }
}

impl Named {
    fn handle(self, client: &Client) -> ScheduleHandle {
        client.schedule(self.name).owner(self.owner.unwrap_or_default())
    }
}

async fn show(client: &Client, schedule: &ScheduleInfo, out: &Output) -> Result<()> {
    // The cluster may have forgotten the task by now.
    let last_state = match schedule.last_task_id {
        Some(id) => client.task(id).await.ok().map(|task| task.state),
        None => None,
    };
    let mut value = json!(schedule);
    value["operator_rights"] = json!(schedule.rights_until_ms.is_some());
    value["last_task_state"] = json!(last_state);
    value["body"] = json!(schedule.body.as_deref().map(String::from_utf8_lossy));
    out.show(&value, |_| format::details(schedule, last_state.as_deref()))
}

fn table(schedules: &[ScheduleInfo]) -> String {
    let mut table = Table::new(["NAME", "OWNER", "STATE", "CRON", "TIME ZONE", "QUEUE", "NEXT", "LAST TASK", "ERROR"]);
    for schedule in schedules {
        table.row([
            &schedule.name,
            &schedule.owner,
            &format::state(schedule),
            // Without quotes, the column would be aligned like numbers.
            &text::quoted(&schedule.cron),
            &schedule.time_zone,
            &schedule.queue,
            &text::time(format::next_ms(schedule)),
            &text::some(schedule.last_task_id.unwrap_or(0)),
            &schedule.last_error.as_deref().unwrap_or_default(),
        ]);
    }
    table.without_empty("ERROR").render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_omits_the_options_that_a_schedule_refuses() {
        let schedule = Schedule::augment_subcommands(clap::Command::new("schedule"));
        let options = schedule.find_subcommand("create").unwrap().get_arguments();
        assert_eq!(options.filter(|option| option.is_hide_set()).count(), REFUSED.len());
    }
}
