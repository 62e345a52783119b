//! Other servers, started on this machine for a comparison.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const READY: Duration = Duration::from_secs(30);
/// How long a cluster of NATS needs to find its leader.
const NATS_SETTLES: Duration = Duration::from_secs(4);

/// Server processes, which are stopped when this value is dropped.
pub struct Servers {
    processes: Vec<Child>,
    pub url: String,
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = Command::new("kill").arg(process.id().to_string()).status();
        }
        let until = Instant::now() + Duration::from_secs(5);
        for process in &mut self.processes {
            while process.try_wait().is_ok_and(|ended| ended.is_none()) && Instant::now() < until {
                std::thread::sleep(Duration::from_millis(20));
            }
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

pub const VALKEY: &str = "valkey-server";

pub fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// Redis or Valkey, syncing every write.
fn synced(program: &str, port: u16, folder: &Path) -> Result<Command> {
    let (mut server, own) = (Command::new(program), folder.join(port.to_string()));
    std::fs::create_dir_all(&own)?;
    server.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--save", "", "--dir"]).arg(own);
    server.args(["--appendonly", "yes", "--appendfsync", "always", "--repl-diskless-sync-delay", "0"]);
    Ok(server)
}

pub fn one_copy(program: &str, folder: &Path) -> Result<Servers> {
    let [port] = ports()?;
    start(vec![synced(program, port, folder)?], &[port], format!("redis://127.0.0.1:{port}"))
}

pub fn redis(folder: &Path) -> Result<Servers> {
    one_copy("redis-server", folder)
}

/// A primary and two replicas.
pub fn valkey(folder: &Path) -> Result<Servers> {
    let ports: [u16; 3] = ports()?;
    let mut servers = ports.iter().map(|port| synced(VALKEY, *port, folder)).collect::<Result<Vec<_>>>()?;
    for replica in &mut servers[1..] {
        replica.args(["--replicaof", "127.0.0.1", &ports[0].to_string()]);
    }
    let started = start(servers, &ports, format!("redis://127.0.0.1:{}", ports[0]))?;
    let until = Instant::now() + READY;
    while super::redis::online_replicas(&started.redis_info()?) < 2 {
        ensure!(Instant::now() < until, "Valkey's replicas are not online after {READY:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(started)
}

/// Three servers, each of which has every stream.
pub fn nats(folder: &Path) -> Result<Servers> {
    let ports: [u16; 6] = ports()?;
    let (clients, routes) = ports.split_at(3);
    let all = routes.iter().map(|port| format!("nats://127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    let servers = clients.iter().zip(routes).map(|(client, route)| {
        let name = format!("n{client}");
        let mut nats = Command::new("nats-server");
        nats.args(["-js", "-a", "127.0.0.1", "-p", &client.to_string(), "--server_name", &name, "-sd"])
            .arg(folder.join(&name));
        nats.args(["--cluster_name", "bench", "--cluster", &format!("nats://127.0.0.1:{route}"), "--routes", &all]);
        nats
    });
    let started = start(servers.collect(), clients, format!("nats://127.0.0.1:{}", clients[0]))?;
    std::thread::sleep(NATS_SETTLES);
    Ok(started)
}

/// PostgreSQL refuses to run as root, so then it runs as the user that its package has made.
pub fn postgres(folder: &Path) -> Result<Servers> {
    let [port] = ports()?;
    let found = Command::new("pg_config").arg("--bindir").output().context("pg_config")?;
    let programs = String::from_utf8(found.stdout)?.trim().to_owned();
    let root = is_root();
    if root {
        give(folder, "postgres")?;
    }
    let program = |name: &str, args: &[&str]| {
        let mut command = Command::new(format!("{programs}/{name}"));
        command.args(args);
        if root { as_user("postgres", &command) } else { command }
    };
    let made = program("initdb", &["-A", "trust", "-U", "postgres", "-D"]).arg(folder.join("pg")).output()?;
    ensure!(made.status.success(), "initdb: {}", String::from_utf8_lossy(&made.stderr));
    let mut postgres = program("postgres", &[]);
    postgres.args(["-h", "127.0.0.1", "-p", &port.to_string(), "-k"]).arg(folder).arg("-D").arg(folder.join("pg"));
    for setting in ["max_connections=300", "shared_buffers=512MB", "max_wal_size=8GB", "autovacuum_naptime=5s"] {
        postgres.args(["-c", setting]);
    }
    let started = start(vec![postgres], &[port], format!("postgres://postgres@127.0.0.1:{port}/postgres"))?;
    // PostgreSQL listens before it accepts clients.
    let until = Instant::now() + READY;
    while !program("pg_isready", &["-q", "-d", &started.url]).status().context("pg_isready")?.success() {
        ensure!(Instant::now() < until, "PostgreSQL is not accepting connections on port {port} after {READY:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(started)
}

/// RabbitMQ runs as the user that its package has made, if it may.
pub fn rabbitmq(folder: &Path) -> Result<Servers> {
    let [port, nodes, names] = ports()?;
    let root = is_root();
    if root {
        give(folder, "rabbitmq")?;
    }
    let mut rabbit = Command::new("env");
    let name = format!("bench{port}@localhost");
    let port_text = port.to_string();
    let file = |name: &str| folder.join(name).to_string_lossy().into_owned();
    for (key, value) in [
        ("HOME", file("")),
        ("RABBITMQ_NODENAME", name),
        ("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1".to_owned()),
        ("RABBITMQ_NODE_PORT", port_text),
        ("RABBITMQ_DIST_PORT", nodes.to_string()),
        ("ERL_EPMD_PORT", names.to_string()),
        ("ERL_EPMD_ADDRESS", "127.0.0.1".to_owned()),
        ("RABBITMQ_MNESIA_BASE", file("data")),
        ("RABBITMQ_LOG_BASE", file("log")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", file("plugins")),
    ] {
        rabbit.arg(format!("{key}={value}"));
    }
    rabbit.arg("/usr/lib/rabbitmq/bin/rabbitmq-server");
    let command = if root { as_user("rabbitmq", &rabbit) } else { rabbit };
    // Otherwise RabbitMQ starts its own port mapper, which never exits.
    let mut epmd = Command::new("epmd");
    epmd.args(["-port", &names.to_string(), "-address", "127.0.0.1"]);
    start(vec![epmd, command], &[port], format!("amqp://guest:guest@127.0.0.1:{port}"))
}

fn is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

fn give(folder: &Path, user: &str) -> Result<()> {
    let given = Command::new("chown").arg(user).arg(folder).status()?;
    ensure!(given.success(), "cannot change the owner of {} to {user}", folder.display());
    Ok(())
}

fn as_user(user: &str, command: &Command) -> Command {
    let mut other = Command::new("runuser");
    other.args(["-u", user, "--"]).arg(command.get_program()).args(command.get_args()).current_dir("/");
    other
}

/// Three nodes of a log that knows no jobs.
pub fn bare(folder: &Path) -> Result<Servers> {
    let ports: [u16; 3] = ports()?;
    let address = |port: &u16| format!("127.0.0.1:{port}");
    let mut servers = Vec::new();
    for port in &ports {
        let own = folder.join(port.to_string());
        std::fs::create_dir_all(&own)?;
        let mut node = Command::new(std::env::current_exe()?);
        node.args(["bare-node", "--threads", "1", "--listen", &address(port), "--file"]).arg(own);
        servers.push(node);
    }
    let followers = [&ports[1], &ports[2]].map(address).join(",");
    servers[0].args(["--followers", &followers]);
    let leader = servers.remove(0);
    let mut started = start(servers, &[], address(&ports[0]))?;
    // The followers create their files before they listen.
    std::thread::sleep(Duration::from_secs(1));
    let mut first = start(vec![leader], &ports[..1], String::new())?;
    started.processes.append(&mut first.processes);
    Ok(started)
}

pub fn bare_alone(folder: &Path) -> Result<Servers> {
    let [port] = ports()?;
    let address = format!("127.0.0.1:{port}");
    let mut node = Command::new(std::env::current_exe()?);
    node.args(["bare-node", "--alone", "--threads", "1", "--listen", &address, "--file"]).arg(folder);
    start(vec![node], &[port], address)
}

fn start(commands: Vec<Command>, ports: &[u16], url: String) -> Result<Servers> {
    let mut servers = Servers { processes: Vec::new(), url };
    for mut command in commands {
        let program = command.get_program().to_string_lossy().into_owned();
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        servers.processes.push(process.with_context(|| format!("cannot start {program}: is it installed?"))?);
    }
    let until = Instant::now() + READY;
    while !ports.iter().all(|port| std::net::TcpStream::connect(("127.0.0.1", *port)).is_ok()) {
        if Instant::now() > until || servers.processes.iter_mut().any(|process| !matches!(process.try_wait(), Ok(None)))
        {
            bail!("{} did not start", servers.url);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(servers)
}

fn ports<const N: usize>() -> Result<[u16; N]> {
    let mut open = Vec::new();
    for _ in 0..N {
        open.push(TcpListener::bind("127.0.0.1:0")?);
    }
    let ports = open.iter().map(|listener| Ok(listener.local_addr()?.port())).collect::<Result<Vec<u16>>>()?;
    ports.try_into().map_err(|_| anyhow::anyhow!("no free ports"))
}

impl Servers {
    pub fn redis_info(&self) -> Result<String> {
        Ok(::redis::cmd("INFO").query(&mut ::redis::Client::open(&*self.url)?.get_connection()?)?)
    }

    /// CPU time of all processes so far, and of those that they have started, s.
    pub fn cpu_s(&self) -> f64 {
        let mut all: BTreeMap<u32, (u32, u64)> = BTreeMap::new();
        for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
            let Ok(stat) = std::fs::read_to_string(entry.path().join("stat")) else { continue };
            // The name stands in parentheses, and may contain any character.
            let Some((pid, rest)) = stat.split_once(' ').zip(stat.rsplit_once(") ")).map(|(a, b)| (a.0, b.1)) else {
                continue;
            };
            let fields: Vec<&str> = rest.split(' ').collect();
            let number = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
            // Own time, and that of children that have ended.
            let ticks = (11..=14).map(number).sum();
            all.insert(pid.parse().unwrap_or(0), (number(1) as u32, ticks));
        }
        let belongs = |pid: u32| {
            let mut up =
                std::iter::successors(Some(pid), |pid| all.get(pid).map(|(parent, _)| *parent).filter(|pid| *pid > 1));
            up.any(|pid| self.processes.iter().any(|process| process.id() == pid))
        };
        let ticks: u64 = all.iter().filter(|(pid, _)| belongs(**pid)).map(|(_, (_, ticks))| ticks).sum();
        // Linux counts in hundredths of a second.
        ticks as f64 / 100.0
    }
}
