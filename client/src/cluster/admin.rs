//! The operator's objects: queues, shares, users, time-outs, settings.

use crate::client::Client;
use crate::error::{Error, Result};
use crate::net::stubs::admin;
use moso_proto::Code;
use moso_proto::v1::{
    AuditList, AuditRequest, Consequence, DryRunRequest, Object, ObjectKey, PutObjectRequest, WorkerList,
    WorkersRequest,
};
use serde::Serialize;
use serde_json::{Map, Value};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const MAY_HAVE_CHANGED: &str = "an earlier attempt got no answer, and may have made this change";

/// Whether the stored JSON has every field that was sent. The cluster fills in those that were left out.
fn contains(stored: &str, sent: &str) -> bool {
    let [stored, sent] = [stored, sent].map(|json| serde_json::from_str::<Map<String, Value>>(json).ok());
    stored.zip(sent).is_some_and(|(stored, sent)| sent.iter().all(|(field, value)| stored.get(field) == Some(value)))
}

impl Client {
    /// Says what these changes of queues, their data for pilots or the timeouts would mean for the jobs that exist now.
    /// Nothing is changed.
    ///
    /// # Errors
    /// The same as [`put_object`](Self::put_object).
    pub async fn dry_run(&self, changes: Vec<PutObjectRequest>) -> Result<Vec<Consequence>> {
        let ask = |node, call| async move { admin(&node).dry_run(call).await };
        Ok(self.call(None, DryRunRequest { changes }, ask).await?.consequences)
    }

    /// Creates or changes an object; [`proto::object`](crate::proto::object) has the kinds and their types.
    /// `expected_version` is the version that the object must have, 0 if it must not exist yet, or `None` to overwrite
    /// any version.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::VersionMismatch`] if the object has another
    /// version. If an answer was lost, and the object then has the requested content, the call succeeds.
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
        let (json, attempts) = (request.json.clone(), AtomicU32::new(0));
        let put = |node, call| {
            attempts.fetch_add(1, Relaxed);
            async move { admin(&node).put_object(call).await }
        };
        match self.call(None, request, put).await {
            Err(error) if error.code() == Some(Code::VersionMismatch) && attempts.load(Relaxed) > 1 => {
                let stored = self.get_object(kind, name).await.ok().filter(|stored| contains(&stored.json, &json));
                stored.ok_or_else(|| error.with_note(MAY_HAVE_CHANGED))
            }
            result => result,
        }
    }

    /// Reads an object.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::NotFound`] if it does not exist.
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
    /// The same as [`put_object`](Self::put_object), or [`Code::NotFound`] if there is none.
    pub async fn delete_object(&self, kind: &str, name: &str, expected_version: Option<u64>) -> Result<Object> {
        let request = PutObjectRequest {
            kind: kind.into(),
            name: name.into(),
            json: String::new(),
            expected_version,
            author: self.options().author.clone(),
        };
        let attempts = AtomicU32::new(0);
        let delete = |node, call| {
            attempts.fetch_add(1, Relaxed);
            async move { admin(&node).delete_object(call).await }
        };
        self.call(None, request, delete).await.map_err(|error| match error.code() {
            Some(Code::VersionMismatch | Code::NotFound) if attempts.load(Relaxed) > 1 => {
                error.with_note(MAY_HAVE_CHANGED)
            }
            _ => error,
        })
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
    /// [`Error::Refused`] with [`Code::Forbidden`] for other callers.
    pub async fn audit(&self, request: AuditRequest) -> Result<AuditList> {
        self.call(None, request, |node, call| async move { admin(&node).audit(call).await }).await
    }

    /// The workers that are connected, and those that fell silent within the last hour.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn workers(&self, request: WorkersRequest) -> Result<WorkerList> {
        self.call(None, request, |node, call| async move { admin(&node).list_workers(call).await }).await
    }
}

fn key(kind: &str, name: &str) -> ObjectKey {
    ObjectKey { kind: kind.into(), name: name.into() }
}
