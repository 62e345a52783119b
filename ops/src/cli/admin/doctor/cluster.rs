//! Checks of a cluster, as this machine sees it.

use super::reach;
use super::report::Report;
use crate::cli::exit;
use crate::cli::survey::{Survey, survey};
use crate::error::cluster_error;
use crate::format::{health, text};
use moso_client::{Client, ClientOptions, ConnectError, Discovery, Token, Unreached};
use moso_proto::health::Status;
use moso_proto::pool::is_pool;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(5);
/// Maximum number of queues that are named.
const QUEUES_MAX: usize = 5;
const DISKS_MAX: usize = 5;

pub async fn connect(cluster: &Discovery) -> Result<Client, ConnectError> {
    cluster.connect(ClientOptions { retry_budget: PATIENCE, ..ClientOptions::default() }).await
}

/// Says why `who` cannot use the cluster.
pub async fn refused(who: &str, cluster: &Discovery, error: ConnectError, report: &mut Report) {
    let error = anyhow::Error::new(error);
    if let Some(moso_client::Error::Unreachable { cause: Unreached::ExpiredCertificate, .. }) = cluster_error(&error) {
        let text = format!(
            "{who} cannot use the cluster: a node's certificate has expired, or this machine's clock is ahead."
        );
        return report.problem(text, health::RENEW);
    }
    report.problem(format!("{who} cannot use the cluster: {}.", exit::explain(&error)), "");
    reach::faults(&cluster.addresses).await.into_iter().for_each(|(text, advice)| report.problem(text, advice));
}

/// Warns if the client's token or certificate ends soon.
pub fn credentials(whose: &str, client: &Client, report: &mut Report) {
    let (options, now_ms) = (client.options(), text::now_ms());
    let token = match &options.token {
        Some(Token::File(path)) => moso_fs::text::read(path).ok(),
        Some(Token::Text(token)) => Some(token.reveal().to_owned()),
        None => None,
    };
    // Short tokens are renewed by programs, or meant to end.
    let long =
        token.as_deref().and_then(lifetime_ms).filter(|(start, end)| end.saturating_sub(*start) >= 2 * 86_400_000);
    if let Some((_, end_ms)) = long.filter(|(start, end)| now_ms > end - (end - start) / 4) {
        let advice = "Create a new token with `moso cluster renew` or `moso token create`.";
        report.extend(health::ending(&format!("{whose} token"), end_ms, now_ms, advice));
    }
    let pem = options.tls.as_ref().and_then(|tls| moso_fs::text::read(&tls.identity.as_ref()?.0).ok());
    if let Some(own) = pem.and_then(|pem| moso_local::ca::certificates_in(&pem).ok()?.into_iter().next()) {
        let advice = "Create a new certificate with `moso ca user`.";
        report.extend(health::ending(&format!("{whose} certificate"), own.end_ms, now_ms, advice));
    }
}

/// When a token was issued and when it ends.
fn lifetime_ms(token: &str) -> Option<(u64, u64)> {
    let claims: serde_json::Value = moso_credentials::token::unverified_claims(token)?;
    let ms = |claim: &str| claims[claim].as_u64()?.checked_mul(1_000);
    ms("iat").zip(ms("exp"))
}

pub async fn check(client: &Client, report: &mut Report) {
    let asked = Instant::now();
    let Survey { status, problems, unheard } = match survey(client).await {
        Ok(survey) => survey,
        Err(error) => return report.problem(format!("Cannot get the cluster's status: {error}."), ""),
    };
    own_clock(&status, asked.elapsed(), report);
    let cluster = &status.cluster;
    let up: Vec<_> = cluster.nodes.iter().filter(|node| node.up).collect();
    let nodes = format!(
        "{} of {} of the cluster {} {} up",
        up.len(),
        text::counted(cluster.nodes.len(), "node"),
        cluster.cluster,
        text::agree(up.len(), "is", "are")
    );
    if 2 * up.len() <= cluster.nodes.len() {
        let text =
            format!("{nodes}, according to node {}. That node may itself be cut off from the others.", cluster.node);
        report.problem(text, "Run `moso doctor` on its machine.");
    } else if up.len() == cluster.nodes.len() {
        report.ok(format!("{nodes}."));
    }
    report.extend(problems);
    for node in unheard {
        report.warning(
            format!("Node {node} did not answer, so only the other nodes' reports about it are available."),
            "",
        );
    }
    if let Some(at_ms) = status.last_backup_ms {
        report.ok(format!("The last backup was made at {}.", text::time(at_ms)));
    } else if up.iter().any(|node| node.uptime_s >= 86_400) {
        report.warning("The cluster has never been backed up.", "Run `moso backup create DIR` regularly.");
    }
    // In a large cluster, only the fullest disks are of interest.
    let mut disks: Vec<_> = up.iter().filter_map(|node| Some((node, status.of(node.id).disk_usage?))).collect();
    disks.sort_by_key(|(node, usage)| node.disk_free_bytes.saturating_sub(usage.headroom_bytes));
    for (node, usage) in disks.iter().take(DISKS_MAX) {
        let text = crate::format::storage::summary(node, usage);
        if node.disk_low { report.warning(text, "") } else { report.ok(text) }
    }
    for (text, advice) in reach::faults(up.iter().map(|node| &node.api)).await {
        report.problem(
            format!("{text} The node is up, but unreachable from here. Clients must be able to reach every node."),
            advice,
        );
    }
    let versions: BTreeSet<_> = up.iter().map(|node| node.version.as_str()).filter(|name| !name.is_empty()).collect();
    if versions.len() > 1 {
        let versions = versions.into_iter().collect::<Vec<_>>().join(", ");
        report.warning(
            format!("The nodes are running different versions: {versions}."),
            "Finish the upgrade: restart the remaining nodes with the new version, one at a time.",
        );
    }
    super::sites::check(client, report).await;
    super::schedules::check(client, report).await;
    let single = cluster.shards.iter().filter(|shard| shard.shard != 0 && shard.replicas.len() == 1).count();
    if single > 0 && cluster.nodes.len() >= 3 {
        report.warning(
            format!("{} only one replica.", text::plural(single, "shard has", "shards have")),
            "Run `moso settings set replicas 3`.",
        );
    }
    let queues = cluster.queues.iter().filter(|queue| !is_pool(&queue.queue));
    for queue in queues.filter(|queue| queue.ready > 0 && queue.leased + queue.waiting_workers == 0).take(QUEUES_MAX) {
        let text = format!(
            "{} waiting in queue {}, but none are running.",
            text::plural(queue.ready, "job is", "jobs are"),
            queue.queue
        );
        report.warning(text, "Run `moso explain JOB` to see why.");
    }
}

fn own_clock(status: &Status, took: Duration, report: &mut Report) {
    let off_ms = text::now_ms() as i64 - status.time_ms as i64;
    if off_ms.unsigned_abs() > health::CLOCK_OFF_MS + took.as_millis() as u64 {
        let text = format!("This machine's clock is {}, compared with the cluster's.", health::offset(off_ms));
        report.warning(text, "Check time synchronization (NTP) on this machine and on the nodes.");
    }
}
