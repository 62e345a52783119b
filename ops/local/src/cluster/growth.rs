//! Adds nodes to a running cluster.

use super::{LocalCluster, LocalOptions, Wanted, check_free, matching};
use crate::LocalError;
use crate::config::Record;
use crate::secure::Credentials;
use moso_client::v1::Object;
use moso_client::{Client, ClientOptions, Code, Error};
use moso_proto::object::kind;
use std::path::Path;

/// No further nodes are added once a folder has had this many.
const NUMBERS_MAX: u32 = 200;

impl LocalCluster {
    /// Numbers of nodes and of first shards of the cluster in this folder, if it holds one.
    pub fn size_in(folder: &Path) -> Result<Option<(u32, u16)>, LocalError> {
        Ok(Record::read(folder)?.map(|record| (record.members.len() as u32, record.shards)))
    }

    /// The name of the cluster in this directory, if it holds one.
    pub fn name_in(folder: &Path) -> Result<Option<String>, LocalError> {
        Ok(Record::read(folder)?.map(|record| record.cluster))
    }

    /// Adds nodes until the cluster has as many as are wanted, and returns how many that took. Nodes that were removed from
    /// it do not count, and are ended. `port`: as in [`LocalOptions`].
    pub async fn grow_to(&mut self, wanted: u32, port: Option<u16>) -> Result<u32, LocalError> {
        let (nodes, shards) = (self.nodes(), self.record.shards);
        matching(self.record.clone(), &LocalOptions { nodes, shards, port, ..self.options.clone() }, &self.folder)?;
        let client = self.client().await?;
        let known = self.admit_with(&client).await?;
        let (before, folder) = (self.processes_running(), self.folder.display().to_string());
        let refuse = |why: String| Err(LocalError::Options(format!("cannot resize the cluster in {folder}: {why}")));
        if before > wanted {
            return refuse(format!(
                "`moso up` cannot shrink a cluster from {before} nodes to {wanted}; omit --nodes, and use \
                 `moso cluster remove-node`"
            ));
        }
        // New nodes would get their numbers.
        let other = known.iter().find(|node| node.name.parse().is_ok_and(|node: u32| node > nodes));
        if let Some(other) = other.filter(|_| before < wanted) {
            return refuse(format!(
                "node {} was not started by `moso up`; omit --nodes, and add nodes with `moso \
                 cluster add-node`",
                other.name
            ));
        }
        while self.processes_running() < wanted {
            if self.nodes() >= NUMBERS_MAX {
                return refuse(format!(
                    "the limit of {NUMBERS_MAX} nodes (including removed ones) has been reached; choose \
                     another directory"
                ));
            }
            self.add_node_at(port)?;
            self.admit_with(&client).await?;
        }
        crate::private::close_cluster(&self.folder).map_err(LocalError::io(&folder))?;
        self.wait_ready().await?;
        Ok(wanted - before)
    }

    /// Starts one more node and returns its number. It waits to be admitted: see [`LocalCluster::object`].
    pub fn add_node(&mut self) -> Result<u32, LocalError> {
        self.add_node_at(None)
    }

    fn add_node_at(&mut self, first_port: Option<u16>) -> Result<u32, LocalError> {
        let mut record = self.record.clone();
        let node = record.join(&mut self.ports, &*self.options.hooks)?;
        if let Some(first) = first_port {
            record = record.at_ports(first)?;
            // A record cannot shrink again.
            for address in record.addresses().skip(self.record.addresses().count()) {
                check_free(address)?;
                self.ports.reserve(address);
            }
        }
        if self.credentials.is_some() {
            Credentials::make(&self.folder, &record.cluster, std::iter::once(node))?;
        }
        record.write(&self.folder, &*self.options.hooks, self.credentials.as_ref())?;
        self.record = record;
        self.processes.push(None);
        self.spawn(node)?;
        Ok(node)
    }

    fn processes_running(&self) -> u32 {
        self.processes.iter().flatten().count() as u32
    }

    async fn client(&mut self) -> Result<Client, LocalError> {
        let addresses = self.wait_for(Wanted::Any).await?;
        Client::connect_with(addresses, self.client_options(ClientOptions::default())).await.map_err(failed)
    }

    /// Admits the added nodes that the cluster does not know yet, and ends those that were removed from it.
    pub(super) async fn admit(&mut self) -> Result<(), LocalError> {
        if self.is_new && self.record.members.iter().all(|member| !member.joined) {
            return Ok(());
        }
        let client = self.client().await?;
        self.admit_with(&client).await.map(drop)
    }

    /// Returns the nodes that the cluster knew before.
    async fn admit_with(&mut self, client: &Client) -> Result<Vec<Object>, LocalError> {
        let known = client.list_objects(kind::NODE).await.map_err(failed)?;
        let is_unknown = |node: &u32| known.iter().all(|object| object.name != node.to_string());
        let unknown: Vec<u32> =
            (1..=self.nodes()).filter(|node| self.pid(*node).is_some()).filter(is_unknown).collect();
        for node in unknown {
            match client.put_object(kind::NODE, &node.to_string(), &self.object(node)?, None).await {
                // A number is never used twice.
                Err(Error::Refused { code: Code::NumberRetired, .. }) => self.kill(node)?,
                admitted => drop(admitted.map_err(failed)?),
            }
        }
        Ok(known)
    }
}

fn failed(error: Error) -> LocalError {
    LocalError::io("cannot add nodes to the cluster")(std::io::Error::other(error))
}
