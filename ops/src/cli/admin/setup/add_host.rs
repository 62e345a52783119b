//! `moso cluster add-host`.

use super::files::{Files, Service};
use super::folder::Folder;
use super::{host, init, node_file};
use crate::cli::connect;
use crate::cli::output::Output;
use crate::format::text;
use anyhow::{Context, Result, bail};
use clap::{Args, value_parser};
use moso_client::{Client, Code, Discovery, Error};
use moso_local::ca;
use moso_node::config::{Config, Member};
use moso_proto::object::{Node, kind};
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct AddHost {
    /// Directory created by `moso cluster init`.
    folder: PathBuf,
    /// Name or IP address of the new node's machine.
    #[arg(value_parser = host::parse)]
    host: String,
    /// Failure zone of the new node, such as its rack or room.
    #[arg(long, default_value = "", value_parser = node_file::plain)]
    zone: String,
    /// Days until its certificate expires.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u32).range(1..=3_650))]
    days: u32,
    /// Only write the files, and print the command that adds the node to the cluster.
    #[arg(long)]
    offline: bool,
    /// Regenerate the files of a host that has lost its disk, with a new node number. `replace-host` also does this.
    #[arg(long)]
    replace: bool,
}

impl AddHost {
    pub fn replacing(folder: PathBuf, host: String, zone: String, days: u32) -> AddHost {
        AddHost { folder, host, zone, days, offline: false, replace: true }
    }

    pub async fn run(self, given: &Discovery, out: &Output) -> Result<()> {
        let folder = Folder::open(&self.folder)?;
        let own = self.add(&folder, given).await?;
        let result = json!({ "node": own.node, "host": self.host, "folder": folder.of_host(&self.host) });
        out.show(&result, |_| self.advice(&own))
    }

    /// Admits the node and writes its files.
    pub async fn add(&self, folder: &Folder, given: &Discovery) -> Result<Member> {
        let nodes = folder.nodes()?;
        let (model, config) =
            nodes.last().context("the `hosts` directory is empty: it must contain at least one node")?;
        let model = Files::read(&folder.of_host(model))?;
        let mut members: Vec<_> = nodes.iter().filter_map(|(_, config)| config.own_member().cloned()).collect();
        let port = |address: &str| host::split(address).map_or(0, |(_, port)| port);
        let ports = config.own_member().map(|own| [&own.api, &own.peer, &own.http].map(|address| port(address)));
        let used = folder.authority.nodes()?.into_iter().chain([config.node]).max().unwrap_or(0);
        let mut own = init::member(used + 1, &self.host, ports.unwrap_or_default(), &self.zone);
        if self.zone.is_empty() && members.iter().any(|member| !member.zone.is_empty()) {
            bail!("the other nodes are assigned to zones: specify the zone of {} with --zone", self.host);
        }
        if !self.offline {
            members = admit(&connect(folder, &members, given).await?, &mut own, &nodes, self.replace).await?;
        } else if let Some(old) = members.iter().find(|member| member.peer == own.peer).filter(|_| !self.replace) {
            bail!(
                "{} is already registered as node {}. If it has lost its disk, remove that node and use --replace",
                self.host,
                old.node
            );
        }
        members.retain(|member| member.peer != own.peer);
        members.push(own.clone());
        let file = node_file::joining(&model.texts[Service::Node.config()], &own, &members)?;
        folder.write_node(&self.host, own.node, &file, &aliases(folder, &nodes), self.days)?;
        folder.forget_start(&self.host)?;
        // Such as the issuers of tokens, which the configuration names.
        for (name, text) in &model.texts {
            let path = folder.of_host(&self.host).join(name);
            if !path.exists() {
                ca::private(&path, text)?;
            }
        }
        Ok(own)
    }

    fn advice(&self, Member { node, api, peer, http, zone }: &Member) -> String {
        let [api, peer, http, zone] = [api, peer, http, zone].map(|word| text::shell_word(word));
        let zone = if zone.is_empty() { zone } else { format!(" --zone {zone}") };
        let admit = format!("    moso cluster add-node {node} --api {api} --peer {peer} --http {http}{zone}\n");
        let (folder, host) = (text::shell_word(&self.folder.to_string_lossy()), &self.host);
        let admit = if self.offline { &admit } else { "" };
        format!(
            "{host} is node {node}. Install moso there, then start it:\n\n{admit}    moso cluster deploy {folder} {host}"
        )
    }
}

/// Connects to the folder's own cluster, whatever the user is logged in to.
pub async fn connect(folder: &Folder, members: &[Member], given: &Discovery) -> Result<Client> {
    let mut cluster = Discovery::default();
    cluster.addresses = [given.addresses.clone(), members.iter().map(|member| member.api.clone()).collect()].concat();
    (cluster.ca, cluster.token_file) = (Some(folder.authority.ca()), Some(folder.operator_token()));
    connect::client(&cluster).await.context("cannot reach the cluster, so nothing was written (see --offline)")
}

/// Gives the node a number that the cluster has never had. Returns the other members.
async fn admit(client: &Client, own: &mut Member, written: &[(String, Config)], replaces: bool) -> Result<Vec<Member>> {
    let mut members = Vec::new();
    for object in client.list_objects(kind::NODE).await? {
        let Node { api, peer, http, zone, .. } = serde_json::from_str(&object.json)?;
        members.push(Member { node: object.id, api, peer, http, zone });
    }
    let same = members.iter().filter(|member| member.peer == own.peer).map(|member| member.node).collect::<Vec<_>>();
    if replaces && let Some(old) = client.cluster().await?.nodes.iter().find(|view| view.up && same.contains(&view.id))
    {
        bail!("node {} is running at {}: stop it and empty its data directory first", old.id, own.peer);
    }
    if let Some(index) = members.iter().position(|member| member.peer == own.peer).filter(|_| !replaces) {
        let (node, peer) = (members[index].node, &own.peer);
        let has_run = client.cluster().await?.nodes.iter().any(|view| view.id == node && !view.version.is_empty());
        if has_run || written.iter().any(|(_, config)| config.node == node) {
            bail!(
                "{peer} is already registered as node {node}: start it with `moso cluster deploy`. If it has \
                 lost its disk, \
                 run `moso cluster replace-host` or use --replace"
            );
        }
        // An earlier run has admitted it, and could not write the files.
        *own = members.remove(index);
        return Ok(members);
    }
    own.node = members.iter().map(|member| member.node + 1).fold(own.node, u32::max);
    let Member { api, peer, http, zone, .. } = own.clone();
    let object = Node { api, peer, http, zone, drain: false };
    loop {
        match client.put_object(kind::NODE, &own.node.to_string(), &object, Some(0)).await {
            Err(Error::Refused { code: Code::Invalid, message }) if message.contains("was removed") => own.node += 1,
            result => return Ok(result.map(|_| members)?),
        }
    }
}

/// The further names that the certificates of all nodes have.
fn aliases(folder: &Folder, nodes: &[(String, Config)]) -> Vec<String> {
    let further = |(host, config): &(String, Config)| {
        let hosts = folder.authority.hosts_of(config.node).ok()?;
        Some(hosts.into_iter().filter(|name| name != host).collect::<Vec<_>>())
    };
    let shared = |all: Vec<String>, one: Vec<String>| all.into_iter().filter(|name| one.contains(name)).collect();
    nodes.iter().filter_map(further).reduce(shared).unwrap_or_default()
}
