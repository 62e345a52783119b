//! The cluster's objects as Rust types: reads, lists, and changes that do not overwrite those of other callers.

use crate::client::Client;
use crate::error::{Error, Result};
use moso_proto::Code;
use moso_proto::object::{Queue, QueueState, kind};
use moso_proto::v1::Object;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum number of attempts at a change while other callers change the same object.
const CHANGES_MAX: u32 = 5;

impl Client {
    /// Reads an object and its version. [`proto::object`](crate::proto::object) has the kinds and their types.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::Invalid`] if the object is not a `T`.
    pub async fn find_object<T: DeserializeOwned>(&self, kind: &str, name: &str) -> Result<Option<(T, u64)>> {
        match self.get_object(kind, name).await {
            // A deleted object's JSON is empty.
            Ok(object) if object.json.is_empty() => Ok(None),
            Ok(object) => Ok(Some((parse(&object)?, object.version))),
            Err(error) if error.code() == Some(Code::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`find_object`](Self::find_object), for an object that must exist.
    ///
    /// # Errors
    /// [`Error::Refused`] with [`Code::NotFound`] if there is no such object.
    pub async fn require_object<T: DeserializeOwned>(&self, kind: &str, name: &str) -> Result<(T, u64)> {
        let missing = || Error::Refused { code: Code::NotFound, message: format!("no {kind} is named {name:?}") };
        self.find_object(kind, name).await?.ok_or_else(missing)
    }

    /// All objects of a kind with their names, sorted by name.
    ///
    /// # Errors
    /// The same as [`find_object`](Self::find_object).
    pub async fn find_objects<T: DeserializeOwned>(&self, kind: &str) -> Result<Vec<(String, T)>> {
        let objects = self.list_objects(kind).await?;
        let live = objects.iter().filter(|object| !object.json.is_empty());
        live.map(|object| Ok((object.name.clone(), parse(object)?))).collect()
    }

    /// Changes an object and returns the result. If another caller changes the object meanwhile, `change` is applied
    /// again to their version.
    ///
    /// # Errors
    /// The error of `change`, or those of [`require_object`](Self::require_object) and
    /// [`put_object`](Self::put_object).
    pub async fn change_object<T, E>(
        &self,
        kind: &str,
        name: &str,
        change: impl Fn(&mut T) -> std::result::Result<(), E>,
    ) -> std::result::Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        self.read_and_put(kind, name, || self.require_object(kind, name), change).await
    }

    /// Like [`change_object`](Self::change_object), but starts from the default if the object does not exist.
    ///
    /// # Errors
    /// The error of `change`, or those of [`put_object`](Self::put_object).
    pub async fn change_or_create_object<T, E>(
        &self,
        kind: &str,
        name: &str,
        change: impl Fn(&mut T) -> std::result::Result<(), E>,
    ) -> std::result::Result<T, E>
    where
        T: Serialize + DeserializeOwned + Default,
        E: From<Error>,
    {
        let read = || async { Ok(self.find_object(kind, name).await?.unwrap_or_default()) };
        self.read_and_put(kind, name, read, change).await
    }

    /// Pauses, drains or resumes a queue. `until_ms`: the Unix time at which the queue goes online again; 0: never.
    ///
    /// # Errors
    /// The same as [`change_object`](Self::change_object).
    pub async fn set_queue_state(&self, name: &str, state: QueueState, until_ms: u64, reason: &str) -> Result<Queue> {
        let change = |queue: &mut Queue| {
            (queue.state, queue.until_ms, queue.reason) = (state, until_ms, reason.to_owned());
            Ok(())
        };
        self.change_object(kind::QUEUE, name, change).await
    }

    async fn read_and_put<T: Serialize, E: From<Error>, F: Future<Output = Result<(T, u64)>>>(
        &self,
        kind: &str,
        name: &str,
        read: impl Fn() -> F,
        change: impl Fn(&mut T) -> std::result::Result<(), E>,
    ) -> std::result::Result<T, E> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let (mut object, version) = read().await?;
            change(&mut object)?;
            match self.put_object(kind, name, &object, Some(version)).await {
                Err(error) if error.code() == Some(Code::VersionMismatch) && attempts < CHANGES_MAX => {}
                Err(error) => return Err(error.into()),
                Ok(_) => return Ok(object),
            }
        }
    }
}

fn parse<T: DeserializeOwned>(object: &Object) -> Result<T> {
    let Object { kind, name, json, .. } = object;
    serde_json::from_str(json).map_err(|error| {
        Error::invalid(format!("cannot read the {kind} {name:?}, perhaps written by another version of moso: {error}"))
    })
}
