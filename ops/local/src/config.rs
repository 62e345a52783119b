//! The files of a local cluster: each node's configuration, and the record from which the cluster is started again.

use super::LocalError;
use super::hooks::Hooks;
use super::ports::Ports;
use super::secure::{Credentials, NodeFiles};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub node: u32,
    pub api: String,
    pub peer: String,
    pub http: String,
    pub zone: String,
    /// HTTP for PanDA's programs; empty: not served.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub panda: String,
    /// The node joined after the cluster was created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
}

impl Member {
    fn new(node: u32, ports: &mut Ports) -> Result<Member, LocalError> {
        let (api, peer, http, panda) = (ports.choose()?, ports.choose()?, ports.choose()?, ports.choose()?);
        Ok(Member { node, api, peer, http, panda, zone: String::new(), joined: false })
    }
}

#[derive(Serialize)]
struct NodeConfig<'a> {
    cluster: &'a str,
    node: u32,
    data: &'a Path,
    history: PathBuf,
    api: &'a str,
    peer: &'a str,
    http: &'a str,
    panda: &'a str,
    shards: u16,
    replicas: u32,
    join: bool,
    insecure: bool,
    #[serde(flatten)]
    files: Option<&'a NodeFiles>,
    members: Vec<Member>,
}

/// What must stay the same when the cluster is started again from its folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub cluster: String,
    pub shards: u16,
    pub replicas: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub secure: bool,
    pub members: Vec<Member>,
}

impl Record {
    /// A new cluster on free ports, which are added to `ports`.
    pub fn new(
        cluster: &str,
        nodes: u32,
        shards: u16,
        replicas: u32,
        secure: bool,
        ports: &mut Ports,
    ) -> Result<Self, LocalError> {
        let members = (1..=nodes).map(|node| Member::new(node, ports)).collect::<Result<_, _>>()?;
        Ok(Record { cluster: cluster.to_owned(), shards, replicas, secure, members })
    }

    /// The same cluster on consecutive ports.
    pub fn at_ports(mut self, first: u16) -> Result<Self, LocalError> {
        let mut ports = first..=u16::MAX;
        for member in &mut self.members {
            for address in [&mut member.api, &mut member.peer, &mut member.http, &mut member.panda] {
                let port = ports.next().filter(|port| *port > 0);
                let port =
                    port.ok_or_else(|| LocalError::Options(format!("not enough valid ports starting at {first}")))?;
                *address = SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
            }
        }
        Ok(self)
    }

    /// Adds a node that joins, on free ports, which are added to `ports`.
    pub fn join(&mut self, ports: &mut Ports, hooks: &dyn Hooks) -> Result<u32, LocalError> {
        let node = self.members.iter().map(|member| member.node).max().unwrap_or(0) + 1;
        self.members.push(Member { joined: true, zone: hooks.zone(node), ..Member::new(node, ports)? });
        Ok(node)
    }

    /// The addresses of all ports of all nodes.
    pub fn addresses(&self) -> impl Iterator<Item = &String> {
        self.members.iter().flat_map(|m| [&m.api, &m.peer, &m.http, &m.panda])
    }

    fn path(folder: &Path) -> PathBuf {
        folder.join("cluster.toml")
    }

    /// The record in this folder, if it holds a cluster.
    pub fn read(folder: &Path) -> Result<Option<Self>, LocalError> {
        let path = Self::path(folder);
        let text = match moso_fs::text::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(LocalError::io(path.display().to_string())(error)),
        };
        toml::from_str(&text)
            .map(Some)
            .map_err(|error| LocalError::Options(format!("{} is damaged: {error}", path.display())))
    }

    /// Refuses a cluster without any of its data directories, which would start empty and issue its IDs again. While one
    /// is left, its node refuses those that have lost theirs.
    pub fn check_data(&self, folder: &Path) -> Result<(), LocalError> {
        if self.members.iter().any(|member| node_folder(folder, member.node).exists()) {
            return Ok(());
        }
        Err(LocalError::Options(format!(
            "the cluster's data directories, such as {}, are missing: put them back, or delete {} to start a new, empty \
             cluster",
            node_folder(folder, 1).display(),
            Self::path(folder).display()
        )))
    }

    /// Writes the record and each node's configuration. The configuration lists the other nodes at the addresses that
    /// `hooks` give.
    pub fn write(&self, folder: &Path, hooks: &dyn Hooks, credentials: Option<&Credentials>) -> Result<(), LocalError> {
        for member in &self.members {
            let data = node_folder(folder, member.node);
            crate::private::create(&data).map_err(LocalError::io(data.display().to_string()))?;
            let files = credentials.map(|credentials| credentials.node(member.node)).transpose()?;
            write(&config_path(folder, member.node), &self.node_config(member, &data, hooks, files.as_ref()))?;
        }
        // Written last, so that a folder with a record is complete.
        self.write_own(folder)
    }

    /// Writes only the record.
    fn write_own(&self, folder: &Path) -> Result<(), LocalError> {
        let text = toml::to_string(self).expect("strings, numbers and tables are TOML");
        let path = Self::path(folder);
        // Nothing else says which nodes the folder has, so a crash must leave the old record or the new one.
        moso_fs::file::replace(&path, text, 0o600).map_err(LocalError::io(path.display().to_string()))
    }

    fn node_config(&self, member: &Member, data: &Path, hooks: &dyn Hooks, files: Option<&NodeFiles>) -> String {
        // Nodes that joined later are not part of the list that a cluster is created from. They know each other, because
        // the first ones may have been removed.
        let known = self.members.iter().filter(|other| !other.joined || member.joined && other.node <= member.node);
        let members = known
            .map(|other| {
                let peer = match other.node == member.node {
                    true => other.peer.clone(),
                    false => hooks.peer_address(member.node, other.node, &other.peer),
                };
                Member { peer, panda: String::new(), joined: false, ..other.clone() }
            })
            .collect();
        toml::to_string(&NodeConfig {
            cluster: &self.cluster,
            node: member.node,
            data,
            history: data.with_file_name("history"),
            api: &member.api,
            peer: &member.peer,
            http: &member.http,
            panda: &member.panda,
            shards: self.shards,
            replicas: self.replicas,
            join: member.joined,
            insecure: files.is_none(),
            files,
            members,
        })
        .expect("strings, numbers and tables are TOML")
    }
}

