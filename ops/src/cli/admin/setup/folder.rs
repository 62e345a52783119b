//! A cluster's folder on the operator's machine.
//!
//! ```text
//! ca/              the authority, as `moso ca init` creates it
//! operator.token   for the person who runs the cluster
//! hosts/HOST/      the files of a node
//! worker/, web/    those of all workers, and of the pages
//! ```
//!
//! The nodes' `node.toml` are the only record of the cluster, so operators may edit them.

use super::files::{ETC, Service};
use super::host;
use anyhow::{Context, Result, bail};
use moso_local::ca::{self, Authority, all_roles};
use moso_node::config::{Cli, Config, Member};
use moso_proto::grant::{Grants, Role, is_name};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The operator's name if the account has none that a token can carry.
const OPERATOR: &str = "operator";
const WEB_PORT: u16 = 7480;

pub struct Folder {
    pub path: PathBuf,
    pub authority: Authority,
}

/// What the first nodes of a cluster have in common.
pub struct Founding<'a> {
    pub members: &'a [Member],
    pub shards: u16,
    pub replicas: u32,
    pub history: Option<&'a str>,
}

impl Folder {
    pub fn create(path: &Path, cluster: &str) -> Result<Folder> {
        if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
            bail!(
                "{} is not empty: choose another with --folder. `moso cluster add-host` and `moso cluster renew` change a \
                 cluster that exists",
                path.display()
            );
        }
        let authority = Authority::init(&path.join("ca"), cluster)?;
        ca::private_folder(path)?;
        Ok(Folder { path: path.to_owned(), authority })
    }

    pub fn open(path: &Path) -> Result<Folder> {
        if !path.join("hosts").is_dir() {
            bail!("{} has no folder hosts: name the folder that `moso cluster init` has written", path.display());
        }
        Ok(Folder { path: path.to_owned(), authority: Authority::open(&path.join("ca"))? })
    }

    pub fn of_host(&self, host: &str) -> PathBuf {
        self.path.join("hosts").join(host)
    }

    pub fn of_workers(&self) -> PathBuf {
        self.path.join("worker")
    }

    pub fn of_web(&self) -> PathBuf {
        self.path.join("web")
    }

    pub fn operator_token(&self) -> PathBuf {
        self.path.join("operator.token")
    }

    /// The hosts and their configurations, in the order of the nodes' numbers.
    pub fn nodes(&self) -> Result<Vec<(String, Config)>> {
        let mut nodes = Vec::new();
        for entry in std::fs::read_dir(self.path.join("hosts"))? {
            let folder = entry?.path();
            let Some(host) = folder.file_name().and_then(|name| name.to_str()).filter(|_| folder.is_dir()) else {
                continue;
            };
            let file = folder.join(Service::Node.config());
            let config = Config::read(&Cli { config: Some(file.clone()), ..Cli::default() }, []);
            nodes.push((host.to_owned(), config.with_context(|| file.display().to_string())?));
        }
        nodes.sort_by_key(|(_, config)| config.node);
        if let Some(twins) = nodes.windows(2).find(|pair| pair[0].1.node == pair[1].1.node) {
            let (node, one, other) = (twins[0].1.node, &twins[0].0, &twins[1].0);
            bail!("the folders of {one} and {other} are both for node {node}: move one out of hosts");
        }
        Ok(nodes)
    }

    /// Writes the folder of a node, with a new certificate.
    pub fn write_node(&self, host: &str, node: u32, config: &str, also: &[String], days: u32) -> Result<()> {
        let folder = self.of_host(host);
        ca::private_folder(&folder)?;
        self.authority.node(node, &[&[host.to_owned()], also].concat(), ca::days_of(node, days))?;
        self.copy_to_node(&folder, node)?;
        write_unit(&folder, Service::Node)?;
        Ok(ca::private(&folder.join(Service::Node.config()), config)?)
    }

    pub fn write_workers(&self, members: &[Member]) -> Result<()> {
        let more = "# Further options of `moso worker`, such as --cores 16 --memory 32G.\nMOSO_WORKER_OPTIONS=\n";
        write_environment(&self.of_workers(), Service::Worker, members, more)
    }

    pub fn write_web(&self, host: &str, members: &[Member], history: Option<&str>, days: u32) -> Result<()> {
        self.authority.web(&[host.to_owned()], days)?;
        let (listen, url) = (host::address(&host::listen(host), WEB_PORT), host::address(host, WEB_PORT));
        let mut more = format!(
            "MOSO_WEB_OPTIONS=--listen {listen} --url https://{url} --tls-cert {ETC}/web.pem --tls-key {ETC}/web.key\n"
        );
        history.iter().try_for_each(|history| writeln!(more, "MOSO_HISTORY=\"{history}\""))?;
        write_environment(&self.of_web(), Service::Web, members, &more)
    }

    /// Writes new tokens, and copies the authority's current files to the folders that need them.
    pub fn distribute(&self, days: u32) -> Result<()> {
        for (host, config) in self.nodes()? {
            self.copy_to_node(&self.of_host(&host), config.node)?;
        }
        let lifetime = Duration::from_secs(24 * 3600) * days;
        let token = |path: PathBuf, first: Grants| -> Result<()> {
            // The operator may have put a token with other rights there.
            let grants = moso_proto::text::read(&path).ok().and_then(|token| grants_of(&token)).unwrap_or(first);
            Ok(ca::private(&path, &format!("{}\n", self.authority.token(grants, lifetime)?))?)
        };
        let grants = |user: &str, roles| Grants { user: user.to_owned(), groups: Vec::new(), roles };
        let operator = std::env::var("USER").ok().filter(|user| is_name(user));
        token(self.operator_token(), grants(operator.as_deref().unwrap_or(OPERATOR), all_roles()))?;
        if self.of_workers().is_dir() {
            copy(&self.authority.ca(), &self.of_workers().join("ca.pem"))?;
            token(self.of_workers().join("worker.token"), grants("worker", vec![Role::Worker(vec!["*".into()])]))?;
        }
        if self.of_web().is_dir() {
            let own = self.path.join("ca");
            ["ca.pem", "web.key", "web.pem"]
                .iter()
                .try_for_each(|name| copy(&own.join(name), &self.of_web().join(name)))?;
            token(self.of_web().join("web.token"), grants("pages", vec![Role::Submitter]))?;
        }
        Ok(())
    }

    fn copy_to_node(&self, folder: &Path, node: u32) -> Result<()> {
        let (authority, pair) = (&self.authority, self.authority.node_pair(node));
        let files = [
            (authority.ca(), "ca.pem"),
            (authority.token_keys(), "token-keys.json"),
            (authority.session_keys(), "session-keys.json"),
            (pair.key, "node.key"),
            (pair.cert, "node.pem"),
        ];
        files.iter().try_for_each(|(from, name)| copy(from, &folder.join(name)))
    }
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let text = moso_proto::text::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    Ok(ca::private(to, &text)?)
}

