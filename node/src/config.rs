//! A node's configuration: a TOML file. `MOSO_NODE_<KEY>` in the environment overrides a key, and a flag overrides
//! both.

mod check;
pub mod first_start;
mod keys;
mod machine;
pub mod retired;

#[cfg(test)]
mod tests;

use clap::Args;
use machine::Machine;
use moso_base::error::{Error, Result};
use moso_rucio::{Rucio, Settings};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use toml::{Table, Value};

/// Prefix of environment variables that override keys.
pub const ENV_PREFIX: &str = "MOSO_NODE_";

/// The flags of a node.
#[derive(Clone, Debug, Default, Args)]
pub struct Cli {
    /// The configuration file.
    #[arg(long, env = "MOSO_NODE_CONFIG", value_name = "FILE", required = true)]
    pub config: Option<PathBuf>,
    /// This node's number.
    #[arg(long, value_name = "N")]
    pub node: Option<u32>,
    /// Data directory.
    #[arg(long, value_name = "DIR")]
    pub data: Option<String>,
    /// Address for clients and workers (gRPC).
    #[arg(long, value_name = "IP:PORT")]
    pub api: Option<String>,
    /// Address for the other nodes.
    #[arg(long, value_name = "IP:PORT")]
    pub peer: Option<String>,
    /// Address for health checks, metrics and the cluster view (HTTP).
    #[arg(long, value_name = "IP:PORT")]
    pub http: Option<String>,
    /// Disable TLS and authentication. Only loopback addresses are allowed.
    #[arg(long)]
    pub insecure: bool,
    /// Address for PanDA's pilots, clients and Harvester (HTTP).
    #[arg(long, value_name = "IP:PORT")]
    pub panda: Option<String>,
    /// Check the configuration and all files and directories it refers to, report all errors, and exit.
    #[arg(long)]
    pub check_config: bool,
    /// With --check-config, print the problems as JSON, for `moso doctor`.
    #[arg(long, hide = true, requires = "check_config")]
    pub problems_as_json: bool,
    /// Print the effective configuration and exit.
    #[arg(long)]
    pub print_config: bool,
}

/// A node of the cluster, with the addresses at which the others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    /// Number, 1 to 65,535. Must never be reused, not even if this node loses its data folder.
    pub node: u32,
    /// host:port for clients and workers (gRPC).
    pub api: String,
    /// host:port for the other nodes.
    pub peer: String,
    /// host:port for health checks, metrics and the cluster view.
    pub http: String,
    /// Failure zone, such as a rack or a room. A shard's replicas go to different zones if possible.
    #[serde(default)]
    pub zone: String,
}