fn write(path: &Path, text: &str) -> Result<(), LocalError> {
    std::fs::write(path, text).map_err(LocalError::io(path.display().to_string()))
}

pub(super) fn node_folder(folder: &Path, node: u32) -> PathBuf {
    folder.join(format!("node-{node}"))
}

pub(super) fn config_path(folder: &Path, node: u32) -> PathBuf {
    folder.join(format!("node-{node}.toml"))
}

pub(super) fn log_path(folder: &Path, node: u32) -> PathBuf {
    folder.join(format!("node-{node}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hooks::NoHooks;
    use std::collections::BTreeSet;

    /// Gives every pair of nodes an address of its own.
    #[derive(Debug)]
    struct Labels;

    impl Hooks for Labels {
        fn peer_address(&self, from: u32, to: u32, real: &str) -> String {
            format!("{from}-{to}-{real}")
        }
    }

    #[test]
    fn a_configuration_lists_other_nodes_at_the_addresses_of_the_hooks() {
        let record = Record::new("here", 3, 6, 3, false, &mut Ports::default()).unwrap();
        let text = record.node_config(&record.members[1], Path::new("/data/node-2"), &Labels, None);
        let config: toml::Table = text.parse().unwrap();
        let real = |node: usize| record.members[node - 1].peer.clone();
        assert_eq!(config["peer"].as_str(), Some(&*real(2)), "its own address is unchanged");
        let members = config["members"].as_array().unwrap();
        let peers: Vec<_> = members.iter().map(|member| member["peer"].as_str().unwrap().to_owned()).collect();
        assert_eq!(peers, [format!("2-1-{}", real(1)), real(2), format!("2-3-{}", real(3))]);
    }

    #[test]
    fn a_configuration_describes_the_node_and_all_members() {
        let record = Record::new("here", 3, 6, 3, false, &mut Ports::default()).unwrap();
        let text = record.node_config(&record.members[1], Path::new("/data/node-2"), &NoHooks, None);
        let config: toml::Table = text.parse().unwrap();
        assert_eq!(config["cluster"].as_str(), Some("here"));
        assert_eq!(config["node"].as_integer(), Some(2));
        assert_eq!(config["data"].as_str(), Some("/data/node-2"));
        assert_eq!(config["api"].as_str(), Some(&*record.members[1].api));
        assert_eq!(config["shards"].as_integer(), Some(6));
        assert_eq!(config["replicas"].as_integer(), Some(3));
        let members = config["members"].as_array().unwrap();
        let keys: Vec<_> = members[2].as_table().unwrap().keys().map(String::as_str).collect();
        assert_eq!(members.len(), 3);
        assert_eq!(keys.into_iter().collect::<BTreeSet<_>>(), ["api", "http", "node", "peer", "zone"].into());
    }

    #[test]
    fn ports_differ() {
        let record = Record::new("here", 5, 6, 3, false, &mut Ports::default()).unwrap();
        let ports: BTreeSet<_> = record.members.iter().flat_map(|m| [&m.api, &m.peer, &m.http]).collect();
        assert_eq!(ports.len(), 15);
        let chosen = Record::new("here", 2, 6, 3, false, &mut Ports::default()).unwrap().at_ports(7_400).unwrap();
        assert_eq!((&*chosen.members[0].api, &*chosen.members[1].panda), ("127.0.0.1:7400", "127.0.0.1:7407"));
    }

    #[test]
    fn a_record_is_written_and_read_back() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Record::read(folder.path()).unwrap(), None);
        let record = Record::new("here", 2, 4, 1, false, &mut Ports::default()).unwrap();
        record.write(folder.path(), &NoHooks, None).unwrap();
        assert_eq!(Record::read(folder.path()).unwrap(), Some(record));
        assert!(config_path(folder.path(), 2).exists());
        std::fs::write(Record::path(folder.path()), "cluster = 7").unwrap();
        assert!(matches!(Record::read(folder.path()), Err(LocalError::Options(_))));
    }
}
