//! Adds nodes to the cluster in a folder, when it is started again.

use super::{LocalCluster, LocalOptions, Wanted, check_free, matching};
use crate::LocalError;
use crate::config::Record;
use crate::ports::Ports;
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

    /// Like [`LocalCluster::start`], but a cluster in the options' folder gets more nodes if it has fewer than they ask for.
    /// Nodes that were removed from it do not count.
    pub async fn start_enlarged(mut options: LocalOptions) -> Result<Self, LocalError> {
        let wanted = options.nodes;
        let found = options.data.as_deref().map(Self::size_in).transpose()?.flatten();
        options.nodes = found.map_or(wanted, |(numbers, _)| numbers.max(wanted));
        // Only the running cluster knows which nodes were removed.
        loop {
            Self::enlarge(&options)?;
            let mut cluster = Self::start(options.clone()).await?;
            let nodes = cluster.processes.iter().flatten().count() as u32;
            if nodes == wanted {
                return Ok(cluster);
            }
            cluster.stop().await?;
            if nodes > wanted || options.nodes >= NUMBERS_MAX {
                return Err(LocalError::Options(format!(
                    "{} holds a cluster with {nodes} nodes, not {wanted}: leave out --nodes, and use `moso cluster remove-node` \
                     to make it smaller",
                    cluster.folder.display()
                )));
            }
            options.nodes += wanted - nodes;
        }
    }

    /// Gives the stopped cluster in the options' folder as many nodes as they ask for, removed ones included, if it has
    /// fewer. They join at the next start.
    fn enlarge(options: &LocalOptions) -> Result<(), LocalError> {
        let Some(folder) = &options.data else { return Ok(()) };
        let smaller = Record::read(folder)?.filter(|record| (record.members.len() as u32) < options.nodes);
        let Some(record) = smaller else { return Ok(()) };
        let (nodes, mut ports) = (record.members.len() as u32, Ports::default());
        let mut record = matching(record, &LocalOptions { nodes, ..options.clone() }, folder)?;
        record.addresses().for_each(|address| ports.reserve(address));
        while (record.members.len() as u32) < options.nodes {
            record.join(&mut ports, &*options.hooks)?;
        }
        drop(ports);
        if let Some(first) = options.port {
            record = record.at_ports(first)?;
        }
        // A record cannot shrink again.
        record.addresses().try_for_each(|address| check_free(address))?;
        record.write_own(folder)
    }

    /// Admits the added nodes that the cluster does not know yet, and ends those that were removed from it.
    pub(super) async fn admit(&mut self) -> Result<(), LocalError> {
        if self.is_new && self.record.members.iter().all(|member| !member.joined) {
            return Ok(());
        }
        let failed = |error: Error| LocalError::io("cannot add nodes to the cluster")(std::io::Error::other(error));
        let address = self.wait_for(Wanted::Any).await?;
        let client = Client::connect_with(address, self.client_options(ClientOptions::default())).await;
        let client = client.map_err(failed)?;
        let known = client.list_objects(kind::NODE).await.map_err(failed)?;
        for node in (1..=self.nodes()).filter(|node| known.iter().all(|object| object.name != node.to_string())) {
            match client.put_object(kind::NODE, &node.to_string(), &self.object(node)?, None).await {
                // A number is never used twice.
                Err(Error::Refused { code: Code::Invalid, .. }) => self.kill(node)?,
                admitted => drop(admitted.map_err(failed)?),
            }
        }
        Ok(())
    }
}
