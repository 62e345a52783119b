//! Other servers, started on this machine for a comparison.

use crate::args::Common;
use crate::driver::run::eventually;
use anyhow::{Context, Result, ensure};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub const READY: Duration = Duration::from_secs(30);
pub const REDIS: &str = "redis-server";
pub const VALKEY: &str = "valkey-server";
pub const NATS: &str = "nats-server";

/// Server processes, which are killed when this value is dropped.
pub struct Servers {
    processes: Vec<Child>,
    port: u16,
    pub url: String,
}

impl Drop for Servers {
    fn drop(&mut self) {
        // They have data only for this run.
        self.processes.iter_mut().for_each(|process| _ = process.kill().and_then(|()| process.wait()));
    }
}

pub fn is_installed(program: &str) -> Result<()> {
    Command::new(program).arg("--version").output().map(drop).with_context(|| format!("install {program}"))
}

/// Runs a program, which must succeed, and returns what it has printed.
pub async fn output(command: &mut tokio::process::Command) -> Result<String> {
    let program = command.as_std().get_program().to_owned();
    let done = command.kill_on_drop(true).output().await.with_context(|| format!("cannot run {program:?}"))?;
    ensure!(done.status.success(), "{program:?} failed: {}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// Redis or Valkey with its replicas, each syncing every write.
pub async fn redis(program: &str, replicas: usize, common: &Common) -> Result<Servers> {
    let (ports, mut commands) = (ports(1 + replicas)?, Vec::new());
    for port in &ports {
        let (mut server, directory) = (Command::new(program), common.scratch_directory()?.keep());
        server.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--dir"]).arg(directory);
        server.args(["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]);
        if *port != ports[0] {
            server.args(["--replicaof", "127.0.0.1", &ports[0].to_string()]);
        }
        commands.push(server);
    }
    let servers = Servers::start(commands, "redis", ports[0])?;
    let are_online = async || {
        ensure!(servers.info().await?.matches("state=online").count() == replicas, "its replicas are not online");
        Ok(())
    };
    eventually(READY, are_online).await.with_context(|| format!("{program} did not start within {READY:?}"))?;
    Ok(servers)
}

/// Three servers, which may not be ready yet.
#[cfg(feature = "peers")]
pub async fn nats(common: &Common) -> Result<Servers> {
    let (ports, mut commands) = (ports(6)?, Vec::new());
    let (clients, routes) = ports.split_at(3);
    let all = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect::<Vec<_>>();
    for (client, route) in clients.iter().zip(&all) {
        let mut nats = Command::new(NATS);
        nats.args(["-js", "-a", "127.0.0.1", "-p", &client.to_string(), "--server_name", &format!("n{client}")]);
        nats.args(["--cluster_name", "bench", "--cluster", route, "--routes", &all.join(","), "-sd"]);
        nats.arg(common.scratch_directory()?.keep());
        commands.push(nats);
    }
    Servers::start(commands, "nats", clients[0])
}

fn ports(count: usize) -> Result<Vec<u16>> {
    let open = (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
    open.iter().map(|listener| Ok(listener.local_addr()?.port())).collect()
}

impl Servers {
    fn start(commands: Vec<Command>, scheme: &str, port: u16) -> Result<Servers> {
        let mut servers = Servers { processes: Vec::new(), port, url: format!("{scheme}://127.0.0.1:{port}") };
        for mut command in commands {
            let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            servers.processes.push(process.with_context(|| format!("cannot start {:?}", command.get_program()))?);
        }
        Ok(servers)
    }

    /// The reply of Redis or Valkey to `INFO`.
    async fn info(&self) -> Result<String> {
        let (mut stream, mut reply) = (TcpStream::connect(("127.0.0.1", self.port)).await?, String::new());
        stream.write_all(b"INFO\r\nQUIT\r\n").await?;
        stream.read_to_string(&mut reply).await?;
        Ok(reply)
    }

    /// Valkey also states the version of Redis from which it was forked.
    pub async fn version(&self) -> Result<String> {
        let info = self.info().await?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        Ok(field("valkey_version:")
            .map_or(field("redis_version:").unwrap_or_default().to_owned(), |it| format!("Valkey {it}")))
    }

    /// CPU time of all processes so far, and of their children that have ended, such as those that rewrite a log.
    pub fn cpu_s(&self) -> Result<f64> {
        let ticks = |process: &Child| {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.id()))?;
            // The name stands in parentheses, and may contain any character.
            let fields = stat.rsplit_once(") ").context("cannot parse a server's CPU time")?.1.split(' ');
            fields.skip(11).take(4).map(|field| Ok(field.parse::<f64>()?)).sum::<Result<f64>>()
        };
        // Linux counts in hundredths of a second.
        Ok(self.processes.iter().map(ticks).sum::<Result<f64>>()? / 100.0)
    }
}
