//! The operator's objects: queues, shares, users, time-outs, settings.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::compat;
use crate::net::stubs::admin;
use moso_proto::v1::{AuditList, AuditRequest, Object, ObjectKey, PutObjectRequest, WorkerList, WorkersRequest};
use serde::Serialize;

impl Client {
    /// Creates or changes an object; [`proto::object`](crate::proto::object) has the kinds and their types.
    /// `expected_version` is the version that the object must have, 0 if it must not exist yet, or `None` to overwrite
    /// any version.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::VersionMismatch`](crate::Code::VersionMismatch) if the object has another
    /// version. After a lost answer, the retry can fail like this although the first try took effect: read the object
    /// again.
    pub async fn put_object(
        &self,
        kind: &str,
        name: &str,
        object: &impl Serialize,
        expected_version: Option<u64>,
    ) -> Result<Object> {
        let json = serde_json::to_string(object)
            .map_err(|error| Error::invalid(format!("cannot write the {kind} as JSON: {error}")))?;
        let request = PutObjectRequest {
            kind: kind.into(),
            name: name.into(),
            json,
            expected_version,
            author: self.options().author.clone(),
        };
        self.call(None, request, |node, call| async move { admin(&node).put_object(call).await }).await
    }

    /// Reads an object.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::NotFound`](crate::Code::NotFound) if it does not exist.
    pub async fn get_object(&self, kind: &str, name: &str) -> Result<Object> {
        self.call(None, key(kind, name), |node, call| async move { admin(&node).get_object(call).await }).await
    }

    /// All objects of a kind, by name.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn list_objects(&self, kind: &str) -> Result<Vec<Object>> {
        let list =
            self.call(None, key(kind, ""), |node, call| async move { admin(&node).list_objects(call).await }).await?;
        Ok(list.objects)
    }

    /// Deletes an object. `expected_version` is as for [`put_object`](Self::put_object).
    ///
    /// # Errors
    /// The same as [`put_object`](Self::put_object), or [`Code::NotFound`](crate::Code::NotFound) if there is none.
    pub async fn delete_object(&self, kind: &str, name: &str, expected_version: Option<u64>) -> Result<Object> {
        let request = PutObjectRequest {
            kind: kind.into(),
            name: name.into(),
            json: String::new(),
            expected_version,
            author: self.options().author.clone(),
        };
        self.call(None, request, |node, call| async move { admin(&node).delete_object(call).await }).await
    }

    /// The versions of an object that are still stored, newest first.
    ///
    /// # Errors
    /// The same as [`get_object`](Self::get_object).
    pub async fn object_history(&self, kind: &str, name: &str) -> Result<Vec<Object>> {
        let list =
            self.call(None, key(kind, name), |node, call| async move { admin(&node).history(call).await }).await?;
        Ok(list.objects)
    }

    /// The audit log, newest entries first: who changed or tried to change what. For operators only.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::Forbidden`](crate::Code::Forbidden) for other callers.
    pub async fn audit(&self, request: AuditRequest) -> Result<AuditList> {
        self.call(None, request, |node, call| async move { admin(&node).audit(call).await }).await
    }

    /// The workers that are connected, and those that fell silent within the last hour.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn workers(&self, request: WorkersRequest) -> Result<WorkerList> {
        self.call(None, request, |node, call| async move { admin(&node).list_workers(call).await })
            .await
            .map(compat::with_machines)
    }
}

fn key(kind: &str, name: &str) -> ObjectKey {
    ObjectKey { kind: kind.into(), name: name.into() }
}
