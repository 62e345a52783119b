//! `moso queue downtime` and `moso queue overlap`.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::Output;
use crate::format::text;
use anyhow::Result;
use clap::builder::BoolishValueParser;
use clap::{ArgAction, ArgGroup, Args};
use moso_client::{Client, Code};
use moso_proto::object::Queue;
use moso_proto::object::kind::{OUTAGES, QUEUE};
use moso_proto::object::outages::{Downtime, Outages};
use moso_proto::pool::is_pool;
use std::time::Duration;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("length").required(true))]
pub struct DowntimeArgs {
    name: String,
    /// When it begins: a wait (10m) or a UTC time (2030-01-31T12:00:00Z). Default: now.
    #[arg(long, value_parser = input::moment, value_name = "TIME")]
    from: Option<u64>,
    /// How long it lasts.
    #[arg(long = "for", group = "length", value_parser = input::duration, value_name = "TIME")]
    time: Option<Duration>,
    /// When it ends: a wait or a UTC time.
    #[arg(long, group = "length", value_parser = input::moment, value_name = "TIME")]
    until: Option<u64>,
    /// End the current downtime now, or cancel a future one.
    #[arg(long, group = "length", conflicts_with_all = ["from", "reason"])]
    end: bool,
    /// Reason, shown to people.
    #[arg(long)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub struct OverlapArgs {
    name: String,
    /// on or off. It applies to the jobs that are leased from now on.
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    allow: bool,
}

impl DowntimeArgs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let change = |outages: &mut Outages| {
            outages.downtime = self.after(outages.downtime.take(), text::now_ms()).map_err(Usage)?;
            Ok(())
        };
        let outages = update(client, &self.name, change).await?;
        out.show(&outages, |_| downtime_text(&outages).unwrap_or_else(|| format!("{} has no downtime.\n", self.name)))
    }

    fn after(&self, before: Option<Downtime>, now_ms: u64) -> Result<Option<Downtime>, String> {
        let begun = before.filter(|before| before.from_ms <= now_ms);
        if self.end {
            // It stays on record, because workers have one lease duration from its end to report.
            return Ok(begun.map(|begun| Downtime::new(begun.from_ms, begun.until_ms.min(now_ms), begun.reason)));
        }
        let from_ms = self.from.unwrap_or(now_ms);
        let until_ms = self.until.unwrap_or(from_ms.saturating_add(self.time.unwrap_or_default().as_millis() as u64));
        if until_ms <= from_ms.max(now_ms) {
            return Err(format!("the downtime would end at {}: give a later end", text::time(until_ms)));
        }
        let Some(current) = begun.filter(|begun| begun.until_ms > now_ms) else {
            return Ok(Some(Downtime::new(from_ms, until_ms, self.reason.clone().unwrap_or_default())));
        };
        if from_ms > current.until_ms {
            let until = text::time(current.until_ms);
            return Err(format!(
                "a queue has one downtime at a time, and this one lasts until {until}: add the next after that"
            ));
        }
        Ok(Some(Downtime::new(current.from_ms, until_ms, self.reason.clone().unwrap_or(current.reason))))
    }
}

impl OverlapArgs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let change = |outages: &mut Outages| {
            outages.allow_overlap = self.allow;
            Ok(())
        };
        out.show(&update(client, &self.name, change).await?, |_| overlap_text(self.allow).to_owned())
    }
}

async fn update(client: &Client, name: &str, change: impl Fn(&mut Outages) -> Result<()>) -> Result<Outages> {
    if is_pool(name) {
        return Err(Usage(format!("{name:?} stands for several queues: name one")).into());
    }
    client.require_object::<Queue>(QUEUE, name).await?;
    loop {
        let (mut outages, version) = client.find_object::<Outages>(OUTAGES, name).await?.unwrap_or_default();
        change(&mut outages)?;
        match client.put_object(OUTAGES, name, &outages, Some(version)).await {
            Err(error) if error.code() == Some(Code::VersionMismatch) => {}
            written => return Ok(written.map(|_| outages)?),
        }
    }
}

pub async fn read(client: &Client, name: &str) -> Result<Option<Outages>> {
    match client.find_object(OUTAGES, name).await {
        // Older nodes do not know this kind of object.
        Err(error) if error.code() == Some(Code::Invalid) => Ok(None),
        found => Ok(found?.map(|(outages, _)| outages)),
    }
}

/// What differs from the defaults, for people.
pub fn describe(outages: &Outages) -> String {
    downtime_text(outages).unwrap_or_default() + if outages.allow_overlap { overlap_text(true) } else { "" }
}

fn downtime_text(outages: &Outages) -> Option<String> {
    let downtime = outages.downtime.as_ref().filter(|downtime| downtime.until_ms > text::now_ms())?;
    let (from, until) = (text::time(downtime.from_ms), text::time(downtime.until_ms));
    let reason =
        if downtime.reason.is_empty() { String::new() } else { format!(" ({})", text::plain(&downtime.reason)) };
    Some(format!(
        "Downtime from {from} until {until}{reason}: silent workers keep their leases. Each keeps its jobs only for its --outage-grace.\n"
    ))
}

fn overlap_text(allow: bool) -> &'static str {
    match allow {
        true => "Jobs keep running while their worker is cut off, although another attempt may start.\n",
        false => "Jobs are suspended while their worker is cut off, unless their task allows overlap.\n",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_change_takes_the_protection_from_silent_workers_at_once() {
        let change = |from, until: Option<u64>, now_ms| {
            let args = DowntimeArgs { name: "Q".into(), from, time: None, until, end: until.is_none(), reason: None };
            let after = args.after(Some(Downtime::new(10, 20, "power")), now_ms);
            after.ok().map(|after| after.map(|after| after.from_ms..after.until_ms))
        };
        assert_eq!([5, 15, 25].map(|now| change(None, None, now).unwrap()), [None, Some(10..15), Some(10..20)]);
        assert_eq!(change(Some(18), Some(40), 15), Some(Some(10..40)));
        assert_eq!([5, 15].map(|now| change(Some(30), Some(40), now)), [Some(Some(30..40)), None]);
        assert_eq!(change(None, Some(3), 5), None);
    }
}
