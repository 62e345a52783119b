//! The fault `overload`: hundreds of clients submit as fast as they can, and ignore when they are told to wait.

use crate::cluster::access::Access;
use crate::cluster::http::Connector;
use crate::cluster::metrics::Metrics;
use crate::driver::counter::Counter;
use crate::workloads::plain::task;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use moso_client::{Client, ClientOptions, Code, Error, Submission};
use moso_local::LocalCluster;
use moso_proto::object::{Queue, kind};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const QUEUE: &str = "flood";
/// Together they have 128 MiB under way.
const CLIENTS: usize = 256;
const CALLS: usize = 8;
const JOBS: usize = 16;
const BODY_BYTES: usize = 4 << 10;
/// Keeps a client that is refused at once from using all of the generator's CPU.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Answers {
    accepted: Counter,
    refused: Counter,
    /// Refusals that did not say when to try again.
    bare: Counter,
}

#[derive(Serialize)]
pub struct Flooded {
    pub accepted: u64,
    pub refused: u64,
}

pub struct Flood {
    answers: Arc<Answers>,
    callers: JoinSet<()>,
}

impl Flood {
    pub async fn start(cluster: &LocalCluster, operator: &Client, noise: &str) -> Result<Flood> {
        operator.put_object(kind::QUEUE, QUEUE, &Queue::default(), None).await?;
        let (access, body) =
            (Access::submitter(cluster)?, Bytes::copy_from_slice(&noise.as_bytes()[..JOBS * BODY_BYTES]));
        let (mut clients, mut flood) = (Vec::new(), Flood { answers: Arc::default(), callers: JoinSet::new() });
        while clients.len() < CLIENTS {
            let options = ClientOptions { retry_budget: Duration::ZERO, ..ClientOptions::default() };
            let connect = async || access.client_with(options.clone()).await;
            clients.push(crate::driver::run::eventually(operator.options().retry_budget, connect).await?);
        }
        for client in clients.iter().cycle().take(CLIENTS * CALLS) {
            flood.callers.spawn(call(client.clone(), body.clone(), flood.answers.clone()));
        }
        Ok(flood)
    }

    pub async fn stop(mut self) -> (Flooded, Result<()>) {
        self.callers.shutdown().await;
        let Answers { accepted, refused, bare } = &*self.answers;
        let verdict = || {
            ensure!(bare.get() == 0, "{} of {} refusals did not say when to try again", bare.get(), refused.get());
            Ok(())
        };
        (Flooded { accepted: accepted.get(), refused: refused.get() }, verdict())
    }
}

async fn call(client: Client, bodies: Bytes, answers: Arc<Answers>) {
    loop {
        let bodies = bodies.chunks(BODY_BYTES).map(|body| bodies.slice_ref(body));
        match client.submit(bodies.fold(Submission::new(task(QUEUE)), Submission::job)).await {
            Ok(_) => {
                answers.accepted.add(1);
                continue;
            }
            Err(Error::Unavailable { code: Code::Busy, retry_after, .. }) => {
                answers.refused.add(1);
                answers.bare.add(retry_after.is_none().into());
            }
            Err(error) => tracing::debug!(%error, "a submission of the flood has failed"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Checks that the cluster accepts submissions again, and that no node has ever used more memory than it may.
pub async fn check_recovery(cluster: &LocalCluster, operator: &Client) -> Result<()> {
    operator.submit(Submission::new(task(QUEUE)).array(1)).await.context("a submission after the overload")?;
    let connector = Connector::new(operator.options())?;
    for (address, pid) in
        cluster.http_addrs().iter().zip(1..).filter_map(|(address, node)| Some((address, cluster.pid(node)?)))
    {
        let (metrics, status) =
            (Metrics::read(&connector, address).await?, std::fs::read_to_string(format!("/proc/{pid}/status"))?);
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok());
        let peak_mib = peak.context("cannot read a node's peak memory")? >> 10;
        let limit_mib = (metrics.get("moso_memory_limit_bytes") + metrics.get("moso_job_bytes")) as u64 >> 20;
        ensure!(
            peak_mib <= limit_mib,
            "the node at {address} used {peak_mib} MiB of memory, but its limit is {limit_mib} MiB"
        );
    }
    Ok(())
}
