//! Periodic tasks.

use crate::client::Client;
use crate::error::Result;
use crate::request::Request;
use crate::spec::{self, parsed};
use futures::TryFutureExt as _;
use moso_client::schedules::{ScheduleHandle, ScheduleSpec};
use moso_overview::parse;
use pyo3::prelude::*;
use serde::Deserialize;
use serde_json::to_string;

#[derive(Deserialize)]
struct Timing {
    name: String,
    cron: String,
    time_zone: String,
    overlap: String,
    missed: String,
    expires_after: Option<String>,
}

/// Reads the JSON that `moso.periodic.encode_timing` makes.
pub fn read_timing(json: &str) -> Result<ScheduleSpec> {
    let given: Timing = serde_json::from_str(json)?;
    let mut spec = ScheduleSpec::new(given.name, given.cron).time_zone(given.time_zone);
    spec.overlap = parsed("overlap", Some(&given.overlap), str::parse)?;
    spec.missed = parsed("missed", Some(&given.missed), str::parse)?;
    spec.expires_after =
        parsed("expires_after", given.expires_after.as_deref(), |text| parse::duration(text).map(Some))?;
    Ok(spec)
}

/// The schedules of a cluster. A schedule is returned as JSON.
#[pyclass(frozen, module = "moso._native")]
pub struct Schedules(Py<Client>);

/// An owner and a name.
type Key = (String, String);

impl Schedules {
    fn handle(
        &self,
        py: Python<'_>,
        key: Key,
    ) -> PyResult<impl Future<Output = Result<ScheduleHandle>> + Send + use<>> {
        Ok(self.0.get().connection(py)?.map_ok(|client| client.schedule(key.1).owner(key.0)))
    }
}

#[pymethods]
impl Schedules {
    #[new]
    fn new(client: Py<Client>) -> Self {
        Schedules(client)
    }

    fn put(&self, py: Python<'_>, timing: String, options: String) -> PyResult<String> {
        self.0.get().ask(py, |client| async move {
            let timing = read_timing(&timing)?;
            let options = spec::options(&client, &options).await?;
            Ok(to_string(&options.schedule(&client, timing).await?)?)
        })
    }

    fn all(&self, py: Python<'_>, owner: Option<String>) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&client.schedules(owner.as_deref()).await?)?) })
    }

    fn info(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::new(self.handle(py, key)?.and_then(|it| async move { Ok(to_string(&it.info().await?)?) })))
    }

    fn run_now(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::new(self.handle(py, key)?.and_then(|it| async move { Ok(it.run_now().await?.task_id) })))
    }

    fn pause(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::unit(self.handle(py, key)?.and_then(|it| async move { Ok(it.pause().await.map(drop)?) })))
    }

    fn resume(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::unit(self.handle(py, key)?.and_then(|it| async move { Ok(it.resume().await.map(drop)?) })))
    }

    fn renew(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::unit(self.handle(py, key)?.and_then(|it| async move { Ok(it.renew().await.map(drop)?) })))
    }

    fn remove(&self, py: Python<'_>, key: Key) -> PyResult<Request> {
        Ok(Request::unit(self.handle(py, key)?.and_then(|it| async move { Ok(it.remove().await.map(drop)?) })))
    }
}
