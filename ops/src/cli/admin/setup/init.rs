//! `moso cluster init`.

use crate::cli::exit::Usage;
use crate::cli::output::Output;
use crate::format::text;
use crate::setup::folder::Folder;
use crate::setup::host;
use crate::setup::node_file::{self, Founding, member};
use anyhow::Result;
use clap::{Args, value_parser};
use moso_node::config::{Config, Member};
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct Init {
    /// Name of the cluster.
    name: String,
    /// Host names or IP addresses at which users, workers and other nodes reach the nodes. A cluster of three hosts
    /// survives the loss of one.
    #[arg(long, required = true, value_delimiter = ',', value_parser = host::parse, value_name = "HOST,…")]
    hosts: Vec<String>,
    /// Failure zone of each host, such as its rack or room. Replicas are placed in different zones.
    #[arg(long, value_delimiter = ',', value_parser = node_file::plain, value_name = "ZONE,…")]
    zones: Vec<String>,
    /// Node number of each host. Use this to recreate the lost directory of a running cluster. Default: 1, 2, 3 and so
    /// on.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=65_535), value_name = "N,…")]
    numbers: Vec<u32>,
    /// Number of shards to begin with. The cluster adds more as nodes join.
    #[arg(long, default_value_t = Config::default().shards, value_parser = value_parser!(u16).range(1..=4_095))]
    shards: u16,
    /// Directory for the history of ended jobs, shared by all hosts. Either this or --no-history is required.
    #[arg(long, value_parser = shared_folder, value_name = "DIR")]
    history: Option<String>,
    /// Keep no history: ended jobs leave no record once the cluster has deleted them.
    #[arg(long, conflicts_with = "history")]
    no_history: bool,
    /// Port for users and workers. The next two ports are used for traffic between nodes and for monitoring.
    #[arg(long, default_value_t = 7400, value_parser = value_parser!(u16).range(1..=65_533))]
    port: u16,
    /// Address that the nodes listen on, such as :: to include IPv6. Default for hosts specified by name: all IPv4
    /// addresses.
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// Additional host name for all nodes, such as a load balancer's; may be repeated.
    #[arg(long, value_delimiter = ',', value_parser = host::parse, value_name = "HOST")]
    alias: Vec<String>,
    /// Host that will serve the web UI. Default: the first host.
    #[arg(long, value_parser = host::parse, value_name = "HOST")]
    web: Option<String>,
    /// Days until certificates and tokens expire.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=3_650))]
    days: u32,
    /// Output directory. Default: the cluster's name.
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

fn shared_folder(text: &str) -> Result<String, String> {
    match node_file::unwritable(text) {
        Some(why) => Err(why),
        None if text.starts_with('/') => node_file::plain(text),
        None => Err("expected a path that begins with /".into()),
    }
}

impl Init {
    pub fn run(self, out: &Output) -> Result<()> {
        let members = self.members()?;
        if self.history.is_none() && !self.no_history {
            let choices = "the cluster deletes ended jobs after some days, and only the history keeps a record of them: \
                           specify a directory that all hosts share with --history DIR, or keep none with --no-history";
            return Err(Usage(choices.into()).into());
        }
        let folder = Folder::create(self.folder.as_deref().unwrap_or(self.name.as_ref()), &self.name)?;
        if let Err(error) = self.write(&folder, &members) {
            // It was empty, and half a folder would stand in the way of the next try.
            for entry in std::fs::read_dir(&folder.path)?.flatten() {
                let _ = std::fs::remove_dir_all(entry.path()).or_else(|_| std::fs::remove_file(entry.path()));
            }
            return Err(error);
        }
        let hosts = self.hosts.iter().zip(&members);
        let hosts =
            hosts.map(|(host, member)| json!({ "node": member.node, "host": host, "folder": folder.of_host(host) }));
        let fingerprint = folder.authority.fingerprint()?.to_string();
        let result = json!({
            "cluster": self.name, "folder": folder.path, "ca": folder.authority.ca(), "token": folder.operator_token(),
            "hosts": hosts.collect::<Vec<_>>(), "worker": folder.of_workers(), "web": folder.of_web(),
            "fingerprint": fingerprint,
        });
        out.show(&result, |_| self.advice(&folder, &members, &fingerprint))
    }

    fn members(&self) -> Result<Vec<Member>> {
        let (hosts, zones) = (&self.hosts, &self.zones);
        if let Some((_, host)) = hosts.iter().enumerate().find(|(index, host)| hosts[..*index].contains(host)) {
            return Err(Usage(format!("--hosts lists {host} twice: each node needs a machine of its own")).into());
        }
        if !zones.is_empty() && zones.len() != hosts.len() {
            let counts = format!(
                "--zones has {}, but --hosts has {}",
                text::plural(zones.len(), "entry", "entries"),
                hosts.len()
            );
            return Err(Usage(format!("{counts}: specify a zone for each host, in the same order")).into());
        }
        let numbers = if self.numbers.is_empty() { (1..=hosts.len() as u32).collect() } else { self.numbers.clone() };
        if numbers.len() != hosts.len() || numbers.iter().collect::<BTreeSet<_>>().len() != hosts.len() {
            return Err(Usage(format!("--numbers needs {} different numbers, one for each host", hosts.len())).into());
        }
        let ports = [self.port, self.port + 1, self.port + 2];
        let zone = |index: usize| zones.get(index).map_or("", String::as_str);
        Ok(hosts.iter().enumerate().map(|(index, host)| member(numbers[index], host, ports, zone(index))).collect())
    }

    fn write(&self, folder: &Folder, members: &[Member]) -> Result<()> {
        let (replicas, history) = (if members.len() < 3 { 1 } else { 3 }, self.history.as_deref());
        let founding = Founding { members, shards: self.shards, replicas, history };
        for (host, member) in self.hosts.iter().zip(members) {
            let listen = self.listen.map_or_else(|| host::listen(host), |address| address.to_string());
            let config = node_file::founding(&self.name, member, &listen, &founding);
            folder.write_node(host, member.node, &config, &self.alias, self.days)?;
        }
        folder.write_workers(members)?;
        folder.write_web(self.web.as_ref().unwrap_or(&self.hosts[0]), members, history, self.days)?;
        folder.distribute(self.days)
    }

    fn advice(&self, folder: &Folder, members: &[Member], fingerprint: &str) -> String {
        let word = |path: &std::path::Path| text::shell_word(&path.to_string_lossy());
        let (path, ca, token) = (word(&folder.path), word(&folder.authority.ca()), word(&folder.operator_token()));
        let alone = match members.len() {
            1 | 2 => "With fewer than three hosts, each job is stored on only one disk.\n",
            _ => "",
        };
        format!(
            "created the cluster {} in {path}. Keep this directory safe: whoever has it \
             controls the cluster.\n{alone}\n\
             Install moso on each host, then start the nodes and log in:\n\n    moso cluster deploy {path}\n    \
             moso login {} --ca {ca} --token-file {token}\n\n\
             Without ssh, copy {path}/hosts/HOST to each host, and run `moso cluster install FOLDER --start` there as root.\n\
             To add workers, run `moso cluster deploy {path} --workers HOST --queue QUEUE`.\n\n\
             When logging in, users should check that the CA fingerprint matches this one:\n{fingerprint}",
            self.name,
            text::shell_word(&members[0].api)
        )
    }
}