/// The rights in one of the cluster's own tokens. It is not verified: whoever can change it can read the authority's key.
fn grants_of(token: &str) -> Option<Grants> {
    use base64::Engine as _;
    let json = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: moso_proto::token::Claims = serde_json::from_slice(&json).ok()?;
    Some(Grants { user: claims.sub, groups: claims.groups, roles: claims.roles })
}

fn write_unit(folder: &Path, service: Service) -> Result<()> {
    let (name, text) = service.unit();
    Ok(ca::private(&folder.join(name), text)?)
}

fn write_environment(folder: &Path, service: Service, members: &[Member], more: &str) -> Result<()> {
    ca::private_folder(folder)?;
    let addresses: Vec<_> = members.iter().map(|member| member.api.as_str()).collect();
    let (addresses, token) = (addresses.join(","), service.config().replace(".env", ".token"));
    let text = format!("MOSO_CONNECT={addresses}\nMOSO_CA={ETC}/ca.pem\nMOSO_TOKEN_FILE={ETC}/{token}\n{more}");
    ca::private(&folder.join(service.config()), &text)?;
    write_unit(folder, service)
}

/// The configuration file of one of a cluster's first nodes.
pub fn node_file(cluster: &str, own: &Member, listen: &str, founding: &Founding<'_>) -> String {
    let Founding { members, shards, replicas, history } = founding;
    let listen = |address: &str| host::address(listen, host::split(address).map_or(0, |(_, port)| port));
    let history = history.map(|folder| format!("history = \"{folder}\"\n")).unwrap_or_default();
    format!(
        "# The reference lists all keys, and `moso doctor` checks this file.\n\
         cluster = \"{cluster}\"\nnode = {}\ndata = \"{}\"\n{history}shards = {shards}\nreplicas = {replicas}\n\
         api = \"{}\"\npeer = \"{}\"\nhttp = \"{}\"\n\
         tls_ca = \"{ETC}/ca.pem\"\ntls_cert = \"{ETC}/node.pem\"\ntls_key = \"{ETC}/node.key\"\n\
         token_keys = \"{ETC}/token-keys.json\"\nsession_keys = \"{ETC}/session-keys.json\"\n{}",
        own.node,
        Service::Node.account().1,
        listen(&own.api),
        listen(&own.peer),
        listen(&own.http),
        members.iter().map(member_table).collect::<String>()
    )
}

fn member_table(Member { node, api, peer, http, zone }: &Member) -> String {
    let zone = if zone.is_empty() { String::new() } else { format!("zone = \"{zone}\"\n") };
    format!("\n[[members]]\nnode = {node}\napi = \"{api}\"\npeer = \"{peer}\"\nhttp = \"{http}\"\n{zone}")
}

/// The configuration file of a further node: that of another node, with all the keys that the operator has added.
pub fn joining_file(other: &str, own: &Member, members: &[Member]) -> Result<String> {
    let mut table: toml::Table = other.parse()?;
    table.insert("node".into(), i64::from(own.node).into());
    table.insert("join".into(), true.into());
    table.insert("members".into(), toml::Value::try_from(members)?);
    let host = host::split(&own.api).map_or("", |(host, _)| host);
    for key in ["api", "peer", "http", "panda"] {
        let Some((listen, port)) = table.get(key).and_then(|address| host::split(address.as_str()?)) else { continue };
        let listen = if listen == "::" { listen.to_owned() } else { host::listen(host) };
        table.insert(key.into(), host::address(&listen, port).into());
    }
    Ok(toml::to_string(&table)?)
}

/// A text that can stand between quotes in `node.toml` and in systemd's files.
pub fn plain(text: &str) -> Result<String, String> {
    match text.chars().find(|c| c.is_control() || "\"\\$`".contains(*c)) {
        Some(c) => Err(format!("{c:?} is not allowed here")),
        None => Ok(text.trim().to_owned()),
    }
}
