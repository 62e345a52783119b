//! `moso doctor`.

mod cluster;
mod machine;
mod reach;
mod report;
mod schedules;
mod sites;
mod stopping;
mod units;

use crate::cli::output::Output;
use crate::format::text;
use crate::setup::{ETC, Service};
use anyhow::{Context, Result, bail};
use clap::Args;
use moso_client::{ConnectError, Discovery, Source};
use report::{Report, Verdict};
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub struct Doctor {
    /// Configuration file of the node on this machine. Default: /etc/moso/node.toml, if it exists.
    #[arg(long, env = "MOSO_NODE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Only check whether the local node is ready. Useful for health checks.
    #[arg(long)]
    ready: bool,
    /// Only check whether every shard stays available if a node stops now. Default: the node on this machine.
    #[arg(long, value_name = "NODE", conflicts_with = "ready")]
    safe_to_stop: Option<Option<u32>>,
}

impl Doctor {
    pub async fn run(self, own: &Discovery, out: &Output) -> Result<()> {
        let installed = Path::new(ETC).join(Service::Node.config());
        if self.ready {
            let config = machine::read(self.config.as_ref().unwrap_or(&installed))?;
            machine::ready(&config).await.context("the node is not ready")?;
            return out.show(&serde_json::json!({ "ready": true }), |_| "ready".to_owned());
        }
        if let Some(node) = self.safe_to_stop {
            let node = stopping::check(node, self.config.as_ref().unwrap_or(&installed), own).await?;
            return out.show(&serde_json::json!({ "node": node, "safe_to_stop": true }), |_| {
                format!("node {node} is safe to stop")
            });
        }
        let mut report = Report::default();
        let node = self.config.or(installed.exists().then_some(installed));
        if let Some(file) = &node {
            machine::node(file, &mut report).await;
        }
        units::check(&mut report).await;
        clusters(own, node.is_some(), &mut report).await;
        out.show(&report, Report::render)?;
        match report.count(Verdict::Problem) {
            0 => Ok(()),
            count => bail!(text::counted(count, "problem")),
        }
    }
}

/// Connects as the user and as each installed service, and checks the cluster through the first that can.
async fn clusters(own: &Discovery, has_node: bool, report: &mut Report) {
    let services = [(Service::Worker, "The worker", "The worker's"), (Service::Web, "moso-web", "moso-web's")];
    let services = services.map(|(service, who, whose)| Some((machine::settings_of(service)?, who, whose)));
    let is_server = has_node || services.iter().any(Option::is_some);
    let mut first = None;
    for (settings, who, whose) in [(own.clone(), "You", "Your")].into_iter().chain(services.into_iter().flatten()) {
        match cluster::connect(&settings).await {
            Ok(client) => {
                let found = settings.settings().ok();
                let source = found.as_ref().map(|found| &found.source).filter(|source| **source != Source::Given);
                let source = source.map(|source| format!(" ({source})")).unwrap_or_default();
                report.ok(format!("{who} can use the cluster at {}{source}.", client.addresses().join(", ")));
                if !found.is_some_and(|found| found.renews()) {
                    cluster::credentials(whose, &client, report);
                }
                first.get_or_insert(client);
            }
            // Root is seldom logged in.
            Err(ConnectError::NoCluster(_)) if is_server => {}
            Err(error) => cluster::refused(who, &settings, error, report).await,
        }
    }
    if let Some(client) = first {
        cluster::check(&client, report).await;
    }
}
