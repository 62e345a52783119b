//! Checks of the node, the worker and the pages that are installed on this machine.

use super::reach;
use super::report::Report;
use crate::setup::{ETC, Service, check_as_node, host};
use anyhow::{Context, Result, bail};
use moso_client::Discovery;
use moso_node::check::Severity;
use moso_node::config::{Cli, Config};
use nix::unistd::User;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(5);

pub fn read(file: &Path) -> Result<Config> {
    Ok(Config::read(&Cli { config: Some(file.to_owned()), ..Cli::default() }, std::env::vars())?)
}

/// Asks the node's `/readyz`.
pub async fn ready(config: &Config) -> Result<()> {
    probe(config, "readyz").await?.map_err(anyhow::Error::msg)
}

/// Asks one of the node's health checks. The inner error is the node's own reason.
pub async fn probe(config: &Config, path: &str) -> Result<Result<(), String>> {
    let mut address: SocketAddr = config.http.parse()?;
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    // Nothing secret is sent, and a node with an expired certificate must be able to say so.
    let client = reqwest::Client::builder().danger_accept_invalid_certs(true).no_proxy().timeout(PATIENCE).build()?;
    let scheme = if config.insecure { "http" } else { "https" };
    let reply = client.get(format!("{scheme}://{address}/{path}")).send().await;
    let reply = reply.ok().with_context(|| format!("the node does not answer at {address}"))?;
    match reply.status() {
        status if status.is_success() => Ok(Ok(())),
        reqwest::StatusCode::NOT_FOUND => bail!("the node at {address} runs a version without this check"),
        _ => Ok(Err(reply.text().await?.trim().to_owned())),
    }
}

pub async fn node(file: &Path, report: &mut Report) {
    let path = file.display();
    if std::fs::File::open(file).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
        return report.warning(
            format!("The node was not checked: you do not have permission to read {path}."),
            "Run this with sudo.",
        );
    }
    files(file, report);
    let Ok(config) = read(file) else { return };
    let node = config.node;
    match ready(&config).await {
        Ok(()) => report.ok(format!("Node {node} on this machine is ready.")),
        Err(_) if let Some(address) = taken(&config) => report.problem(
            format!("Node {node} on this machine does not answer, but a process is listening on {address}."),
            "Unless the node is still starting, stop that process (see `ss -ltp`) or choose another port.",
        ),
        Err(why) => report.problem(
            format!("Node {node} on this machine is not ready: {why}."),
            "See `systemctl status moso-node` and `journalctl -u moso-node`.",
        ),
    }
    let others = config.members.iter().filter(|member| member.node != node);
    for (text, advice) in reach::faults(others.map(|member| &member.peer)).await {
        report.warning(format!("{text} This address is listed for another node in {path}."), advice);
    }
    if let Some(own) = config.own_member().filter(|_| config.members.len() > 1) {
        own_name(&own.peer, &config.peer, report);
    }
}

/// One of the node's ports that is in use, although another is free: a running node has all.
fn taken(config: &Config) -> Option<&String> {
    let is_taken = |address: &&String| std::net::TcpStream::connect(address.as_str()).is_ok();
    let (taken, free): (Vec<_>, Vec<_>) = [&config.api, &config.peer, &config.http].into_iter().partition(is_taken);
    free.first().and(taken.first().copied())
}

/// As root, this looks at the installed files with the rights of the node.
fn files(file: &Path, report: &mut Report) {
    let is_installed = nix::unistd::geteuid().is_root() && file.starts_with(ETC);
    let account = User::from_name(Service::Node.account().0).ok().flatten().filter(|_| is_installed);
    let problems = match check_as_node(file, account.as_ref()) {
        Ok(problems) => problems,
        Err(error) => return report.problem(format!("Cannot check {}: {error}.", file.display()), ""),
    };
    if problems.iter().all(|problem| problem.severity != Severity::Mistake) {
        report.ok(format!("{} and the files that it refers to are valid.", file.display()));
    }
    for problem in problems {
        match problem.severity {
            Severity::Mistake => report.problem(problem.text, ""),
            _ => report.warning(problem.text, ""),
        }
    }
}

/// A node that listens on loopback is reached by no other machine, although it seems fine from its own.
fn own_name(member: &str, listens: &str, report: &mut Report) {
    let on_loopback = listens.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
    if on_loopback && !moso_client::is_loopback(member) {
        let port = host::split(listens).map_or(0, |(_, port)| port);
        let advice = format!("Set peer = \"0.0.0.0:{port}\", and do the same for api and http.");
        report.warning(format!("Other nodes connect to {member}, but this node listens only at {listens}."), advice);
    }
}

/// The settings with which an installed worker or the pages connect; `None` if there are none that may be read.
pub fn settings_of(service: Service) -> Option<Discovery> {
    let text = moso_fs::text::read(Path::new(ETC).join(service.config())).ok()?;
    let value = |name: &str| {
        let values = text.lines().filter_map(|line| line.trim().strip_prefix(name)?.strip_prefix('='));
        values.map(|value| value.trim().trim_matches(['"', '\''])).rfind(|value| !value.is_empty())
    };
    let mut cluster = Discovery::default();
    cluster.addresses = value("MOSO_CONNECT")?.split(',').map(str::to_owned).collect();
    [cluster.ca, cluster.token_file, cluster.cert, cluster.key] =
        ["MOSO_CA", "MOSO_TOKEN_FILE", "MOSO_CERT", "MOSO_KEY"].map(|name| value(name).map(Into::into));
    cluster.token = value("MOSO_TOKEN").map(|token| moso_client::Secret::new(token.to_owned()));
    Some(cluster)
}
