//! `moso queue downtime` and `moso queue overlap`.

use crate::cli::exit::Usage;
use crate::cli::input;
use crate::cli::output::Output;
use crate::format::outages::{downtime_text, overlap_text};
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

/// A downtime stays on record for the longest possible lease after its end, because workers have that long to report.
const KEPT_MS: u64 = 86_400_000;
/// A longer downtime is probably a typing error, and no dead worker's job would be retried during it.
const DAYS_MAX: u64 = 30;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("length").required(true))]
pub struct DowntimeArgs {
    name: String,
    /// Start of the downtime: a duration from now (10m) or a UTC time (2030-01-31T12:00:00Z). Default: now.
    #[arg(long, value_parser = input::moment, value_name = "TIME")]
    from: Option<u64>,
    /// Length of the downtime.
    #[arg(long = "for", group = "length", value_parser = input::duration, value_name = "TIME")]
    time: Option<Duration>,
    /// End of the downtime: a duration from now or a UTC time.
    #[arg(long, group = "length", value_parser = input::moment, value_name = "TIME")]
    until: Option<u64>,
    /// End the current downtime now.
    #[arg(long, group = "length", conflicts_with_all = ["from", "reason"])]
    end: bool,
    /// Cancel all downtimes that have not begun.
    #[arg(long, group = "length", conflicts_with_all = ["from", "reason"])]
    cancel: bool,
    /// Reason to show to users.
    #[arg(long)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub struct OverlapArgs {
    name: String,
    /// Whether attempts may overlap: on or off. Applies to jobs leased from now on.
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    allow: bool,
}

impl DowntimeArgs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let now_ms = text::now_ms();
        let change = |outages: &mut Outages| Ok(self.apply(&mut outages.downtimes, now_ms).map_err(Usage)?);
        let outages = update(client, &self.name, change).await?;
        out.show(&outages, |_| downtime_text(&outages).unwrap_or_else(|| format!("{} has no downtime.\n", self.name)))
    }

    fn apply(&self, all: &mut Vec<Downtime>, now_ms: u64) -> Result<(), String> {
        all.retain(|down| down.until_ms.saturating_add(KEPT_MS) > now_ms && !(self.cancel && down.from_ms > now_ms));
        for down in all.iter_mut().filter(|down| self.end && down.from_ms <= now_ms) {
            down.until_ms = down.until_ms.min(now_ms);
        }
        let from_ms = self.from.unwrap_or(now_ms);
        let Some(until_ms) = self.until.or(self.time.map(|time| from_ms.saturating_add(time.as_millis() as u64)))
        else {
            return Ok(());
        };
        if until_ms <= from_ms.max(now_ms) {
            return Err(format!(
                "the downtime would end at {}: the end must be in the future and after the start",
                text::time(until_ms)
            ));
        }
        let days = (until_ms - from_ms).div_ceil(86_400_000);
        if days > DAYS_MAX {
            return Err(format!(
                "the downtime would last {days} days, but the limit is {DAYS_MAX}: specify an earlier end time \
                 (m means minutes, M months)"
            ));
        }
        all.retain(|down| down.from_ms != from_ms);
        all.push(Downtime::new(from_ms, until_ms, self.reason.clone().unwrap_or_default()));
        all.sort_by_key(|down| down.from_ms);
        Ok(())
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
        return Err(Usage(format!("{name:?} refers to several queues: specify only one")).into());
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
    Ok(client.find_object(OUTAGES, name).await?.map(|(outages, _)| outages))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_change_takes_the_protection_from_silent_workers_at_once() {
        let after = |from, until, (end, cancel)| {
            let args = DowntimeArgs { name: "Q".into(), from, time: None, until, end, cancel, reason: None };
            let mut all = [(1, 2), (10, 20), (30, 40)].map(|(from, until)| Downtime::new(from, until, "")).to_vec();
            args.apply(&mut all, 15).map(|()| all.iter().map(|down| down.from_ms..down.until_ms).collect::<Vec<_>>())
        };
        assert_eq!(after(None, None, (true, false)).unwrap(), [1..2, 10..15, 30..40]);
        assert_eq!(after(None, None, (false, true)).unwrap(), [1..2, 10..20]);
        assert_eq!(after(Some(22), Some(25), (false, false)).unwrap(), [1..2, 10..20, 22..25, 30..40]);
        assert!(after(None, Some(3), (false, false)).is_err());
        assert!(after(None, Some(31 * 86_400_000), (false, false)).unwrap_err().contains("31 days"));
    }
}
