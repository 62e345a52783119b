//! A cluster's folder on the operator's machine.
//!
//! ```text
//! ca/              the authority, as `moso ca init` creates it
//! operator.token   for the person who runs the cluster
//! prometheus.token for monitoring
//! hosts/HOST/      the files of a node
//! worker/, web/    those of all workers, and of the pages
//! worker/.tokens/  a token for each worker machine
//! ```
//!
//! The nodes' `node.toml` are the only record of the cluster, so operators may edit them.

use super::files::{ETC, Service, WORKER_TOKEN};
use super::host;
use anyhow::{Context, Result, bail};
use moso_credentials::token::Claims;
use moso_local::ca::{self, Authority, all_roles};
use moso_node::config::{Cli, Config, Member};
use moso_proto::grant::{Grants, Role, is_name};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The operator's name if the account has none that a token can carry.
const OPERATOR: &str = "operator";
/// In a host's folder: its node has been started.
pub const STARTED: &str = ".started";
/// In the authority's folder: `ca.pem` as it was copied last.
const COPIED: &str = ".copied.pem";
/// In the workers' folder: the tokens that only one machine gets, by its name.
const HOST_TOKENS: &str = ".tokens";
const DAY: Duration = Duration::from_secs(24 * 3600);
const WEB_PORT: u16 = 7480;

pub struct Folder {
    pub path: PathBuf,
    pub authority: Authority,
}

