//! The end of every measurement: the load stops, the ledger and the cluster's counts are compared, and the report is
//! written.

use crate::args::Common;
use crate::harness::check;
use crate::harness::cluster::{Target, on_cluster};
use crate::harness::measure::monitor::{Counted, Monitor, Sample, Seen};
use crate::harness::picture::{self, Panel};
use crate::harness::report::{Report, write_json};
use crate::harness::run::Run;
use anyhow::{Context, Result};
use moso_client::Client;
use std::sync::Arc;

pub struct Outcome<C = Client> {
    pub report: Report,
    pub seen: Seen,
    pub run: Arc<Run<C>>,
}

/// Measures on a cluster, prints the report and writes the files asked for. `true`: every job ended exactly once.
pub async fn report_on(
    common: &Common,
    title: &str,
    measure: impl AsyncFnOnce(&Target) -> Result<Outcome>,
) -> Result<bool> {
    on_cluster(common, async |target| {
        println!("{title} on {}", target.describe());
        let mut outcome = measure(target).await?;
        outcome.report.nodes = Some(target.nodes().await?);
        publish(common, &outcome, title)?;
        Ok(outcome.report.ok)
    })
    .await
}

pub fn publish<C>(common: &Common, outcome: &Outcome<C>, title: &str) -> Result<()> {
    print!("{}", outcome.report.text());
    write_json(common, &outcome.report)?;
    if let Some(path) = &common.svg {
        let panel = |name, jobs: fn(&Sample) -> u64| {
            Panel::new(name, outcome.seen.samples.iter().map(|sample| (sample.seconds, jobs(sample) as f64)))
        };
        let panels = [panel("queued", |s| s.queued), panel("running", |s| s.running), panel("ended", |s| s.ended)];
        picture::write(path, title, |seconds| format!("{seconds} s"), &panels)?;
    }
    if let Some(path) = &common.hdr {
        let file = std::fs::File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        outcome.run.latencies.write_text(std::io::BufWriter::new(file))?;
    }
    Ok(())
}

/// Ends the run and completes the report, once the last job has ended or the run has timed out.
pub async fn conclude(run: Arc<Run>, monitor: Monitor, mut report: Report, queues: &[String]) -> Result<Outcome> {
    let seen = end(&run, monitor, &mut report).await?;
    let count = check::count(&run, queues).await?;
    report.checked(&run.ledger.balance(), &count);
    Ok(Outcome { report, seen, run })
}

/// Stops the load, and enters what was measured.
pub async fn end<C: Counted>(run: &Arc<Run<C>>, monitor: Monitor<C>, report: &mut Report) -> Result<Seen> {
    let seen = monitor.finish().await;
    run.end().await?;
    report.measured(run, &seen);
    Ok(seen)
}
