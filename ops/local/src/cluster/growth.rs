//! Adds nodes to the cluster in a folder, when it is started again.

use super::{LocalCluster, LocalOptions, check_free, matching};
use crate::LocalError;
use crate::config::Record;
use crate::ports::Ports;
use moso_client::{Client, ClientOptions, Error};
use moso_proto::object::kind;
use std::path::Path;

impl LocalCluster {
    /// Number of nodes of the cluster in this folder, if it holds one.
    pub fn nodes_in(folder: &Path) -> Result<Option<u32>, LocalError> {
        Ok(Record::read(folder)?.map(|record| record.members.len() as u32))
    }

    /// Gives the stopped cluster in the options' folder as many nodes as they ask for, if it has fewer. They join at the
    /// next start.
    pub fn enlarge(options: &LocalOptions) -> Result<(), LocalError> {
        let Some(folder) = &options.data else { return Ok(()) };
        let smaller = Record::read(folder)?.filter(|record| (record.members.len() as u32) < options.nodes);
        let Some(record) = smaller else { return Ok(()) };
        let (had, mut ports) = (record.members.len(), Ports::default());
        let mut record = matching(record, &LocalOptions { nodes: had as u32, ..options.clone() }, folder)?;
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

    /// Admits the added nodes that the cluster does not know yet.
    pub(super) async fn admit(&mut self) -> Result<(), LocalError> {
        let is_added: Vec<bool> = self.record.members.iter().map(|member| member.joined).collect();
        if !is_added.contains(&true) {
            return Ok(());
        }
        self.wait_for(is_added).await?;
        let failed = |error: Error| LocalError::io("cannot add nodes to the cluster")(std::io::Error::other(error));
        let (added, founders): (Vec<_>, Vec<_>) = self.record.members.iter().partition(|member| member.joined);
        let addresses = founders.iter().map(|member| member.api.clone());
        let client = Client::connect_with(addresses, self.client_options(ClientOptions::default())).await;
        let client = client.map_err(failed)?;
        let known = client.list_objects(kind::NODE).await.map_err(failed)?;
        for node in added.iter().map(|member| member.node) {
            let name = node.to_string();
            if known.iter().all(|object| object.name != name) {
                client.put_object(kind::NODE, &name, &self.object(node)?, None).await.map_err(failed)?;
            }
        }
        Ok(())
    }
}
