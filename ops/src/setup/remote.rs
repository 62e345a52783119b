//! Runs `moso cluster install` on other machines through a remote shell.

use super::files::{Files, Service, WORKER_TOKEN};
use super::folder::{Folder, STARTED, host_token};
use super::{host, upgrade};
use anyhow::{Context, Result, bail};
use serde::Serialize;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Lists the hosts to which a folder was deployed, so that renewed files reach them too.
const DEPLOYED: &str = ".hosts";
/// ssh's exit code for its own errors, and a shell's for a command that it does not find.
const SSH_FAILED: i32 = 255;
const NOT_FOUND: i32 = 127;
/// The remote command's exit code if the host would start a node of an incompatible version.
const INCOMPATIBLE: i32 = 90;
/// Without these, ssh waits for ever for a host that hangs. The operator's own options come first, and so count.
const SSH_OPTIONS: &str = "-o ConnectTimeout=20 -o ServerAliveInterval=10 -o ServerAliveCountMax=3";
/// Time limit for a host, with room for typing a password.
const PATIENCE: Duration = Duration::from_secs(300);

/// An option that only the installation of a worker gets.
pub const NO_ISOLATE: &str = "--no-isolate";

/// A folder, and the host that gets it.
#[derive(Debug, Serialize)]
pub struct Target {
    pub host: String,
    pub folder: PathBuf,
}

/// All nodes, and the hosts that got the files of workers or pages.
pub fn everywhere(folder: &Folder) -> Result<Vec<Target>> {
    let nodes = folder.nodes()?.into_iter();
    let mut targets: Vec<_> = nodes.map(|(host, _)| Target { folder: folder.of_host(&host), host }).collect();
    for folder in [folder.of_workers(), folder.of_web()] {
        targets.extend(deployed(&folder).into_iter().map(|host| Target { host, folder: folder.clone() }));
    }
    match targets.iter().find_map(|target| Some((target, host::parse(&target.host).err()?))) {
        Some((Target { host, folder }, why)) => bail!("invalid host {host:?} in {}: {why}", folder.display()),
        None => Ok(targets),
    }
}

fn deployed(folder: &std::path::Path) -> Vec<String> {
    moso_fs::text::read(folder.join(DEPLOYED)).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// Goes on after a failure, because a host that is down must not keep new certificates from the others.
pub fn send_all(ssh: &str, targets: &[Target], options: &[&str]) -> Result<()> {
    let mut failed = Vec::new();
    for target in targets {
        eprintln!("{}:", target.host);
        if let Err(error) = send(ssh, target, options) {
            eprintln!("moso: {}: {error:#}", target.host);
            failed.push(target.host.as_str());
        }
    }
    match failed[..] {
        [] => Ok(()),
        _ => bail!(
            "deployment failed on {}: fix the problem and run `moso cluster deploy`, which is safe to repeat",
            failed.join(", ")
        ),
    }
}

/// The files travel on standard input, so that no key is left in a home folder or seen among the arguments.
fn send(ssh: &str, Target { host, folder }: &Target, options: &[&str]) -> Result<()> {
    let (mut files, mut options, token) = (Files::read(folder)?, options.to_vec(), host_token(folder, host));
    if files.service != Service::Worker {
        options.retain(|option| *option != NO_ISOLATE);
    } else if token.exists() {
        files.texts.insert(WORKER_TOKEN.into(), moso_fs::text::read(&token)?);
    }
    let has_run = if folder.join(STARTED).exists() { " --has-run" } else { "" };
    let starts_node = files.service == Service::Node && options.contains(&"--start");
    let versions = upgrade::INCOMPATIBLE.map(|start| format!("moso?{start}*")).join("|");
    let check = format!("case $(\"$m\" --version) in {versions}) exit {INCOMPATIBLE};; esac; ");
    let check = if starts_node { &*check } else { "" };
    // sudo has a PATH of its own, which lacks /usr/local/bin on RHEL.
    let remote = format!(
        "sh -c 'm=$(command -v moso) || exit {NOT_FOUND}; {check}s=; [ \"$(id -u)\" = 0 ] || s=\"sudo -n\"; \
             exec $s \"$m\" cluster install - {}{has_run}'",
        options.join(" ")
    );
    let is_ssh = ssh.split_whitespace().next().is_some_and(|word| word.rsplit('/').next() == Some("ssh"));
    let mut command = Command::new("sh");
    command.args(["-c", &format!("exec {ssh} {} \"$@\"", if is_ssh { SSH_OPTIONS } else { "" }), "sh", host, &remote]);
    let mut child = command.stdin(Stdio::piped()).stdout(std::io::stderr()).spawn().context("cannot run sh")?;
    let (stdin, json) = (child.stdin.take(), serde_json::json!(files.texts).to_string());
    // If the command does not read them, its exit code says why.
    std::thread::spawn(move || stdin.map(|mut stdin| stdin.write_all(json.as_bytes())));
    match wait(&mut child)? {
        Some(0) => {}
        Some(SSH_FAILED) => bail!("`{ssh} {host}` failed; see --ssh"),
        Some(NOT_FOUND) => {
            bail!("moso is not installed on the remote host, or `{ssh}` is not installed on this machine")
        }
        Some(INCOMPATIBLE) => bail!(
            "the host has moso 0.5 or earlier, which forms no cluster with {}: install the new package there. All nodes \
             of the earlier version must be stopped before any of the new one starts",
            env!("CARGO_PKG_VERSION")
        ),
        _ => bail!("the installation failed; see the output above"),
    }
    if starts_node {
        moso_local::ca::private(&folder.join(STARTED), "")?;
    }
    let mut hosts = deployed(folder);
    if files.service != Service::Node && !hosts.contains(host) {
        hosts.push(host.clone());
        moso_local::ca::private(&folder.join(DEPLOYED), &(hosts.join("\n") + "\n"))?;
    }
    Ok(())
}

/// The exit code.
fn wait(child: &mut Child) -> Result<Option<i32>> {
    let started = Instant::now();
    while started.elapsed() < PATIENCE {
        if let Some(status) = child.try_wait()? {
            return Ok(status.code());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill()?;
    child.wait()?;
    bail!("the installation timed out after {} s", PATIENCE.as_secs())
}
