//! Reads and deletes old objects of the meta group.

use crate::host::Host;
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::meta::limits::NAME_BYTES_MAX;
use moso_queue::meta::{MetaCommand, Object};
use serde_json::{Map, Value};

const AUTHOR: &str = "moso";

/// An object with its fields.
#[derive(Clone, Debug)]
pub struct Stored {
    pub object: Object,
    pub fields: Map<String, Value>,
}

impl From<Object> for Stored {
    fn from(object: Object) -> Self {
        Stored { fields: serde_json::from_str(&object.json).unwrap_or_default(), object }
    }
}

impl Stored {
    pub async fn get(host: &dyn Host, kind: &str, name: &str) -> Result<Option<Stored>, Fault> {
        if name.len() > NAME_BYTES_MAX || !host.view().may_have(kind) {
            return Ok(None);
        }
        Ok(host.object(kind, name).await?.map(Stored::from))
    }

    pub async fn list(host: &dyn Host, kind: &str) -> Result<Vec<Stored>, Fault> {
        if !host.view().may_have(kind) {
            return Ok(Vec::new());
        }
        Ok(host.objects(kind).await?.into_iter().map(Stored::from).collect())
    }

    pub fn name(&self) -> &str {
        &self.object.name
    }

    pub fn text(&self, field: &str) -> Option<&str> {
        self.fields.get(field)?.as_str()
    }

    /// 0 if the field is missing.
    pub fn number(&self, field: &str) -> u64 {
        self.fields.get(field).and_then(Value::as_u64).unwrap_or(0)
    }

    /// Deletes this version. `false`: another node was faster.
    pub async fn delete(&self, host: &dyn Host) -> Result<bool, Fault> {
        let Object { kind, name, version, .. } = self.object.clone();
        change(host, MetaCommand::Delete { kind, name, expected_version: Some(version), author: AUTHOR.into() }).await
    }

    /// Removes a field from this version. `false`: the object has changed.
    pub async fn remove_field(mut self, host: &dyn Host, field: &str) -> Result<bool, Fault> {
        self.fields.remove(field);
        let (Object { kind, name, version, .. }, json) = (self.object, Value::from(self.fields).to_string());
        change(host, MetaCommand::Put { kind, name, json, expected_version: Some(version), author: AUTHOR.into() })
            .await
    }
}

async fn change(host: &dyn Host, command: MetaCommand) -> Result<bool, Fault> {
    match host.change(command).await {
        Err(fault) if matches!(fault.code, Code::NotFound | Code::VersionMismatch) => Ok(false),
        changed => changed.map(|()| true),
    }
}
