//! `moso up`: a cluster on this machine, in the foreground.

mod requests;

use crate::cli::connect;
use crate::cli::output::Output;
use crate::format::text;
use crate::web::{PAGES, Site};
use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use moso_client::local::{LocalAddress, write_private};
use moso_local::{FolderLock, LocalCluster, LocalError, LocalOptions};
use requests::{Request, Requests};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How often to check that the nodes are still running.
const WATCH: Duration = Duration::from_millis(500);
/// How long a second `moso up` waits for the first one before it says so.
const QUIET_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct Up {
    /// Number of nodes, not counting removed ones. If the cluster in `--data` has fewer, nodes are added, even while it
    /// is running. Default: the existing cluster's size, or 3.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=99))]
    nodes: Option<u32>,
    /// Initial number of shards. Default: the number that the cluster in `--data` was created with, or 6.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4095))]
    shards: Option<u16>,
    /// Directory for data and logs; a later `moso up` can resume from it. Default: a temporary directory, deleted on
    /// exit.
    #[arg(long, value_name = "FOLDER")]
    data: Option<PathBuf>,
    /// First port to use. Each node uses four consecutive ports: for gRPC, traffic between nodes, HTTP and PanDA.
    /// Default: any free ports.
    #[arg(long)]
    port: Option<u16>,
    /// Use plain text without certificates, and trust every caller.
    #[arg(long)]
    insecure: bool,
}

impl Up {
    pub async fn run(self, out: &Output) -> Result<()> {
        // Registered before the nodes start, so that no Ctrl-C leaves them behind.
        let mut ends = [SignalKind::interrupt(), SignalKind::terminate()]
            .into_iter()
            .map(signal)
            .collect::<std::io::Result<Vec<_>>>()?;
        let _lock = match &self.data {
            Some(folder) => match FolderLock::take(folder).await {
                Err(error @ LocalError::InUse { .. }) => {
                    return tokio::select! {
                        grown = self.grow_other(folder, error, out) => grown,
                        () = any(&mut ends) => Err(anyhow!("interrupted; the running `moso up` may still add the nodes")),
                    };
                }
                lock => Some(lock?),
            },
            None => None,
        };
        let found = self.data.as_deref().map(LocalCluster::size_in).transpose()?.flatten();
        let (nodes, shards) = found.unwrap_or((self.nodes.unwrap_or(3), 6));
        let options = LocalOptions {
            nodes,
            shards: self.shards.unwrap_or(shards),
            data: self.data,
            secure: !self.insecure,
            port: self.port,
            binary: Some(node_program()?),
            ..LocalOptions::default()
        };
        let start = async {
            // Only the running cluster knows which nodes were removed.
            let mut cluster = LocalCluster::start(options).await?;
            if let Some(wanted) = self.nodes.filter(|_| found.is_some())
                && let Err(error) = cluster.grow_to(wanted, self.port).await
            {
                cluster.stop().await?;
                return Err(error);
            }
            Ok(cluster)
        };
        let mut cluster = tokio::select! {
            cluster = start => cluster?,
            () = any(&mut ends) => return Ok(()),
        };
        let path = LocalAddress::path();
        let credentials = cluster.credentials();
        let mut local = LocalAddress::new(running(&cluster, cluster.addrs()));
        local.ca = credentials.map(|credentials| credentials.ca.clone());
        local.token = credentials.map(|credentials| credentials.token.clone());
        let result = watch(&mut cluster, &mut local, &path, &mut ends, out).await;
        // The file may name another cluster.
        if LocalAddress::read(&path).is_ok_and(|found| found == local) {
            std::fs::remove_file(&path).with_context(|| path.display().to_string())?;
        }
        cluster.stop().await?;
        result
    }

    /// Has the `moso up` that runs in the folder add nodes. If there are none to add, a second one is a mistake.
    async fn grow_other(&self, folder: &Path, in_use: LocalError, out: &Output) -> Result<()> {
        let Some(nodes) = self.nodes else { return Err(in_use.into()) };
        let request = Request { nodes, shards: self.shards, port: self.port, insecure: self.insecure };
        let mut asked = std::pin::pin!(requests::ask(folder, &request));
        let added = match tokio::time::timeout(QUIET_WAIT, &mut asked).await {
            Ok(added) => added,
            Err(_) => {
                out.note(
                    "waiting for the `moso up` process running in this directory; if it is suspended, resume it with \
                     `fg`",
                )?;
                asked.await
            }
        };
        let added = added?.filter(|added| *added > 0).ok_or(in_use)?;
        out.show(&json!({ "nodes": nodes, "added": added }), |_| {
            format!("the running cluster now has {nodes} nodes; run `moso cluster` to follow the rebalancing\n")
        })
    }
}

/// The program that `MOSO_NODE` names, or else this one, which is a node under that name.
fn node_program() -> Result<PathBuf> {
    match std::env::var_os("MOSO_NODE").filter(|path| !path.is_empty()) {
        Some(path) => Ok(path.into()),
        None => std::env::current_exe().context("cannot find the path of the current executable"),
    }
}