/// A node's configuration. `ops/docs/reference/configuration.md` describes the keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Name of the cluster. Required.
    pub cluster: String,
    /// Number of this node. Required.
    pub node: u32,
    /// Data folder, which must exist. Required.
    pub data: PathBuf,
    /// IP:port for clients and workers. Default: as in `members`.
    pub api: String,
    /// IP:port for other nodes. Default: as in `members`.
    pub peer: String,
    /// IP:port for health checks, metrics and the cluster view. Default: as in `members`.
    pub http: String,
    /// Folder for the history of ended jobs, best one that all nodes share; empty: none is kept.
    #[serde(skip_serializing_if = "is_empty")]
    pub history: PathBuf,
    /// Rucio's own configuration file, with a section `client`; empty: PanDA's tasks list their files, and outputs are
    /// not registered.
    #[serde(skip_serializing_if = "is_empty")]
    pub rucio: PathBuf,
    /// Allowed destinations of task notifications, separated by commas: servers such as `https://hooks.example.org`,
    /// and mail domains such as `@example.org`; empty: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub notify: String,
    /// Server that sends mail, such as `smtp://relay.example.org` or, over TLS,
    /// `smtp://USER:PASSWORD@mail.example.org`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mail_server: String,
    /// Sender address of mail.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mail_from: String,
    /// IP:port for PanDA's pilots, clients and Harvester; empty: not served.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub panda: String,
    /// Timeout for the body of a PanDA request to arrive, s.
    pub panda_body_s: u64,
    /// How long files uploaded by PanDA's clients are kept, s. Must be the same on all nodes.
    pub panda_upload_s: u64,
    /// URL of the directory with PanDA's own wrappers; empty: tasks that need them are refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub panda_wrappers: String,
    /// Use plain text without authentication, on loopback only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// Trusted certificate authorities (PEM). Required unless `insecure`, like the next two.
    #[serde(skip_serializing_if = "is_empty")]
    pub tls_ca: PathBuf,
    /// The node's certificate (PEM), which names the cluster and the node.
    #[serde(skip_serializing_if = "is_empty")]
    pub tls_cert: PathBuf,
    /// Private key of the certificate (PEM).
    #[serde(skip_serializing_if = "is_empty")]
    pub tls_key: PathBuf,
    /// Public keys of the cluster's own tokens (JWKS). Without them, such tokens are refused.
    #[serde(skip_serializing_if = "is_empty")]
    pub token_keys: PathBuf,
    /// Other trusted token issuers (JSON).
    #[serde(skip_serializing_if = "is_empty")]
    pub token_issuers: PathBuf,
    /// Keys that tie worker sessions to users (JSON). Must be the same on all nodes. Required unless `insecure`.
    #[serde(skip_serializing_if = "is_empty")]
    pub session_keys: PathBuf,
    /// Number of shards, which can never be changed.
    pub shards: u16,
    /// Replicas of each shard when the cluster is created: 1, 3 or 5.
    pub replicas: u32,
    /// Threads that own shards. Default: a quarter of the cores, 1 to 8.
    pub reactors: usize,
    /// Threads that serve clients and workers. Default: half of the cores.
    pub api_threads: usize,
    /// Maximum connections of clients and workers.
    pub api_connections: usize,
    /// Maximum connections from one address. Those from this machine and those of authenticated workers are not counted.
    pub address_connections: usize,
    /// Maximum connections to the HTTP port.
    pub http_connections: usize,
    /// Maximum memory for calls and replies in progress, MiB. Submissions are refused once half of it is in use,
    /// heartbeats and results last.
    pub api_memory_mib: usize,
    /// Length of a Raft tick, ms: the unit of `election_ticks` and `heartbeat_ticks`.
    pub raft_tick_ms: u64,
    /// A leader that is silent for this long, or up to twice as long, is replaced.
    pub election_ticks: u32,
    /// Interval between a leader's heartbeats.
    pub heartbeat_ticks: u32,
    /// Size of a log file, MiB.
    pub log_segment_mib: usize,
    /// Memtable of one shard's archive, MiB. The others follow from it.
    pub state_write_buffer_mib: usize,
    /// Memtables of all shards, MiB. The default grows with the machine.
    pub state_memory_mib: usize,
    /// Cache of blocks read from the states, MiB. The default grows with the machine.
    pub block_cache_mib: usize,
    /// Threads for RocksDB's compactions. Default: a quarter of the cores, 1 to 16.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compaction_threads: Option<u16>,
    /// Log kept for lagging replicas of each shard, MiB. A replica that lacks more gets a snapshot. The limit
    /// for all shards together follows from it.
    pub log_keep_mib: u64,
    /// Rate limit of each snapshot of a shard to another node or into a backup, MiB/s.
    pub snapshot_mib_per_s: u64,
    /// Whether this node joins an existing cluster. Then `members` must list itself and some of the cluster's nodes.
    pub join: bool,
    /// Time within which all stored data is read to find damage, s; 0: never.
    pub scrub_s: u64,
    /// Space reserved for when the disk is full, MiB. With less free space, the disk counts as full.
    pub reserve_mib: usize,
    /// With less free space than this, submissions are refused and leaderships handed over, MiB.
    pub disk_low_mib: usize,
    /// If a write to the log takes longer than this, the disk counts as hanging and leaderships are handed over, ms.
    /// After a minute the node ends.
    pub disk_stuck_ms: u64,
    /// The nodes with which the cluster is created, including this one. All of them must take part. Required.
    pub members: Vec<Member>,
}

