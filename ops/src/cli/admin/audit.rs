//! `moso audit`: who did, or tried to do, what.

use crate::cli::input;
use crate::cli::output::{Output, Table};
use crate::format::text;
use anyhow::Result;
use clap::Args;
use moso_client::Client;
use moso_client::v1::{AuditEntry, AuditRequest};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Entries per request.
const PAGE: u32 = 1_000;

#[derive(Debug, Args)]
pub struct Audit {
    /// Only entries from the last TIME, such as 2h.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    since: Option<Duration>,
    /// Show only this user's actions, including failed attempts.
    #[arg(long, default_value = "")]
    user: String,
    /// List at most this many entries.
    #[arg(long, default_value_t = 100)]
    limit: usize,
}

impl Audit {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let since_ms = self.since.map_or(0, |since| now.saturating_sub(since).as_millis() as u64);
        let mut entries: Vec<AuditEntry> = Vec::new();
        while entries.len() < self.limit {
            let limit = PAGE.min((self.limit - entries.len()) as u32);
            let before = entries.last().map_or(0, |entry| entry.seq);
            let page = client.audit(AuditRequest { since_ms, user: self.user.clone(), before, limit }).await?.entries;
            let last = page.len() < limit as usize;
            entries.extend(page);
            if last {
                return out.show(&entries, |entries| show(entries));
            }
        }
        out.show(&entries, |entries| show(entries))?;
        out.cut(format!("… there may be more entries: raise --limit (currently {})", self.limit))
    }
}

fn show(entries: &[AuditEntry]) -> String {
    let mut table = Table::new(["TIME", "WHO", "NODE", "WHAT", "ON", "OUTCOME"]);
    for entry in entries {
        table.row([
            &text::time(entry.time_ms),
            &entry.actor,
            &entry.node,
            &entry.action,
            &entry.target,
            &entry.outcome,
        ]);
    }
    table.render()
}
