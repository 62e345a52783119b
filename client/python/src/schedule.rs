//! Periodic tasks.

use crate::client::Client;
use crate::error::Result;
use crate::spec::{self, parsed};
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

/// The schedules of a cluster. Each method returns JSON.
#[pyclass(frozen, module = "moso._native")]
pub struct Schedules(Py<Client>);

fn handle(client: &moso_client::Client, (owner, name): (String, String)) -> ScheduleHandle {
    client.schedule(name).owner(owner)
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

    fn info(&self, py: Python<'_>, key: (String, String)) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&handle(&client, key).info().await?)?) })
    }

    fn pause(&self, py: Python<'_>, key: (String, String)) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&handle(&client, key).pause().await?)?) })
    }

    fn resume(&self, py: Python<'_>, key: (String, String)) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&handle(&client, key).resume().await?)?) })
    }

    fn renew(&self, py: Python<'_>, key: (String, String)) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&handle(&client, key).renew().await?)?) })
    }

    fn remove(&self, py: Python<'_>, key: (String, String)) -> PyResult<String> {
        self.0.get().ask(py, |client| async move { Ok(to_string(&handle(&client, key).remove().await?)?) })
    }
}