impl Default for Config {
    fn default() -> Self {
        let machine = Machine::get();
        let cores = machine.cores;
        Config {
            cluster: String::new(),
            node: 0,
            data: PathBuf::new(),
            api: String::new(),
            peer: String::new(),
            http: String::new(),
            history: PathBuf::new(),
            rucio: PathBuf::new(),
            notify: String::new(),
            mail_server: String::new(),
            mail_from: String::new(),
            panda: String::new(),
            panda_body_s: 60,
            panda_upload_s: 7 * 86_400,
            panda_wrappers: String::new(),
            insecure: false,
            tls_ca: PathBuf::new(),
            tls_cert: PathBuf::new(),
            tls_key: PathBuf::new(),
            token_keys: PathBuf::new(),
            token_issuers: PathBuf::new(),
            session_keys: PathBuf::new(),
            shards: 64,
            replicas: 3,
            reactors: (cores / 4).clamp(1, 8),
            api_threads: (cores / 2).clamp(1, 256),
            api_connections: 12_000,
            address_connections: 2_048,
            http_connections: 256,
            api_memory_mib: 1_024,
            raft_tick_ms: 100,
            election_ticks: 20,
            heartbeat_ticks: 3,
            log_segment_mib: 16,
            state_write_buffer_mib: 16,
            state_memory_mib: 192 * machine.cache_factor(),
            block_cache_mib: 64 * machine.cache_factor(),
            compaction_threads: None,
            log_keep_mib: 96,
            snapshot_mib_per_s: 100,
            join: false,
            scrub_s: 7 * 86_400,
            reserve_mib: 64,
            disk_low_mib: 256,
            disk_stuck_ms: 3_000,
            members: Vec::new(),
        }
    }
}

impl Config {
    /// Loads the configuration with which this process is to run a node.
    ///
    /// # Errors
    /// `Config` with all mistakes; `Io` if the file cannot be read.
    pub fn load(cli: &Cli) -> Result<Config> {
        let config = Config::read(cli, std::env::vars())?;
        config.check_secured()?;
        config.catalogue()?;
        Ok(config)
    }

    /// The effective configuration: the file, overridden by `env`, overridden by `cli`.
    pub fn read(cli: &Cli, env: impl IntoIterator<Item = (String, String)>) -> Result<Config> {
        let (table, errors) = read_table(cli, env)?;
        if !errors.is_empty() {
            return Err(Error::Config(errors));
        }
        let config = Config::of_table(table)?;
        check::check(&config).map_err(Error::Config)?;
        Ok(config)
    }

    /// As much of the effective configuration as can be understood, and all its mistakes.
    ///
    /// # Errors
    /// If the file cannot be read, or is not TOML.
    pub fn read_leniently(cli: &Cli, env: impl IntoIterator<Item = (String, String)>) -> Result<(Config, Vec<String>)> {
        let (mut table, mut errors) = read_table(cli, env)?;
        let invalid = keys::remove_invalid(&mut table);
        let config = Config::of_table(table)?;
        let further =
            [check::check(&config), check::check_secured(&config)].into_iter().filter_map(|found| found.err());
        // What follows from the default of a removed key is no mistake of the file.
        let follows = |error: &String| {
            let names = |key: &&str| if *key == "node" { error.starts_with(key) } else { error.contains(key) };
            invalid.iter().any(names)
        };
        errors.extend(further.flatten().filter(|error| !follows(error)));
        Ok((config, errors))
    }

    fn of_table(table: Table) -> Result<Config> {
        let mut config: Config =
            table.try_into().map_err(|error: toml::de::Error| Error::Config(vec![error.to_string()]))?;
        config.listen_as_own_member();
        Ok(config)
    }

    /// # Errors
    /// `Config` if a file for TLS or authentication is not named, or is named although the node is `insecure`.
    pub fn check_secured(&self) -> Result<()> {
        check::check_secured(self).map_err(Error::Config)
    }

