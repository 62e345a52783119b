//! The tables of a queue's kinds, and of failures.

use super::output::{Output, Table, say};
use crate::format::kinds::KindCounts;
use anyhow::Result;
use moso_client::Client;
use moso_overview::text;
use moso_proto::v1::Selector;

pub fn table(queue: &str, counts: &KindCounts) -> String {
    if !counts.incomplete.is_empty() {
        say(format!("the counts by kind are incomplete: {}", counts.incomplete));
    }
    if counts.kinds.is_empty() {
        return String::new();
    }
    // Each heading is the word by which `--state` selects the jobs of its column.
    let mut table = Table::new([
        "KIND",
        "READY",
        "RUNNING",
        "SCHEDULED",
        "RETRYING",
        "WAITING",
        "HELD",
        "FAILED",
        "CANCELLED",
        "CLOSED",
        "OLDEST",
    ]);
    for row in &counts.kinds {
        table.row([
            &row.kind,
            &row.ready,
            &row.running,
            &row.scheduled,
            &row.retrying,
            &row.waiting,
            &row.held,
            &row.failed,
            &row.cancelled,
            &row.closed,
            &text::between_ms(row.oldest_ms, 0),
        ]);
    }
    let worst =
        counts.kinds.iter().filter(|count| count.failed > 0 && !count.kind.is_empty()).max_by_key(|count| count.failed);
    let next = worst.map(|count| {
        let (queue, kind) = (text::quoted(queue), text::quoted(&count.kind));
        format!("\nTo group failures by their error: moso jobs --queue {queue} --kind {kind} --by-failure\n")
    });
    format!("\n{}{}", table.render(), next.unwrap_or_default())
}

pub async fn failures(client: &Client, selector: Selector, limit: u32, out: &Output) -> Result<()> {
    let all = client.group_failures(selector).await?;
    let (groups, others) = all.groups.split_at(all.groups.len().min(limit as usize));
    out.show(&groups, |_| {
        let mut table = Table::new(["JOBS", "LAST", "LAST JOB", "FAILURE"]);
        for group in groups {
            table.row([&group.jobs, &text::time(group.last_ms), &group.last_job_id, &group.failure]);
        }
        table.render()
    })?;
    if !others.is_empty() {
        out.cut(format!("… and {} more: raise --limit (currently {limit})", others.len()))?;
    }
    if !all.incomplete.is_empty() {
        say(format!("the counts are incomplete: {}", all.incomplete));
    }
    if !groups.is_empty() {
        out.note("\n`moso job ID` shows a payload. Pass --failure TEXT to `moso jobs`, `retry` or `delete` to select a group.")?;
    }
    Ok(())
}
