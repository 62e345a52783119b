//! Adds a host to an existing cluster.

use super::files::{Files, Service};
use super::folder::Folder;
use super::{host, node_file};
use anyhow::{Context, Result, bail};
use moso_client::{Client, Code, Error};
use moso_local::ca;
use moso_node::config::{Config, Member};
use moso_proto::object::{Node, kind};

/// As the options of `moso cluster add-host`.
pub struct NewHost<'a> {
    pub host: &'a str,
    pub zone: &'a str,
    pub days: u32,
    pub offline: bool,
    pub replace: bool,
}

impl NewHost<'_> {
    /// Admits the node and writes its files. `connect` is given the members that the directory lists.
    pub async fn add(&self, folder: &Folder, connect: impl AsyncFnOnce(&[Member]) -> Result<Client>) -> Result<Member> {
        let nodes = folder.nodes()?;
        let (model, config) =
            nodes.last().context("the `hosts` directory is empty: it must contain at least one node")?;
        let model = Files::read(&folder.of_host(model))?;
        let mut members: Vec<_> = nodes.iter().filter_map(|(_, config)| config.own_member().cloned()).collect();
        let port = |address: &str| host::split(address).map_or(0, |(_, port)| port);
        let ports = config.own_member().map(|own| [&own.api, &own.peer, &own.http].map(|address| port(address)));
        let used = folder.authority.nodes()?.into_iter().chain([config.node]).max().unwrap_or(0);
        let mut own = node_file::member(used + 1, self.host, ports.unwrap_or_default(), self.zone);
        if self.zone.is_empty() && members.iter().any(|member| !member.zone.is_empty()) {
            bail!("the other nodes are assigned to zones: specify the zone of {} with --zone", self.host);
        }
        if !self.offline {
            members = admit(&connect(&members).await?, &mut own, &nodes, self.replace).await?;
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
        folder.write_node(self.host, own.node, &file, &aliases(folder, &nodes), self.days)?;
        folder.forget_start(self.host)?;
        // Such as the issuers of tokens, which the configuration names.
        for (name, text) in &model.texts {
            let path = folder.of_host(self.host).join(name);
            if !path.exists() {
                ca::private(&path, text)?;
            }
        }
        Ok(own)
    }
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
            Err(Error::Refused { code: Code::NumberRetired, .. }) => own.node += 1,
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