impl Folder {
    pub fn create(path: &Path, cluster: &str) -> Result<Folder> {
        if std::fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
            bail!(
                "{} is not empty: choose another directory with --folder. To change an existing cluster, use \
                 `moso cluster add-host` or `moso cluster renew`",
                path.display()
            );
        }
        let authority = Authority::init(&path.join("ca"), cluster)?;
        ca::private_folder(path)?;
        Ok(Folder { path: path.to_owned(), authority })
    }

    pub fn open(path: &Path) -> Result<Folder> {
        if !path.join("hosts").is_dir() {
            bail!("{} has no `hosts` directory: specify the directory created by `moso cluster init`", path.display());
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
            bail!(
                "the directories of {one} and {other} are both for node {node}: move one out of the `hosts` directory"
            );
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

    /// Writes a token with which the workers on `host` can take jobs from these queues only.
    pub fn allow_queues(&self, host: &str, queues: &[String]) -> Result<()> {
        // It lasts as long as the cluster's other tokens, with which it is renewed.
        let other = claims_in(&self.operator_token());
        let lifetime = other.map_or(365 * DAY, |claims| Duration::from_secs(claims.exp.saturating_sub(claims.iat)));
        let grants = Grants { user: "worker".into(), groups: Vec::new(), roles: vec![Role::Worker(queues.to_vec())] };
        ca::private_folder(&self.of_workers().join(HOST_TOKENS))?;
        self.write_token(&host_token(&self.of_workers(), host), grants, lifetime)
    }

    fn write_token(&self, path: &Path, grants: Grants, lifetime: Duration) -> Result<()> {
        Ok(ca::private(path, &format!("{}\n", self.authority.token(grants, lifetime)?))?)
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

    pub fn forget_start(&self, host: &str) -> Result<()> {
        match std::fs::remove_file(self.of_host(host).join(STARTED)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Refuses to go on if the next copy of `ca.pem` would drop an authority that the operator has added to a copy.
    pub fn check_authorities(&self) -> Result<()> {
        let keys = |path: &Path| {
            let found = ca::certificates_in(&moso_fs::text::read(path).unwrap_or_default()).unwrap_or_default();
            found.into_iter().map(|authority| authority.key).collect::<Vec<_>>()
        };
        let (own, copied) = (self.authority.ca(), self.path.join("ca").join(COPIED));
        let known = [keys(&own), keys(&copied)].concat();
        let hosts = self.nodes()?.into_iter().map(|(host, _)| self.of_host(&host));
        let mut copies = hosts.chain([self.of_workers(), self.of_web()]).map(|folder| folder.join("ca.pem"));
        match copies.find(|copy| copied.exists() && keys(copy).iter().any(|key| !known.contains(key))) {
            Some(copy) => {
                bail!(
                    "{} contains a CA certificate that is missing from {}: add it to the second file, or remove it \
                 from the first",
                    copy.display(),
                    own.display()
                )
            }
            None => Ok(()),
        }
    }

    /// Adds the nodes' present addresses to their certificates, and to the settings of workers and pages.
    pub fn follow_addresses(&self, days: u32) -> Result<()> {
        let members: Vec<_> = self.nodes()?.iter().filter_map(|(_, config)| config.own_member().cloned()).collect();
        for member in &members {
            let hosts = self.authority.hosts_of(member.node).unwrap_or_default();
            let missing = missing_hosts(member, &hosts);
            if !missing.is_empty() {
                self.authority.node(member.node, &[missing, hosts].concat(), days)?;
            }
        }
        for file in [self.of_workers().join(Service::Worker.config()), self.of_web().join(Service::Web.config())] {
            let Ok(before) = moso_fs::text::read(&file) else { continue };
            let line = |line: &str| match line.strip_prefix("MOSO_CONNECT=") {
                // A list without any member is the operator's own, such as a load balancer.
                Some(list) if members.iter().any(|member| list.split(',').any(|one| one == member.api)) => {
                    format!("MOSO_CONNECT={}\n", addresses(&members))
                }
                _ => format!("{line}\n"),
            };
            ca::private(&file, &before.lines().map(line).collect::<String>())?;
        }
        Ok(())
    }

    /// Writes new tokens, and copies the authority's current files to the folders that need them.
    pub fn distribute(&self, days: u32) -> Result<()> {
        for (host, config) in self.nodes()? {
            self.copy_to_node(&self.of_host(&host), config.node)?;
        }
        copy(&self.authority.ca(), &self.path.join("ca").join(COPIED))?;
        // The operator may have put a token with other rights there.
        let token =
            |path: PathBuf, first: Grants| self.write_token(&path, grants_in(&path).unwrap_or(first), DAY * days);
        let grants = |user: &str, roles| Grants { user: user.to_owned(), groups: Vec::new(), roles };
        let operator = std::env::var("USER").ok().filter(|user| is_name(user));
        token(self.operator_token(), grants(operator.as_deref().unwrap_or(OPERATOR), all_roles()))?;
        token(self.path.join("prometheus.token"), grants("prometheus", Vec::new()))?;
        if self.of_workers().is_dir() {
            copy(&self.authority.ca(), &self.of_workers().join("ca.pem"))?;
            let of_hosts = std::fs::read_dir(self.of_workers().join(HOST_TOKENS)).into_iter().flatten().flatten();
            let paths: Vec<_> =
                of_hosts.map(|entry| entry.path()).chain([self.of_workers().join(WORKER_TOKEN)]).collect();
            for (path, grants) in paths.iter().filter_map(|path| Some((path, grants_in(path)?))) {
                self.write_token(path, grants, DAY * days)?;
            }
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
    let text = moso_fs::text::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    Ok(ca::private(to, &text)?)
}

/// The file of the token that `host` gets instead of the one that all `workers` share.
pub fn host_token(workers: &Path, host: &str) -> PathBuf {
    workers.join(HOST_TOKENS).join(host)
}

/// Reads one of the cluster's own tokens. It is not verified: whoever can change it can read the authority's key.
fn claims_in(path: &Path) -> Option<Claims> {
    moso_credentials::token::unverified_claims(&moso_fs::text::read(path).ok()?)
}

fn grants_in(path: &Path) -> Option<Grants> {
    claims_in(path).map(|claims| Grants { user: claims.sub, groups: claims.groups, roles: claims.roles })
}

fn addresses(members: &[Member]) -> String {
    members.iter().map(|member| member.api.as_str()).collect::<Vec<_>>().join(",")
}

/// The hosts at which clients and monitoring call a node, and which are not among `named`.
pub fn missing_hosts(member: &Member, named: &[String]) -> Vec<String> {
    let hosts = [&member.api, &member.http].map(|address| host::parse(host::split(address)?.0).ok());
    let mut missing: Vec<_> = hosts.into_iter().flatten().filter(|host| !named.contains(host)).collect();
    missing.dedup();
    missing
}

fn write_unit(folder: &Path, service: Service) -> Result<()> {
    let (name, text) = service.unit();
    Ok(ca::private(&folder.join(name), text)?)
}

fn write_environment(folder: &Path, service: Service, members: &[Member], more: &str) -> Result<()> {
    ca::private_folder(folder)?;
    let (addresses, token) = (addresses(members), service.config().replace(".env", ".token"));
    let text = format!("MOSO_CONNECT={addresses}\nMOSO_CA={ETC}/ca.pem\nMOSO_TOKEN_FILE={ETC}/{token}\n{more}");
    ca::private(&folder.join(service.config()), &text)?;
    write_unit(folder, service)
}