    /// The keys that have another value in `other`.
    pub fn differences(&self, other: &Config) -> Vec<&'static str> {
        let [own, other] = [self, other].map(|config| Table::try_from(config).expect("it was read from TOML"));
        keys::known().filter(|key| own.get(*key) != other.get(*key)).collect()
    }

    /// The Rucio client, if the key `rucio` names its configuration file.
    ///
    /// # Errors
    /// `Config` if that file cannot be read or names no server.
    pub fn catalogue(&self) -> Result<Option<Rucio>> {
        if is_empty(&self.rucio) {
            return Ok(None);
        }
        let rucio = Settings::of_file(&self.rucio).and_then(Rucio::new);
        rucio.map(Some).map_err(|error| Error::Config(vec![format!("rucio: {error}")]))
    }

    /// The configuration as a TOML file.
    pub fn to_toml(&self) -> String {
        toml::to_string(self).expect("numbers, strings and tables are TOML")
    }

    /// The number of threads for compactions, as configured or as suits the machine.
    pub fn compaction_threads(&self) -> u16 {
        self.compaction_threads.unwrap_or_else(|| Machine::get().compaction_threads())
    }

    /// The number of threads for flushes. They write each record once, so fewer are needed than for compactions.
    pub fn flush_threads(&self) -> u16 {
        self.compaction_threads().div_ceil(2)
    }

    /// This node's entry in `members`.
    pub fn own_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.node == self.node)
    }

    fn listen_as_own_member(&mut self) {
        let Some(own) = self.own_member().cloned() else { return };
        for (address, of_member) in [(&mut self.api, own.api), (&mut self.peer, own.peer), (&mut self.http, own.http)] {
            if address.is_empty() {
                *address = of_member;
            }
        }
    }
}

/// The file with its overrides, and the mistakes in single keys.
fn read_table(cli: &Cli, env: impl IntoIterator<Item = (String, String)>) -> Result<(Table, Vec<String>)> {
    let missing = || Error::Config(vec!["--config FILE is required".to_owned()]);
    let file = cli.config.as_deref().ok_or_else(missing)?;
    let path = file.display();
    let text = moso_fs::text::read(file).map_err(|error| Error::io(format!("{path}"), error))?;
    let mut table: Table =
        text.parse().map_err(|error: toml::de::Error| Error::Config(vec![format!("{path}: {error}")]))?;
    retired::migrate(&mut table);
    let mut errors = Vec::new();
    override_by_env(&mut table, env, &mut errors);
    override_by_flags(&mut table, cli);
    keys::check(&table, &mut errors);
    Ok((table, errors))
}

fn is_empty(path: &std::path::Path) -> bool {
    path.as_os_str().is_empty()
}

fn override_by_env(table: &mut Table, env: impl IntoIterator<Item = (String, String)>, errors: &mut Vec<String>) {
    for (name, text) in env {
        let Some(key) = name.strip_prefix(ENV_PREFIX).map(str::to_ascii_lowercase) else { continue };
        match key.as_str() {
            // This variable belongs to the flag `--config`.
            "config" => {}
            "members" => errors.push(format!("{name}: members can only be set in the file")),
            _ if keys::is_text(&key) => drop(table.insert(key, Value::String(text))),
            _ if keys::is_known(&key) => {
                // If this is not a number or boolean, the check of the keys refuses it.
                let parsed = format!("value = {text}").parse::<Table>().ok();
                let value = parsed.and_then(|mut table| table.remove("value")).filter(|value| !value.is_float());
                table.insert(key, value.unwrap_or(Value::String(text)));
            }
            _ if retired::is_migrated(&key) || is_of_service(&key, &text) => {}
            _ => errors.push(format!("{name}: {}", keys::unknown(&key))),
        }
    }
}

/// Whether Kubernetes has set this variable, to tell pods the address of a Service named `moso-node` or
/// `moso-node-something`.
fn is_of_service(key: &str, text: &str) -> bool {
    let has = |part| key.starts_with(part) || key.contains(&format!("_{part}"));
    ["service_host", "service_port", "port_"].into_iter().any(has)
        || text.starts_with("tcp://")
        || text.starts_with("udp://")
}

fn override_by_flags(table: &mut Table, cli: &Cli) {
    if let Some(node) = cli.node {
        table.insert("node".to_owned(), Value::Integer(node.into()));
    }
    if cli.insecure {
        table.insert("insecure".to_owned(), Value::Boolean(true));
    }
    let texts =
        [("data", &cli.data), ("api", &cli.api), ("peer", &cli.peer), ("http", &cli.http), ("panda", &cli.panda)];
    for (key, value) in texts {
        if let Some(value) = value {
            table.insert(key.to_owned(), Value::String(value.clone()));
        }
    }
}
