//! The first contact with a cluster: says which one it is, and explains why it cannot be used.

use super::Target;
use crate::args::Common;
use anyhow::{Result, bail};
use moso_client::{Code, ConnectError, Error};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Time limit for the first answer with a saved login, so that a stale login is reported soon. `--connect` waits longer,
/// because scripts rely on that while their cluster starts.
const FIRST_ANSWER: Duration = Duration::from_secs(10);
/// The first byte of a TLS alert, with which a TLS server answers plain text.
const TLS_ALERT: u8 = 0x15;

pub fn announce(common: &Common) {
    let (version, addresses) = (env!("CARGO_PKG_VERSION"), common.connect.join(","));
    let context = common.discovery.as_ref().and_then(|discovery| discovery.context.as_ref());
    let context = context.map(|name| format!(" (context {name})")).unwrap_or_default();
    match addresses.is_empty() {
        true => {
            eprintln!("moso-bench {version}: starting a local cluster (--login or --connect selects a running one)")
        }
        false => eprintln!("moso-bench {version}: using the running cluster at {addresses}{context}"),
    }
}

/// Checks that the cluster answers, and records its setup for the report.
pub async fn inspect(common: &Common, target: &Target) -> Result<()> {
    let is_patient = target.discovery.is_none() || common.invocation.is_given("patience");
    let has_ca = match &target.discovery {
        Some(discovery) => discovery.settings()?.tls.is_some(),
        None => target.options.tls.is_some(),
    };
    let address = &target.addresses[0];
    let client = tokio::select! {
        client = target.connect(if is_patient { common.timeout } else { FIRST_ANSWER }) => client.map_err(explain_refusal)?,
        Ok(true) = expects_tls(address), if !has_ca && !target.is_own() => {
            bail!("{address} requires TLS: specify --ca and --token-file, or use a saved login with --login")
        }
    };
    let cluster = client.cluster().await?;
    let (name, nodes) = (&cluster.cluster, cluster.nodes.len());
    let shards = cluster.shards.iter().filter(|shard| shard.shard > 0).count();
    let versions: BTreeSet<_> =
        cluster.nodes.iter().map(|node| &node.version).filter(|text| !text.is_empty()).collect();
    if target.namespace.has_prefix() {
        eprintln!("cluster {name:?} (nodes: {nodes}, shards: {shards}); this run is {}", target.namespace.run());
    }
    common.invocation.cluster.get_or_init(|| {
        json!({
            "name": name, "local": target.is_own(), "addresses": target.addresses, "nodes": nodes, "shards": shards,
            "tls": has_ca, "versions": versions, "feature_level": cluster.feature_level,
        })
    });
    Ok(())
}

/// A client without TLS only sees broken connections, and would keep trying.
async fn expects_tls(address: &str) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    Ok(stream.read_u8().await? == TLS_ALERT)
}

/// Adds advice to an error that is caused by missing credentials or rights.
pub fn explain_refusal(error: anyhow::Error) -> anyhow::Error {
    let cause = match error.downcast_ref::<ConnectError>() {
        Some(ConnectError::Cluster(cause)) => Some(cause),
        _ => error.downcast_ref::<Error>(),
    };
    match cause.and_then(Error::code) {
        Some(Code::Forbidden | Code::Unauthenticated) => {
            error.context("the operator role is required (use --token-file or --login with an operator's credentials)")
        }
        _ => error,
    }
}