/// Waits for a signal to stop, or for a node to fail.
async fn watch(
    cluster: &mut LocalCluster,
    local: &mut LocalAddress,
    path: &Path,
    ends: &mut [Signal],
    out: &Output,
) -> Result<()> {
    let (hangup, requests) = (signal(SignalKind::hangup())?, Requests::listen(cluster.folder()));
    let is_default = local.claim(path)?;
    let site = Site::bind_near(PAGES, connect::client(&local.discovery()).await?).await?;
    announce(cluster, &site.address(), out)?;
    if !is_default {
        out.note(format!(
            "\nAnother local cluster is running, and `moso` uses that one. To use this one: {}",
            variables(local)
        ))?;
    }
    tokio::select! {
        () = any(ends) => out.note("stopping"),
        served = site.serve() => served,
        failed = supervise(cluster, (local, path), hangup, &requests) => failed,
    }
}

/// Passes SIGHUP on and adds nodes on request, until a node fails.
async fn supervise(
    cluster: &mut LocalCluster,
    (local, path): (&mut LocalAddress, &Path),
    mut hangup: Signal,
    requests: &Requests,
) -> Result<()> {
    let mut next = Box::pin(requests.next());
    loop {
        tokio::select! {
            _ = hangup.recv() => cluster.reload()?,
            asked = &mut next => {
                let (request, caller) = asked?;
                let added = grow(cluster, &request).await;
                // Also a refused request has ended the nodes that were removed.
                let is_default = local.claim(path)?;
                local.addresses = running(cluster, cluster.addrs());
                if is_default {
                    write_private(path, local)?;
                }
                caller.answer(added).await;
                next.set(requests.next());
            }
            () = tokio::time::sleep(WATCH) => {
                cluster.check()?;
                // The other local cluster may have ended.
                local.claim(path)?;
            }
        }
    }
}

async fn grow(cluster: &mut LocalCluster, request: &Request) -> Result<u32> {
    let folder = cluster.folder().display().to_string();
    let began = LocalCluster::size_in(cluster.folder())?.map(|(_, shards)| shards);
    let fits = request.shards.is_none_or(|shards| Some(shards) == began)
        && request.insecure == cluster.credentials().is_none();
    ensure!(
        fits,
        "the cluster in {folder} is already running with different --shards or --insecure options: use the same \
         options, or choose another directory"
    );
    Ok(cluster.grow_to(request.nodes, request.port).await?)
}

/// A shell command that selects a cluster.
fn variables(local: &LocalAddress) -> String {
    let mut text = format!("export MOSO_CONNECT={}", local.addresses.join(","));
    for (name, file) in [("MOSO_CA", &local.ca), ("MOSO_TOKEN_FILE", &local.token)] {
        let quoted = file.as_ref().map(|file| file.display().to_string().replace('\'', r"'\''"));
        text += &quoted.map(|file| format!(" {name}='{file}'")).unwrap_or_default();
    }
    text
}

async fn any(signals: &mut [Signal]) {
    let received = signals.iter_mut().map(|signal| Box::pin(signal.recv()));
    futures::future::select_all(received).await;
}

/// Takes a value for each node, and leaves out those of nodes that were removed from the cluster.
fn running<T>(cluster: &LocalCluster, all: impl IntoIterator<Item = T>) -> Vec<T> {
    (1..=cluster.nodes()).zip(all).filter(|(node, _)| cluster.pid(*node).is_some()).map(|(_, value)| value).collect()
}

fn announce(cluster: &LocalCluster, pages: &str, out: &Output) -> Result<()> {
    let [api, http, panda] =
        [cluster.addrs(), cluster.http_addrs(), cluster.panda_addrs()].map(|all| running(cluster, all));
    let folder = cluster.folder().display().to_string();
    let scheme = if cluster.credentials().is_some() { "https" } else { "http" };
    let ca = cluster.credentials().map(|credentials| &credentials.folder);
    let value = json!({ "addresses": api, "http": http, "panda": panda, "pages": pages, "folder": folder, "ca": ca });
    out.show(&value, |_| {
        let nodes = text::plural(api.len(), "node is", "nodes are");
        let mut text = format!("{nodes} running; data and logs are in {folder}\n");
        for (node, ((api, http), panda)) in running(cluster, 1..).into_iter().zip(api.iter().zip(&http).zip(&panda)) {
            text += &format!("node {node}  gRPC {api}  {scheme}://{http}/  PanDA {scheme}://{panda}/\n");
        }
        if let Some(ca) = ca {
            let ca = ca.display();
            text += &format!("certificates: {ca}; `moso token create --ca-dir {ca} --user NAME` creates tokens\n");
        }
        text += &format!("web UI: {pages}\n");
        text + "\nIn another terminal: `moso queue create Q`, `moso worker --queue Q`, `moso submit --queue Q --wait -- echo hello`.\nCtrl-C stops the cluster.\n"
    })
}
